//! [`Barriers`]: stops a sink where its copy would begin to keep rows that the source has lost.
//!
//! A [notice of stale rows](crate::stale_rows) has a position in each partition of its topic.
//!
//! 1. The task reads no further than that position.
//! 2. It writes and commits all earlier records, and fails.
//! 3. The user deletes the stale rows, and names the notice in `klamm.stale.rows.accepted`.
//! 4. The task goes on at that position.
//!
//! So offsets beyond a notice show that it was accepted, and the sink stores nothing else. A worker may read a notice after
//! its task has passed the position. The task then goes back.

use std::collections::{BTreeMap, BTreeSet};

use klamm_client::Admin;
use klamm_client::consumer::ConsumedRecord;
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::{Str, Uuid};
use klamm_support::clock::unix_ms;

use super::SinkRunner;
use super::slice::first_offsets;
use crate::ConnectError;
use crate::connector::TruncateHandling;
use crate::data::Record;
use crate::settings::Settings;
use crate::stale_rows::{DROPPED_TRUNCATION, StaleNotice, TRUNCATE_EVENT};
use crate::topic_warnings::{LOST_PARTITIONS, SKIPPED_TRUNCATION};
use crate::transform::is_change;

const SETTING: &str = "klamm.stale.rows.accepted";

/// After other causes than these, the source may begin a snapshot with a truncate event, which voids the notice.
const FINAL_CAUSES: [&str; 4] = [
    TRUNCATE_EVENT,
    DROPPED_TRUNCATION,
    SKIPPED_TRUNCATION,
    LOST_PARTITIONS,
];

/// How long a task waits for that event.
const EVENT_WAIT_MS: i64 = 15_000;

/// The notices that a task may not pass. Pure.
#[derive(Debug, Default)]
pub(super) struct Barriers {
    handling: TruncateHandling,
    accepted: Vec<String>,
    /// The assignment to which `starts` belongs.
    assignment: Option<u64>,
    /// The lowest offset that the task has had in each partition.
    starts: BTreeMap<TopicPartition, i64>,
    /// The next notice of each topic.
    pending: BTreeMap<Str, StaleNotice>,
    /// The partitions that have reached their notice.
    held: BTreeSet<TopicPartition>,
    /// The id of each topic to which the task has had the notices moved.
    moved: BTreeMap<Str, Uuid>,
}

impl Barriers {
    pub(super) fn new(handling: TruncateHandling, settings: &Settings) -> Barriers {
        Barriers {
            handling,
            accepted: settings.list(SETTING).into_iter().map(str::to_owned).collect(),
            ..Barriers::default()
        }
    }

    fn guards_copy(&self) -> bool {
        self.handling != TruncateHandling::NoCopy
    }

    /// Whether the sink keeps each record, so that no later one makes up for one that it skips.
    pub(super) fn keeps_log(&self) -> bool {
        matches!(self.handling, TruncateHandling::NoCopy | TruncateHandling::Stores)
    }

    /// Whether the task has to write its records without waiting for more.
    pub(super) fn holds_partition(&self) -> bool {
        !self.held.is_empty()
    }

    /// Whether the sink's copy is right after it has got a truncate event of a topic with this many partitions.
    fn follows_events(&self, partitions: usize) -> bool {
        match self.handling {
            TruncateHandling::NoCopy | TruncateHandling::Stores => true,
            TruncateHandling::Stops => false,
            TruncateHandling::Applies => partitions <= 1,
        }
    }

    fn is_accepted(&self, topic: &str, entry: &str) -> bool {
        let mut accepted = self.accepted.iter();
        accepted.any(|known| ["*", topic, entry].contains(&known.as_str()))
    }

    /// The offset that a partition may not pass for a notice; `None` if it was beyond it when the task got it.
    fn limit(&self, notice: &StaleNotice, partition: &TopicPartition) -> Option<i64> {
        let start = self.starts.get(partition)?;
        notice.end_of(partition.1).filter(|end| start <= end)
    }

    /// The first of a topic's notices at which the task has to stop.
    fn next_notice(&self, topic: &Str, notices: Vec<StaleNotice>) -> Option<StaleNotice> {
        let event = notices.iter().find(|notice| notice.cause == TRUNCATE_EVENT);
        // A truncate event removes the rows of all earlier notices.
        let position_min = event.map_or(0, StaleNotice::position);
        let is_pending = |notice: &StaleNotice| {
            let is_event = notice.cause == TRUNCATE_EVENT;
            // The notice of an event is behind that event.
            let has_earlier_records = notice.position() > i64::from(is_event);
            let mut partitions = partitions_of(&self.starts, topic);
            notice.position() >= position_min
                && has_earlier_records
                && !(is_event && self.follows_events(notice.offsets.len()))
                && !self.is_accepted(topic, &entry_of(topic, notice))
                && partitions.any(|(partition, _)| self.limit(notice, partition).is_some())
        };
        notices
            .into_iter()
            .filter(is_pending)
            .min_by_key(StaleNotice::position)
    }

