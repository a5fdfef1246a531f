//! `klamm group`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::{ArgGroup, Subcommand};
use klamm_client::admin::{CommittedOffset, GroupDescription, GroupListing, OffsetTarget, TimeSpec};
use klamm_client::{Admin, Cluster, Error, is_internal_group};
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::messages::leave_group::{LeaveGroupRequest, MemberIdentity};
use klamm_protocol::messages::list_groups::ListGroupsRequest;
use klamm_protocol::{CollectMap, Str};
use serde_json::json;
use tokio::task::JoinSet;

use super::offsets_file::OffsetsFile;
use super::timestamps::{print_understood_time, timestamp_ms};
use super::unseen::{RESPONSE_TIMEOUT, Unseen};
use super::{
    ClusterArgs, ExecuteArgs, Failure, Format, FormatArgs, Report, Table, group_lag, group_queue,
    show_results,
};

/// Arguments of `klamm group`.
#[derive(Debug, clap::Args)]
pub struct Group {
    #[command(flatten)]
    connection: ClusterArgs,
    #[command(flatten)]
    output: FormatArgs,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List groups.
    List {
        /// Include internal groups: those of Connect's workers and sinks (connect-*), and all whose name starts with _.
        #[arg(long)]
        internal: bool,
    },
    /// Describe a group's state and members.
    Describe {
        /// Name of the group.
        group: String,
    },
    /// Show a group's committed offsets and its lag, in records and in seconds; without a name, the lag of all groups.
    ///
    /// A partition without a committed offset counts from its earliest offset.
    Lag {
        /// Name of the group.
        group: Option<String>,
        /// All groups, also internal ones. This is the default.
        #[arg(long, alias = "all-groups", conflicts_with = "group")]
        all: bool,
    },
    /// Show how many records of a share group are due, delayed, locked, blocked by a key, and dead.
    Queue {
        /// Name of the group.
        group: String,
    },
    /// Reset a group's offsets (dry run without --execute). The group must have no active members.
    #[command(visible_alias = "reset")]
    ResetOffsets(Reset),
    /// Export a group's committed offsets as CSV: TOPIC,PARTITION,OFFSET.
    Export {
        /// Name of the group.
        group: String,
    },
    /// Import offsets from a CSV file (dry run without --execute). The group must have no active members.
    Import {
        /// Name of the group; it is created if it does not exist.
        group: String,
        /// The file, or - for standard input.
        file: PathBuf,
        #[command(flatten)]
        confirm: ExecuteArgs,
    },
    /// Remove a static member, which starts a rebalance (dry run without --execute).
    RemoveMember {
        /// Name of the group.
        group: String,
        /// The member's group.instance.id.
        instance: String,
        #[command(flatten)]
        confirm: ExecuteArgs,
    },
    /// Delete a group's offsets for a topic (dry run without --execute). No member may be subscribed to the topic.
    DeleteOffsets {
        /// Name of the group.
        group: String,
        /// Name of the topic.
        #[arg(long, value_name = "TOPIC")]
        topic: String,
        #[command(flatten)]
        confirm: ExecuteArgs,
    },
    /// Delete groups (dry run without --execute). They must have no active members.
    Delete {
        /// Names of groups.
        #[arg(value_name = "GROUP", required = true)]
        groups: Vec<String>,
        #[command(flatten)]
        confirm: ExecuteArgs,
    },
}

#[derive(Debug, clap::Args)]
#[group(skip)]
#[command(group = ArgGroup::new("where").required(true)
    .args(["to_earliest", "to_latest", "to_offset", "to_timestamp", "shift_by"]))]
