//! A coordinator on top of a log that the test controls.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use klamm_protocol::record::{Batch, INFLATE_LIMIT_BYTES};
use klamm_protocol::{ErrorCode, Str, Uuid};

use super::shares::TestStates;
use crate::config::{GroupTimes, StreamsRules};
use crate::coordinator::group::log_record::{self, GroupLogRecord};
use crate::coordinator::group::{
    GroupCaller, GroupCoordinator, GroupCoordinatorConfig, GroupOutput, GroupRequest, GroupResponse,
    StateTask, TopicCatalog,
};
use crate::coordinator::partitions::{LoadedLog, PartitionLifecycle};
use crate::coordinator::share::{StateKey, StateRequest};
use crate::job::pattern::{Pattern, TopicSearch};
use crate::{ConnectionId, Now, RequestId};

/// When the tests' clocks begin, in milliseconds of the epoch.
pub(crate) const START_UNIX_MS: i64 = 1_000_000;

thread_local! {
    /// How often a topic was looked up by its name.
    pub(crate) static LOOKUPS: Cell<usize> = const { Cell::new(0) };
}

/// Topics and how many partitions they have: three, unless a test changes that. Ids are made of the first letter of the
/// name.
pub(crate) struct TestTopics(pub BTreeMap<String, i32>, GroupTimes, pub StreamsRules);

impl TestTopics {
    pub(crate) fn id(name: &str) -> Uuid {
        Uuid([name.bytes().next().unwrap_or(0); 16])
    }
}

impl TopicCatalog for TestTopics {
    fn id_of(&self, name: &str) -> Option<Uuid> {
        LOOKUPS.set(LOOKUPS.get() + 1);
        self.0.contains_key(name).then(|| TestTopics::id(name))
    }

    fn name_of(&self, id: Uuid) -> Option<Str> {
        self.0
            .keys()
            .find(|name| TestTopics::id(name) == id)
            .map(|name| Str::from(name.as_str()))
    }

    fn partition_count(&self, name: &str) -> i32 {
        self.0.get(name).copied().unwrap_or(0)
    }

    fn times_of(&self, _: &str, _: &Str) -> GroupTimes {
        self.1
    }

    fn streams_rules_of(&self, _: &Str) -> StreamsRules {
        self.2
    }
}

/// A question of a group to the share coordinator.
type HeldTask = (Str, StateTask, Vec<(StateKey, StateRequest)>);

/// The coordinator and its surroundings.
pub(crate) struct World {
    pub coordinator: GroupCoordinator,
    pub now: Now,
    pub topics: TestTopics,
    /// The log of each partition.
    pub logs: BTreeMap<i32, Vec<Batch>>,
    /// How many batches of each log are committed.
    committed: BTreeMap<i32, usize>,
    /// Appends are taken, but not committed.
    pub held: bool,
    /// The next append fails.
    pub fails: bool,
    /// The share coordinator, and the requests that have no response from it yet.
    pub states: TestStates,
    pub holds_states: bool,
    held_states: Vec<HeldTask>,
    /// Whether no topics can be created for streams applications.
    pub refuses_topics: bool,
    /// Responses that came out, oldest first.
    pub responses: Vec<(RequestId, GroupResponse)>,
    /// Ends of transactions that are written, or could not be.
    pub ended: Vec<(u64, ErrorCode)>,
    /// Requests that have no response yet.
    pub unanswered: BTreeSet<RequestId>,
    config: GroupCoordinatorConfig,
    next_sequence: u64,
}

impl World {
    pub(crate) fn new(config: GroupCoordinatorConfig, seed: u64) -> World {
        let mut world = World {
            coordinator: GroupCoordinator::new(config.clone(), seed),
            now: Now {
                elapsed_ms: 0,
                unix_ms: START_UNIX_MS,
            },
            topics: TestTopics(
                ["t", "u"].map(|name| (name.to_owned(), 3)).into(),
                config.consumer.times,
                StreamsRules::default(),
            ),
            logs: (0..config.partitions)
                .map(|partition| (partition, Vec::new()))
                .collect(),
            committed: BTreeMap::new(),
            held: false,
            fails: false,
            states: TestStates::default(),
            holds_states: false,
            held_states: Vec::new(),
            refuses_topics: false,
            responses: Vec::new(),
            ended: Vec::new(),
            unanswered: BTreeSet::new(),
            config,
            next_sequence: 0,
        };
        world.load_all();
        world
    }

    /// Asks as a client; the response comes now or later.
    pub(crate) fn submit(&mut self, client: &str, version: i16, request: GroupRequest) -> RequestId {
        let id = RequestId {
            connection: ConnectionId(1),
            sequence: self.next_sequence,
        };
        self.next_sequence += 1;
        self.unanswered.insert(id);
        let caller = GroupCaller {
            id,
            version,
            client_id: client.into(),
            client_host: "/10.0.0.1".into(),
        };
        self.coordinator.request(self.now, caller, request, &self.topics);
        self.settle();
        id
    }

    /// Advances the clock, and fires each timer when it is due.
    pub(crate) fn pass_ms(&mut self, ms: u64) {
        let end_ms = self.now.elapsed_ms + ms;
        while let Some(due_ms) = self
            .coordinator
            .partitions
            .next_deadline_ms()
            .filter(|due_ms| *due_ms <= end_ms)
        {
            self.set_time(due_ms.max(self.now.elapsed_ms));
            self.coordinator.partitions.tick(self.now);
            self.settle();
        }
        self.set_time(end_ms);
    }

