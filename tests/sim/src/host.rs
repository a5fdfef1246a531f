//! The machine of a broker: the real node with its connections, I/O queues and blocking jobs, on a simulated disk and
//! clock. It can be killed between any two calls to the disk, and lose its power.
//!
//! This file has the data, and takes the world's events. `process` starts and ends the broker, `state_machines` runs
//! it on `threads`, and `connections` and `disk` simulate its I/O.

mod connections;
mod disk;
mod process;
mod state_machines;
mod threads;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::BytesMut;
pub use disk::DiskSpeed;
use klamm_broker::config::BrokerConfig;
use klamm_broker::connection::{Connection, Splitter};
use klamm_broker::{ControlPlane, IoQueueId, Quorum, codec};
use klamm_storage::IoJob;
use klamm_storage::sys::Fs;
use klamm_storage::sys::memory::MemoryFs;
use threads::Threads;

use crate::event::{Event, HostEvent, IoThread, StateMachineId, ThreadId};
use crate::ids::{HostId, LinkId};
use crate::peers::Peers;
use crate::settings::{self, Layout};
use crate::shards::Shards;
use crate::world::SharedWorld;

/// How long a clean shutdown may take, once a slow disk has done its work.
const SHUTDOWN_US: u64 = 60_000_000;

/// A broker draws its number of shards at each start, up to this one.
const SHARDS_MAX: u64 = 8;

/// How the broker's process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessEnd {
    /// The process is killed: written data remains.
    Kill,
    /// The machine loses its power: synced data remains, and an arbitrary part of the rest.
    PowerCut,
    /// The power is cut after a clean shutdown. Nothing may be lost.
    PowerCutAfterStop,
}

/// A simulated machine.
pub struct Host {
    id: HostId,
    shared: SharedWorld,
    config: BrokerConfig,
    /// Whether [`Host::configure_member`] sets [`settings::SHORT_SESSION`].
    pub(crate) has_short_session: bool,
    fs: MemoryFs,
    boot: u64,
    running: Option<RunningBroker>,
    /// How the broker ends when a planned fault stops the disk.
    armed: ProcessEnd,
    /// The number of disk faults before this boot.
    struck: u64,
    /// Whether the disk is almost full.
    full: bool,
    /// Whether the disk is slow.
    pub slow_disk: bool,
    /// Set while the time of the disk's work depends on its amount.
    pub disk_speed: Option<DiskSpeed>,
    /// When each piece of work on such a disk ends.
    disk_busy_until_us: Vec<u64>,
    /// While the disk hangs: the work that waits for it.
    hung: Option<Vec<HostEvent>>,
    /// How often its disk has begun to hang.
    hangs: u64,
    /// The error of this machine's clock, in addition to that of the world.
    pub skew_ms: i64,
    /// Whether the power may fail whenever the process ends. In a cluster without syncs, that may lose records.
    may_lose_power: bool,
    /// Whether a disk fault is planned in this boot.
    is_doomed: bool,
    /// Whether the disk is from a backup. Its node may end because of that, once.
    pub is_restored: bool,
    /// Whether the node has advised to start it with an empty disk.
    wants_empty_disk: bool,
    /// While the process is paused, as by SIGSTOP: the events that wait for it.
    pub paused: Option<Vec<Event>>,
    /// Responses from other brokers.
    #[cfg(test)]
    pub replies: Vec<klamm_broker::peers::PeerReply>,
}

struct RunningBroker {
    node: ControlPlane,
    quorum: Quorum,
    shards: Shards,
    /// Events on their way between the control plane and the quorum, in order.
    passed: BTreeMap<StateMachineId, VecDeque<klamm_broker::Event>>,
    threads: Threads,
    /// While the control plane is busy with a long event, for which it has borrowed all shards: the threads that wait.
    stalled: Option<Vec<ThreadId>>,
    /// Connections that have sent a response, and may begin further requests.
    freed: VecDeque<LinkId>,
    fs: Arc<dyn Fs>,
    started_us: u64,
    servers: BTreeMap<LinkId, Server>,
    io_queues: BTreeMap<(IoQueueId, IoThread), IoThreadQueue>,
    /// Requests to other brokers.
    pub(crate) peers: Peers,
    tick_at_us: Option<u64>,
    /// Whether clients can connect.
    listening: bool,
    stopping: bool,
    stopped: bool,
    /// Whether the broker stopped because of a failed disk.
    gave_up: bool,
}

