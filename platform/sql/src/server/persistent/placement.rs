//! [`PlacementCheck`]: notices that the two sides of a join, or the records of one source, were written with different
//! partitioners.
//!
//! It is for queries that read a source by key as it is partitioned. Two producers that agree on another hash than murmur2 are
//! no fault. It sees each new record, and a sample of the keys in each restored state, since a table may never change.

use std::collections::BTreeSet;

use klamm_client::producer::partition_of_key;

use super::split_keys::{ObservedKey, SplitKeys};
use crate::catalog::DataSource;
use crate::engine::{InputRecord, RecordError, RecordErrorKind, StateStore, Topology};
use crate::format::{RecordSide, RowCodec};

/// A source counts as placed by murmur2 once this many different keys were, and no other.
const SAMPLE_KEYS: usize = 20;

/// A sampled key is cut to this length.
const SAMPLE_BYTES_MAX: usize = 256;

/// What a worker knows about the partitioner of each input.
pub(crate) struct PlacementCheck {
    sides: Vec<KeyPlacement>,
    /// `None` for an input that is not read by key.
    sources: Vec<Option<SplitKeys>>,
}

#[derive(Debug, PartialEq, Eq)]
enum KeyPlacement {
    /// No join depends on it.
    Irrelevant,
    Sampling(BTreeSet<Vec<u8>>),
    Murmur2 {
        /// Whether its keys have the bytes that SQL would write for their values.
        has_sql_encoding: bool,
    },
    Other {
        is_from_state: bool,
    },
}

impl KeyPlacement {
    /// Whether one of two sides of a join is placed by murmur2, and the other is not.
    ///
    /// A key from the state was encoded again by SQL, perhaps with other bytes than its producer's, as in
    /// JSON. So it proves a conflict only with a side whose keys have SQL's bytes.
    fn conflicts_with(&self, side: &KeyPlacement) -> bool {
        match (self, side) {
            (KeyPlacement::Murmur2 { has_sql_encoding }, KeyPlacement::Other { is_from_state })
            | (KeyPlacement::Other { is_from_state }, KeyPlacement::Murmur2 { has_sql_encoding }) => {
                *has_sql_encoding || !*is_from_state
            }
            _ => false,
        }
    }
}

impl PlacementCheck {
    /// Starts with the inputs of joins that SQL writes as placed by murmur2. The other inputs of joins have
    /// to be sampled.
    pub(crate) fn new(topology: &Topology) -> PlacementCheck {
        let placements = topology.inputs.iter().map(|input| match input.from.source() {
            _ if !topology.traits(Some(input.part)).joins => KeyPlacement::Irrelevant,
            Some(source) if source.query.is_none() => KeyPlacement::Sampling(BTreeSet::new()),
            _ => KeyPlacement::Murmur2 {
                has_sql_encoding: true,
            },
        });
        let sources = topology.inputs.iter().enumerate().map(|(at, input)| {
            let source = input.from.source().filter(|_| topology.reads_by_key(at))?;
            // Only a query without state goes on when a result gets more partitions, which its writer may not use yet.
            Some(SplitKeys::new(
                source.query.is_some() && topology.has_state(input.part),
            ))
        });
        PlacementCheck {
            sides: placements.collect(),
            sources: sources.collect(),
        }
    }

    /// Returns an error for a misplaced record, and for the one that proves earlier records misplaced.
    pub(crate) fn check(
        &mut self,
        topology: &Topology,
        input: usize,
        record: &InputRecord,
        partitions: i32,
    ) -> Option<RecordError> {
        let source = self.checked_source(topology, input, partitions)?;
        let key = record.key.as_ref()?;
        let window_bytes = source.window.map_or(0, |window| window.key_bytes());
        let bytes = &key[..key.len().saturating_sub(window_bytes)];
        let observed = ObservedKey {
            bytes,
            partition: record.partition,
            partitions,
            is_from_state: false,
        };
        self.observe(topology, input, observed)
    }

