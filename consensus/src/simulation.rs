//! Several metadata nodes on one thread: a network that loses, doubles, delays and partitions, disks that lose
//! unsynced writes, crashes at any time. All random choices follow from one seed; `KLAMM_SEED=n` runs that
//! seed alone.
//!
//! Checked at every step: a term has at most one leader; a committed entry stays at its index on every node; images
//! are equal at equal indexes; a response stays true; a request gets one response.

mod backups;
mod quorum;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use klamm_protocol::ids::BrokerId;
use klamm_protocol::{ErrorCode, Str, Uuid};
use klamm_storage::log_dir::METADATA_DIR;
use klamm_storage::sys::memory::MemoryFs;
use klamm_storage::sys::{self, Fs as _};
use klamm_storage::{IoJob, io_queue};

use crate::controller::TopicDefaults;
use crate::follower::{LogContent, LogFetchResponse, MetadataFollower};
use crate::image::{MetadataDelta, MetadataImage};
use crate::node::{FirstVoter, MetadataNode, MetadataOptions};
use crate::output::{MetadataOutput, PeerRequest};
use crate::peers::{PeerRejection, QuorumMessages};
use crate::quorum::LogEntry;
use crate::random::Random;
use crate::record::MetadataRecord;
use crate::replay::replay;
use crate::request::{ControllerRequest, ControllerResponse, NewMember, NewTopic};
use crate::snapshot::{STATE_FILE, SavedState, SnapshotChunk, decode_state, encode_state};
use crate::tests::{AnyConfig, any_request, register, seeds};

const DIR: &str = "/data";
/// The number of the only node outside the quorum.
const FOLLOWER: usize = 99;

/// A message between nodes.
#[derive(Clone, Debug)]
enum Packet {
    Messages(QuorumMessages),
    Rejected { by: usize, rejection: PeerRejection },
    PeerRequest { from: usize, question: PeerRequest },
    SnapshotChunk(SnapshotChunk),
    LogFetchResponse(LogFetchResponse),
}

struct SimHost {
    fs: MemoryFs,
    directory_id: Uuid,
    node: Option<MetadataNode>,
    /// Jobs that its I/O queue has not done yet.
    io_queue: Vec<IoJob>,
    /// Requests without a response, by token.
    pending: BTreeMap<u64, PendingRequest>,
}

#[derive(Clone, Debug)]
enum PendingRequest {
    Topic(Str),
    ProducerIds,
    /// A request that is repeated until it succeeds.
    Retried,
    /// A request of this node to join.
    Join(usize),
    Any,
}

/// What the cluster has done so far, to check that it stays true.
#[derive(Default)]
struct Invariants {
    leaders: BTreeMap<i32, usize>,
    /// The committed log from index 1, and the image after each entry.
    log: Vec<LogEntry>,
    images: Vec<MetadataImage>,
    topics: BTreeSet<Str>,
    producer_ids: BTreeSet<i64>,
    /// Whether the repeated request has succeeded.
    is_done: bool,
}

impl Invariants {
    fn committed(&mut self, entries: Vec<LogEntry>) {
        for entry in entries {
            let place = usize::try_from(entry.index).unwrap() - 1;
            if let Some(known) = self.log.get(place) {
                assert_eq!(known, &entry, "what is committed stays as it is");
                continue;
            }
            assert_eq!(place, self.log.len(), "the committed log has no gap");
            let mut image = self.images.last().cloned().unwrap_or_default();
            let record = MetadataRecord::decode(entry.value.clone()).expect("a leader made it");
            replay(&mut image, &mut MetadataDelta::default(), &record).expect("it was decided on this image");
            self.images.push(image);
            self.log.push(entry);
        }
    }

    fn on_response(&mut self, pending: &PendingRequest, response: &ControllerResponse) -> bool {
        match (pending, response) {
            (PendingRequest::Topic(name), ControllerResponse::CreateTopics(results))
                if results[0].1.is_ok() =>
            {
                assert!(self.topics.insert(name.clone()), "{name} was created twice");
            }
            (PendingRequest::ProducerIds, ControllerResponse::AllocateProducerIds(block)) => {
                assert!(self.producer_ids.insert(block.first), "ids were given out twice");
            }
            (_, ControllerResponse::Refused(refusal)) => {
                assert!(refusal.code != ErrorCode::UNKNOWN_SERVER_ERROR, "{refusal:?}");
                return false;
            }
            (PendingRequest::Retried, _) => self.is_done = true,
            _ => {}
        }
        true
    }
}

