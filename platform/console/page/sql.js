// SQL over topics: what there is, and a place to ask. Rows appear as they come.
import { h, Failure, ask, empty, exact, head, named, panel, refusal, query, table } from "./dom.js";
import { count } from "./words.js";
import { pretty } from "./json.js";
import { t, translator } from "./texts.js";

/** Rows that are shown; the oldest make room. */
const ROWS_MAX = 500;

export async function sql({ query: asked, signal, visitor }) {
  const there = await ask("/api/v1/queries", { signal });
  const lists = h("div", show(there));
  const again = async () => lists.replaceChildren(...show(await ask("/api/v1/queries", { signal })));
  return [
    head("SQL", { under: t`Streams and tables over topics, in the language of ksqlDB` }),
    visitor.may_change_parts
      ? editor(asked.sql ?? first(there), signal, again)
      : h(".news", t`This is read-only. To run statements, start the broker with klamm.admin.users=NAME:PASSWORD.`),
    lists,
  ];
}

/** What to begin with: rows of what is there, or how to make a stream. */
function first({ streams: [stream] }) {
  if (stream) return `SELECT * FROM ${stream.name} EMIT CHANGES LIMIT 20;`;
  return "CREATE STREAM orders (id VARCHAR KEY, amount DOUBLE)\n  WITH (KAFKA_TOPIC='orders', VALUE_FORMAT='JSON', PARTITIONS=1);";
}

function show({ streams, tables, queries }) {
  const source = (kind) => (one) => [h("a.name", { href: "/sql" + query({ sql: `SELECT * FROM ${one.name} EMIT CHANGES LIMIT 20;` }) }, one.name), kind, h("a", { href: named("/topics/", one.topic) }, one.topic), one.format];
  const sources = [...streams.map(source(t`stream`)), ...tables.map(source(t`table`))];
  const words = { RUNNING: t`running`, ERROR: t`failed`, PAUSED: t`paused` };
  const state = (name) => h(`span.tag.${{ RUNNING: "good", ERROR: "bad" }[name] ?? "warn"}`, words[name] ?? name.toLowerCase());
  return [
    panel(t`Streams and tables`, sources.length
      ? table([[t`Name`], [t`Type`, "keep"], [t`Topic`, "wide"], [t`Format`, "wide"]], sources)
      : empty(t`There are no streams yet`, t`A stream gives the records of a topic columns.`)),
    queries.length > 0 && panel(t`Queries that run on`, table([[t`Id`, "keep"], [t`State`], [t`Statement`, "wide"]], queries.map((one) => [one.id, state(one.state), h("span.mono.small", one.sql)]))),
  ].filter(Boolean);
}

function editor(text, signal, again) {
  const result = h("div", { "aria-live": "polite" });
  const input = h("textarea", { ...exact, name: "sql", "aria-label": "SQL", "data-search": true, value: text, onkeydown: (event) => {
    if (event.key !== "Enter" || !(event.ctrlKey || event.metaKey)) return;
    event.preventDefault();
    run();
  } });
  const earliest = h("input", { type: "checkbox", checked: true });
  const stop = h("button", { type: "button", hidden: true, onclick: () => asking.abort() }, t`Stop`);
  let asking = new AbortController();
  signal.addEventListener("abort", () => asking.abort());

  const run = async () => {
    asking.abort();
    const mine = (asking = new AbortController());
    history.replaceState(null, "", "/sql" + query({ sql: input.value }));
    const body = { sql: input.value, settings: { "auto.offset.reset": earliest.checked ? "earliest" : "latest" } };
    stop.hidden = false;
    try {
      if (/^(\s|--.*\n)*select\b/i.test(input.value)) await rows(body, result, mine.signal);
      else {
        const entities = await ask("/api/v1/sql", { method: "POST", body, signal: mine.signal });
        const translated = await translator();
        result.replaceChildren(...entities.map((one) => entity(one, translated)));
        await again();
      }
    } catch (error) {
      if (error.name !== "AbortError") result.replaceChildren(h("p.news.bad", { role: "alert" }, error.message));
    }
    if (mine === asking) stop.hidden = true;
  };
  return [
    h("section.panel.inside", { "aria-label": t`Statement` }, input,
      h(".row", h("button.main", { type: "button", onclick: run }, t`Run`, h("kbd", "Ctrl ↵")), stop,
        h("label.check.small", earliest, t`from the first record on`))),
    result,
  ];
}

/** Reads lines as they come: the columns, then rows. */
async function rows(body, result, signal) {
  const answer = await fetch("/api/v1/sql/rows", { method: "POST", signal, headers: { "content-type": "application/json" }, body: JSON.stringify(body) });
  if (!answer.ok) throw await refusal(answer);
  const translated = await translator();
  const list = h("tbody");
  const foot = h("p.inside.small.quiet.live", t`Waiting for rows`);
  let [shown, rest] = [0, ""];
  const take = (line) => {
    const told = JSON.parse(line);
    if (Array.isArray(told)) {
      shown += 1;
      list.append(h("tr", told.map((value) => h("td.mono", value === null ? h("span.quiet", "null") : typeof value === "object" ? JSON.stringify(value) : String(value)))));
      if (list.children.length > ROWS_MAX) list.firstChild.remove();
    } else if (told.columnNames) {
      const titles = told.columnNames.map((name, at) => h("th", { scope: "col", title: told.columnTypes[at] }, name));
      result.replaceChildren(h("section.panel", { "aria-label": t`Rows` }, h(".table", h("table", h("thead", h("tr", titles)), list)), foot));
    } else if (told.message) throw new Failure(500, translated(told.message));
  };
  try {
    for await (const part of answer.body.pipeThrough(new TextDecoderStream())) {
      const lines = (rest + part).split("\n");
      rest = lines.pop();
      lines.filter(Boolean).forEach(take);
      foot.textContent = count(shown, t`row`, t`rows`);
    }
  } finally {
    foot.classList.remove("live");
    foot.textContent = count(shown, t`row`, t`rows`) + (shown > ROWS_MAX ? t`, the last ${ROWS_MAX} are shown` : "");
  }
}

/** What came of one statement: a sentence, a list of things, or all that was told. */
function entity(told, translated) {
  const sentence = told.commandStatus?.message ?? told.message;
  if (sentence) return h("p.news", translated(sentence));
  const list = Object.values(told).find((value) => Array.isArray(value) && value.length && typeof value[0] === "object");
  if (!list) return panel(null, h(".inside", h("pre", pretty(JSON.stringify(told)))));
  const names = Object.keys(list[0]);
  const cell = (value) => (value === null ? null : typeof value === "object" ? JSON.stringify(value) : String(value));
  return panel(null, table(names.map((name) => [name]), list.map((one) => names.map((name) => cell(one[name])))));
}
