//! One shard's part of a Fetch that is split over several shards. The part reports to the connection's splitter how
//! many bytes it has, and how many arrive, until the splitter gives it its share (`connection/split/fetch`).

use klamm_protocol::Records;
use klamm_protocol::messages::fetch::FetchPartition;

use super::session::FetchContext;
use super::{Fetch, FetchCall, Handler, PartitionResult, is_short};
use crate::api::next::NextAction;
use crate::codec::CONVERTED_BELOW;
use crate::connection::PartReply;
use crate::connection::fetch_budget::PartitionBytes;
use crate::connection::split::{AcceptedFetch, AvailableBytes, IdlePartition, ReadShare, Reply};
use crate::event::Effect;
use crate::waiting::Watched;

/// An idle part is asked again after this long, so that its session does not look unused.
const IDLE_MS: u64 = 60_000;

/// The state of a part between its peeks.
#[derive(Debug)]
pub(crate) struct PeekState {
    opened: AcceptedFetch,
    /// Whether this is the session's home shard. Only that shard waits with a deadline, so that an idle consumer wakes
    /// one shard.
    is_home: bool,
    /// The number of its peeks so far: at most two, as a Fetch waits once.
    count: u8,
    /// What the latest peek has found.
    outcomes: Vec<PartitionResult>,
    /// If the part waits: the number of the shard's latest change when it began to.
    waits_since: Option<u64>,
}

impl PeekState {
    pub(crate) fn new(opened: AcceptedFetch, is_home: bool) -> Box<PeekState> {
        Box::new(PeekState {
            opened,
            is_home,
            count: 0,
            outcomes: Vec::new(),
            waits_since: None,
        })
    }

    fn has_files(&self) -> bool {
        self.outcomes.iter().any(|outcome| outcome.bytes.is_in_file())
    }
}

