//! The broker's settings in the simulator: small sizes and short times, so that a short run covers much.

use std::ops::Range;

use klamm_broker::config::{self, Assignment, BrokerConfig, Origin};

use crate::ids::HostId;

/// The number of brokers; two are a majority.
pub(crate) const BROKERS: usize = 3;

/// The roles of the machines of a cluster.
#[derive(Clone, Debug)]
pub struct Layout {
    /// The first machines are brokers.
    pub brokers: usize,
    /// These machines are controllers.
    pub voters: Range<HostId>,
}

impl Layout {
    /// Three machines with both roles.
    pub const THREE: Layout = Layout::of(BROKERS, 0..BROKERS);

    /// The layouts that seeds take in turn.
    pub const ALL: [Layout; 5] = [
        Layout::THREE,
        Layout::of(4, 0..3),
        Layout::of(5, 0..5),
        Layout::of(4, 2..5),
        Layout::of(3, 3..4),
    ];

    pub(crate) const fn of(brokers: usize, voters: Range<HostId>) -> Layout {
        Layout { brokers, voters }
    }

    /// The number of machines.
    pub fn hosts(&self) -> usize {
        self.brokers.max(self.voters.end)
    }
}

const BY_RACK: &str = "org.apache.kafka.common.replica.RackAwareReplicaSelector";

/// The port of the first broker; the next brokers have the next ports.
const FIRST_PORT: u16 = 9092;

/// A controller's port is this much higher than the one for clients.
const FOR_NODES: u16 = 100;

/// The settings of every broker.
const PROPERTIES: [(&str, &str); 10] = [
    ("log.dirs", "/data,/more"),
    ("auto.create.topics.enable", "false"),
    ("offsets.topic.num.partitions", "2"),
    ("offsets.topic.replication.factor", "1"),
    ("transaction.state.log.num.partitions", "2"),
    ("group.initial.rebalance.delay.ms", "0"),
    ("klamm.reserve.bytes", "200000"),
    ("log.retention.check.interval.ms", "1000"),
    ("log.flush.offset.checkpoint.interval.ms", "2000"),
    ("log.flush.start.offset.checkpoint.interval.ms", "2000"),
];

/// A broker's port for clients.
pub(crate) fn port(host: HostId) -> u16 {
    FIRST_PORT + u16::try_from(host).expect("there are few hosts")
}

/// A controller's port.
fn controller_port(host: HostId) -> u16 {
    port(host) + FOR_NODES
}

/// The host with this port, and whether it is the controller's.
pub(crate) fn host_at(port: u16) -> (HostId, bool) {
    let place = port - FIRST_PORT;
    (usize::from(place % FOR_NODES), place >= FOR_NODES)
}

/// The settings of a broker that is a single-node cluster. With `durable`, it syncs everything before it
/// acknowledges it.
pub(crate) fn broker(host: HostId, durable: bool) -> BrokerConfig {
    let listener = format!("PLAINTEXT://127.0.0.1:{}", port(host));
    let mut own = vec![
        ("node.id", host.to_string()),
        ("listeners", listener.clone()),
        ("advertised.listeners", listener),
    ];
    own.extend(durable.then(|| ("log.flush.interval.messages", "1".to_owned())));
    load(&own)
}

/// The session for a fast failover, which is also the default of 0.5.0.
pub(crate) const SHORT_SESSION: (&str, &str) = ("broker.session.timeout.ms", "1500");

/// Whether a seed gives a node the [`SHORT_SESSION`]. One seed in seven has both sessions, as in a rolling upgrade. Layouts,
/// syncs and accidents follow from the seed too, by other divisors.
pub(crate) fn has_short_session(seed: u64, host: HostId) -> bool {
    match seed % 7 {
        0..3 => false,
        3..6 => true,
        _ => (seed / 7 + host as u64).is_multiple_of(2),
    }
}

/// The settings of a node in a cluster. With `syncs`, it syncs everything before it acknowledges it.
pub(crate) fn member(host: HostId, layout: &Layout, syncs: bool) -> BrokerConfig {
    member_with(host, layout, syncs, &[])
}

/// The settings of a node that has only those which make it a member of its cluster.
pub(crate) fn member_with_defaults(host: HostId, layout: &Layout) -> BrokerConfig {
    let mut own = membership(host, layout);
    own.push(("log.dirs", "/data".to_owned()));
    load_only(own.into_iter())
}

