//! Retention in a restored cluster. Records keep their timestamps, so the broker deletes at its start what has expired
//! since the backup.

use klamm_broker::config::{BrokerConfig, TopicConfig};
use klamm_consensus::record::TopicCreated;
use klamm_restore::Backup;

use super::required_settings::own_setting;

const RETENTION: &str = "retention.ms";

/// A topic gets a warning if the backup is older than this part of its retention.
const WARNED_PART: u64 = 10;

/// The topics with records that retention by time may apply to. This depends on the backup alone.
fn candidates(backup: &Backup) -> impl Iterator<Item = &TopicCreated> {
    backup.topics.iter().filter(|topic| {
        let logs = backup.logs_of(topic).unwrap_or_default();
        logs.iter().any(|log| log.start < log.end)
            && !topic.name.starts_with("__")
            && own_setting(topic, "cleanup.policy").is_none_or(|policy| policy.contains("delete"))
            && own_setting(topic, RETENTION) != Some("-1")
    })
}

/// Switches retention by time off. Returns the lines that say how to switch it on.
pub(crate) fn suspend(backup: &mut Backup) -> Vec<String> {
    let command = |topic: &TopicCreated| match own_setting(topic, RETENTION) {
        Some(own) => format!("  klamm config set --topic {} {RETENTION}={own}", topic.name),
        None => format!("  klamm config unset --topic {} {RETENTION}", topic.name),
    };
    let (ids, mut lines): (Vec<_>, Vec<_>) = candidates(backup)
        .map(|topic| (topic.topic_id, command(topic)))
        .unzip();
    for topic_id in ids {
        backup.override_setting(topic_id, RETENTION, "-1");
    }
    if !lines.is_empty() {
        lines.insert(
            0,
            "Retention by time is switched off. To switch it on again:".to_owned(),
        );
    }
    lines
}

/// The lines that say what retention will delete, with this node's settings.
pub(crate) fn warnings(backup: &Backup, config: &BrokerConfig, now_ms: i64) -> Vec<String> {
    let age_ms = now_ms.saturating_sub(backup.name.cut_ms).max(0).unsigned_abs();
    let (mut lines, mut inherited_ms, mut has_retention) = (Vec::new(), None, false);
    for topic in candidates(backup) {
        let defaults = backup.broker_defaults().filter_map(|config| match &*config.name {
            "log.retention.ms" => Some((RETENTION, config.value.as_deref()?)),
            "log.cleanup.policy" => Some(("cleanup.policy", config.value.as_deref()?)),
            _ => None,
        });
        let own = topic.configs.iter();
        let own = own.filter_map(|config| Some((&*config.name, config.value.as_deref()?)));
        let mut settings = std::collections::BTreeMap::new();
        settings.extend(
            defaults
                .chain(own)
                .map(|(name, value)| (name.to_owned(), value.to_owned())),
        );
        let resolved = TopicConfig::resolve(&config.values, &settings);
        let Some(retention_ms) = resolved.retention_ms.filter(|_| resolved.cleanup_delete) else {
            continue;
        };
        has_retention = true;
        if !settings.contains_key(RETENTION) {
            inherited_ms = Some(retention_ms);
        }
        if age_ms >= retention_ms / WARNED_PART {
            let which = if age_ms >= retention_ms {
                "all"
            } else {
                "the oldest"
            };
            lines.push(format!(
                "Warning: retention will delete {which} records of {} when the broker starts: it keeps {}, and the backup is \
                 {} old.",
                topic.name,
                span(retention_ms),
                span(age_ms)
            ));
        } else if let Some(expired_ms) =
            expired_age_ms(backup, topic, (retention_ms, resolved.segment_ms), now_ms)
        {
            lines.push(format!(
                "Warning: retention can delete records of {} when the broker starts: it keeps {}, and some are {} old.",
                topic.name,
                span(retention_ms),
                span(expired_ms)
            ));
        }
    }
    if has_retention {
        let default = inherited_ms.map(|ms| format!(", by default after {} with these settings", span(ms)));
        lines.push(format!(
            "Records keep their timestamps, so retention deletes them as usual{}. To keep them, restore with --keep-expired.",
            default.unwrap_or_default()
        ));
    }
    lines
}

/// The age of records that the old cluster would not have kept with this retention, so that its settings file had a longer
/// one. It kept expired records as long as their segment had a newer one.
///
/// The manifest tells the age of every tier. Of the logs without a tier, one is read.
fn expired_age_ms(
    backup: &Backup,
    topic: &TopicCreated,
    (retention_ms, segment_ms): (u64, u64),
    now_ms: i64,
) -> Option<u64> {
    let age_ms = |ms: i64| now_ms.saturating_sub(ms).max(0).unsigned_abs();
    let logs = backup.logs_of(topic).ok()?;
    let small = logs
        .iter()
        .find(|log| log.start < log.end && log.pointer().is_empty());
    let sample = small.and_then(|log| backup.chunk_timestamps(log));
    let tiers = logs.iter().filter_map(|log| log.pointer().first_block_ms());
    let oldest_age_ms = age_ms(tiers.chain(sample.map(|(oldest_ms, _)| oldest_ms)).min()?);
    let is_all_expired = sample.is_some_and(|(_, newest_ms)| age_ms(newest_ms) > retention_ms);
    (is_all_expired || oldest_age_ms > retention_ms.saturating_add(segment_ms)).then_some(oldest_age_ms)
}

/// A duration in the largest unit of which it has at least two.
fn span(ms: u64) -> String {
    let units = [
        (86_400_000, "days"),
        (3_600_000, "hours"),
        (60_000, "minutes"),
        (1_000, "seconds"),
    ];
    let (unit_ms, unit) = units
        .into_iter()
        .find(|(unit_ms, _)| ms >= 2 * unit_ms)
        .unwrap_or((1, "ms"));
    format!("{} {unit}", ms / unit_ms)
}
