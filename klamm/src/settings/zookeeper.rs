//! Settings that were written for a Kafka with ZooKeeper.

use klamm_broker::config::Assignment;

use super::names::{last, value};

const CONNECT: &str = "zookeeper.connect";

/// The settings by which a node finds other nodes.
const QUORUM_SETTINGS: [&str; 2] = ["controller.quorum.voters", "controller.quorum.bootstrap.servers"];

/// The warning for a broker that would find others through ZooKeeper. Its settings do not show whether there are any,
/// so it may start.
pub(crate) fn warning(assignments: &[Assignment]) -> Option<String> {
    let address = value(assignments, CONNECT)?;
    let origin = &last(assignments, CONNECT)?.origin;
    QUORUM_SETTINGS.iter().all(|name| value(assignments, name).is_none()).then(|| {
        format!(
            "{origin}: Klamm does not use ZooKeeper, so this broker is a cluster of its own. Other brokers that name \
             {address} are SEPARATE clusters, with other topics and records. For one cluster, give each the same \
             controller.quorum.voters and a CONTROLLER listener: docs/operate/cluster.md"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::from_overrides;

    #[test]
    fn only_a_broker_that_counts_on_zookeeper_is_told_that_it_is_alone() {
        let reported = |lines: &str| {
            let lines: Vec<String> = lines.split(' ').map(str::to_owned).collect();
            warning(&from_overrides(&lines).unwrap())
        };
        assert!(
            reported("zookeeper.connect=z:2181")
                .unwrap()
                .contains("name z:2181 are SEPARATE clusters")
        );
        assert_eq!(
            reported("zookeeper.connect=z:2181 controller.quorum.voters=1@a:9093"),
            None
        );
        assert_eq!(reported("zookeeper.connect= node.id=1"), None);
    }
}
