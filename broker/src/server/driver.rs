//! The only caller of the two cores. A connection, lane, job or timer that has an event locks its core briefly, and
//! carries out the effects afterwards. No thread holds both locks: events between the cores go through queues.

use std::collections::{BTreeMap, VecDeque};
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use klamm_consensus::MetadataImage;
use klamm_storage::lane::Lane;
use klamm_storage::sys::Fs;
use tokio::sync::{Notify, watch};

use super::answers::Unsent;
use super::certificates::Certificates;
use super::clients::Clients;
use super::closing::{Ending, Endings};
use super::jwks::Jwks;
use super::lanes::{LANE_BYTES, Lanes};
use super::login_limits::Logins;
use super::memory::{Charge, Memory};
use super::meters::Meters;
use super::passing::{self, Inbox, Queue};
use super::peers::Peers;
use super::schemas::{self, SchemaRegistry};
use super::slow_turns::SlowTurns;
use super::spans::Spans;
use crate::config::{BrokerConfig, NetworkConfig};
use crate::job::JobKind;
use crate::loggers::Loggers;
use crate::peers::{Channel, PeerReply};
use crate::replica::{READS_AT_ONCE, WRITES_AT_ONCE};
use crate::router::{Outbound, served};
use crate::{
    ConnectionId, ConnectionInfo, Cores, Effect, Event, Job, LaneId, Node, Now, ProduceStage, Quorum,
};

/// Ticks that follow each other for this long are followed by a pause.
const LONG_TICKS_MS: u64 = 2;
const TICK_PAUSE_MS: u64 = 1;

/// The maximum number of concurrent jobs for one log directory. A directory that stalls must not use up the
/// threads that others need.
const JOBS_PER_LANE: usize = 4;

/// The maximum number of concurrent conversions for old clients, for one log directory.
const CONVERSIONS_PER_LANE: usize = 1;

/// The maximum number of concurrent timestamp look-ups in one log directory.
const LOOKUPS_PER_LANE: usize = 2;

/// The same in the bucket.
const TIER_LOOKUP_JOBS: usize = 4;

/// The jobs of partitions, and one that deletes the objects of a dropped tier.
const TIER_WRITE_JOBS: usize = WRITES_AT_ONCE + 1;

/// The maximum number of concurrent jobs that match regular expressions against all topic names.
const MATCH_JOBS: usize = 1;

/// The maximum number of concurrent jobs that read labels or write dead letters for share groups.
const SHARE_JOBS: usize = 2;

/// The maximum number of concurrent jobs that compute in short steps. Each may need a whole processor.
const COMPUTE_JOBS: usize = 2;

/// The maximum number of concurrent jobs that work on a bulky batch.
const BULKY_JOBS: usize = 1;

/// The memory that the jobs of a queue may hold together while they wait for their next step.
const WAITING_JOBS_BYTES: usize = 64 << 20;

/// Events that take this long are logged at the level debug: all other clients wait for them.
const LONG_EVENT_MS: u64 = 5;

/// How long events of the quorum's core may keep a thread before its other tasks run.
const PASSING_TURN: Duration = Duration::from_millis(1);

/// What an event is called in the log.
fn kind_of(event: &Event) -> &'static str {
    match event {
        Event::Request(_, inbound) => {
            served(inbound.header.api_key).map_or("a node's request", |api| api.name)
        }
        Event::Connected(..) | Event::Disconnected(_) => "a connection's start or end",
        Event::Lane(..) => "a lane's report",
        Event::Job(_) => "a job's result",
        Event::Reply(_) => "another node's answer",
        Event::ToQuorum(_) | Event::FromQuorum(_) => "an event of the other core",
        Event::Tick => "a deadline",
        Event::Shutdown => "the shutdown",
    }
}

/// Threads that jobs take at most, with so many log directories.
pub(super) fn job_threads(log_dirs: usize) -> usize {
    (JOBS_PER_LANE + CONVERSIONS_PER_LANE + LOOKUPS_PER_LANE) * log_dirs
        + COMPUTE_JOBS
        + BULKY_JOBS
        + MATCH_JOBS
        + SHARE_JOBS
        + TIER_WRITE_JOBS
        + READS_AT_ONCE
        + TIER_LOOKUP_JOBS
}

