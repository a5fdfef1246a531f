//! Tells the group coordinator which committed offsets follow unsynced records, and where the leader epochs of those have
//! ended (`group/unsynced_offsets`). An OffsetFetch waits while a log is opened or another leader is asked.

use std::collections::BTreeMap;

use klamm_client::connection::ConnectionError;
use klamm_consensus::{LOSS_EPOCH_STEP, NO_LEADER, Topic, standby};
use klamm_protocol::ids::{BrokerId, TopicId};
use klamm_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
use klamm_protocol::messages::offset_fetch::OffsetFetchRequest;
use klamm_storage::LogKey;

use crate::connection::Caller;
use crate::context::Context;
use crate::coordinator::group::{EpochEnd, GroupRequest, PartitionEpoch, UnsyncedRecords, groups_of_fetch};
use crate::coordinator::groups::{GroupHost, MetadataView};
use crate::coordinator::remote::TIMEOUT_MS;
use crate::log_dirs::Disk;
use crate::metadata::brokers::peer;
use crate::peers::{CallPurpose, Channel, PeerRequest, PeerResponse};
use crate::replica::durability::syncs_each_record;
use crate::replica::{HostedPartition, Replicas, is_replicated};

/// The longest wait of an OffsetFetch. Clients give up after 30 s.
const WAIT_MS_MAX: u64 = 20_000;
/// The time between two checks of the waiting requests.
const RETRY_MS: u64 = 50;
/// Most requests that wait, and most ends of other leaders' epochs that are cached while none does.
const WAITING_MAX: usize = 10_000;

/// Leader epochs to ask one broker for.
pub(super) type EpochsByLog = BTreeMap<LogKey, i32>;

/// Whether the offsets of a topic are lowered after a loss. A standby's offsets are the primary's, and its link decides
/// where the logs end.
pub(super) fn may_lose_records(cx: &Context, topic: &Topic) -> bool {
    cx.config.syncs.is_enabled && !syncs_each_record(cx, topic) && !standby::is_standby(&cx.image)
}

/// Whether a log has reached an offset; `None` if that is not known.
pub(super) fn has_reached(cx: &Context, replicas: &Replicas, key: LogKey, offset: i64) -> Option<bool> {
    let own_end = replicas
        .replica(&key)
        .ok()
        .map(|replica| replica.log.log_end_offset());
    if own_end.is_some_and(|end| offset <= end) {
        return Some(true);
    }
    cx.remote_log_ends.get(&key).map(|end| offset <= *end)
}

/// The mark to store with an offset that is committed now. It names the last leader epoch that the records before the
/// offset can have. `None` if no power cut can take those records. `previous` is the mark of the group's previous
/// commit, unless an OffsetFetch has checked it.
pub(super) fn unsynced_records(
    cx: &Context,
    replicas: &Replicas,
    key: LogKey,
    offset: i64,
    previous: Option<UnsyncedRecords>,
) -> Option<UnsyncedRecords> {
    let state = cx.partition_state(key.topic_id, key.partition)?;
    if offset <= 0 || !may_lose_records(cx, cx.image.topic(key.topic_id)?) {
        return None;
    }
    if state.leader == cx.broker() {
        let partition = replicas.replica(&key).ok()?;
        if offset > partition.log.log_end_offset() {
            // The offset is beyond the log. After a power cut, the consumer may have read that far before the records were
            // lost, so the previous mark still applies. Otherwise the client has set the offset ahead on purpose, and
            // it must not be lowered.
            let may_have_lost = replicas
                .dirs()
                .get(partition.io_queue)
                .and_then(Disk::lossless_epoch)
                .is_none();
            return previous.filter(|previous| may_have_lost && previous.last_epoch < state.leader_epoch);
        }
        if offset <= partition.log.recovery_point() && !is_replicated(state) {
            return None;
        }
    }
    // An election after a loss raises the epoch by `LOSS_EPOCH_STEP`, which ends the marked epoch. Clean elections stay
    // within half of that step, so they lower nothing. An offset within this broker's only replica needs no margin, as
    // only a loss can end its epoch before it.
    let margin = if is_replicated(state) || state.leader != cx.broker() {
        LOSS_EPOCH_STEP / 2
    } else {
        0
    };
    Some(UnsyncedRecords::up_to_epoch(
        state.leader_epoch.saturating_add(margin),
    ))
}

