//! [`CutFollower`]: takes cuts of the primary while records are copied, and stores those that are complete.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_protocol::ids::TopicPartition;
use klamm_protocol::messages::backup::CUT;
use klamm_protocol::standby::{CutReport, SETTLED};
use klamm_protocol::{ErrorCode, Str};

use crate::access::{ClusterAccess, EARLIEST, LATEST, LinkError, backup_step, fetch, list_offsets};
use crate::coordinator_logs::CoordinatorLogs;
use crate::groups::{await_markers, present_offsets};
use crate::journal::{Journal, LinkJournal};
use crate::settings::{alter_topics, cluster_role, fence, is_copied, listed, topic_settings};
use crate::state::{Cut, CutTopic, LinkContext, LinkPhase};
use crate::tracker::CutTracker;

/// The offsets of a topic's partitions have to fit into the value of a setting.
const PARTITIONS_MAX: usize = 1_600;

/// How often a broker is asked whether it has taken the cut, and the pause in between.
const POLLS: (usize, u64) = (200, 5);

/// Kafka cannot be made read-only. A switch from it waits until no end has moved for this long.
const QUIET_MS: i64 = 5_000;

/// Checks that a standby can follow a topic with this many partitions.
///
/// # Errors
/// If it has too many.
pub fn check_partitions(topic: &str, partitions: usize) -> Result<(), LinkError> {
    match partitions > PARTITIONS_MAX {
        true => Err(LinkError::Failed(format!(
            "topic {topic} has {partitions} partitions. A standby copies all topics, and takes no cut while one has more than \
             {PARTITIONS_MAX}"
        ))),
        false => Ok(()),
    }
}

/// The cuts of one link, for as long as its phase stays the same. Its methods may run side by side.
#[derive(Default)]
pub struct CutFollower {
    /// The copy of the records reports its gaps here.
    pub tracker: RefCell<CutTracker>,
    logs: Cell<CoordinatorLogs>,
    has_fenced: Cell<bool>,
    /// For Kafka: the topics of the last cut, and since when their ends are the same.
    last_topics: RefCell<(BTreeMap<String, CutTopic>, i64)>,
    /// The offsets up to which each mirror may be compacted and tiered, and when they were last raised.
    settled: RefCell<BTreeMap<String, Vec<i64>>>,
    settled_ms: Cell<i64>,
}

impl CutFollower {
    /// Takes a cut, which then waits for its records. `journal` is the one that this follower has begun with.
    ///
    /// # Errors
    /// If the primary does not respond, or one of its partitions does not serve.
    pub async fn take_cut(
        &self,
        primary: &impl ClusterAccess,
        journal: &Journal,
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
        // These offsets are read before the ends, so no group is ahead of the records that it has produced.
        let mut cut = present_offsets(primary, state.is_peer_klamm).await?;
        self.tracker.borrow_mut().begin();
        cut.at_ms = primary.now_ms();
        if !state.is_peer_klamm {
            await_markers(primary).await?;
            self.read_ends(primary, &mut cut, cx).await?;
        } else if !self.read_cut(primary, &mut cut, cx).await? {
            return Ok(());
        }
        (cut.topics.iter()).try_for_each(|(name, topic)| check_partitions(name, topic.ends.len()))?;
        // A primary that someone else has made read-only may become writable again.
        cut.is_final &= is_switch;
        debug_assert!(
            (cut.topics.values())
                .all(|topic| topic.starts.len() == topic.ends.len() && topic.stable.len() == topic.ends.len()),
            "a cut has all three offsets of each partition"
        );
        self.tracker.borrow_mut().add(cut);
        Ok(())
    }

    /// Fills in a cut of Klamm. Returns whether it can be used.
    async fn read_cut(
        &self,
        primary: &impl ClusterAccess,
        cut: &mut Cut,
        cx: &LinkContext,
    ) -> Result<bool, LinkError> {
        let metadata = primary.metadata(Some(&CoordinatorLogs::topics())).await?;
        let random = primary.random();
        let broker = metadata
            .brokers
            .keys()
            .nth(random as usize % metadata.brokers.len().max(1));
        let request = async || {
            backup_step::<CutReport>(
                primary,
                broker.copied(),
                (CUT, random.cast_signed()),
                "taking a cut",
            )
            .await
        };
        let mut report = request().await;
        for _ in 0..POLLS.0 {
            if report.as_ref().err().and_then(LinkError::code) != Some(ErrorCode::REQUEST_TIMED_OUT) {
                break;
            }
            primary.pause(POLLS.1).await;
            report = request().await;
        }
        let report = report?;
        (cut.is_consistent, cut.is_final) = (true, report.is_final);
        for topic in (report.topics.iter()).filter(|topic| is_copied(&topic.name, &cx.local_topics)) {
            let partitions = || topic.partitions.iter();
            let offsets = CutTopic {
                id: topic.topic_id.to_string(),
                starts: partitions().map(|one| one.start).collect(),
                stable: partitions().map(|one| one.stable).collect(),
                ends: partitions().map(|one| one.end).collect(),
            };
            cut.topics.insert(topic.name.to_string(), offsets);
        }
        let mut logs = self.logs.take();
        logs.aim_at(&report.topics);
        let is_whole = read_logs(primary, &mut logs).await;
        logs.complete(cut);
        self.logs.set(logs);
        is_whole
    }