fn membership(host: HostId, layout: &Layout) -> Vec<(&'static str, String)> {
    let broker = ("broker", format!("PLAINTEXT://127.0.0.1:{}", port(host)));
    let controller = (
        "controller",
        format!("CONTROLLER://127.0.0.1:{}", controller_port(host)),
    );
    let parts = [
        (host < layout.brokers).then_some(broker),
        layout.voters.contains(&host).then_some(controller),
    ];
    let (roles, listeners): (Vec<&str>, Vec<String>) = parts.into_iter().flatten().unzip();
    let voters = layout
        .voters
        .clone()
        .map(|host| format!("{host}@127.0.0.1:{}", controller_port(host)));
    vec![
        ("node.id", host.to_string()),
        ("process.roles", roles.join(",")),
        ("listeners", listeners.join(",")),
        ("controller.quorum.voters", voters.collect::<Vec<_>>().join(",")),
        ("klamm.cluster.grow", "true".to_owned()),
    ]
}

/// Like [`member`], with more settings.
pub(crate) fn member_with(
    host: HostId,
    layout: &Layout,
    syncs: bool,
    more: &[(&'static str, &str)],
) -> BrokerConfig {
    let mut own = membership(host, layout);
    own.extend([
        ("klamm.move.rate", "20000".to_owned()),
        ("remote.log.manager.task.interval.ms", "500".to_owned()),
        ("transaction.state.log.replication.factor", "3".to_owned()),
        ("transaction.state.log.min.isr", "2".to_owned()),
        ("klamm.scrub.rate", "100000000".to_owned()),
        ("klamm.scrub.interval.ms", "4000".to_owned()),
        ("log.cleaner.backoff.ms", "1000".to_owned()),
        ("leader.imbalance.check.interval.seconds", "7".to_owned()),
        ("replica.lag.time.max.ms", "3000".to_owned()),
        ("broker.rack", format!("rack-{host}")),
        ("replica.selector.class", BY_RACK.to_owned()),
        ("offsets.topic.replication.factor", "3".to_owned()),
        ("share.coordinator.state.topic.num.partitions", "2".to_owned()),
        (
            "share.coordinator.state.topic.prune.interval.ms",
            "5000".to_owned(),
        ),
    ]);
    own.extend(SHORT_GROUPS.map(|(name, value)| (name, value.to_owned())));
    own.extend(more.iter().map(|(name, value)| (*name, (*value).to_owned())));
    own.extend(syncs.then(|| ("log.flush.interval.messages", "1".to_owned())));
    load(&own)
}

/// Groups notice lost members within seconds.
const SHORT_GROUPS: [(&str, &str); 14] = [
    ("group.consumer.min.session.timeout.ms", "3000"),
    ("group.consumer.session.timeout.ms", "3000"),
    ("group.consumer.min.heartbeat.interval.ms", "500"),
    ("group.consumer.heartbeat.interval.ms", "500"),
    ("group.streams.min.session.timeout.ms", "3000"),
    ("group.streams.session.timeout.ms", "3000"),
    ("group.streams.min.heartbeat.interval.ms", "500"),
    ("group.streams.heartbeat.interval.ms", "500"),
    ("group.share.min.record.lock.duration.ms", "1000"),
    ("group.share.record.lock.duration.ms", "3000"),
    ("group.share.min.session.timeout.ms", "3000"),
    ("group.share.session.timeout.ms", "3000"),
    ("group.share.min.heartbeat.interval.ms", "500"),
    ("group.share.heartbeat.interval.ms", "500"),
];

fn load(own: &[(&str, String)]) -> BrokerConfig {
    let shared = PROPERTIES.map(|(name, value)| (name, value.to_owned()));
    load_only(shared.into_iter().chain(own.iter().cloned()))
}

fn load_only<'a>(settings: impl Iterator<Item = (&'a str, String)>) -> BrokerConfig {
    let assignment = |(name, value): (&str, String)| Assignment {
        name: name.to_owned(),
        value,
        origin: Origin::CommandLine,
    };
    let assignments: Vec<Assignment> = settings.map(assignment).collect();
    config::load(&assignments, None)
        .expect("the settings of the simulator are sound")
        .config
}