impl Handler<'_> {
    /// Reports to the splitter how many bytes the part has, and waits unless that is enough by itself. A part without
    /// records needs no share, so it need not wait for one if it has nothing to report, or if the Fetch is due.
    pub(super) fn peek(&mut self, mut call: FetchCall, mut peeking: Box<PeekState>) -> NextAction<Fetch> {
        if peeking.has_files() {
            // A second peek would throw away what the splitter's job is reading.
            self.reply(Reply::Missing(0));
            return NextAction::Wait(Fetch::Peeked(call, peeking));
        }
        self.add_changed(&mut call);
        let (mut outcomes, jobs) = self.begin_all(&call, true);
        let sizes: Vec<PartitionBytes> = outcomes.iter().map(|outcome| outcome.bytes).collect();
        let bytes: usize = sizes.iter().map(|size| size.known()).sum();
        if bytes == 0 && jobs.is_empty() && !peeking.is_home && peeking.count == 0 {
            if let Some(partitions) = self.settle_without_news(&call, &outcomes) {
                let deadline_ms = self.cx.now.elapsed_ms + IDLE_MS;
                (self.replicas).wait_for_change(self.cx, self.caller.id, partitions, deadline_ms);
                let reply = Reply::Idle(self.idle_partitions(&mut call, outcomes));
                self.reply(reply);
                return NextAction::Wait(Fetch::Idle);
            }
            if call.last {
                return self.respond(call, outcomes);
            }
        }
        peeking.count += 1;
        let may_wait = peeking.count == 1 && !call.last && self.cx.now.elapsed_ms < call.deadline_ms;
        let is_due = !may_wait || !is_short(&call, &outcomes);
        peeking.waits_since = (!is_due).then(|| self.replicas.recent.now());
        if !is_due {
            self.wait(&call, &outcomes, call.min_bytes - bytes as u64, peeking.is_home);
            // The client chooses how long it waits, so it must not keep the tail's memory meanwhile.
            for outcome in outcomes.iter_mut().filter(|outcome| outcome.bytes.known() > 0) {
                (outcome.records, outcome.is_tentative) = (Records::default(), true);
            }
        }
        peeking.outcomes = outcomes;
        self.reply(Reply::Peek(AvailableBytes {
            number: peeking.count,
            sizes: match &call.repeated {
                Some(repeated) => repeated.with_idle_sizes(sizes),
                None => sizes,
            },
            jobs,
            is_due,
            opened: peeking.opened,
        }));
        NextAction::Wait(Fetch::Peeked(call, peeking))
    }

    /// If the consumer has everything, and the response has no news: the partitions to watch. Followers are never idle,
    /// as each of their requests shows that they keep up.
    fn settle_without_news(&mut self, call: &FetchCall, outcomes: &[PartitionResult]) -> Option<Watched> {
        match call.context {
            _ if call.is_replica || call.held_ms > 0 => None,
            FetchContext::Incremental { session, .. } => {
                let is_idle = self.sessions.settle(session, &call.summaries(outcomes));
                is_idle.then_some(Watched::Session(session))
            }
            FetchContext::Sessionless => {
                let is_idle = outcomes.iter().all(|outcome| outcome.is_settled);
                is_idle
                    .then(|| call.watched(outcomes))
                    .filter(|watched| self.replicas.has_capacity_to_watch(watched.keys().len()))
            }
            FetchContext::Begun(_) => None,
        }
    }

    /// What the splitter repeats for this shard while it is idle.
    fn idle_partitions(
        &mut self,
        call: &mut FetchCall,
        outcomes: Vec<PartitionResult>,
    ) -> Vec<IdlePartition> {
        if let Some(mut repeated) = call.repeated.take() {
            let idle = self.describe_idle_shard(&mut repeated, call, outcomes);
            self.keep_for_next_request(repeated);
            return idle;
        }
        if call.context != FetchContext::Sessionless {
            return Vec::new();
        }
        let partitions = call.requested.iter().zip(outcomes);
        let idle = partitions.map(|(requested, outcome)| IdlePartition {
            topic: requested.topic.response_fields(),
            request: FetchPartition {
                partition: requested.partition,
                current_leader_epoch: requested.leader_epoch,
                fetch_offset: requested.offset,
                last_fetched_epoch: requested.last_fetched_epoch,
                log_start_offset: requested.log_start_offset,
                partition_max_bytes: requested.max_bytes,
                ..FetchPartition::default()
            },
            response: self.describe(outcome, requested.partition, call),
        });
        idle.collect()
    }

    pub(super) fn reply(&mut self, reply: Reply) {
        let (id, shard) = (self.caller.id.whole(), self.replicas.id());
        self.cx.push(Effect::Part(id, shard, PartReply(reply)));
    }

    /// Responds to a part that has peeked, within its share of the request's bytes. It reads its partitions again only
    /// if the peek is out of date.
    pub(crate) fn read_share(mut self, fetch: Fetch, share: ReadShare) -> NextAction<Fetch> {
        let Fetch::Peeked(mut call, peeking) = fetch else {
            return NextAction::Wait(fetch);
        };
        let mut has_changed = false;
        if let Some(since) = peeking.waits_since {
            self.replicas.end_wait_for_bytes(self.caller.id);
            has_changed = share.files.is_empty() && self.replicas.recent.now() != since;
        }
        call.last = true;
        if share.peek == Some(peeking.count) && !has_changed && self.caller.version >= CONVERTED_BELOW {
            let mut outcomes = peeking.outcomes;
            let sizes = match &call.repeated {
                Some(repeated) => repeated.without_idle_sizes(share.sizes),
                None => share.sizes,
            };
            self.take_shares(&call, &mut outcomes, &sizes, share.files);
            return self.respond(call, outcomes);
        }
        (call.max_bytes, call.at_least_one) = (share.max_bytes, share.at_least_one);
        self.add_changed(&mut call);
        self.read(call)
    }
}
