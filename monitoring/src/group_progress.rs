//! How far groups are in their partitions. The console and the commands compute lag from this.
//!
//! A group's partitions are those with a commit, and those that its members have. A consumer group that is empty or
//! rebalancing has no valid assignment, and its next one will have all partitions of its topics, so these count then.
//! A partition without a commit counts from its first record. The broker's metrics follow the same rules.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use klamm_client::admin::{GroupDescription, GroupListing, QueueStatus, TimeSpec};
use klamm_client::{Admin, Error, Metadata};
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::{ErrorCode, Str};
use tokio::task::JoinSet;

/// How many groups are requested at once.
const GROUPS_AT_ONCE: usize = 8;

/// The kind and the protocol type of groups whose members share records (KIP-932).
const SHARE: &str = "share";

/// The protocol types of the other groups whose members read partitions.
const CONSUMERS: [&str; 2] = ["consumer", "streams"];

/// How long leaders may take. What they have not reported by then is unknown.
#[derive(Clone, Copy, Debug)]
pub struct LeaderTimeouts {
    offsets: Duration,
    queues: Duration,
}

impl LeaderTimeouts {
    /// The time to look up offsets, and the time to count the records of a share group.
    pub const fn new(offsets: Duration, queues: Duration) -> LeaderTimeouts {
        LeaderTimeouts { offsets, queues }
    }
}

/// How far a group is in a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PartitionProgress {
    /// The committed offset; in a share group, the first record that is not processed.
    pub committed: Option<i64>,
    /// Where the lag begins: at the committed offset, or else at the first record. `None` if that is unknown.
    pub next: Option<i64>,
    /// The end offset; `None` if no leader has reported it.
    pub end: Option<i64>,
    /// The lag as the brokers count it. They do so for share groups, which also process records after the offset.
    pub share_lag: Option<i64>,
    /// The records of a share group by state, if the leader reports them.
    pub queue: Option<QueueStatus>,
    /// Whether a member has the partition.
    pub is_assigned: bool,
}

impl PartitionProgress {
    /// The lag in offsets, if it is known.
    pub fn lag(&self) -> Option<i64> {
        self.share_lag.or_else(|| Some((self.end? - self.next?).max(0)))
    }

    fn at(offset: i64) -> PartitionProgress {
        PartitionProgress {
            committed: Some(offset),
            next: Some(offset),
            ..PartitionProgress::default()
        }
    }
}

/// How far a group is.
#[derive(Clone, Debug, Default)]
pub struct GroupProgress {
    /// Its partitions, without those of deleted topics.
    pub partitions: BTreeMap<TopicPartition, PartitionProgress>,
    /// Whether it may have more partitions: the user may not see their topic, or the members could not be described.
    pub has_hidden_partitions: bool,
    is_share_group: bool,
    reads_whole_topics: bool,
}

impl GroupProgress {
    /// Whether the lag of all partitions is known. Otherwise their sum is a lower bound.
    pub fn is_complete(&self) -> bool {
        !self.has_hidden_partitions && self.partitions.values().all(|one| one.lag().is_some())
    }

    fn add_assignments(&mut self, group: &GroupDescription) {
        if !self.is_share_group && !CONSUMERS.contains(&&*group.protocol_type) {
            return;
        }
        for (topic, partitions) in group.members.iter().flat_map(|member| &member.partitions) {
            for partition in partitions {
                let progress = self.partitions.entry((topic.clone(), *partition));
                progress.or_default().is_assigned = true;
            }
        }
    }

    fn topics(&self) -> BTreeSet<Str> {
        self.partitions.keys().map(|(topic, _)| topic.clone()).collect()
    }

    /// Removes the partitions that the metadata lacks, and adds those that the next assignment will have.
    fn match_topics(&mut self, metadata: &Metadata) {
        for name in self.topics() {
            let Some(topic) = metadata.topics.get(&name) else {
                continue;
            };
            self.has_hidden_partitions |=
                !topic.error.is_none() && topic.error != ErrorCode::UNKNOWN_TOPIC_OR_PARTITION;
            for partition in topic.partitions.keys().filter(|_| self.reads_whole_topics) {
                self.partitions.entry((name.clone(), *partition)).or_default();
            }
        }
        self.partitions.retain(|(topic, partition), _| {
            let topic = metadata.topics.get(topic);
            topic.is_some_and(|topic| topic.partitions.contains_key(partition))
        });
    }
}

/// The progress of one group.
///
/// # Errors
/// Those of [`Admin::committed`] and [`Admin::share_positions`].
pub async fn group_progress(
    admin: &Admin,
    group: &GroupDescription,
    timeouts: LeaderTimeouts,
) -> Result<GroupProgress, Error> {
    let listing = GroupListing {
        group: group.group.clone(),
        protocol_type: group.protocol_type.clone(),
        state: group.state.clone(),
        kind: group.kind.clone(),
    };
    let mut progress = stored_progress(admin, &listing, None, timeouts).await?;
    progress.add_assignments(group);
    add_offsets(admin, vec![&mut progress], timeouts).await?;
    Ok(progress)
}

/// The progress of each of these groups, in their order. A leader gets the same requests for one group as for all.
///
/// # Errors
/// If there is no metadata. A group whose offsets cannot be read has an error of its own.
pub async fn progress_of_groups(
    admin: &Admin,
    groups: &[GroupListing],
    timeouts: LeaderTimeouts,
) -> Result<Vec<Result<GroupProgress, Error>>, Error> {
    progress_in_topic(admin, groups, None, timeouts).await
}

