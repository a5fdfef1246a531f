//! The cost of requests: no client may cause a disproportionate use of memory, responses or disk.
//!
//! Random requests are made from the schemas of all served APIs ([`requests`]), with extreme numbers and lengths, and
//! with repeated names. A whole node handles one after the other. The program must use [`CountingAllocator`] as its
//! allocator, which measures the node's memory. The cost may grow with the size of the request, and with the amount of
//! existing data: [`MeasuredCost::is_fair`] has the limits.

#[cfg(test)]
mod cost_tests;
#[cfg(test)]
mod leak_tests;
pub mod leaks;
pub mod memory;
pub mod requests;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use klamm_broker::codec::{SERVED, SupportedApi};
use klamm_broker::config::{self, Assignment, BrokerConfig, Origin};
use klamm_broker::connection::Connection;
use klamm_broker::{
    ConnectionId, ConnectionInfo, ControlPlane, Effect, Event, Now, RequestId, StateMachines, codec,
};
use klamm_security::Identity;
use klamm_storage::io_queue;
use klamm_storage::sys::Fs;
use klamm_storage::sys::memory::MemoryFs;
use memory::CountingAllocator;
use requests::{Names, Writer};

use crate::random::Random;

const CLIENT: ConnectionId = ConnectionId(1);
const START_MS: i64 = 1_700_000_000_000;

/// After this many requests, the node is restarted on what they have stored. Then a new one takes its place, because
/// later requests use the names that earlier ones have created.
const REQUESTS_PER_NODE: u64 = 300;

/// Most steps of one request that are measured.
const STEPS_MAX: usize = 2_000;

/// The cost of one request.
#[derive(Clone, Copy, Debug, Default)]
pub struct MeasuredCost {
    /// Bytes of the request.
    pub request: usize,
    /// The node's memory before it, in bytes.
    pub held: usize,
    /// Bytes of the default settings that it asks for. These are data too, but the node's memory has them only once.
    pub defaults: usize,
    /// The maximum increase of the memory, in bytes.
    pub memory: usize,
    /// Bytes of the response.
    pub response: usize,
    /// Bytes to be written to disks.
    pub written: usize,
    /// The number of the node's effects.
    pub effects: usize,
    /// The time that the node took to decide about it, and its allocations.
    pub decided: (Duration, usize),
    /// The longest time that all other requests waited for the node.
    pub longest: Duration,
    /// Whether its response could not be encoded in its version, so that the client got none.
    pub is_unsendable: bool,
}

impl MeasuredCost {
    /// Every request may cost this much: to find a record by its time, a batch of this inflated size may be read.
    const FREE: usize = 16 << 20;

    /// Whether the cost is proportionate, and the response could be sent.
    ///
    /// A decoded request is larger than its bytes: an empty element of a list is one byte there, and a struct in
    /// memory.
    pub fn is_fair(&self) -> bool {
        let data = self.held + self.defaults;
        self.memory <= MeasuredCost::FREE + 400 * self.request + 4 * data
            && self.response <= MeasuredCost::FREE / 16 + 100 * self.request + data
            && self.written <= MeasuredCost::FREE / 16 + 40 * self.request
            && self.effects <= 1_000 + self.request
            && !self.is_unsendable
    }
}

/// Every group has settings, whether it exists or not, and so has every subscription to metrics.
fn defaults_of(request: &codec::Request) -> usize {
    const METRICS_AND_GROUP: [i8; 2] = [16, 32];
    /// With their documentation.
    const SETTINGS_BYTES: usize = 5_000;
    let codec::Request::DescribeConfigs(request) = request else {
        return 0;
    };
    let types = request.resources.iter().map(|resource| resource.resource_type);
    SETTINGS_BYTES * types.filter(|kind| METRICS_AND_GROUP.contains(kind)).count()
}

/// A request that was looked for.
#[derive(Debug)]
pub struct Finding {
    /// The name and version of the API.
    pub api: String,
    /// The cost.
    pub cost: MeasuredCost,
    /// The beginning of the request.
    pub request: Bytes,
}

/// Sends a node `count` random requests from the seed; returns those for which `is_found` is true.
pub fn look(seed: u64, count: u64, is_found: impl Fn(&MeasuredCost) -> bool) -> Vec<Finding> {
    let mut random = Random::new(seed);
    let mut findings = Vec::new();
    let mut broker = Broker::new(random.draw());
    let mut sent = 0;
    for number in 1..=count {
        if number % REQUESTS_PER_NODE == 0 {
            let cost = broker.restart(std::mem::take(&mut sent));
            if is_found(&cost) {
                findings.push(Finding {
                    api: format!("the restart before request {number}"),
                    cost,
                    request: Bytes::new(),
                });
            }
            broker = Broker::new(random.draw());
        }
        let (row, version) = choose(&mut random, SERVED);
        let frame = Writer::new(&mut random, &broker.names).request(row.key, version);
        let cost = broker.call(frame.clone());
        sent += frame.len();
        if is_found(&cost) {
            findings.push(Finding {
                api: format!("{} {version}", row.name),
                cost,
                request: frame.slice(..frame.len().min(200)),
            });
        }
    }
    findings
}

