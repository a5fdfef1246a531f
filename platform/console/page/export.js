// Records and rows as files. It is loaded with the first export.

/**
 * @typedef {{ text?: string, base64?: string, format?: string, is_cut: boolean, schema?: { language: string },
 *   framed?: string, is_decoded?: boolean }} Content
 * @typedef {{ name: Content, value: Content | null }} Header
 * @typedef {{ partition: number, offset: number, time: number | null, key?: Content | null, value?: Content | null,
 *   headers?: Header[], headers_left_out?: number, problem?: string, transaction?: string }} Found
 * @typedef {{ records: Found[], ended_by: string, at: string, cluster: string }} Answer
 */

/** A browser keeps the whole file in memory. */
const CHARACTERS_MAX = 100_000_000;

/** A spreadsheet may expect another separator than the comma, and then begins a cell after each of these. */
const FORMULA = /(^|[;\t\r\n])(?=[ "\u00a0\u3000]*[=+\-@＝＋－＠])/g;
const NUMBER = /^-?\d+(\.\d+)?(e[+-]?\d+)?$/i;

/**
 * A cell of CSV. An apostrophe keeps text that looks like a formula from being computed.
 * @param {string | null} text
 */
function cell(text) {
  if (text === null || NUMBER.test(text)) return text ?? "";
  return `"${text.replaceAll("\0", "").replace(FORMULA, "$1'").replaceAll('"', '""')}"`;
}

/**
 * Excel reads UTF-8 only after a byte order mark.
 * @param {(string | null)[][]} rows
 */
export const csv = (rows) => ["\ufeff", ...rows.map((row) => row.map(cell).join(",") + "\r\n")];

/**
 * An array with one object on each line.
 * @param {[string, string][][]} objects Each has names, and values that are JSON already.
 */
export function json(objects) {
  const lines = objects.map((members) => `{${members.map(([name, value]) => `${JSON.stringify(name)}:${value}`).join(",")}}`);
  return ["[", ...lines.map((line, at) => (at ? ",\n" : "\n") + line), "\n]\n"];
}

/**
 * @param {string} name
 * @param {string[]} parts
 */
export function save(name, parts) {
  const link = document.createElement("a");
  link.href = URL.createObjectURL(new Blob(parts));
  link.download = name;
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000);
}

/** @param {Found} record */
const isCut = ({ key, value, headers = [] }) => [key, value, ...headers.flatMap((one) => [one.name, one.value])].some((one) => one?.is_cut);

/**
 * Reads up to `most` records, each as complete as the API gives it.
 * @param {(changes: object) => Promise<Answer>} read
 * @param {(record: Found) => Promise<Found>} whole
 * @param {number} most
 */
export async function gather(read, whole, most) {
  /** @type {Found[]} */
  const records = [];
  /** @type {Answer | undefined} */
  let answer;
  let characters = 0;
  while (answer?.ended_by !== "end" && records.length < most) {
    answer = await read({ at: answer?.at, limit: Math.min(500, most - records.length) });
    for (const listed of answer.records) {
      if (characters > CHARACTERS_MAX) return { records, cluster: answer.cluster, hasAll: false };
      const record = isCut(listed) ? await whole(listed) : listed;
      characters += JSON.stringify(record).length;
      records.push(record);
    }
  }
  return { records, cluster: answer?.cluster, hasAll: answer?.ended_by === "end" };
}

/** @param {Content | null | undefined} content */
const text = (content) => content?.text ?? content?.base64 ?? null;

/** @param {Content | null | undefined} content */
const format = (content) => (content?.is_decoded ? "decoded" : content?.base64 === undefined ? content?.schema?.language.toLowerCase() ?? content?.format ?? null : "base64");

/**
 * JSON goes into the file as it came, because a parser would round large numbers.
 * @param {Content | null | undefined} content
 */
function embedded(content) {
  if (content?.text === undefined || content.format === "text") return JSON.stringify(text(content));
  try {
    JSON.parse(content.text);
    return content.text;
  } catch {
    return JSON.stringify(content.text);
  }
}

/**
 * `klamm produce` refuses a record with a problem, so an export cannot turn an aborted record into a committed one.
 * @param {Found} record
 */
const uncommitted = ({ transaction }) => (transaction && transaction !== "committed" ? `transaction_${transaction}` : null);

const COLUMNS = ["partition", "offset", "time", "key", "value", "headers", "key_format", "value_format", "problem"];

/**
 * @param {Found[]} records
 * @param {string} kind `csv` or `json`
 * @param {string} [cluster] The id of their cluster. `klamm produce` refuses the ids of schemas in any other.
 */
export function file(records, kind, cluster) {
  const rows = records.map((record) => {
    const { partition, offset, key, value, headers = [] } = record;
    const time = record.time === null ? null : new Date(record.time).toJSON();
    const named = JSON.stringify(headers.map((one) => [text(one.name), text(one.value), ...(format(one.value) === "base64" ? ["base64"] : [])]));
    const last = [format(key), format(value), record.problem ?? (isCut(record) || record.headers_left_out ? "cut" : uncommitted(record))];
    if (kind === "csv") return [`${partition}`, `${offset}`, time, text(key), text(value), named, ...last];
    return [`${partition}`, `${offset}`, JSON.stringify(time), embedded(key), embedded(value), named, ...last.map((one) => JSON.stringify(one))];
  });
  if (kind === "csv") return csv([COLUMNS, ...rows]);
  return json(rows.map((row, number) => {
    /** @type {[string, string][]} */
    const members = COLUMNS.map((name, at) => [name, String(row[at])]);
    // With these bytes, `klamm produce` writes a record with a schema exactly as it was.
    const { key, value } = records[number];
    if (key?.framed) members.push(["key_framed", JSON.stringify(key.framed)]);
    if (value?.framed) members.push(["value_framed", JSON.stringify(value.framed)]);
    if (cluster) members.push(["cluster", JSON.stringify(cluster)]);
    return members;
  }));
}
