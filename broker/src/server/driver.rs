//! The only caller of the state machines: the control plane, the shards and the quorum. A connection, I/O queue, job or
//! timer that has an event locks the state machine briefly, and executes the effects afterwards. The same thread
//! delivers resulting events to the next shard or to the control plane, as its [`EventRouter`] decides. Events between
//! the control plane and the quorum go through queues.

use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use klamm_consensus::MetadataImage;
use klamm_storage::IoJob;
use klamm_storage::sys::Fs;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;

use super::clock::{Alarm, Clock};
use super::cpu_time::CpuTimeSampler;
use super::event_sink::EventSink;
use super::follower_sends::{FollowerSends, HeldResponses};
use super::inline_writer::InlineWriter;
use super::io_queues::{IoQueues, WriterSet};
use super::jobs::Jobs;
use super::lock::lock;
use super::mailboxes::{Mailbox, Mailboxes};
use super::memory::MemoryCharge;
use super::peers::Peers;
use super::quorum_queues::{self, EventReceiver, EventSender};
use super::shards::Shards;
use super::spans::Spans;
use super::time_slice::TimeSlice;
use super::work_queue::WorkQueue;
use crate::codec::{Inbound, Outbound, Response, served};
use crate::config::BrokerConfig;
use crate::connection::{Metadata, Splitter};
use crate::event_router::{Destination, EventQueue, EventRouter, RoutingDriver};
use crate::loggers::Loggers;
use crate::{
    ConnectionId, ControlPlane, Effect, Event, IoQueueId, Quorum, RequestId, ShardId, Sharding, StateMachines,
};

/// Events that take this long are logged at the level debug: other clients wait for them.
const LONG_EVENT_MS: u64 = 5;

/// What an event is called in the log; `None` unless long events are logged.
#[inline]
fn logged_kind(event: &Event) -> Option<&'static str> {
    tracing::enabled!(tracing::Level::DEBUG).then(|| kind_of(event))
}

#[cold]
fn kind_of(event: &Event) -> &'static str {
    match event {
        Event::Request(_, inbound) => {
            served(inbound.header.api_key).map_or("a node's request", |api| api.name)
        }
        Event::Connected(..) | Event::Disconnected(_) => "a connection's start or end",
        Event::ToShard(_) => "a Produce or a Fetch",
        Event::Referred(_) => "a shard's referrals",
        Event::IoQueue(..) => "a lane's report",
        Event::Job(_) => "a job's result",
        Event::Reply(_) => "another node's answer",
        Event::ToQuorum(_) | Event::FromQuorum(_) => "an event of the other state machine",
        Event::Tick => "a deadline",
        Event::Shutdown => "the shutdown",
    }
}

/// Makes the process log at other levels.
pub type ApplyLoggers = Box<dyn Fn(&Loggers) + Send + Sync>;

/// The state machines, and the parts that carry out their effects.
pub(super) struct Driver {
    control_plane: Mutex<ControlPlane>,
    /// The CPU time under the control plane's lock.
    pub(super) busy: CpuTimeSampler,
    alarm: Alarm,
    pub(super) shards: Shards,
    pub(super) sharding: Sharding,
    quorum: Mutex<Quorum>,
    /// An event has brought the quorum's deadline forward.
    quorum_alarm: Notify,
    to_control_plane: EventSender,
    to_quorum: EventSender,
    /// The settings and metadata after the latest event, which connections read without locking the control plane.
    seen: Mutex<(Arc<BrokerConfig>, Arc<MetadataImage>)>,
    /// The index in the metadata log of that image, which a splitter reads without any lock.
    seen_index: AtomicU64,
    /// Tells observers that the settings or the metadata have changed.
    pub(super) changes: watch::Sender<()>,
    pub(super) clock: Clock,
    pub(super) mailboxes: Arc<Mailboxes>,
    pub(super) follower_sends: FollowerSends,
    pub(super) disks: IoQueues,
    inline_writer: InlineWriter,
    pub(super) jobs: Arc<Jobs>,
    pub(super) peers: Arc<Peers>,
    pub(super) spans: Arc<Spans>,
    apply_loggers: ApplyLoggers,
    runtime: Handle,
    pub(super) quorum_runtime: Handle,
    /// Whether this broker is registered and accepts clients.
    registered: watch::Sender<bool>,
    /// How the control plane ended, once it has: cleanly, or with this error.
    end: watch::Sender<Option<Result<(), String>>>,
}