struct SimCluster {
    random: Random,
    now: u64,
    hosts: Vec<SimHost>,
    /// How many nodes are first voters of the cluster.
    first_voters: usize,
    /// The node outside the quorum.
    follower: MetadataFollower,
    network: BTreeMap<(u64, u64), (usize, Packet)>,
    sent: u64,
    /// Pairs of nodes, from and to, whose packets are dropped.
    parted: BTreeSet<(usize, usize)>,
    /// The percentage of packets that are lost, and of those that are doubled.
    loss: u64,
    invariants: Invariants,
    next_token: u64,
    /// How many snapshots voters have fetched, and how often one had to remove entries that it had written.
    snapshots: u64,
    cuts: u64,
    /// A hash of all events.
    trace: u64,
    /// Disks were restored from backups: the invariants no longer hold, and nodes may stop.
    is_restored: bool,
    /// Why nodes have ended since.
    failures: BTreeMap<usize, String>,
}

impl SimCluster {
    fn new(seed: u64, nodes: usize) -> SimCluster {
        let mut world = SimCluster {
            random: Random::new(seed),
            now: 0,
            hosts: Vec::new(),
            first_voters: nodes,
            follower: new_follower(nodes),
            network: BTreeMap::new(),
            sent: 0,
            parted: BTreeSet::new(),
            loss: 0,
            invariants: Invariants::default(),
            next_token: 0,
            snapshots: 0,
            cuts: 0,
            trace: 0,
            is_restored: false,
            failures: BTreeMap::new(),
        };
        (0..nodes).for_each(|_| world.add_host());
        (0..nodes).for_each(|number| world.start(number));
        world
    }

    fn add_host(&mut self) {
        let number = u8::try_from(self.hosts.len()).unwrap();
        self.hosts.push(SimHost {
            fs: empty_disk(),
            directory_id: Uuid([number + 100; 16]),
            node: None,
            io_queue: Vec::new(),
            pending: BTreeMap::new(),
        });
    }

    fn options(&mut self, number: usize) -> MetadataOptions {
        let voter = |number: usize| FirstVoter {
            node_id: BrokerId(i32::try_from(number).unwrap()),
            host: "localhost".into(),
            port: 9093,
        };
        MetadataOptions {
            dir: PathBuf::from(DIR),
            log_dirs: vec![PathBuf::from(DIR)],
            node_id: voter(number).node_id,
            voters: (0..self.first_voters).map(voter).collect(),
            address: Some(("localhost".into(), 9093)),
            directory_id: self.hosts[number].directory_id,
            cluster_id: None,
            features: Vec::new(),
            rules: Arc::new(AnyConfig),
            defaults: TopicDefaults {
                partitions: 1,
                replication_factor: 1,
            },
            session_ms: 1_500,
            seed: self.random.draw(),
            now_ms: 1_000,
        }
    }

    fn start(&mut self, number: usize) {
        let options = self.options(number);
        let host = &mut self.hosts[number];
        let node =
            MetadataNode::open(&host.fs.shared(), options).expect("a crash leaves what a start can read");
        self.hosts[number].node = Some(node);
        self.drain(number);
    }

    /// Ends a node: the open jobs of its I/O queue are lost, and after a power cut the unsynced writes too.
    fn crash(&mut self, number: usize) {
        let power = self.random.below(2) == 0;
        let seed = self.random.draw();
        let host = &mut self.hosts[number];
        host.node = None;
        host.io_queue.clear();
        host.pending.clear();
        host.fs = if power {
            host.fs.power_cut(seed)
        } else {
            host.fs.kill()
        };
    }

    /// Makes the disk of a node that is down look as if it had ended before it noted any commit.
    fn forget_commits(&self, number: usize) {
        let path = Path::new(DIR).join(METADATA_DIR).join(STATE_FILE);
        let fs = &self.hosts[number].fs;
        let state = decode_state(sys::read_all(fs, &path, 1 << 16).unwrap().into()).unwrap();
        let early = SavedState {
            durable_index: 0,
            ..state
        };
        sys::replace(fs, &path, encode_state(early)).unwrap();
    }

