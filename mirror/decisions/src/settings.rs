//! Reads and changes the settings by which a link steers brokers.

use std::collections::BTreeMap;

use klamm_protocol::messages::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResponse,
};
use klamm_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use klamm_protocol::standby::{
    DRILL, DrillMode, GENERATION, LINK, PEER, REWIND, REWINDING, SETTLED, SOURCE_DELETED, STANDBY,
    SWITCH_STEP,
};
use klamm_protocol::{ErrorCode, Str};

use crate::access::{ClusterAccess, LinkError, check, leader_of};
use crate::selection::TopicSelection;
use crate::state::LinkState;

const TOPIC: i8 = 2;
const BROKER: i8 = 4;

/// The most topics in one request.
const TOPICS_AT_ONCE: usize = 100;

/// How often each broker is asked whether it knows its cluster's new role, and the pause in between.
const ROLE_POLLS: usize = 20;
const ROLE_POLL_MS: u64 = 50;

/// Settings with their new values; `None` removes one.
pub(crate) type SettingChanges = Vec<(&'static str, Option<String>)>;

/// The name of [`MIRROR_SOURCE`](klamm_client::admin::MIRROR_SOURCE), for [`SettingChanges`].
pub(crate) const SOURCE: &str = "klamm.mirror.source";

/// What a broker knows of its cluster's role.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterRole {
    /// Whether it is read-only.
    pub is_standby: bool,
    /// The number of its last failover.
    pub generation: u64,
    /// Whether it has a link.
    pub has_link: bool,
    /// The id of its standby or its primary. A primary has it before it has a link.
    pub peer_id: Option<String>,
}

/// A [`ClusterRole`], with the last step of the link that the broker knows: a mark, or a step of a switch.
pub(crate) struct MarkedRole {
    pub role: ClusterRole,
    pub step: Option<i64>,
}

impl MarkedRole {
    pub(crate) fn of(response: DescribeConfigsResponse) -> Result<MarkedRole, LinkError> {
        let values = described_settings(response)?
            .into_values()
            .next()
            .unwrap_or_default();
        let value = |name| values.get(name).map_or("", |value: &String| value.trim());
        let role = ClusterRole {
            is_standby: value(STANDBY).eq_ignore_ascii_case("true"),
            generation: value(GENERATION).parse().unwrap_or(0),
            has_link: values.contains_key(LINK),
            peer_id: Some(value(PEER).to_owned()).filter(|id| !id.is_empty()),
        };
        let step = value(SWITCH_STEP).parse().ok();
        Ok(MarkedRole { role, step })
    }
}

impl ClusterRole {
    pub(crate) fn request() -> DescribeConfigsRequest {
        describe_request(
            BROKER,
            &[Str::EMPTY],
            &[STANDBY, GENERATION, LINK, PEER, SWITCH_STEP],
        )
    }

    pub(crate) fn of(response: DescribeConfigsResponse) -> Result<ClusterRole, LinkError> {
        Ok(MarkedRole::of(response)?.role)
    }

    /// Fails if an operator has removed the link from this cluster, the other one of `state`. It has gone its own way since,
    /// so the link must not make it read-only.
    pub(crate) fn check_linked(&self, state: &LinkState) -> Result<(), LinkError> {
        let (other, advice) = (&state.peer_id, "`klamm standby remove` removes it here");
        Err(LinkError::Failed(match &self.peer_id {
            Some(peer_id) if *peer_id == state.cluster_id => return Ok(()),
            Some(peer_id) => {
                format!("cluster {other} has a link to cluster {peer_id} in place of this one: {advice}")
            }
            None if state.phase.is_primary() => {
                format!("the link was removed from cluster {other}, which takes records too: {advice}")
            }
            None => format!("the link was removed from cluster {other}: {advice}"),
        }))
    }
}

