//! A share group as a queue: how many of its records are due, delayed, locked, blocked or dead.
//!
//! Only the leader of a partition knows that. It reports it in DescribeConfigs, as the read-only entries of a
//! [`QueueResource`], much as a broker reports its log levels. Kafka refuses that type of resource.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::messages::describe_configs::{DescribeConfigsRequest, DescribeConfigsResource};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use super::Admin;
use super::share_position::SharePosition;
use crate::Cluster;

/// The pause before a leader that is still counting is asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// A share group's queue in one partition, as a resource of DescribeConfigs. Its name is
/// `TOPIC:PARTITION:START_OFFSET:GROUP`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueResource<'a> {
    /// The topic's name.
    pub topic: &'a str,
    /// The partition.
    pub partition: i32,
    /// The group's start offset at the share coordinator. The leader does not know it while the group has no members.
    pub start_offset: i64,
    /// The group's id.
    pub group: &'a str,
}

impl<'a> QueueResource<'a> {
    /// The number of this type of resource. Kafka's numbers are powers of two.
    pub const TYPE: i8 = 100;

    /// Reads the name of a resource.
    pub fn parse(name: &'a str) -> Option<QueueResource<'a>> {
        let mut fields = name.splitn(4, ':');
        Some(QueueResource {
            topic: fields.next()?,
            partition: fields.next()?.parse().ok()?,
            start_offset: fields.next()?.parse().ok().filter(|offset| *offset >= 0)?,
            group: fields.next()?,
        })
    }
}

impl fmt::Display for QueueResource<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}:{}:{}:{}",
            self.topic, self.partition, self.start_offset, self.group
        )
    }
}

/// A limit that keeps a share group from the later records of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueueLimit {
    /// `share.partition.max.record.locks`.
    Locks,
    /// The number of records that may wait for their time or their key.
    Waiting,
    /// The group's part of the leader's memory for share groups.
    Memory,
}

impl QueueLimit {
    /// Its name in responses, metrics and tables.
    pub fn name(self) -> &'static str {
        match self {
            QueueLimit::Locks => "locks",
            QueueLimit::Waiting => "waiting",
            QueueLimit::Memory => "memory",
        }
    }

    fn from_name(name: &str) -> Option<QueueLimit> {
        let all = [QueueLimit::Locks, QueueLimit::Waiting, QueueLimit::Memory];
        all.into_iter().find(|limit| limit.name() == name)
    }
}

/// The numbers of a share group's records by state, in one partition or in several.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueueStatus {
    /// Records that wait only for a member.
    pub due: i64,
    /// Records whose time has not come.
    pub delayed: i64,
    /// Records that a member has, or whose dead letters are being written.
    pub locked: i64,
    /// Records that wait for an earlier one with their key.
    pub blocked: i64,
    /// In a group with delays or order: records whose time and key the leader has not read yet.
    pub unread: i64,
    /// Records that were rejected or delivered too often, since the leader's start.
    pub dead: i64,
    /// Delayed records that are due only after their topic's retention.
    pub due_after_retention: i64,
    /// Unfinished records that were deleted from the log. Like the next two, it returns to 0 a day after the last one.
    pub expired: i64,
    /// Records whose delivery time is ambiguous or invalid.
    pub invalid_times: i64,
    /// Dead letters that their topic did not take.
    pub lost_dead_letters: i64,
    /// For how long the oldest due or locked record has been due; 0 without one. `None` for a group without delays or
    /// order: that record is then the one at the start offset, and its timestamp tells.
    pub due_age_ms: Option<i64>,
    /// The limit that the group has reached.
    pub limit: Option<QueueLimit>,
    /// Whether the leader is reading records, and will soon have fewer unread ones.
    pub is_counting: bool,
}

impl QueueStatus {
    /// Each count, with the name of its entry in DescribeConfigs.
    fn counts_mut(&mut self) -> [(&'static str, &mut i64); 10] {
        [
            ("due", &mut self.due),
            ("delayed", &mut self.delayed),
            ("locked", &mut self.locked),
            ("blocked", &mut self.blocked),
            ("unread", &mut self.unread),
            ("dead", &mut self.dead),
            ("due.after.retention", &mut self.due_after_retention),
            ("expired", &mut self.expired),
            ("invalid.times", &mut self.invalid_times),
            ("lost.dead.letters", &mut self.lost_dead_letters),
        ]
    }

    /// The names and values of its entries in DescribeConfigs.
    pub fn to_entries(mut self) -> Vec<(&'static str, String)> {
        let mut entries = Vec::from(self.counts_mut().map(|(name, count)| (name, count.to_string())));
        entries.extend(self.due_age_ms.map(|age_ms| ("due.age.ms", age_ms.to_string())));
        entries.extend(self.limit.map(|limit| ("limit", limit.name().to_owned())));
        entries.push(("counting", self.is_counting.to_string()));
        entries
    }

    /// Reads the entries that `to_entries` has written. An unknown entry is skipped, and a missing count is 0.
    pub fn from_entries<'a>(entries: impl IntoIterator<Item = (&'a str, &'a str)>) -> QueueStatus {
        let entries: Vec<(&str, &str)> = entries.into_iter().collect();
        let text = |wanted: &str| {
            entries
                .iter()
                .find(|(name, _)| *name == wanted)
                .map(|(_, value)| *value)
        };
        let number = |name: &str| text(name)?.parse::<i64>().ok();
        let mut status = QueueStatus {
            due_age_ms: number("due.age.ms"),
            limit: text("limit").and_then(QueueLimit::from_name),
            is_counting: text("counting") == Some("true"),
            ..QueueStatus::default()
        };
        for (name, count) in status.counts_mut() {
            *count = number(name).unwrap_or(0);
        }
        status
    }