impl RunningBroker {
    /// When a state machine needs its next tick.
    fn deadline_ms(&self, machine: StateMachineId) -> u64 {
        match machine {
            StateMachineId::Broker | StateMachineId::Shard(_) if self.stalled.is_some() => u64::MAX,
            StateMachineId::Shard(id) => {
                (self.shards.with(id, |shard| shard.next_deadline_ms())).unwrap_or(u64::MAX)
            }
            StateMachineId::Broker => self.node.next_deadline_ms().unwrap_or(u64::MAX),
            StateMachineId::Quorum => self.quorum.next_deadline_ms(),
        }
    }
}

/// The broker's end of a connection.
#[derive(Default)]
struct Server {
    core: Connection,
    /// Whether it belongs to the controller's listener.
    for_nodes: bool,
    /// Set for the others.
    splitter: Option<Splitter>,
    received: BytesMut,
    /// The next chunk of a request that is decoded in chunks.
    chunk: Option<(u64, codec::Inbound)>,
}

#[derive(Default)]
struct IoThreadQueue {
    jobs: Vec<IoJob>,
    busy: bool,
    /// When the thread's latest report arrives. No later one overtakes it.
    reported_us: u64,
}

impl Host {
    /// A machine with an empty disk, whose broker is a single-node cluster.
    pub fn new(id: HostId, shared: SharedWorld) -> Host {
        Host::with(id, shared, settings::broker(id, false))
    }

    /// The same, with a broker that syncs everything before it acknowledges it.
    pub fn durable(id: HostId, shared: SharedWorld) -> Host {
        Host::with(id, shared, settings::broker(id, true))
    }

    /// A machine for one of several brokers in a cluster. With `syncs`, it syncs everything before it acknowledges it.
    pub(crate) fn member(id: HostId, layout: &Layout, syncs: bool, shared: SharedWorld) -> Host {
        shared.borrow().brokers = layout.brokers;
        Host {
            may_lose_power: syncs,
            ..Host::with(id, shared, settings::member(id, layout, syncs))
        }
    }

    fn with(id: HostId, shared: SharedWorld, config: BrokerConfig) -> Host {
        let host = Host {
            id,
            shared,
            config,
            has_short_session: false,
            fs: MemoryFs::new(),
            boot: 0,
            running: None,
            armed: ProcessEnd::Kill,
            struck: 0,
            full: false,
            slow_disk: false,
            disk_speed: None,
            disk_busy_until_us: Vec::new(),
            hung: None,
            hangs: 0,
            skew_ms: 0,
            may_lose_power: true,
            is_doomed: false,
            is_restored: false,
            wants_empty_disk: false,
            paused: None,
            #[cfg(test)]
            replies: Vec::new(),
        };
        host.schedule(0, HostEvent::Boot);
        host
    }

    /// The number of disk calls so far.
    pub fn disk_calls(&self) -> u64 {
        self.fs.calls()
    }

    /// Whether the broker runs.
    pub fn is_up(&self) -> bool {
        self.running.is_some()
    }

    /// The control plane, while the node runs.
    pub fn node(&self) -> Option<&ControlPlane> {
        self.running.as_ref().map(|running| &running.node)
    }

    /// The quorum, while the node runs.
    pub fn quorum(&self) -> Option<&Quorum> {
        self.running.as_ref().map(|running| &running.quorum)
    }

    /// Whether the node serves, and neither has nor awaits a fault of its disk.
    pub fn is_sound(&self) -> bool {
        let serves = |running: &RunningBroker| {
            running.node.is_ready() && !running.stopping && running.stalled.is_none()
        };
        self.running.as_ref().is_some_and(serves) && !self.is_doomed && !self.full && self.hung.is_none()
    }

    /// The broker epoch in the first log directory's marker of a clean shutdown.
    #[cfg(test)]
    pub fn clean_epoch(&self) -> Option<i64> {
        klamm_storage::log_dir::read_clean_marker(&self.fs, "/data".as_ref()).unwrap()
    }

