//! Keeps a worker away from the group and the topics of Java's workers, which have the same names by default.
//!
//! A worker in a broker starts automatically, so it only shows their connectors. `klamm connect` is started on purpose,
//! and takes them over once Java's workers have stopped.

use std::time::Duration;

use klamm_client::Admin;
use klamm_client::group::GroupProtocol;

use super::group::WorkerMember;
use super::shared::WorkerShared;

/// A change does not wait longer for the group's coordinator.
const GROUP_TIMEOUT: Duration = Duration::from_secs(5);

impl WorkerShared {
    /// Whether the topics are those of Java's workers, and this worker only reads them.
    pub(crate) fn is_read_only(&self) -> bool {
        let takes_over = self.options.defaults.get("take.over");
        let takes_over = takes_over.is_some_and(|value| value.trim().eq_ignore_ascii_case("true"));
        self.brokers.is_some() && !takes_over && self.state().is_of_java()
    }

    /// Why this worker must not change connectors; `None` if it may.
    pub(crate) async fn read_only_reason(&self) -> Option<String> {
        let (group, topic) = (&self.options.group, &self.options.settings.name);
        let found = if self.is_read_only() {
            format!("Java's Kafka Connect has made the connectors in the topic {topic}")
        } else {
            let (admin, name) = (Admin::new(self.cluster.clone()), group.as_str().into());
            let described = tokio::time::timeout(GROUP_TIMEOUT, admin.group(&name))
                .await
                .ok()?
                .ok()??;
            if described.members.is_empty()
                || described.assignor.is_empty()
                || described.assignor == WorkerMember::PROTOCOL
            {
                return None;
            }
            format!("Workers of Java's Kafka Connect are in the group {group}")
        };
        Some(format!(
            "{found}, so this worker changes nothing. Send the request to Java's worker, or give this one its own \
             CONNECT_GROUP_ID and topics. To take over, stop Java's workers and set CONNECT_TAKE_OVER=true"
        ))
    }
}