    /// Returns an error if the keys that a task has stored for an input are misplaced, or prove others misplaced.
    pub(crate) fn check_state(
        &mut self,
        topology: &Topology,
        input: usize,
        state: &mut dyn StateStore,
        partition: i32,
        partitions: i32,
    ) -> Option<RecordError> {
        let source = self.checked_source(topology, input, partitions)?;
        let codec = key_codec(source)?;
        let mut misplaced = None;
        for key in topology.stored_keys(input, SAMPLE_KEYS, state) {
            // Any producer can write to a changelog topic.
            if key.len() == source.key.len()
                && let Ok(Some(bytes)) = codec.write(&key)
            {
                let observed = ObservedKey {
                    bytes: &bytes,
                    partition,
                    partitions,
                    is_from_state: true,
                };
                misplaced = self.observe(topology, input, observed).or(misplaced);
            }
        }
        misplaced
    }

    /// The source of an input, if the query depends on its partitioner.
    fn checked_source<'a>(
        &self,
        topology: &'a Topology,
        input: usize,
        partitions: i32,
    ) -> Option<&'a DataSource> {
        if partitions == 1 || self.sources[input].is_none() {
            return None;
        }
        topology.inputs[input].from.source()
    }

    fn observe(&mut self, topology: &Topology, input: usize, key: ObservedKey<'_>) -> Option<RecordError> {
        let is_split = self.sources[input].as_mut()?.observe(key);
        self.observe_side(topology, input, key).or_else(|| {
            is_split.then(|| {
                RecordErrorKind::MisplacedKey.with(
                    "The results may be wrong, because the source has equal keys in different partitions. Terminate the query \
                     and create it again, so that it repartitions the source, or let all producers use one partitioner",
                )
            })
        })
    }

    /// Updates what is known about an input's partitioner with one of its keys. Returns an error if the key
    /// is not placed by murmur2 or completes the sample, and the input then conflicts with another side of
    /// its join.
    fn observe_side(
        &mut self,
        topology: &Topology,
        input: usize,
        key: ObservedKey<'_>,
    ) -> Option<RecordError> {
        self.sides[input] = match &mut self.sides[input] {
            KeyPlacement::Irrelevant => return None,
            _ if partition_of_key(key.bytes, key.partitions) != key.partition => KeyPlacement::Other {
                is_from_state: key.is_from_state,
            },
            KeyPlacement::Sampling(keys) => {
                keys.insert(key.bytes[..key.bytes.len().min(SAMPLE_BYTES_MAX)].to_vec());
                if keys.len() < SAMPLE_KEYS {
                    return None;
                }
                let codec = topology.inputs[input].from.source().and_then(key_codec);
                KeyPlacement::Murmur2 {
                    has_sql_encoding: codec
                        .is_some_and(|codec| keys.iter().all(|bytes| round_trips(&codec, bytes))),
                }
            }
            _ => return None,
        };
        let part = topology.inputs[input].part;
        let mut sides = topology.inputs.iter().zip(&self.sides);
        sides.any(|(side, placement)| side.part == part && self.sides[input].conflicts_with(placement)).then(|| {
            RecordErrorKind::MisplacedKey.with(
                "The join misses rows, because its sides have equal keys in different partitions. Terminate the query and \
                 create it again, so that it repartitions them, or write all sides with partitioner=murmur2_random",
            )
        })
    }
}

/// `None` if the source has no key, or if the bytes of its keys depend on the schema registry.
fn key_codec(source: &DataSource) -> Option<RowCodec> {
    if source.key.is_empty() || source.key_format.kind.has_schema() {
        return None;
    }
    Some(RowCodec::new(&source.key_format, &source.key, RecordSide::Key))
}