/// Makes the process log at other levels.
pub type ApplyLoggers = Box<dyn Fn(&Loggers) + Send + Sync>;

/// The cores and everything around them that connections share.
pub(super) struct Driver {
    node: Mutex<Node>,
    quorum: Mutex<Quorum>,
    to_node: Queue,
    to_quorum: Queue,
    quorum_runtime: tokio::runtime::Handle,
    pub(super) memory: Arc<Memory>,
    /// The same for a controller's listeners. Clients that wait for a stalled disk must not hold up Raft's messages.
    pub(super) memory_of_nodes: Arc<Memory>,
    pub(super) unsent: Unsent,
    pub(super) slow_turns: SlowTurns,
    /// The same for a controller's listeners: Raft's messages do not queue behind large requests of clients.
    pub(super) slow_turns_of_nodes: SlowTurns,
    pub(super) endings: Endings,
    pub(super) meters: Meters,
    pub(super) spans: Arc<Spans>,
    pub(super) clients: Clients,
    pub(super) network: NetworkConfig,
    pub(super) certificates: Certificates,
    pub(super) logins: Logins,
    /// The same for a controller's listeners, whose logins must not wait for tasks of other threads.
    pub(super) logins_of_nodes: Logins,
    /// Keys of identity providers.
    pub(super) jwks: Jwks,
    /// The schema registry, once it is available, for topics that accept only registered schemas.
    pub(super) schemas: OnceLock<Arc<dyn SchemaRegistry>>,
    /// The settings and metadata that connections read without locking the node.
    seen: Mutex<View>,
    mailboxes: Mutex<BTreeMap<ConnectionId, Arc<Mailbox>>>,
    next_connection: AtomicU64,
    lanes: OnceLock<Vec<Lane>>,
    /// Connections that wait until a lane has written.
    lane_waiters: Mutex<Vec<Arc<Notify>>>,
    /// Notified when a lane has a small write for [`Driver::write_as_stand_in`]. `stand_in_writes` is set
    /// while that task writes.
    stand_in: Notify,
    stand_in_writes: AtomicBool,
    fs: Arc<dyn Fs>,
    jobs: Mutex<BTreeMap<JobKind, JobQueue>>,
    runtime: tokio::runtime::Handle,
    pub(super) peers: Peers,
    apply_loggers: ApplyLoggers,
    /// When the timer fires next, in [`Now::elapsed_ms`].
    alarm_ms: AtomicU64,
    alarm: Notify,
    began: Instant,
    /// Whether this broker is registered and accepts clients.
    registered: watch::Sender<bool>,
    /// How the core ended, once it has: cleanly, or with this error.
    end: watch::Sender<Option<Result<(), String>>>,
}

/// The configuration and metadata after the latest event.
struct View {
    config: Arc<BrokerConfig>,
    image: Arc<MetadataImage>,
}

#[derive(Default)]
struct JobQueue {
    running: usize,
    waiting: VecDeque<Job>,
    /// The sum of their [`Job::memory_bytes`].
    memory_bytes: usize,
}

impl JobQueue {
    fn push(&mut self, job: Job) {
        self.memory_bytes += job.memory_bytes();
        self.waiting.push_back(job);
    }

    fn pop(&mut self) -> Option<Job> {
        let job = self.waiting.pop_front()?;
        self.memory_bytes -= job.memory_bytes();
        Some(job)
    }

    fn forget(&mut self, connection: ConnectionId) {
        self.waiting.retain(|job| {
            let stays = job.producer() != Some(connection);
            self.memory_bytes -= if stays { 0 } else { job.memory_bytes() };
            stays
        });
    }
}

/// Holds the core's responses for one connection.
#[derive(Default)]
pub(super) struct Mailbox {
    /// Notified for answers, free memory, lanes that have written, and the end.
    pub(super) wake: Arc<Notify>,
    content: Mutex<MailboxContent>,
    /// The connection reads no further request until this time, in [`Now::elapsed_ms`].
    held_until_ms: AtomicU64,
}

