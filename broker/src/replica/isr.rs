//! Keeps the ISRs of the partitions that this broker leads: the controller adds and removes followers at the leader's
//! request. A leader that cannot serve a partition removes itself, and another replica takes over.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};

use klamm_consensus::{ControllerRequest, ControllerResponse, IsrChange};
use klamm_protocol::ErrorCode;
use klamm_protocol::ids::BrokerId;
use klamm_storage::LogKey;

use crate::base::ids::Waiter;
use crate::base::work_budget::BackgroundTask;
use crate::context::Context;
use crate::metadata::refusal;
use crate::replica::followers::{FollowerPosition, with_view};
use crate::replica::maintenance::Sweep;
use crate::replica::{HostedPartition, OfflineReason, Partition, ReplicaShard, Replicas};
use crate::shard_report::ReplicaEvent;

/// Most partitions in one request.
const REQUEST_PARTITIONS_MAX: usize = 1_000;
const TIMEOUT_MS: u64 = 5_000;
/// The pause after an error or a refusal.
const RETRY_MS: u64 = 50;
/// Sent as the broker epoch of a replica whose epoch the leader does not know.
const ANY_EPOCH: i64 = -1;

/// The state of the AlterPartition requests to the controller.
#[derive(Default)]
pub(super) struct IsrUpdates {
    /// Partitions that this broker leads and others follow.
    led: BTreeSet<LogKey>,
    /// Partitions whose ISR should change.
    dirty: BTreeSet<LogKey>,
    /// Partitions in the request that is in flight.
    in_flight: Vec<LogKey>,
    /// No request is sent before this time.
    retry_ms: u64,
    /// The periodic search for lagging followers.
    check: Sweep,
    /// Changes that the controller has refused since the start. A request that has failed as a whole does not count.
    failures: u64,
}

impl IsrUpdates {
    /// Records whether this broker leads a partition that has followers.
    pub(crate) fn leads(&mut self, key: LogKey, has_followers: bool) {
        if has_followers {
            self.led.insert(key);
        } else {
            self.led.remove(&key);
            self.dirty.remove(&key);
        }
    }

    /// The partitions that this broker leads and others follow.
    pub(crate) fn led(&self) -> impl Iterator<Item = &LogKey> {
        self.led.iter()
    }

    /// Marks a partition whose ISR may have to change.
    pub(crate) fn check(&mut self, key: LogKey) {
        self.dirty.insert(key);
    }

    /// Marks a partition that is out of service. If this broker leads it, it requests an ISR without itself.
    pub(crate) fn resign(&mut self, key: LogKey) {
        self.leads(key, false);
        self.dirty.insert(key);
    }

    /// Schedules a check of all partitions that this broker leads. Called when a broker's disk becomes full, or has
    /// space again.
    pub(crate) fn check_soon(&mut self, now_ms: u64) {
        (self.check.at_ms, self.check.cursor) = (now_ms, None);
    }

    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        let check_ms = (!self.led.is_empty()).then_some(self.check.at_ms);
        let asks = !self.dirty.is_empty() && self.in_flight.is_empty();
        check_ms.into_iter().chain(asks.then_some(self.retry_ms)).min()
    }
}

impl ReplicaShard {
    /// Records a follower's fetch.
    pub(crate) fn update_follower(
        &mut self,
        cx: &mut Context,
        key: LogKey,
        id: BrokerId,
        position: FollowerPosition,
    ) {
        let Some(HostedPartition::Online(partition)) = self.partitions.get_mut(&key) else {
            return;
        };
        let (written, now_ms) = (partition.fetchable_end(), cx.now.elapsed_ms);
        if !partition.leads() || !partition.followers.fetched(id, position, written, now_ms) {
            return;
        }
        self.advance(cx, key);
        let own = (cx.broker(), cx.broker_epoch);
        let is_wrong =
            |partition: &Partition| with_view(cx, |view| partition.desired_isr(own, view)).is_some();
        if self.partitions.online(&key).is_ok_and(is_wrong) {
            cx.emit(ReplicaEvent::WrongIsr(key));
        }
    }
}

impl Replicas {
    /// Checks a partition after a change to its replicas: its high watermark may advance, and its ISR may have to
    /// change.
    pub(super) fn review_replicas(&mut self, cx: &mut Context, key: LogKey) {
        self.shard_of_mut(&key).advance(cx, key);
        if let Some(HostedPartition::Online(partition)) = self.partitions.get(&key)
            && self.watchdog.desired_isr(cx, partition).is_some()
        {
            self.isrs.check(key);
        }
    }

    /// Asks the controller to change the ISRs that are out of date. Only one request is in flight at a time.
    pub(crate) fn request_isr_changes(&mut self, cx: &mut Context) {
        if self.isrs.dirty.is_empty()
            || !self.isrs.in_flight.is_empty()
            || cx.now.elapsed_ms < self.isrs.retry_ms
        {
            return;
        }
        let own = (cx.broker(), cx.broker_epoch);
        let mut changes = Vec::new();
        while changes.len() < REQUEST_PARTITIONS_MAX
            && let Some(key) = self.isrs.dirty.pop_first()
        {
            let partition = match self.partitions.get_mut(&key) {
                Some(HostedPartition::Online(partition)) if partition.log.loss().is_some() => {
                    changes.extend(resignation(cx, key, OfflineReason::Damage));
                    continue;
                }
                Some(HostedPartition::Online(partition)) => partition,
                Some(HostedPartition::Failed(_, reason)) if !self.repairs.keeps_leading(cx, key) => {
                    changes.extend(resignation(cx, key, *reason));
                    continue;
                }
                _ => continue,
            };
            let Some(isr) = self.watchdog.desired_isr(cx, partition) else {
                continue;
            };
            debug_assert!(partition.leads(), "only the leader changes an ISR");
            if !partition.prepare_isr_change(cx, &isr) {
                continue;
            }
            let members = isr.iter().map(|(id, _)| *id).collect();
            partition
                .followers
                .set_pending_isr(members, partition.partition_epoch);
            changes.push(IsrChange {
                topic_id: key.topic_id,
                partition: key.partition,
                leader_epoch: partition.leader_epoch,
                partition_epoch: partition.partition_epoch,
                isr,
                is_recovering: false,
            });
        }
        if !changes.is_empty() {
            let keys = changes.iter().map(|change| LogKey {
                topic_id: change.topic_id,
                partition: change.partition,
            });
            self.isrs.in_flight = keys.collect();
            let request = ControllerRequest::AlterIsr {
                broker_id: own.0,
                broker_epoch: own.1,
                changes,
            };
            cx.send_to_controller(Waiter::Isr, request, TIMEOUT_MS);
        }
    }

