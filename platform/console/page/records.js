// Records of a topic: from either end, an offset or a time, or as they come; searched, opened, written.
import { h, ask, dialog, empty, exact, field, query, say, search, select } from "./dom.js";
import { bytes, count, local, number, soon, when } from "./words.js";
import { cells, chooseColumns, columnTitles, filterForms, fitColumns, parseColumns, timeTitle } from "./columns.js";
import { transactionMark, watchTransactions } from "./transactions.js";
import { follow } from "./follow.js";
import { pretty, unescaped } from "./json.js";
import { LANGUAGES } from "./schemas.js";
import { t } from "./texts.js";

export async function records(page) {
  const { api, own, query: asked, signal, go, topic, visitor } = page;
  const to = (changes) => go(own + query({ ...asked, ...changes }), { replace: true });
  // The address has milliseconds. As a number, a time before 1979 would be refused, or be read as seconds.
  const time = new Date(Math.max(0, Number(asked.time || NaN))).toJSON() ?? asked.time;
  const wanted = { partition: asked.partition, from: asked.from, offset: asked.offset, time, search: asked.search, filter: asked.filter, limit: asked.limit };
  const read = (changes) => ask(`${api}/records${query({ ...wanted, ...readOptions(asked), ...changes })}`, { signal });
  const list = h(".records");
  const foot = h(".more");
  const columns = parseColumns(asked.columns);
  let recent = [];
  const rows = (answer) => {
    recent = [...recent, ...answer.records].slice(-500);
    view.querySelector(".titles > *").textContent = timeTitle(recent);
    const added = answer.records.map((record) => row(record, page, columns));
    fitColumns(view, added);
    return added;
  };

  const show = (answer) => {
    list.append(...rows(answer));
    const isNewest = answer.order === "newest";
    const shown = list.children.length;
    if (answer.ended_by === "end") {
      if (!shown) return foot.replaceWith(nothing(page));
      return foot.replaceChildren(h("span.small.quiet", isNewest ? t`This is the first record.` : t`This is the last record.`));
    }
    const next = async ({ target }) => {
      target.disabled = true;
      try {
        show(await read({ at: answer.at }));
      } catch (error) {
        if (!signal.aborted) say(error.message);
        target.disabled = false;
      }
    };
    foot.replaceChildren(
      h("span.small.quiet", shown ? t`${count(shown, t`record`, t`records`)} shown` : t`No matches yet, but more records remain to be searched.`),
      h("button", { onclick: next }, answer.ended_by === "time" ? t`Continue searching` : isNewest ? t`Load older` : t`Load newer`));
  };
  const isLive = asked.from === "now";
  const titles = [t`Time`, topic.partitions.length > 1 ? t`Partition · offset` : t`Offset`, t`Key`, columns.length ? columnTitles(columns) : t`Value`];
  const gap = missing(topic, wanted);
  const view = h("section.panel", { "aria-label": t`Records` },
    gap && h(".inside", h("p.news.bad", gap)),
    tools(asked, topic, to, visitor.may_change && (() => produce(page)), () => save(page, wanted), () => chooseColumns(recent, columns, to)),
    isLive && foot,
    h(".titles", { "aria-hidden": "true" }, titles.map((title) => h("span", title))),
    list, !isLive && foot);
  try {
    if (isLive) await follow({ read, rows, list, foot, signal });
    else {
      const first = await read();
      // The address of one record: the list begins at the next one if that record is gone.
      if (asked.limit === "1" && asked.offset !== undefined && String(first.records[0]?.offset) !== asked.offset) view.prepend(h(".inside.gone", h("p.news.warn", gone(topic, asked, first))));
      show(first);
    }
  } catch (error) {
    // The field with a wrong filter has to stay, so that it can be corrected.
    if (error.status !== 400 || !asked.filter) throw error;
    foot.replaceChildren(h("span.tag.bad.long", { role: "alert" }, error.message));
  }
  watchTransactions(list, read, signal);
  return view;
}

function gone({ partitions }, { partition, offset }, { records }) {
  const start = partitions.find((one) => String(one.partition) === partition)?.start;
  const why = Number(offset) < start ? t`The record at offset ${offset} was deleted. The partition now starts at offset ${start}.` : t`There is no record at offset ${offset}.`;
  return [why, records.length > 0 && [" ", t`The next record is shown.`]];
}

const readOptions = ({ key_decoder, value_decoder, isolation }) => ({ key_decoder, value_decoder, isolation });
const DECODERS = [["", t`automatic`], ["text", t`text`], ["hex", t`hexadecimal`], ["integer", t`integer`], ["float", t`floating point`], ["uuid", "UUID"], ["msgpack", "MessagePack"], ["protobuf", "Protobuf"]];

/** A sentence about the partitions that a list of all partitions skips, if there are any. */
function missing({ partitions }, wanted) {
  const skipped = partitions.filter(({ leader }) => leader === null).map(({ partition }) => partition);
  return !wanted.partition && skipped.length > 0 && t`Records are missing, because these partitions have no leader: ${skipped.join(", ")}`;
}