    /// Carries out a node's effects, and checks its output.
    fn drain(&mut self, number: usize) {
        let Some(mut node) = self.hosts[number].node.take() else {
            return;
        };
        let MetadataOutput {
            jobs,
            published,
            responses,
            messages,
            question: request,
            failure,
        } = node.drain();
        if let Some(failure) = failure {
            assert!(self.is_restored, "node {number}: {failure:?}");
            self.failures.insert(number, failure.to_string());
            return;
        }
        let checks = !self.is_restored;
        if checks {
            self.invariants.committed(node.take_applied());
        }
        self.cuts += std::mem::take(&mut node.cuts);
        // Only some, as each check reads all topics.
        for published in published
            .into_iter()
            .filter(|published| checks && published.index % 4 == 0)
        {
            let known = &self.invariants.images[usize::try_from(published.index).unwrap() - 1];
            assert_eq!(
                *published.image, *known,
                "node {number} at index {}",
                published.index
            );
        }
        let quorum = node.quorum();
        if checks && quorum.leader == Some(BrokerId(i32::try_from(number).unwrap())) {
            let leader = *self
                .invariants
                .leaders
                .entry(quorum.leader_epoch)
                .or_insert(number);
            assert_eq!(leader, number, "two leaders in term {}", quorum.leader_epoch);
        }
        for (token, response) in responses {
            let pending = self.hosts[number]
                .pending
                .remove(&token)
                .expect("one answer for each request");
            self.note(token);
            self.invariants.on_response(&pending, &response);
            if let (PendingRequest::Join(from), ControllerResponse::Refused(refusal)) = (pending, response)
                && refusal.code == ErrorCode::DUPLICATE_VOTER
            {
                let rejection = PeerRejection::OtherSender;
                self.send(
                    number,
                    from,
                    Packet::Rejected {
                        by: number,
                        rejection,
                    },
                );
            }
        }
        self.hosts[number].io_queue.extend(jobs);
        self.hosts[number].node = Some(node);
        for messages in messages {
            let to = usize::try_from(messages.to().0).unwrap();
            self.note(messages.messages.iter().map(|m| m.len() as u64).sum());
            self.send(number, to, Packet::Messages(messages));
        }
        if let Some((to, request)) = request {
            self.send_request(number, to, request);
        }
    }

    fn send_request(&mut self, from: usize, to: BrokerId, request: PeerRequest) {
        let to = usize::try_from(to.0).unwrap();
        self.send(
            from,
            to,
            Packet::PeerRequest {
                from,
                question: request,
            },
        );
    }

    fn drain_follower(&mut self) {
        let output = self.follower.drain();
        assert!(output.failure.is_none(), "{:?}", output.failure);
        for published in output.published {
            let known = &self.invariants.images[usize::try_from(published.index).unwrap() - 1];
            assert_eq!(
                *published.image, *known,
                "a follower at index {}",
                published.index
            );
        }
        if let Some((to, request)) = output.question {
            self.send_request(FOLLOWER, to, request);
        }
    }

    fn note(&mut self, what: u64) {
        self.trace = self.trace.rotate_left(5) ^ what.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ self.now;
    }

    fn send(&mut self, from: usize, to: usize, packet: Packet) {
        let copies = match self.random.below(100) {
            chance if chance < self.loss => 0,
            chance if chance < 2 * self.loss => 2,
            _ => 1,
        };
        for _ in 0..copies {
            // Some are delayed by more than an election.
            let delay = match &packet {
                _ if self.loss > 0 && self.random.below(50) == 0 => self.random.below(400),
                // A leader holds a request back until there are new entries.
                Packet::LogFetchResponse(LogFetchResponse {
                    content: LogContent::Entries(entries),
                    ..
                }) if entries.is_empty() => 20,
                _ => 1 + self.random.below(3),
            };
            self.sent += 1;
            let packet = packet.clone();
            if !self.parted.contains(&(from, to)) {
                self.network.insert((self.now + delay, self.sent), (to, packet));
            }
        }
    }

