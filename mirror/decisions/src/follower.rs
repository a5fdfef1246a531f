//! [`CutFollower`]: takes cuts of the primary while records are copied, and stores those that are complete.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use klamm_client::Metadata;
use klamm_protocol::ErrorCode;
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::messages::backup::{BackupRequest, CUT, LostPartition};
use klamm_protocol::standby::{CutReport, CutReportTopic};

use crate::absent::{PARTITIONS_MAX, PartitionSet, carry_over};
use crate::access::{ClusterAccess, EARLIEST, LATEST, LinkError, fetch, list_offsets, request_report};
use crate::coordinator_logs::CoordinatorLogs;
use crate::groups::{await_markers, present_offsets};
use crate::journal::LinkJournal;
use crate::settings::{CopiedTopics, cluster_role, fence, topic_settings};
use crate::settling::{settle_ahead, settle_stored};
use crate::state::{AbsentTopics, Cut, CutTopic, LinkContext, LinkPhase};
use crate::tracker::CutTracker;

/// How often tiered mirrors are checked for a lack of space while cuts wait.
const AHEAD_INTERVAL_MS: i64 = 2_000;

/// How often a broker is asked whether it has taken the cut, and the pause in between.
const POLLS: (usize, u64) = (200, 5);

/// How many cuts are taken in a row while compaction of the coordinators' topics overtakes their reader.
const CUT_TRIES: usize = 4;

/// Kafka cannot be made read-only. A switch from it waits until no end has moved for this long.
const QUIET_MS: i64 = 5_000;

/// Checks that a standby can follow a topic with this many partitions.
///
/// # Errors
/// If it has too many.
pub fn check_partitions(topic: &str, partitions: usize) -> Result<(), LinkError> {
    match partitions > PARTITIONS_MAX {
        true => Err(LinkError::Failed(format!(
            "topic {topic} has {partitions} partitions, and a cut has no topic with more than {PARTITIONS_MAX}. `klamm standby create \
             --exclude-topic` leaves it out"
        ))),
        false => Ok(()),
    }
}

/// The cuts of one link, for as long as its phase stays the same. Its methods may run side by side.
#[derive(Default)]
pub(crate) struct CutFollower {
    /// The copy of the records reports its gaps here.
    pub tracker: RefCell<CutTracker>,
    logs: Cell<CoordinatorLogs>,
    has_fenced: Cell<bool>,
    /// For Kafka: the topics of the last cut, and since when their ends are the same.
    last_topics: RefCell<(BTreeMap<String, CutTopic>, i64)>,
    /// Whether the last cut has failed, or lacked a partition. Only then does a request list the optional ones, which may be many.
    expects_absence: Cell<bool>,
    /// When the mirrors were last settled up to the stored cut, and ahead of it.
    settled_ms: Cell<i64>,
    settled_ahead_ms: Cell<i64>,
    /// The offsets that the stored cut had for its absent topics when it was taken, until their mirrors are settled ahead.
    unsettled_absent: RefCell<BTreeMap<String, CutTopic>>,
    /// The topics whose copies make no progress.
    pub(crate) failing_topics: RefCell<BTreeSet<String>>,
    /// The last known end of the primary's topic of receipts.
    pub(crate) receipts_end: Cell<Option<i64>>,
}

impl CutFollower {
    /// A follower that goes on from the journal's cut. Its cuts wait at most `wait_ms` for a copy that fails.
    pub(crate) fn resuming(journal: &LinkJournal, wait_ms: i64) -> CutFollower {
        CutFollower {
            tracker: RefCell::new(CutTracker::resuming(&journal.state.notes.absent, wait_ms)),
            receipts_end: Cell::new(journal.state.notes.receipts_end),
            ..CutFollower::default()
        }
    }