impl EventSink for Driver {
    fn submit(self: &Arc<Self>, event: Event) {
        self.submit_to(event.is_for_quorum(), event, None);
    }

    fn config(&self) -> Arc<BrokerConfig> {
        Driver::config(self)
    }
}

impl Driver {
    /// Starts the I/O queues of a node, and returns the tasks that drive its state machines. Must be called inside a
    /// runtime.
    ///
    /// # Errors
    /// When the operating system gives no thread.
    pub(super) fn start(
        StateMachines {
            node: mut control_plane,
            quorum,
        }: StateMachines,
        quorum_runtime: &Handle,
        fs: &Arc<dyn Fs>,
        config: Arc<BrokerConfig>,
        peers: Peers,
        apply_loggers: ApplyLoggers,
    ) -> std::io::Result<(Arc<Driver>, JoinSet<()>)> {
        let (to_control_plane, for_node) = quorum_queues::queue();
        let (to_quorum, for_quorum) = quorum_queues::queue();
        let mailboxes = Arc::default();
        let driver = Arc::new(Driver {
            spans: Arc::new(Spans::new(&config.traces)),
            disks: IoQueues::new(Arc::clone(fs), &config, control_plane.sharding()),
            shards: Shards::detach(&mut control_plane),
            sharding: control_plane.sharding(),
            alarm: Alarm::default(),
            seen_index: AtomicU64::new(control_plane.metadata_index()),
            changes: watch::Sender::new(()),
            seen: Mutex::new((config, Arc::clone(control_plane.image()))),
            control_plane: Mutex::new(control_plane),
            busy: CpuTimeSampler::default(),
            quorum: Mutex::new(quorum),
            quorum_alarm: Notify::new(),
            to_control_plane,
            to_quorum,
            clock: Clock::start(),
            jobs: Arc::new(Jobs::new(Arc::clone(fs), Arc::clone(&mailboxes))),
            mailboxes,
            follower_sends: FollowerSends::default(),
            inline_writer: InlineWriter::default(),
            peers: Arc::new(peers),
            apply_loggers,
            runtime: Handle::current(),
            quorum_runtime: quorum_runtime.clone(),
            registered: watch::Sender::new(false),
            end: watch::Sender::new(None),
        });
        driver.disks.start(&driver)?;
        driver.submit(Event::Tick);
        let (mut tasks, writing) = (JoinSet::new(), Arc::clone(&driver));
        let shards = driver.sharding.all().map(Destination::Shard);
        for state_machine in shards.chain([Destination::ControlPlane]) {
            tasks.spawn(Arc::clone(&driver).run_timer(state_machine));
        }
        tasks.spawn(Arc::clone(&driver).pass_to_control_plane(for_node));
        tasks.spawn_on(Arc::clone(&driver).run_quorum(for_quorum), quorum_runtime);
        tasks.spawn(async move { writing.inline_writer.run(&writing.disks).await });
        Ok((driver, tasks))
    }

    /// Handles an event, and all events that it causes in the control plane and the shards. If the quorum passes a
    /// request on to the control plane, `charge` moves with the request.
    pub(super) fn submit_to(
        self: &Arc<Self>,
        is_for_quorum: bool,
        event: Event,
        charge: Option<&mut MemoryCharge>,
    ) {
        if is_for_quorum {
            return self.submit_to_quorum(event, charge);
        }
        let (mut router, mut thread) = (WorkQueue::new(), DriverThread::new(self, None));
        router.submit(event, &mut thread);
        thread.run(&mut router);
    }

    /// Splits a Produce or a Fetch among its shards. [`Driver::send_to_shards`] delivers the parts.
    pub(super) fn split(
        self: &Arc<Self>,
        (id, mailbox): (RequestId, &Mailbox),
        inbound: Inbound,
        router: &mut EventRouter,
    ) {
        let mut thread = DriverThread::new(self, Some((id.connection, mailbox)));
        router.split(id, inbound, &mut thread);
    }