    fn deliver(&mut self, to: usize, packet: Packet) {
        if to == FOLLOWER {
            match packet {
                Packet::LogFetchResponse(response) => self.follower.on_log_response(response),
                Packet::SnapshotChunk(chunk) => self.follower.add_snapshot_chunk(&chunk),
                _ => unreachable!("it has no part in the quorum"),
            }
            return self.drain_follower();
        }
        let Some(node) = &mut self.hosts[to].node else {
            return;
        };
        let response = match packet {
            Packet::Messages(messages) => {
                let from = usize::try_from(messages.from().0).unwrap();
                let refused = node.receive(&messages, 0).err();
                refused.map(|rejection| (from, Packet::Rejected { by: to, rejection }))
            }
            Packet::Rejected { by, rejection } => {
                node.rejected(BrokerId(i32::try_from(by).unwrap()), rejection);
                None
            }
            Packet::PeerRequest {
                from,
                question: request,
            } => {
                let id = BrokerId(i32::try_from(from).unwrap());
                match request {
                    PeerRequest::Log { after } => Some((
                        from,
                        Packet::LogFetchResponse(node.entries_after((id, Uuid::ZERO), after)),
                    )),
                    PeerRequest::Snapshot(request) => {
                        let requester = from as u64 + 1;
                        Some((
                            from,
                            Packet::SnapshotChunk(node.snapshot_chunk(requester, request)),
                        ))
                    }
                    PeerRequest::Join(member) => {
                        self.request(
                            to,
                            ControllerRequest::JoinQuorum(member),
                            PendingRequest::Join(from),
                        );
                        None
                    }
                }
            }
            Packet::LogFetchResponse(_) => unreachable!("voters do not ask for it"),
            Packet::SnapshotChunk(chunk) => {
                self.snapshots += u64::from(chunk.next.is_none());
                node.add_snapshot_chunk(&chunk);
                None
            }
        };
        self.drain(to);
        if let Some((back, packet)) = response {
            self.send(to, back, packet);
        }
    }

    /// Runs some of an I/O queue's jobs, in order.
    fn work(&mut self, number: usize, most: usize) {
        let host = &mut self.hosts[number];
        let count = host.io_queue.len().min(most);
        let jobs: Vec<IoJob> = host.io_queue.drain(..count).collect();
        for done in io_queue::run(&host.fs.shared(), jobs) {
            if let Some(node) = &mut self.hosts[number].node {
                node.on_io_done(done);
            }
        }
        if count > 0 {
            self.drain(number);
        }
    }

    /// Sends a client's request to a node, which may not be the leader.
    fn submit(&mut self, number: usize) {
        let Some(node) = &self.hosts[number].node else {
            return;
        };
        let image = Arc::clone(node.image());
        let (request, pending) = match self.random.below(4) {
            0 | 1 => {
                let name = Str::from(format!("t{}", self.next_token));
                (create(&name), PendingRequest::Topic(name))
            }
            2 => {
                let request = ControllerRequest::AllocateProducerIds {
                    broker_id: BrokerId(1),
                    broker_epoch: image.broker(BrokerId(1)).map_or(-1, |b| b.epoch),
                };
                (request, PendingRequest::ProducerIds)
            }
            _ => (any_request(&mut self.random, &image), PendingRequest::Any),
        };
        // Blocks are compared by their ids, whichever broker asked.
        let pending = match request {
            ControllerRequest::AllocateProducerIds { .. } => PendingRequest::ProducerIds,
            _ => pending,
        };
        self.request(number, request, pending);
    }

    fn request(&mut self, number: usize, request: ControllerRequest, pending: PendingRequest) {
        let token = self.next_token;
        self.next_token += 1;
        let host = &mut self.hosts[number];
        host.node.as_mut().expect("it is up").request(token, request, 0);
        host.pending.insert(token, pending);
        self.drain(number);
    }

    /// About a hundredth of a second: ten steps make a tick.
    fn step(&mut self) {
        self.now += 1;
        let due: Vec<_> = self
            .network
            .range(..=(self.now, u64::MAX))
            .map(|(key, _)| *key)
            .collect();
        for key in due {
            let (to, packet) = self.network.remove(&key).expect("it was just there");
            self.deliver(to, packet);
        }
        if self.random.below(10) == 0 && !self.is_restored {
            self.follower.tick();
            self.drain_follower();
        }
        for number in 0..self.hosts.len() {
            if self.random.below(3) > 0 {
                let most = 1 + usize::try_from(self.random.below(8)).unwrap();
                self.work(number, most);
            }
            // Clocks run at different speeds.
            if self.random.below(10) == 0
                && let Some(node) = &mut self.hosts[number].node
            {
                node.tick();
                self.drain(number);
            }
        }
    }

    /// Any node, most often one that believes itself to be the leader.
    fn some_node(&mut self) -> usize {
        let leads = |(number, host): (usize, &SimHost)| {
            let leader = host.node.as_ref()?.quorum().leader?;
            (usize::try_from(leader.0) == Ok(number)).then_some(number)
        };
        let leaders: Vec<usize> = self.hosts.iter().enumerate().filter_map(leads).collect();
        let any = usize::try_from(self.random.below(self.hosts.len() as u64)).unwrap();
        match self.random.below(3) {
            0 => any,
            _ => leaders.get(any % leaders.len().max(1)).copied().unwrap_or(any),
        }
    }