/// Sends a node `count` random requests of the kinds that other nodes send to a controller.
///
/// # Panics
/// If the node cannot go on after one of them.
pub fn send_as_node(seed: u64, count: u64) {
    let (mut random, mut broker) = (Random::new(seed), Broker::with(seed, &[], Names::few("wide")));
    broker
        .names
        .texts
        .push(broker.state_machines.node.image().cluster_id.to_string());
    for _ in 0..count {
        let (row, version) = choose(&mut random, codec::nodes::BETWEEN_NODES);
        broker.call(Writer::new(&mut random, &broker.names).request(row.key, version));
    }
}

/// An API and one of its versions.
fn choose(random: &mut Random, rows: &[SupportedApi]) -> (SupportedApi, i16) {
    let row = rows[random.below(rows.len())];
    let above = random.between(0, (row.max - row.min).unsigned_abs().into());
    (row, row.min + i16::try_from(above).expect("versions are few"))
}

/// The same requests, for a running broker.
pub fn frames(seed: u64, count: u64) -> impl Iterator<Item = Bytes> {
    let (mut random, names) = (Random::new(seed), Names::default());
    (0..count).map(move |_| {
        let (row, version) = choose(&mut random, SERVED);
        Writer::new(&mut random, &names).request(row.key, version)
    })
}

/// A node, whose effects are carried out at once.
pub struct Broker {
    state_machines: StateMachines,
    config: BrokerConfig,
    disk: MemoryFs,
    fs: Arc<dyn Fs>,
    now: Now,
    connection: Connection,
    identity: Identity,
    names: Names,
    /// The last response, as it is sent.
    pub response: Bytes,
}

impl Broker {
    /// A node on an empty disk, with a few topics, groups and producers.
    ///
    /// # Panics
    /// If it does not start.
    pub fn new(seed: u64) -> Broker {
        Broker::with(seed, &[], Names::default())
    }

    fn with(seed: u64, more: &[(&str, &str)], names: Names) -> Broker {
        let settings = [
            ("log.dirs", "/data"),
            ("listeners", "PLAINTEXT://127.0.0.1:9092"),
            ("offsets.topic.num.partitions", "2"),
            ("transaction.state.log.num.partitions", "2"),
            ("share.coordinator.state.topic.num.partitions", "2"),
            ("group.initial.rebalance.delay.ms", "0"),
            ("klamm.reserve.bytes", "0"),
        ];
        let assignments = settings.iter().chain(more).map(|&(name, value)| Assignment {
            name: name.to_owned(),
            value: value.to_owned(),
            origin: Origin::CommandLine,
        });
        let config = config::load(&assignments.collect::<Vec<_>>(), None)
            .expect("the settings are sound")
            .config;
        let disk = MemoryFs::new();
        let fs = disk.shared();
        let state_machines = ControlPlane::open(&fs, config.clone(), seed, START_MS)
            .expect("an empty disk speaks against nothing");
        let mut broker = Broker {
            state_machines,
            config,
            disk,
            fs,
            now: Now {
                elapsed_ms: 1,
                unix_ms: START_MS,
            },
            connection: Connection::default(),
            identity: Identity::anonymous(),
            names,
            response: Bytes::new(),
        };
        broker.handle(Event::Tick, &mut MeasuredCost::default());
        broker.connect();
        let mut random = Random::new(seed);
        for frame in requests::beginning(&mut random, &broker.names) {
            broker.call(frame);
        }
        let (image, topics) = (broker.state_machines.node.image(), ["one", broker.names.read.0]);
        let topics = topics.iter().filter_map(|name| image.topic_by_name(name));
        broker.names.ids.extend(topics.map(|topic| topic.id.0));
        broker
    }

    /// Kills the node, starts it again, and lets its first timers fire. That may cost as much as one request of `sent`
    /// bytes.
    fn restart(&mut self, sent: usize) -> MeasuredCost {
        self.disk = self.disk.kill();
        self.fs = self.disk.shared();
        let mut cost = MeasuredCost {
            request: sent,
            held: CountingAllocator::live(),
            ..MeasuredCost::default()
        };
        CountingAllocator::forget_peak();
        let seed = self.now.elapsed_ms;
        let opened = ControlPlane::open(&self.fs, self.config.clone(), seed, self.now.unix_ms);
        self.state_machines = opened.expect("a node starts on whatever its clients have stored");
        for ms in [0, 1, 10, 1_000, 10_000, 60_000] {
            self.pass_ms(ms, &mut cost);
        }
        cost.memory = CountingAllocator::peak().saturating_sub(cost.held);
        cost
    }