    /// Delivers the split requests to their shards. Returns whether a shard still holds batches of the connection that
    /// it has not queued for writing, and the writers that have got work.
    pub(super) fn send_to_shards(
        self: &Arc<Self>,
        connection: (ConnectionId, &Mailbox),
        router: &mut EventRouter,
    ) -> (bool, WriterSet) {
        let mut thread = DriverThread::new(self, Some(connection));
        thread.run(router);
        (thread.is_held, thread.writers)
    }

    /// Handles an event of a timer or of the quorum, and all events that it causes.
    fn run(self: &Arc<Self>, destination: Destination, event: Event) {
        let mut router = WorkQueue::new();
        router.submit_to(destination, event);
        DriverThread::new(self, None).run(&mut router);
    }

    /// Publishes the settings and the metadata. That has to happen before any client can learn of a new topic:
    /// splitters find the topic's shards in the image.
    fn publish(&self, control_plane: &ControlPlane) {
        let mut seen = lock(&self.seen);
        if !Arc::ptr_eq(&seen.0, control_plane.config()) || !Arc::ptr_eq(&seen.1, control_plane.image()) {
            self.spans.configure(&control_plane.config().traces);
            let security = &control_plane.image().security;
            let has_same_logins = security.shares_sources_with(&seen.1.security);
            *seen = (
                Arc::clone(control_plane.config()),
                Arc::clone(control_plane.image()),
            );
            self.seen_index
                .store(control_plane.metadata_index(), Ordering::Release);
            self.changes.send_replace(());
            drop(seen);
            if !has_same_logins {
                self.mailboxes.close_deleted_logins(security);
            }
        }
    }

    #[cold]
    fn log_if_long(&self, kind: &str, state_machine: &str, began_ms: u64) {
        if let took_ms @ LONG_EVENT_MS.. = self.clock.elapsed_ms() - began_ms {
            tracing::debug!("{kind} held the lock around {state_machine} for {took_ms} ms");
        }
    }

    /// Sends ticks to a shard, or to the control plane. Runs for ever.
    async fn run_timer(self: Arc<Self>, destination: Destination) {
        let alarm = match destination {
            Destination::ControlPlane => &self.alarm,
            Destination::Shard(shard) => &self.shards.slot(shard).alarm,
        };
        alarm
            .run_timer(&self.clock, || self.run(destination, Event::Tick))
            .await;
    }

    /// Handles an event of the quorum. Never waits for the control plane.
    fn submit_to_quorum(self: &Arc<Self>, event: Event, charge: Option<&mut MemoryCharge>) {
        let (mut effects, mut used) = (Vec::new(), WriterSet::default());
        {
            let mut quorum = lock(&self.quorum);
            let deadline_ms = quorum.next_deadline_ms();
            let handle = AssertUnwindSafe(|| quorum.handle(self.clock.now(), event, &mut effects));
            // After a panic the quorum's state may be wrong: a vote from it could elect two leaders.
            if std::panic::catch_unwind(handle).is_err() {
                std::process::abort()
            }
            if quorum.next_deadline_ms() < deadline_ms {
                self.quorum_alarm.notify_one();
            }
            self.to_control_plane.pass_on(&mut effects, charge);
            for effect in &mut effects {
                if let Effect::IoQueue(io_queue, jobs) = effect {
                    self.disks.enqueue(*io_queue, jobs, &mut used, None);
                }
            }
        }
        self.disks.wake_threads(used);
        let mut thread = DriverThread::new(self, None);
        effects.into_iter().for_each(|effect| thread.execute(effect));
    }

    /// Gives the quorum its ticks, and the events of the control plane. Runs for ever, on the quorum's thread.
    async fn run_quorum(self: Arc<Self>, mut inbox: EventReceiver) {
        loop {
            self.submit_to_quorum(Event::Tick, None);
            let wait_ms = lock(&self.quorum)
                .next_deadline_ms()
                .saturating_sub(self.clock.elapsed_ms());
            // Even after a long step of the controller, the thread polls its sockets before the next one.
            let mut tick = std::pin::pin!(tokio::time::sleep(Duration::from_millis(wait_ms.max(1))));
            loop {
                tokio::select! {
                    biased;
                    () = &mut tick => break,
                    () = self.quorum_alarm.notified() => break,
                    passed = inbox.next() => self.submit_to_quorum(passed.event, None),
                }
                // Many clients may have asked for large decisions: Raft's messages get their turns in between.
                tokio::task::yield_now().await;
            }
        }
    }

