//! [`Scenario`]: what producers write for a seed, and how the cluster keeps up with it.

use std::collections::{BTreeMap, VecDeque};

use klamm_client::consumer::ConsumedRecord;
use klamm_client::producer::partition_of_key;
use serde_json::{Value, json};

use super::cluster::SimCluster;
use super::model::{DAY_MS, IDLE_MS, QueryRun, Sources, Upload};
use crate::tests::SeededRng;

pub(crate) const START_MS: i64 = 100 * DAY_MS;
pub(crate) const KEYS: i64 = 5;

/// The pause between two checks of an idle cluster.
const CHECK_MS: i64 = 20_000;

pub(crate) struct Scenario {
    pub partitions: i32,
    pub uploads: Vec<Upload>,
    /// Whether the sources have their times in a column.
    has_column: bool,
    /// Whether all is written before a task begins.
    pub is_backlog: bool,
    /// Whether each key is in the partition that SQL would choose.
    pub is_placed: bool,
    /// Whether the queries are created one after the other, while rows are written or afterwards.
    pub is_staggered: bool,
    /// See [`QueryRun::is_prompt`].
    pub is_prompt: bool,
    /// How far the rows' times are behind the clock.
    pub age_ms: i64,
}

/// One partition's producer.
struct Producer {
    /// How far its clock is ahead.
    offset_ms: i64,
    /// It keeps its rows back between these times of the clock.
    offline: std::ops::Range<i64>,
}