#[derive(Default)]
struct MailboxContent {
    answers: Vec<(u64, Option<Outbound>)>,
    /// The times at which requests reached each stage. The connection usually reads them with the next answer.
    stages: Vec<(u64, ProduceStage, Instant)>,
    /// Whether the connection is woken for [`ProduceStage::Written`], to free the memory of a request.
    awaits_writes: bool,
    closing: Option<Ending>,
}

impl Mailbox {
    /// Takes the answers that have arrived, and the reason to close the connection if there is one. `reached` gets
    /// the stages of requests, by their sequence. `awaits_writes` applies until the next call.
    pub(super) fn take(
        &self,
        awaits_writes: bool,
        mut reached: impl FnMut(u64, ProduceStage, Instant),
    ) -> (Vec<(u64, Option<Outbound>)>, Option<Ending>) {
        let mut content = lock(&self.content);
        content.awaits_writes = awaits_writes;
        for (sequence, stage, at) in std::mem::take(&mut content.stages) {
            reached(sequence, stage, at);
        }
        (std::mem::take(&mut content.answers), content.closing.take())
    }

    pub(super) fn answer(&self, sequence: u64, answer: Option<Outbound>) {
        lock(&self.content).answers.push((sequence, answer));
        self.wake.notify_one();
    }

    pub(super) fn close(&self, reason: impl Into<Ending>) {
        lock(&self.content).closing = Some(reason.into());
        self.wake.notify_one();
    }
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("nothing panics while it is held")
}

impl Driver {
    /// Starts the lanes of a node. Also returns the inboxes for [`Driver::pass_to_node`] and [`Driver::run_quorum`].
    /// Must be called inside a runtime.
    ///
    /// # Errors
    /// When the operating system gives no thread.
    pub(super) fn start(
        Cores { node, quorum }: Cores,
        quorum_runtime: tokio::runtime::Handle,
        fs: Arc<dyn Fs>,
        config: Arc<BrokerConfig>,
        certificates: Certificates,
        peers: Peers,
        apply_loggers: ApplyLoggers,
    ) -> std::io::Result<(Arc<Driver>, [Inbox; 2])> {
        let seen = View {
            config: Arc::clone(&config),
            image: Arc::clone(node.image()),
        };
        let (to_node, for_node) = passing::queue();
        let (to_quorum, for_quorum) = passing::queue();
        let driver = Arc::new(Driver {
            node: Mutex::new(node),
            quorum: Mutex::new(quorum),
            to_node,
            to_quorum,
            quorum_runtime,
            slow_turns_of_nodes: SlowTurns::default(),
            certificates,
            logins: Logins::default(),
            logins_of_nodes: Logins::default(),
            jwks: Jwks::default(),
            schemas: OnceLock::new(),
            seen: Mutex::new(seen),
            memory: Memory::new(config.network.queued_max_request_bytes),
            memory_of_nodes: Memory::new(config.network.queued_max_request_bytes),
            unsent: Unsent::default(),
            slow_turns: SlowTurns::default(),
            endings: Endings::default(),
            meters: Meters::default(),
            spans: Arc::new(Spans::new(&config.traces)),
            clients: Clients::default(),
            network: config.network.clone(),
            mailboxes: Mutex::default(),
            next_connection: AtomicU64::new(0),
            lanes: OnceLock::new(),
            lane_waiters: Mutex::default(),
            stand_in: Notify::new(),
            stand_in_writes: AtomicBool::new(false),
            fs,
            jobs: Mutex::default(),
            runtime: tokio::runtime::Handle::current(),
            peers,
            apply_loggers,
            alarm_ms: AtomicU64::new(u64::MAX),
            alarm: Notify::new(),
            began: Instant::now(),
            registered: watch::Sender::new(false),
            end: watch::Sender::new(None),
        });
        let names = std::iter::once("metadata".to_owned())
            .chain((0..config.log_dirs.len()).map(|index| format!("dir{index}")));
        let lanes = names
            .enumerate()
            .map(|(index, name)| {
                let lane = LaneId(u32::try_from(index).expect("nobody has four billion log directories"));
                let weak = Arc::downgrade(&driver);
                let report = move |dones| {
                    if let Some(driver) = Weak::upgrade(&weak) {
                        driver.submit_to(lane == LaneId::METADATA, Event::Lane(lane, dones), None);
                        driver.wake_lane_waiters();
                    }
                };
                // While the stand-in's thread is stuck, it may be that no other thread polls the sockets.
                // Spawning a task wakes one.
                let runtime = driver.runtime.clone();
                let stuck = Box::new(move || drop(runtime.spawn(async {})));
                Lane::start(&name, Arc::clone(&driver.fs), LANE_BYTES, Box::new(report), stuck)
            })
            .collect::<std::io::Result<Vec<_>>>()?;
        assert!(driver.lanes.set(lanes).is_ok(), "a driver starts once");
        driver.submit(Event::Tick);
        Ok((driver, [for_node, for_quorum]))
    }