    /// Gives the control plane the events of the quorum. Runs for ever.
    async fn pass_to_control_plane(self: Arc<Self>, mut inbox: EventReceiver) {
        let mut slice = TimeSlice::begin();
        loop {
            let passed = inbox.next().await;
            self.run(Destination::ControlPlane, passed.event);
            drop(passed.charge);
            // New metadata can take long: connections get their turns in between.
            slice.pass().await;
        }
    }

    /// Returns once the quorum can be locked.
    pub(super) fn touch_quorum(&self) {
        drop(lock(&self.quorum));
    }

    /// Reads from the control plane. `inspect` has to be as short as an event.
    pub(super) fn inspect<T>(&self, inspect: impl FnOnce(&ControlPlane) -> T) -> T {
        let control_plane = self.shards.lock_control_plane(&self.control_plane);
        let _sample = self.busy.sample();
        inspect(&control_plane)
    }

    /// Changes the control plane's settings, and publishes them. `configure` has to be as short as an event.
    pub(super) fn configure(&self, configure: impl FnOnce(&mut ControlPlane)) {
        let mut control_plane = self.shards.lock_control_plane(&self.control_plane);
        configure(&mut control_plane);
        self.publish(&control_plane);
    }

    /// The current settings.
    pub(super) fn config(&self) -> Arc<BrokerConfig> {
        Arc::clone(&lock(&self.seen).0)
    }

    /// The current metadata of the cluster.
    pub(super) fn image(&self) -> Arc<MetadataImage> {
        Arc::clone(&lock(&self.seen).1)
    }

    /// Whether the broker has begun to accept clients.
    pub(super) fn is_registered(&self) -> bool {
        *self.registered.borrow()
    }

    /// Waits until the broker accepts clients.
    pub(super) async fn registered(&self) {
        let mut registered = self.registered.subscribe();
        // No error: the sender lives in `self`.
        let _ = registered.wait_for(|registered| *registered).await;
    }

    #[cold]
    fn note_end(&self, end: Result<(), String>) {
        // Only the first end counts.
        self.end
            .send_if_modified(|known| known.is_none().then(|| *known = Some(end)).is_some());
        self.jobs.lift_throttle();
    }

    /// Waits until the control plane has ended.
    ///
    /// # Errors
    /// Why it could not go on.
    pub(super) async fn ended(&self) -> Result<(), String> {
        let mut end = self.end.subscribe();
        // No error: the sender lives in `self`.
        let known = end.wait_for(Option::is_some).await.map(|known| known.clone());
        known.ok().flatten().unwrap_or(Ok(()))
    }
}

/// One thread's access to the state machines, while its [`EventRouter`] has work.
struct DriverThread<'a> {
    driver: &'a Arc<Driver>,
    /// The connection whose task this is.
    own: Option<(ConnectionId, &'a Mailbox)>,
    /// The other connection whose splitter was called last. Its response needs no second lookup.
    latest: Option<(ConnectionId, Arc<Mailbox>)>,
    /// The writers that have got work.
    writers: WriterSet,
    /// The writers that have got work in the current call. They are woken once its lock is released.
    unwoken: WriterSet,
    /// The writers that have left a write to the [`InlineWriter`]; `None` if the current call may leave none.
    left: Option<WriterSet>,
    /// Whether a shard still holds batches of `own` that it has not queued for writing.
    is_held: bool,
    /// The responses for `acks=1` so far. Those for the followers may come later in the same run.
    leader_acks: Option<HeldResponses>,
}