fn resource(resource_type: i8, name: &str, changes: &SettingChanges) -> AlterConfigsResource {
    let configs = changes.iter().map(|(name, value)| AlterableConfig {
        name: (*name).into(),
        config_operation: i8::from(value.is_none()),
        value: value.as_deref().map(Str::from),
    });
    AlterConfigsResource {
        resource_type,
        resource_name: name.into(),
        configs: configs.collect(),
    }
}

/// Returns the errors, by the name of the resource.
async fn alter(
    cluster: &impl ClusterAccess,
    broker: Option<i32>,
    resources: Vec<AlterConfigsResource>,
) -> Result<Vec<(String, LinkError)>, LinkError> {
    let request = IncrementalAlterConfigsRequest {
        resources,
        validate_only: false,
    };
    let results = cluster.call(broker, &request).await?.responses.into_iter();
    let errors = results.filter_map(|result| {
        let what = || match result.resource_type {
            TOPIC => format!("changing topic {}", result.resource_name),
            _ => "changing the cluster's role".to_owned(),
        };
        let error = check(what, result.error_code, result.error_message.as_ref()).err()?;
        Some((result.resource_name.to_string(), error))
    });
    Ok(errors.collect())
}

/// Changes the settings of topics. Returns the errors, by topic.
pub(crate) async fn alter_topics(
    cluster: &impl ClusterAccess,
    changes: &[(String, SettingChanges)],
) -> Result<Vec<(String, LinkError)>, LinkError> {
    let mut errors = Vec::new();
    for some in changes.chunks(TOPICS_AT_ONCE) {
        let resources = some.iter().map(|(name, changes)| resource(TOPIC, name, changes));
        errors.extend(alter(cluster, None, resources.collect()).await?);
    }
    Ok(errors)
}

/// Makes a cluster read-only or writable, unless it knows a later generation. `link` replaces the definition of its link;
/// an empty one removes it, and the id of the other cluster.
///
/// # Errors
/// If the cluster refuses the request.
pub async fn set_role(
    cluster: &impl ClusterAccess,
    is_standby: bool,
    generation: u64,
    link: Option<&str>,
) -> Result<(), LinkError> {
    // A primary keeps the last mark, which proves its history if the link is renewed.
    let mut changes = Vec::from_iter(is_standby.then_some((SWITCH_STEP, None)));
    changes.extend(link.map(|link| (LINK, (!link.is_empty()).then(|| link.to_owned()))));
    changes.extend((link == Some("")).then_some((PEER, None)));
    change_role(cluster, is_standby, generation, changes).await
}

/// Replaces the definition of a cluster's link, and leaves its role as it is.
///
/// # Errors
/// If the cluster refuses the request.
pub async fn set_link(cluster: &impl ClusterAccess, definition: &str) -> Result<(), LinkError> {
    alter_cluster(cluster, &vec![(LINK, Some(definition.to_owned()))]).await
}

/// Tells a cluster the id of its standby or its primary.
///
/// # Errors
/// If it has another one.
pub async fn set_peer(cluster: &impl ClusterAccess, peer_id: &str) -> Result<(), LinkError> {
    alter_cluster(cluster, &vec![(PEER, Some(peer_id.to_owned()))]).await
}

/// Makes the primary read-only for a switch, or writable again, unless it has seen a later phase of the link.
pub(crate) async fn fence(
    primary: &impl ClusterAccess,
    is_read_only: bool,
    state: &LinkState,
) -> Result<(), LinkError> {
    let step = (SWITCH_STEP, Some(state.phase_ms.to_string()));
    // Drills raise only the standby's generation. The primary's parts would take a new one for a failover.
    let generation = cluster_role(primary, None)
        .await?
        .generation
        .min(state.generation);
    change_role(primary, is_read_only, generation, vec![step]).await
}

/// Stores a mark in the primary, unless it has seen a later step or a later generation.
pub(crate) async fn set_mark(
    primary: &impl ClusterAccess,
    broker: Option<i32>,
    generation: u64,
    mark: i64,
) -> Result<(), LinkError> {
    let changes = vec![
        (SWITCH_STEP, Some(mark.to_string())),
        (GENERATION, Some(generation.to_string())),
    ];
    let error = alter(primary, broker, vec![resource(BROKER, "", &changes)])
        .await?
        .pop();
    error.map_or(Ok(()), |(_, error)| Err(error))
}

