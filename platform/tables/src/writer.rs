//! The thread of one table: it reads the topic, decides when to commit, and reports in the status topic.

mod deletion;
mod failover;
mod stops;

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::TryLockError;
use std::time::{Duration, Instant};

use klamm_client::admin::TimeSpec;
use klamm_client::consumer::{ConsumedRecord, ConsumerOptions, StartPosition};
use klamm_client::{Admin, Cluster, Consumer, Error, Producer};
use klamm_protocol::messages::offset_for_leader_epoch::{
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use klamm_support::clock::{unix_ms, until_tick};
use klamm_support::memory::{MemoryPermit, TABLE_RECORDS, TABLE_ROWS};
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::blocking::BlockingRuntime;
use crate::context::TableContext;
use crate::error::TableError;
use crate::external_catalog::ExternalCatalog;
use crate::head::{OwnerEpoch, TableEnv, TableHead};
use crate::registry::TopicRegistry;
use crate::rows::Mode;
use crate::state::TableState;
use crate::status_log::{self, STATUS_TOPIC, TableSpec, TableStatus, VERSION_SETTING};
use crate::table::{Options, Table};

/// The longest time between two reads of the head.
const WATCH_INTERVAL: Duration = Duration::from_secs(2);

/// The longest time between two checks for due work. A table without work wakes only to read its head.
const POLL: Duration = Duration::from_millis(500);

/// How much longer than its poll an idle table may take to reach the end again, before it counts as behind.
const IDLE_POLL_SLACK: Duration = Duration::from_secs(1);

/// How often a changed lag is reported, and a failed external catalog is retried.
const REPORT_INTERVAL: Duration = Duration::from_secs(3);

/// The longest pause after a failure.
const BACKOFF_MAX_MS: u64 = 10_000;

/// The pause of merges after one has failed, so that a damaged file does not keep new records out.
const MERGE_PAUSE: Duration = Duration::from_secs(60);

/// How often the store is searched for the table's files, beside each `klamm table sync`.
const INSPECT_INTERVAL: Duration = Duration::from_secs(600);

/// How often the topic's settings are read, while the table needs them.
const CONFIGS_INTERVAL: Duration = Duration::from_secs(30);

/// A table that is far behind commits after this many files.
const UNCOMMITTED_FILES_MAX: usize = 16;

/// How many of its earlier processes a node remembers for a table, beside the one that wrote the head.
const OWNER_EPOCHS_MAX: usize = 4;

const TOPIC_DELETED: &str = "its topic was deleted";

/// Writes a table until `ended` closes.
pub(crate) fn run(node: &TableContext, spec: &TableSpec, runtime: &Handle, ended: watch::Receiver<()>) {
    // Clients start tasks, also outside their futures.
    let _entered = runtime.enter();
    let blocking = BlockingRuntime {
        runtime: runtime.clone(),
        ended,
    };
    let cluster = loop {
        match blocking.call(Cluster::connect_through(&node.pool)) {
            Ok(cluster) => break cluster,
            Err(_) if blocking.pause(1_000).is_ok() => {}
            Err(_) => return,
        }
    };
    let mut writer = TableWriter {
        node,
        spec,
        blocking,
        cluster,
        producer: None,
        status: None,
        reported: Instant::now(),
        synced_request: 0,
        damage: None,
        merge_error: None,
        buffered: TABLE_ROWS.permit(),
        backoff_ms: 0,
        failed_merge: None,
        configs: None,
        outlasts_topic: false,
    };
    loop {
        let result = catch_unwind(AssertUnwindSafe(|| writer.write()));
        let (Ok(Err(error)) | Err(error)) =
            result.map_err(|_| TableError::Failed("its writer has panicked; see the log".to_owned()));
        writer.buffered.resize(0);
        if writer.blocking.has_ended() {
            break;
        }
        writer.fail(error);
        if writer.blocking.pause(writer.backoff_ms).is_err() {
            break;
        }
        writer.backoff_ms = (2 * writer.backoff_ms).clamp(100, BACKOFF_MAX_MS);
    }
    writer.count_lag_as_missed();
}

struct TableWriter<'a> {
    node: &'a TableContext,
    spec: &'a TableSpec,
    blocking: BlockingRuntime,
    cluster: Cluster,
    producer: Option<Producer>,
    /// `None` until the status topic has been read, so that the owner epochs there are not overwritten.
    status: Option<TableStatus>,
    reported: Instant,
    /// See [`TableStatus::synced_request`].
    synced_request: i64,
    /// See [`Table::damage`].
    damage: Option<String>,
    /// Why merges fail, once two in a row have.
    merge_error: Option<String>,
    /// The memory of its rows that are not stored yet.
    buffered: MemoryPermit,
    backoff_ms: u64,
    failed_merge: Option<Instant>,
    /// The topic's settings, and when they were read.
    configs: Option<(BTreeMap<String, String>, Instant)>,
    /// Whether it is doing its last work after the deletion of its topic.
    outlasts_topic: bool,
}

