// The cluster at a glance, and one broker with its settings.
import { h, ask, empty, figure, head, named, panel, table } from "./dom.js";
import { count, number } from "./words.js";
import { brokerLink, disk, views } from "./cluster.js";
import { settings } from "./settings.js";
import { chart, history, traffic, trafficPanels } from "./chart.js";
import { lag } from "./groups.js";
import { withManualLinks } from "./manual.js";
import { t, translator } from "./texts.js";

export async function overview({ signal, visitor }) {
  const [cluster, health, groups, moved, samples] = await Promise.all([
    ask("/api/v1/cluster", { signal }),
    ask("/health/cluster", { signal }).catch(() => ({ problems: [], nodes: null })),
    ask("/api/v1/groups?sort=lag&rows=5", { signal }).catch(() => ({ groups: [] })),
    traffic(signal),
    history(signal),
  ]);
  const brokers = [...cluster.brokers, ...cluster.gone.map((one) => ({ ...one, is_gone: true }))].sort((a, b) => a.id - b.id);
  const running = brokers.filter((one) => !one.is_gone && !one.is_silent).length;
  // A broker samples the groups that it coordinates, so only a single one has the past of all.
  const past = [...samples.map((sample) => [sample[0], sample[4]]), [Math.max(Date.now(), (samples.at(-1)?.[0] ?? 0) + 1), groups.lag]];
  const busy = moved.topics.map(({ name, records }) => [h("a.name", { href: `${named("/topics/", name)}/traffic` }, name), number(records)]);
  const behind = groups.groups.filter((one) => one.lag > 0).map((one) => [h("a.name", { href: named("/groups/", one.group) }, one.group), lag(one)]);
  return [
    head(t`Overview`, { under: cluster.id && [t`Cluster`, " ", h("span.mono", cluster.id)] }),
    views(""),
    await problems(cluster, brokers, health),
    h(".panel.figures",
      figure(t`Brokers`, running < brokers.length ? t`${running} of ${brokers.length}` : number(running)),
      figure(t`Topics`, number(cluster.topics), "/topics"),
      figure(t`Partitions`, number(cluster.partitions), "/replicas"),
      figure(t`Total consumer lag`, lag(groups), "/groups?sort=lag&internal=true")),
    cluster.topics === 0 ? first(visitor) : trafficPanels(moved, brokers.length > 1, groups.count > 0 && chart(t`Lag over time`, past, number)),
    h(".two",
      busy.length > 0 && panel(t`Busiest topics`, table([[t`Topic`], [t`Records in the last hour`, "n"]], busy)),
      behind.length > 0 && panel(t`Lagging groups`, table([[t`Group`], [t`Lag`, "n"]], behind))),
    panel(t`Brokers`, table([[t`Broker`], [t`Address`, "wide"], [t`Disk`]], brokers.map((broker) => row(broker, cluster.quorum)))),
  ];
}

/** All that a node without the role of a broker has to show. */
export async function controller({ signal, visitor }) {
  const { problems: told } = await ask("/health", { signal });
  const translated = await translator();
  return [
    head(t`Controller`, { under: t`The controllers keep the metadata: topics, leaders, settings, users and ACLs` }),
    told.length ? told.map(({ problem, advice }) => h(".news.warn", h("p", h("b", translated(problem))), h("p", withManualLinks(translated(advice))))) : h("p.well", t`The controller is in its quorum, and all brokers are active.`),
    h(".panel", empty(t`Open a broker’s console for topics and groups`, visitor.advice, h("a.button", { href: "/metrics" }, t`Metrics`))),
  ];
}

/** Where a problem's details are. */
const DETAILS = {
  KlammQueryDropsRows: ["/sql", "SQL"], KlammQueryStalled: ["/sql", "SQL"],
  KlammConnectorFailed: ["/connectors", t`Connectors`], KlammQueryFailed: ["/sql", "SQL"], KlammConsumersBehind: ["/groups", t`Groups`],
  KlammLogDirFull: ["/disks", t`Disks`], KlammLogDirNearlyFull: ["/disks", t`Disks`], KlammUnderMinIsr: ["/replicas", t`Replicas`],
  KlammQueueAtLimit: ["/groups", t`Groups`], KlammConnectorBlocksUpdates: ["/connectors", t`Connectors`],
  KlammStandbyCutOld: ["/standby", t`Standby`], KlammFailoverUnannounced: ["/standby", t`Standby`],
  KlammStandbyTopicsIncomplete: ["/standby", t`Standby`],
};