    /// Handles an event: calls the broker's core and carries out its effects.
    pub(super) fn submit(self: &Arc<Self>, event: Event) {
        self.submit_to(false, event, None);
    }

    /// The same for either core. If the quorum's core passes a request on, that takes `charge` with it. Returns the
    /// lanes of log directories that got work.
    pub(super) fn submit_to(
        self: &Arc<Self>,
        is_for_quorum: bool,
        event: Event,
        charge: Option<&mut Charge>,
    ) -> Lanes {
        if is_for_quorum {
            self.submit_to_quorum(event, charge);
            return Lanes::default();
        }
        let (deadline, lanes) = self.handle(event);
        if let Some(deadline) = deadline
            && self.alarm_ms.fetch_min(deadline, Ordering::AcqRel) > deadline
        {
            self.alarm.notify_one();
        }
        lanes
    }

    /// Handles an event of the broker's core. Returns its next deadline, and the lanes that got work.
    fn handle(self: &Arc<Self>, event: Event) -> (Option<u64>, Lanes) {
        let mut lanes = Lanes::default();
        let mut effects = Vec::new();
        // Other events come from lanes and jobs, whose threads would have to wake another one anyway.
        let offers_stand_in = matches!(event, Event::Request(..) | Event::Reply(_))
            && !self.stand_in_writes.load(Ordering::Relaxed);
        let mut is_left_to_stand_in = false;
        let (deadline, changed, is_registered) = {
            // After a panic the node's state may be wrong: acknowledging from it could lose records.
            let Ok(mut node) = self.node.lock() else {
                std::process::abort()
            };
            let (now, kind) = (self.now(), kind_of(&event));
            node.handle(now, event, &mut effects);
            if tracing::enabled!(tracing::Level::DEBUG)
                && let took_ms @ LONG_EVENT_MS.. = self.elapsed_ms() - now.elapsed_ms
            {
                tracing::debug!("{kind} held the lock around the core for {took_ms} ms");
            }
            self.note_stages(&effects);
            self.to_quorum.pass_on(&mut effects, None);
            // Submitted under the lock, so that a lane gets its work in the order in which the core decided it.
            effects.retain_mut(|effect| match effect {
                Effect::Lane(lane, jobs) => {
                    lanes.add(*lane);
                    let (lane, jobs) = (self.lane(*lane), std::mem::take(jobs));
                    match offers_stand_in {
                        true => is_left_to_stand_in |= lane.submit_for_stand_in(jobs),
                        false => lane.submit(jobs),
                    }
                    false
                }
                _ => true,
            });
            let changed = self.changed_view(&node);
            (node.next_deadline_ms(), changed, node.is_registered())
        };
        if is_registered && !*self.registered.borrow() {
            self.registered.send_replace(true);
        }
        if let Some(seen) = changed {
            // Both under one lock: two threads may get here with different settings.
            let mut shared = lock(&self.seen);
            self.spans.configure(&seen.config.traces);
            *shared = seen;
        }
        for effect in effects {
            self.carry_out(effect);
        }
        if is_left_to_stand_in {
            self.stand_in.notify_one();
        }
        (deadline, lanes)
    }

