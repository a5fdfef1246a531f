//! Finds the connectors that would run in the restored cluster, and makes the records that pause them.
//!
//! A sink goes on from its offsets at the cut, so a copy would write old values over the original's newer ones. The topic with
//! the connectors' settings can have any name, and also belong to workers of Kafka Connect. So its keys identify it.

use std::collections::BTreeSet;

use klamm_protocol::record::{Batch, BatchBuilder, Compression, INFLATE_LIMIT_BYTES};

/// The beginnings of the keys in a `config.storage.topic` (Kafka: `KafkaConfigBackingStore`).
const KEYS: [&str; 8] = [
    "connector-",
    "target-state-",
    "task-",
    "tasks-fencing-",
    "commit-",
    "restart-connector-",
    "session-key",
    "logger-cluster-",
];

const PAUSED: &[u8] = br#"{"state":"PAUSED","state.v2":"PAUSED"}"#;

/// The connectors in one topic.
#[derive(Default)]
pub(crate) struct Connectors {
    /// `None` before the first record, which decides.
    is_connect_topic: Option<bool>,
    existing: BTreeSet<String>,
    /// Those that are paused or stopped. That may be written before the connector.
    held: BTreeSet<String>,
}

impl Connectors {
    /// Takes the topic's next batches. Returns whether it may be a topic of Connect.
    pub(crate) fn read(&mut self, batches: &[Batch]) -> bool {
        for batch in batches.iter().filter(|batch| !batch.header().is_control()) {
            for record in batch
                .records(INFLATE_LIMIT_BYTES)
                .into_iter()
                .flatten()
                .map_while(Result::ok)
            {
                let key = String::from_utf8_lossy(record.key.as_deref().unwrap_or_default());
                let is_known = || KEYS.iter().any(|known| key.starts_with(known));
                if !*self.is_connect_topic.get_or_insert_with(is_known) {
                    return false;
                }
                let value = String::from_utf8_lossy(record.value.as_deref().unwrap_or_default());
                self.apply(&key, &value);
            }
        }
        true
    }

    fn apply(&mut self, key: &str, value: &str) {
        if let Some(name) = key.strip_prefix("connector-") {
            if value.contains("\"connector.class\"") {
                self.existing.insert(name.to_owned());
            } else {
                self.existing.remove(name);
                self.held.remove(name);
            }
        } else if let Some(name) = key.strip_prefix("target-state-") {
            match value.contains("\"PAUSED\"") || value.contains("\"STOPPED\"") {
                true => self.held.insert(name.to_owned()),
                false => self.held.remove(name),
            };
        }
    }

    /// The names of those that would run.
    pub(crate) fn running(&self) -> Vec<String> {
        self.existing.difference(&self.held).cloned().collect()
    }
}

/// The record that pauses a connector.
pub(crate) fn pause(name: &str, timestamp_ms: i64) -> Batch {
    let mut batch = BatchBuilder::new(Compression::None);
    let key = format!("target-state-{name}");
    batch.append(timestamp_ms, Some(key.as_bytes()), Some(PAUSED));
    batch.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SETTINGS: Option<&str> = Some(r#"{"properties":{"connector.class":"Sink"}}"#);

    fn running(records: &[(&str, Option<&str>)]) -> Vec<String> {
        let (mut connectors, mut batch) = (Connectors::default(), BatchBuilder::new(Compression::None));
        for (key, value) in records {
            batch.append(0, Some(key.as_bytes()), value.map(str::as_bytes));
        }
        connectors.read(&[batch.finish()]);
        connectors.running()
    }

    #[test]
    fn only_connectors_that_would_run_are_paused() {
        let stopped = Some(r#"{"state":"PAUSED","state.v2":"STOPPED"}"#);
        let records = [
            ("session-key", Some("{}")),
            ("target-state-born-stopped", stopped),
            ("connector-born-stopped", SETTINGS),
            ("connector-deleted", SETTINGS),
            ("connector-deleted", None),
            ("connector-made-again", SETTINGS),
            ("target-state-made-again", stopped),
            ("connector-made-again", None),
            ("connector-made-again", SETTINGS),
            ("connector-resumed", SETTINGS),
            ("target-state-resumed", stopped),
            ("target-state-resumed", Some(r#"{"state":"STARTED"}"#)),
            ("of-a-later-release", Some("{}")),
            ("connector-plain", SETTINGS),
        ];
        assert_eq!(running(&records), ["made-again", "plain", "resumed"]);
    }

    #[test]
    fn a_users_topic_with_similar_keys_has_no_connectors() {
        assert!(running(&[("connector-usb", Some(r#"{"pins":4}"#))]).is_empty());
        assert!(running(&[("order-1", None), ("connector-a", SETTINGS)]).is_empty());
    }
}