/** What is wrong, the worst first; or that all is well. */
async function problems(cluster, brokers, { problems: told, silenced = [], notes = [], nodes }) {
  const translated = told.length + silenced.length + notes.length > 0 && (await translator());
  const link = ([href, title] = []) => href && [" ", h("a.keep", { href }, title, " →")];
  const found = [];
  // What is said of the cluster is not repeated for a node.
  const said = ["KlammUnderReplicated", cluster.unreplicated.count > 0 && "KlammSingleReplica"];
  const isSilenced = (name) => silenced.some((one) => one.name === name) && !told.some((one) => one.name === name);
  const add = (names, kind, lines, advice, details) => {
    if (!lines.length || names.some(isSilenced)) return;
    said.push(...names);
    found.push([kind, lines.join("\n"), [withManualLinks(advice), link(details)]]);
  };
  const partitions = (state, say) => {
    const { own, internal } = cluster.trouble[state];
    const all = [own && t`${number(own)} of ${count(cluster.partitions, t`partition`, t`partitions`)}`, internal && count(internal, t`internal partition`, t`internal partitions`)].filter(Boolean);
    return all.length ? [say(all.length > 1 ? t`${all[0]} and ${all[1]}` : all[0])] : [];
  };
  const dead = brokers.filter((one) => one.is_gone || one.is_silent).map(({ id, address, is_gone: isGone }) => {
    const name = address ? `${id} (${address})` : id;
    return isGone ? t`Broker ${name} is offline.` : t`Broker ${name} does not respond.`;
  });
  const disks = (isBad, say) => (brokers.length > 1 ? cluster.brokers.flatMap(({ id, dirs }) => dirs.filter(isBad).map(({ path }) => say(id, path))) : []);
  const [replicas, single] = [DETAILS.KlammUnderMinIsr, cluster.unreplicated];
  const names = single.topics.join(", ") + (single.count > single.topics.length ? t`, and ${single.count - single.topics.length} more` : "");
  add(["KlammBrokerGone"], "bad", dead, t`Restart it. Other brokers lead its partitions if they have a replica.`);
  add(["KlammPartitionsWithoutLeader"], "bad", partitions("without_leader", (all) => t`Offline (no leader): ${all}`), t`Clients cannot produce to them or consume from them until a broker with a replica is back.`, replicas);
  add(["KlammLogDirFailed"], "bad", disks((dir) => dir.problem, (id, path) => t`Broker ${id} cannot use ${path}.`), t`See its log for the cause.`, DETAILS.KlammLogDirFull);
  add(["KlammUnderMinIsr"], "bad", partitions("under_min_isr", (all) => t`Under min ISR: ${cluster.trouble.knows_min_isr ? all : t`at least ${all}`}`), t`Writes with acks=all fail until min.insync.replicas is met.`, replicas);
  add(["KlammUnderReplicated"], "warn", partitions("behind", (all) => t`Under-replicated: ${all}`), t`Followers catch up automatically once their brokers are running.`, replicas);
  const reached = (nodes ?? []).filter(({ error }) => !error).map(({ id }) => id);
  const unasked = brokers.filter((one) => !one.is_gone && !one.is_silent && !reached.includes(one.id)).map(({ id }) => id);
  const line = ({ problem, nodes: ids }) => (brokers.length > 1 && ids.length === 1 ? t`Broker ${ids[0]}: ${translated(problem)}` : translated(problem));
  // Problems with the same advice stand together.
  const [lost, others] = [told.filter((one) => one.loss), told.filter((one) => !one.loss)];
  for (const name of new Set(others.map((one) => one.name))) {
    const ofName = said.includes(name) ? [] : others.filter((one) => one.name === name);
    for (const advice of new Set(ofName.map((one) => one.advice))) {
      const all = ofName.filter((one) => one.advice === advice);
      add([], all[0].severity === "critical" ? "bad" : "warn", all.map(line), translated(advice), DETAILS[name]);
    }
  }
  const isWell = !found.length && !lost.length && !silenced.length;
  // The nodes leave out the topics that are about to get more replicas.
  const isSingle = single.count > 0 && (unasked.length > 0 || told.some((one) => one.name === "KlammSingleReplica"));
  add(["KlammSingleReplica"], "warn", isSingle ? [t`Replication factor 1: ${names}`] : [], t`These topics go offline with their broker, and lose their records if its disk fails. “klamm cluster balance --replication-factor ${Math.min(3, brokers.length)}” adds replicas.`);
  return [
    isWell && h("p.well", t`All partitions are online, and all replicas are in sync.`),
    found.map(([kind, problem, advice]) => h(`.news.${kind}`, h("p", h("b", withManualLinks(problem))), h("p", advice))),
    lost.length > 0 && (await import("./losses.js")).lossList(lost.map(({ loss, advice }) => ({ ...loss, advice })), translated),
    silenced.map((one) => h("p.news.small", t`Silenced until ${new Date(one.silenced_until_ms).toLocaleString()}: ${translated(one.problem)}`)),
    notes.map((one) => h("p.news.small", translated(one.problem), " ", withManualLinks(translated(one.advice)))),
    unasked.length > 0 && h("p.news.small", t`Not all problems may be shown, as these brokers were not reached at their admin ports: ${unasked.join(", ")}. The setting klamm.admin.peers lists those ports.`),
  ];
}

function row(broker, quorum) {
  const isLeader = quorum?.leader === broker.id;
  const voter = quorum?.voters.find(({ id }) => id === broker.id);
  if (broker.is_gone) return [h("span.keep", t`Broker ${broker.id}`), h("span.mono.keep", broker.address), h("span.tag.bad", t`offline`)];
  const dirs = broker.dirs.map(disk);
  return [
    [brokerLink(broker.id), " ", isLeader && h("span.tag.good", t`controller`), voter?.behind > 1000 && h("span.tag.warn", t`metadata lag`)],
    h("span.mono", h("span.keep", broker.address), broker.rack && ` · ${broker.rack}`),
    broker.problem ? h(broker.is_silent ? "span.tag.bad" : "span.tag", { title: broker.problem }, broker.is_silent ? t`not responding` : t`unknown`) : dirs,
  ];
}

function first(visitor) {
  return panel(t`Produce your first record`,
    h(".inside",
      h("p.quiet", t`Use any Kafka client, or the command line:`),
      h("pre.apart", `echo '{"user_id": 1}' | klamm produce events`),
      visitor.may_change && h("a.button", { href: "/topics" }, t`Create a topic`)));
}

export async function broker(page) {
  const [id] = page.names;
  const shown = await settings(page, `/api/v1/brokers/${encodeURIComponent(id)}/settings`, false);
  return [head(t`Broker ${id}`, { crumb: [t`Overview`, "/"], under: t`Broker configuration` }), shown];
}
