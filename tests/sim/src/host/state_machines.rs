//! Gives events and ticks to the control plane, the shards and the quorum, and executes their effects.

use std::sync::Arc;

use klamm_broker::connection::{Metadata, Splitter};
use klamm_broker::event_router::{Destination, EventQueue, RoutingDriver};
use klamm_broker::{ConnectionId, Effect, Now, ShardId, Sharding};

use super::{Host, ProcessEnd, RunningBroker};
use crate::event::{Event, HostEvent, IoThread, Segment, StateMachineId, ThreadId};
use crate::ids::LinkId;

impl Host {
    /// Keeps the control plane busy for this long. The quorum goes on.
    pub fn stall(&mut self, lasts_us: u64) {
        if let Some(running) = self.running.as_mut().filter(|running| running.stalled.is_none()) {
            running.stalled = Some(Vec::new());
            self.note(format_args!("its core is busy"));
            self.schedule(lasts_us, HostEvent::Unstall);
        }
    }

    /// Hands in the result of an I/O queue, a job or a request to another broker. Without `thread`, it comes on a
    /// thread of its own.
    pub(super) fn report(&mut self, thread: Option<ThreadId>, event: klamm_broker::Event) {
        match event.is_for_quorum() {
            true => self.call_quorum(event),
            false => self.run_event(thread, None, event),
        }
    }

    /// Gives the control plane or the quorum the next event that the other has passed to it.
    pub(super) fn take_passed(&mut self, machine: StateMachineId) {
        let running = self.running.as_mut();
        let Some(event) = running.and_then(|running| running.passed.get_mut(&machine)?.pop_front()) else {
            return;
        };
        match machine {
            StateMachineId::Quorum => self.call_quorum(event),
            _ => self.run_event(Some(ThreadId::FromQuorum), Some(Destination::ControlPlane), event),
        }
    }

    fn now(&self, running: &RunningBroker) -> Now {
        let world = self.shared.borrow();
        Now {
            elapsed_ms: (world.now_us - running.started_us) / 1000,
            unix_ms: world.unix_ms() + self.skew_ms,
        }
    }

    /// Gives a tick to each state machine whose deadline has passed.
    pub(super) fn tick(&mut self) {
        let Some(running) = &self.running else { return };
        let shards = running.node.sharding().all().map(StateMachineId::Shard);
        for machine in [StateMachineId::Quorum, StateMachineId::Broker]
            .into_iter()
            .chain(shards)
        {
            let Some(running) = &mut self.running else { return };
            running.shards.take_back(&mut running.node);
            let running = self.running.as_ref().expect("just seen");
            if running.deadline_ms(machine) <= self.now(running).elapsed_ms {
                self.deliver(machine, klamm_broker::Event::Tick);
            }
        }
        self.schedule_tick();
    }

    /// Gives an event to a state machine, and carries out the effects.
    pub(super) fn deliver(&mut self, machine: StateMachineId, event: klamm_broker::Event) {
        match machine {
            StateMachineId::Quorum => self.call_quorum(event),
            StateMachineId::Broker => self.run_event(None, Some(Destination::ControlPlane), event),
            StateMachineId::Shard(shard) => self.run_event(None, Some(Destination::Shard(shard)), event),
        }
    }

    fn call_quorum(&mut self, event: klamm_broker::Event) {
        let mut effects = Vec::new();
        self.call(|running, now| running.quorum.handle(now, event, &mut effects));
        self.queue_ordered(StateMachineId::Quorum, &mut effects);
        effects.into_iter().for_each(|effect| self.execute(effect));
        self.after_calls();
    }

    /// Calls a state machine, while the broker runs.
    fn call(&mut self, call: impl FnOnce(&mut RunningBroker, Now)) {
        let Some(running) = &self.running else { return };
        let now = self.now(running);
        self.fs.set_now_ms(now.unix_ms);
        let running = self.running.as_mut().expect("just seen");
        running.shards.take_back(&mut running.node);
        tracing::info_span!("node", id = self.id).in_scope(|| call(running, now));
    }

    /// Carries out the effects that the server queues under the lock of their state machine, to keep their order.
    fn queue_ordered(&mut self, machine: StateMachineId, effects: &mut Vec<Effect>) {
        let is_ordered = |effect: &mut Effect| match effect {
            Effect::IoQueue(..) => true,
            Effect::Pass(_) => !matches!(machine, StateMachineId::Shard(_)),
            _ => false,
        };
        for effect in effects.extract_if(.., is_ordered) {
            match (effect, &mut self.running) {
                (Effect::Pass(event), Some(running)) => {
                    let other = StateMachineId::of(machine == StateMachineId::Broker);
                    running.passed.entry(other).or_default().push_back(*event);
                    self.schedule(self.thread_us(), HostEvent::Passed(other));
                }
                (effect, _) => self.execute(effect),
            }
        }
    }

    /// Sets the timers, serves the connections that may go on, and ends the process if the broker has ended.
    pub(super) fn after_calls(&mut self) {
        self.schedule_tick();
        if let Some(running) = self
            .running
            .as_mut()
            .filter(|running| !running.listening && running.node.is_ready())
        {
            running.listening = true;
            self.note(format_args!("listens"));
        }
        while let Some(link) = self
            .running
            .as_mut()
            .and_then(|running| running.freed.pop_front())
        {
            self.serve(link);
        }
        if self.running.as_ref().is_some_and(|running| running.gave_up) {
            let power_too = self.shared.borrow().random.chance(30);
            return self.end(if power_too && self.may_lose_power {
                ProcessEnd::PowerCut
            } else {
                ProcessEnd::Kill
            });
        }
        if self.running.as_ref().is_some_and(|running| running.stopped) {
            let power_too = self.shared.borrow().random.chance(30);
            // After a failed or full disk, the shutdown was not clean.
            self.end(match power_too {
                true if !self.disk_failed() && !self.full => ProcessEnd::PowerCutAfterStop,
                true if self.may_lose_power => ProcessEnd::PowerCut,
                _ => ProcessEnd::Kill,
            });
        }
    }

