//! Keeps the [notices of stale rows](crate::stale_rows) in force after a failover, a migration or a restore.
//!
//! The workers' status topic is copied to the other cluster, but the topics have other ids there, and the status topic of
//! Iceberg tables begins empty. That one is also missing until a cluster has its first table.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use klamm_client::Admin;
use klamm_protocol::Str;
use serde_json::json;

use super::shared::WorkerShared;
use crate::ConnectError;
use crate::stale_rows::{MOVED_SUFFIX, STATUS_PREFIX, StaleNotice, Telling};

/// How often a worker with notices looks at their topics.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The pause after a check has failed.
const FAILED_PAUSE: Duration = Duration::from_secs(30);

impl WorkerShared {
    /// Moves the notices of these topics that name another id.
    ///
    /// # Errors
    /// Those of the brokers.
    pub(super) async fn move_notices(&self, topics: &[Str]) -> Result<(), ConnectError> {
        let metadata = self.cluster.refresh(Some(topics), false).await?;
        let admin = Admin::new(self.cluster.clone());
        for name in topics {
            let found = metadata.topics.get(name);
            let Some(topic) = found.filter(|topic| !topic.partitions.is_empty()) else {
                continue;
            };
            let id = topic.id.to_string();
            let mut notices = Vec::from_iter(self.state().stale_notices(name).cloned());
            notices.retain(|notice| notice.topic_id != id);
            // A mirror may still lack records, as during a restore.
            if notices.is_empty() || admin.is_mirror(name).await? {
                continue;
            }
            let mut records = Vec::new();
            for notice in notices {
                let moved = notice
                    .moved_to(&admin, name, topic.id, topic.partitions.len())
                    .await?;
                let key = format!("{STATUS_PREFIX}{name}:{}{MOVED_SUFFIX}", moved.cause);
                records.push((key, Some(json!(moved))));
            }
            self.write_and_read_back(&self.options.statuses.name, records)
                .await?;
        }
        Ok(())
    }

    /// Moves the notices, and repeats them for tables.
    pub(super) async fn keep_notices(&self) -> Infallible {
        let mut told = BTreeMap::new();
        loop {
            let pause = match self.check_notices(&mut told).await {
                Ok(()) => CHECK_INTERVAL,
                Err(error) => {
                    tracing::warn!("the notices of stale rows cannot be checked at present: {error}");
                    FAILED_PAUSE
                }
            };
            tokio::time::sleep(pause).await;
        }
    }

    /// `told` has the notice of each topic that this worker has last repeated.
    async fn check_notices(&self, told: &mut BTreeMap<Str, StaleNotice>) -> Result<(), ConnectError> {
        let topics = self.state().topics_with_notices();
        if topics.is_empty() || self.is_read_only() {
            return Ok(());
        }
        self.move_notices(&topics).await?;
        for topic in topics {
            let notices = Vec::from_iter(
                self.state()
                    .stale_notices(&topic)
                    .filter_map(StaleNotice::for_tables),
            );
            let latest = notices.into_iter().max_by_key(|notice| notice.time_ms);
            let Some(notice) = latest.filter(|notice| told.get(&topic) != Some(notice)) else {
                continue;
            };
            let telling = notice.tell_tables(&self.cluster, &self.writer, &topic, Telling::Repeated);
            if !telling.await? {
                break;
            }
            told.insert(topic, notice);
        }
        Ok(())
    }
}
