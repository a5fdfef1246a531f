//! [`ResultWriter`]: takes the results of a worker's tasks through the record cache to the transaction, and counts them
//! and their errors.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Instant;

use klamm_client::Cluster;
use klamm_client::consumer::{Consumer, GroupMetadata};
use klamm_client::producer::ProducerRecord;
use klamm_protocol::ids::TopicPartition;
use klamm_support::clock::unix_ms;

use super::accounts::TaskAccounts;
use super::active_task::OffsetCommits;
use super::assignment::{TaskId, TaskRole, TaskRoles};
use super::health::RecordCounts;
use super::record_collector::RecordCollector;
use super::retention::{OldestResults, ResultRetention};
use crate::engine::{InputRecord, RecordCache, RecordError, RecordErrorKind, TaskOutput, TaskResult};
use crate::metastore::PersistentQuery;
use crate::server::error::ServerError;
use crate::server::layout::TopicLayout;
use crate::server::memory::MemoryReservation;
use crate::server::processing_log::{ErrorOrigin, ProcessingLog};
use crate::server::saved_offsets::{self, AccountsByTask, GroupOffsets};
use crate::server::schemas::SchemaCache;
use crate::server::store::PersistentStore;
use crate::server::watermark::WriterOrder;

pub(crate) struct ResultWriter<'a> {
    pub query: &'a PersistentQuery,
    pub collector: RecordCollector<'a>,
    /// For the rows of all tasks. It is empty whenever no transaction is open.
    pub cache: RecordCache,
    pub cache_memory: MemoryReservation,
    /// Whether rows pass the cache, because a join needs each of their versions.
    pub skips_cache: bool,
    /// Those of the requests that tasks have carried out since the last commit.
    pub receipts: Vec<ProducerRecord>,
    /// `None` if the result's topic is only compacted.
    pub retention: Option<ResultRetention>,
    pub counts: RecordCounts,
    pub accounts: TaskAccounts,
    pub log: Option<ProcessingLog>,
}