    /// The error with which the task stops once it has written the records up to these positions.
    pub(super) fn error(
        &self,
        positions: &BTreeMap<TopicPartition, i64>,
        now_ms: i64,
    ) -> Option<ConnectError> {
        let is_reached = |(topic, notice): &(&Str, &StaleNotice)| {
            let may_be_voided = !FINAL_CAUSES.contains(&notice.cause.as_str())
                && now_ms.saturating_sub(notice.time_ms) < EVENT_WAIT_MS;
            let mut partitions = partitions_of(positions, topic);
            !may_be_voided && partitions.all(|(partition, next)| notice.end_of(partition.1) <= Some(*next))
        };
        let reached = self.pending.iter().filter(is_reached);
        let reasons = Vec::from_iter(
            reached.map(|(topic, notice)| reason(topic, &notice.cause, &entry_of(topic, notice))),
        );
        (!reasons.is_empty()).then(|| ConnectError::Refused(reasons.join("\n")))
    }
}

fn partitions_of<'a>(
    offsets: &'a BTreeMap<TopicPartition, i64>,
    topic: &Str,
) -> impl Iterator<Item = (&'a TopicPartition, &'a i64)> + use<'a> {
    offsets.range((topic.clone(), i32::MIN)..=(topic.clone(), i32::MAX))
}

/// The entry of [`SETTING`] that accepts a notice.
fn entry_of(topic: &str, notice: &StaleNotice) -> String {
    format!("{topic}@{}", notice.time_ms)
}

fn reason(topic: &str, cause: &str, entry: &str) -> String {
    format!(
        "the copy of {topic} may keep rows that the source has lost, as {cause:.400}. Delete those rows, or empty the copy \
         and send the source execute-snapshot. Then add {entry} to {SETTING}"
    )
}