/// Like [`progress_of_groups`]. With a topic, only its partitions are returned, and only its leaders are asked.
///
/// # Errors
/// Those of [`progress_of_groups`].
pub async fn progress_in_topic(
    admin: &Admin,
    groups: &[GroupListing],
    topic: Option<&Str>,
    timeouts: LeaderTimeouts,
) -> Result<Vec<Result<GroupProgress, Error>>, Error> {
    let mut waiting = groups.iter().cloned().enumerate();
    let mut requests = JoinSet::new();
    let mut found = BTreeMap::new();
    loop {
        while requests.len() < GROUPS_AT_ONCE
            && let Some((index, group)) = waiting.next()
        {
            let admin = admin.clone();
            let topic = topic.cloned();
            requests.spawn(async move {
                let progress = listed_progress(&admin, &group, topic.as_ref(), timeouts).await;
                (index, progress)
            });
        }
        match requests.join_next().await {
            Some(Ok((index, progress))) => drop(found.insert(index, progress)),
            Some(Err(_)) => return Err(Error::Closed),
            None => break,
        }
    }
    let mut all: Vec<_> = found.into_values().collect();
    let readable: Vec<&mut GroupProgress> = all.iter_mut().flatten().collect();
    add_offsets(admin, readable, timeouts).await?;
    Ok(all)
}

async fn listed_progress(
    admin: &Admin,
    group: &GroupListing,
    only_topic: Option<&Str>,
    timeouts: LeaderTimeouts,
) -> Result<GroupProgress, Error> {
    let mut progress = stored_progress(admin, group, only_topic, timeouts).await?;
    if &*group.state == "Empty" {
        return Ok(progress);
    }
    match admin.listed_group(group).await {
        Ok(Some(described)) => progress.add_assignments(&described),
        Ok(None) => {}
        Err(_) => progress.has_hidden_partitions = true,
    }
    keep_topic(&mut progress.partitions, only_topic);
    Ok(progress)
}

/// The partitions with a committed offset, or with the start offset of a share group.
async fn stored_progress(
    admin: &Admin,
    group: &GroupListing,
    only_topic: Option<&Str>,
    timeouts: LeaderTimeouts,
) -> Result<GroupProgress, Error> {
    let mut progress = GroupProgress {
        is_share_group: group.kind.eq_ignore_ascii_case(SHARE),
        reads_whole_topics: CONSUMERS.contains(&&*group.protocol_type) && &*group.state != "Stable",
        ..GroupProgress::default()
    };
    if !progress.is_share_group {
        let mut commits = admin.committed(&group.group).await?;
        keep_topic(&mut commits, only_topic);
        for (topic_partition, committed) in commits {
            let partition = PartitionProgress::at(committed.offset);
            progress.partitions.insert(topic_partition, partition);
        }
        return Ok(progress);
    }
    let mut positions = admin.share_positions(&group.group).await?;
    keep_topic(&mut positions, only_topic);
    let queues = admin
        .share_queues(&group.group, &positions, timeouts.queues)
        .await;
    for (topic_partition, position) in positions {
        let queue = queues.get(&topic_partition).copied();
        let partition = PartitionProgress {
            share_lag: queue.as_ref().map(QueueStatus::lag).or(position.lag),
            queue,
            ..PartitionProgress::at(position.start_offset)
        };
        progress.partitions.insert(topic_partition, partition);
    }
    Ok(progress)
}

/// Adds the end offsets, and the first offsets of the partitions without a commit.
async fn add_offsets(
    admin: &Admin,
    mut groups: Vec<&mut GroupProgress>,
    timeouts: LeaderTimeouts,
) -> Result<(), Error> {
    let mut topics = BTreeSet::new();
    for group in &groups {
        topics.extend(group.topics());
    }
    if topics.is_empty() {
        return Ok(());
    }
    let topics = Vec::from_iter(topics);
    let metadata = admin.cluster().refresh(Some(&topics), false).await?;
    let mut all = BTreeSet::new();
    let mut without_commit = BTreeSet::new();
    for group in &mut groups {
        group.match_topics(&metadata);
        for (topic_partition, progress) in &group.partitions {
            all.insert(topic_partition.clone());
            if progress.committed.is_none() {
                without_commit.insert(topic_partition.clone());
            }
        }
    }
    let (starts, ends) = tokio::join!(
        admin.available_offsets(without_commit, TimeSpec::Earliest, timeouts.offsets),
        admin.available_offsets(all, TimeSpec::Latest, timeouts.offsets),
    );
    for group in groups {
        let is_share_group = group.is_share_group;
        group.partitions.retain(|topic_partition, progress| {
            progress.end = ends.get(topic_partition).and_then(|end| end.offset);
            // A share group's first fetch decides where it begins.
            if progress.committed.is_none() && !is_share_group {
                progress.next = starts.get(topic_partition).and_then(|start| start.offset);
            }
            progress.committed.is_some() || progress.is_assigned || progress.lag() != Some(0)
        });
    }
    Ok(())
}

/// Removes the partitions of other topics, if one is named.
fn keep_topic<V>(partitions: &mut BTreeMap<TopicPartition, V>, only_topic: Option<&Str>) {
    if let Some(only_topic) = only_topic {
        partitions.retain(|(topic, _), _| topic == only_topic);
    }
}