    fn set_time(&mut self, elapsed_ms: u64) {
        self.now = Now {
            elapsed_ms,
            unix_ms: START_UNIX_MS + elapsed_ms as i64,
        };
    }

    /// Commits what was held.
    pub(crate) fn release(&mut self) {
        self.held = false;
        for (partition, log) in &self.logs {
            self.committed.insert(*partition, log.len());
            self.coordinator.partitions.committed(*partition, end_offset(log));
        }
        self.settle();
    }

    /// Drops the partitions and loads them from their logs, as after a crash or a failed append. What was not
    /// committed may be lost or not; here it is not.
    pub(crate) fn load_all(&mut self) {
        for partition in self.logs.keys().copied().collect::<Vec<_>>() {
            self.load(partition);
        }
    }

    /// All partitions lose what was not committed, and are loaded again.
    pub(crate) fn crash(&mut self) {
        for (partition, log) in &mut self.logs {
            log.truncate(self.committed.get(partition).copied().unwrap_or(0));
        }
        self.held = false;
        self.load_all();
    }

    /// Drops a partition and loads it from its log.
    pub(crate) fn load(&mut self, partition: i32) {
        let load = self.coordinator.partitions.start_loading(partition);
        let log = &self.logs[&partition];
        for batch in log {
            self.coordinator.partitions.load_batch(load, batch).unwrap();
        }
        let source = LoadedLog {
            end_offset: end_offset(log),
            ..LoadedLog::default()
        };
        self.coordinator.partitions.finish_loading(self.now, load, source);
        self.committed.insert(partition, log.len());
        self.coordinator.partitions.committed(partition, end_offset(log));
        self.settle();
    }

    /// A coordinator that knows only what the logs say.
    pub(crate) fn reloaded(&self) -> World {
        let mut other = World::new(self.config.clone(), 1);
        other.now = self.now;
        other.logs = self.logs.clone();
        other.load_all();
        other
    }

    /// Handles the coordinator's output until there is none.
    pub(crate) fn settle(&mut self) {
        loop {
            if !self.holds_states {
                for (group, task, asked) in std::mem::take(&mut self.held_states) {
                    let responses = asked
                        .into_iter()
                        .map(|(key, request)| self.states.submit(key, request));
                    let responses: Vec<_> = responses.collect();
                    self.coordinator
                        .on_state_responses(self.now, &group, task, &responses);
                }
            }
            let (outputs, batches) = self.coordinator.drain();
            if outputs.is_empty() && batches.is_empty() {
                return;
            }
            for output in outputs {
                match output {
                    GroupOutput::Response(id, response) => {
                        assert!(self.unanswered.remove(&id), "{id:?} is answered once");
                        self.responses.push((id, response));
                    }
                    GroupOutput::MatchTopics(search) => self.match_topics(search),
                    GroupOutput::CreateTopics(_, _, topics) if self.refuses_topics => {
                        for topic in topics {
                            let reason = "no room".to_owned();
                            self.coordinator.topic_refused(self.now, None, topic.name, reason);
                        }
                    }
                    GroupOutput::CreateTopics(_, _, topics) => {
                        for topic in topics {
                            self.set_topic(&topic.name, topic.partitions);
                        }
                    }
                    GroupOutput::MarkerWritten(token, code) => self.ended.push((token, code)),
                    GroupOutput::States(group, task, states) => self.held_states.push((group, *task, states)),
                }
            }
            let mut lost = None;
            for (partition, batch) in batches {
                if std::mem::take(&mut self.fails) {
                    lost = Some(partition);
                    self.load(partition);
                } else if lost != Some(partition) {
                    self.append(partition, batch.unwrap());
                }
            }
        }
    }

    fn match_topics(&mut self, search: TopicSearch) {
        let found = search.patterns.into_iter().map(|text| {
            let mut pattern = Pattern::new(&text).unwrap();
            let names = self.topics.0.keys().map(|name| Str::from(name.as_str()));
            (
                text,
                names.filter(|name| pattern.matches(name).unwrap()).collect(),
            )
        });
        let found = found.collect();
        self.coordinator
            .matched(self.now, &search.group, search.since_ms, found);
    }

    /// Creates or enlarges a topic; 0 partitions delete it.
    pub(crate) fn set_topic(&mut self, name: &str, partitions: i32) {
        match partitions {
            0 => drop(self.topics.0.remove(name)),
            _ => drop(self.topics.0.insert(name.to_owned(), partitions)),
        }
        self.coordinator.topics_changed([name.into()].iter());
    }

    fn append(&mut self, partition: i32, mut batch: Batch) {
        let log = self.logs.get_mut(&partition).unwrap();
        batch.assign(end_offset(log), 0);
        log.push(batch);
        let end = end_offset(log);
        self.coordinator.partitions.appended(partition, end - 1);
        if !self.held {
            self.committed.insert(partition, log.len());
            self.coordinator.partitions.committed(partition, end);
        }
    }

    /// All records of all logs, in order for each partition.
    pub(crate) fn records(&self) -> Vec<GroupLogRecord> {
        let batches = self.logs.values().flatten();
        let records = batches.flat_map(|batch| batch.records(INFLATE_LIMIT_BYTES).unwrap());
        records
            .map(|record| {
                let record = record.unwrap();
                log_record::read(&record.key.unwrap(), record.value.as_ref()).unwrap()
            })
            .collect()
    }
}

fn end_offset(log: &[Batch]) -> i64 {
    log.last().map_or(0, |batch| batch.header().last_offset() + 1)
}