    /// Handles an event of the quorum's core. Never waits for the broker's core.
    fn submit_to_quorum(self: &Arc<Self>, event: Event, charge: Option<&mut Charge>) {
        let mut effects = Vec::new();
        {
            let mut quorum = lock(&self.quorum);
            let handle = AssertUnwindSafe(|| quorum.handle(self.now(), event, &mut effects));
            // After a panic the quorum's state may be wrong: a vote from it could elect two leaders.
            if std::panic::catch_unwind(handle).is_err() {
                std::process::abort()
            }
            self.to_node.pass_on(&mut effects, charge);
            for effect in &mut effects {
                if let Effect::Lane(lane, jobs) = effect {
                    self.lane(*lane).submit(std::mem::take(jobs));
                }
            }
        }
        for effect in effects {
            self.carry_out(effect);
        }
    }

    /// Gives the quorum's core its ticks, and the events of the broker's core. Runs for ever, on the quorum's thread.
    pub(super) async fn run_quorum(self: Arc<Self>, mut inbox: Inbox) {
        loop {
            self.submit_to_quorum(Event::Tick, None);
            let wait_ms = lock(&self.quorum)
                .next_deadline_ms()
                .saturating_sub(self.elapsed_ms());
            let mut tick = std::pin::pin!(tokio::time::sleep(Duration::from_millis(wait_ms)));
            loop {
                tokio::select! {
                    biased;
                    () = &mut tick => break,
                    passed = inbox.next() => self.submit_to_quorum(passed.event, None),
                }
                // Many clients may have asked for large decisions: Raft's messages get their turns in between.
                tokio::task::yield_now().await;
            }
        }
    }

    /// Gives the broker's core the events of the quorum's core. Runs for ever.
    pub(super) async fn pass_to_node(self: Arc<Self>, mut inbox: Inbox) {
        let mut busy = Duration::ZERO;
        loop {
            let passed = inbox.next().await;
            let began = Instant::now();
            self.submit(passed.event);
            drop(passed.charge);
            busy += began.elapsed();
            // New metadata can take long: connections get their turns in between.
            if busy >= PASSING_TURN {
                busy = Duration::ZERO;
                tokio::task::yield_now().await;
            }
        }
    }

    /// See [`Server::own_threads`](super::Server::own_threads).
    pub(super) fn run_on_own_threads(&self, errand: fn()) {
        self.lanes().iter().for_each(|lane| lane.run_when_idle(errand));
        self.quorum_runtime.spawn(async move { errand() });
    }

    /// Returns once the quorum's core can be locked.
    pub(super) fn touch_quorum(&self) {
        drop(lock(&self.quorum));
    }

    /// Notes the times of stages. This comes before a lane is woken, which may write before this thread runs again.
    fn note_stages(&self, effects: &[Effect]) {
        for effect in effects {
            if let Effect::Reached(request, stage) = effect
                && let Some(mailbox) = self.mailbox(request.connection)
            {
                let reached = (request.sequence, *stage, Instant::now());
                let mut content = lock(&mailbox.content);
                content.stages.push(reached);
                if content.awaits_writes && *stage == ProduceStage::Written {
                    mailbox.wake.notify_one();
                }
            }
        }
    }

    /// Reads from the core. `inspect` has to be as short as an event.
    pub(super) fn inspect<T>(&self, inspect: impl FnOnce(&Node) -> T) -> T {
        let Ok(node) = self.node.lock() else {
            std::process::abort()
        };
        inspect(&node)
    }

    /// The lanes of the metadata log and of the log directories, in the order of `log.dirs`.
    pub(super) fn lanes(&self) -> &[Lane] {
        self.lanes.get().map_or(&[], Vec::as_slice)
    }