/// The progress of a request of `klamm table erase`, which has this entry of `StatusLog::erase_offsets`.
#[derive(Clone, Copy)]
enum Erasure {
    None,
    Purging(i64),
    /// The old snapshots have expired, and the next sweep deletes their files.
    Expired(i64),
}

impl TableWriter<'_> {
    fn write(&mut self) -> Result<std::convert::Infallible, TableError> {
        let (node, spec) = (self.node, self.spec);
        let mut table = self.open()?;
        let mut consumer = self.consumer(&mut table)?;
        self.follow_failover(&mut table, &mut consumer)?;
        let mut external_catalog = node.config.outside.as_ref().map(ExternalCatalog::new);
        let mut status_log = node.status_log.subscribe();
        let (mut committed_at, mut pending_since, mut may_merge) = (Instant::now(), None, true);
        // The version of the head that was last sent to the external catalog, the time, and the result.
        let mut copied = (0, Instant::now(), Ok(()));
        let (mut inspected, mut erasure) = (None, Erasure::None);
        let mut has_checked_fetch = false;
        // The writer of the previous table has ended, so that table has nothing beyond these offsets.
        let rebuild_ends = table
            .state
            .is_rebuilding
            .then(|| self.offsets(TimeSpec::Latest))
            .transpose()?;
        loop {
            self.inspect(&table, &mut inspected)?;
            self.accept_differences(&mut table)?;
            let version = table.owner.version();
            if let Some(external_catalog) = &mut external_catalog
                && !table.state.is_rebuilding
                && (copied.0 != version || (copied.2.is_err() && copied.1.elapsed() >= REPORT_INTERVAL))
            {
                let name = TableStatus::of(spec).name();
                let result = self.blocking.wait(external_catalog.copy(&name, &table)).flatten();
                copied = (version, Instant::now(), result);
            }
            (self.report(&table, &consumer, copied.2.clone().err()))
                .inspect_err(|_| self.commit_after_deletion(&mut table, &consumer))?;
            // The external catalog's readers still need the files of its snapshot.
            if copied.2.is_ok() {
                self.sweep(&mut table, &mut erasure)?;
            }
            if !table.is_pending() {
                erasure = self.plan_purge(&mut table, erasure)?;
            }
            let is_resting = self.failed_merge.is_some_and(|at| at.elapsed() < MERGE_PAUSE);
            if (may_merge || table.is_purging()) && !is_resting && !table.is_pending() {
                let turn = node.merging.try_lock();
                if !matches!(turn, Err(TryLockError::WouldBlock)) {
                    may_merge = table.merge(self).inspect_err(|error| {
                        let earlier = self.failed_merge.replace(Instant::now());
                        self.merge_error = earlier.map(|_| format!("its files cannot be merged: {error}"));
                    })?;
                    (self.failed_merge, self.merge_error) = (None, None);
                }
            }
            // The work above may have lasted into the next period, and an idle poll would wait for the whole of it.
            table.owner.watch(self)?;
            let was_at_end = consumer.is_at_end();
            let has_upkeep = may_merge || table.is_purging() || !matches!(erasure, Erasure::None);
            let has_stopped = self.has_stopped_reading(&table);
            let within = match !(was_at_end || has_stopped) || table.is_pending() || has_upkeep {
                true => node.config.interval.min(POLL),
                false => until_tick(node.config.interval.min(WATCH_INTERVAL)),
            };
            let poll = async {
                tokio::select! {
                    records = consumer.poll(within), if !has_stopped => records,
                    () = tokio::time::sleep(within), if has_stopped => Ok(Vec::new()),
                    _ = status_log.changed() => Ok(Vec::new()),
                }
            };
            let polled = self.blocking.call(poll);
            // Another topic may have taken the name, and the records may be its own.
            let polled = polled.and_then(|records| self.check_local_topic().map(|()| records));
            let records = polled.inspect_err(|_| self.commit_after_deletion(&mut table, &consumer))?;
            if !records.is_empty() && !std::mem::replace(&mut has_checked_fetch, true) {
                self.check_topic()?;
            }
            self.take(records, was_at_end, &mut table, &mut consumer)?;
            self.buffered.resize(table.memory());
            if self.buffered.bytes() > self.buffered.allowance() {
                table.end_files()?;
            }
            // The consumer's permit has kept other tables from adding rows while this one was over its allowance.
            consumer.release_memory();
            let has_stopped = self.has_stopped_reading(&table);
            if consumer.is_at_end() && !has_stopped {
                table.reach_end(self.now_ms());
            }
            let is_rebuilt = table.state.is_rebuilding
                && !table.state.lacks_rows
                && !has_stopped
                && (consumer.is_at_end()
                    || (rebuild_ends.iter())
                        .any(|ends| status_log::distance(&table.progress.offsets, ends) == 0));
            if is_rebuilt {
                table.end_rebuild(self.lacks_rows_of_predecessor(&table));
            }
            table.owner.watch(self)?;

            pending_since = table
                .is_pending()
                .then(|| pending_since.unwrap_or_else(Instant::now));
            let is_first = table.rows.metadata.snapshots.is_empty() && table.rows.has_changes();
            let is_due = match pending_since {
                // While there are records, their commits expire snapshots.
                None => committed_at.elapsed() >= node.config.interval && table.is_expiry_due(self.now_ms()),
                Some(since) => {
                    since.elapsed() >= node.config.interval
                        || (consumer.is_at_end()
                            && (is_first || committed_at.elapsed() >= node.config.interval))
                        || table.rows.added.len() + table.rejects.added.len() >= UNCOMMITTED_FILES_MAX
                        || self.is_awaited(&table)
                        || is_rebuilt
                        || has_stopped
                        || (self.erase_request().is_some() && !matches!(erasure, Erasure::Expired(_)))
                }
            };
            if is_due {
                (self.check_topic()).inspect_err(|_| self.commit_after_deletion(&mut table, &consumer))?;
                match pending_since {
                    Some(_) => table.commit(self)?,
                    None => table.expire(self)?,
                }
                (committed_at, pending_since, may_merge, self.backoff_ms) = (Instant::now(), None, true, 0);
            }
            self.buffered.resize(table.memory());
        }
    }

    /// Carries out a new request of `klamm table sync --accept-differences`.
    fn accept_differences(&mut self, table: &mut Table) -> Result<(), String> {
        let request = self
            .node
            .status_log
            .borrow()
            .accept_offsets
            .get(&self.spec.folder)
            .copied();
        let Some(request) = request.filter(|request| *request != table.state.accepted_request) else {
            return Ok(());
        };
        self.check_topic()?;
        table.accept_differences(request)?;
        table.commit(self)
    }

    /// Deletes old files, which completes an erasure.
    fn sweep(&mut self, table: &mut Table, erasure: &mut Erasure) -> Result<(), String> {
        match (table.sweep(self), *erasure) {
            (Ok(()), Erasure::Expired(erased_request)) => {
                *erasure = Erasure::None;
                let status = self.status.clone().unwrap_or_default();
                return self.publish(TableStatus {
                    erased_request,
                    ..status
                });
            }
            (Err(error), Erasure::Expired(_)) => {
                return Err(format!("its old files cannot be deleted: {error}"));
            }
            (Err(error), _) => {
                tracing::warn!(
                    "old files of the table of {} are not deleted: {error}",
                    self.spec.topic
                );
            }
            (Ok(()), _) => {}
        }
        Ok(())
    }

    /// A request of `klamm table erase` that is not carried out yet.
    fn erase_request(&self) -> Option<i64> {
        let request = *self
            .node
            .status_log
            .borrow()
            .erase_offsets
            .get(&self.spec.folder)?;
        (request != self.status.as_ref()?.erased_request).then_some(request)
    }

    /// Begins to remove deleted rows from the files, if they are due or an erasure is requested. Returns the erasure's
    /// next step. All records must be committed.
    fn plan_purge(&mut self, table: &mut Table, erasure: Erasure) -> Result<Erasure, String> {
        let now_ms = self.now_ms();
        match (erasure, self.erase_request()) {
            (Erasure::None, Some(request)) => {
                table.begin_purge(now_ms);
                return Ok(Erasure::Purging(request));
            }
            (Erasure::Purging(request), _) if !table.is_purging() => {
                table.expire_all(self)?;
                return Ok(Erasure::Expired(request));
            }
            _ if table.state.deleted_since_ms == 0 => return Ok(erasure),
            _ => {}
        }
        let lag_ms = self.cached_config("max.compaction.lag.ms")?;
        if table.is_purge_due(now_ms, lag_ms.and_then(|ms| ms.parse().ok()).unwrap_or(i64::MAX)) {
            table.begin_purge(now_ms);
        }
        Ok(erasure)
    }

    /// A setting of the topic, as it was at most [`CONFIGS_INTERVAL`] ago.
    fn cached_config(&mut self, name: &str) -> Result<Option<&String>, String> {
        if self
            .configs
            .as_ref()
            .is_none_or(|(_, at)| at.elapsed() >= CONFIGS_INTERVAL)
        {
            self.configs = Some((self.topic_configs()?, Instant::now()));
        }
        Ok(self.configs.as_ref().and_then(|(configs, _)| configs.get(name)))
    }

    /// The topic's settings, with the brokers' defaults.
    fn topic_configs(&self) -> Result<BTreeMap<String, String>, String> {
        let admin = Admin::new(self.cluster.clone());
        let described = self
            .blocking
            .call(admin.topic_configs(std::iter::once(&self.spec.topic)))?;
        let entries = described.into_values().next().transpose();
        let entries = entries.map_err(|error| error.to_string())?.unwrap_or_default();
        let pairs = entries
            .iter()
            .filter_map(|entry| Some((entry.name.to_string(), entry.value.as_deref()?.to_owned())));
        Ok(pairs.collect())
    }

    fn open(&mut self) -> Result<Table, TableError> {
        let (config, spec) = (&self.node.config, self.spec);
        drop(self.blocking.wait(self.node.reporting.lock())?);
        self.read_status_log()?;
        if self.status.is_none() {
            self.status = Some(self.node.status_log.borrow().resumed(spec, config.node_id));
        }
        if spec.topic.starts_with("__") || *spec.topic == *STATUS_TOPIC {
            return Err(TableError::Refused(
                "an internal topic cannot be a table".to_owned(),
            ));
        }
        let status = self.status.as_ref().expect("it was resumed above");
        let folder = self.node.folder(status).map_err(TableError::Refused)?;
        self.check_topic()?;
        // A table that started over would silently lack the records that retention has deleted.
        if let Some(TableStatus { location, .. }) = &self.status
            && !location.is_empty()
            && !TableHead::exists(&folder)?
        {
            return Err(TableError::Refused(format!(
                "it was written to {location}, and there is no table in {}. Put klamm.table.url or the folder back, \
                 or raise the topic's {VERSION_SETTING} to write another table from what the topic still has",
                folder.url
            )));
        }
        let mut first_state = TableState::default();
        if let Some(previous) = self.node.status_log.borrow().predecessor(&TableStatus::of(spec)) {
            first_state.is_rebuilding = true;
            first_state.rules.subjects.clone_from(&previous.subjects);
        }
        let options = Options {
            infers_columns: spec.infers_columns,
            first_state,
            mode: spec.mode,
            writer: self.node.writer,
            watch_ms: config.interval.min(WATCH_INTERVAL).as_millis() as u64,
            retention_ms: config.retention_ms,
            scratch: Some(config.scratch.clone()),
        };
        let mut table = Table::open(&folder, options, self)?;
        if let Some(ends) = &spec.restored_ends
            && table.state.restored_topic_id != spec.topic_id
        {
            table.continue_with(&spec.topic_id, ends, self.now_ms());
            table.commit(self)?;
        }
        Ok(table)
    }

    /// Checks the table's files in the store, if `klamm table sync` has requested that or the `last` check is old.
    fn inspect(&mut self, table: &Table, last: &mut Option<Instant>) -> Result<(), String> {
        let sync_offsets = self
            .node
            .status_log
            .borrow()
            .sync_offsets
            .get(&self.spec.folder)
            .copied();
        if let Some(sync_offsets) = sync_offsets.filter(|sync_offsets| *sync_offsets != self.synced_request) {
            table.owner.confirm()?;
            (self.damage, self.synced_request) = (table.damage()?, sync_offsets);
        } else if last.is_some_and(|last| last.elapsed() < INSPECT_INTERVAL) {
            return Ok(());
        } else if let Ok(damage) = table.damage() {
            self.damage = damage;
        }
        *last = Some(Instant::now());
        Ok(())
    }

    /// Counts offsets without records, if they may have had tombstones of rows. A consumer cannot tell them from those
    /// of transactions, but compaction keeps a tombstone for `delete.retention.ms`.
    fn count_gaps(&self, table: &mut Table, gaps: i64, was_at_end: bool) -> Result<(), String> {
        let (topic, behind_ms) = (&self.spec.topic, self.now_ms() - table.caught_up_ms);
        // A table that keeps up is at the end only once in a poll, and the poll of an idle one lasts a whole interval.
        let usual = if was_at_end {
            WATCH_INTERVAL + IDLE_POLL_SLACK
        } else {
            WATCH_INTERVAL
        };
        if gaps <= 0
            || self.spec.mode != Mode::Upsert
            || behind_ms <= usual.as_millis() as i64
            || (table.rows.rows() == 0 && !table.rows.has_changes())
        {
            return Ok(());
        }
        let configs = self.topic_configs()?;
        let value = |name: &str| configs.get(name);
        let kept_ms = value("delete.retention.ms").and_then(|ms| ms.parse().ok());
        if value("cleanup.policy").is_some_and(|policy| policy.contains("compact"))
            && behind_ms > kept_ms.unwrap_or(0)
        {
            tracing::warn!("compaction may have removed tombstones of {topic} that its table has not read");
            let progress = &mut table.progress;
            progress.missed += gaps;
            progress.compacted += gaps;
            progress.diverged_ms = self.now_ms();
        }
        Ok(())
    }

    /// Waits until the node has read the status topic to its end.
    fn read_status_log(&self) -> Result<(), String> {
        let (mut topics, mut status_log) = (self.node.topics.subscribe(), self.node.status_log.subscribe());
        self.blocking.call(async {
            drop(topics.wait_for(|topics| topics.has_board).await);
            let end = status_log::end(&self.cluster).await?;
            drop(status_log.wait_for(|status_log| status_log.next >= end).await);
            Ok(())
        })
    }

    /// Checks the topic id. Another topic may have taken the name before the consumer's first Fetch.
    fn check_topic(&self) -> Result<(), String> {
        let TableSpec { topic, topic_id, .. } = self.spec;
        let found = self
            .blocking
            .call(Admin::new(self.cluster.clone()).topic(topic))?;
        if found.id.to_string() != *topic_id {
            return Err(TOPIC_DELETED.to_owned());
        }
        self.check_local_topic()
    }

    /// The same with this node's metadata, which costs no request.
    fn check_local_topic(&self) -> Result<(), String> {
        (!self.is_topic_deleted())
            .then_some(())
            .ok_or_else(|| TOPIC_DELETED.to_owned())
    }

    fn is_topic_deleted(&self) -> bool {
        (self.node.config.id_of)(&self.spec.topic).as_ref() != Some(&self.spec.topic_id)
    }

    fn offsets(&self, which: TimeSpec) -> Result<Vec<i64>, String> {
        self.blocking.call(status_log::offsets(
            &self.cluster,
            &self.spec.topic,
            self.spec.partitions,
            which,
        ))
    }

    fn consumer(&self, table: &mut Table) -> Result<Consumer, String> {
        if table.progress.offsets.is_empty() {
            table.begin_at(self.offsets(TimeSpec::Earliest)?);
        }
        let progress = &mut table.progress;
        // This node's metadata may lack partitions that an earlier writer knew.
        let count = progress.offsets.len().max(self.spec.partitions);
        progress.offsets.resize(count, 0);
        progress.epochs.resize(count, -1);
        let options = ConsumerOptions {
            read_committed: true,
            start: TimeSpec::Earliest,
            max_bytes: 4 << 20,
            max_wait: WATCH_INTERVAL,
            ..ConsumerOptions::default()
        };
        let mut consumer = Consumer::new(&self.cluster, options).with_memory_pool(&TABLE_RECORDS);
        let starts = (0..).zip(&progress.offsets);
        consumer.assign(starts.map(|(partition, offset)| {
            (
                (self.spec.topic.clone(), partition),
                StartPosition::Offset(*offset),
            )
        }));
        Ok(consumer)
    }

    /// Applies the records of a poll, where they continue what the table has.
    fn take(
        &mut self,
        mut records: Vec<ConsumedRecord>,
        was_at_end: bool,
        table: &mut Table,
        consumer: &mut Consumer,
    ) -> Result<(), String> {
        let (positions, mut passed) = (consumer.positions(), 0);
        let stop_offsets = self.stop_offsets(table);
        let has_fetched = !records.is_empty();
        for (partition, at) in (0..).zip(0..table.progress.offsets.len()) {
            let (place, progress) = ((self.spec.topic.clone(), partition), &mut table.progress);
            let (offset, epoch) = (progress.offsets[at], progress.epochs[at]);
            let next = positions.get(&place).copied().unwrap_or(offset);
            let next_epoch = consumer
                .leader_epoch(&place)
                .filter(|_| next != offset)
                .unwrap_or(epoch);
            // The table may be ahead of a truncated log whichever way the consumer has moved.
            let was_reset = consumer.take_reset(&place) | consumer.take_truncation(&place);
            let mut resumed = (offset, epoch);
            if was_reset || (epoch >= 0 && next_epoch != epoch) {
                resumed = self.resume_at(partition, offset, epoch, was_reset)?;
            }
            if !was_reset && resumed.0 == offset {
                let stop = stop_offsets
                    .as_ref()
                    .map(|ends| ends.get(at).map_or(offset, |end| offset.max(*end)));
                if let Some(stop) = stop.filter(|stop| next > *stop) {
                    records.retain(|record| record.partition != partition || record.offset < stop);
                    consumer.seek(&place.0, partition, stop);
                    progress.offsets[at] = stop;
                    // The epoch of the batch before that offset is unknown.
                    progress.epochs[at] = if stop == offset { epoch } else { -1 };
                    passed += stop - offset;
                    continue;
                }
                (progress.offsets[at], progress.epochs[at]) = (next, next_epoch);
                passed += next - offset;
                continue;
            }
            let (topic, resumed_at) = (&place.0, resumed.0);
            match resumed_at.cmp(&offset) {
                Ordering::Equal => self.blocking.pause(100)?,
                Ordering::Greater => {
                    tracing::warn!(
                        "the table of {topic} lacks the deleted offsets {offset}..{resumed_at} of partition {partition}"
                    );
                    (progress.missed, progress.diverged_ms) =
                        (progress.missed + resumed_at - offset, self.now_ms());
                    (progress.account).note_deleted(&place, offset..resumed_at, progress.diverged_ms);
                }
                Ordering::Less => {
                    tracing::warn!(
                        "{topic}-{partition} has lost the offsets {resumed_at}..{offset}, which its table keeps"
                    );
                    (progress.rewound, progress.diverged_ms) =
                        (progress.rewound + offset - resumed_at, self.now_ms());
                }
            }
            (progress.offsets[at], progress.epochs[at]) = resumed;
            records.retain(|record| record.partition != partition);
            consumer.seek(topic, partition, resumed_at);
        }
        if stop_offsets.is_some() && has_fetched && passed == 0 {
            // The other partitions have not reached the stop yet, and the same records would come again at once.
            self.blocking.pause(100)?;
        }
        let gaps = passed - records.len() as i64;
        self.count_gaps(table, gaps, was_at_end)?;
        if gaps > 0 && !was_at_end && self.spec.mode == Mode::Upsert {
            let policy = self.cached_config("cleanup.policy")?;
            if policy.is_some_and(|policy| policy.contains("compact")) {
                table.pass_compacted();
            }
        }
        let mut registry = TopicRegistry {
            topic: &self.spec.topic,
            schemas: &self.node.config.schemas,
            policy: &self.node.schema_policy,
            blocking: &self.blocking,
        };
        table.translator.prepare(&records);
        for record in &records {
            table.apply(record, &mut registry)?;
        }
        table.translator.release_records();
        Ok(())
    }

    /// Where to go on after a record of this leader epoch, with the epoch before that offset. It is earlier if the log
    /// was truncated (KIP-320), and later if retention has passed an offset that was out of range.
    fn resume_at(
        &self,
        partition: i32,
        offset: i64,
        epoch: i32,
        was_reset: bool,
    ) -> Result<(i64, i32), String> {
        let topic = &self.spec.topic;
        let of_partition = |which| {
            Ok::<_, String>(
                self.offsets(which)?
                    .get(partition as usize)
                    .copied()
                    .unwrap_or(offset),
            )
        };
        let start = if was_reset {
            of_partition(TimeSpec::Earliest)?
        } else {
            0
        };
        if offset < start {
            return Ok((start, -1));
        }
        let request = OffsetForLeaderEpochRequest {
            topics: vec![OffsetForLeaderTopic {
                topic: topic.clone(),
                partitions: vec![OffsetForLeaderPartition {
                    partition,
                    leader_epoch: epoch,
                    ..Default::default()
                }],
            }],
            ..Default::default()
        };
        let call = || async {
            self.cluster
                .refresh(Some(std::slice::from_ref(topic)), false)
                .await?;
            let response = self
                .cluster
                .call(self.cluster.leader(topic, partition).await?, &request)
                .await?;
            let found = response
                .topics
                .into_iter()
                .flat_map(|topic| topic.partitions)
                .next()
                .unwrap_or_default();
            Error::check(|| format!("checking {topic}-{partition}"), found.error_code, None)?;
            Ok((found.end_offset, found.leader_epoch))
        };
        let (end, end_epoch) = match self.blocking.call(self.cluster.retrying(call))? {
            (end, end_epoch) if end >= 0 && epoch >= 0 => (end, end_epoch),
            _ => (of_partition(TimeSpec::Latest)?, -1),
        };
        Ok(if end < offset {
            (end.max(start), end_epoch)
        } else {
            (offset, epoch)
        })
    }

    /// Whether a commit would end a `klamm table sync`.
    fn is_awaited(&self, table: &Table) -> bool {
        self.node
            .status_log
            .borrow()
            .syncs
            .get(&self.spec.folder)
            .is_some_and(|ends| {
                status_log::distance(&table.committed.offsets, ends) > 0
                    && status_log::distance(&table.progress.offsets, ends) == 0
            })
    }

    fn report(&mut self, table: &Table, consumer: &Consumer, error: Option<String>) -> Result<(), String> {
        let old = self.status.clone().unwrap_or_default();
        let (committed, rows) = (&table.committed, &table.rows);
        let inconsistency = self.inconsistency(table);
        let has_stopped = self.has_stopped_reading(table) && !table.is_pending();
        let mut status = TableStatus {
            location: rows.folder.url.clone(),
            offsets: committed.offsets.clone(),
            rows: rows.rows(),
            files: rows.files().count() as i64,
            bytes: rows.files().map(|file| file.object.bytes).sum(),
            rejects: table.rejects.rows(),
            account: committed.account.clone(),
            missed: committed.missed,
            rewound: committed.rewound,
            diverged_ms: committed.diverged_ms,
            compacted: committed.compacted,
            error: self.damage.clone().or(error).or(self.merge_error.clone()),
            is_refused: self.damage.is_some(),
            synced_request: self.synced_request,
            is_stopped: inconsistency.is_some() && (has_stopped || table.state.lacks_rows),
            inconsistency,
            accepted_request: table.state.accepted_request,
            rejected_ms: table.state.rejected_ms,
            began_offsets: table.state.began_offsets.clone(),
            is_rebuilding: table.state.is_rebuilding,
            can_infer_columns: table.translator.can_infer_columns(),
            has_inferred_columns: table.state.rules.has_inferred_columns || table.translator.infers_columns(),
            column_warnings: table.column_warnings.clone(),
            subjects: table.state.rules.subjects.clone(),
            ..old.clone()
        };
        let has_changed = status != old;
        status.lag = self.lag(table, consumer);
        // A writer that has been replaced may have written the latest status.
        let is_outdated = || self.node.status_log.borrow().latest(&self.spec.folder) != Some(&status);
        match has_changed || (self.reported.elapsed() >= REPORT_INTERVAL && is_outdated()) {
            true => self.publish(status),
            false => Ok(()),
        }
    }

    /// How many of the offsets that the consumer knows of are not committed.
    fn lag(&self, table: &Table, consumer: &Consumer) -> i64 {
        let positions = consumer.positions();
        let ends = (0..).zip(&table.progress.offsets).map(|(partition, offset)| {
            let place = (self.spec.topic.clone(), partition);
            positions.get(&place).unwrap_or(offset) + consumer.lag(&place).unwrap_or(0)
        });
        // A table that has no commit with offsets yet lacks nothing before its beginning.
        let committed = Some(&*table.committed.offsets).filter(|offsets| !offsets.is_empty());
        status_log::distance(committed.unwrap_or(table.began_offsets()), &Vec::from_iter(ends))
    }

    /// Reports a failed attempt in the status topic, with the current lag. Without a status so far, it only logs the error.
    fn fail(&mut self, error: TableError) {
        let is_refused = matches!(error, TableError::Refused(_));
        let error = error.into_message();
        let Some(mut status) = self.status.clone() else {
            return tracing::warn!(
                "the table of {} waits for the topic {STATUS_TOPIC}: {error}",
                self.spec.topic
            );
        };
        status.is_refused = is_refused;
        status.error = Some(error);
        if let (Ok(starts), Ok(ends)) = (self.offsets(TimeSpec::Earliest), self.offsets(TimeSpec::Latest)) {
            let is_new = status.offsets.is_empty();
            status.lag = status_log::distance(if is_new { &starts } else { &status.offsets }, &ends);
            // The topic has deleted records that the table does not have yet.
            if !is_new && status_log::distance(&status.offsets, &starts) > 0 {
                status.diverged_ms = self.now_ms();
            }
        }
        // If the status topic cannot be written either, the next attempt reports again.
        if self.node.status_log.borrow().latest(&self.spec.folder) != Some(&status) {
            drop(self.publish(status));
        }
    }

    fn publish(&mut self, status: TableStatus) -> Result<(), String> {
        // A writer is ended a moment after its topic. Its status must not bring back a table that was forgotten meanwhile.
        if !self.outlasts_topic || self.node.status_log.borrow().latest(&self.spec.folder).is_none() {
            self.check_local_topic()?;
        }
        if let Some(error) = &status.error
            && self.status.as_ref().is_none_or(|old| old.error != status.error)
        {
            tracing::warn!("the table of {} is not up to date: {error}", status.topic);
        }
        if let Some(why) = &status.inconsistency
            && self
                .status
                .as_ref()
                .is_none_or(|old| old.inconsistency != status.inconsistency)
        {
            tracing::warn!("the table of {} differs from its source: {why}", status.topic);
        }
        let (key, value) = (status.key(), serde_json::to_string(&status).ok());
        (self.status, self.reported) = (Some(status), Instant::now());
        let producer = self
            .producer
            .take()
            .unwrap_or_else(|| status_log::producer(&self.cluster));
        self.blocking.call(status_log::publish(&producer, key, value))?;
        self.producer = Some(producer);
        Ok(())
    }
}