    /// Takes a cut, which then waits for its records. `journal` is the one that this follower has begun with.
    ///
    /// # Errors
    /// If the primary does not respond, or one of its partitions does not serve.
    pub(crate) async fn take_cut(
        &self,
        primary: &impl ClusterAccess,
        journal: &LinkJournal,
        cx: &LinkContext,
    ) -> Result<(), LinkError> {
        let state = &journal.state;
        let is_switch = matches!(state.phase, LinkPhase::Switching { .. });
        if state.is_peer_klamm {
            cluster_role(primary, None).await?.check_linked(state)?;
        }
        if is_switch && state.is_peer_klamm && !self.has_fenced.get() {
            fence(primary, true, state).await?;
            self.has_fenced.set(true);
        }
        let mut cut = match state.is_peer_klamm {
            true => Cut::default(),
            // These offsets are read before the ends, so no group is ahead of the records that it has produced.
            false => present_offsets(primary).await?,
        };
        self.tracker.borrow_mut().begin();
        cut.at_ms = primary.now_ms();
        let unreported = if !state.is_peer_klamm {
            await_markers(primary).await?;
            self.read_ends(primary, &mut cut, cx).await?
        } else {
            self.read_whole_cut(primary, &mut cut, cx).await?
        };
        if !self.tracker.borrow().allows_absence() {
            (cut.topics.iter()).try_for_each(|(name, topic)| check_partitions(name, topic.ends.len()))?;
        }
        // A primary that someone else has made read-only may become writable again.
        cut.is_final &= is_switch;
        debug_assert!(
            (cut.topics.values())
                .all(|topic| topic.starts.len() == topic.ends.len() && topic.stable.len() == topic.ends.len()),
            "a cut has all three offsets of each partition"
        );
        if self.tracker.borrow_mut().add_without(cut, &unreported) {
            return Ok(());
        }
        let topics = Vec::from_iter(unreported.into_keys()).join(", ");
        Err(LinkError::Failed(format!(
            "cuts wait for partitions of these topics: {topics}"
        )))
    }

    /// Fills in a cut of Klamm, and returns the partitions that it lacks. A cut that compaction has overtaken is taken again at
    /// once: the coordinators' logs are read up to it, so the next one needs only the records of a moment.
    async fn read_whole_cut(
        &self,
        primary: &impl ClusterAccess,
        cut: &mut Cut,
        cx: &LinkContext,
    ) -> Result<PartitionSet, LinkError> {
        for _ in 0..CUT_TRIES {
            if let Some(unreported) = self.read_cut(primary, cut, cx).await? {
                return Ok(unreported);
            }
            self.tracker.borrow_mut().begin();
            *cut = Cut {
                at_ms: primary.now_ms(),
                ..Cut::default()
            };
        }
        Err(LinkError::Failed(
            "no cut is taken, as the primary compacts the coordinators' topics before the link has read them: raise \
             min.compaction.lag.ms of __consumer_offsets and __transaction_state"
                .to_owned(),
        ))
    }

    /// One try of that; `None` if the cut cannot be used.
    async fn read_cut(
        &self,
        primary: &impl ClusterAccess,
        cut: &mut Cut,
        cx: &LinkContext,
    ) -> Result<Option<PartitionSet>, LinkError> {
        let optional = match self.expects_absence.replace(true) {
            true => primary.metadata(None).await?,
            false => Arc::default(),
        };
        let report = request_cut(primary, optional_partitions(&optional)).await?;
        cut.is_consistent = true;
        cut.is_final = report.is_final;
        let mut unreported = PartitionSet::new();
        let mut lacks_any = false;
        let copied = CopiedTopics::without(&cx.local_topics);
        for topic in &report.topics {
            let known = (optional.topics.get(&topic.name)).filter(|known| known.id == topic.topic_id);
            let (offsets, lacking) = reported_offsets(topic, known.map_or(0, |known| known.partitions.len()));
            lacks_any |= !lacking.is_empty();
            if copied.contains(&topic.name) {
                cut.topics.insert(topic.name.to_string(), offsets);
                unreported.extend((!lacking.is_empty()).then(|| (topic.name.to_string(), lacking)));
            }
        }
        self.expects_absence.set(lacks_any);
        let mut logs = self.logs.take();
        logs.aim_at(&report.topics, cut.at_ms);
        let is_whole = read_logs(primary, &mut logs).await;
        // Without the settings, those logs are read again.
        let settings = (topic_settings(primary, &logs.topics_with_gaps()).await).unwrap_or_default();
        let retention_ms = |topic: &str| settings.get(topic).map_or(0, |one| one.delete_retention_ms);
        logs.review_gaps(retention_ms, primary.now_ms());
        logs.complete(cut);
        self.logs.set(logs);
        Ok(is_whole?.then_some(unreported))
    }