#[command(group = ArgGroup::new("what").required(true).args(["topics", "all_topics"]))]
struct Reset {
    /// Name of the group; it is created if it does not exist.
    group: String,
    /// A topic, or one of its partitions as TOPIC:PARTITION; may be repeated.
    #[arg(long = "topic", id = "topics", value_name = "TOPIC[:PARTITION]", value_parser = topic_or_partition)]
    topics: Vec<(String, Option<i32>)>,
    /// All partitions with committed offsets.
    #[arg(long)]
    all_topics: bool,
    /// Reset to the earliest offset: consume all records again.
    #[arg(long)]
    to_earliest: bool,
    /// Reset to the latest offset: skip all existing records.
    #[arg(long)]
    to_latest: bool,
    /// Reset to this offset, or to the nearest one in range.
    #[arg(long, value_name = "OFFSET")]
    to_offset: Option<i64>,
    /// Reset to a timestamp: 2026-01-31T12:00:00Z, Unix time in seconds or milliseconds, or an age such as 90s, 15m, 2h, 7d.
    #[arg(long, alias = "to-datetime", value_name = "TIME", value_parser = timestamp_ms)]
    to_timestamp: Option<i64>,
    /// Shift the committed offset by COUNT, which may be negative. The result stays between the earliest and the latest offset.
    #[arg(long, value_name = "COUNT", allow_negative_numbers = true)]
    shift_by: Option<i64>,
    #[command(flatten)]
    confirm: ExecuteArgs,
    /// Only show the new offsets. This is the default.
    #[arg(long, conflicts_with = "execute")]
    dry_run: bool,
}

/// Groups whose members share records (KIP-932).
pub(crate) const SHARE: &str = "share";

/// Carries out `klamm group`.
///
/// # Errors
/// If the cluster refuses the request.
pub(crate) async fn run(arguments: Group) -> Result<(), Failure> {
    let admin = arguments.connection.admin().await?;
    let format = arguments.output.format;
    let destroys = matches!(
        arguments.action,
        Action::ResetOffsets(_)
            | Action::Import { .. }
            | Action::RemoveMember { .. }
            | Action::DeleteOffsets { .. }
            | Action::Delete { .. }
    );
    let done = match arguments.action {
        Action::List { internal } => list(&admin, internal, format).await,
        Action::Describe { group } => describe(&admin, &group.into(), format).await,
        Action::Lag {
            group: Some(group),
            all: false,
        } => group_lag::show_group(&admin, &existing(&admin, &group.into()).await?, format).await,
        Action::Lag { .. } => group_lag::show_all(&admin, format).await,
        Action::Queue { group } => queue(&admin, &group.into(), format).await,
        Action::ResetOffsets(reset) => {
            if let Some(ms) = reset.to_timestamp {
                print_understood_time(ms);
            }
            reset_offsets(&admin, reset, format).await
        }
        Action::Export { group } => export(&admin, &group.into(), format).await,
        Action::Import { group, file, confirm } => {
            import(&admin, &group.into(), &file, confirm.execute, format).await
        }
        Action::RemoveMember {
            group,
            instance,
            confirm,
        } => remove_member(&admin, &group.into(), instance.into(), confirm.execute, format).await,
        Action::DeleteOffsets {
            group,
            topic,
            confirm,
        } => delete_offsets(&admin, &group.into(), &topic.into(), confirm.execute, format).await,
        Action::Delete { groups, confirm } if !confirm.execute => show_dry_run(&admin, groups, format).await,
        Action::Delete { groups, .. } => {
            let mut results = Vec::new();
            for group in groups {
                let deleted = admin.delete_group(&group.as_str().into()).await;
                results.push((group.into(), deleted.map(|()| "deleted")));
            }
            show_results(&["group", "result"], results, format)
        }
    };
    if destroys && done.is_ok() {
        arguments.connection.print_cluster();
    }
    done
}

async fn list(admin: &Admin, internal: bool, format: Format) -> Result<(), Failure> {
    let mut unseen = Unseen::default();
    let mut table = Table::new(&["group", "state", "type", "protocol"]);
    let mut groups = listed_groups(admin, &mut unseen).await?;
    groups.retain(|group| internal || !is_internal_group(&group.group));
    for group in groups {
        table.row([
            json!(&*group.group),
            json!(&*group.state),
            json!(&*group.kind),
            json!(&*group.protocol_type),
        ]);
    }
    table.show(format)?;
    unseen.check()
}