/// The OffsetFetch requests that wait for the ends of leader epochs.
#[derive(Default)]
pub(super) struct EpochEndLookups {
    waiting: Vec<WaitingFetch>,
    retry_ms: u64,
    in_flight: BTreeMap<BrokerId, EpochsByLog>,
    /// `None` for an epoch whose leader cannot tell.
    remote_ends: BTreeMap<PartitionEpoch, Option<i64>>,
}

struct WaitingFetch {
    caller: Caller,
    request: OffsetFetchRequest,
    deadline_ms: u64,
}

impl EpochEndLookups {
    /// Passes an OffsetFetch to the coordinator, once its offsets are checked against the ends of their leader epochs.
    pub(crate) fn submit(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        groups: &mut GroupHost,
        caller: &Caller,
        request: OffsetFetchRequest,
    ) {
        if self.waiting.is_empty() {
            self.retry_ms = cx.now.elapsed_ms + RETRY_MS;
            // The cache is emptied only while no request waits, since a waiting one may need its entries.
            if self.remote_ends.len() > WAITING_MAX {
                self.remote_ends.clear();
            }
        }
        let fetch = WaitingFetch {
            caller: caller.clone(),
            request,
            deadline_ms: cx.now.elapsed_ms + WAIT_MS_MAX,
        };
        self.check_offsets(cx, replicas, groups, fetch);
    }

    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        (!self.waiting.is_empty()).then_some(self.retry_ms)
    }

    /// Checks all waiting requests again, if that is due.
    pub(crate) fn tick(&mut self, cx: &mut Context, replicas: &mut Replicas, groups: &mut GroupHost) {
        if self.retry_ms <= cx.now.elapsed_ms {
            // Each check visits all offsets of its request, so many requests are checked less often.
            self.retry_ms = cx.now.elapsed_ms + RETRY_MS + self.waiting.len() as u64;
            for fetch in std::mem::take(&mut self.waiting) {
                self.check_offsets(cx, replicas, groups, fetch);
            }
        }
    }

    /// Lowers the requested offsets whose records are lost, and passes the OffsetFetch to the coordinator. If the end
    /// of an epoch is not known yet, it asks the leader and queues the request instead. After the deadline, or with a
    /// full queue, such an offset is returned unchecked.
    fn check_offsets(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        groups: &mut GroupHost,
        fetch: WaitingFetch,
    ) {
        let may_wait = cx.now.elapsed_ms < fetch.deadline_ms && self.waiting.len() < WAITING_MAX;
        let mut awaited = EpochsByLog::new();
        let mut end_of = |epoch| match self.end_of(cx, replicas, epoch) {
            EpochEnd::Awaited if may_wait => {
                awaited.insert(log_key(epoch), epoch.leader_epoch);
                EpochEnd::Awaited
            }
            EpochEnd::Awaited => unavailable(cx, epoch),
            end => end,
        };
        for group in groups_of_fetch(fetch.caller.version, fetch.request.clone()) {
            groups
                .coordinator_mut()
                .lower_lost_offsets(&group, &MetadataView { cx, replicas }, &mut end_of);
        }
        if awaited.is_empty() {
            groups.confirm_offsets(cx, replicas, fetch.caller.version, &fetch.request);
            return groups.submit(
                cx,
                replicas,
                &fetch.caller,
                GroupRequest::OffsetFetch(fetch.request),
            );
        }
        self.waiting.push(fetch);
        self.query_leaders(cx, replicas, awaited);
    }

    /// Where a leader epoch has ended, according to this broker's log or the cached response of another leader.
    fn end_of(&self, cx: &Context, replicas: &Replicas, epoch: PartitionEpoch) -> EpochEnd {
        let key = log_key(epoch);
        let state = cx.partition_state(key.topic_id, key.partition);
        let Some(state) =
            state.filter(|state| state.leader_epoch > epoch.leader_epoch || state.leader == NO_LEADER)
        else {
            return EpochEnd::Current;
        };
        if state.leader != cx.broker() {
            // Replicas that have all crashed elect a leader once they have compared their logs. Any other partition
            // without a leader waits for a broker that may stay away, and the consumer has other partitions to read.
            let is_leader_near =
                state.leader != NO_LEADER || (is_replicated(state) && state.elr().is_empty());
            return match self.remote_ends.get(&epoch) {
                Some(Some(end)) => EpochEnd::At(*end),
                None if is_leader_near => EpochEnd::Awaited,
                _ => unavailable(cx, epoch),
            };
        }
        if replicas.get(&key).is_some_and(HostedPartition::is_unopened) {
            return EpochEnd::Awaited;
        }
        let found = replicas
            .leader(&key)
            .ok()
            .and_then(|partition| partition.log.end_offset_for_epoch(epoch.leader_epoch));
        found.map_or_else(|| unavailable(cx, epoch), |(_, end)| EpochEnd::At(end))
    }

    /// Asks other leaders for the ends of these epochs, with at most one request in flight to each. For the partitions
    /// that this broker leads, it has the logs opened.
    fn query_leaders(&mut self, cx: &mut Context, replicas: &mut Replicas, awaited: EpochsByLog) {
        let mut by_leader = BTreeMap::<BrokerId, EpochsByLog>::new();
        for (key, leader_epoch) in awaited {
            if let Some((leader, _)) = cx.leader_of(key.topic_id, key.partition) {
                by_leader.entry(leader).or_default().insert(key, leader_epoch);
            }
        }
        for (leader, epochs) in by_leader {
            if leader == cx.broker() {
                replicas.queue_open(epochs.into_keys());
            } else if !self.in_flight.contains_key(&leader)
                && let Some(peer) = peer(cx, leader)
            {
                let request = PeerRequest::Fetch(epoch_ends_request(cx, &epochs));
                cx.send(
                    (peer, Channel::Coordinator),
                    TIMEOUT_MS,
                    request,
                    CallPurpose::EpochEnds,
                );
                self.in_flight.insert(leader, epochs);
            }
        }
    }

    /// Caches the ends of epochs from a leader's response. After a failure or a retriable error, the next check asks
    /// again.
    pub(crate) fn on_response(&mut self, leader: BrokerId, response: Result<PeerResponse, ConnectionError>) {
        let requested = self.in_flight.remove(&leader).unwrap_or_default();
        let Ok(PeerResponse::Fetch(response)) = response else {
            return;
        };
        for topic in response.responses {
            for data in topic.partitions {
                let topic_id = topic.topic_id;
                let partition = data.partition_index;
                let end = match data.diverging_epoch.end_offset {
                    end @ 0.. => Some(end),
                    _ if data.error_code.retriable() => continue,
                    _ => None,
                };
                if let Some(&leader_epoch) = requested.get(&LogKey {
                    topic_id: TopicId(topic_id),
                    partition,
                }) {
                    self.remote_ends.insert(
                        PartitionEpoch {
                            topic_id,
                            partition,
                            leader_epoch,
                        },
                        end,
                    );
                }
            }
        }
    }
}

