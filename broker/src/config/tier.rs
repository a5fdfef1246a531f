//! The settings of the tier: those of the broker, and those of a topic.

use super::values::Values;

/// Unused objects are deleted after this many [`TierConfig::interval_ms`]. With the default interval, reads that began
/// with an older pointer are over by then, and uploads that timed out have landed.
const INTERVALS_TO_DELETE: u64 = 10;

/// The broker's settings. The binary reads those that name the bucket.
#[derive(Clone, Copy, Debug)]
pub struct TierConfig {
    /// How often each partition is checked for work.
    pub interval_ms: u64,
    /// Most bytes a second that are uploaded.
    pub copy_rate: u64,
    /// Most bytes a second that are downloaded.
    pub fetch_rate: u64,
    /// Most downloads that run or wait.
    pub reads_max: usize,
    /// Most memory for downloaded blocks.
    pub cache_bytes: usize,
    /// `klamm.storage.backup`.
    pub backs_up: bool,
    /// How far the backup may be behind.
    pub backup_interval_ms: u64,
    /// How long the cluster of an earlier time stays restorable.
    pub backup_retention_ms: u64,
}

impl TierConfig {
    pub(super) fn read(values: &Values) -> TierConfig {
        TierConfig {
            interval_ms: values.span("remote.log.manager.task.interval.ms"),
            copy_rate: values.span("remote.log.manager.copy.max.bytes.per.second"),
            fetch_rate: values.span("remote.log.manager.fetch.max.bytes.per.second"),
            reads_max: values.count("remote.log.reader.max.pending.tasks"),
            cache_bytes: values.count("klamm.storage.cache.bytes"),
            backs_up: values.boolean("klamm.storage.backup"),
            backup_interval_ms: values.span("klamm.storage.upload.interval.ms"),
            backup_retention_ms: values.span("klamm.storage.backup.retention.ms"),
        }
    }

    /// How long an object stays after its last use.
    pub(crate) fn delete_delay_ms(&self) -> u64 {
        self.interval_ms.saturating_mul(INTERVALS_TO_DELETE)
    }
}

/// The settings of a topic with `remote.storage.enable`. `None` means "no limit".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopicTier {
    /// Whether segments are uploaded. Otherwise the tier is only read.
    pub copies: bool,
    /// How long an uploaded segment stays on the disk.
    pub local_retention_ms: Option<u64>,
    /// How many bytes of uploaded segments and later ones stay on the disk.
    pub local_retention_bytes: Option<u64>,
    /// A segment is uploaded when it is this old, or by `copy_lag_bytes`.
    pub copy_lag_ms: Option<u64>,
    /// A segment is uploaded when this many bytes follow it, or by `copy_lag_ms`.
    pub copy_lag_bytes: Option<u64>,
}

/// The names of total retention, local retention and copy lag, for time and for size.
const LIMITS: [[&str; 3]; 2] = [
    ["retention.ms", "local.retention.ms", "remote.copy.lag.ms"],
    [
        "retention.bytes",
        "local.retention.bytes",
        "remote.copy.lag.bytes",
    ],
];

/// Returns the value of a topic's setting, by name.
type SettingLookup<'a> = &'a dyn Fn(&str) -> String;

fn is_on(text: SettingLookup<'_>, name: &str) -> bool {
    text(name) == "true"
}

/// The three limits of a row of [`LIMITS`]. A value of -2 or -1 inherits the previous limit of the row.
fn limits(text: SettingLookup<'_>, names: [&str; 3]) -> [Option<u64>; 3] {
    let [total, local, lag] = names.map(|name| text(name).parse::<i64>().expect("checked when it was set"));
    let total = total.max(-1);
    let local = if local == -2 { total } else { local };
    let lag = if lag == -1 { local } else { lag };
    [total, local, lag].map(|limit| u64::try_from(limit).ok())
}

impl TopicTier {
    pub(super) fn resolve(text: SettingLookup<'_>) -> Option<TopicTier> {
        is_on(text, "remote.storage.enable").then(|| {
            let [
                [_, local_retention_ms, copy_lag_ms],
                [_, local_retention_bytes, copy_lag_bytes],
            ] = LIMITS.map(|names| limits(text, names));
            TopicTier {
                copies: !is_on(text, "remote.log.copy.disable"),
                local_retention_ms,
                local_retention_bytes,
                copy_lag_ms,
                copy_lag_bytes,
            }
        })
    }

    /// Checks how the settings of a tiered topic fit together (Kafka: `LogConfig.validateTopicLogConfigValues`).
    pub(super) fn check(text: SettingLookup<'_>) -> Result<(), String> {
        let Some(tier) = TopicTier::resolve(text) else {
            return Ok(());
        };
        let exceeds =
            |limit: Option<u64>, most: Option<u64>| limit.unwrap_or(u64::MAX) > most.unwrap_or(u64::MAX);
        for names @ [total_name, local_name, lag_name] in LIMITS {
            let [total, local, lag] = limits(text, names);
            if exceeds(local, total) {
                return Err(format!(
                    "{local_name} must not be -1 or greater than {total_name}"
                ));
            }
            if exceeds(lag, local) {
                return Err(format!("{lag_name} must not be greater than {local_name}"));
            }
            if !tier.copies && local != total {
                return Err(format!(
                    "with remote.log.copy.disable, {local_name} must be -2 or equal to {total_name}"
                ));
            }
        }
        Ok(())
    }
}