    /// The settings and metadata for connections, if they have changed.
    fn changed_view(&self, node: &Node) -> Option<View> {
        let seen = lock(&self.seen);
        let is_same = Arc::ptr_eq(&seen.config, node.config()) && Arc::ptr_eq(&seen.image, node.image());
        (!is_same).then(|| View {
            config: Arc::clone(node.config()),
            image: Arc::clone(node.image()),
        })
    }

    /// The current settings.
    pub(super) fn config(&self) -> Arc<BrokerConfig> {
        Arc::clone(&lock(&self.seen).config)
    }

    /// The current metadata of the cluster.
    pub(super) fn image(&self) -> Arc<MetadataImage> {
        Arc::clone(&lock(&self.seen).image)
    }

    fn carry_out(self: &Arc<Self>, effect: Effect) {
        match effect {
            Effect::Answer(request, answer) => {
                if let Some(mailbox) = self.mailbox(request.connection) {
                    mailbox.answer(request.sequence, Some(answer));
                }
            }
            Effect::NoAnswer(request) => {
                if let Some(mailbox) = self.mailbox(request.connection) {
                    mailbox.answer(request.sequence, None);
                }
            }
            Effect::Throttle(connection, until_ms) => {
                if let Some(mailbox) = self.mailbox(connection) {
                    mailbox.held_until_ms.fetch_max(until_ms, Ordering::Relaxed);
                }
            }
            Effect::Close(connection, reason) => {
                if let Some(mailbox) = self.mailbox(connection) {
                    mailbox.close(reason);
                }
            }
            Effect::Job(job) => self.queue_job(job),
            Effect::Send(call) => self.peers.send(self, *call),
            Effect::Loggers(loggers) => (self.apply_loggers)(&loggers),
            Effect::Stopped => self.note_end(Ok(())),
            Effect::Failed(why) => self.note_end(Err(why)),
            // Already carried out under the lock.
            Effect::Lane(..) | Effect::Reached(..) | Effect::Pass(_) => {}
        }
    }

    /// The runtime for tasks.
    pub(super) fn runtime(&self) -> &tokio::runtime::Handle {
        &self.runtime
    }

    /// The runtime that serves a channel to another node.
    pub(super) fn runtime_of(&self, channel: Channel) -> &tokio::runtime::Handle {
        match channel.is_of_quorum() {
            true => &self.quorum_runtime,
            false => &self.runtime,
        }
    }

    /// Gives a reply to the core that has sent the request.
    pub(super) fn submit_reply(self: &Arc<Self>, reply: PeerReply) {
        self.submit_to(reply.channel.is_of_quorum(), Event::Reply(reply), None);
    }

    /// How long a connection must still wait before it reads another request.
    pub(super) fn held_for(&self, mailbox: &Mailbox) -> Option<Duration> {
        let until_ms = mailbox.held_until_ms.load(Ordering::Relaxed);
        // Few connections are throttled; the others need not read the clock.
        let left_ms = (until_ms > 0).then(|| until_ms.saturating_sub(self.elapsed_ms()));
        left_ms.filter(|left| *left > 0).map(Duration::from_millis)
    }

