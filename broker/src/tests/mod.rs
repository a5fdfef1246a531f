//! The whole node on a file system in memory: events in, effects carried out at once and in order.

mod admin;
mod backup;
mod broker_lists;
mod commit_syncs;
mod controller;
mod disk;
mod faults;
mod features;
mod fetch;
mod first_use;
mod first_users;
mod following;
mod gate;
mod groups;
mod internal_topics;
mod inventory;
mod jobs;
mod log;
mod loggers;
mod long_responses;
mod markers;
mod metrics;
mod mirror;
mod moves;
mod names;
mod old_formats;
mod power;
mod produce;
mod quotas;
mod reloads;
mod repeated_fetch;
mod schemas;
mod settings;
mod shards;
mod shares;
mod standby;
mod state_memory;
mod telemetry;
mod tier;
mod transactions;
mod versions;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use klamm_protocol::messages::create_topics::{CreatableTopic, CreatableTopicConfig, CreateTopicsRequest};
use klamm_protocol::record::{BatchBuilder, Compression};
use klamm_protocol::{ErrorCode, Message, Records, Str, frame};
use klamm_security::Identity;
use klamm_storage::io_queue;
use klamm_storage::sys::memory::MemoryFs;
use klamm_storage::sys::{self, Fs};

use crate::codec::Response;
use crate::config::{Assignment, Origin, load};
use crate::control_plane::StateMachines;
use crate::control_plane::startup::StartError;
use crate::job::JobKind;
use crate::loggers::Loggers;
use crate::{
    CloseReason, ConnectionId, ConnectionInfo, ControlPlane, Effect, Event, IoQueueId, Job, JobDone, Now,
    RequestId, codec,
};

const CLIENT: ConnectionId = ConnectionId(1);

/// A node, and the responses to the requests that it got.
pub(crate) struct Harness {
    pub disk: MemoryFs,
    fs: Arc<dyn Fs>,
    settings: Vec<(String, String)>,
    pub state_machines: StateMachines,
    now: Now,
    sequence: u64,
    responses: BTreeMap<u64, Response>,
    /// The latest response as bytes.
    encoded: Bytes,
    /// The number of responses to each request.
    response_counts: BTreeMap<u64, usize>,
    pub closed: Vec<(ConnectionId, CloseReason)>,
    /// Connections that are not read for this many milliseconds.
    pub held: Vec<(ConnectionId, u64)>,
    pub stopped: bool,
    /// Why the node cannot go on, if it cannot.
    pub failed: Option<String>,
    /// The levels of the log, once a client has changed them.
    pub loggers: Option<Loggers>,
    /// I/O queues that are stopped, with their jobs.
    stalled: BTreeMap<IoQueueId, Vec<klamm_storage::IoJob>>,
    /// The kinds of all jobs so far.
    job_kinds: BTreeSet<JobKind>,
    /// Bytes that each job has read from logs so far.
    read_bytes: Vec<usize>,
    /// The log of each compaction so far.
    compacted: Vec<klamm_storage::LogKey>,
    /// Jobs that open logs, if they are not run at once.
    unopened: Option<Vec<Job>>,
    /// Calls to the bucket, while they hang.
    hanging: Option<Vec<Job>>,
    /// Jobs of moves between log directories, if they are not run at once.
    moving: Option<Vec<Job>>,
    /// Requests to other nodes.
    sent: Vec<crate::peers::PeerCall>,
}

impl Harness {
    /// A node that is up, on an empty disk.
    pub(crate) fn new(settings: &[(&str, &str)]) -> Harness {
        let settings = settings
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let mut harness = Harness::open(MemoryFs::new(), settings.collect(), None);
        harness.begin();
        harness
    }

    fn open(disk: MemoryFs, settings: Vec<(String, String)>, unopened: Option<Vec<Job>>) -> Harness {
        Harness::try_open(disk, settings, unopened).expect("nothing speaks against it")
    }