    fn schedule_tick(&mut self) {
        let Some(running) = &mut self.running else { return };
        running.shards.take_back(&mut running.node);
        let of_shards = running
            .shards
            .next_deadline_ms()
            .filter(|_| running.stalled.is_none());
        let deadline_ms = running
            .deadline_ms(StateMachineId::Broker)
            .min(running.deadline_ms(StateMachineId::Quorum))
            .min(of_shards.unwrap_or(u64::MAX));
        let now_us = self.shared.borrow().now_us;
        // The deadline counts only when its whole millisecond has passed.
        let at_us = (running.started_us + deadline_ms.saturating_mul(1000)).max(now_us + 10);
        if running
            .tick_at_us
            .is_none_or(|planned| planned > at_us || planned < now_us)
        {
            running.tick_at_us = Some(at_us);
            self.shared.borrow().schedule_at(
                at_us,
                Event::Host(self.id, self.boot, Box::new(HostEvent::Tick(at_us))),
            );
        }
    }
}

impl RoutingDriver for Host {
    fn sharding(&self) -> Sharding {
        let running = self.running.as_ref().expect("threads end with their process");
        running.node.sharding()
    }

    fn call_shard(
        &mut self,
        id: ShardId,
        first: klamm_broker::Event,
        later: &mut dyn Iterator<Item = klamm_broker::Event>,
        effects: &mut Vec<Effect>,
    ) {
        let mut events = std::iter::once(first).chain(later);
        self.call(|running, now| {
            (running.shards).with(id, |shard| shard.handle_all(now, &mut events, effects))
        });
        self.queue_ordered(StateMachineId::Shard(id), effects);
    }

    fn call_control_plane(
        &mut self,
        event: klamm_broker::Event,
        effects: &mut Vec<Effect>,
        queue: &mut EventQueue,
    ) {
        self.call(|running, now| {
            running.node.handle(now, event, effects);
            for guard in running.node.return_shards() {
                let id = guard.shard();
                running.shards.with(id, |shard| {
                    shard.take_back(guard);
                    queue.tick_if_due(id, shard.next_deadline_ms(), now);
                });
            }
        });
        self.queue_ordered(StateMachineId::Broker, effects);
    }

    fn call_splitter(
        &mut self,
        connection: ConnectionId,
        call: impl FnOnce(&mut Splitter, Metadata<'_>),
    ) -> bool {
        let Some(RunningBroker { servers, node, .. }) = &mut self.running else {
            return false;
        };
        let server = servers.get_mut(&LinkId(connection.0));
        let Some(splitter) = server.and_then(|server| server.splitter.as_mut()) else {
            return false;
        };
        call(splitter, (node.metadata_index(), &|| Arc::clone(node.image())));
        true
    }

    fn execute(&mut self, effect: Effect) {
        let disk_failed = self.disk_failed();
        let Some(running) = &mut self.running else { return };
        match effect {
            Effect::Response(id, outbound) => self.respond(id, Some(outbound)),
            Effect::NoResponse(id) => self.respond(id, None),
            Effect::Reached(..) => {}
            Effect::Pass(_) | Effect::Part(..) => unreachable!("the router takes these effects"),
            Effect::Throttle(..) => self.fail("a client is held up, and nobody has a quota".into()),
            Effect::Close(id, reason) => {
                let link = LinkId(id.0);
                running.servers.remove(&link);
                self.note(format_args!("closes connection {}: {reason:?}", id.0));
                self.shared.borrow().send_to_client(link, Segment::Close);
            }
            Effect::IoQueue(io_queue, jobs) => {
                for job in jobs {
                    let running = self.running.as_mut().expect("just seen");
                    let (is_append, thread) = match job.thread() {
                        0 => (true, IoThread::Writer(running.node.sharding().of(job.key()))),
                        number => (false, IoThread::Flusher(number)),
                    };
                    let queue = running.io_queues.entry((io_queue, thread)).or_default();
                    queue.jobs.push(job);
                    if !std::mem::replace(&mut queue.busy, true) {
                        let after_us = self.disk_us(is_append);
                        self.schedule(after_us, HostEvent::RunIo(io_queue, thread));
                    }
                }
            }
            Effect::Job(job) => {
                let after_us = match job {
                    klamm_broker::Job::Tier(_) | klamm_broker::Job::Backup(_) => {
                        self.shared.borrow().call_store_us()
                    }
                    _ => self.disk_us(false),
                };
                self.schedule(after_us, HostEvent::Job(Box::new(job)));
            }
            Effect::Send(call) => self.send_to_peer(*call),
            // Or the disk is too full for a clean shutdown: the next start recovers.
            Effect::Failed(why) if disk_failed || (self.full && running.stopping) => {
                self.note(format_args!("gives up: {why}"));
                self.running.as_mut().expect("just seen").gave_up = true;
            }
            Effect::Failed(why) if self.is_restored && why.contains("restored from") => {
                running.gave_up = true;
                (self.is_restored, self.wants_empty_disk) = (false, why.contains("empty log directories"));
                self.note(format_args!("gives up: {why}"));
            }
            Effect::Failed(why) => self.fail(format!("the broker gives up: {why}")),
            Effect::Loggers(_) => self.fail("nobody changes the log".into()),
            Effect::Stopped => running.stopped = true,
        }
    }
}