    /// Handles the controller's response. New ISRs arrive with the metadata.
    pub(crate) fn on_isr(&mut self, cx: &mut Context, response: Result<ControllerResponse, ErrorCode>) {
        let in_flight = std::mem::take(&mut self.isrs.in_flight);
        let results = match response {
            Ok(ControllerResponse::AlterIsr(results)) => {
                let codes = results.iter().filter_map(|(_, _, result)| result.as_ref().err());
                // This code reports that a resignation has succeeded.
                let refusals = codes.filter(|code| **code != ErrorCode::NEW_LEADER_ELECTED);
                self.isrs.failures += refusals.count() as u64;
                results
            }
            other => {
                let code = refusal(other).code;
                let refuse = |key: LogKey| (key.topic_id, key.partition, Err(code));
                in_flight.iter().copied().map(refuse).collect()
            }
        };
        for (topic_id, partition, result) in results {
            let key = LogKey { topic_id, partition };
            let partition = match self.partitions.get_mut(&key) {
                Some(HostedPartition::Online(partition)) => partition,
                // Checked again later. Once another broker leads, no request is needed.
                Some(HostedPartition::Failed(..)) => {
                    self.isrs.dirty.insert(key);
                    self.isrs.retry_ms = cx.now.elapsed_ms + RETRY_MS;
                    continue;
                }
                _ => continue,
            };
            // If nothing had to change, no metadata will follow.
            let is_refused = match &result {
                Ok(now) if now.partition_epoch > partition.partition_epoch => continue,
                Ok(_) => true,
                Err(code) => [ErrorCode::INELIGIBLE_REPLICA, ErrorCode::INVALID_REQUEST].contains(code),
            };
            match is_refused {
                true => partition.followers.refused(),
                false => partition.followers.on_response_lost(),
            }
            self.isrs.dirty.insert(key);
            self.isrs.retry_ms = cx.now.elapsed_ms + RETRY_MS;
        }
    }

    /// Raises each follower's entry to the longest time for which it has held back a commit, in up to `most` partitions
    /// after `after`. Returns the last of them.
    pub(crate) fn add_follower_delays(
        &self,
        cx: &Context,
        after: Option<LogKey>,
        most: usize,
        delays_ms: &mut BTreeMap<BrokerId, u64>,
    ) -> Option<LogKey> {
        let mut last = None;
        for key in self
            .isrs
            .led
            .range((after.map_or(Unbounded, Excluded), Unbounded))
            .take(most)
        {
            last = Some(*key);
            let Ok(partition) = self.leader(key) else { continue };
            let end = partition.fetchable_end();
            if partition.high_watermark() == end {
                continue;
            }
            for (id, delay_ms) in partition.followers.delays_ms(end, cx.now.elapsed_ms) {
                let longest_ms = delays_ms.entry(id).or_default();
                *longest_ms = delay_ms.max(*longest_ms);
            }
        }
        last
    }

    pub(crate) fn failed_isr_updates(&self) -> u64 {
        self.isrs.failures
    }

    /// Looks for followers that lag for too long, some partitions at a time.
    pub(super) fn check_lagging_followers(&mut self, cx: &mut Context) {
        use std::ops::Bound::{Excluded, Unbounded};
        let pace = (BackgroundTask::Followers, cx.config.cluster.replica_lag_ms / 2);
        while !self.isrs.led.is_empty()
            && let Some(key) = self.isrs.check.next(cx, pace, |after| {
                let mut later = self
                    .isrs
                    .led
                    .range((after.map_or(Unbounded, Excluded), Unbounded));
                later.next().copied()
            })
        {
            self.review_replicas(cx, key);
        }
    }
}

/// For a partition that this broker leads but cannot serve: an ISR without it. `None` if it does not lead, if it has
/// the only replica, or if it is the only in-sync one and only lacks space, which may soon be back.
fn resignation(cx: &Context, key: LogKey, reason: OfflineReason) -> Option<IsrChange> {
    let state = cx.partition_state(key.topic_id, key.partition)?;
    let others = state.isr.iter().filter(|id| **id != cx.broker());
    let isr: Vec<(BrokerId, i64)> = others.map(|id| (*id, ANY_EPOCH)).collect();
    let may_go = !isr.is_empty() || (state.replicas.len() > 1 && reason != OfflineReason::NoSpace);
    (state.leader == cx.broker() && may_go).then_some(IsrChange {
        topic_id: key.topic_id,
        partition: key.partition,
        leader_epoch: state.leader_epoch,
        partition_epoch: state.partition_epoch,
        isr,
        is_recovering: false,
    })
}
