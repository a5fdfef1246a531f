//! Gives the groups of a restored topic the offsets that they have in its backup. The deletion of a topic deletes those.

use std::collections::BTreeMap;

use klamm_cli::Failure;
use klamm_client::admin::GroupListing;
use klamm_client::{Admin, Error};
use klamm_consensus::MIRROR_SOURCE;
use klamm_mirror_decisions::{CoordinatorReader, TopicGroup};
use klamm_mirror_shell::access::ClientAccess;
use klamm_mirror_shell::findings::{Findings, MissingKind};
use klamm_protocol::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use klamm_protocol::{ErrorCode, Str, Uuid};
use klamm_restore::Backup;

use super::{TopicPlan, to_failure};
use crate::commands::restore::required_settings::own_setting;

/// No topic has this partition, so a commit for it shows the user's rights and stores nothing.
const NO_PARTITION: i32 = i32::MAX;

/// Reads the offsets of all groups.
pub(crate) fn read(backup: &Backup) -> Result<CoordinatorReader, Failure> {
    let mut reader = CoordinatorReader::default();
    for topic in backup
        .topics
        .iter()
        .filter(|topic| CoordinatorReader::TOPICS.contains(&&*topic.name))
    {
        for log in backup.logs_of(topic).map_err(to_failure)? {
            let key = (topic.name.clone(), log.partition);
            let mut records = backup.records_of(topic, log, log.start);
            while let Some(batches) = records.read().map_err(to_failure)? {
                reader.read(&key, &batches).map_err(Failure::Message)?;
            }
        }
    }
    Ok(reader)
}

/// Takes the groups that cannot get their offsets out of the plans, and names them.
pub(crate) async fn check(
    admin: &Admin,
    plans: &mut [TopicPlan<'_>],
    findings: &mut Findings,
) -> Result<(), Error> {
    let listings = BTreeMap::from_iter(
        admin
            .groups()
            .await?
            .into_iter()
            .map(|listing| (listing.group.clone(), listing)),
    );
    for TopicPlan { topic, groups, .. } in plans {
        if own_setting(topic.original, MIRROR_SOURCE).is_some() && groups.is_empty() {
            let line = format!(
                "{} was a mirror, and the backup has no offsets of its groups",
                topic.original.name
            );
            findings.notes(MissingKind::Groups, [line]);
        }
        for group in std::mem::take(groups) {
            let Some(obstacle) = obstacle(admin, &group, &topic.name, listings.get(&group.name)).await?
            else {
                groups.push(group);
                continue;
            };
            let line = lacking_offsets(&group, &topic.name, obstacle);
            // The group would begin where `auto.offset.reset` says, and skip or repeat records. It does not read a renamed copy.
            match topic.has_own_name() {
                true => findings.missing(MissingKind::Groups, [line]),
                false => findings.notes(MissingKind::Groups, [line]),
            }
        }
    }
    Ok(())
}

async fn obstacle(
    admin: &Admin,
    group: &TopicGroup,
    topic: &Str,
    listing: Option<&GroupListing>,
) -> Result<Option<&'static str>, Error> {
    if let Some(listing) = listing {
        if !matches!(&*listing.state, "Empty" | "Dead") {
            return Ok(Some("it has members, which have to be stopped first"));
        }
        if (listing.protocol_type == "share") != group.is_share {
            return Ok(Some("a group of another type has its name now"));
        }
    }
    let request = OffsetCommitRequest {
        group_id: group.name.clone(),
        topics: vec![OffsetCommitRequestTopic {
            name: topic.clone(),
            partitions: vec![OffsetCommitRequestPartition {
                partition_index: NO_PARTITION,
                ..OffsetCommitRequestPartition::default()
            }],
            ..OffsetCommitRequestTopic::default()
        }],
        ..OffsetCommitRequest::default()
    };
    // Each broker checks the rights before it checks that it is the coordinator.
    let response = admin.cluster().call_any(&request).await?;
    let mut results = response.topics.iter().flat_map(|topic| &topic.partitions);
    Ok(results.find_map(|result| match result.error_code {
        ErrorCode::GROUP_AUTHORIZATION_FAILED => Some("the user lacks READ on the group"),
        ErrorCode::TOPIC_AUTHORIZATION_FAILED => Some("the user lacks READ on the topic"),
        _ => None,
    }))
}

/// Commits the offsets of a plan's groups. Returns a line for each group that refuses them.
pub(crate) async fn commit(admin: &Admin, plan: &TopicPlan<'_>, topic_id: Uuid) -> Vec<String> {
    let cluster = ClientAccess::of(admin.cluster().clone());
    let mut failures = Vec::new();
    for group in &plan.groups {
        if let Err(error) = group
            .restore(&cluster, &plan.topic.name, topic_id, &plan.topic.ends)
            .await
        {
            let reason = match error.code() {
                Some(ErrorCode::UNKNOWN_MEMBER_ID | ErrorCode::NON_EMPTY_GROUP) => {
                    "it has got members meanwhile".to_owned()
                }
                _ => error.to_string(),
            };
            failures.push(lacking_offsets(group, &plan.topic.name, &reason));
        }
    }
    failures
}

/// Has the offsets, so that the user can reset the group later.
fn lacking_offsets(group: &TopicGroup, topic: &str, reason: &str) -> String {
    let offsets = Vec::from_iter(
        group
            .offsets()
            .map(|(partition, offset)| format!("{partition}:{offset}")),
    );
    format!(
        "{} does not get its offsets in {topic} (partition:offset {}): {reason}",
        group.name.escape_debug(),
        offsets.join(" ")
    )
}