/** Asks how to export the records that the page has chosen. */
function save({ api, topic, signal, query: asked }, wanted) {
  const { box } = dialog(t`Export ${topic.name}`, [
    h("p.above", t`The file has the records of this list, in its order, with its search and filter.`),
    field(t`Format`, select({ name: "format" }, [["csv", "CSV"], ["json", "JSON"]])),
    field(t`Records`, h("input", { name: "most", type: "number", min: 1, max: 100_000, value: 1000, required: true }), t`at most`),
  ], t`Export`, async (form) => {
    const { gather, file, save } = await import("./export.js");
    const closed = new AbortController();
    box.addEventListener("close", () => closed.abort());
    const get = (values) => ask(`${api}/records${query(values)}`, { signal: AbortSignal.any([signal, closed.signal]) });
    const read = (changes) => get({ ...wanted, ...readOptions(asked), from: wanted.from === "now" ? "" : wanted.from, ...changes });
    const whole = async (record) => (await get({ partition: record.partition, offset: record.offset, whole: true, ...readOptions(asked) })).records.find(({ offset }) => offset === record.offset) ?? record;
    const { records, cluster, hasAll } = await gather(read, whole, Number(form.get("most")));
    save(`${topic.name}.${form.get("format")}`, file(records, form.get("format"), cluster));
    const all = count(records.length, t`record`, t`records`);
    const gap = missing(topic, wanted) || missing(await ask(api, { signal }), wanted);
    say([hasAll ? t`Exported: ${all}.` : t`Exported: ${all}. More records match.`, gap].filter(Boolean).join(" "));
  });
}

function tools(asked, topic, to, produce, save, columns) {
  const from = asked.offset !== undefined ? "offset" : asked.time !== undefined ? "time" : asked.from ?? "end";
  const begin = ({ target }) => {
    const clear = { from: "", offset: "", time: "", limit: "" };
    if (target.value === "offset") to({ ...clear, offset: 0, partition: asked.partition ?? 0 });
    else if (target.value === "time") to({ ...clear, time: Date.now() - 3_600_000 });
    else to({ ...clear, from: target.value === "end" ? "" : target.value });
  };
  const ways = [["end", t`Newest first`], ["now", t`Live`], ["start", t`Oldest first`], ["time", t`From timestamp`], ["offset", t`From offset`]];
  const partitions = topic.partitions.map(({ partition }) => [partition, t`Partition ${partition}`]);
  if (from !== "offset") partitions.unshift(["", t`All partitions`]);
  const isOpen = Boolean(asked.filter || asked.key_decoder || asked.value_decoder || asked.isolation);
  const toggle = ({ currentTarget }) => (currentTarget.ariaExpanded = currentTarget.ariaExpanded !== "true");
  return h(".tools.lines", h(".row",
    select({ "aria-label": t`Start position`, onchange: begin }, ways, from),
    from === "time" && h("input", { type: "datetime-local", step: 1, "aria-label": t`Time`, value: local(Number(asked.time)), onchange: ({ target }) => target.value && to({ time: new Date(target.value).getTime() }) }),
    from === "offset" && h("input.offset", { type: "number", min: 0, "aria-label": t`Offset`, value: asked.offset, onchange: ({ target }) => to({ offset: target.value || 0, limit: "" }) }),
    topic.partitions.length > 1 && select({ "aria-label": t`Partition`, onchange: ({ target }) => to({ partition: target.value, limit: "" }) }, partitions, asked.partition ?? ""),
    search(t`Search keys, values, headers`, asked.search ?? "", (text) => to({ search: text, limit: "" })),
    h("input.filter.mono.option", { ...exact, "aria-label": t`Filter on fields`, placeholder: t`Filter: user_id = 123`, value: asked.filter, onchange: ({ target }) => to({ filter: target.value.trim(), limit: "" }) })),
    h(".row", h("button.options", { onclick: toggle, "aria-expanded": String(isOpen) }, t`Options`), [["key_decoder", t`Key deserializer`, t`Key`], ["value_decoder", t`Value deserializer`, t`Value`]].map(([name, label, part]) =>
      select({ class: "option", "aria-label": label, onchange: ({ target }) => to({ [name]: target.value }) }, DECODERS.map(([value, title]) => [value, `${part} · ${title}`]), asked[name] ?? "")),
    select({ class: "option", "aria-label": t`Isolation level`, onchange: ({ target }) => to({ isolation: target.value }) }, [["", "read_committed"], ["read_uncommitted", "read_uncommitted"]], asked.isolation ?? ""),
    h("button.option", { onclick: columns }, t`Columns`),
    h(".row.last", h("button.option", { onclick: save }, t`Export`), produce && h("button.main", { onclick: produce }, t`Produce a record`))));
}

function nothing({ query: asked, topic, visitor, ...page }) {
  if (asked.filter) return empty(t`No records found`, t`No record matches “${asked.filter}”.`, filterForms());
  if (asked.search) return empty(t`No records found`, t`No key, value or header contains “${asked.search}”.`);
  if (asked.time || asked.offset || asked.partition) return empty(t`No records in this range`, t`Choose an earlier start position, or all partitions.`);
  return empty(t`No records yet`, t`Records appear here once they are produced. From the command line:`,
    h("pre", `echo '{"user_id": 1}' | klamm produce ${topic.name}`));
}

