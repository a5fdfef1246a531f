//! [`CopyPlanner`]: decides which partitions each round copies, which ones are audited, and which mirrors have stopped. It
//! does no I/O. Times named `elapsed_ms` are from a clock that never goes back.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use klamm_client::Metadata;
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::{Str, Uuid};

use crate::access::LinkError;
use crate::audit::PartitionAudit;
use crate::copy_round::{CopyProblem, CopyRound};
use crate::partition_copy::{CopyStage, MirrorTopic, PartitionCopy};
use crate::progress::MirrorProgress;
use crate::state::Cut;

/// How long a partition that has made no progress is left out.
const BACKOFF_MS: u64 = 1_000;

/// After this long, a source that ends just before its mirror may have lost a record.
const SHORT_LOG_MS: u64 = 3_000;

/// How many of the topics that are behind a report names.
const REPORTED_TOPICS: usize = 10;

type Mirrors = BTreeMap<Str, MirrorTopic>;
type Copies = BTreeMap<TopicPartition, PartitionCopy>;

/// The copies of all partitions, and the problems that block some of them.
#[derive(Default)]
pub struct CopyPlanner {
    round: u64,
    copies: Copies,
    stalled: BTreeMap<TopicPartition, StalledPartition>,
    /// The mirrors that differ from their sources, by id. They are in no round.
    stopped: BTreeMap<Uuid, DifferingMirror>,
    /// In a standby, the cut whose records the mirrors keep.
    pub kept_cut: Option<Arc<Cut>>,
    /// In a standby, the last failover of the primary.
    pub source_generation: u64,
}

/// A mirror that differs from its source.
#[derive(Clone, Debug)]
pub struct DifferingMirror {
    pub(crate) name: Str,
    pub(crate) id: Uuid,
    /// The message for the user.
    pub(crate) message: String,
    /// Set if the only evidence is a log of the source that ends too soon.
    pub(crate) short_log: Option<ShortLog>,
}

/// A partition whose source ends before its mirror.
#[derive(Clone, Debug)]
pub(crate) struct ShortLog {
    pub key: TopicPartition,
    pub mirror_end: i64,
}

/// A partition that makes no progress.
struct StalledPartition {
    since_ms: u64,
    retry_ms: u64,
    /// The last round in which it has failed.
    round: u64,
    why: String,
}

impl CopyPlanner {
    /// Whether a partition is known.
    pub fn has_begun(&self) -> bool {
        !self.copies.is_empty()
    }

    /// Whether the mirrors have everything before these offsets, and nothing else.
    pub fn have_reached(&self, ends: &BTreeMap<TopicPartition, i64>) -> bool {
        ends.iter().all(|(key, end)| {
            let copy = self.copies.get(key);
            copy.is_some_and(|copy| copy.is_caught_up() && copy.end >= *end)
        })
    }

    /// The partitions whose sources had an open transaction at the last Fetch.
    pub fn with_open_transactions(&self) -> impl Iterator<Item = &TopicPartition> {
        let copies = self.copies.iter();
        let open = copies.filter(|(_, copy)| (0..copy.end).contains(&copy.stable_end()));
        open.map(|(key, _)| key)
    }

    /// The messages about those of the mirrors that differ from their sources.
    pub fn differences(&self, mirrors: &Mirrors) -> Vec<String> {
        let differing = self.differing_mirrors(mirrors).into_iter();
        differing.map(|mirror| mirror.message).collect()
    }

    /// Those of the mirrors that differ from their sources.
    pub fn differing_mirrors(&self, mirrors: &Mirrors) -> Vec<DifferingMirror> {
        let stopped = self.stopped.values();
        let present = stopped.filter(|one| mirrors.get(&one.name).is_some_and(|mirror| mirror.id == one.id));
        present.cloned().collect()
    }

    /// Stops the copy of a mirror that the caller has found to differ from its source.
    pub fn stop_mirror(&mut self, name: &Str, id: Uuid, how: &str) {
        self.stop(name, id, how, None);
    }

    /// Forgets the copies of the mirror with this id, and its difference.
    pub fn forget_mirror(&mut self, id: Uuid) {
        self.stopped.remove(&id);
        self.copies.retain(|_, copy| copy.mirror.id != id);
    }

    /// The topics with a partition that has made no progress since before this time.
    pub fn topics_stalled_before(&self, elapsed_ms: u64) -> BTreeSet<String> {
        let lasting = self
            .stalled
            .iter()
            .filter(|(_, stall)| stall.since_ms < elapsed_ms);
        lasting.map(|((topic, _), _)| topic.to_string()).collect()
    }