/// Sets the mode of a drill, or ends it, unless the standby knows a later generation.
pub(crate) async fn set_drill(
    standby: &impl ClusterAccess,
    generation: u64,
    mode: Option<DrillMode>,
) -> Result<(), LinkError> {
    let mode = mode.map(|mode| mode.as_str().to_owned());
    alter_cluster(
        standby,
        &vec![(DRILL, mode), (GENERATION, Some(generation.to_string()))],
    )
    .await
}

/// Waits until the brokers know of a new role. Producers do not retry the error of a standby, so a command should not end
/// before. A broker that does not respond holds nothing up.
pub(crate) async fn await_role(cluster: &impl ClusterAccess, is_new: impl Fn(&ClusterRole) -> bool) {
    let metadata = cluster.metadata(Some(&[])).await.unwrap_or_default();
    for &broker in metadata.brokers.keys() {
        for _ in 0..ROLE_POLLS {
            match cluster_role(cluster, Some(broker)).await {
                Ok(role) if !is_new(&role) => cluster.pause(ROLE_POLL_MS).await,
                _ => break,
            }
        }
    }
}

/// Makes a cluster writable after its failover. With the lowest step, a link that was paused cannot undo a later [`fence`].
pub(crate) async fn open(cluster: &impl ClusterAccess, generation: u64) -> Result<(), LinkError> {
    change_role(
        cluster,
        false,
        generation,
        vec![(SWITCH_STEP, Some("0".to_owned()))],
    )
    .await
}

async fn change_role(
    cluster: &impl ClusterAccess,
    is_standby: bool,
    generation: u64,
    mut changes: SettingChanges,
) -> Result<(), LinkError> {
    changes.push((STANDBY, is_standby.then(|| "true".to_owned())));
    changes.push((GENERATION, Some(generation.to_string())));
    alter_cluster(cluster, &changes).await
}

pub(crate) async fn alter_cluster(
    cluster: &impl ClusterAccess,
    changes: &SettingChanges,
) -> Result<(), LinkError> {
    let error = alter(cluster, None, vec![resource(BROKER, "", changes)])
        .await?
        .pop();
    error.map_or(Ok(()), |(_, error)| Err(error))
}

/// The values of settings, by resource and name. A secret's value is empty.
type DescribedSettings = BTreeMap<String, BTreeMap<String, String>>;

fn describe_request(resource_type: i8, names: &[Str], settings: &[&str]) -> DescribeConfigsRequest {
    let resources = names.iter().map(|name| DescribeConfigsResource {
        resource_type,
        resource_name: name.clone(),
        configuration_keys: Some(settings.iter().map(|name| Str::from(*name)).collect()),
    });
    DescribeConfigsRequest {
        resources: resources.collect(),
        ..DescribeConfigsRequest::default()
    }
}

fn described_settings(response: DescribeConfigsResponse) -> Result<DescribedSettings, LinkError> {
    let mut found = BTreeMap::new();
    for result in response.results {
        let what = || format!("reading settings {}", result.resource_name);
        check(what, result.error_code, result.error_message.as_ref())?;
        let values = (result.configs.into_iter()).map(|config| {
            (
                config.name.to_string(),
                config.value.unwrap_or_default().to_string(),
            )
        });
        found.insert(result.resource_name.to_string(), values.collect());
    }
    Ok(found)
}

async fn describe_topics(
    cluster: &impl ClusterAccess,
    broker: Option<i32>,
    names: &[Str],
    settings: &[&str],
) -> Result<DescribedSettings, LinkError> {
    let mut found = BTreeMap::new();
    for some in names.chunks(TOPICS_AT_ONCE) {
        let request = describe_request(TOPIC, some, settings);
        found.extend(described_settings(cluster.call(broker, &request).await?)?);
    }
    Ok(found)
}

