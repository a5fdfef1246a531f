//! Takes events to the control plane and the shards, and their replies to each other and to connections.
//!
//! An [`EventRouter`] has the pending work of one thread. It decides which state machine is called next, and with
//! what. Its [`RoutingDriver`] has the state machines and carries out the other effects: the server does that behind
//! locks, the simulator pauses the thread between any two steps, and [`ControlPlane::handle`](crate::ControlPlane::handle)
//! runs all steps at once. The quorum has no router: its events go through queues.

use std::collections::VecDeque;

use crate::codec::Inbound;
use crate::connection::{Metadata, Splitter, SplitterStep};
use crate::event::{Effect, Event, ProduceStage};
use crate::{ConnectionId, Now, RequestId, ShardId, Sharding};

/// The state machine that takes an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Destination {
    /// The control plane.
    ControlPlane,
    /// A shard.
    Shard(ShardId),
}

/// Gives an [`EventRouter`] access to the state machines and connections of a node.
pub trait RoutingDriver {
    /// How the partitions are spread over shards.
    fn sharding(&self) -> Sharding;

    /// Gives a shard `first` and then all of `later`, and adds their results to `effects`. Queues the
    /// [`Effect::IoQueue`]s before the shard takes another event or is lent.
    fn call_shard(
        &mut self,
        shard: ShardId,
        first: Event,
        later: &mut dyn Iterator<Item = Event>,
        effects: &mut Vec<Effect>,
    );

    /// Gives the control plane an event, and adds the results to `effects`, except the [`Effect::Pass`]es, which are
    /// for the quorum. Queues those and the [`Effect::IoQueue`]s. Then returns each borrowed shard, and calls
    /// [`EventQueue::tick_if_due`] for it.
    fn call_control_plane(&mut self, event: Event, effects: &mut Vec<Effect>, queue: &mut EventQueue);

    /// Calls the splitter of a connection. Returns false if the connection is gone.
    fn call_splitter(
        &mut self,
        connection: ConnectionId,
        call: impl FnOnce(&mut Splitter, Metadata<'_>),
    ) -> bool;

    /// Carries out an effect other than [`Effect::Pass`] and [`Effect::Part`]. No state machine is locked.
    fn execute(&mut self, effect: Effect);
}

/// The events that one thread has to deliver, in order.
#[derive(Default)]
pub struct EventQueue(VecDeque<(Destination, Event)>);

impl EventQueue {
    /// Queues a tick for a shard that the control plane has returned, if its deadline has passed: the control plane may
    /// have ended the wait of a request. Otherwise returns the deadline, for the shard's timer.
    pub fn tick_if_due(&mut self, shard: ShardId, deadline_ms: Option<u64>, now: Now) -> Option<u64> {
        if deadline_ms? > now.elapsed_ms {
            return deadline_ms;
        }
        self.push_for_shard(shard, Event::Tick);
        None
    }

    fn push_for_shard(&mut self, shard: ShardId, event: Event) {
        self.0.push_back((Destination::Shard(shard), event));
    }

    /// The control events of several shards are merged into one event.
    fn push_for_control_plane(&mut self, event: Event) {
        match (self.0.back_mut(), event) {
            (Some((Destination::ControlPlane, Event::Referred(earlier))), Event::Referred(later)) => {
                earlier.add(later)
            }
            (_, event) => self.0.push_back((Destination::ControlPlane, event)),
        }
    }
}

/// The pending work of one thread.
///
/// The thread submits an event, or the requests of one read from a socket. Then it alternates between
/// [`call_next`](Self::call_next) and [`route_effects`](Self::route_effects) until nothing is left, and only then takes
/// its next event. So the events of one connection, or of one thread of an I/O queue, keep their order.
#[derive(Default)]
pub struct EventRouter {
    /// The connection whose requests are in `split`.
    connection: Option<ConnectionId>,
    /// The splitter's steps for the submitted requests. They come before `queue`.
    split: Vec<SplitterStep>,
    queue: EventQueue,
    /// The effects of the latest call.
    effects: Vec<Effect>,
    /// The splitter's steps for one reply of a shard; empty between calls.
    joined: Vec<SplitterStep>,
}

impl EventRouter {
    /// Takes an event of a client's connection, or the result of an I/O queue, a job or a request to another broker.
    /// The event must not be [for the quorum](Event::is_for_quorum).
    pub fn submit(&mut self, event: Event, driver: &mut impl RoutingDriver) {
        debug_assert!(!event.is_for_quorum(), "the quorum's events pass no router");
        let sharding = driver.sharding();
        match event {
            Event::Request(id, inbound) if Splitter::takes(&inbound) => self.split(id, inbound, driver),
            Event::Disconnected(id) => {
                for shard in sharding.all() {
                    self.queue.push_for_shard(shard, Event::Disconnected(id));
                }
                self.queue.push_for_control_plane(event);
            }
            // If the operating system has refused a thread, one writer reports for several shards.
            Event::IoQueue(io_queue, mut dones) => {
                while let Some(shard) = dones.first().map(|done| sharding.of(done.key())) {
                    let others = dones
                        .extract_if(.., |done| sharding.of(done.key()) != shard)
                        .collect();
                    let own = std::mem::replace(&mut dones, others);
                    self.queue.push_for_shard(shard, Event::IoQueue(io_queue, own));
                }
            }
            event => match event.shard(sharding) {
                Some(shard) => self.queue.push_for_shard(shard, event),
                None => self.queue.push_for_control_plane(event),
            },
        }
    }