impl Scenario {
    /// Rows in the order of time, one producer after the other.
    pub(crate) fn in_order(topics: &[&'static str], rng: &mut SeededRng) -> Scenario {
        let partitions = 1 + rng.below(4) as i32;
        // Keys follow SQL's partitioner, another one, or none.
        let partitioner = rng.below(3);
        // Times are right, old, of a fast clock, or in a wrong time zone.
        let age_ms = [0, 0, 0, 0, 5 * 3_600_000, -50, -3000, -2 * 3_600_000][rng.below(8) as usize];
        let keys = 1 + rng.below(KEYS);
        let mut clock_ms = START_MS;
        let mut uploads = Vec::new();
        for id in 0..20 + rng.below(60) {
            clock_ms += 1 + rng.below([1000, 4000, 4000, 4000, 4000, 4000, 50_000][id as usize % 7]);
            let topic = topics[rng.below(topics.len() as i64) as usize];
            let k = rng.below(keys);
            uploads.push(Upload {
                clock_ms,
                topic,
                partition: match partitioner {
                    0 => partition_of_key(k.to_string().as_bytes(), partitions),
                    1 => k as i32 % partitions,
                    _ => rng.below(partitions.into()) as i32,
                },
                k,
                g: rng.below(KEYS),
                id,
                time_ms: clock_ms - age_ms,
                is_deletion: ["t", "u"].contains(&topic) && rng.below(5) == 0,
            });
        }
        let is_backlog = rng.below(3) == 0;
        let is_staggered = rng.below(if is_backlog { 4 } else { 1 } + 2) >= 2;
        Scenario {
            partitions,
            uploads,
            has_column: rng.below(2) == 0,
            is_backlog,
            is_staggered,
            is_prompt: !is_backlog && !is_staggered && rng.below(3) > 0,
            age_ms,
            is_placed: partitioner == 0 || partitions == 1,
        }
    }

    /// Also draws wrong clocks, producers that are offline for a while, and single rows with odd times.
    pub(crate) fn with_trouble(topics: &[&'static str], rng: &mut SeededRng) -> Scenario {
        let mut scenario = Scenario::in_order(topics, rng);
        let span_ms = scenario.last_upload_ms() - START_MS;
        let odd_in = [i64::MAX, i64::MAX, 30, 5][rng.below(4) as usize];
        let has_odd_producers = rng.below(3) > 0;
        let mut producers = BTreeMap::new();
        for upload in &mut scenario.uploads {
            let producer = producers
                .entry((upload.topic, upload.partition))
                .or_insert_with(|| {
                    let from_ms = START_MS + rng.below(2) * rng.below(span_ms);
                    let is_odd = i64::from(has_odd_producers);
                    Producer {
                        offset_ms: is_odd
                            * [0, 0, 0, 0, -8000, -200_000, 2000, 8000, 180_000, 45 * 60_000]
                                [rng.below(10) as usize],
                        offline: from_ms..from_ms + is_odd * rng.below(2) * rng.below(span_ms),
                    }
                });
            upload.time_ms += producer.offset_ms;
            if rng.below(odd_in) == 0 {
                let odd_ms = [
                    -3000,
                    -3000,
                    -20_000,
                    -100_000,
                    2000,
                    60_000,
                    30 * 60_000,
                    400 * DAY_MS,
                ];
                upload.time_ms += odd_ms[rng.below(8) as usize];
            }
            if producer.offline.contains(&upload.clock_ms) {
                upload.clock_ms = producer.offline.end;
            }
        }
        scenario.uploads.sort_by_key(|upload| upload.clock_ms);
        scenario
    }

    /// Adds a few rows that are ahead of the others by this much. They have a key of their own, and negative ids.
    pub(crate) fn add_strays(&mut self, topic: &'static str, lead_ms: i64, rng: &mut SeededRng) {
        for number in 0..rng.below(3) {
            let at = rng.below(self.uploads.len() as i64) as usize;
            let next = self.uploads[at];
            let stray = Upload {
                topic,
                k: KEYS + number,
                g: KEYS,
                id: -2 - number,
                time_ms: next.time_ms + lead_ms,
                is_deletion: false,
                ..next
            };
            self.uploads.insert(at, stray);
        }
    }

    /// Adds strays that are still ahead of the clock when the queries read them, so that no other row may depend on them.
    pub(crate) fn add_future_rows(&mut self, topic: &'static str, rng: &mut SeededRng) {
        // The rules promise no order among rows that different wrong clocks have put into the future.
        if self.age_ms < 0 && !self.is_backlog {
            return;
        }
        let leads_ms = [20 * 3_600_000, 2000, 2000, 60_000];
        // Among old rows, a stray that the clock has reached counts as any row of the present.
        let choices = if self.is_prompt && self.age_ms == 0 { 4 } else { 1 };
        for _ in 0..3 {
            self.add_strays(topic, leads_ms[rng.below(choices) as usize], rng);
        }
    }

    fn last_upload_ms(&self) -> i64 {
        self.uploads.last().unwrap().clock_ms
    }

    /// By then, each query has found all partitions idle, even behind a join that had to find that first.
    fn settled_ms(&self) -> i64 {
        self.last_upload_ms() + 4 * IDLE_MS
    }

    fn end_ms(&self) -> i64 {
        self.settled_ms() + 2 * CHECK_MS
    }

    /// The model's view of the streams that a query reads.
    pub(crate) fn sources(
        &self,
        topics: &[&'static str],
        is_chained: bool,
        passes: impl Fn(&Upload) -> bool,
    ) -> Sources {
        let passing: Vec<_> = self.uploads.iter().copied().filter(passes).collect();
        let run = QueryRun {
            start_ms: START_MS,
            settled_ms: self.settled_ms(),
            end_ms: self.end_ms(),
            is_prompt: self.is_prompt,
            is_chained,
        };
        Sources::new(topics, self.partitions, &passing, run)
    }

    /// Runs queries over the streams `a` and `b` and the tables `t` and `u`. `halfway` is run amid the uploads.
    pub(crate) fn run(&self, statements: &str, halfway: &str, rng: &mut SeededRng) -> SimCluster {
        println!(
            "{} partitions, backlog: {}, staggered: {}, prompt: {}, column: {}, age: {}; {statements} {halfway}",
            self.partitions, self.is_backlog, self.is_staggered, self.is_prompt, self.has_column, self.age_ms
        );
        let mut cluster = SimCluster::new(self.partitions, START_MS);
        let column = if self.has_column { ", TIMESTAMP='ts'" } else { "" };
        for (kind, name, key) in [
            ("STREAM", "a", "KEY"),
            ("STREAM", "b", "KEY"),
            ("TABLE", "t", "PRIMARY KEY"),
            ("TABLE", "u", "PRIMARY KEY"),
        ] {
            cluster.run(&format!(
                "CREATE {kind} {name} (k BIGINT {key}, g BIGINT, id BIGINT, ts BIGINT) WITH (KAFKA_TOPIC='{name}', FORMAT='JSON'{column});"
            ));
        }
        let mut pending = self.creation_plan(statements, rng);
        let has_faults = rng.below(3) > 0;
        let pace = [5, 40, 150][rng.below(3) as usize];
        for (number, upload) in self.uploads.iter().enumerate() {
            while let Some((_, statement)) = pending.pop_front_if(|(before, _)| *before == number) {
                cluster.run(statement);
            }
            // The tasks also run just before the upload, when its partition may have become idle.
            for clock_ms in [cluster.clock_ms, upload.clock_ms] {
                self.set_clock(&mut cluster, clock_ms, &self.uploads[..number]);
                cluster.stumble(if self.is_backlog { 0 } else { rng.below(pace) }, has_faults, rng);
            }
            let value = json!({ "G": upload.g, "ID": upload.id, "TS": upload.time_ms });
            cluster.append(ConsumedRecord {
                topic: upload.topic.into(),
                partition: upload.partition,
                offset: 0,
                timestamp_ms: if self.has_column && !upload.is_deletion {
                    upload.clock_ms
                } else {
                    upload.time_ms
                },
                key: Some(upload.k.to_string().into()),
                value: (!upload.is_deletion).then(|| value.to_string().into()),
                headers: Vec::new(),
            });
            if number == self.uploads.len() / 2 && !halfway.is_empty() {
                cluster.run(halfway);
            }
        }
        for (_, statement) in pending {
            cluster.run(statement);
            // The user looks at the result when it is complete, or does not wait for that.
            if rng.below(2) == 0 {
                cluster.catch_up();
            }
            cluster.stumble(rng.below(300), has_faults, rng);
        }
        // Time passes over the backlog too.
        for _ in 0..3 {
            cluster.stumble(rng.below(300), has_faults, rng);
            let clock_ms = cluster.clock_ms + IDLE_MS / 2;
            self.set_clock(&mut cluster, clock_ms, &self.uploads);
        }
        while cluster.clock_ms <= self.end_ms() {
            cluster.catch_up();
            cluster.clock_ms += CHECK_MS;
        }
        cluster
    }

    /// Each statement, with the number of uploads before it.
    fn creation_plan<'a>(&self, statements: &'a str, rng: &mut SeededRng) -> VecDeque<(usize, &'a str)> {
        let count = self.uploads.len();
        let mut before = if self.is_staggered && self.is_backlog {
            count
        } else {
            0
        };
        let mut plan = VecDeque::new();
        for statement in statements.trim().split_inclusive(';') {
            plan.push_back((before, statement));
            if self.is_staggered {
                before = count.min(before + rng.below(count as i64) as usize);
            }
        }
        plan
    }

    /// Moves the clock. Prompt queries first catch up, if it reaches a written row that has been ahead of it.
    fn set_clock(&self, cluster: &mut SimCluster, clock_ms: i64, written: &[Upload]) {
        let is_reached = |upload: &Upload| (cluster.clock_ms + 1..=clock_ms).contains(&upload.time_ms);
        if self.is_prompt && written.iter().any(is_reached) {
            cluster.catch_up();
        }
        cluster.clock_ms = clock_ms;
    }
}

/// The value of a result's record; `None` for a tombstone.
pub(crate) fn value_of(record: &ConsumedRecord) -> Option<Value> {
    Some(serde_json::from_slice(record.value.as_ref()?).unwrap())
}

/// The last value of each key in a table's topic.
pub(crate) fn table_rows(cluster: &SimCluster, topic: &str) -> Vec<Value> {
    let rows: BTreeMap<_, _> = cluster
        .records(topic)
        .map(|record| (&record.key, value_of(record)))
        .collect();
    rows.into_values().flatten().collect()
}