impl TableEnv for TableWriter<'_> {
    fn now_ms(&self) -> i64 {
        unix_ms()
    }

    fn pause(&mut self, ms: u64) -> Result<(), String> {
        self.blocking.pause(ms)
    }

    fn has_stored(&mut self, owner_epoch: OwnerEpoch) -> Result<bool, String> {
        self.read_status_log()?;
        let status_log = self.node.status_log.borrow();
        let mut change_count = status_log
            .statuses_of(&self.spec.folder)
            .flat_map(|(_, status)| &status.owner_epochs);
        let covers = |change_count: &OwnerEpoch| {
            change_count.writer == owner_epoch.writer && change_count.version >= owner_epoch.version
        };
        Ok(owner_epoch.writer == self.node.writer || change_count.any(covers))
    }

    fn note(&mut self, owner_epoch: OwnerEpoch, replace: OwnerEpoch) -> Result<(), String> {
        let mut status = self.status.clone().unwrap_or_default();
        status
            .owner_epochs
            .retain(|change_count| change_count.writer != owner_epoch.writer);
        if status.owner_epochs.len() > OWNER_EPOCHS_MAX {
            let oldest = status
                .owner_epochs
                .iter()
                .position(|change_count| change_count.writer != replace.writer);
            status.owner_epochs.remove(oldest.unwrap_or(0));
        }
        status.owner_epochs.push(owner_epoch);
        self.publish(status)
    }
}
