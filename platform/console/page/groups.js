// Consumer groups: the list, one with its lag, and a reset of its offsets.
import { h, ask, dialog, empty, field, figure, head, named, pager, panel, query, say, search, select, sorter, table } from "./dom.js";
import { local, number } from "./words.js";
import { chart, history } from "./chart.js";
import { t } from "./texts.js";

/** The state of a group, in a colour that tells whether anybody reads. */
export function state(name) {
  const kinds = { Stable: "good", PreparingRebalance: "warn", CompletingRebalance: "warn" };
  const words = { PreparingRebalance: t`Rebalancing`, CompletingRebalance: t`Rebalancing`, Empty: t`Empty`, Stable: t`Stable` };
  return h(`span.tag${kinds[name] ? `.${kinds[name]}` : ""}`, words[name] ?? name);
}

/** What kind of group it is, where it is not one of plain consumers. */
const KINDS = { share: t`Share group`, streams: t`Kafka Streams` };
const kind = ({ kind: name }) => KINDS[name] && [" ", h("span.tag", KINDS[name])];

/** A lag. While a leader or a coordinator is missing, or a topic is hidden, only a part of it is known. */
export const lag = ({ lag: records, is_complete: isComplete }) => (isComplete ? number(records) : records ? t`at least ${number(records)}` : t`unknown`);

export async function groups({ query: asked, signal, go }) {
  const at = Number(asked.page ?? 0);
  const to = (changes) => go("/groups" + query({ ...asked, ...changes }), { replace: true });
  const list = await ask("/api/v1/groups" + query({ search: asked.search, page: at, sort: asked.sort, internal: asked.internal === "true" }), { signal });
  const losses = await import("./losses.js").then(({ lossTags }) => lossTags(signal));
  const rows = list.groups.map((group) => [
    [h("a.name", { href: named("/groups/", group.group) }, group.group), kind(group), group.is_internal && [" ", h("span.tag", t`internal`)]], [state(group.state), losses("group", group.group)],
    group.topics.slice(0, 5).join(", ") + (group.topics.length > 5 ? t`, and ${group.topics.length - 5} more` : ""), lag(group),
  ]);
  const none = asked.search
    ? empty(t`No groups found`, t`No name contains “${asked.search}”.`)
    : empty(t`No consumer groups yet`, t`Consumers with the same group.id share a topic’s partitions, and the broker stores their committed offsets.`,
      h("pre", "klamm consume events --group readers"));
  return [
    head(t`Groups`),
    !list.is_complete && h("p.news.warn", t`Groups or their lag may be missing: a broker does not respond, a topic is hidden from you, or there are too many groups.`),
    h(".panel",
      h(".tools.row", search(t`Search groups`, asked.search ?? "", (text) => to({ search: text, page: "" })),
        h("label.check.small", h("input", { type: "checkbox", checked: asked.internal === "true", onchange: ({ target }) => to({ internal: target.checked ? "true" : "", page: "" }) }), t`Show internal groups (${number(list.internal_count)})`)),
      rows.length ? table([[t`Name`], [t`State`], [t`Topics`, "wide"], [sorter(t`Lag`, "lag", asked.sort, to), "n"]], rows) : none,
      pager(at, list.rows, list.count, (page) => to({ page }))),
  ];
}

export async function group({ names: [name], query: asked, signal, go, again, visitor }) {
  const api = named("/api/v1/groups/", name);
  const [told, samples, losses] = await Promise.all([ask(api, { signal }), history(signal, name), import("./losses.js").then(({ partLosses }) => partLosses("group", name, signal))]);
  const to = ({ sort }) => go(named("/groups/", name) + query({ sort }), { replace: true });
  const partitions = told.partitions.toSorted((a, b) => (b[asked.sort] ?? -1) - (a[asked.sort] ?? -1)).map((one) => [
    h("a.name", { href: named("/topics/", one.topic) + query({ partition: one.partition }) }, `${one.topic} · ${one.partition}`),
    number(one.committed), number(one.end), number(one.lag), number(one.lag_seconds), one.member ?? "–",
  ]);
  const members = told.members.map((one) => [one.instance ?? one.member, one.client, one.host, number(one.partitions)]);
  const columns = [[t`Partition`], [t`Committed offset`, "n.wide"], [t`End offset`, "n.wide"], [sorter(t`Lag`, "lag", asked.sort, to), "n"], [sorter(t`Lag in seconds`, "lag_seconds", asked.sort, to), "n"], [t`Member`, "wide"]];
  const undated = told.partitions.filter((one) => one.lag > 0 && one.lag_seconds === null).length;
  const causes = [...new Set(told.partitions.filter((one) => one.cause).map((one) => `${one.cause_description} ${one.advice}`))];
  const isFree = told.members.length === 0;
  const actions = visitor.may_change && [
    h("button", { onclick: () => reset(name, api, told, isFree, again) }, t`Reset offsets`),
    isFree && h("button", { onclick: () => deleteGroup(name, api, go) }, t`Delete`),
  ];
  return [
    head(name, { crumb: [t`Groups`, "/groups"], under: KINDS[told.kind], actions }),
    losses,
    h(".panel.figures",
      figure(t`State`, state(told.state)),
      figure(t`Lag`, lag(told)),
      figure(t`Members`, number(told.members.length)),
      figure(t`Coordinator`, t`Broker ${told.coordinator}`, `/brokers/${told.coordinator}`)),
    samples.length > 1 && h("section.panel.charts", { "aria-label": t`Recent history` }, chart(t`Lag over time`, samples, number)),
    causes.slice(0, 3).map((cause) => h("p.news.small", cause)),
    queue(told.partitions),
    told.partitions.some((one) => one.committed === null && one.lag > 0) && h("p.news.small", t`Without a committed offset, a partition’s lag counts from its earliest offset.`),
    undated > 0 && h("p.news.small", t`Partitions whose lag in seconds is unknown: ${number(undated)}`),
    panel(t`Partitions`, partitions.length ? table(columns, partitions) : empty(t`No committed offsets`, t`Without a committed offset, auto.offset.reset decides where a consumer starts.`)),
    members.length > 0 && panel(t`Members`, table([[t`Member`], [t`Client id`, "wide"], [t`Host`, "wide"], [t`Partitions`, "n"]], members)),
  ];
}