const windowed = ({ key, start, end }) => `${plain(key)} · ${when(start)}${end ? ` – ${when(end)}` : ""}`;

const plain = (content) => (content?.window ? windowed(content.window) : content ? unescaped(content.dated?.text ?? content.payload?.text ?? content.text ?? content.number ?? content.base64) : "");

const FORMATS = { text: t`text`, json: "JSON", connect: t`Connect`, binary: t`bytes` };
const format = (content) => (content.is_decoded ? t`decoded` : LANGUAGES[content.schema?.language] ?? FORMATS[content.format]);

/** A record: a line, and all of it once it is opened. */
function row(record, page, columns) {
  const { key, value, partition, offset, time, problem } = record;
  const isAlone = page.query.limit === "1";
  const details = h("details.record", { ontoggle: () => details.open && details.children.length === 1 && details.append(opened(record, page)) },
    h("summary",
      h("span.small.quiet", { title: when(time) }, soon(time)),
      h("span.small.quiet.mono", { title: t`Partition ${partition}, offset ${offset}` }, page.topic.partitions.length > 1 ? `${partition} · ${offset}` : offset),
      h("span.mono", plain(key).slice(0, 100)),
      h("span.value",
        problem ? h("span.tag.bad", t`cannot be read`) : value === null ? h("span.tag", t`tombstone`) : cells(record, columns) ?? [h("span.tag.format", format(value)), h("span.mono.cut", plain(value).slice(0, 400))],
        transactionMark(record))));
  details.open = isAlone;
  return details;
}

/** What an opened record shows. What was cut for the list is asked for now. */
function opened(record, page) {
  const place = { partition: record.partition, offset: record.offset, limit: 1, ...readOptions(page.query) };
  const contents = [record.key, record.value, ...(record.headers ?? []).flatMap(({ name, value }) => [name, value])];
  const inside = h(".inside");
  const show = (record) => inside.replaceChildren(...content(record, page.own + query(place), page));
  if (contents.some((one) => one?.is_cut || one?.dated?.is_cut)) {
    inside.append(h("p.quiet", t`Loading the full record …`));
    ask(`${page.api}/records${query({ ...place, whole: true })}`, { signal: page.signal }).then((answer) => show(answer.records[0] ?? record), () => show(record));
  } else {
    show(record);
  }
  return inside;
}

/** Whether all of it can be written again by hand. */
const isText = (content) => !content || (content.text !== undefined && !content.is_cut && !content.is_decoded);

function content(record, link, page) {
  const { key, value, headers, headers_left_out: leftOut, problem } = record;
  if (problem) return [h("p.news.bad", t`The records from offset ${number(record.offset)} on cannot be read: ${problem}`)];
  const copy = () => navigator.clipboard?.writeText(value.text ?? value.base64).then(() => say(t`Copied.`), () => say(t`The browser denied access to the clipboard.`));
  return [
    h(".row",
      h("span.small.quiet", t`${when(record.time)} · partition ${record.partition} · offset ${number(record.offset)}`),
      h("a.small", { href: link }, t`Link to this record`),
      value && isSecureContext && h("button.plain.small", { onclick: copy }, t`Copy the value`),
      page.visitor.may_change && isText(key) && isText(value) && h("button.plain.small", { onclick: () => produce(page, record) }, t`Produce it again`)),
    key && part(t`Key`, key),
    headers.length > 0 && h(".part", h(".label", t`Headers`, leftOut > 0 && h("span", t`${leftOut} more are not shown`)),
      h("dl.facts.mono", headers.map(({ name, value }) => [h("dt", plain(name)), h("dd", value ? plain(value) : "null")]))),
    part(t`Value`, value),
  ].filter(Boolean);
}

function part(title, content) {
  const told = content && [bytes(content.bytes), content.schema ? t`${format(content)}, schema ${content.schema.id}` : content.base64 === undefined ? format(content) : t`not text, shown as base64`, content.is_cut && t`truncated`];
  return h(".part", h(".label", title, told && h("span", told.filter(Boolean).join(" · "))),
    h("pre", { tabindex: "0", "aria-label": title }, content === null ? h("span.quiet", t`null (tombstone): in a compacted topic, this deletes the key`) : shown(content.dated ?? content.payload ?? content)),
    (content?.payload ?? content?.dated) && h("details", h("summary.small", content.payload ? t`With Connect’s envelope` : t`With dates as they are stored`), h("pre", { tabindex: "0" }, shown(content))));
}

/** What was no text is shown as base64; JSON on lines of its own. */
function shown(content) {
  if (content.window) return `${content.base64}   (${windowed(content.window)})`;
  if (content.text === undefined) return content.number ? `${content.base64}   ${t`(the number ${content.number}?)`}` : content.base64;
  return content.is_cut ? unescaped(content.text) : pretty(unescaped(content.text));
}

const produce = async (page, draft) => (await import("./produce.js")).produce(page, draft);