    /// Fills in the present ends of Kafka's logs.
    async fn read_ends(
        &self,
        primary: &impl ClusterAccess,
        cut: &mut Cut,
        cx: &LinkContext,
    ) -> Result<(), LinkError> {
        let metadata = primary.metadata(None).await?;
        let topics = metadata.topics.iter();
        let topics = topics.filter(|(name, topic)| !topic.is_internal && is_copied(name, &cx.local_topics));
        let keys =
            topics.flat_map(|(name, topic)| topic.partitions.keys().map(|index| (name.clone(), *index)));
        let keys = Vec::from_iter(keys);
        let starts = list_offsets(primary, &metadata, keys.clone(), EARLIEST).await?;
        for (key, end) in list_offsets(primary, &metadata, keys, LATEST).await? {
            let topic = cut.topics.entry(key.0.to_string()).or_default();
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
        Ok(())
    }

    /// Writes a complete cut to the journal. After the last one of a switch, that begins the failover.
    ///
    /// # Errors
    /// As for [`Journal::write`].
    ///
    /// # Panics
    /// If the journal's phase copies no records. A failover would end its logs at one cut, and its transactions by another.
    pub(crate) async fn store_cut(
        &self,
        standby: &impl ClusterAccess,
        journal: &mut LinkJournal,
        cut: Cut,
    ) -> Result<(), LinkError> {
        assert!(
            journal.state.phase.copies(),
            "a cut is stored only while records are copied"
        );
        let mut state = journal.state.clone();
        (state.deleted_topics).extend(state.cut.iter().flat_map(|before| before.topics.keys().cloned()));
        state.deleted_topics.retain(|name| !cut.topics.contains_key(name));
        if cut.is_final {
            state.phase = LinkPhase::Planning { keeps_all: false };
        }
        state.cut = Some(Arc::new(cut));
        journal.write(standby, state).await
    }

    /// Lets the mirrors be compacted and tiered up to the stored cut, at most once in `interval_ms`: each change is a record
    /// in the metadata.
    ///
    /// The bound is the last stable offset. A transaction that is open there may commit in the primary, and be aborted by
    /// the failover.
    ///
    /// # Errors
    /// If the standby refuses the change.
    pub async fn settle(
        &self,
        standby: &impl ClusterAccess,
        journal: &Journal,
        interval_ms: i64,
    ) -> Result<(), LinkError> {
        let now_ms = standby.now_ms();
        let is_due = (now_ms - self.settled_ms.get()).abs() >= interval_ms && journal.state.phase.copies();
        let Some(cut) = journal.state.cut.as_ref().filter(|_| is_due) else {
            return Ok(());
        };
        self.settled_ms.set(now_ms);
        let moved = (cut.topics.iter())
            .filter(|(name, topic)| self.settled.borrow().get(*name) != Some(&topic.stable));
        let moved = Vec::from_iter(moved.map(|(name, _)| Str::from(&**name)));
        let mut settings = topic_settings(standby, &moved).await?;
        settings
            .retain(|name, topic| (topic.is_compacted || topic.is_tiered) && cut.topics.contains_key(name));
        let change = |name: &String| {
            (
                name.clone(),
                vec![(SETTLED, Some(listed(&cut.topics[name].stable)))],
            )
        };
        if let Some((_, error)) = alter_topics(standby, &Vec::from_iter(settings.keys().map(change)))
            .await?
            .pop()
        {
            return Err(error);
        }
        let mut settled = self.settled.borrow_mut();
        settled.retain(|name, _| cut.topics.contains_key(name));
        settled.extend(
            settings
                .into_keys()
                .map(|name| (name.clone(), cut.topics[&name].stable.clone())),
        );
        Ok(())
    }
}

impl Cut {
    /// The first offset that a partition's mirror has to keep for this cut; -1 if the cut does not have the partition. The
    /// primary may have deleted more since, such as the records that a group has read after the cut.
    pub fn start_of(&self, (topic, partition): &TopicPartition) -> i64 {
        let start =
            (self.topics.get(&**topic)).and_then(|topic| topic.starts.get(usize::try_from(*partition).ok()?));
        start.copied().unwrap_or(-1)
    }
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

    #[test]
    fn the_offsets_of_the_largest_topic_fit_into_a_setting() {
        assert_eq!(check_partitions("t", PARTITIONS_MAX), Ok(()));
        assert!(check_partitions("t", PARTITIONS_MAX + 1).is_err());
        assert!(i16::try_from(listed(&[i64::MAX; PARTITIONS_MAX]).len()).is_ok());
    }
}
