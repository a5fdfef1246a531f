//! Settings that were written for a Kafka with ZooKeeper. Such brokers would find each other only there, so each of them
//! would be a cluster of its own here, and clients that list them all would lose records between these clusters.

use klamm_broker::config::Assignment;

use super::names::{last, value};

const CONNECT: &str = "zookeeper.connect";

/// The settings by which a node finds other nodes.
const QUORUM_SETTINGS: [&str; 2] = ["controller.quorum.voters", "controller.quorum.bootstrap.servers"];

/// How the names of the settings end that count replicas.
const REPLICA_COUNTS: [&str; 3] = ["replication.factor", "min.isr", "min.insync.replicas"];

const QUORUM_ADVICE: &str = "For one cluster, give each broker the same controller.quorum.voters and a CONTROLLER \
                             listener: docs/operate/cluster.md";

/// Checks a broker that would find others through ZooKeeper, and returns a warning if it may start. It may if it
/// `has_data`, or if its settings are those of a single broker.
///
/// # Errors
/// The setting that shows further brokers, and what to do.
pub(crate) fn check(assignments: &[Assignment], has_data: bool) -> Result<Option<String>, String> {
    let (Some(address), Some(connect)) = (value(assignments, CONNECT), last(assignments, CONNECT)) else {
        return Ok(None);
    };
    if QUORUM_SETTINGS
        .iter()
        .any(|name| value(assignments, name).is_some())
    {
        return Ok(None);
    }
    let origin = &connect.origin;
    match sign_of_other_brokers(assignments).filter(|_| !has_data) {
        Some(sign) => Err(format!(
            "{origin}: Klamm does not use ZooKeeper, so each broker that names {address} would be a cluster of its own, \
             and {sign} shows that there are several. {QUORUM_ADVICE}. For a single broker, remove {CONNECT}"
        )),
        None => Ok(Some(format!(
            "{origin}: Klamm does not use ZooKeeper, so this broker is a cluster of its own. Other brokers that name \
             {address} are SEPARATE clusters, with other topics and records. {QUORUM_ADVICE}"
        ))),
    }
}

/// A setting that a single broker would not have, as `NAME=VALUE`.
fn sign_of_other_brokers(assignments: &[Assignment]) -> Option<String> {
    let number = |name: &str| value(assignments, name)?.parse::<i64>().ok();
    // Kafka's default is three replicas for the offsets, so the files of a cluster often name no replicas at all. Their
    // ids give them away. The only broker is number 1, or number 0 in Kafka's sample file, which sets this factor.
    let has_one_replica = number("offsets.topic.replication.factor") == Some(1);
    assignments.iter().find_map(|set| {
        let name = set.name.as_str();
        let number = number(name)?;
        let is_sign = match name {
            "broker.id" | "node.id" => number > 1 || (number == 0 && !has_one_replica),
            _ => number > 1 && REPLICA_COUNTS.iter().any(|end| name.ends_with(end)),
        };
        is_sign.then(|| format!("{name}={number}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::from_overrides;

    fn checked(lines: &str, has_data: bool) -> Result<Option<String>, String> {
        let lines: Vec<String> = lines.split(' ').map(str::to_owned).collect();
        check(&from_overrides(&lines).unwrap(), has_data)
    }

    #[test]
    fn only_a_broker_that_counts_on_zookeeper_is_told_that_it_is_alone() {
        for single in [
            "broker.id=1",
            "broker.id=0 offsets.topic.replication.factor=1",
            "num.partitions=3",
            "default.replication.factor=3 default.replication.factor=1",
        ] {
            let warning = checked(&format!("zookeeper.connect=z:2181 {single}"), false);
            assert!(
                warning
                    .unwrap()
                    .unwrap()
                    .contains("name z:2181 are SEPARATE clusters")
            );
        }
        let with_quorum = "zookeeper.connect=z:2181 node.id=2 controller.quorum.voters=1@a:9093";
        assert_eq!(checked(with_quorum, false), Ok(None));
        assert_eq!(checked("zookeeper.connect= node.id=2", false), Ok(None));
    }

    #[test]
    fn one_of_several_brokers_is_refused_unless_it_has_data() {
        for sign in [
            "offsets.topic.replication.factor=3",
            "default.replication.factor=2",
            "transaction.state.log.min.isr=2",
            "min.insync.replicas=2",
            "broker.id=2",
            "broker.id=0",
        ] {
            let lines = format!("zookeeper.connect=z:2181 {sign}");
            let refusal = checked(&lines, false).unwrap_err();
            assert!(
                refusal.contains(sign) && refusal.contains("controller.quorum.voters"),
                "{refusal}"
            );
            assert!(checked(&lines, true).unwrap().is_some(), "{sign}");
        }
    }
}
