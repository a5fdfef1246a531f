//! A shard: the state machine that every record passes (`docs/internals/decisions/shards.md`).
//!
//! It handles Produce, Fetch and transaction markers for its partitions, their I/O completions, and the responses to its
//! fetchers. It sends everything else to the control plane as a [control event](crate::shard_report). The control plane
//! can borrow its partitions; the shard takes no event meanwhile.

mod requests;

use klamm_storage::IoJob;
use requests::{PendingRequests, ShardHandler};

use crate::api::fetch::session::FetchSessions;
use crate::base::deadlines::earliest;
use crate::context::Context;
use crate::event::{Effect, Event};
use crate::replica::ReplicaShard;
use crate::shard_report::{ControlEvents, ReplicaEvent};
use crate::state_memory::MemoryLedger;
use crate::{ConnectionId, IoQueueId, Now, ShardId, Sharding};

/// One of a broker's partition shards, for a driver that runs them in parallel.
pub struct Shard {
    cx: Context,
    requests: PendingRequests,
    sessions: FetchSessions,
    /// `None` while the control plane has borrowed them.
    replicas: Option<Box<ReplicaShard>>,
}

/// Exclusive access to a shard's partitions, which the control plane has borrowed. [`Shard::take_back`] ends it.
#[must_use = "the shard takes no event until it has the guard back"]
pub struct ShardGuard(pub(super) Box<ReplicaShard>);

impl ShardGuard {
    /// The shard that owns the partitions.
    pub fn shard(&self) -> ShardId {
        self.0.id()
    }
}

impl Shard {
    /// Creates a shard whose partitions the control plane still holds.
    pub(super) fn new(
        control_plane: &mut Context,
        memory: &MemoryLedger,
        id: ShardId,
        sharding: Sharding,
    ) -> Shard {
        Shard {
            sessions: FetchSessions::new(control_plane.config.fetch_session_slots, id, sharding, memory),
            cx: control_plane.for_shard(id),
            requests: PendingRequests::default(),
            replicas: None,
        }
    }

    /// Handles one event, and adds the results to `effects`. The driver has to queue their [`Effect::IoQueue`]s before the
    /// shard takes another event or is lent.
    ///
    /// # Panics
    /// While it [is lent](Shard::is_lent).
    pub fn handle(&mut self, now: Now, event: Event, effects: &mut Vec<Effect>) {
        self.handle_all(now, &mut std::iter::once(event), effects);
    }

    /// Like [`Shard::handle`], for several events. Their disk work leaves as one effect.
    ///
    /// # Panics
    /// While it [is lent](Shard::is_lent).
    #[inline]
    pub fn handle_all(
        &mut self,
        now: Now,
        events: &mut dyn Iterator<Item = Event>,
        effects: &mut Vec<Effect>,
    ) {
        let mut replicas = self.lend().0;
        self.handle_with(&mut replicas, now, events, effects);
        self.replicas = Some(replicas);
    }

    /// Whether batches of this connection may be waiting in the shard, where no I/O queue counts their memory. Call it
    /// after the connection's messages.
    pub(crate) fn holds_batches(&mut self, connection: ConnectionId) -> bool {
        let replicas = self.replicas.as_mut();
        replicas.is_some_and(|replicas| replicas.take_held_back())
            || self.requests.first_unappended(connection).is_some()
    }

    /// Takes back the emptied list of an [`Effect::IoQueue`].
    pub(crate) fn reuse(&mut self, io_queue: IoQueueId, emptied: Vec<IoJob>) {
        self.cx.reuse(io_queue, emptied);
    }

    /// The next time at which an [`Event::Tick`] is needed, in [`Now::elapsed_ms`]. It may have passed while the
    /// partitions were lent.
    pub fn next_deadline_ms(&self) -> Option<u64> {
        self.next_deadline_with(self.replicas.as_deref()?)
    }

    /// Whether the control plane has borrowed the partitions.
    pub(crate) fn is_lent(&self) -> bool {
        self.replicas.is_none()
    }

    /// Lends the partitions to the control plane.
    ///
    /// # Panics
    /// While it [is lent](Shard::is_lent).
    pub fn lend(&mut self) -> ShardGuard {
        ShardGuard(self.replicas.take().expect("a shard that is lent does nothing"))
    }

    /// Takes back the partitions that the control plane has borrowed.
    pub fn take_back(&mut self, ShardGuard(mut replicas): ShardGuard) {
        debug_assert!(self.is_lent(), "a shard gets back only what it has lent");
        self.catch_up(&mut replicas);
        self.replicas = Some(replicas);
    }

    /// Adopts the changes that the control plane has made.
    pub(super) fn catch_up(&mut self, replicas: &mut ReplicaShard) {
        if let Some(view) = replicas.take_view() {
            self.cx.adopt(view);
        }
        replicas.recent.forget_gone(self.sessions.seen());
    }

    pub(super) fn next_deadline_with(&self, replicas: &ReplicaShard) -> Option<u64> {
        earliest([replicas.next_deadline_ms(), self.sessions.next_deadline_ms()])
    }

    pub(super) fn handle_with(
        &mut self,
        replicas: &mut ReplicaShard,
        now: Now,
        events: &mut dyn Iterator<Item = Event>,
        effects: &mut Vec<Effect>,
    ) {
        self.cx.now = now;
        replicas.write_queued_markers(&mut self.cx);
        let mut serving = ShardHandler {
            cx: &mut self.cx,
            replicas,
            sessions: &mut self.sessions,
            requests: &mut self.requests,
        };
        serving.resume_woken();
        for event in events {
            on_event(&mut serving, event);
            serving.resume_woken();
        }
        let cx = &mut self.cx;
        replicas.fetch(cx);
        if replicas.awaits_downloads() {
            cx.emit(ReplicaEvent::Downloads);
        }
        let control_events: Vec<_> = std::iter::from_fn(|| cx.take_control_event()).collect();
        if !control_events.is_empty() {
            cx.pass(Event::Referred(ControlEvents(control_events)));
        }
        let earlier = effects.len();
        cx.drain(effects);
        for effect in &effects[earlier..] {
            if let Effect::IoQueue(io_queue, jobs) = effect {
                replicas.on_jobs(*io_queue, jobs);
            }
        }
    }
}

fn on_event(serving: &mut ShardHandler<'_>, event: Event) {
    let (cx, replicas) = (&mut *serving.cx, &mut *serving.replicas);
    match event {
        Event::ToShard(message) => serving.on_message(message),
        Event::Job(done) => serving.on_job(done),
        Event::Disconnected(id) => serving.disconnect(id),
        Event::IoQueue(io_queue, mut dones) => {
            let for_control_plane = replicas.split_completions(&mut dones);
            for done in dones {
                replicas.on_io_completion(cx, io_queue, done);
            }
            if !for_control_plane.is_empty() {
                cx.pass(Event::IoQueue(io_queue, for_control_plane));
            }
        }
        Event::Reply(reply) => {
            if cx.replied(&reply).is_some() {
                replicas.on_fetched(cx, reply.from, reply.response);
            }
        }
        Event::Tick => {
            replicas.expire(cx.now.elapsed_ms);
            serving.sessions.tick(cx.now.elapsed_ms);
            serving.sessions.update_watches(replicas);
        }
        Event::Connected(..)
        | Event::Request(..)
        | Event::Referred(_)
        | Event::ToQuorum(_)
        | Event::FromQuorum(_)
        | Event::Shutdown => unreachable!("a shard does not take this event"),
    }
}