    fn elapsed_ms(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    pub(super) fn now(&self) -> Now {
        let elapsed_ms = self.elapsed_ms();
        let unix_ms = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .map_or(0, |since| i64::try_from(since.as_millis()).unwrap_or(i64::MAX));
        Now { elapsed_ms, unix_ms }
    }

    fn lane(&self, lane: LaneId) -> &Lane {
        let lanes = self.lanes.get().expect("lanes start before the first event");
        &lanes[usize::try_from(lane.0).expect("32 bits fit")]
    }

    // ---- connections

    /// Waits until the broker accepts clients.
    pub(super) async fn registered(&self) {
        // No error: the sender lives in `self`.
        let _ = self
            .registered
            .subscribe()
            .wait_for(|registered| *registered)
            .await;
    }

    /// Adds a connection.
    pub(super) fn connect(
        self: &Arc<Self>,
        info: ConnectionInfo,
        is_for_nodes: bool,
    ) -> (ConnectionId, Arc<Mailbox>) {
        let id = ConnectionId(self.next_connection.fetch_add(1, Ordering::Relaxed));
        let mailbox = Arc::new(Mailbox::default());
        lock(&self.mailboxes).insert(id, Arc::clone(&mailbox));
        self.submit_to(is_for_nodes, Event::Connected(id, info), None);
        (id, mailbox)
    }

    /// Removes a connection that has ended.
    pub(super) fn disconnect(self: &Arc<Self>, id: ConnectionId, is_for_nodes: bool) {
        lock(&self.mailboxes).remove(&id);
        self.unsent.release(id);
        self.submit_to(is_for_nodes, Event::Disconnected(id), None);
        // These jobs keep their requests in memory, which no budget counts any more.
        for kind in [JobKind::Compute, JobKind::Bulky] {
            if let Some(queue) = lock(&self.jobs).get_mut(&kind) {
                queue.forget(id);
            }
        }
    }

    fn mailbox(&self, id: ConnectionId) -> Option<Arc<Mailbox>> {
        lock(&self.mailboxes).get(&id).cloned()
    }

    /// Closes all connections once their pending answers are sent.
    pub(super) fn close_all(&self) {
        for mailbox in lock(&self.mailboxes).values() {
            mailbox.close(Ending::Shutdown);
        }
    }

    /// The number of connections.
    pub(super) fn connections(&self) -> usize {
        lock(&self.mailboxes).len()
    }

    /// Whether one of the lanes in `used` has reached its queue limit, or any lane twice that limit. If so,
    /// the next lane that completes a write notifies `wake`.
    pub(super) fn must_wait_for_lanes(&self, used: Lanes, wake: &Arc<Notify>) -> bool {
        let full = || {
            let lanes = self.lanes.get();
            lanes.is_some_and(|lanes| used.must_wait(lanes.iter().map(Lane::queued_bytes)))
        };
        if !full() {
            return false;
        }
        lock(&self.lane_waiters).push(Arc::clone(wake));
        // Checked again: a lane that wrote just before the push did not notify `wake`.
        full()
    }

    /// Performs the small writes that lanes leave to a stand-in. Runs for ever.
    ///
    /// This task runs right after the connection that has woken it, on the same thread. One task serves all
    /// lanes, so stalled disks can block only one of the threads that serve connections, and no connection's
    /// task.
    pub(super) async fn write_as_stand_in(self: Arc<Self>) {
        loop {
            self.stand_in.notified().await;
            for lane in self.lanes() {
                self.stand_in_writes.store(true, Ordering::Relaxed);
                let has_written = lane.write_as_stand_in();
                self.stand_in_writes.store(false, Ordering::Relaxed);
                if has_written {
                    // The connection that the report woke last can run only on this thread. It must not wait behind the
                    // next write, which may stall.
                    tokio::task::yield_now().await;
                }
            }
        }
    }

    fn wake_lane_waiters(&self) {
        for wake in std::mem::take(&mut *lock(&self.lane_waiters)) {
            wake.notify_one();
        }
    }

    // ---- jobs

    fn queue_job(self: &Arc<Self>, job: Job) {
        let kind = job.kind();
        let at_once = match kind {
            JobKind::Disk(_) => JOBS_PER_LANE,
            JobKind::Convert(_) => CONVERSIONS_PER_LANE,
            JobKind::LookUp(_) => LOOKUPS_PER_LANE,
            JobKind::Compute => COMPUTE_JOBS,
            JobKind::Bulky => BULKY_JOBS,
            JobKind::Match => MATCH_JOBS,
            JobKind::Share => SHARE_JOBS,
            JobKind::TierWrite => TIER_WRITE_JOBS,
            JobKind::TierRead => READS_AT_ONCE,
            JobKind::TierLookUp => TIER_LOOKUP_JOBS,
        };
        let mut jobs = lock(&self.jobs);
        let queue = jobs.entry(kind).or_default();
        if queue.running < at_once {
            queue.running += 1;
            self.spawn_job(kind, job);
        } else {
            queue.push(job);
        }
    }

    fn spawn_job(self: &Arc<Self>, kind: JobKind, job: Job) {
        let driver = Arc::clone(self);
        self.runtime.spawn_blocking(move || {
            let mut next = Some(job);
            while let Some(job) = next {
                let began = Instant::now();
                let ran = job.run_part(&driver.fs);
                let took_us = u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX);
                let rest = match ran {
                    Ok(mut done) => {
                        done.set_took_us(took_us);
                        schemas::submit(&driver, done);
                        None
                    }
                    Err(mut rest) => {
                        rest.add_took_us(took_us);
                        Some(rest)
                    }
                };
                next = driver.next_job(kind, rest);
            }
        });
    }

