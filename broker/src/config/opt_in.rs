//! Kafka's timeouts and rates that count only if an operator sets them. Otherwise Klamm keeps its own timing.

use super::values::Values;

const CONNECTION_RATE: &str = "max.connection.creation.rate";
/// With less, the timeout would race with the response to an idle fetch.
const REPLICA_SOCKET_MS_MIN: u64 = 1_000;

/// Timeouts between nodes; `None` for one that is not set. They do not change while the node runs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NodeTimeouts {
    pub quorum_fetch_ms: Option<u64>,
    pub quorum_election_ms: Option<u64>,
    pub quorum_request_ms: Option<u64>,
    pub replica_socket_ms: Option<u64>,
    pub replica_wait_ms: Option<u64>,
    pub registration_ms: Option<u64>,
    pub log_dir_failure_ms: Option<u64>,
}

impl NodeTimeouts {
    pub(super) fn read(values: &Values) -> NodeTimeouts {
        NodeTimeouts {
            quorum_fetch_ms: values.parsed_if_set("controller.quorum.fetch.timeout.ms"),
            quorum_election_ms: values.parsed_if_set("controller.quorum.election.timeout.ms"),
            quorum_request_ms: values.parsed_if_set("controller.quorum.request.timeout.ms"),
            replica_socket_ms: values
                .parsed_if_set("replica.socket.timeout.ms")
                .map(|ms: u64| ms.max(REPLICA_SOCKET_MS_MIN)),
            replica_wait_ms: values.parsed_if_set("replica.fetch.wait.max.ms"),
            registration_ms: values.parsed_if_set("initial.broker.registration.timeout.ms"),
            log_dir_failure_ms: values.parsed_if_set("log.dir.failure.timeout.ms"),
        }
    }
}

impl Values {
    /// The most new connections a second, of one listener or of the whole broker.
    pub(crate) fn connection_rate(&self, listener: Option<&str>) -> Option<f64> {
        match listener.map(str::to_ascii_lowercase) {
            Some(listener) => self.parsed_if_set(&format!("listener.name.{listener}.{CONNECTION_RATE}")),
            None => self.parsed_if_set(CONNECTION_RATE),
        }
    }

    /// The most bytes a second that compaction reads and writes.
    pub(crate) fn cleaner_rate(&self) -> Option<f64> {
        self.parsed_if_set("log.cleaner.io.max.bytes.per.second")
            .filter(|rate| *rate > 0.0)
    }

    /// The value that an operator has given a setting; `None` if it has only its default, or cannot be parsed.
    fn parsed_if_set<T: std::str::FromStr>(&self, name: &str) -> Option<T> {
        self.set(name)?.0.parse().ok()
    }
}