/// The groups of all brokers that respond, by name.
pub(crate) async fn listed_groups(admin: &Admin, unseen: &mut Unseen) -> Result<Vec<GroupListing>, Failure> {
    if !admin.has_all_coordinators().await? {
        unseen.add(
            "the groups without a coordinator",
            "a partition of __consumer_offsets has no leader",
        );
    }
    let mut requests = JoinSet::new();
    for &broker in admin.cluster().metadata().brokers.keys() {
        let cluster = admin.cluster().clone();
        requests.spawn(async move { (broker, groups_of(&cluster, broker).await) });
    }
    let mut groups = BTreeMap::new();
    for (broker, listed) in requests.join_all().await {
        match listed {
            Ok(listed) => groups.extend(listed.into_iter().map(|one| (one.group.clone(), one))),
            Err(error) => unseen.add(format!("the groups of broker {broker}"), error),
        }
    }
    Ok(groups.into_values().collect())
}

/// Waits for a coordinator that is loading, but not for a broker that cannot be reached.
async fn groups_of(cluster: &Cluster, broker: i32) -> Result<Vec<GroupListing>, Error> {
    let request = ListGroupsRequest::default();
    let attempt = || async {
        let response = cluster.call_within(broker, &request, RESPONSE_TIMEOUT).await;
        if let Ok(response) = &response {
            Error::check(|| "listing groups".to_owned(), response.error_code, None)?;
        }
        Ok(response)
    };
    let groups = cluster.retrying(attempt).await??.groups.into_iter();
    let listings = groups.map(|group| GroupListing {
        group: group.group_id,
        protocol_type: group.protocol_type,
        state: group.group_state,
        kind: group.group_type,
    });
    Ok(listings.collect())
}

async fn existing(admin: &Admin, group: &Str) -> Result<GroupDescription, Failure> {
    let none = || format!("there is no group {group}\n`klamm group list` lists the groups");
    let described = admin.group(group).await?;
    described.ok_or_else(|| Failure::Message(none()))
}

async fn describe(admin: &Admin, group: &Str, format: Format) -> Result<(), Failure> {
    let described = existing(admin, group).await?;
    let mut report = Report::default();
    report.fact("group", &*described.group);
    report.fact("state", &*described.state);
    report.fact("coordinator", described.coordinator);
    report.fact("type", &*described.kind);
    report.fact("protocol", &*described.protocol_type);
    report.fact("assignor", &*described.assignor);
    let mut members = Table::new(&["member", "instance", "client", "host", "partitions"]);
    for member in described.members {
        let partitions = member.partitions.iter().flat_map(|(topic, partitions)| {
            partitions
                .iter()
                .map(move |partition| format!("{topic}:{partition}"))
        });
        members.row([
            json!(&*member.member),
            json!(member.instance.as_deref()),
            json!(&*member.client_id),
            json!(&*member.host),
            json!(partitions.collect::<Vec<_>>()),
        ]);
    }
    report.table("members", members);
    Ok(report.show(format)?)
}

/// The progress of a group of any kind.
async fn committed(
    admin: &Admin,
    group: &Str,
    kind: &str,
) -> Result<BTreeMap<TopicPartition, CommittedOffset>, Failure> {
    if kind != SHARE {
        return Ok(admin.committed(group).await?);
    }
    let positions = admin.share_positions(group).await?.into_iter();
    let committed = positions.map(|(topic_partition, position)| {
        let committed = CommittedOffset {
            offset: position.start_offset,
            leader_epoch: -1,
            metadata: Str::EMPTY,
        };
        (topic_partition, committed)
    });
    Ok(committed.collect())
}

async fn queue(admin: &Admin, group: &Str, format: Format) -> Result<(), Failure> {
    match &*existing(admin, group).await?.kind {
        SHARE => group_queue::show(admin, group, format).await,
        _ => Err(Failure::Message(format!(
            "{group} is not a share group\n`klamm group lag {group}` shows its lag"
        ))),
    }
}

async fn reset_offsets(admin: &Admin, reset: Reset, format: Format) -> Result<(), Failure> {
    let group = Str::from(reset.group.as_str());
    let kind = admin.group(&group).await?.map(|described| described.kind);
    let kind = kind.unwrap_or_default();
    let committed = committed(admin, &group, &kind).await?;
    let topic_partitions = if reset.all_topics {
        admin.still_there(committed.keys().cloned().collect()).await?
    } else {
        chosen(admin, &reset.topics).await?
    };
    if topic_partitions.is_empty() {
        return Err(Failure::Message(format!(
            "group {group} has no committed offsets\nspecify topics with --topic"
        )));
    }
    let after = match reset.shift_by {
        Some(count) => shifted(admin, &topic_partitions, &committed, count).await?,
        None => admin.targets(&topic_partitions, reset.target()).await?,
    };
    match &*kind {
        _ if !reset.confirm.execute => {}
        SHARE => admin.begin_share_group(&group, &after).await?,
        _ => admin.commit(&group, &after).await?,
    }
    show_reset(&committed, &after, format)?;
    if !reset.confirm.execute {
        ExecuteArgs::print_dry_run_note("moved");
    }
    Ok(())
}

