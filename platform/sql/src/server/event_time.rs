//! [`EventTimeOrder`]: has a task merge records by their `TIMESTAMP` columns, as Kafka Streams does.
//!
//! Records that were loaded at once have almost the same timestamps. Merged by those, one partition would close the windows
//! of the others. Finding the column's value decodes a record once more, so only tasks that compare times do it.

use std::sync::Arc;

use klamm_client::clock::unix_ms;
use klamm_client::consumer::ConsumedRecord;

use super::error::ServerError;
use super::partition_group::PartitionGroup;
use super::schemas::SchemaCache;
use super::watermark::{CLOCK_SKEW_MS, InputSorter};
use crate::engine::{RecordError, RecordErrorKind, TaskResult, Topology, is_far_future};

pub struct EventTimeOrder {
    topology: Arc<Topology>,
    /// The indexes of the inputs that are ordered by a column.
    inputs: Vec<usize>,
    /// Whether the query has windows or joins.
    compares_times: bool,
}

impl EventTimeOrder {
    pub fn new(topology: &Arc<Topology>) -> EventTimeOrder {
        let compares_times = topology.traits(None).compares_times();
        let has_column = |at: &usize| {
            topology.inputs[*at]
                .from
                .source()
                .is_some_and(|source| source.timestamp.is_some())
        };
        EventTimeOrder {
            inputs: (0..topology.inputs.len()).filter(has_column).collect(),
            topology: Arc::clone(topology),
            compares_times,
        }
    }

    /// Returns an error for a row from the far future, if the query compares times.
    pub fn check_time(&self, time_ms: Option<i64>, now_ms: i64) -> Option<RecordError> {
        let time_ms = time_ms.filter(|time_ms| self.compares_times && is_far_future(*time_ms, now_ms))?;
        let message = format!("The time of a row is more than a day in the future. timestamp=[{time_ms}]");
        Some(RecordErrorKind::FutureTimestamp.with(message))
    }

    /// Adds a fetched record to its task's partition group.
    ///
    /// # Errors
    /// If the schema registry is unavailable.
    pub async fn push(
        &self,
        record: ConsumedRecord,
        sorter: &mut InputSorter,
        schemas: &mut SchemaCache,
    ) -> Result<(), ServerError> {
        let source_of = |at: usize| self.topology.inputs[at].from.source();
        let mut inputs = self.inputs.iter().copied();
        let input = inputs.find(|at| source_of(*at).is_some_and(|source| *source.topic == *record.topic));
        let is_merged = sorter.sorts()
            || self.compares_times && sorter.partition_group.topic_partitions().nth(1).is_some();
        // The time of a table's tombstone depends on the next record.
        let input = input.filter(|at| is_merged || self.topology.inputs[*at].is_table);
        let may_be_sorted_last =
            sorter.sorts_by_time(&record.topic) && input.is_none_or(|at| !self.topology.inputs[at].is_table);
        let partition_group = &mut sorter.partition_group;
        self.push_timed(record, input, may_be_sorted_last, partition_group, schemas)
            .await
    }

    /// Adds a fetched record of the topology's only table, whose partitions are merged as a query merges them.
    ///
    /// # Errors
    /// If the schema registry is unavailable.
    pub async fn push_of_table(
        &self,
        record: ConsumedRecord,
        partition_group: &mut PartitionGroup,
        schemas: &mut SchemaCache,
    ) -> Result<(), ServerError> {
        let input = self.inputs.first().copied();
        self.push_timed(record, input, false, partition_group, schemas)
            .await
    }

    /// `input` is the one whose column has the record's time. Without it, the timestamp counts.
    async fn push_timed(
        &self,
        record: ConsumedRecord,
        input: Option<usize>,
        may_be_sorted_last: bool,
        partition_group: &mut PartitionGroup,
        schemas: &mut SchemaCache,
    ) -> Result<(), ServerError> {
        let Some((at, record)) = partition_group.push(record) else {
            return Ok(());
        };
        let mut time_ms = Some(record.timestamp);
        if let Some(input) = input {
            time_ms = None;
            if record.value.is_some() {
                let read = schemas.process(
                    self.topology.inputs[input].from.source(),
                    record,
                    |record, decoded| {
                        time_ms = self.topology.event_time(input, record, decoded);
                        TaskResult::default()
                    },
                );
                Box::pin(read).await?;
            } else if self.topology.inputs[input].is_table {
                partition_group.set_undated(at, unix_ms() + CLOCK_SKEW_MS);
                return Ok(());
            }
        }
        if may_be_sorted_last {
            partition_group.set_event_time(at, time_ms);
            return Ok(());
        }
        // The rest of the partition must not wait behind a row from the future. One from the far future counts as
        // having no time.
        let now_ms = unix_ms();
        time_ms.take_if(|time_ms| is_far_future(*time_ms, now_ms));
        partition_group.set_event_time(at, time_ms);
        partition_group.pull_back_future(at, now_ms + CLOCK_SKEW_MS);
        Ok(())
    }
}
