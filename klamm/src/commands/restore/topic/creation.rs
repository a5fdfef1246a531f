//! Plans the replicas and the settings of a restored topic, with requests that only validate, and creates it.

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_cli::Failure;
use klamm_client::admin::{ConfigResource, MIRROR_SOURCE, NewTopic};
use klamm_client::{Admin, Error};
use klamm_mirror_shell::findings::{Findings, MissingKind};
use klamm_protocol::messages::describe_cluster::DescribeClusterRequest;
use klamm_protocol::{ErrorCode, Str, Uuid};
use klamm_restore::{Backup, NewCluster};

use super::{RestoredTopic, to_failure};
use crate::commands::restore::tables::TABLE;

/// Settings that name brokers, or another cluster.
const NOT_RESTORED: [&str; 3] = [
    "follower.replication.throttled.",
    "leader.replication.throttled.",
    "klamm.mirror.",
];

/// Settings that need a bucket.
const TIER_SETTINGS: [&str; 2] = ["remote.", "local.retention."];

/// The ids of the cluster's brokers, also of those that are down, in ascending order.
pub(crate) async fn brokers(admin: &Admin) -> Result<Vec<i32>, Error> {
    let request = DescribeClusterRequest {
        include_fenced_brokers: true,
        ..DescribeClusterRequest::default()
    };
    let mut ids = Vec::from_iter(
        admin
            .cluster()
            .refresh(Some(&[]), false)
            .await?
            .brokers
            .keys()
            .copied(),
    );
    ids.extend(
        admin
            .cluster()
            .call_any(&request)
            .await?
            .brokers
            .iter()
            .map(|broker| broker.broker_id),
    );
    ids.sort_unstable();
    ids.dedup();
    Ok(ids)
}

/// The replicas that the restore of a whole cluster with these brokers gives each partition, by topic.
pub(crate) fn replicas(backup: &Backup, brokers: &[i32]) -> Result<BTreeMap<Str, Vec<Vec<i32>>>, Failure> {
    let cluster = NewCluster {
        nonce: 0,
        voters: Vec::new(),
        brokers: brokers.to_vec(),
        download_bytes: u64::MAX,
    };
    cluster.replicas(backup).map_err(to_failure)
}

pub(crate) fn replication_factor(topic: &NewTopic) -> usize {
    let assigned = topic.assignment.first().map(Vec::len);
    assigned.unwrap_or(topic.replication_factor.unwrap_or(1).unsigned_abs().into())
}

/// A mirror that the cluster would create, with as many of the `replicas` and of the old settings as it accepts.
pub(crate) async fn plan(
    admin: &Admin,
    topic: &RestoredTopic<'_>,
    replicas: Vec<Vec<i32>>,
    findings: &mut Findings,
) -> Result<NewTopic, Error> {
    let RestoredTopic {
        backup,
        original,
        name,
        ..
    } = topic;
    let mut new = NewTopic {
        name: name.clone(),
        configs: vec![(
            MIRROR_SOURCE,
            format!("{}/{}", backup.name, original.topic_id).into(),
        )],
        assignment: replicas,
        ..NewTopic::default()
    };
    let mut old_replicas = original
        .partitions
        .iter()
        .map(|state| &state.replicas)
        .zip(&new.assignment);
    let has_old_brokers =
        topic.is_same_cluster && old_replicas.all(|(old, new)| new.iter().all(|id| old.contains(id)));
    if !has_old_brokers || request(admin, &new, true).await.is_err() {
        // The controller knows the racks, and the brokers that take no replicas.
        let mut factor = i16::try_from(replication_factor(&new)).unwrap_or(1);
        new.partitions = i32::try_from(std::mem::take(&mut new.assignment).len()).ok();
        loop {
            new.replication_factor = Some(factor);
            match request(admin, &new, true).await {
                Err(error) if error.code() == Some(ErrorCode::INVALID_REPLICATION_FACTOR) && factor > 1 => {
                    factor -= 1
                }
                result => break result?,
            }
        }
    }
    let old_factor =
        (original.partitions.first()).map_or(1, |first| first.replicas.len() - first.removing.len());
    let factor = replication_factor(&new);
    if factor < old_factor {
        let line = format!("{name} had {old_factor} replicas, and the cluster has brokers for {factor}");
        findings.notes(MissingKind::Replicas, [line]);
    }
    check_rights(admin, name).await?;
    add_settings(admin, topic, &mut new, findings).await?;
    Ok(new)
}