async fn export(admin: &Admin, group: &Str, format: Format) -> Result<(), Failure> {
    let committed = committed(admin, group, &existing(admin, group).await?.kind).await?;
    let mut table = Table::new(&["topic", "partition", "offset"]);
    for ((topic, partition), CommittedOffset { offset, .. }) in &committed {
        match format {
            Format::Table => writeln!(io::stdout(), "{topic},{partition},{offset}")?,
            Format::Json => table.row([json!(&**topic), json!(partition), json!(offset)]),
        }
    }
    if format == Format::Json {
        table.show(format)?;
    }
    Ok(())
}

async fn import(
    admin: &Admin,
    group: &Str,
    file: &Path,
    execute: bool,
    format: Format,
) -> Result<(), Failure> {
    let after = OffsetsFile::read(file)?.offsets_of(admin, group).await?;
    if after.is_empty() {
        return Err(Failure::Message(format!(
            "{} has no offsets for group {group}",
            file.display()
        )));
    }
    let kind = admin
        .group(group)
        .await?
        .map(|described| described.kind)
        .unwrap_or_default();
    let before = committed(admin, group, &kind).await?;
    match &*kind {
        _ if !execute => ExecuteArgs::print_dry_run_note("moved"),
        SHARE => admin.begin_share_group(group, &after).await?,
        _ => admin.commit(group, &after).await?,
    }
    show_reset(&before, &after, format)
}

async fn remove_member(
    admin: &Admin,
    group: &Str,
    instance: Str,
    execute: bool,
    format: Format,
) -> Result<(), Failure> {
    let members = existing(admin, group).await?.members;
    let Some(member) = members
        .iter()
        .find(|member| member.instance.as_ref() == Some(&instance))
    else {
        return Err(Failure::Message(format!(
            "group {group} has no static member {instance}\n`klamm group describe {group}` shows its members"
        )));
    };
    if execute {
        let request = LeaveGroupRequest {
            group_id: group.clone(),
            members: vec![MemberIdentity {
                member_id: Str::EMPTY,
                group_instance_id: Some(instance.clone()),
                reason: None,
            }],
            ..Default::default()
        };
        let response = admin.cluster().call_coordinator(group, &request).await?;
        for code in response
            .members
            .iter()
            .map(|member| member.error_code)
            .chain([response.error_code])
        {
            Error::check(|| format!("removing {instance} from group {group}"), code, None)?;
        }
    }
    let mut table = Table::new(&["instance", "member", "host", "removed"]);
    table.row([
        json!(&*instance),
        json!(&*member.member),
        json!(&*member.host),
        json!(execute),
    ]);
    table.show(format)?;
    if !execute {
        ExecuteArgs::print_dry_run_note("removed");
    }
    Ok(())
}

async fn shifted(
    admin: &Admin,
    topic_partitions: &BTreeSet<TopicPartition>,
    committed: &BTreeMap<TopicPartition, CommittedOffset>,
    count: i64,
) -> Result<BTreeMap<TopicPartition, i64>, Failure> {
    let firsts = admin
        .targets(topic_partitions, OffsetTarget::Time(TimeSpec::Earliest))
        .await?;
    let ends = admin
        .targets(topic_partitions, OffsetTarget::Time(TimeSpec::Latest))
        .await?;
    let shift = |(topic_partition, end): (TopicPartition, i64)| {
        let Some(from) = committed.get(&topic_partition) else {
            return Err(Failure::Message(format!(
                "{}-{} has no committed offset to shift\nspecify the other partitions with --topic TOPIC:PARTITION",
                topic_partition.0, topic_partition.1
            )));
        };
        let first = firsts.get(&topic_partition).copied().unwrap_or(0);
        Ok((
            topic_partition,
            from.offset.saturating_add(count).max(first).min(end),
        ))
    };
    ends.into_iter().map(shift).try_collect_map()
}

