//! What a node has to know before it can reach its cluster: the controllers, and the listeners between nodes.

use super::listener::{Listener, ListenerError, Listeners, error};
use super::table::BY_RACK;
use super::values::Values;
use crate::ConnectionInfo;

/// A voter of `controller.quorum.voters`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Voter {
    /// Its node id.
    pub id: i32,
    /// The host of its controller listener.
    pub host: String,
    /// The port of its controller listener.
    pub port: u16,
}

/// The settings of the cluster: its controllers, the listeners between nodes, and replication.
#[derive(Clone, Debug)]
pub struct ClusterConfig {
    /// The voters; empty for a node that is its own cluster.
    pub voters: Vec<Voter>,
    /// Whether this node is one of them.
    pub votes: bool,
    /// Whether this node is a broker. If not, it is only a controller, and has neither clients nor partitions.
    pub is_broker: bool,
    /// Whether a node that was its own cluster may start as one of several voters.
    pub may_grow: bool,
    /// How often partitions return to their preferred leaders; `None` for never.
    pub leader_balance_ms: Option<u64>,
    /// `klamm.max.partitions`.
    pub partitions_max: usize,
    /// Listeners on which the controller gets requests from other nodes.
    pub controller_listeners: Vec<Listener>,
    /// The listener that brokers use between each other. A node that is only a controller has `to_controllers` here.
    pub between_brokers: Listener,
    /// The listener through which this node reaches controllers; only its name and protocol are known.
    pub to_controllers: Listener,
    /// Names of the listeners whose clients on loopback reach other brokers only through this one.
    pub relay_listeners: Vec<String>,
    /// How often a broker sends heartbeats.
    pub heartbeat_ms: u64,
    /// A broker without heartbeats for this long is fenced.
    pub session_ms: u64,
    /// Whether a broker that stops hands its partitions over first.
    pub hands_over: bool,
    /// A follower that has not caught up for this long leaves the ISR.
    pub replica_lag_ms: u64,
    /// Bytes a second that the scrubber reads; 0 if it is off.
    pub scrub_rate: u64,
    /// The time between the beginnings of its passes.
    pub scrub_interval_ms: u64,
    /// Whether leaders send consumers to a replica in their own rack.
    pub reads_near: bool,
    /// How followers fetch.
    pub fetch: ReplicaFetchConfig,
}

/// How followers fetch.
#[derive(Clone, Copy, Debug)]
pub struct ReplicaFetchConfig {
    /// The longest wait for records.
    pub wait_ms: i32,
    /// Bytes to wait for.
    pub min_bytes: i32,
    /// Most bytes of one partition.
    pub partition_bytes: i32,
    /// Most bytes of one response.
    pub response_bytes: i32,
    /// The pause after an error.
    pub backoff_ms: u64,
}

impl ClusterConfig {
    /// Whether this node is its own cluster.
    pub fn is_alone(&self) -> bool {
        self.voters.len() <= 1 && self.votes && self.is_broker
    }

    /// Whether a listener is for the controller: it accepts other nodes, and no clients.
    pub fn is_for_nodes(&self, listener: &str) -> bool {
        self.controller_listeners.iter().any(|own| own.name == listener)
    }

    /// Whether a client reaches the cluster through a tunnel to the loopback address of one broker.
    #[inline]
    pub(crate) fn is_tunnelled(&self, client: &ConnectionInfo) -> bool {
        // A pipe inside the process has no port.
        self.relay_listeners.iter().any(|name| **name == *client.listener)
            && client.local.ip().to_canonical().is_loopback()
            && client.peer.port() != 0
    }