    /// Fills in the present ends of Kafka's logs. Returns the partitions without a leader.
    async fn read_ends(
        &self,
        primary: &impl ClusterAccess,
        cut: &mut Cut,
        cx: &LinkContext,
    ) -> Result<PartitionSet, LinkError> {
        let metadata = primary.metadata(None).await?;
        let copied = CopiedTopics::without(&cx.local_topics);
        let topics =
            (metadata.topics.iter()).filter(|(name, topic)| !topic.is_internal && copied.contains(name));
        let keys =
            topics.flat_map(|(name, topic)| topic.partitions.keys().map(|index| (name.clone(), *index)));
        let keys = Vec::from_iter(keys);
        let mut led = keys.clone();
        led.retain(|(topic, partition)| metadata.leader(topic, *partition).is_some());
        let starts = list_offsets(primary, &metadata, led.clone(), EARLIEST).await?;
        let ends = list_offsets(primary, &metadata, led, LATEST).await?;
        let mut unreported = PartitionSet::new();
        for key in keys {
            let topic = cut.topics.entry(key.0.to_string()).or_default();
            if !ends.contains_key(&key) {
                unreported
                    .entry(key.0.to_string())
                    .or_default()
                    .insert(topic.ends.len());
            }
            let end = ends.get(&key).copied().unwrap_or(0);
            topic.id = (metadata.topics.get(&key.0)).map_or_else(String::new, |topic| topic.id.to_string());
            topic.starts.push(starts.get(&key).copied().unwrap_or(0));
            topic.stable.push(end);
            topic.ends.push(end);
        }
        let mut last = self.last_topics.borrow_mut();
        let ends = |topics: &BTreeMap<String, CutTopic>| {
            Vec::from_iter(topics.values().map(|topic| topic.ends.clone()))
        };
        if last.1 == 0 || ends(&last.0) != ends(&cut.topics) {
            *last = (cut.topics.clone(), cut.at_ms);
        }
        cut.is_final = cut.at_ms - last.1 >= QUIET_MS;
        Ok(unreported)
    }

    /// Writes a complete cut to the journal. After the last one of a switch, that begins the failover.
    ///
    /// # Errors
    /// As for [`LinkJournal::write`].
    ///
    /// # Panics
    /// If the journal's phase copies no records. A failover would end its logs at one cut, and its transactions by another.
    pub(crate) async fn store_cut(
        &self,
        standby: &impl ClusterAccess,
        journal: &mut LinkJournal,
        mut cut: Cut,
    ) -> Result<(), LinkError> {
        assert!(
            journal.state.phase.copies(),
            "a cut is stored only while records are copied"
        );
        let mut state = journal.state.clone();
        let absent = std::mem::take(&mut self.tracker.borrow_mut().completed_without);
        let lacking = cut.topics.iter().filter(|(name, _)| absent.contains_key(*name));
        (self.unsettled_absent).replace(
            lacking
                .map(|(name, topic)| (name.clone(), topic.clone()))
                .collect(),
        );
        state.notes.receipts_end = self.receipts_end.get();
        state.notes.absent = carry_over(
            &mut cut,
            absent,
            &state.cut.clone().unwrap_or_default(),
            &state.notes.absent,
        );
        self.note_catching_up(&mut state.notes.absent);
        (state.deleted_topics).extend(state.cut.iter().flat_map(|before| before.topics.keys().cloned()));
        state.deleted_topics.retain(|name| !cut.topics.contains_key(name));
        if cut.is_final {
            state.phase = LinkPhase::Planning { keeps_all: false };
        }
        state.cut = Some(Arc::new(cut));
        journal.write(standby, state).await
    }

