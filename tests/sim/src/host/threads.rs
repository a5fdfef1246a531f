//! The threads that call the control plane and the shards. Each runs the server's [`EventRouter`], and may be preempted
//! between any two of its steps.

use std::collections::{BTreeMap, VecDeque};

use klamm_broker::connection::Splitter;
use klamm_broker::event_router::{Destination, EventRouter};

use super::Host;
use crate::event::{HostEvent, ThreadId};

/// In percent: how often other threads run between two steps of a thread.
const PREEMPTION_CHANCE: u64 = 10;

/// The threads that have work.
#[derive(Default)]
pub(super) struct Threads {
    by_id: BTreeMap<ThreadId, BrokerThread>,
    /// The number of [`ThreadId::Single`]s so far.
    singles: u64,
}

#[derive(Default)]
struct BrokerThread {
    /// Events that the thread has not begun, each with its destination if the thread knows that.
    backlog: VecDeque<(Option<Destination>, klamm_broker::Event)>,
    router: EventRouter,
    /// Whether the thread is running or waits to be resumed. Then it takes new events by itself.
    is_busy: bool,
}

fn is_for_splitter(event: &klamm_broker::Event) -> bool {
    matches!(event, klamm_broker::Event::Request(_, inbound) if Splitter::takes(inbound))
}

impl Host {
    /// Gives an event to a thread, or to a new one, and runs the thread.
    pub(super) fn run_event(
        &mut self,
        thread: Option<ThreadId>,
        destination: Option<Destination>,
        event: klamm_broker::Event,
    ) {
        let Some(running) = &mut self.running else { return };
        let thread = thread.unwrap_or_else(|| {
            running.threads.singles += 1;
            ThreadId::Single(running.threads.singles)
        });
        self.queue_event(thread, destination, event);
        self.run_thread(thread);
    }

    /// Gives an event to a thread, after its earlier ones.
    pub(super) fn queue_event(
        &mut self,
        thread: ThreadId,
        destination: Option<Destination>,
        event: klamm_broker::Event,
    ) {
        if let Some(running) = &mut self.running {
            let thread = running.threads.by_id.entry(thread).or_default();
            thread.backlog.push_back((destination, event));
        }
    }

    /// Runs a thread, unless it is busy already.
    pub(super) fn run_thread(&mut self, id: ThreadId) {
        if self.thread(id).is_some_and(|thread| !thread.is_busy) {
            self.resume_thread(id);
        }
    }

    /// Runs a thread until it has no work, is preempted, or has to wait for a stalled control plane.
    pub(super) fn resume_thread(&mut self, id: ThreadId) {
        let Some(thread) = self.thread(id) else { return };
        thread.is_busy = true;
        let mut router = std::mem::take(&mut thread.router);
        loop {
            let Some(running) = &mut self.running else { return };
            if let Some(waiting) = &mut running.stalled {
                waiting.push(id);
                break;
            }
            self.step(id, &mut router);
            let Some(running) = &mut self.running else { return };
            if router.is_idle() && running.threads.by_id[&id].backlog.is_empty() {
                running.threads.by_id.remove(&id);
                break;
            }
            if self.shared.borrow().random.chance(PREEMPTION_CHANCE) {
                self.schedule(self.thread_us(), HostEvent::ResumeThread(id));
                break;
            }
        }
        if let Some(thread) = self.thread(id) {
            thread.router = router;
        }
        self.after_calls();
    }

    fn step(&mut self, id: ThreadId, router: &mut EventRouter) {
        if router.has_effects() {
            return router.route_effects(self);
        }
        if router.is_idle() {
            // Like a connection's task, split all Produces and Fetches that have arrived before locking a shard.
            let next_request =
                |thread: &mut BrokerThread| thread.backlog.pop_front_if(|(_, event)| is_for_splitter(event));
            let mut has_split = false;
            while let Some((_, request)) = self.thread(id).and_then(next_request) {
                router.submit(request, self);
                has_split = true;
            }
            if has_split {
                return;
            }
            match self.thread(id).and_then(|thread| thread.backlog.pop_front()) {
                Some((Some(destination), event)) => router.submit_to(destination, event),
                Some((None, event)) => router.submit(event, self),
                None => {}
            }
        }
        router.call_next(self);
    }

    fn thread(&mut self, id: ThreadId) -> Option<&mut BrokerThread> {
        self.running.as_mut()?.threads.by_id.get_mut(&id)
    }
}