    /// Takes an event whose source knows its destination: a timer's tick, or an event that the quorum passes on.
    pub fn submit_to(&mut self, destination: Destination, event: Event) {
        self.queue.0.push_back((destination, event));
    }

    /// Splits a Produce or a Fetch among its shards. All requests that a router has at once are of one connection.
    pub(crate) fn split(&mut self, id: RequestId, inbound: Inbound, driver: &mut impl RoutingDriver) {
        debug_assert!(
            self.split.is_empty() || self.connection == Some(id.connection),
            "a router has the requests of one connection"
        );
        self.connection = Some(id.connection);
        driver.call_splitter(id.connection, |splitter, metadata| {
            splitter.begin(id.sequence, inbound, metadata, &mut self.split);
        });
    }

    /// Calls the state machine whose turn it is. Returns false if no event was left. A shard gets its parts of all
    /// submitted requests in one call.
    pub fn call_next(&mut self, driver: &mut impl RoutingDriver) -> bool {
        debug_assert!(self.effects.is_empty(), "effects are routed before the next call");
        while let (Some(step), Some(connection)) = (self.split.first(), self.connection) {
            let SplitterStep::ToShard(shard, _) = *step else {
                take_step(self.split.remove(0), connection, &mut self.queue, driver);
                continue;
            };
            let is_own =
                |step: &mut SplitterStep| matches!(step, SplitterStep::ToShard(to, _) if *to == shard);
            let mut messages = self.split.extract_if(.., is_own).map(|step| match step {
                SplitterStep::ToShard(_, message) => Event::ToShard(message),
                _ => unreachable!("only messages are extracted"),
            });
            let first = messages.next().expect("the first step is a message");
            driver.call_shard(shard, first, &mut messages, &mut self.effects);
            return true;
        }
        match self.queue.0.pop_front() {
            Some((Destination::Shard(shard), event)) => {
                driver.call_shard(shard, event, &mut std::iter::empty(), &mut self.effects)
            }
            Some((Destination::ControlPlane, event)) => {
                driver.call_control_plane(event, &mut self.effects, &mut self.queue)
            }
            None => return false,
        }
        true
    }

    /// Routes the effects of the latest call: a shard's events to the control plane, its replies to their splitters,
    /// and the rest to the driver.
    pub fn route_effects(&mut self, driver: &mut impl RoutingDriver) {
        for effect in self.effects.drain(..) {
            match effect {
                Effect::Pass(event) => self.queue.push_for_control_plane(*event),
                Effect::Part(id, shard, reply) => {
                    let is_connected = driver.call_splitter(id.connection, |splitter, _| {
                        splitter.on_reply(id.sequence, shard, reply, &mut self.joined);
                    });
                    if !is_connected {
                        // The request may have reached the shard after the end of its connection did.
                        (self.queue).push_for_shard(shard, Event::Disconnected(id.connection));
                    }
                    for step in self.joined.drain(..) {
                        take_step(step, id.connection, &mut self.queue, driver);
                    }
                }
                other => driver.execute(other),
            }
        }
    }

    /// Whether [`route_effects`](Self::route_effects) has work.
    pub fn has_effects(&self) -> bool {
        !self.effects.is_empty()
    }

    /// Whether no work is left.
    pub fn is_idle(&self) -> bool {
        self.split.is_empty() && self.queue.0.is_empty() && self.effects.is_empty()
    }

    /// The capacity of its longest list, in items.
    pub(crate) fn capacity(&self) -> usize {
        let steps = self.split.capacity().max(self.joined.capacity());
        steps.max(self.queue.0.capacity()).max(self.effects.capacity())
    }
}

/// Queues a splitter's message for its shard, or gives its response or stage to the connection.
fn take_step(
    step: SplitterStep,
    connection: ConnectionId,
    queue: &mut EventQueue,
    driver: &mut impl RoutingDriver,
) {
    let id = |sequence| RequestId { connection, sequence };
    match step {
        SplitterStep::ToShard(shard, message) => queue.push_for_shard(shard, Event::ToShard(message)),
        SplitterStep::Response(sequence, Some(response)) => {
            driver.execute(Effect::Response(id(sequence), response))
        }
        SplitterStep::Response(sequence, None) => driver.execute(Effect::NoResponse(id(sequence))),
        SplitterStep::Written(sequence) => {
            driver.execute(Effect::Reached(id(sequence), ProduceStage::Written))
        }
    }
}