/// The result for an epoch whose end no leader can tell. A deleted partition has nothing to check, so its epoch counts
/// as current.
fn unavailable(cx: &Context, epoch: PartitionEpoch) -> EpochEnd {
    let state = cx.partition_state(TopicId(epoch.topic_id), epoch.partition);
    state.map_or(EpochEnd::Current, |state| EpochEnd::Unavailable {
        current_epoch: state.leader_epoch,
    })
}

fn log_key(epoch: PartitionEpoch) -> LogKey {
    LogKey {
        topic_id: TopicId(epoch.topic_id),
        partition: epoch.partition,
    }
}

/// A Fetch beyond every log's end. The leader responds with the end of each epoch, where such a reader diverges (KIP-595).
pub(super) fn epoch_ends_request(cx: &Context, epochs: &EpochsByLog) -> FetchRequest {
    let mut topics = BTreeMap::<TopicId, Vec<FetchPartition>>::new();
    for (key, leader_epoch) in epochs {
        topics.entry(key.topic_id).or_default().push(FetchPartition {
            partition: key.partition,
            current_leader_epoch: cx
                .leader_of(key.topic_id, key.partition)
                .map_or(-1, |(_, epoch)| epoch),
            fetch_offset: i64::MAX,
            last_fetched_epoch: *leader_epoch,
            ..FetchPartition::default()
        });
    }
    let topics = topics.into_iter().map(|(topic_id, partitions)| FetchTopic {
        topic_id: topic_id.0,
        partitions,
        ..FetchTopic::default()
    });
    FetchRequest {
        topics: topics.collect(),
        ..FetchRequest::default()
    }
}