    fn reconnect(&mut self) {
        self.handle(Event::Disconnected(CLIENT), &mut MeasuredCost::default());
        self.connect();
    }

    fn connect(&mut self) {
        self.connection = Connection::default();
        let info = ConnectionInfo {
            listener: "PLAINTEXT".into(),
            peer: ([127, 0, 0, 1], 40_000).into(),
            local: ([127, 0, 0, 1], 9092).into(),
            identity: self.identity.clone(),
            software: None,
        };
        self.handle(Event::Connected(CLIENT, info), &mut MeasuredCost::default());
    }

    /// Sends the node a frame, without its length, and waits for the response. Disconnects if there is none.
    ///
    /// # Panics
    /// If the node cannot go on.
    pub fn call(&mut self, frame: Bytes) -> MeasuredCost {
        let mut cost = MeasuredCost {
            request: frame.len(),
            held: CountingAllocator::live(),
            ..MeasuredCost::default()
        };
        CountingAllocator::forget_peak();
        self.connection.receive(frame);
        if let Some((sequence, frame)) = self.connection.begin()
            && let Ok(inbound) = codec::decode(frame.clone()).or_else(|_| codec::nodes::decode(frame))
        {
            cost.defaults = defaults_of(&inbound.request);
            let first = self.connection.cut(sequence, inbound);
            self.request(sequence, first, &mut cost);
        }
        let mut has_response = self.take_response(&mut cost);
        // Long work goes on in steps, a millisecond apart.
        for _ in 0..STEPS_MAX {
            if has_response || self.state_machines.node.next_deadline_ms() > Some(self.now.elapsed_ms + 1) {
                break;
            }
            self.pass_ms(1, &mut cost);
            has_response = self.take_response(&mut cost);
        }
        cost.memory = CountingAllocator::peak().saturating_sub(cost.held);
        // Requests that wait get their response by their deadline.
        for _ in 0..20 {
            if has_response {
                return cost;
            }
            self.pass_ms(60_000, &mut MeasuredCost::default());
            has_response = self.take_response(&mut cost);
        }
        self.reconnect();
        cost
    }

    fn pass_ms(&mut self, ms: u32, cost: &mut MeasuredCost) {
        self.now.elapsed_ms += u64::from(ms);
        self.now.unix_ms += i64::from(ms);
        self.handle(Event::Tick, cost);
    }

    fn take_response(&mut self, cost: &mut MeasuredCost) -> bool {
        let Some((_, response)) = self.connection.leave() else {
            return false;
        };
        let parts = response.and_then(|response| match codec::encode(&response) {
            Ok(parts) => Some(parts),
            Err(codec::ResponseError::TooLarge { .. }) => None,
            Err(codec::ResponseError::Encode(error)) => {
                cost.is_unsendable = true;
                eprintln!(
                    "an answer in version {} cannot be encoded: {error}",
                    response.version
                );
                None
            }
        });
        self.response = parts.unwrap_or_default().concat().into();
        cost.response = self.response.len();
        true
    }

    fn request(&mut self, sequence: u64, inbound: codec::Inbound, cost: &mut MeasuredCost) {
        let id = RequestId {
            connection: CLIENT,
            sequence,
        };
        self.handle(Event::Request(id, inbound), cost);
    }

    fn handle(&mut self, event: Event, cost: &mut MeasuredCost) {
        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            let mut effects = Vec::new();
            let (begun, calls) = (Instant::now(), CountingAllocator::calls());
            self.state_machines.handle(self.now, event, &mut effects);
            let took = begun.elapsed();
            cost.decided.0 += took;
            cost.longest = cost.longest.max(took);
            cost.decided.1 += CountingAllocator::calls() - calls;
            cost.effects += effects.len();
            for effect in effects {
                match effect {
                    Effect::IoQueue(io_queue, jobs) => {
                        cost.written += jobs.iter().map(klamm_storage::IoJob::bytes).sum::<usize>();
                        events.push_back(Event::IoQueue(io_queue, io_queue::run(&self.fs, jobs)));
                    }
                    Effect::Job(job) => events.push_back(Event::Job(job.run(&self.fs))),
                    Effect::Response(id, response) => {
                        if let Some(chunk) = self.connection.respond(id.sequence, Some(response)) {
                            events.push_back(Event::Request(id, chunk));
                        }
                    }
                    Effect::NoResponse(id) => drop(self.connection.respond(id.sequence, None)),
                    Effect::Throttle(..)
                    | Effect::Reached(..)
                    | Effect::Close(..)
                    | Effect::Send(_)
                    | Effect::Pass(_)
                    | Effect::Part(..)
                    | Effect::Loggers(_)
                    | Effect::Stopped => {}
                    Effect::Failed(why) => panic!("the node cannot go on: {why}"),
                }
            }
        }
    }
}