/// Fails if the user could create the mirror, but not open it. A broker checks rights before it looks for the topic.
async fn check_rights(admin: &Admin, name: &Str) -> Result<(), Error> {
    let resource = ConfigResource::Topic(name.clone());
    let results = [
        (
            "DESCRIBE_CONFIGS",
            admin.configs(&resource, None, false).await.map(drop),
        ),
        ("ALTER_CONFIGS", admin.alter_configs(&resource, &[]).await),
    ];
    let code = ErrorCode::TOPIC_AUTHORIZATION_FAILED;
    let lacking = results
        .iter()
        .filter(|(_, result)| result.as_ref().is_err_and(|error| error.code() == Some(code)));
    let lacking = Vec::from_iter(lacking.map(|(right, _)| *right));
    match lacking.is_empty() {
        true => Ok(()),
        false => Error::check(
            || format!("a restore needs {} on the topic {name}", lacking.join(" and ")),
            code,
            None,
        ),
    }
}

/// Adds the old settings that the cluster accepts. The table is switched on only once the topic is complete.
async fn add_settings(
    admin: &Admin,
    topic: &RestoredTopic<'_>,
    new: &mut NewTopic,
    findings: &mut Findings,
) -> Result<(), Error> {
    let has_prefix =
        |setting: &str, prefixes: &[&str]| prefixes.iter().any(|prefix| setting.starts_with(prefix));
    let old = topic.original.configs.iter();
    let old = old.filter(|config| !has_prefix(&config.name, &NOT_RESTORED) && config.name != TABLE);
    let old = Vec::from_iter(old.filter_map(|config| Some((config.name.clone(), config.value.clone()?))));
    if try_settings(admin, new, &old).await?.is_none() {
        return Ok(());
    }
    let name = &topic.name;
    let (of_tiers, others): (Vec<_>, Vec<_>) = old
        .into_iter()
        .partition(|(setting, _)| has_prefix(setting, &TIER_SETTINGS));
    if try_settings(admin, new, &others).await?.is_some() {
        for setting in others {
            if let Some(refusal) = try_settings(admin, new, std::slice::from_ref(&setting)).await? {
                let (setting, value) = setting;
                findings.missing(
                    MissingKind::Settings,
                    [format!("{name} does not get {setting}={value}: {refusal}")],
                );
            }
        }
    }
    if try_settings(admin, new, &of_tiers).await?.is_some() {
        let line = format!("the cluster cannot tier {name}, so all its records go to the brokers' disks");
        findings.notes(MissingKind::Settings, [line]);
    }
    Ok(())
}

/// Adds these settings to a new topic, or returns why the cluster refuses them.
async fn try_settings(
    admin: &Admin,
    new: &mut NewTopic,
    settings: &[(Str, Str)],
) -> Result<Option<Error>, Error> {
    let accepted = new.configs.len();
    new.configs.extend_from_slice(settings);
    match request(admin, new, true).await {
        Err(error)
            if matches!(
                error.code(),
                Some(ErrorCode::INVALID_CONFIG | ErrorCode::POLICY_VIOLATION)
            ) =>
        {
            new.configs.truncate(accepted);
            Ok(Some(error))
        }
        result => result.map(|()| None),
    }
}

async fn request(admin: &Admin, new: &NewTopic, only_validates: bool) -> Result<(), Error> {
    let results = admin
        .create_topics(std::slice::from_ref(new), only_validates)
        .await?;
    results.into_iter().try_for_each(|(_, result)| result)
}

/// Returns the id of the new topic.
pub(crate) async fn create(admin: &Admin, new: &NewTopic) -> Result<Uuid, Error> {
    request(admin, new, false).await?;
    // Brokers other than the one that responded may not know the topic yet.
    for _ in 0..50 {
        match admin.topic(&new.name).await {
            Err(Error::NoTopic { .. }) => tokio::time::sleep(Duration::from_millis(100)).await,
            _ => break,
        }
    }
    Ok(admin.topic(&new.name).await?.id)
}