    fn note_catching_up(&self, absent: &mut AbsentTopics) {
        let (tracker, failing) = (self.tracker.borrow(), self.failing_topics.borrow());
        for (name, topic) in absent {
            topic.is_catching_up = !tracker.is_unavailable(name) && !failing.contains(name);
        }
    }

    /// Lets the mirrors be compacted and tiered up to the stored cut, at most once in `interval_ms`: each change is a record
    /// in the metadata. Tiered mirrors that would fill their disks go further.
    ///
    /// # Errors
    /// If the standby refuses the change.
    pub(crate) async fn settle(
        &self,
        standby: &impl ClusterAccess,
        journal: &LinkJournal,
        interval_ms: i64,
    ) -> Result<(), LinkError> {
        if !journal.state.phase.copies() {
            return Ok(());
        }
        let now_ms = standby.now_ms();
        let stored = journal.state.cut.as_ref();
        if let Some(cut) = stored.filter(|_| (now_ms - self.settled_ms.get()).abs() >= interval_ms) {
            self.settled_ms.set(now_ms);
            settle_stored(standby, &cut.topics).await?;
        }
        // No cut waits for an absent mirror, but a tiered one needs space to catch up too.
        let mut topics = self.unsettled_absent.take();
        topics.extend(self.awaited_topics(now_ms).unwrap_or_default());
        if !topics.is_empty() {
            let result = settle_ahead(standby, &topics, stored.is_some()).await;
            self.settled_ahead_ms.set(standby.now_ms());
            result?;
        }
        Ok(())
    }

    /// The topics of the next cut, if it is time to settle ahead. A standby that has lost its primary keeps the stored cut whole.
    fn awaited_topics(&self, now_ms: i64) -> Option<BTreeMap<String, CutTopic>> {
        let tracker = self.tracker.borrow();
        let oldest = tracker.oldest()?;
        let newest_ms = tracker.newest()?.at_ms;
        let is_due = newest_ms > oldest.at_ms.max(self.settled_ahead_ms.get())
            && now_ms - self.settled_ahead_ms.get() >= AHEAD_INTERVAL_MS;
        is_due.then(|| oldest.topics.clone())
    }
}

impl Cut {
    /// The first offset that a partition's mirror has to keep for this cut; -1 if the cut does not have the partition. The
    /// primary may have deleted more since, such as the records that a group has read after the cut.
    pub(crate) fn start_of(&self, (topic, partition): &TopicPartition) -> i64 {
        let start =
            (self.topics.get(&**topic)).and_then(|topic| topic.starts.get(usize::try_from(*partition).ok()?));
        start.copied().unwrap_or(-1)
    }
}

/// The partitions that a cut can do without: all but those of the coordinators.
fn optional_partitions(metadata: &Metadata) -> Vec<LostPartition> {
    let topics = (metadata.topics.iter()).filter(|(name, _)| !CoordinatorLogs::topics().contains(name));
    let partitions = topics.flat_map(|(_, topic)| {
        let topic_id = topic.id;
        (topic.partitions.keys()).map(move |&partition| LostPartition { topic_id, partition })
    });
    partitions.collect()
}