/// Those of these settings that are set for all brokers.
pub(crate) async fn cluster_settings(
    cluster: &impl ClusterAccess,
    names: &[&str],
) -> Result<BTreeMap<String, String>, LinkError> {
    let response = (cluster.call(None, &describe_request(BROKER, &[Str::EMPTY], names))).await?;
    Ok(described_settings(response)?
        .into_values()
        .next()
        .unwrap_or_default())
}

/// Asks a broker, or any, for its cluster's role.
///
/// # Errors
/// If the cluster refuses the request.
pub async fn cluster_role(
    cluster: &impl ClusterAccess,
    broker: Option<i32>,
) -> Result<ClusterRole, LinkError> {
    ClusterRole::of(cluster.call(broker, &ClusterRole::request()).await?)
}

/// The settings of a topic that a link depends on.
#[derive(Default)]
pub(crate) struct TopicSettings {
    /// The ids of the cluster and of the topic that it mirrors.
    pub source: Option<(String, String)>,
    pub is_compacted: bool,
    pub is_tiered: bool,
    /// For each partition, the offset below which it may be compacted and tiered.
    pub settled: Vec<i64>,
    /// The limit of retention by time, if there is one.
    pub retention_ms: Option<i64>,
    pub has_size_limit: bool,
    /// How long compaction keeps tombstones and markers.
    pub delete_retention_ms: i64,
    /// Whether the copy has found that the primary lacks the source of this mirror.
    pub is_source_deleted: bool,
    /// Whether a link has begun to set all its records aside, and has ended the mirror.
    pub is_emptied: bool,
    /// The value of `klamm.table` in lower case, if it has an Iceberg table.
    pub table: Option<String>,
}

pub(crate) async fn topic_settings(
    cluster: &impl ClusterAccess,
    names: &[Str],
) -> Result<BTreeMap<String, TopicSettings>, LinkError> {
    let (policy, tiered) = ("cleanup.policy", "remote.storage.enable");
    let (time, size, table) = ("retention.ms", "retention.bytes", "klamm.table");
    let tombstones = "delete.retention.ms";
    let wanted = [
        SOURCE, SETTLED, REWIND, policy, tiered, time, size, table, tombstones,
    ];
    let described = describe_topics(cluster, None, names, &wanted).await?;
    let all = described.into_iter().map(|(topic, values)| {
        let value = |name| values.get(name).map_or("", |value: &String| value.trim());
        let deletes = value(policy).contains("delete");
        let limit = |name| {
            value(name)
                .parse()
                .ok()
                .filter(|limit: &i64| deletes && *limit >= 0)
        };
        let rewound_ends = value(REWIND).rsplit(':').next().unwrap_or_default();
        let settings = TopicSettings {
            source: (value(SOURCE).rsplit_once('/')).map(|(cluster, id)| (cluster.to_owned(), id.to_owned())),
            is_compacted: value(policy).contains("compact"),
            is_tiered: value(tiered).eq_ignore_ascii_case("true"),
            settled: value(SETTLED)
                .split(',')
                .map_while(|end| end.parse().ok())
                .collect(),
            retention_ms: limit(time),
            has_size_limit: limit(size).is_some(),
            delete_retention_ms: value(tombstones).parse().unwrap_or(0),
            is_source_deleted: value(SETTLED) == SOURCE_DELETED,
            is_emptied: value(SOURCE).is_empty()
                && value(SETTLED) == REWINDING
                && rewound_ends.split(',').all(|end| end.starts_with("0@")),
            table: Some(value(table).to_ascii_lowercase()).filter(|mode| !matches!(&**mode, "" | "off")),
        };
        (topic, settings)
    });
    Ok(all.collect())
}