/// Whether SQL would write this key with the same bytes. If not, the key's hash says nothing about its producer's partitioner.
fn round_trips(codec: &RowCodec, bytes: &[u8]) -> bool {
    let written = codec.read(bytes).and_then(|key| codec.write(&key));
    written.is_ok_and(|written| written.as_deref() == Some(bytes))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::engine::{DecodedRecord, MemoryStore, Task};
    use crate::language;
    use crate::metastore::Metastore;
    use crate::settings::Settings;

    const LOOKUP: &str = "CREATE STREAM r AS SELECT * FROM a JOIN t ON a.k = t.k;";
    const REKEYED_LOOKUP: &str = "CREATE STREAM r AS SELECT * FROM a JOIN t ON a.v = t.k;";
    const STREAMS: &str = "CREATE STREAM r AS SELECT * FROM a JOIN b WITHIN 1 HOUR ON a.k = b.k;";

    /// Whether a producer places its keys by murmur2.
    const MURMUR2: bool = true;
    const OTHER: bool = false;

    fn topology_of(join: &str) -> Arc<Topology> {
        let text = format!(
            "CREATE STREAM a (k INT KEY, v INT) WITH (KAFKA_TOPIC='a', FORMAT='JSON');
             CREATE STREAM b (k INT KEY, v INT) WITH (KAFKA_TOPIC='b', FORMAT='JSON');
             CREATE TABLE t (k INT PRIMARY KEY, v INT) WITH (KAFKA_TOPIC='t', FORMAT='JSON');
             {join}"
        );
        let mut metastore = Metastore::default();
        for parsed in language::statements(&text).unwrap() {
            metastore
                .apply(&parsed.statement, &parsed.text, &Settings::default(), 0)
                .unwrap();
        }
        Arc::new(Topology::new(
            &metastore.queries.values().next().unwrap().plan.root,
        ))
    }

    /// The records in the first of two partitions, three for each key. `padding` follows the JSON of a key.
    fn records(is_murmur2: bool, padding: &str) -> Vec<InputRecord> {
        let keys = (0..300).map(|number| format!("{}{padding}", number / 3));
        let keys = keys.filter(|key| (partition_of_key(key.as_bytes(), 2) == 0) == is_murmur2);
        let record = |key: String| InputRecord {
            key: Some(key.into()),
            value: Some(r#"{"v": 1}"#.into()),
            ..InputRecord::default()
        };
        keys.map(record).collect()
    }

    /// Whether a new worker warns, if the join's right side is in its state, and the left side gets new records.
    fn warns(join: &str, stored: &[InputRecord], new: &[InputRecord]) -> bool {
        let topology = topology_of(join);
        let right = topology.inputs.len() - 1;
        let mut state = MemoryStore::default();
        let mut task = Task::new(Arc::clone(&topology), 1, &mut state);
        for record in stored {
            let result = task.process(right, record, DecodedRecord::default(), 0, &mut state);
            assert!(result.faults.is_empty(), "{:?}", result.faults);
        }
        let mut placement = PlacementCheck::new(&topology);
        placement
            .check_state(&topology, right, &mut state, 0, 2)
            .is_some()
            || new
                .iter()
                .any(|record| placement.check(&topology, 0, record, 2).is_some())
    }

    #[test]
    fn restored_keys_reveal_another_partitioner() {
        for stored in [MURMUR2, OTHER] {
            assert_eq!(warns(REKEYED_LOOKUP, &records(stored, ""), &[]), stored == OTHER);
            for new in [MURMUR2, OTHER] {
                for join in [LOOKUP, STREAMS] {
                    let has_warned = warns(join, &records(stored, ""), &records(new, ""));
                    assert_eq!(has_warned, stored != new, "{join} {stored} {new}");
                }
            }
        }
    }

    #[test]
    fn a_key_in_the_state_of_two_tasks_is_reported() {
        for select in [
            "k, COUNT(*) FROM a WINDOW TUMBLING (SIZE 1 HOUR) WHERE v > 0 GROUP BY k",
            "* FROM t WHERE v > 0",
            "v, COUNT(*) FROM t GROUP BY v",
        ] {
            let topology = topology_of(&format!("CREATE TABLE r AS SELECT {select};"));
            let input = topology.inputs.len() - 1;
            let mut state = MemoryStore::default();
            let mut task = Task::new(Arc::clone(&topology), 1, &mut state);
            task.process(
                input,
                &records(OTHER, "")[0],
                DecodedRecord::default(),
                0,
                &mut state,
            );
            let mut placement = PlacementCheck::new(&topology);
            let reports = [0, 0, 1].map(|partition| {
                let error = placement.check_state(&topology, input, &mut state, partition, 2);
                error.is_some()
            });
            assert_eq!(reports, [false, false, true], "{select}");
        }
    }

    #[test]
    fn sides_may_agree_on_other_bytes_than_sql_writes() {
        let padded = records(MURMUR2, " ");
        assert!(!warns(LOOKUP, &padded, &padded));
        assert!(warns(REKEYED_LOOKUP, &padded, &[]));
    }
}