/// The ends that these partitions have now, if they have leaders. Those of Klamm are from a cut, in which no replaced leader has a part.
pub(crate) async fn present_ends(
    primary: &impl ClusterAccess,
    is_klamm: bool,
    mut keys: BTreeSet<TopicPartition>,
) -> Result<BTreeMap<TopicPartition, i64>, LinkError> {
    if keys.is_empty() {
        return Ok(BTreeMap::new());
    }
    let metadata = primary.metadata(None).await?;
    if !is_klamm {
        keys.retain(|(topic, partition)| metadata.leader(topic, *partition).is_some());
        return list_offsets(primary, &metadata, Vec::from_iter(keys), LATEST).await;
    }
    let report = request_cut(primary, optional_partitions(&metadata)).await?;
    let ends = report.topics.iter().flat_map(|topic| {
        (topic.partitions.iter()).map(|one| ((topic.name.clone(), one.partition), one.end))
    });
    Ok(ends.filter(|(key, _)| keys.contains(key)).collect())
}

/// Has a random broker take a cut.
async fn request_cut(
    primary: &impl ClusterAccess,
    optional: Vec<LostPartition>,
) -> Result<CutReport, LinkError> {
    let metadata = primary.metadata(Some(&CoordinatorLogs::topics())).await?;
    let random = primary.random();
    let broker = (metadata.brokers.keys()).nth(random as usize % metadata.brokers.len().max(1));
    let request = BackupRequest {
        step: CUT,
        number: random.cast_signed(),
        lost: optional,
    };
    let poll = async || request_report(primary, broker.copied(), &request, "taking a cut").await;
    for _ in 0..POLLS.0 {
        match poll().await {
            Err(error) if error.code() == Some(ErrorCode::REQUEST_TIMED_OUT) => primary.pause(POLLS.1).await,
            report => return report,
        }
    }
    poll().await
}

/// The offsets of a topic with at least `count` partitions, and the partitions that the report lacks. Their offsets are 0.
fn reported_offsets(topic: &CutReportTopic, count: usize) -> (CutTopic, BTreeSet<usize>) {
    let mut offsets = CutTopic {
        id: topic.topic_id.to_string(),
        ..CutTopic::default()
    };
    let mut unreported = BTreeSet::new();
    let mut reported = topic.partitions.iter().peekable();
    while offsets.ends.len() < count || reported.peek().is_some() {
        let index = offsets.ends.len();
        let found = reported.next_if(|one| index >= count || usize::try_from(one.partition) == Ok(index));
        unreported.extend(found.is_none().then_some(index));
        offsets.starts.push(found.map_or(0, |one| one.start));
        offsets.stable.push(found.map_or(0, |one| one.stable));
        offsets.ends.push(found.map_or(0, |one| one.end));
    }
    (offsets, unreported)
}

/// Reads the coordinators' logs up to the cut. Returns whether they had no gap.
async fn read_logs(primary: &impl ClusterAccess, logs: &mut CoordinatorLogs) -> Result<bool, LinkError> {
    let (mut is_whole, mut reads) = (true, logs.reads());
    if reads.is_empty() {
        return Ok(true);
    }
    let metadata = primary.metadata(Some(&CoordinatorLogs::topics())).await?;
    while !reads.is_empty() {
        for (key, batches) in fetch(primary, &metadata, reads.clone()).await? {
            is_whole &= logs.apply(&key, &batches).map_err(LinkError::Failed)?;
        }
        if std::mem::replace(&mut reads, logs.reads()) == reads {
            return Err(LinkError::Failed(
                "a coordinator's log ends before the cut".to_owned(),
            ));
        }
    }
    Ok(is_whole)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::listed;

    #[test]
    fn the_offsets_of_the_largest_topic_fit_into_a_setting() {
        assert_eq!(check_partitions("t", PARTITIONS_MAX), Ok(()));
        assert!(check_partitions("t", PARTITIONS_MAX + 1).is_err());
        assert!(i16::try_from(listed(&[i64::MAX; PARTITIONS_MAX]).len()).is_ok());
    }
}