    /// Reads the settings of the cluster.
    ///
    /// # Errors
    /// The first invalid setting.
    pub(super) fn from_values(
        values: &Values,
        node_id: i32,
        listeners: &Listeners,
    ) -> Result<ClusterConfig, ListenerError> {
        let voters = voters(&values.list("controller.quorum.voters"))?;
        let has_role = |role| values.list("process.roles").iter().any(|own| own == role);
        let (votes, is_broker) = (has_role("controller"), has_role("broker"));
        if !is_broker && voters.is_empty() {
            let problem = "brokers have to find this controller: name the voters as id@host:port, the same on every node";
            return Err(error("controller.quorum.voters", problem));
        }
        check_voters(&voters, votes, node_id)?;
        if voters.is_empty() && values.list("controller.quorum.bootstrap.servers").len() > 1 {
            let problem = "it names several controllers, and this node would be a cluster of its own: list them in \
                           controller.quorum.voters as id@host:port";
            return Err(error("controller.quorum.bootstrap.servers", problem));
        }
        let (name, protocol) = listeners.to_controllers.clone();
        let to_controllers = Listener {
            name,
            protocol,
            host: String::new(),
            port: 0,
            advertised_host: None,
            advertised_port: None,
        };
        let balance_ms = values
            .span("leader.imbalance.check.interval.seconds")
            .saturating_mul(1_000);
        let config = ClusterConfig {
            voters,
            votes,
            is_broker,
            may_grow: values.boolean("klamm.cluster.grow"),
            leader_balance_ms: values
                .boolean("auto.leader.rebalance.enable")
                .then_some(balance_ms),
            partitions_max: values.count("klamm.max.partitions"),
            controller_listeners: listeners.controllers.clone(),
            between_brokers: match is_broker {
                true => between_brokers(values, &listeners.clients)?.clone(),
                false => to_controllers.clone(),
            },
            to_controllers,
            relay_listeners: relay_listeners(values, &listeners.clients)?,
            heartbeat_ms: values.span("broker.heartbeat.interval.ms"),
            session_ms: values.span("broker.session.timeout.ms"),
            hands_over: values.boolean("controlled.shutdown.enable"),
            replica_lag_ms: values.span("replica.lag.time.max.ms"),
            scrub_rate: values.span("klamm.scrub.rate"),
            scrub_interval_ms: values.span("klamm.scrub.interval.ms"),
            reads_near: values.text("replica.selector.class") == Some(BY_RACK),
            fetch: ReplicaFetchConfig {
                wait_ms: values.int("replica.fetch.wait.max.ms"),
                min_bytes: values.int("replica.fetch.min.bytes"),
                partition_bytes: values.int("replica.fetch.max.bytes"),
                response_bytes: values.int("replica.fetch.response.max.bytes"),
                backoff_ms: values.span("replica.fetch.backoff.ms"),
            },
        };
        if config.votes && !config.is_alone() && config.controller_listeners.is_empty() {
            let problem = "other nodes need a way to this controller: add CONTROLLER://:9093 to listeners, and name it in \
                           controller.listener.names";
            return Err(error("listeners", problem));
        }
        if !config.is_alone() && config.relay_listeners.contains(&config.between_brokers.name) {
            let problem = "brokers that relay act for their clients, so they need a listener without clients: name it in \
                           inter.broker.listener.name";
            return Err(error(RELAY_LISTENERS, problem));
        }
        Ok(config)
    }
}

const RELAY_LISTENERS: &str = "klamm.relay.listener.names";

fn relay_listeners(values: &Values, clients: &[Listener]) -> Result<Vec<String>, ListenerError> {
    let find = |name: &String| match clients.iter().find(|one| one.name.eq_ignore_ascii_case(name)) {
        Some(listener) => Ok(listener.name.clone()),
        None => Err(error(
            RELAY_LISTENERS,
            format!("there is no listener {name} in listeners"),
        )),
    };
    values.list(RELAY_LISTENERS).iter().map(find).collect()
}

fn voters(texts: &[String]) -> Result<Vec<Voter>, ListenerError> {
    let property = "controller.quorum.voters";
    let mut voters: Vec<Voter> = Vec::new();
    for text in texts {
        let voter = text.split_once('@').and_then(|(id, address)| {
            let (host, port) = address.rsplit_once(':')?;
            Some(Voter {
                id: id.trim().parse().ok().filter(|id| *id >= 0)?,
                host: host.trim_matches(['[', ']']).to_owned(),
                port: port.parse().ok()?,
            })
        });
        let voter =
            voter.ok_or_else(|| error(property, format!("{text} is not of the form id@host:port")))?;
        if voters.iter().any(|other| other.id == voter.id) {
            return Err(error(property, format!("node {} is listed twice", voter.id)));
        }
        voters.push(voter);
    }
    Ok(voters)
}

fn check_voters(voters: &[Voter], votes: bool, node_id: i32) -> Result<(), ListenerError> {
    let is_listed = voters.iter().any(|voter| voter.id == node_id);
    let problem = match (votes, is_listed) {
        (true, false) if !voters.is_empty() => {
            let ids: Vec<String> = voters.iter().map(|voter| voter.id.to_string()).collect();
            format!(
                "this is node {node_id}, and the voters are {}: a controller has to be one of them",
                ids.join(", ")
            )
        }
        (false, true) => format!("node {node_id} is listed, and process.roles does not make it a controller"),
        (false, false) if voters.is_empty() => {
            "a node that is a broker alone has to know the controllers: name them".to_owned()
        }
        _ => return Ok(()),
    };
    Err(error("controller.quorum.voters", problem))
}