/**
 * The records of a share group by state. Other groups have no such panel.
 * @param {{topic: string, partition: number, queue: Record<string, number | string | null> | null}[]} partitions
 * @returns {HTMLElement | false}
 */
function queue(partitions) {
  const limits = { locks: t`No locks left`, waiting: t`Too many waiting records`, memory: t`No memory left` };
  const rows = partitions.filter((one) => one.queue).map(({ topic, partition, queue: { limit, ...counts } }) => [
    [`${topic} · ${partition}`, limit && [" ", h("span.tag.warn", limits[limit] ?? limit)]],
    ...["due", "delayed", "locked", "blocked", "unread", "dead"].map((name) => number(counts[name])),
  ]);
  const columns = [[t`Partition`], [t`Due`, "n"], [t`Delayed`, "n"], [t`Locked`, "n.wide"], [t`Blocked by a key`, "n.wide"], [t`Unread`, "n.wide"], [t`Dead`, "n"]];
  return rows.length > 0 && panel(t`Queue`, table(columns, rows));
}

/** Chooses where the group goes on, and shows what that means before it is done. */
function reset(name, api, told, isFree, again) {
  const topics = [...new Set(told.partitions.map((one) => one.topic))];
  const time = field(t`Time`, h("input", { type: "datetime-local", name: "time", step: 1, value: local(Date.now() - 3_600_000) }));
  const offset = field(t`Offset`, h("input", { type: "number", name: "offset", min: 0, value: 0 }), t`for each partition; the nearest one if it is out of range`);
  const plan = h("div", { "aria-live": "polite" });
  let wanted = null;
  let turn = 0;

  const choice = (form) => {
    const to = form.get("to");
    const target = { start: { to }, end: { to }, time: { to_time: new Date(form.get("time")).toJSON() }, offset: { to_offset: Number(form.get("offset")) } };
    const [topic, partition] = (form.get("topic") ?? "").split(":");
    return { ...target[to], topic: topic || undefined, partition: partition && Number(partition) };
  };
  const look = async () => {
    const form = new FormData(box.querySelector("form"));
    time.hidden = form.get("to") !== "time";
    offset.hidden = form.get("to") !== "offset";
    const [mine, asked] = [++turn, choice(form)];
    send.disabled = true;
    let shown;
    try {
      const { partitions } = await ask(`${api}/reset${query(asked)}`);
      const rows = partitions.map((one) => [`${one.topic} · ${one.partition}`, number(one.before), number(one.after), moved(one)]);
      shown = [h("h3", t`Preview`), table([[t`Partition`], [t`Current offset`, "n"], [t`New offset`, "n"], [t`Records`, "n"]], rows)];
      if (mine === turn) [wanted, send.disabled] = [asked, !isFree];
    } catch (error) {
      shown = [h("p.news.bad", error.message)];
    }
    if (mine === turn) plan.replaceChildren(...shown);
  };
  const targets = [["start", t`Earliest`], ["end", t`Latest`], ["time", t`Timestamp`], ["offset", t`Specific offset`]];
  const { box, send } = dialog(t`Reset the offsets of ${name}`, [
    !isFree && h("p.news.warn", t`The group has active members. Stop them before you reset its offsets.`),
    field(t`Reset to`, select({ name: "to" }, targets)),
    time, offset,
    told.partitions.length > 1 && field(t`Topic or partition`, select({ name: "topic" }, [["", t`All topics`], ...topics.map((topic) => [topic, topic]),
      ...told.partitions.map((one) => [`${one.topic}:${one.partition}`, `${one.topic} · ${one.partition}`])])),
    plan,
  ], t`Reset`, async () => {
    await ask(`${api}/reset`, { method: "POST", body: wanted });
    say(t`Offsets of ${name} reset.`);
    again();
  }, { wait: true });
  for (const input of box.querySelectorAll("input, select")) input.addEventListener("change", look);
  look();
}

/** What it means for the records of a partition. */
function moved({ before, after }) {
  if (before === null || before === after) return "–";
  return after < before ? t`${number(before - after)} replayed` : t`${number(after - before)} skipped`;
}

function deleteGroup(name, api, go) {
  dialog(t`Delete ${name}?`, h("p", t`Its committed offsets are deleted. Its consumers then start according to auto.offset.reset.`), t`Delete`, async () => {
    await ask(api, { method: "DELETE" });
    say(t`Group ${name} deleted.`);
    go("/groups");
  }, { danger: true });
}