    /// A node on the contents of a disk; it may refuse to start.
    pub(crate) fn try_open(
        disk: MemoryFs,
        settings: Vec<(String, String)>,
        unopened: Option<Vec<Job>>,
    ) -> Result<Harness, StartError> {
        let fixed = [
            ("log.dirs", "/a,/b"),
            ("listeners", "PLAINTEXT://:9092"),
            ("node.id", "1"),
            ("klamm.shards", "3"),
        ];
        let fixed = fixed.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let assignments: Vec<Assignment> = fixed
            .into_iter()
            .chain(settings.iter().cloned())
            .map(|(name, value)| Assignment {
                name,
                value,
                origin: Origin::CommandLine,
            })
            .collect();
        let config = load(&assignments, None)
            .expect("the settings of a test are right")
            .config;
        let fs = disk.shared();
        let now = Now {
            elapsed_ms: 1,
            unix_ms: 1_700_000_000_000,
        };
        let mut state_machines = ControlPlane::open(&fs, config, 7 + disk.calls(), now.unix_ms)?;
        if settings.iter().any(|(name, _)| name == "klamm.storage.url") {
            state_machines.node.set_bucket(tier::bucket());
        }
        let mut harness = Harness {
            disk,
            fs,
            settings,
            state_machines,
            now,
            sequence: 0,
            responses: BTreeMap::new(),
            response_counts: BTreeMap::new(),
            encoded: Bytes::new(),
            closed: Vec::new(),
            held: Vec::new(),
            stopped: false,
            failed: None,
            loggers: None,
            stalled: BTreeMap::new(),
            job_kinds: BTreeSet::new(),
            read_bytes: Vec::new(),
            compacted: Vec::new(),
            hanging: None,
            unopened,
            moving: None,
            sent: Vec::new(),
        };
        harness.connect(CLIENT);
        harness.tick();
        Ok(harness)
    }

    /// Opens all logs.
    pub(crate) fn begin(&mut self) {
        self.open_logs();
        assert!(self.state_machines.node.is_ready(), "a node alone is up at once");
    }

    /// The same, without checking the result.
    pub(crate) fn open_logs(&mut self) {
        for job in self.unopened.take().unwrap_or_default() {
            let done = job.run(&self.fs);
            self.event(Event::Job(done));
        }
    }

    /// The same disk with another process, after the first one was killed.
    pub(crate) fn restart(self) -> Harness {
        let mut harness = self.restart_slowly();
        harness.begin();
        harness
    }

    /// The same, but no log is open before [`begin`](Self::begin).
    pub(crate) fn restart_slowly(self) -> Harness {
        let Harness {
            disk,
            settings,
            state_machines,
            ..
        } = self;
        drop(state_machines);
        Harness::open(disk.kill(), settings, Some(Vec::new()))
    }

    pub(crate) fn connect(&mut self, id: ConnectionId) {
        self.connect_as(id, Identity::anonymous());
    }

    pub(crate) fn connect_as(&mut self, id: ConnectionId, identity: Identity) {
        let info = ConnectionInfo {
            listener: "PLAINTEXT".into(),
            peer: ([127, 0, 0, 1], 40_000).into(),
            local: ([127, 0, 0, 1], 9092).into(),
            identity,
            software: None,
        };
        self.event(Event::Connected(id, info));
    }

