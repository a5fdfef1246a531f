//! Keeps retention from deleting a restored topic's records. They have their old timestamps, so it could do that at once.

use klamm_client::admin::{ConfigChange, ConfigResource};
use klamm_client::{Admin, Error};
use klamm_protocol::{ErrorCode, Str};

const BY_TIME: &str = "retention.ms";
const BY_SIZE: &str = "retention.bytes";

/// Restored records stay at least this long.
const GRACE_MS: i64 = 86_400_000;

/// The age and size of a topic, to which the retention limits apply.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Extent {
    /// The timestamp of the oldest batch.
    pub oldest_ms: Option<i64>,
    /// The size of the largest partition.
    pub partition_bytes: u64,
}

/// A limit that is switched off.
struct Limit {
    setting: &'static str,
    value: i64,
    /// Whether it is the topic's setting, and not the brokers' default.
    is_own: bool,
}

/// The limits of a topic that is being filled.
pub(crate) struct Retention(Vec<Limit>);

impl Retention {
    /// Switches the limits of a new topic off.
    pub(crate) async fn suspend(admin: &Admin, topic: &Str) -> Result<Retention, Error> {
        let resource = ConfigResource::Topic(topic.clone());
        let mut entries = admin.configs(&resource, None, false).await;
        // The broker that gets the request may not know the topic yet.
        for _ in 0..50 {
            if !matches!(&entries, Err(error) if error.code() == Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION))
            {
                break;
            }
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
            entries = admin.configs(&resource, None, false).await;
        }
        let entries = entries?;
        let entry = |setting: &str| entries.iter().find(|entry| entry.name == setting);
        let policy = entry("cleanup.policy").and_then(|entry| entry.value.as_deref());
        let limit = |setting: &'static str| {
            let entry = entry(setting).filter(|_| policy.is_none_or(|policy| policy.contains("delete")))?;
            Some(Limit {
                setting,
                value: entry
                    .value
                    .as_deref()?
                    .trim()
                    .parse()
                    .ok()
                    .filter(|value| *value >= 0)?,
                is_own: entry.source.is_set_for(&resource),
            })
        };
        let limits: Vec<Limit> = [BY_TIME, BY_SIZE].into_iter().filter_map(limit).collect();
        let off = limits
            .iter()
            .map(|limit| ConfigChange::Set(limit.setting.into(), "-1".into()));
        if !limits.is_empty() {
            admin.alter_configs(&resource, &off.collect::<Vec<_>>()).await?;
        }
        Ok(Retention(limits))
    }

    /// The changes that switch the harmless limits on again, and the user's commands for the others.
    pub(crate) fn resume(
        &self,
        topic: &str,
        extent: Extent,
        now_ms: i64,
    ) -> (Vec<ConfigChange>, Vec<String>) {
        let (mut changes, mut commands) = (Vec::new(), Vec::new());
        for &Limit {
            setting,
            value,
            is_own,
        } in &self.0
        {
            let deletes = match setting {
                BY_TIME => extent
                    .oldest_ms
                    .is_some_and(|ms| ms.saturating_add(value) < now_ms + GRACE_MS),
                _ => extent.partition_bytes > value.unsigned_abs(),
            };
            match (deletes, is_own) {
                (true, true) => commands.push(format!("klamm config set --topic {topic} {setting}={value}")),
                (true, false) => commands.push(format!("klamm config unset --topic {topic} {setting}")),
                (false, true) => changes.push(ConfigChange::Set(setting.into(), value.to_string().into())),
                (false, false) => changes.push(ConfigChange::Unset(setting.into())),
            }
        }
        (changes, commands)
    }
}