    /// The errors of partitions that have made no progress since before this time.
    pub fn errors_before(&self, elapsed_ms: u64) -> impl Iterator<Item = String> {
        let lasting = self
            .stalled
            .values()
            .filter(move |stall| stall.since_ms < elapsed_ms);
        lasting.map(|stall| stall.why.clone())
    }

    /// When each partition of a compacted mirror was last complete. That spares the next process an audit.
    pub fn complete_times(&self) -> BTreeMap<Uuid, BTreeMap<i32, i64>> {
        let mut times = BTreeMap::<Uuid, BTreeMap<i32, i64>>::new();
        for (key, copy) in self.copies.iter().filter(|(_, copy)| copy.mirror.is_compacted) {
            let of_topic = times.entry(copy.mirror.id).or_default();
            let complete_ms = copy
                .complete_ms()
                .filter(|_| !self.stopped.contains_key(&copy.mirror.id));
            of_topic.extend(complete_ms.map(|ms| (key.1, ms)));
        }
        times
    }

    /// The copies of the partitions that these mirrors have now.
    fn copies_of<'a>(
        &'a self,
        mirrors: &'a Mirrors,
    ) -> impl Iterator<Item = (&'a TopicPartition, &'a PartitionCopy)> {
        let copies = self.copies.iter();
        copies.filter(|(key, copy)| {
            mirrors
                .get(&key.0)
                .is_some_and(|mirror| mirror.id == copy.mirror.id)
        })
    }

    /// Whether each of these mirrors has had all records of its source at some time.
    pub fn are_current(&self, mirrors: &Mirrors) -> bool {
        let mut copies = self.copies_of(mirrors);
        (mirrors.is_empty() || self.has_begun())
            && copies.all(|(_, copy)| copy.caught_up_ms > 0 && copy.verified_end().is_some())
    }

    /// The partitions that have had a gap since the last call, each with its first offset.
    pub fn take_gaps(&mut self) -> impl Iterator<Item = (TopicPartition, i64)> {
        let copies = self.copies.iter_mut();
        copies.filter_map(|(key, copy)| copy.gap_at.take().map(|offset| (key.clone(), offset)))
    }

    /// The end of a partition's mirror, if it is known to equal the topic with this id up to there.
    pub fn verified_end(&self, mirrors: &Mirrors, key: &TopicPartition, source_id: &str) -> Option<i64> {
        let (mirror, copy) = mirrors.get(&key.0).zip(self.copies.get(key))?;
        let is_same = mirror.id == copy.mirror.id && source_id.parse().ok() == Some(mirror.source_id);
        copy.verified_end()
            .filter(|_| is_same && !self.stopped.contains_key(&mirror.id))
    }

    /// Updates the lag. `refreshed_ms` is when the other cluster has last listed its topics.
    pub fn report(&self, mirrors: &Mirrors, refreshed_ms: i64, progress: &mut MirrorProgress) {
        let (mut lags, mut caught_up_ms) = (BTreeMap::<&Str, i64>::new(), None::<i64>);
        for (key, copy) in self.copies_of(mirrors) {
            progress.contact_ms = progress.contact_ms.max(copy.contact_ms);
            caught_up_ms = Some(caught_up_ms.map_or(copy.caught_up_ms, |ms| ms.min(copy.caught_up_ms)));
            if let Some(lag) = copy.lag {
                *lags.entry(&key.0).or_default() += lag;
            }
        }
        progress.contact_ms = progress.contact_ms.max(refreshed_ms);
        progress.caught_up_ms = progress.caught_up_ms.max(caught_up_ms.unwrap_or(refreshed_ms));
        if !lags.is_empty() {
            progress.lag_records = lags.values().sum();
            let mut behind = Vec::from_iter(lags.into_iter().filter(|(_, lag)| *lag > 0));
            behind.sort_by_key(|(_, lag)| -*lag);
            let named = behind.iter().take(REPORTED_TOPICS);
            progress.topics = named.map(|(topic, lag)| (topic.to_string(), *lag)).collect();
        }
    }

    /// Whether each of these mirrors had all records of its source in the last round.
    pub fn have_caught_up(&self, mirrors: &Mirrors) -> bool {
        let mut copies = self.copies.iter().filter(|(key, _)| mirrors.contains_key(&key.0));
        !mirrors.is_empty()
            && self.stalled.is_empty()
            && copies.all(|(_, copy)| copy.is_caught_up() && !self.stopped.contains_key(&copy.mirror.id))
    }

    /// The next round with each leader in the source's `metadata`. `stored_times` returns what an earlier process has kept of
    /// [`CopyPlanner::complete_times`] for a mirror.
    pub fn plan_rounds(
        &mut self,
        mirrors: &Mirrors,
        metadata: &Metadata,
        stored_times: impl Fn(Uuid) -> BTreeMap<i32, i64>,
        unix_ms: i64,
        elapsed_ms: u64,
    ) -> BTreeMap<i32, CopyRound> {
        self.round += 1;
        self.stalled.retain(|(topic, _), _| mirrors.contains_key(topic));
        let mut by_leader = BTreeMap::<i32, Copies>::new();
        for (name, mirror) in mirrors
            .iter()
            .filter(|(_, mirror)| !self.stopped.contains_key(&mirror.id))
        {
            let mut stored = None::<BTreeMap<i32, i64>>;
            let topic = metadata.topics.get(name);
            for (partition, known) in topic.into_iter().flat_map(|topic| &topic.partitions) {
                let key = (name.clone(), *partition);
                let mut new = || {
                    let stored = stored.get_or_insert_with(|| stored_times(mirror.id));
                    PartitionCopy::new(*mirror, stored.get(partition).copied(), unix_ms)
                };
                let copy = self.copies.entry(key.clone()).or_insert_with(&mut new);
                if copy.mirror.id != mirror.id {
                    *copy = new();
                }
                copy.mirror = *mirror;
                // Outside a standby, the bound is above every offset: the mirror deletes all that its source deletes.
                copy.kept_from = self.kept_cut.as_ref().map_or(i64::MAX, |cut| cut.start_of(&key));
                let waits = self
                    .stalled
                    .get(&key)
                    .is_some_and(|stall| stall.retry_ms > elapsed_ms);
                if !waits && !matches!(copy.stage, CopyStage::NeedsAudit | CopyStage::Auditing) {
                    by_leader
                        .entry(known.leader)
                        .or_default()
                        .insert(key, copy.clone());
                }
            }
        }
        for key in by_leader.remove(&-1).unwrap_or_default().into_keys() {
            let why = format!("partition {}-{} has no leader in the other cluster", key.0, key.1);
            self.stall(key, why, elapsed_ms);
        }
        let round = |(leader, copies)| (leader, CopyRound::new(self.round, self.source_generation, copies));
        by_leader.into_iter().map(round).collect()
    }

    /// Takes the results of a round.
    pub fn finish_round(&mut self, mut round: CopyRound, elapsed_ms: u64) {
        for (key, copy) in round.copies {
            let short_log = round.ahead.get(&key).map(|&mirror_end| ShortLog {
                key: key.clone(),
                mirror_end,
            });
            let is_lasting =
                (self.stalled.get(&key)).is_some_and(|stall| stall.since_ms + SHORT_LOG_MS <= elapsed_ms);
            match round.problems.remove(&key) {
                // Only a link can confirm that with a cut.
                Some(CopyProblem::Stalled(why))
                    if short_log.is_some() && is_lasting && self.kept_cut.is_some() =>
                {
                    self.stop(&key.0, copy.mirror.id, &why, short_log);
                }
                Some(CopyProblem::Stalled(why)) => self.stall(key.clone(), why, elapsed_ms),
                Some(CopyProblem::Differs(how)) => self.stop(&key.0, copy.mirror.id, &how, short_log),
                // An audit that fails again and again is one lasting problem.
                None if copy.stage == CopyStage::NeedsAudit => {}
                None => drop(self.stalled.remove(&key)),
            }
            self.copies.insert(key, copy);
        }
    }

    fn stall(&mut self, key: TopicPartition, why: String, elapsed_ms: u64) {
        let stall = StalledPartition {
            since_ms: self.stalled.get(&key).map_or(elapsed_ms, |stall| stall.since_ms),
            retry_ms: elapsed_ms + BACKOFF_MS,
            round: self.round,
            why,
        };
        self.stalled.insert(key, stall);
    }

    fn stop(&mut self, name: &Str, id: Uuid, how: &str, short_log: Option<ShortLog>) {
        self.stalled.retain(|(topic, _), _| topic != name);
        let message = match self.kept_cut {
            Some(_) => format!("the mirror of topic {name} differs, and has to be copied again: {how}"),
            None => format!(
                "topic {name} is no longer copied, as its mirror differs: {how}. Save what you need of the mirror. Then `klamm \
                 topic delete {name} --execute` has it copied again, or `klamm mirror --switch --topic {name}` opens it as it is"
            ),
        };
        self.stopped.entry(id).or_insert(DifferingMirror {
            name: name.clone(),
            id,
            message,
            short_log,
        });
    }

    /// Begins an audit that is due. Its partition is in no round until [`CopyPlanner::finish_audit`].
    pub fn next_audit(&mut self) -> Option<PartitionAudit> {
        let (key, copy) = self.copies.iter_mut().find(|(_, copy)| {
            copy.stage == CopyStage::NeedsAudit && !self.stopped.contains_key(&copy.mirror.id)
        })?;
        copy.stage = CopyStage::Auditing;
        Some(PartitionAudit {
            key: key.clone(),
            mirror_id: copy.mirror.id,
            stable_end: copy.stable_end(),
            mirror_end: copy.end,
            is_at_end: copy.is_at_end(),
            awaited_marker: copy.awaited_marker,
            missed_marker: OnceLock::new(),
        })
    }

    /// Takes the result of an audit.
    pub fn finish_audit(
        &mut self,
        audit: PartitionAudit,
        result: Result<Option<String>, LinkError>,
        elapsed_ms: u64,
    ) {
        let PartitionAudit {
            key,
            mirror_id,
            missed_marker,
            ..
        } = audit;
        let Some(copy) = self
            .copies
            .get_mut(&key)
            .filter(|copy| copy.mirror.id == mirror_id && copy.stage == CopyStage::Auditing)
        else {
            return;
        };
        match result {
            Ok(None) => {
                copy.on_audited();
                self.stalled.remove(&key);
            }
            Ok(Some(how)) => self.stop(&key.0, mirror_id, &how, None),
            Err(error) => {
                copy.reset();
                copy.awaited_marker = missed_marker.into_inner().or(copy.awaited_marker);
                let why = format!("{}-{} cannot be compared with its source: {error}", key.0, key.1);
                self.stall(key, why, elapsed_ms);
            }
        }
    }

    /// How many mirrors were found to differ from their sources.
    pub fn stopped_count(&self) -> usize {
        self.stopped.len()
    }

    /// The topics that have stalled in the last round. Their leaders may be other brokers now.
    pub fn stalled_topics(&self) -> Vec<Str> {
        let stalled = self.stalled.iter().filter(|(_, stall)| stall.round == self.round);
        Vec::from_iter(BTreeSet::from_iter(stalled.map(|((topic, _), _)| topic.clone())))
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use klamm_client::consumer::ConsumedRecord;

    use super::*;
    use crate::audit::{AuditAccess, AuditedKeys, AuditedLog};

    const KEY: TopicPartition = (Str::from_static("t"), 0);

    /// A mirror that has copied all that a Fetch returns of its source, whose transactions have all ended.
    #[derive(Clone, Copy)]
    struct CopiedLogs {
        high_watermark: i64,
        /// How far the offsets in the Fetch's response are behind its records. Kafka reads the offsets first.
        reported_lag: i64,
        /// Where the mirror has an open transaction.
        open_at: Option<i64>,
        /// Whether only the mirror shows a value of some key.
        has_extra_key: bool,
        /// The source's response to ListOffsets; `None` while its leader is catching up.
        latest: Option<i64>,
    }

    /// The source has restarted, and its high watermark is between the record at offset 7 and its marker.
    const RESTARTED: CopiedLogs = CopiedLogs {
        high_watermark: 8,
        reported_lag: 0,
        open_at: Some(7),
        has_extra_key: false,
        latest: None,
    };

    impl AuditAccess for CopiedLogs {
        async fn read_committed(
            &self,
            log: AuditedLog,
            _: &TopicPartition,
            keys: &mut AuditedKeys,
        ) -> Result<i64, LinkError> {
            if log == AuditedLog::Source {
                return Ok(self.high_watermark);
            }
            if self.has_extra_key {
                keys.add_record(&ConsumedRecord {
                    topic: "t".into(),
                    partition: 0,
                    offset: 0,
                    timestamp_ms: 0,
                    key: Some("key".into()),
                    value: Some("value".into()),
                    headers: Vec::new(),
                });
            }
            Ok(self.open_at.unwrap_or(self.high_watermark))
        }

        async fn log_start(&self, _: AuditedLog, _: &TopicPartition) -> Result<i64, LinkError> {
            Ok(0)
        }

        async fn source_end(&self, _: &TopicPartition) -> Result<Option<i64>, LinkError> {
            let refusal = LinkError::Failed("the leader is catching up".to_owned());
            self.latest.map(Some).ok_or(refusal)
        }
    }

    #[derive(Debug, PartialEq)]
    enum AuditOutcome {
        Same,
        Undecided,
        Differs,
    }

    /// A planner with a compacted mirror that needs an audit once it has caught up.
    fn suspecting_planner() -> CopyPlanner {
        let mirror = MirrorTopic {
            is_compacted: true,
            ..MirrorTopic::default()
        };
        let mut planner = CopyPlanner::default();
        planner.copies.insert(KEY, PartitionCopy::new(mirror, None, 0));
        planner
    }

    fn run_audit(planner: &mut CopyPlanner, logs: CopiedLogs) {
        let audit = planner.next_audit().unwrap();
        let polled = pin!(audit.find_difference(&logs, 7)).poll(&mut Context::from_waker(Waker::noop()));
        let Poll::Ready(result) = polled else {
            panic!("the logs respond at once");
        };
        planner.finish_audit(audit, result, 0);
    }

    /// Copies and audits a compacted mirror once for each state of the logs.
    fn audit_each<const N: usize>(states: [CopiedLogs; N]) -> [AuditOutcome; N] {
        let mut planner = suspecting_planner();
        states.map(|logs| {
            let copy = planner.copies.get_mut(&KEY).unwrap();
            copy.end = logs.high_watermark;
            let reported = logs.high_watermark - logs.reported_lag;
            copy.on_copied(reported, reported, 0);
            run_audit(&mut planner, logs);
            match planner.copies[&KEY].verified_end() {
                _ if planner.stopped_count() > 0 => AuditOutcome::Differs,
                Some(_) => AuditOutcome::Same,
                None => AuditOutcome::Undecided,
            }
        })
    }

    /// The logs at a high watermark, while the source's latest offset is 10.
    fn copied_to(high_watermark: i64, open_at: Option<i64>) -> CopiedLogs {
        CopiedLogs {
            high_watermark,
            reported_lag: 0,
            open_at,
            has_extra_key: false,
            latest: Some(10),
        }
    }

    #[test]
    fn a_marker_beyond_the_high_watermark_of_a_restarted_source_is_no_difference() {
        use AuditOutcome::{Same, Undecided};
        let behind = copied_to(8, Some(7));
        assert_eq!(
            audit_each([RESTARTED, RESTARTED, behind, behind, copied_to(10, None)]),
            [Undecided, Undecided, Undecided, Undecided, Same]
        );
    }

    #[test]
    fn a_marker_is_gone_once_the_copy_has_passed_its_offset_even_if_the_source_keeps_growing() {
        use AuditOutcome::{Differs, Undecided};
        let idle = copied_to(10, Some(7));
        assert_eq!(audit_each([idle, idle]), [Undecided, Differs]);
        let grown = CopiedLogs {
            latest: Some(99),
            ..copied_to(12, Some(7))
        };
        assert_eq!(audit_each([copied_to(8, Some(7)), grown]), [Undecided, Differs]);
        assert_eq!(audit_each([idle, copied_to(10, Some(9))]), [Undecided, Undecided]);
    }

    #[test]
    fn a_missed_marker_is_still_awaited_after_a_fetch_whose_offsets_are_behind_its_records() {
        use AuditOutcome::{Differs, Undecided};
        let busy = CopiedLogs {
            reported_lag: 1,
            ..copied_to(12, Some(7))
        };
        assert_eq!(
            audit_each([copied_to(10, Some(7)), busy, copied_to(12, Some(7))]),
            [Undecided, Undecided, Differs]
        );
    }

    #[test]
    fn the_copy_goes_on_to_an_awaited_marker_if_the_source_has_compacted_the_last_batch_away() {
        let mut planner = suspecting_planner();
        let copy = planner.copies.get_mut(&KEY).unwrap();
        copy.end = 8;
        copy.on_copied(8, 8, 0);
        run_audit(&mut planner, copied_to(8, Some(7)));
        let copy = planner.copies.get_mut(&KEY).unwrap();
        assert_eq!(copy.stage, CopyStage::Probing);
        // The next round finds no batch to compare, and has not fetched yet.
        copy.end = 8;
        copy.stage = CopyStage::NeedsAudit;
        run_audit(&mut planner, copied_to(8, Some(7)));
        assert_eq!(planner.copies[&KEY].stage, CopyStage::Copying);
        assert_eq!(planner.copies[&KEY].verified_end(), None);
    }

    #[test]
    fn a_key_is_missing_only_in_a_source_that_shows_its_whole_log() {
        let with_latest = |latest| CopiedLogs {
            has_extra_key: true,
            latest,
            ..copied_to(8, None)
        };
        assert_eq!(
            audit_each([with_latest(None), with_latest(Some(8))]),
            [AuditOutcome::Undecided, AuditOutcome::Differs]
        );
    }
}
