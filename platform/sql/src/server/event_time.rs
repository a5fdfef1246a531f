//! [`EventTimeOrder`]: has a task merge records by their `TIMESTAMP` columns, as Kafka Streams does.
//!
//! Records that were loaded at once have almost the same timestamps, which say nothing about their order. Finding the
//! column's value decodes a record once more, so only tasks that depend on that order do it.

use std::sync::Arc;

use klamm_client::consumer::ConsumedRecord;

use super::error::ServerError;
use super::partition_group::{NO_TIME_MS, PartitionGroup};
use super::schemas::SchemaCache;
use crate::catalog::DataSource;
use crate::engine::{RecordError, RecordErrorKind, TaskResult, Topology, is_ahead_of_clock};

/// Right clocks differ a little, so only a row that is further ahead is worth a report.
const REPORTED_LEAD_MS: i64 = 60_000;

pub(crate) struct EventTimeOrder {
    topology: Arc<Topology>,
    /// Whether the query has windows or joins.
    compares_times: bool,
}

impl EventTimeOrder {
    pub(crate) fn new(topology: &Arc<Topology>) -> EventTimeOrder {
        EventTimeOrder {
            topology: Arc::clone(topology),
            compares_times: topology.traits(None).compares_times(),
        }
    }

    /// Returns an error for a row of a wrong clock, if the query compares times.
    pub(crate) fn check_time(&self, time_ms: Option<i64>, now_ms: i64) -> Option<RecordError> {
        let time_ms = time_ms
            .filter(|time_ms| self.compares_times && time_ms.saturating_sub(now_ms) > REPORTED_LEAD_MS)?;
        let message = format!("The time of a row is more than a minute in the future. timestamp=[{time_ms}]");
        Some(RecordErrorKind::FutureTimestamp.with(message))
    }

    /// Adds a fetched record to its task's partition group. `sorts` says whether that task sorts its input.
    ///
    /// # Errors
    /// If the schema registry is unavailable.
    pub(crate) async fn push(
        &self,
        record: ConsumedRecord,
        partition_group: &mut PartitionGroup,
        sorts: bool,
        now_ms: i64,
        schemas: &mut SchemaCache,
    ) -> Result<(), ServerError> {
        let sources = self.topology.inputs.iter().enumerate();
        let sources = sources.filter_map(|(at, input)| Some((at, input.from.source()?)));
        let mut sources = sources.filter(|(_, source)| *source.topic == *record.topic);
        let is_table = sources.clone().any(|(at, _)| self.topology.inputs[at].is_table);
        let is_merged = self.compares_times && partition_group.topic_partitions().nth(1).is_some();
        let keeps_order = is_table || is_merged && !sorts;
        let has_column = |(_, source): &(usize, &DataSource)| source.timestamp.is_some();
        let column = sources
            .find(has_column)
            .filter(|_| sorts || is_merged || is_table);
        let Some((at, record)) = partition_group.push(record) else {
            return Ok(());
        };
        let mut time_ms = Some(record.timestamp);
        let lacks_column = column.is_some() && record.value.is_none();
        if let Some((input, source)) = column.filter(|_| !lacks_column) {
            time_ms = None;
            let read = schemas.process(Some(source), record, |record, decoded| {
                time_ms = self.topology.event_time(input, record, decoded);
                TaskResult::default()
            });
            Box::pin(read).await?;
        }
        let time = RecordTime {
            time_ms,
            keeps_order,
            lacks_column,
        };
        time.apply(partition_group, at, now_ms);
        Ok(())
    }
}

/// The event time of a partition's last record.
pub(crate) struct RecordTime {
    /// `None` if the row is unreadable.
    pub time_ms: Option<i64>,
    /// Whether the later records of its partition would have to wait behind it.
    pub keeps_order: bool,
    /// Whether it is a record without a value, whose timestamp stands in for the TIMESTAMP column.
    pub lacks_column: bool,
}

impl RecordTime {
    /// Sets the time by which the record is merged. The rest of its partition does not wait behind a doubtful time.
    pub(crate) fn apply(self, partition_group: &mut PartitionGroup, at: usize, now_ms: i64) {
        let time_ms = self.time_ms.unwrap_or(NO_TIME_MS);
        let is_missing = self.lacks_column || self.time_ms.is_none();
        if self.keeps_order && (is_missing || is_ahead_of_clock(time_ms, now_ms)) {
            partition_group.set_doubtful(at, time_ms);
        } else if is_missing {
            partition_group.set_event_time(at, NO_TIME_MS);
        } else {
            partition_group.set_event_time(at, time_ms);
        }
    }
}
