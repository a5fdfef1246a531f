//! Which inputs of a [`Topology`] need all records of a key in one task, and the repartition topic that ensures it.

use klamm_protocol::Str;

use super::event::{InputRecord, RowEvent};
use super::read::read_repartitioned;
use super::state::{KEY_BYTES_MAX, key_bytes};
use super::topology::{InputOrigin, StepAction, Topology};
use crate::value::Value;

/// The header that marks the tombstones of DELETE. It stays on their way through a repartition topic.
pub(crate) const DELETE_HEADER: Str = Str::from_static("klamm.delete");

pub(crate) fn has_delete_header(record: &InputRecord) -> bool {
    record.headers.iter().any(|(name, _)| *name == DELETE_HEADER)
}

/// A change of a table.
pub(crate) struct TableChange {
    /// The encoded key of its row.
    pub key: Vec<u8>,
    pub is_deletion: bool,
    pub has_delete_header: bool,
    pub time_ms: i64,
    /// The record's offset, if its reader sorts and so may get it out of that order.
    pub sorted_offset: Option<i64>,
}

/// `None` if the record is damaged, or its key too large for a store. `time_ms` is the event time of a source's record.
pub(crate) fn table_change(
    record: &InputRecord,
    is_repartitioned: bool,
    time_ms: i64,
) -> Option<TableChange> {
    if !is_repartitioned {
        return Some(TableChange {
            key: record
                .key
                .as_deref()
                .filter(|key| key.len() <= KEY_BYTES_MAX)?
                .to_vec(),
            is_deletion: record.value.is_none(),
            has_delete_header: has_delete_header(record),
            time_ms,
            sorted_offset: None,
        });
    }
    let event = read_repartitioned(record)?;
    Some(TableChange {
        key: Some(key_bytes(&event.key?, event.window)).filter(|key| key.len() <= KEY_BYTES_MAX)?,
        is_deletion: event.row.is_none(),
        has_delete_header: has_delete_header(record),
        time_ms: event.timestamp,
        sorted_offset: None,
    })
}

impl Topology {
    /// Whether an input is a source whose result is right only if one task gets all records of a key. That is so if
    /// its rows reach a step with state, or are changes of a table that reach the result, without a repartition.
    pub(crate) fn reads_by_key(&self, input: usize) -> bool {
        let input = &self.inputs[input];
        let path = std::iter::successors(input.to, |(at, _)| self.steps[*at].to);
        let mut actions = path.map(|(at, _)| &self.steps[at].action);
        let first = actions.find(|action| action.has_state() || matches!(action, StepAction::Repartition(_)));
        input.from.source().is_some() && first.map_or(input.is_table, StepAction::has_state)
    }

    /// Whether a sub-topology reads a repartition topic. It then needs a store to order that topic's records, even if
    /// its steps only copy a table.
    pub(crate) fn reads_repartition(&self, part: usize) -> bool {
        let mut inputs = self.inputs.iter();
        inputs.any(|input| input.part == part && input.from.source().is_none())
    }