    fn inject_fault(&mut self) {
        let number = self.some_node();
        match self.random.below(12) {
            0..=2 => {
                if self.hosts[number].node.is_some() {
                    self.crash(number);
                } else {
                    self.start(number);
                }
            }
            3 => {
                // Cut off in one direction or both.
                for other in (0..self.hosts.len()).filter(|other| *other != number) {
                    self.parted.insert((number, other));
                    if self.random.below(3) > 0 {
                        self.parted.insert((other, number));
                    }
                }
            }
            4..=5 => self.parted.clear(),
            6 => self.loss = self.random.below(30),
            7 => self.loss = 0,
            8 => {
                if let Some(node) = &mut self.hosts[number].node {
                    node.resign();
                    self.drain(number);
                }
            }
            9 | 10 => {
                let other = usize::try_from(self.random.below(self.hosts.len() as u64)).unwrap();
                let request = match self.random.below(3) {
                    0 => self.removal(other),
                    _ => self.addition(other),
                };
                if self.hosts[number].node.is_some() {
                    self.request(number, request, PendingRequest::Any);
                }
            }
            _ => {}
        }
    }

    fn addition(&self, number: usize) -> ControllerRequest {
        ControllerRequest::JoinQuorum(NewMember {
            node_id: BrokerId(i32::try_from(number).unwrap()),
            directory_id: self.hosts[number].directory_id,
            host: "localhost".into(),
            port: 9093,
            wants_vote: true,
        })
    }

    fn removal(&self, number: usize) -> ControllerRequest {
        ControllerRequest::RemoveVoter {
            node_id: BrokerId(i32::try_from(number).unwrap()),
            directory_id: self.hosts[number].directory_id,
        }
    }

    /// Repeats a request to all nodes until the leader has carried it out.
    fn retry_until_done(&mut self, request: &ControllerRequest) {
        for _ in 0..200 {
            for number in (0..self.hosts.len())
                .filter(|number| self.hosts[*number].node.is_some())
                .collect::<Vec<_>>()
            {
                self.request(number, request.clone(), PendingRequest::Retried);
            }
            (0..50).for_each(|_| self.step());
            if std::mem::take(&mut self.invariants.is_done) {
                return;
            }
        }
        panic!("{request:?} is never done");
    }

    /// The nodes with a vote in the newest image.
    fn voters(&self) -> Vec<i32> {
        let image = self.invariants.images.last().expect("it is formed");
        image
            .voters
            .iter()
            .filter(|voter| !voter.is_learner)
            .map(|voter| voter.node_id.0)
            .collect()
    }

    /// Ends all faults. Then there must be one leader, and all nodes must have the same image, with everything that
    /// was acknowledged.
    fn heal(&mut self) {
        self.parted.clear();
        self.loss = 0;
        for number in 0..self.hosts.len() {
            if self.hosts[number].node.is_none() {
                self.start(number);
            }
        }
        for _ in 0..40 {
            (0..100).for_each(|_| self.step());
            let name = Str::from(format!("last{}", self.now));
            for number in 0..self.hosts.len() {
                self.request(number, register(1, -1), PendingRequest::Any);
                self.request(number, create(&name), PendingRequest::Topic(name.clone()));
            }
            (0..100).for_each(|_| self.step());
            if self.invariants.topics.contains(&name) && self.agree() {
                return;
            }
        }
        let quorums = self
            .hosts
            .iter()
            .map(|host| host.node.as_ref().map(MetadataNode::quorum));
        panic!("no agreement: {:#?}", quorums.collect::<Vec<_>>());
    }

    fn agree(&self) -> bool {
        let images = self
            .hosts
            .iter()
            .map(|host| host.node.as_ref().expect("all are up").image());
        let mut images = images.chain([self.follower.image()]);
        images.all(|image| **image == *self.invariants.images.last().expect("it is formed"))
    }
}

fn empty_disk() -> MemoryFs {
    let fs = MemoryFs::new();
    fs.create_dir(Path::new(DIR)).unwrap();
    fs.sync_dir(Path::new("/")).unwrap();
    fs
}

fn new_follower(voters: usize) -> MetadataFollower {
    let voters = (0..voters).map(|number| BrokerId(i32::try_from(number).unwrap()));
    MetadataFollower::new(voters.collect())
}

fn create(name: &Str) -> ControllerRequest {
    ControllerRequest::CreateTopics {
        topics: vec![NewTopic {
            name: name.clone(),
            partitions: 1,
            replication_factor: 1,
            ..NewTopic::default()
        }],
        validate_only: false,
    }
}