    /// Passes in an event, and carries out all effects that follow.
    pub(crate) fn event(&mut self, event: Event) {
        let mut effects = Vec::new();
        self.state_machines.handle(self.now, event, &mut effects);
        let mut effects: std::collections::VecDeque<Effect> = effects.into();
        while let Some(effect) = effects.pop_front() {
            let back = match effect {
                Effect::Response(id, outbound) => {
                    let encoded = codec::encode(&outbound).expect("an answer fits its version");
                    self.encoded = Bytes::from(encoded.concat());
                    *self.response_counts.entry(id.sequence).or_default() += 1;
                    self.responses.insert(id.sequence, outbound.response);
                    continue;
                }
                Effect::NoResponse(_) | Effect::Reached(..) => continue,
                Effect::Throttle(id, until_ms) => {
                    self.held.push((id, until_ms - self.now.elapsed_ms));
                    continue;
                }
                Effect::Close(id, reason) => {
                    self.closed.push((id, reason));
                    continue;
                }
                Effect::Stopped => {
                    self.stopped = true;
                    continue;
                }
                Effect::Failed(reason) => {
                    self.failed.get_or_insert(reason);
                    continue;
                }
                Effect::Loggers(loggers) => {
                    self.loggers = Some(loggers);
                    continue;
                }
                Effect::Pass(_) | Effect::Part(..) => unreachable!("`Cores` passes events on"),
                // There is no other broker, so only a test replies.
                Effect::Send(call) => {
                    self.sent.push(*call);
                    continue;
                }
                Effect::IoQueue(io_queue, jobs) => match self.stalled.get_mut(&io_queue) {
                    Some(waiting) => {
                        waiting.extend(jobs);
                        continue;
                    }
                    None => Event::IoQueue(io_queue, io_queue::run(&self.fs, jobs)),
                },
                Effect::Job(job @ (Job::Tier(_) | Job::Backup(_))) if self.hanging.is_some() => {
                    self.hanging.as_mut().expect("it is some").push(job);
                    continue;
                }
                Effect::Job(job @ Job::OpenLog(_)) if self.unopened.is_some() => {
                    self.unopened.as_mut().expect("it is some").push(job);
                    continue;
                }
                Effect::Job(job @ Job::Move(_)) if self.moving.is_some() => {
                    self.moving.as_mut().expect("it is some").push(job);
                    continue;
                }
                Effect::Job(job) => {
                    self.job_kinds.insert(job.kind());
                    let done = job.run(&self.fs);
                    if let JobDone::Compacted(key, _) = &done {
                        self.compacted.push(*key);
                    }
                    if let JobDone::Read(read) = &done {
                        let read = read.results.iter().flatten();
                        self.read_bytes
                            .push(read.map(|extents| extents.records.len()).sum());
                    }
                    Event::Job(done)
                }
            };
            let mut more = Vec::new();
            self.state_machines.handle(self.now, back, &mut more);
            effects.extend(more);
        }
    }

    pub(crate) fn tick(&mut self) {
        self.event(Event::Tick);
    }

    /// Advances the time, with a tick at each deadline of the node.
    pub(crate) fn pass_ms(&mut self, ms: u64) {
        let end = self.now.elapsed_ms + ms;
        while let deadline = self.state_machines.next_deadline_ms()
            && deadline <= end
        {
            let step = deadline.saturating_sub(self.now.elapsed_ms);
            self.now.elapsed_ms += step;
            self.now.unix_ms += step as i64;
            self.tick();
            let next = self.state_machines.next_deadline_ms();
            assert!(next > self.now.elapsed_ms, "a tick does all that is due");
        }
        self.now.unix_ms += (end - self.now.elapsed_ms) as i64;
        self.now.elapsed_ms = end;
    }

    /// Stops the I/O queues of all log directories.
    pub(crate) fn stall_io_queues(&mut self) {
        for (io_queue, _) in self
            .state_machines
            .node
            .io_queues()
            .into_iter()
            .filter(|(io_queue, _)| *io_queue != IoQueueId::METADATA)
        {
            self.stalled.entry(io_queue).or_default();
        }
    }

    /// Lets the I/O queues run their pending jobs, and resumes them.
    pub(crate) fn resume_io_queues(&mut self) {
        for (io_queue, jobs) in std::mem::take(&mut self.stalled) {
            let dones = io_queue::run(&self.fs, jobs);
            self.event(Event::IoQueue(io_queue, dones));
        }
    }

    /// Sends a request and gives its number.
    pub(crate) fn send<M: Message>(&mut self, version: i16, request: &M) -> u64 {
        self.send_as(CLIENT, "test", version, request)
    }

    pub(crate) fn send_as<M: Message>(
        &mut self,
        connection: ConnectionId,
        client_id: &'static str,
        version: i16,
        request: &M,
    ) -> u64 {
        let (id, inbound) = self.inbound(connection, client_id, version, request);
        self.event(Event::Request(id, inbound));
        id.sequence
    }

    /// A request as the core gets it.
    pub(crate) fn inbound<M: Message>(
        &mut self,
        connection: ConnectionId,
        client_id: &'static str,
        version: i16,
        request: &M,
    ) -> (RequestId, codec::Inbound) {
        let key = M::SCHEMA.key.expect("a request has a key");
        let client_id = Str::from(client_id);
        let parts = frame::encode_request(key, version, 5, Some(&client_id), request)
            .expect("a request of a test fits its version");
        let frame = Bytes::from(parts.concat()).slice(4..);
        let inbound = codec::decode(frame).expect("a request of a test is one");
        let sequence = self.sequence;
        self.sequence += 1;
        (RequestId { connection, sequence }, inbound)
    }