    /// The settings of the next boot.
    pub fn settings(&self) -> &BrokerConfig {
        &self.config
    }

    /// Gives the next boot other settings.
    pub fn configure(&mut self, config: BrokerConfig) {
        self.config = config;
    }

    /// Gives the next boot the settings of a cluster's node, with this machine's session and with `more`.
    pub fn configure_member(&mut self, layout: &Layout, syncs: bool, more: &[(&'static str, &str)]) {
        let mut more = more.to_vec();
        more.extend(self.has_short_session.then_some(settings::SHORT_SESSION));
        self.configure(settings::member_with(self.id, layout, syncs, &more));
    }

    /// The disk, for damage, and for an operator's commands while the broker is down.
    pub fn disk(&mut self) -> &mut MemoryFs {
        &mut self.fs
    }

    /// Whether clients can connect.
    pub fn is_listening(&self) -> bool {
        self.running.as_ref().is_some_and(|running| running.listening)
    }

    /// How often the broker has started.
    pub fn boots(&self) -> u64 {
        self.boot
    }

    /// Handles an event; ignores it if it belongs to an earlier boot.
    pub fn happen(&mut self, boot: u64, event: HostEvent) {
        if boot != self.boot {
            return;
        }
        if let (Some(waiting), HostEvent::RunIo(..) | HostEvent::Job(_)) = (&mut self.hung, &event) {
            return waiting.push(event);
        }
        match event {
            HostEvent::Boot if self.shared.borrow().off.contains(&self.id) => {
                self.schedule(100_000, HostEvent::Boot)
            }
            HostEvent::Boot => self.start(),
            HostEvent::Thaw(hang) if hang == self.hangs => self.thaw(),
            HostEvent::Thaw(_) => {}
            HostEvent::RunIo(io_queue, thread) => self.run_io_thread(io_queue, thread),
            HostEvent::IoCompleted(io_queue, thread, dones) => {
                let event = klamm_broker::Event::IoQueue(io_queue, dones);
                self.report(Some(ThreadId::Io(io_queue, thread)), event)
            }
            HostEvent::Job(job) => {
                let Some(running) = &self.running else { return };
                let calls = self.fs.calls();
                let done = job.run(&running.fs);
                if !self.died() {
                    let after_us = self.thread_us() + self.occupy_disk(self.fs.calls() - calls, 0);
                    self.schedule(after_us, HostEvent::JobDone(done));
                }
            }
            HostEvent::JobDone(done) => self.report(None, klamm_broker::Event::Job(done)),
            HostEvent::Passed(machine) => self.take_passed(machine),
            HostEvent::ResumeThread(thread) => self.resume_thread(thread),
            HostEvent::Unstall => {
                self.note(format_args!("its core goes on"));
                let waiting = self.running.as_mut().and_then(|running| running.stalled.take());
                for thread in waiting.into_iter().flatten() {
                    self.resume_thread(thread);
                }
                self.deliver(StateMachineId::Broker, klamm_broker::Event::Tick);
            }
            HostEvent::Tick(at_us) => {
                let Some(running) = &mut self.running else { return };
                if running.tick_at_us == Some(at_us) {
                    running.tick_at_us = None;
                    self.tick();
                }
            }
            HostEvent::ShutdownOverdue => {
                // A broker waits for the recovery of its logs, which may take minutes on a slow disk.
                let busy_until_us = self.disk_idle_at_us();
                let now_us = self.shared.borrow().now_us;
                match (busy_until_us + SHUTDOWN_US).saturating_sub(now_us) {
                    0 => self.fail("the broker does not stop".to_owned()),
                    left_us => self.schedule(left_us, HostEvent::ShutdownOverdue),
                }
            }
            HostEvent::PeerOverdue(line, number) => self.on_peer_overdue(line, number),
        }
    }

    fn schedule(&self, after_us: u64, event: HostEvent) {
        self.shared
            .borrow()
            .schedule(after_us, Event::Host(self.id, self.boot, Box::new(event)));
    }

    fn note(&self, what: std::fmt::Arguments<'_>) {
        self.shared
            .borrow()
            .note(format_args!("broker {}: {what}", self.id));
    }

    fn fail(&self, what: String) {
        self.shared.borrow().checker.fail(what);
    }
}