/// Shows a group's offsets of one topic, and deletes them if `execute` is set.
async fn delete_offsets(
    admin: &Admin,
    group: &Str,
    topic: &Str,
    execute: bool,
    format: Format,
) -> Result<(), Failure> {
    let kind = existing(admin, group).await?.kind;
    let mut offsets = committed(admin, group, &kind).await?;
    offsets.retain(|(name, _), _| name == topic);
    if offsets.is_empty() {
        return Err(Failure::Message(format!(
            "group {group} has no offsets of {topic}\n`klamm group lag` shows its topics"
        )));
    }
    if execute && &*kind == SHARE {
        admin.delete_share_offsets(group, topic).await?;
    } else if execute {
        let results = admin
            .delete_offsets(group, &offsets.keys().cloned().collect())
            .await?;
        results.into_values().collect::<Result<(), Error>>()?;
    }
    let mut table = Table::new(&["topic", "partition", "offset"]);
    for ((_, partition), committed) in offsets {
        table.row([json!(&**topic), json!(partition), json!(committed.offset)]);
    }
    table.show(format)?;
    if !execute {
        ExecuteArgs::print_dry_run_note("deleted");
    }
    Ok(())
}

/// Shows what `delete --execute` would delete.
async fn show_dry_run(admin: &Admin, groups: Vec<String>, format: Format) -> Result<(), Failure> {
    let mut table = Table::new(&["group", "state", "committed_partitions"]);
    for group in groups {
        let group = Str::from(group);
        let described = existing(admin, &group).await?;
        let committed = committed(admin, &group, &described.kind).await?;
        table.row([json!(&*group), json!(&*described.state), json!(committed.len())]);
    }
    table.show(format)?;
    ExecuteArgs::print_dry_run_note("deleted");
    Ok(())
}

fn show_reset(
    before: &BTreeMap<TopicPartition, CommittedOffset>,
    after: &BTreeMap<TopicPartition, i64>,
    format: Format,
) -> Result<(), Failure> {
    let mut table = Table::new(&["topic", "partition", "before", "after"]);
    for (topic_partition, offset) in after {
        let before = before.get(topic_partition).map(|committed| committed.offset);
        table.row([
            json!(&*topic_partition.0),
            json!(topic_partition.1),
            json!(before),
            json!(offset),
        ]);
    }
    Ok(table.show(format)?)
}

impl Reset {
    fn target(&self) -> OffsetTarget {
        match (self.to_offset, self.to_timestamp) {
            (Some(offset), _) => OffsetTarget::Offset(offset),
            (None, Some(ms)) => OffsetTarget::Time(TimeSpec::Since(ms)),
            (None, None) if self.to_earliest => OffsetTarget::Time(TimeSpec::Earliest),
            (None, None) => OffsetTarget::Time(TimeSpec::Latest),
        }
    }
}

/// The partitions in the arguments.
pub(crate) async fn chosen(
    admin: &Admin,
    topics: &[(String, Option<i32>)],
) -> Result<BTreeSet<TopicPartition>, Failure> {
    let mut topic_partitions = BTreeSet::new();
    for (name, partition) in topics {
        let name = Str::from(name.as_str());
        match partition {
            Some(partition) => drop(topic_partitions.insert((name, *partition))),
            None => {
                let topic = admin.topic(&name).await?;
                topic_partitions.extend(
                    topic
                        .partitions
                        .keys()
                        .map(|&partition| (name.clone(), partition)),
                );
            }
        }
    }
    Ok(topic_partitions)
}

/// `TOPIC` or `TOPIC:PARTITION`; no topic has a colon in its name.
pub(crate) fn topic_or_partition(text: &str) -> Result<(String, Option<i32>), String> {
    let Some((topic, partition)) = text.split_once(':') else {
        return Ok((text.to_owned(), None));
    };
    let number = partition.parse().ok().filter(|&number| number >= 0);
    let number = number.ok_or_else(|| format!("{partition} is not a partition number"))?;
    Ok((topic.to_owned(), Some(number)))
}