    /// The next job of a kind. The `rest` of an unfinished job goes to the end of the queue for its kind. If that has
    /// no room for its memory, the job is set aside. If its connection is gone, the job ends.
    fn next_job(self: &Arc<Self>, kind: JobKind, mut rest: Option<Job>) -> Option<Job> {
        rest.take_if(|rest| rest.producer().is_some_and(|id| self.mailbox(id).is_none()));
        let mut jobs = lock(&self.jobs);
        let queue = jobs.entry(kind).or_default();
        let free_bytes = WAITING_JOBS_BYTES - queue.memory_bytes;
        let stays = |rest: &mut Job| rest.kind() == kind && rest.memory_bytes() <= free_bytes;
        if let Some(rest) = rest.take_if(stays) {
            queue.push(rest);
        }
        let next = queue.pop();
        if next.is_none() {
            queue.running -= 1;
        }
        drop(jobs);
        if let Some(mut other) = rest {
            other.set_aside();
            self.queue_job(other);
        }
        next
    }

    // ---- time

    /// Sends [`Event::Tick`] to the core whenever a deadline of the core has passed. Runs for ever.
    pub(super) async fn keep_time(self: Arc<Self>) {
        let mut busy_since_ms = None;
        loop {
            let alarm_ms = self.alarm_ms.load(Ordering::Acquire);
            let now_ms = self.now().elapsed_ms;
            if alarm_ms <= now_ms {
                // Reset before the tick: a deadline set from here on fires again.
                self.alarm_ms.store(u64::MAX, Ordering::Release);
                if let Some(deadline) = self.handle(Event::Tick).0 {
                    self.alarm_ms.fetch_min(deadline, Ordering::AcqRel);
                }
                // After a tick, the next one may be due at once. The lock is not fair: without a pause, this thread would take it
                // again before any waiting thread has woken up.
                if self.now().elapsed_ms >= *busy_since_ms.get_or_insert(now_ms) + LONG_TICKS_MS {
                    tokio::time::sleep(Duration::from_millis(TICK_PAUSE_MS)).await;
                    busy_since_ms = None;
                }
                continue;
            }
            busy_since_ms = None;
            let sleep = std::time::Duration::from_millis(alarm_ms - now_ms);
            tokio::select! {
                () = self.alarm.notified() => {}
                () = tokio::time::sleep(sleep), if alarm_ms != u64::MAX => {}
            }
        }
    }

    // ---- the end

    fn note_end(&self, end: Result<(), String>) {
        // Only the first end counts.
        self.end
            .send_if_modified(|known| known.is_none().then(|| *known = Some(end)).is_some());
    }

    /// Asks the core to stop in good order.
    pub(super) fn stop(self: &Arc<Self>) {
        self.submit(Event::Shutdown);
    }

    /// Waits until the core has ended.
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RequestId;

    #[test]
    fn the_batches_of_a_connection_that_is_gone_leave_the_queue() {
        let mut queue = JobQueue::default();
        for connection in [1, 2, 1].map(ConnectionId) {
            queue.push(Job::prepare(
                RequestId {
                    connection,
                    sequence: 0,
                },
                Vec::new(),
            ));
        }
        queue.forget(ConnectionId(1));
        let left = std::iter::from_fn(|| queue.pop()?.producer());
        assert_eq!(Vec::from_iter(left), [ConnectionId(2)]);
    }
}