    /// The response to a request, if it has come.
    pub(crate) fn take_response(&mut self, sequence: u64) -> Option<Response> {
        let times = self.response_counts.get(&sequence).copied().unwrap_or(0);
        assert!(times <= 1, "a request is answered once");
        self.responses.remove(&sequence)
    }

    /// The records of the first partition in the response to a Fetch.
    pub(crate) fn first_records(&mut self, sequence: u64) -> Bytes {
        let Some(Response::Fetch(mut response)) = self.take_response(sequence) else {
            panic!("not answered, or otherwise");
        };
        let partition = response.responses.remove(0).partitions.remove(0);
        assert_eq!(partition.error_code, ErrorCode::NONE);
        partition.records.expect("never null").to_bytes()
    }

    /// Sends a request that gets its response at once.
    pub(crate) fn call<M: Message>(&mut self, version: i16, request: &M) -> Response {
        let sequence = self.send(version, request);
        self.take_response(sequence).expect("this is answered at once")
    }

    pub(crate) fn create_topic(&mut self, name: &str, partitions: i32, configs: &[(&str, &str)]) {
        let code = self.try_create_topic(name, partitions, configs);
        assert_eq!(code, ErrorCode::NONE);
    }

    pub(crate) fn try_create_topic(
        &mut self,
        name: &str,
        partitions: i32,
        configs: &[(&str, &str)],
    ) -> ErrorCode {
        match self.call(7, &create_topic_request(name, partitions, configs)) {
            Response::CreateTopics(response) => response.topics[0].error_code,
            other => panic!("{other:?}"),
        }
    }

    /// The text of a small file.
    pub(crate) fn file(&self, path: &str) -> String {
        let bytes = sys::read_all(&*self.fs, Path::new(path), 1 << 20).expect("the file is there");
        String::from_utf8(bytes).expect("text")
    }

    /// The names in a directory.
    pub(crate) fn names(&self, path: &str) -> Vec<String> {
        let entries = self.fs.list_dir(Path::new(path)).expect("the directory is there");
        entries.into_iter().map(|entry| entry.name).collect()
    }

    /// Bytes of a file.
    pub(crate) fn file_len(&self, path: &str) -> u64 {
        let file = self.disk.open(Path::new(path), sys::Mode::Read);
        file.and_then(|file| file.len()).expect("the file is there")
    }

    pub(crate) fn remove(&self, path: &str) {
        self.disk.remove(Path::new(path)).expect("the file is there");
    }

    pub(crate) fn make_dir(&self, path: &str) {
        self.fs
            .create_dir(Path::new(path))
            .expect("a directory can be made");
    }
}

pub(crate) fn create_topic_request(
    name: &str,
    partitions: i32,
    configs: &[(&str, &str)],
) -> CreateTopicsRequest {
    let configs = configs.iter().map(|(name, value)| CreatableTopicConfig {
        name: (*name).to_owned().into(),
        value: Some((*value).to_owned().into()),
    });
    let topic = CreatableTopic {
        name: name.to_owned().into(),
        num_partitions: partitions,
        replication_factor: 1,
        configs: configs.collect(),
        ..CreatableTopic::default()
    };
    CreateTopicsRequest {
        topics: vec![topic],
        timeout_ms: 1_000,
        ..Default::default()
    }
}

/// Unwraps the response of an API.
macro_rules! expect_response {
    ($api:ident, $response:expr) => {
        match $response {
            crate::codec::Response::$api(response) => response,
            other => panic!("answered with something else: {other:?}"),
        }
    };
}
pub(crate) use expect_response;

/// The bytes of one batch with these values.
pub(crate) fn batch(values: &[&str]) -> Records {
    let mut batch = BatchBuilder::new(Compression::None);
    for value in values {
        batch.append(1_700_000_000_000, None, Some(value.as_bytes()));
    }
    Records::from(batch.finish().to_bytes())
}