/// The listener that brokers use between each other (Kafka: `KafkaConfig.interBrokerListenerName`).
fn between_brokers<'a>(values: &Values, clients: &'a [Listener]) -> Result<&'a Listener, ListenerError> {
    let property = "inter.broker.listener.name";
    if let Some(name) = values.text(property).filter(|name| !name.is_empty()) {
        let found = clients.iter().find(|one| one.name == name.to_ascii_uppercase());
        return found.ok_or_else(|| error(property, format!("there is no listener {name} in listeners")));
    }
    let property = "security.inter.broker.protocol";
    let protocol = values.text(property).unwrap_or_default();
    let named = clients.iter().find(|listener| listener.name == protocol);
    // The first listener is no substitute if it is less secure.
    let first = clients
        .first()
        .filter(|first| ["PLAINTEXT", first.protocol.name()].contains(&protocol));
    let problem =
        || format!("there is no listener {protocol} in listeners: add it, or set inter.broker.listener.name");
    named.or(first).ok_or_else(|| error(property, problem()))
}

#[cfg(test)]
mod tests {
    use super::super::values::{Assignment, Origin};
    use super::super::{BrokerConfig, load};

    fn config(pairs: &[(&str, &str)]) -> Result<BrokerConfig, String> {
        let assignment = |(name, value): &(&str, &str)| Assignment {
            name: (*name).to_owned(),
            value: (*value).to_owned(),
            origin: Origin::CommandLine,
        };
        let assignments: Vec<Assignment> = pairs.iter().map(assignment).collect();
        let loaded = load(&assignments, None).map_err(|errors| errors[0].to_string())?;
        Ok(loaded.config)
    }

    const THREE: (&str, &str) = ("controller.quorum.voters", "1@a:9093,2@b:9093,3@[::1]:9093");
    const BOTH: (&str, &str) = ("listeners", "PLAINTEXT://:9092,CONTROLLER://:9093");

    #[test]
    fn three_nodes_know_each_other_by_the_settings_of_kafka() {
        let cluster = config(&[THREE, BOTH, ("node.id", "2")]).unwrap().cluster;
        assert!(cluster.votes && !cluster.is_alone());
        assert_eq!(cluster.voters[2].host, "::1");
        assert_eq!(cluster.controller_listeners[0].port, 9093);
        assert_eq!(cluster.between_brokers.name, "PLAINTEXT");
        assert!(config(&[]).unwrap().cluster.is_alone());
        let broker = config(&[THREE, ("process.roles", "broker"), ("node.id", "9")]);
        assert!(!broker.unwrap().cluster.votes);
    }

    #[test]
    fn invalid_cluster_settings_are_reported_before_the_start() {
        type Pairs<'a> = &'a [(&'a str, &'a str)];
        let cases: &[(Pairs, &str)] = &[
            (&[THREE, BOTH, ("node.id", "4")], "a controller has to be one"),
            (&[THREE, ("node.id", "1")], "add CONTROLLER://"),
            (&[("controller.quorum.voters", "a:9093")], "id@host:port"),
            (&[("controller.quorum.voters", "1@a:1,1@b:1")], "listed twice"),
            (
                &[THREE, BOTH, ("process.roles", "controller")],
                "PLAINTEXT is for clients",
            ),
            (
                &[
                    ("process.roles", "controller"),
                    ("listeners", "CONTROLLER://:9093"),
                ],
                "name the voters",
            ),
            (&[("process.roles", "broker")], "has to know the controllers"),
            (
                &[("controller.quorum.bootstrap.servers", "a:9093,b:9093")],
                "list them in controller.quorum.voters",
            ),
            (
                &[THREE, ("process.roles", "broker"), ("node.id", "3")],
                "does not make it a controller",
            ),
            (
                &[
                    THREE,
                    BOTH,
                    (
                        "listener.security.protocol.map",
                        "PLAINTEXT:PLAINTEXT,CONTROLLER:SSL",
                    ),
                ],
                "needs a key and a certificate",
            ),
            (&[("inter.broker.listener.name", "INSIDE")], "no listener INSIDE"),
            (&[(super::RELAY_LISTENERS, "OUTSIDE")], "no listener OUTSIDE"),
            (
                &[THREE, BOTH, (super::RELAY_LISTENERS, "plaintext")],
                "a listener without clients",
            ),
        ];
        for (pairs, words) in cases {
            let error = config(pairs).unwrap_err();
            assert!(error.contains(words), "{pairs:?}: {error}");
        }
    }
}