impl<'a> DriverThread<'a> {
    fn new(driver: &'a Arc<Driver>, own: Option<(ConnectionId, &'a Mailbox)>) -> DriverThread<'a> {
        DriverThread {
            driver,
            own,
            latest: None,
            writers: WriterSet::default(),
            unwoken: WriterSet::default(),
            left: None,
            is_held: false,
            leader_acks: None,
        }
    }

    fn run(&mut self, router: &mut EventRouter) {
        while router.call_next(self) {
            let unwoken = std::mem::take(&mut self.unwoken);
            self.driver.disks.wake_threads(unwoken);
            self.writers.0 |= unwoken.0;
            router.route_effects(self);
            let left = self.left.take().unwrap_or_default();
            self.driver.inline_writer.call(left, self.own.map(|(id, _)| id));
        }
        if let Some(leader_acks) = self.leader_acks.take() {
            self.driver.follower_sends.hold(leader_acks);
        }
    }

    /// Delivers a response, or keeps it until the followers have theirs.
    fn respond_after_followers(&mut self, id: RequestId, response: Outbound) {
        let Some(mailbox) = self.driver.mailboxes.get(id.connection) else {
            return;
        };
        let is_produce = matches!(response.response, Response::Produce(_));
        if is_produce && mailbox.wants_leader_acks.load(Ordering::Relaxed) {
            return (self.leader_acks.get_or_insert_default()).push(mailbox, id.sequence, response);
        }
        mailbox.respond(id.sequence, Some(response));
        if mailbox.is_of_follower.load(Ordering::Relaxed) {
            self.driver
                .follower_sends
                .on_response(id.connection, &mailbox.waiter.wake);
        }
    }

    /// Delivers the responses for followers while their shard is still locked. Otherwise another thread could acknowledge
    /// the next record, and find their connections idle.
    fn respond_to_followers(&mut self, effects: &mut Vec<Effect>) {
        let driver = self.driver;
        let is_for_follower = |effect: &mut Effect| match effect {
            Effect::Response(
                id,
                Outbound {
                    response: Response::Fetch(_),
                    ..
                },
            ) => driver
                .mailboxes
                .get(id.connection)
                .is_some_and(|to| to.is_of_follower.load(Ordering::Relaxed)),
            _ => false,
        };
        for effect in effects.extract_if(.., is_for_follower) {
            self.execute(effect);
        }
    }

    /// Lets the writes of this event be done inline, if it comes from a connection. Other events come from I/O queues
    /// and jobs, whose threads would have to wake another one anyway.
    fn allow_inline_writes(&mut self, event: &Event) {
        let is_of_worker = matches!(event, Event::Request(..) | Event::ToShard(_) | Event::Reply(_));
        self.left = (is_of_worker && self.driver.inline_writer.is_free()).then(WriterSet::default);
    }

    /// Queues I/O jobs while the state machine that made them is still locked, which keeps their order. `emptied` gets
    /// the emptied lists for reuse.
    fn queue_jobs(&mut self, effects: &mut Vec<Effect>, mut emptied: impl FnMut(IoQueueId, Vec<IoJob>)) {
        // Noted first, since a writer that is awake may write before this thread runs again.
        for effect in effects.extract_if(.., |effect| matches!(effect, Effect::Reached(..))) {
            self.execute(effect);
        }
        for effect in effects {
            if let Effect::IoQueue(io_queue, jobs) = effect {
                (self.driver.disks).enqueue(*io_queue, jobs, &mut self.unwoken, self.left.as_mut());
                emptied(*io_queue, std::mem::take(jobs));
            }
        }
    }

    /// Calls `deliver`, unless the connection is gone.
    fn with_mailbox(&self, connection: ConnectionId, deliver: impl FnOnce(&Mailbox)) {
        match (self.own, &self.latest) {
            (Some((id, mailbox)), _) if id == connection => deliver(mailbox),
            (_, Some((id, mailbox))) if *id == connection => deliver(mailbox),
            _ => self.driver.mailboxes.with(connection, deliver),
        }
    }
}

