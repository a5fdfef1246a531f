// The cluster at a glance, and one broker with its settings.
import { h, ask, empty, figure, head, panel, table } from "./dom.js";
import { bytes, count, number } from "./words.js";
import { brokerLink, disk, views } from "./cluster.js";
import { settings } from "./settings.js";
import { chart, history, rates } from "./chart.js";
import { t, translator } from "./texts.js";

export async function overview({ signal, visitor }) {
  const [cluster, health, samples] = await Promise.all([
    ask("/api/v1/cluster", { signal }),
    ask("/health", { signal }).catch(() => ({ problems: [] })),
    history(signal),
  ]);
  return [
    head(t`Overview`, { under: cluster.id && [t`Cluster`, " ", h("span.mono", cluster.id)] }),
    views(""),
    await problems(cluster, health.problems),
    h(".panel.figures",
      figure(t`Brokers`, number(cluster.brokers.length)),
      figure(t`Topics`, number(cluster.topics), "/topics"),
      figure(t`Partitions`, number(cluster.partitions), "/replicas")),
    cluster.topics === 0 ? first(visitor) : charts(samples, cluster.brokers.length > 1),
    panel(t`Brokers`, table([[t`Broker`], [t`Address`, "wide"], [t`Disk`]], cluster.brokers.map((broker) => row(broker, cluster.quorum)))),
  ];
}

/** All that a node without the role of a broker has to show. */
export async function controller({ signal, visitor }) {
  const { problems: told } = await ask("/health", { signal });
  const translated = await translator();
  return [
    head(t`Controller`, { under: t`The controllers keep the metadata: topics, leaders, settings, users and access rules` }),
    told.length ? told.map(({ problem, advice }) => h(".news.warn", h("p", h("b", translated(problem))), h("p", translated(advice)))) : h("p.well", t`The controller is in its quorum, and all brokers are active.`),
    h(".panel", empty(t`Topics and groups are at the brokers`, visitor.advice, h("a.button", { href: "/metrics" }, t`Metrics`))),
  ];
}

/** What this broker does: others are asked at their own consoles. */
function charts(samples, hasOthers) {
  const pace = (value) => `${bytes(value)}/s`;
  const lag = samples.map((sample) => [sample[0], sample[4]]);
  return h("section.panel", { "aria-label": t`The last hours` },
    hasOthers && h("header", h("h2", t`This broker`)),
    h(".charts", chart(t`Written`, rates(samples, 2), pace), chart(t`Read`, rates(samples, 3), pace), chart(t`Lag of all groups`, lag, number)));
}

/** Problems of this broker that the overview counts for the whole cluster itself. */
const COUNTED = ["KlammUnderReplicated"];

/** The place that has the details of a problem. */
const DETAILS = {
  KlammConnectorFailed: ["/connectors", t`Connectors`], KlammQueryFailed: ["/sql", "SQL"], KlammConsumersBehind: ["/groups", t`Groups`],
  KlammLogDirFull: ["/disks", t`Disks`], KlammLogDirNearlyFull: ["/disks", t`Disks`], KlammUnderMinIsr: ["/replicas", t`Replicas`],
};

/** What is wrong, the worst first; or that all is well. */
async function problems(cluster, told) {
  const translated = told.length > 0 && (await translator());
  const link = ([href, title] = []) => href && [" ", h("a.keep", { href }, title, " →")];
  // Problems of one kind share their advice.
  const found = [...new Set(told.map(({ name }) => name))].filter((name) => !COUNTED.includes(name)).map((name) => {
    const all = told.filter((one) => one.name === name);
    return ["warn", all.map(({ problem }) => translated(problem)).join("\n"), [translated(all[0].advice), link(DETAILS[name])]];
  });
  if (cluster.under_replicated) {
    found.unshift(["warn", t`${count(cluster.under_replicated, t`partition`, t`partitions`)} with replicas that are behind`, t`They catch up by themselves when their brokers run.`]);
  }
  if (cluster.without_leader) {
    found.unshift(["bad", t`${count(cluster.without_leader, t`partition`, t`partitions`)} without a leader`, t`They can be neither read nor written until a broker with a replica is back.`]);
  }
  if (!found.length) return h("p.well", t`All partitions are served, and all replicas are in sync.`);
  return found.map(([kind, problem, advice]) => h(`.news.${kind}`, h("p", h("b", problem)), h("p", advice)));
}

function row(broker, quorum) {
  const isLeader = quorum?.leader === broker.id;
  const voter = quorum?.voters.find(({ id }) => id === broker.id);
  const dirs = broker.dirs.map(disk);
  return [
    [brokerLink(broker.id), " ", isLeader && h("span.tag.good", t`controller`), voter?.behind > 1000 && h("span.tag.warn", t`metadata is behind`)],
    h("span.mono", h("span.keep", broker.address), broker.rack && ` · ${broker.rack}`),
    broker.problem ? h("span.tag.bad", { title: broker.problem }, t`does not answer`) : dirs,
  ];
}

function first(visitor) {
  return panel(t`Write a first record`,
    h(".inside",
      h("p.quiet", t`Any Kafka client can do it, and so can a shell:`),
      h("pre.apart", `echo '{"user_id": 1}' | klamm produce events`),
      visitor.may_change && h("a.button", { href: "/topics" }, t`Create a topic`)));
}

export async function broker(page) {
  const [id] = page.names;
  const shown = await settings(page, `/api/v1/brokers/${encodeURIComponent(id)}/settings`, false);
  return [head(t`Broker ${id}`, { crumb: [t`Overview`, "/"], under: t`What its settings are, and what each means` }), shown];
}