impl SinkRunner<'_> {
    /// Holds each partition that has reached a notice, and gives back its later records.
    pub(super) async fn hold_at_notices(
        &mut self,
        polled: &mut Vec<ConsumedRecord>,
    ) -> Result<(), ConnectError> {
        if !self.barriers.guards_copy() {
            return Ok(());
        }
        let positions = self.consumer.positions();
        self.note_starts(&positions, polled).await?;
        self.move_notices().await?;
        let topics = BTreeSet::from_iter(positions.keys().map(|(topic, _)| topic));
        let next = |topic: &Str| {
            Some((
                topic.clone(),
                self.barriers.next_notice(topic, self.notices_of(topic))?,
            ))
        };
        self.barriers.pending = topics.into_iter().filter_map(next).collect();
        for partition in std::mem::take(&mut self.barriers.held) {
            self.consumer.hold(&partition, false);
        }
        for (partition, position) in positions {
            let notice = self.barriers.pending.get(&partition.0);
            let limit = notice.and_then(|notice| self.barriers.limit(notice, &partition));
            let Some(limit) = limit.filter(|limit| *limit <= position) else {
                continue;
            };
            let (topic, number) = &partition;
            if limit < position {
                self.consumer.seek(topic, *number, limit);
                polled.retain(|record| {
                    record.offset < limit || record.partition != *number || record.topic != *topic
                });
            }
            self.consumer.hold(&partition, true);
            self.barriers.held.insert(partition);
        }
        Ok(())
    }

    async fn note_starts(
        &mut self,
        positions: &BTreeMap<TopicPartition, i64>,
        polled: &[ConsumedRecord],
    ) -> Result<(), ConnectError> {
        let assignment = Some(self.consumer.assignment_number());
        if self.barriers.assignment != assignment && !positions.is_empty() {
            // The first record may be far behind the committed offset, after markers and aborted records.
            let committed = Admin::new(self.cluster.clone()).committed(&self.group()).await?;
            let committed = committed
                .into_iter()
                .map(|(partition, committed)| (partition, committed.offset));
            self.barriers.starts = committed.filter(|(_, offset)| *offset >= 0).collect();
            self.barriers.assignment = assignment;
        }
        let firsts = first_offsets(polled);
        for (partition, position) in positions {
            let first = *firsts.get(partition).unwrap_or(position);
            let start = self.barriers.starts.entry(partition.clone()).or_insert(first);
            *start = first.min(*start);
        }
        Ok(())
    }

    /// Has the notices moved to topics with another id. The worker does that too, but the task could pass them before.
    async fn move_notices(&mut self) -> Result<(), ConnectError> {
        let shared = &self.context.shared;
        let is_due = |(topic, id): &(&Str, &Uuid)| {
            self.barriers.moved.get(*topic) != Some(*id)
                && (shared.state().stale_notices(topic)).any(|notice| notice.topic_id != id.to_string())
        };
        let due = self.consumer.topic_ids().iter().filter(is_due);
        let due = BTreeMap::from_iter(due.map(|(topic, id)| (topic.clone(), *id)));
        if !due.is_empty() {
            shared.move_notices(&Vec::from_iter(due.keys().cloned())).await?;
            self.barriers.moved.extend(due);
        }
        Ok(())
    }

    /// The notices that name the id of a topic.
    fn notices_of(&self, topic: &Str) -> Vec<StaleNotice> {
        let id = self.consumer.topic_ids().get(topic);
        let state = self.context.shared.state();
        let notices = state.stale_notices(topic);
        notices
            .filter(|notice| id.is_none_or(|id| notice.topic_id == id.to_string()))
            .cloned()
            .collect()
    }

    /// Fails if the task has reached a notice. All records that it has read must be written and committed.
    pub(super) fn stop_at_notice(&self) -> Result<(), ConnectError> {
        if !self.barriers.holds_partition() {
            return Ok(());
        }
        self.barriers
            .error(&self.consumer.positions(), unix_ms())
            .map_or(Ok(()), Err)
    }

    /// Decides whether the sink gets a truncate event, which the transformations have turned into `converted`.
    ///
    /// # Errors
    /// If the copy would keep its rows, and no notice stops the task: the event is from the source of another Connect cluster,
    /// or the sink would have followed it but for a transformation.
    pub(super) async fn admit_truncation(
        &mut self,
        event: &ConsumedRecord,
        converted: Result<Option<Record>, ConnectError>,
    ) -> Result<Option<Record>, ConnectError> {
        let topic = &event.topic;
        if !self.barriers.guards_copy() {
            if matches!(converted, Ok(None)) {
                self.warn(&format!(
                    "a transformation has dropped a truncate event of {topic}, so the table's earlier rows stay. Delete \
                     them, and restart the task"
                ));
            }
            return converted;
        }
        let partitions = Admin::new(self.cluster.clone())
            .topic(topic)
            .await?
            .partitions
            .len();
        if let Ok(Some(record)) = converted
            && is_change(&record.value).is_some()
            && self.barriers.follows_events(partitions)
        {
            return Ok(Some(record));
        }
        let stops_task = |notice: &StaleNotice| {
            notice.cause == TRUNCATE_EVENT
                && !self.barriers.follows_events(notice.offsets.len())
                && notice.end_of(event.partition) > Some(event.offset)
        };
        let entry = format!("{topic}@{}:{}", event.partition, event.offset);
        let is_first_record = partitions == 1 && event.offset == 0;
        if is_first_record
            || self.notices_of(topic).iter().any(stops_task)
            || self.barriers.is_accepted(topic, &entry)
        {
            return Ok(None);
        }
        Err(ConnectError::Refused(reason(topic, TRUNCATE_EVENT, &entry)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topic_warnings::MISSED_CHANGES;

    const TOPIC: Str = Str::from_static("t");

    fn notice(cause: &str, offsets: &[i64]) -> StaleNotice {
        StaleNotice {
            offsets: offsets.to_vec(),
            cause: cause.to_owned(),
            time_ms: offsets[0],
            ..StaleNotice::default()
        }
    }

    fn at(offsets: &[i64]) -> BTreeMap<TopicPartition, i64> {
        (0..)
            .zip(offsets)
            .map(|(number, offset)| ((TOPIC, number), *offset))
            .collect()
    }

    #[test]
    fn a_task_stops_at_the_first_notice_that_it_has_neither_passed_nor_accepted() {
        use TruncateHandling::{Applies, Stops};
        let notices = [
            notice(MISSED_CHANGES, &[3]),
            notice(TRUNCATE_EVENT, &[5]),
            notice(LOST_PARTITIONS, &[9]),
        ];
        for (handling, start, accepted, expected) in [
            (Stops, 0, "", Some(5)),
            (Stops, 5, "", Some(5)),
            (Stops, 6, "", Some(9)),
            (Stops, 5, "t@5", Some(9)),
            (Stops, 0, "t", None),
            (Stops, 10, "", None),
            (Applies, 0, "", Some(9)),
        ] {
            let barriers = Barriers {
                handling,
                accepted: vec![accepted.to_owned()],
                starts: at(&[start]),
                ..Barriers::default()
            };
            let next = barriers.next_notice(&TOPIC, notices.to_vec());
            assert_eq!(
                next.map(|notice| notice.time_ms),
                expected,
                "{handling:?} {start} {accepted}"
            );
        }
    }

    #[test]
    fn a_task_fails_once_all_partitions_have_reached_the_notice_and_no_event_has_come() {
        let barriers = Barriers {
            pending: [(TOPIC, notice(MISSED_CHANGES, &[3, 4]))].into(),
            ..Barriers::default()
        };
        assert!(barriers.error(&at(&[3, 2]), i64::MAX).is_none());
        assert!(barriers.error(&at(&[3, 4]), EVENT_WAIT_MS).is_none());
        let error = barriers.error(&at(&[3, 4]), i64::MAX).unwrap();
        assert!(error.to_string().contains("add t@3 to"), "{error}");
    }
}