    /// Gives a row from the repartition topic of a source the columns that the source has now. CREATE OR REPLACE may
    /// have appended some since the row was written.
    pub(super) fn fit_row(&self, input: usize, mut event: RowEvent) -> RowEvent {
        if let InputOrigin::Repartition(number) = self.inputs[input].from
            && self.repartitions[number].keeps_source_rows()
            && let Some(source) = self.inputs.iter().find_map(|input| input.from.source())
            && let Some(row) = &mut event.row
        {
            let values_end = source.key.len() + source.value.len();
            let after_values = source.headers.len() + source.pseudo_columns();
            if row.len() != values_end + after_values {
                let rest = row.split_off(row.len().saturating_sub(after_values));
                row.resize(values_end, Value::Null);
                row.extend(rest);
            }
        }
        event
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use crate::engine::{DecodedRecord, InputRecord, MemoryStore, Task, TaskOutput, Topology};
    use crate::language;
    use crate::metastore::{CommandFacts, Metastore};
    use crate::settings::Settings;
    use crate::value::Value;

    /// Applies statements as if the partitioner of the sources `s` and `t` were unknown, or not.
    fn apply(metastore: &mut Metastore, text: &str, is_unplaced: bool) -> Result<Topology, String> {
        let names = ["S", "T"].map(String::from).into_iter();
        metastore.facts = CommandFacts {
            unplaced_sources: names.filter(|_| is_unplaced).collect(),
            ..CommandFacts::default()
        };
        for parsed in language::statements(text).unwrap() {
            metastore.apply(&parsed.statement, &parsed.text, &Settings::default(), 0)?;
        }
        Ok(Topology::new(
            &metastore.queries.values().next().unwrap().plan.root,
        ))
    }

    fn with_sources(statement: &str) -> String {
        format!(
            "CREATE STREAM s (k INT KEY, v INT) WITH (KAFKA_TOPIC='s', FORMAT='JSON');
             CREATE TABLE t (k INT PRIMARY KEY, v INT) WITH (KAFKA_TOPIC='t', FORMAT='JSON');
             CREATE {statement};"
        )
    }

    #[test]
    fn exactly_the_sources_that_are_read_by_key_are_repartitioned() {
        for (statement, keyed_inputs) in [
            ("STREAM r AS SELECT * FROM s WHERE v > 0", 0),
            ("STREAM r AS SELECT * FROM s PARTITION BY v", 0),
            ("TABLE r AS SELECT v, COUNT(*) FROM s GROUP BY v", 0),
            ("TABLE r AS SELECT k, COUNT(*) FROM s GROUP BY k", 1),
            (
                "TABLE r AS SELECT k, COUNT(*) FROM s WINDOW SESSION (1 HOUR) WHERE v > 0 GROUP BY k",
                1,
            ),
            ("TABLE r AS SELECT * FROM t", 1),
            ("TABLE r AS SELECT * FROM t WHERE v > 0", 1),
            ("TABLE r AS SELECT v, COUNT(*) FROM t GROUP BY v", 1),
            ("STREAM r AS SELECT * FROM s JOIN t ON s.v = t.k", 1),
            (
                "TABLE r AS SELECT s.k, COUNT(*) FROM s JOIN t ON s.k = t.k GROUP BY s.k",
                2,
            ),
        ] {
            let [in_place, repartitioned] = [false, true].map(|is_unplaced| {
                apply(&mut Metastore::default(), &with_sources(statement), is_unplaced).unwrap()
            });
            let count = |topology: &Topology| {
                let inputs = 0..topology.inputs.len();
                inputs.filter(|at| topology.reads_by_key(*at)).count()
            };
            assert_eq!(
                [count(&in_place), count(&repartitioned)],
                [keyed_inputs, 0],
                "{statement}"
            );
            let added = repartitioned.repartitions.len() - in_place.repartitions.len();
            assert_eq!(added, keyed_inputs, "{statement}");
        }
    }

    #[test]
    fn a_replacement_keeps_its_plan_and_reads_rows_with_fewer_columns() {
        let create = with_sources("TABLE r AS SELECT k, ROWOFFSET AS o, v FROM t");
        let replace = "ALTER TABLE t ADD COLUMN w INT; CREATE OR REPLACE TABLE r AS SELECT k, ROWOFFSET AS o, v, w FROM t;";
        let mut in_place = Metastore::default();
        apply(&mut in_place, &create, false).unwrap();
        assert!(
            apply(&mut in_place, replace, true)
                .unwrap()
                .repartitions
                .is_empty()
        );

        let mut metastore = Metastore::default();
        let old = apply(&mut metastore, &create, true).unwrap();
        let new = apply(&mut metastore, replace, false).unwrap();
        let process = |topology: Topology, input, record: &InputRecord| {
            let mut state = MemoryStore::default();
            let mut task = Task::new(Arc::new(topology), 1, &mut state);
            let mut result = task.process(input, record, DecodedRecord::default(), 0, &mut state);
            result.outputs.remove(0)
        };
        let mut record = InputRecord {
            key: Some("1".into()),
            value: Some(r#"{"v": 2}"#.into()),
            offset: 7,
            ..InputRecord::default()
        };
        let TaskOutput::Repartition { value, .. } = process(old, 1, &record) else {
            panic!("the table is repartitioned");
        };
        record.value = Some(value.into());
        let TaskOutput::Row(event) = process(new, 0, &record) else {
            panic!("the row is a result");
        };
        assert_eq!(
            event.row,
            Some(vec![Value::BigInt(7), Value::Integer(2), Value::Null])
        );
    }
}