impl ResultWriter<'_> {
    /// Prepares to run the active tasks of a new assignment. Gives the group the saved offsets of their partitions
    /// that it has lost, and adds them to `committed`. No transaction may be open.
    pub(crate) async fn resume(
        &mut self,
        cluster: &Cluster,
        layout: &TopicLayout,
        roles: &TaskRoles,
        member: &GroupMetadata,
        committed: &mut GroupOffsets,
    ) -> Result<(), ServerError> {
        self.cover_windows().await?;
        self.load_accounts(cluster, layout, roles).await?;
        let mut missing = BTreeSet::new();
        for (task, _) in roles.iter().filter(|(_, role)| **role == TaskRole::Active) {
            let inputs = layout.parts[task.part].inputs_of(task.partition);
            missing.extend(inputs.filter(|input| !committed.contains_key(input)));
        }
        if missing.is_empty() {
            return Ok(());
        }
        let saved = saved_offsets::load(cluster, &layout.offsets_topic, missing).await?;
        if saved.is_empty() {
            return Ok(());
        }
        tracing::info!(
            "query {} continues at its saved offsets, which its group has lost",
            self.query.id
        );
        // Queries downstream read this one's progress from its group, also while it is idle.
        let mut offsets = OffsetCommits::new();
        for (input, saved) in &saved {
            offsets.insert(input.clone(), (saved.offset, saved.metadata.clone()));
        }
        let mut no_stores = BTreeMap::new();
        self.collector
            .begin_commit(&mut no_stores, member, &offsets)
            .await?;
        self.collector.finish_commit(&mut no_stores).await?;
        committed.extend(saved);
        Ok(())
    }

    /// Takes over the accounts of the active tasks from their earlier owners.
    async fn load_accounts(
        &mut self,
        cluster: &Cluster,
        layout: &TopicLayout,
        roles: &TaskRoles,
    ) -> Result<(), ServerError> {
        let active = roles.iter().filter(|(_, role)| **role == TaskRole::Active);
        let tasks = Vec::from_iter(active.map(|(task, _)| task.to_string()));
        let loaded = match tasks.is_empty() {
            true => AccountsByTask::new(),
            false => saved_offsets::load_accounts(cluster, &layout.offsets_topic).await?,
        };
        self.accounts.assign(tasks, loaded);
        Ok(())
    }

    /// Writes a task's result. `origin` is `None` if no single record has caused it.
    pub(crate) async fn write(
        &mut self,
        result: &mut TaskResult,
        origin: Option<ErrorOrigin<'_>>,
        order: WriterOrder,
        schemas: &mut SchemaCache,
    ) -> Result<(), ServerError> {
        if let Some(failure) = result.failure.take() {
            return Err(ServerError::Unavailable(failure));
        }
        self.counts.lacks_groups &= !result.has_group_key;
        let mut previous = None;
        for record_error in &result.faults {
            // A record may be late for many hopping windows, and counts once.
            if previous.replace(record_error.reason) != Some(record_error.reason) || origin.is_none() {
                self.accounts.note(record_error.reason, origin);
            }
            self.log_error(record_error, origin).await;
        }
        if !self.skips_cache {
            self.cache.absorb(&mut result.outputs);
            if self.cache_memory.hold(self.cache.bytes()).is_err() {
                result.outputs.extend(self.cache.flush());
            }
        }
        self.send(&result.outputs, origin, order, schemas).await
    }

    /// Begins to commit results, state and offsets together. Returns the argument for [`ResultWriter::finish_commit`].
    pub(crate) async fn begin_commit(
        &mut self,
        stores: &mut BTreeMap<TaskId, PersistentStore>,
        member: &GroupMetadata,
        offsets: &OffsetCommits,
        schemas: &mut SchemaCache,
    ) -> Result<OldestResults, ServerError> {
        let cached = self.cache.flush();
        self.send(&cached, None, WriterOrder::default(), schemas).await?;
        drop(cached);
        self.cache_memory = MemoryReservation::new();
        for receipt in std::mem::take(&mut self.receipts) {
            self.collector.send_receipt(receipt).await?;
        }
        let oldest = self.collector.take_oldest_results();
        self.extend_retention(oldest).await?;
        self.cover_windows().await?;
        if let Some((task, account)) = self.accounts.save(&self.counts) {
            self.collector.send_account(task, account).await?;
        }
        for skipped in self.collector.begin_commit(stores, member, offsets).await? {
            self.note(&RecordErrorKind::Unwritable.with(skipped), None).await;
        }
        Ok(oldest)
    }

    /// Waits until the commit has succeeded. Returns when it ended.
    pub(crate) async fn finish_commit(
        &mut self,
        stores: &mut BTreeMap<TaskId, PersistentStore>,
        oldest: OldestResults,
    ) -> Result<Instant, ServerError> {
        let ended_at = self.collector.finish_commit(stores).await?;
        // The retention is extended before the commit, so that no result expires first. It is checked again
        // here, because another worker may have set a shorter one at the same moment.
        if let Some(expired) = self.extend_retention(oldest).await? {
            self.note(&expired, None).await;
        }
        Ok(ended_at)
    }

    /// Raises the `retention.ms` of the result's topic if these results need it. Returns an error for the
    /// processing log if one of them expires at once nevertheless.
    async fn extend_retention(&mut self, oldest: OldestResults) -> Result<Option<RecordError>, ServerError> {
        match &mut self.retention {
            Some(retention) => Ok(retention.cover(oldest, unix_ms()).await?),
            None => Ok(None),
        }
    }

    async fn cover_windows(&mut self) -> Result<(), ServerError> {
        if let Some(retention) = &mut self.retention
            && let Some(expired) = retention.cover_windows(unix_ms()).await?
        {
            self.note(&expired, None).await;
        }
        Ok(())
    }

    async fn send(
        &mut self,
        outputs: &[TaskOutput],
        origin: Option<ErrorOrigin<'_>>,
        order: WriterOrder,
        schemas: &mut SchemaCache,
    ) -> Result<(), ServerError> {
        for output in outputs {
            let is_row = matches!(output, TaskOutput::Row(_));
            let mut sent = self.collector.send(output, order, schemas).await;
            if let (Err(ServerError::Refused(refused)), Some(ErrorOrigin { topic, record, .. })) =
                (&mut sent, origin)
            {
                refused.description +=
                    &format!(", from {topic}-{} at offset {}", record.partition, record.offset);
            }
            match sent? {
                Ok(()) => self.counts.written += u64::from(is_row),
                Err(error) => self.note(&RecordErrorKind::Unwritable.with(error), origin).await,
            }
        }
        Ok(())
    }

    /// Reports the partitions in which the consumer has skipped to the first record that still exists.
    pub(crate) async fn note_deleted_input(
        &mut self,
        inputs: &mut Consumer,
        skipped: BTreeMap<TopicPartition, Range<i64>>,
    ) {
        for (input, offsets) in skipped {
            self.accounts.unsaved.note_deleted(&input, offsets, unix_ms());
        }
        for (input, offset) in inputs.positions() {
            if !inputs.take_reset(&input) {
                continue;
            }
            let record = InputRecord {
                partition: input.1,
                offset,
                ..InputRecord::default()
            };
            let origin = ErrorOrigin {
                query: &self.query.id,
                topic: input.0.as_str(),
                source: None,
                record: &record,
            };
            let message = "Earlier records were deleted before the query had read them";
            self.note(&RecordErrorKind::DeletedInput.with(message), Some(origin))
                .await;
        }
    }

    /// Counts and logs an error. `origin` is `None` if no single record has caused it.
    pub(crate) async fn note(&mut self, record_error: &RecordError, origin: Option<ErrorOrigin<'_>>) {
        self.accounts.note(record_error.reason, origin);
        self.log_error(record_error, origin).await;
    }

    async fn log_error(&mut self, record_error: &RecordError, origin: Option<ErrorOrigin<'_>>) {
        let no_record = InputRecord {
            offset: -1,
            ..InputRecord::default()
        };
        let origin = origin.unwrap_or(ErrorOrigin {
            query: &self.query.id,
            topic: &self.query.sink.topic,
            source: None,
            record: &no_record,
        });
        self.counts
            .faults
            .note(record_error, origin, self.log.as_ref())
            .await;
    }
}