/// Removes the settings that links have left in topics: a later link would take them for its own. Returns the topics that
/// keep their rewind, as a replica that is not in sync may still need it. Call it only in a cluster without a link.
///
/// # Errors
/// If the cluster refuses a request.
pub async fn remove_link_settings(cluster: &impl ClusterAccess) -> Result<Vec<String>, LinkError> {
    let metadata = cluster.metadata(None).await?;
    let names = Vec::from_iter(metadata.topics.keys().cloned());
    let (mut changes, mut kept) = (Vec::new(), Vec::new());
    for (name, values) in describe_topics(cluster, None, &names, &[REWIND, SETTLED]).await? {
        let has = |setting: &str| values.get(setting).is_some_and(|value| !value.is_empty());
        let mut partitions = metadata
            .topics
            .get(&*name)
            .into_iter()
            .flat_map(|topic| topic.partitions.values());
        let is_in_sync = partitions.all(|one| one.leader >= 0 && one.isr.len() == one.replicas.len());
        kept.extend((has(REWIND) && !is_in_sync).then(|| name.clone()));
        let removed = [SETTLED].into_iter().chain(is_in_sync.then_some(REWIND));
        let removed = Vec::from_iter(
            removed
                .filter(|setting| has(setting))
                .map(|setting| (setting, None)),
        );
        if !removed.is_empty() {
            changes.push((name, removed));
        }
    }
    let error = alter_topics(cluster, &changes).await?.pop();
    error.map_or(Ok(kept), |(_, error)| Err(error))
}

/// The value of [`REWIND`] of each topic. It is empty for a topic without one.
pub(crate) async fn topic_rewinds(
    cluster: &impl ClusterAccess,
) -> Result<BTreeMap<String, String>, LinkError> {
    let names = Vec::from_iter(cluster.metadata(None).await?.topics.keys().cloned());
    let described = describe_topics(cluster, None, &names, &[REWIND])
        .await?
        .into_iter();
    let rewinds = described.map(|(name, mut values)| (name, values.remove(REWIND).unwrap_or_default()));
    Ok(rewinds.collect())
}

/// Fails unless the leader of a topic's first partition knows the rewind of this generation.
pub(crate) async fn check_rewound(
    cluster: &impl ClusterAccess,
    topic: &Str,
    generation: u64,
) -> Result<(), LinkError> {
    let names = std::slice::from_ref(topic);
    let leader = leader_of(&*cluster.metadata(Some(names)).await?, &(topic.clone(), 0))?;
    let described = describe_topics(cluster, Some(leader), names, &[REWIND]).await?;
    let mut values = described.values().flat_map(BTreeMap::values);
    match values.any(|value| value.starts_with(&format!("{generation}:"))) {
        true => Ok(()),
        false => check(
            || format!("rewinding {topic}"),
            ErrorCode::REQUEST_TIMED_OUT,
            None,
        ),
    }
}

/// Offsets as the value of a setting.
pub(crate) fn listed(offsets: &[i64]) -> String {
    Vec::from_iter(offsets.iter().map(i64::to_string)).join(",")
}

/// The topics that a link copies.
pub(crate) struct CopiedTopics(TopicSelection);

impl CopiedTopics {
    /// `local_topics` are the patterns that the settings of the link's cluster have. An invalid one matches nothing.
    pub(crate) fn without(local_topics: &[String]) -> CopiedTopics {
        let valid = local_topics
            .iter()
            .filter(|pattern| TopicSelection::excluding(&[pattern]).is_ok());
        CopiedTopics(TopicSelection::excluding(&Vec::from_iter(valid)).unwrap_or_default())
    }

    pub(crate) fn contains(&self, name: &str) -> bool {
        // As a mirror, the record of who owns the Iceberg tables would keep a cluster from writing its own.
        !name.starts_with("__") && name != "_klamm-tables" && self.0.selects(name)
    }
}

/// Whether a link copies a topic. `local_topics` are those that the settings of its cluster name. Each call compiles them.
pub fn is_copied(name: &str, local_topics: &[String]) -> bool {
    CopiedTopics::without(local_topics).contains(name)
}