    /// Adds the status of another partition.
    pub fn merge(&mut self, mut other: QueueStatus) {
        for ((_, sum), (_, count)) in self.counts_mut().into_iter().zip(other.counts_mut()) {
            *sum = sum.saturating_add(*count);
        }
        self.due_age_ms = self.due_age_ms.max(other.due_age_ms);
        self.limit = self.limit.or(other.limit);
        self.is_counting |= other.is_counting;
    }

    /// [`QueueStatus::due_age_ms`] in seconds. If the leader has given no age, a queue without lag still has the age 0.
    pub fn due_age_s(&self) -> Option<i64> {
        self.due_age_ms
            .map(|age_ms| age_ms / 1_000)
            .or((self.lag() == 0).then_some(0))
    }

    /// The unfinished records that are not known to be delayed.
    pub fn lag(&self) -> i64 {
        let counts = [self.due, self.locked, self.blocked, self.unread];
        counts.into_iter().fold(0, i64::saturating_add)
    }
}

impl Admin {
    /// The queues of a share group with these [positions](Admin::share_positions). A partition is left out if its leader
    /// reports no queues, or does not respond within the time limit.
    pub async fn share_queues(
        &self,
        group: &Str,
        positions: &BTreeMap<TopicPartition, SharePosition>,
        time_limit: Duration,
    ) -> BTreeMap<TopicPartition, QueueStatus> {
        let deadline = Instant::now() + time_limit;
        let mut queues = BTreeMap::new();
        if positions.is_empty() {
            return queues;
        }
        let mut topics: Vec<Str> = positions.keys().map(|(topic, _)| topic.clone()).collect();
        topics.dedup();
        let Ok(Ok(metadata)) = timeout_at(deadline, self.cluster.refresh(Some(&topics), false)).await else {
            return queues;
        };
        let mut by_leader: BTreeMap<i32, Vec<Str>> = BTreeMap::new();
        for ((topic, partition), position) in positions {
            let resource = QueueResource {
                topic,
                partition: *partition,
                start_offset: position.start_offset,
                group,
            };
            if let Some(leader) = metadata.leader(topic, *partition) {
                by_leader
                    .entry(leader)
                    .or_default()
                    .push(resource.to_string().into());
            }
        }
        let mut requests = JoinSet::new();
        for (leader, names) in by_leader {
            requests.spawn(describe_queues(self.cluster.clone(), leader, names, deadline));
        }
        while let Some(described) = requests.join_next().await {
            queues.extend(described.unwrap_or_default());
        }
        for (topic_partition, queue) in &mut queues {
            // Without members, only the share coordinator may know which records after the start offset are finished.
            if let Some(lag) = positions.get(topic_partition).and_then(|position| position.lag) {
                queue.due = queue.due.min(lag);
                queue.unread = queue.unread.min(lag);
            }
        }
        queues
    }
}

/// Asks a leader for the queues with these resource names, and again for those that it is still counting. After an
/// error or at the deadline, it returns the statuses that it has so far.
async fn describe_queues(
    cluster: Cluster,
    leader: i32,
    mut names: Vec<Str>,
    deadline: Instant,
) -> BTreeMap<TopicPartition, QueueStatus> {
    let mut queues = BTreeMap::new();
    loop {
        let resources = names.drain(..).map(|resource_name| DescribeConfigsResource {
            resource_type: QueueResource::TYPE,
            resource_name,
            configuration_keys: None,
        });
        let request = DescribeConfigsRequest {
            resources: resources.collect(),
            ..Default::default()
        };
        let Ok(Ok(response)) = timeout_at(deadline, cluster.call(leader, &request)).await else {
            return queues;
        };
        for result in response
            .results
            .iter()
            .filter(|result| result.error_code.is_none())
        {
            let Some(resource) = QueueResource::parse(&result.resource_name) else {
                continue;
            };
            let entries = result.configs.iter();
            let entries = entries.filter_map(|entry| Some((&*entry.name, entry.value.as_deref()?)));
            let status = QueueStatus::from_entries(entries);
            if status.is_counting {
                names.push(result.resource_name.clone());
            }
            queues.insert((resource.topic.to_owned().into(), resource.partition), status);
        }
        // Another round needs time for the pause, and about as much again for the response.
        if names.is_empty() || Instant::now() + 2 * RETRY_PAUSE > deadline {
            return queues;
        }
        sleep(RETRY_PAUSE).await;
    }
}