impl RoutingDriver for DriverThread<'_> {
    fn sharding(&self) -> Sharding {
        self.driver.sharding
    }

    fn call_shard(
        &mut self,
        id: ShardId,
        first: Event,
        later: &mut dyn Iterator<Item = Event>,
        effects: &mut Vec<Effect>,
    ) {
        self.allow_inline_writes(&first);
        let (driver, kind) = (self.driver, logged_kind(&first));
        let is_sender =
            |own: &ConnectionId| matches!(&first, Event::ToShard(message) if message.id.connection == *own);
        let sender = self.own.map(|(own, _)| own).filter(is_sender);
        let slot = driver.shards.slot(id);
        let deadline_ms = slot.with(|shard| {
            let now = driver.clock.now();
            shard.handle_all(now, &mut std::iter::once(first).chain(later), effects);
            if let Some(kind) = kind {
                driver.log_if_long(kind, "a shard", now.elapsed_ms);
            }
            self.queue_jobs(effects, |io_queue, emptied| shard.reuse(io_queue, emptied));
            if driver.follower_sends.is_needed() {
                self.respond_to_followers(effects);
            }
            self.is_held |= sender.is_some_and(|sender| shard.holds_batches(sender));
            shard.next_deadline_ms()
        });
        slot.alarm.fire_by(deadline_ms);
    }

    fn call_control_plane(&mut self, event: Event, effects: &mut Vec<Effect>, queue: &mut EventQueue) {
        self.allow_inline_writes(&event);
        let driver = self.driver;
        let mut control_plane = driver.shards.lock_control_plane(&driver.control_plane);
        let sample = driver.busy.sample();
        let (now, kind) = (driver.clock.now(), logged_kind(&event));
        control_plane.handle(now, event, effects);
        if let Some(kind) = kind {
            driver.log_if_long(kind, "the state machine", now.elapsed_ms);
        }
        driver.to_quorum.pass_on(effects, None);
        self.queue_jobs(effects, |_, _| {});
        driver.publish(&control_plane);
        let (deadline_ms, is_registered) = (control_plane.next_deadline_ms(), control_plane.is_registered());
        control_plane.return_shards(|shard, deadline_ms| queue.tick_if_due(shard, deadline_ms, now));
        drop(sample);
        drop(control_plane);
        driver.alarm.fire_by(deadline_ms);
        if is_registered && !*driver.registered.borrow() {
            driver.registered.send_replace(true);
        }
    }

    fn call_splitter(
        &mut self,
        connection: ConnectionId,
        call: impl FnOnce(&mut Splitter, Metadata<'_>),
    ) -> bool {
        let driver = self.driver;
        let mailbox: &Mailbox = match self.own {
            Some((id, mailbox)) if id == connection => mailbox,
            // Looked up each time: the connection may have ended since this thread's last call.
            _ => match driver.mailboxes.get(connection) {
                Some(mailbox) => &self.latest.insert((connection, mailbox)).1,
                None => return false,
            },
        };
        if let Some(splitter) = &mut *lock(&mailbox.splitter) {
            let index = driver.seen_index.load(Ordering::Acquire);
            call(splitter, (index, &|| driver.image()));
        }
        true
    }

    fn execute(&mut self, effect: Effect) {
        let driver = self.driver;
        match effect {
            Effect::Response(id, response)
                if driver.follower_sends.is_needed()
                    && matches!(response.response, Response::Produce(_) | Response::Fetch(_)) =>
            {
                self.respond_after_followers(id, response)
            }
            Effect::Response(id, response) => {
                self.with_mailbox(id.connection, |to| to.respond(id.sequence, Some(response)))
            }
            Effect::NoResponse(id) => self.with_mailbox(id.connection, |to| to.respond(id.sequence, None)),
            Effect::Reached(id, stage) => self.with_mailbox(id.connection, |to| to.reach(id.sequence, stage)),
            Effect::Throttle(connection, until_ms) => {
                self.with_mailbox(connection, |to| to.hold_until(until_ms))
            }
            Effect::Close(connection, reason) => self.with_mailbox(connection, |to| to.close(reason)),
            Effect::Job(job) => driver.jobs.queue(job, driver),
            Effect::Send(call) => match call.channel.is_of_quorum() {
                true => driver.peers.send(*call, &driver.quorum_runtime, driver),
                false => driver.peers.send(*call, &driver.runtime, driver),
            },
            Effect::Loggers(loggers) => (driver.apply_loggers)(&loggers),
            Effect::Stopped => driver.note_end(Ok(())),
            Effect::Failed(why) => driver.note_end(Err(why)),
            // Its jobs were queued under the lock.
            Effect::IoQueue(..) => {}
            Effect::Pass(_) | Effect::Part(..) => unreachable!("the router takes these effects"),
        }
    }
}
