//! Reports brokers that differ in a setting which should be the same on all.
//!
//! Each broker compares itself with the active one that has the next id, so any difference in the cluster is seen twice.

use std::sync::Arc;
use std::time::Duration;

use klamm_client::admin::{ConfigEntry, ConfigResource, ConfigSource, is_same_config_value};
use klamm_client::{Admin, Cluster, Options};
use klamm_consensus::MetadataImage;
use klamm_monitoring::health::{Findings, Problem};
use klamm_protocol::Str;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

/// With a difference in one of these, what is kept, accepted or allowed depends on which broker leads or is asked.
const SHARED_SETTINGS: [&str; 19] = [
    "allow.everyone.if.no.acl.found",
    "authorizer.class.name",
    "auto.create.topics.enable",
    "default.replication.factor",
    "klamm.storage.backup",
    "klamm.storage.url",
    "log.cleanup.policy",
    "log.message.timestamp.type",
    "log.retention.bytes",
    "log.retention.hours",
    "log.retention.minutes",
    "log.retention.ms",
    "message.max.bytes",
    "min.insync.replicas",
    "num.partitions",
    "offsets.retention.minutes",
    "super.users",
    "transaction.max.timeout.ms",
    "unclean.leader.election.enable",
];

/// The spellings of the retention time, with their units in milliseconds. The first that is set counts.
const RETENTION_UNITS: [(&str, i64); 3] = [
    ("log.retention.ms", 1),
    ("log.retention.minutes", 60_000),
    ("log.retention.hours", 3_600_000),
];

/// Other nodes wait two seconds for our health.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// For how long a comparison is repeated without asking again.
const KEPT_FOR: Duration = Duration::from_secs(3);

/// The settings in which two brokers differ.
#[derive(Clone)]
pub(crate) struct SettingsDifference {
    /// The lower id comes first.
    brokers: [i32; 2],
    names: Vec<Str>,
}

/// Compares the settings. Clones share the latest comparison.
#[derive(Clone)]
pub(crate) struct SettingsWatch {
    options: Options,
    state: Arc<Mutex<LatestComparison>>,
}

#[derive(Default)]
struct LatestComparison {
    cluster: Option<Cluster>,
    made_at: Option<Instant>,
    difference: Option<SettingsDifference>,
}

impl SettingsWatch {
    pub(crate) fn new(options: Options) -> SettingsWatch {
        SettingsWatch {
            options,
            state: Arc::default(),
        }
    }

    /// The comparison of the broker `own` with its neighbour. One that does not respond leaves the result as it was.
    pub(crate) async fn compare(&self, image: &MetadataImage, own: i32) -> Option<SettingsDifference> {
        let active = Vec::from_iter(
            image
                .brokers()
                .filter(|broker| broker.is_active())
                .map(|broker| broker.id.0),
        );
        let next = active[(active.iter().position(|id| *id == own)? + 1) % active.len()];
        if next == own {
            return None;
        }
        let brokers = [own.min(next), own.max(next)];
        let mut state = self.state.lock().await;
        state.difference.take_if(|known| known.brokers != brokers);
        if state.made_at.is_none_or(|at| at.elapsed() > KEPT_FOR) {
            let request = differing_names(&mut state.cluster, &self.options, brokers);
            match timeout(REQUEST_TIMEOUT, request).await {
                Ok(Some(names)) => state.difference = Some(SettingsDifference { brokers, names }),
                // Later requests would wait behind the one that hangs.
                _ => state.cluster = None,
            }
            state.made_at = Some(Instant::now());
        }
        state.difference.clone()
    }
}

async fn differing_names(
    cluster: &mut Option<Cluster>,
    options: &Options,
    brokers: [i32; 2],
) -> Option<Vec<Str>> {
    if cluster.is_none() {
        *cluster = Cluster::connect(options.clone()).await.ok();
    }
    let admin = Admin::new(cluster.clone()?);
    let names = SHARED_SETTINGS.map(Str::from_static);
    let [first, second] = brokers.map(ConfigResource::Broker);
    let (first, second) = tokio::join!(
        admin.configs(&first, Some(&names), false),
        admin.configs(&second, Some(&names), false)
    );
    let mut first = first.ok()?;
    let second = second.ok()?;
    if retention_ms(&first).is_some_and(|ms| retention_ms(&second) == Some(ms)) {
        first.retain(|entry| RETENTION_UNITS.iter().all(|(name, _)| *entry.name != **name));
    }
    let differing = first.into_iter().filter(|one| {
        second
            .iter()
            .any(|other| one.name == other.name && differs(one, other))
    });
    Some(differing.map(|entry| entry.name).collect())
}

/// The retention time that a broker's settings give; `None` if it has the default.
fn retention_ms(entries: &[ConfigEntry]) -> Option<i64> {
    RETENTION_UNITS.iter().find_map(|&(name, unit_ms)| {
        let entry = entries
            .iter()
            .find(|entry| *entry.name == *name && entry.source != ConfigSource::Default)?;
        let count: i64 = entry.value.as_deref()?.trim().parse().ok()?;
        Some(count.saturating_mul(unit_ms).max(-1))
    })
}

/// Two defaults never differ by mistake: they follow the release, or the size of the cluster as each broker knows it.
fn differs(one: &ConfigEntry, other: &ConfigEntry) -> bool {
    let value = |entry: &ConfigEntry| {
        // The order of super users does not matter.
        let mut items = Vec::from_iter(
            entry
                .value
                .as_deref()
                .unwrap_or_default()
                .split(';')
                .map(str::trim),
        );
        items.sort_unstable();
        items.join(",")
    };
    (one.source != ConfigSource::Default || other.source != ConfigSource::Default)
        && !is_same_config_value(&value(one), &value(other))
}

/// The values stay out, since the right to see problems is not that to read settings.
pub(crate) fn report_problems(difference: Option<&SettingsDifference>, found: &mut Findings) {
    let Some(SettingsDifference {
        brokers: [first, second],
        names,
    }) = difference
    else {
        return;
    };
    for name in names {
        found.add_about(
            Problem::SettingsDiffer,
            name,
            format!("The brokers {first} and {second} have different values of {name}."),
        );
    }
}
