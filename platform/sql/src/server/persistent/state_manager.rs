//! [`StateManager`]: owns a worker's state stores. It restores the stores of standby and restoring tasks from their changelogs.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use klamm_client::admin::TimeSpec;
use klamm_client::consumer::{Consumer, StartPosition};
use klamm_client::{Admin, Cluster};
use klamm_protocol::ids::TopicPartition;
use klamm_support::clock::unix_ms;

use super::assignment::{TaskId, TaskReadiness, TaskRoles};
use crate::server::error::ServerError;
use crate::server::layout::TopicLayout;
use crate::server::partition_group::{self};
use crate::server::state_dir::{MemtableQuota, StateDir, remove_others};
use crate::server::store::{PersistentStore, StoreCaches};
use crate::server::thread_pool::acquire_disk_permit;

/// A store that lags by at most this many offsets can take over its task (Kafka Streams: `acceptable.recovery.lag`).
const CAUGHT_UP_LAG: i64 = 10_000;

/// How long running tasks wait for the leader of a changelog.
const FETCH_TIMEOUT: Duration = Duration::from_millis(10);

pub(crate) struct StateManager {
    layout: Arc<TopicLayout>,
    folder: PathBuf,
    caches: StoreCaches,
    state: Arc<StateDir>,
    /// `None` while the worker has no stores, or is idle with empty memtables.
    memtable_quota: Option<MemtableQuota>,
    pub stores: BTreeMap<TaskId, PersistentStore>,
    followed: BTreeMap<TaskId, ChangelogPartition>,
    changelogs: Consumer,
}

struct ChangelogPartition {
    topic_partition: TopicPartition,
    /// The end of the changelog at the last rebalance, with transactions that were still open.
    end: i64,
}

impl StateManager {
    pub(crate) fn new(
        cluster: &Cluster,
        layout: &Arc<TopicLayout>,
        state: &Arc<StateDir>,
        query: &str,
        number: usize,
    ) -> Result<StateManager, ServerError> {
        Ok(StateManager {
            layout: Arc::clone(layout),
            folder: state.of_query(query).join(number.to_string()),
            caches: state.claim()?.caches,
            state: Arc::clone(state),
            memtable_quota: None,
            stores: BTreeMap::new(),
            followed: BTreeMap::new(),
            changelogs: partition_group::consumer(cluster, Vec::new()),
        })
    }

    fn path(&self, task: TaskId) -> PathBuf {
        self.folder.join(task.to_string())
    }

    /// Keeps exactly the stores that these roles need. All of them start restoring from their changelogs, because any
    /// task may have run elsewhere.
    pub(crate) async fn assign(&mut self, cluster: &Cluster, roles: &TaskRoles) -> Result<(), ServerError> {
        let layout = Arc::clone(&self.layout);
        let changelog = |task: &TaskId| {
            let changelog = layout.parts[task.part].changelog.as_ref()?;
            Some((
                *task,
                (changelog.name.clone(), task.partition),
                changelog.id.clone(),
            ))
        };
        let needed: Vec<_> = roles.keys().filter_map(changelog).collect();
        let ends: BTreeMap<_, _> = needed
            .iter()
            .map(|(_, topic_partition, _)| (topic_partition.clone(), TimeSpec::Latest))
            .collect();
        let ends = Admin::new(cluster.clone()).offsets(&ends).await?;
        let _place = acquire_disk_permit().await;
        let mut before = std::mem::take(&mut self.stores);
        let mut starts = Vec::new();
        self.followed.clear();
        for (task, topic_partition, topic_id) in needed {
            let end = ends.get(&topic_partition).and_then(|found| found.offset);
            let end = end.ok_or_else(|| {
                ServerError::Unavailable(format!("the end of {} is not known", topic_partition.0))
            })?;
            let store = match before.remove(&task).filter(|store| store.offset() <= end) {
                Some(store) => store,
                None => PersistentStore::open(self.path(task), &self.caches, &topic_id, end, unix_ms())?,
            };
            starts.push((topic_partition.clone(), StartPosition::Offset(store.offset())));
            self.stores.insert(task, store);
            self.followed
                .insert(task, ChangelogPartition { topic_partition, end });
        }
        drop(before);
        self.changelogs = partition_group::consumer(cluster, starts);
        let kept = self.stores.keys().map(|task| self.path(*task)).collect();
        Ok(remove_others(&self.folder, &kept)?)
    }

    /// Waits until a changelog has more to read.
    pub(crate) async fn wait_for_changelog(&mut self) {
        if self.stores.values().all(|store| store.memory_bytes() == 0) {
            self.memtable_quota = None;
        }
        match self.followed.is_empty() {
            true => std::future::pending().await,
            false => self.changelogs.readable().await,
        }
    }

    /// Ends the idle wait, and applies new changelog records to the stores. Returns the number of records.
    pub(crate) async fn follow(&mut self) -> Result<u64, ServerError> {
        if self.memtable_quota.is_none() && !self.stores.is_empty() {
            self.memtable_quota = Some(self.state.memtable_quota());
        }
        if self.followed.is_empty() {
            return Ok(0);
        }
        let records = self.changelogs.round(FETCH_TIMEOUT).await?;
        for run in records.chunk_by(|a, b| a.partition == b.partition && a.topic == b.topic) {
            let topic_partition = (run[0].topic.clone(), run[0].partition);
            let task = self
                .followed
                .iter()
                .find(|(_, followed)| followed.topic_partition == topic_partition);
            let Some(store) = task.and_then(|(task, _)| self.stores.get_mut(task)) else {
                continue;
            };
            for record in run {
                store.apply(record.key.as_deref().unwrap_or_default(), record.value.as_deref());
            }
        }
        self.changelogs.release_memory();
        let positions = self.changelogs.positions();
        for (task, followed) in &self.followed {
            if let (Some(store), Some(next)) = (
                self.stores.get_mut(task),
                positions.get(&followed.topic_partition),
            ) {
                store.advance(*next);
            }
        }
        Ok(records.len() as u64)
    }

    /// How many offsets the store of a task lacks; `None` if unknown.
    pub(crate) fn lag(&self, task: TaskId) -> Option<i64> {
        self.changelogs.lag(&self.followed.get(&task)?.topic_partition)
    }

    /// How ready this worker is to take over a task that does not run here.
    pub(crate) fn readiness(&self, task: TaskId) -> Option<TaskReadiness> {
        let followed = self.followed.get(&task).zip(self.stores.get(&task));
        // Before the first Fetch, use the lag at the time of the rebalance.
        let lag = self
            .lag(task)
            .or(followed.map(|(followed, store)| followed.end - store.offset()));
        match lag {
            Some(lag) if lag <= CAUGHT_UP_LAG => Some(TaskReadiness::CaughtUp),
            _ => self.path(task).exists().then_some(TaskReadiness::Stored),
        }
    }

    /// Stops restoring a task if its store has everything that earlier owners wrote. Returns whether the task may run.
    pub(crate) fn take_over(&mut self, task: TaskId) -> bool {
        if let Some((followed, store)) = self.followed.get(&task).zip(self.stores.get(&task)) {
            if store.offset() < followed.end {
                return false;
            }
            self.changelogs.hold(&followed.topic_partition, true);
            self.followed.remove(&task);
        }
        true
    }

    /// How many more bytes the stores may have in memory.
    pub(crate) fn free_bytes(&self) -> usize {
        let used = self.stores.values().map(PersistentStore::memory_bytes).sum();
        self.memtable_quota
            .as_ref()
            .map_or(usize::MAX, MemtableQuota::bytes)
            .saturating_sub(used)
    }

    /// The time of the next checkpoint, in milliseconds since 1970.
    pub(crate) fn due_ms(&self) -> Option<i64> {
        self.stores.values().map(PersistentStore::due_ms).min()
    }

    /// Whether [`StateManager::write_checkpoints`] has any to write.
    pub(crate) fn needs_checkpoint(&self) -> bool {
        self.due_ms().is_some_and(|due_ms| unix_ms() >= due_ms)
            || self.free_bytes() < self.transaction_bytes()
    }

    /// The memory that should be free for the next transaction.
    fn transaction_bytes(&self) -> usize {
        self.memtable_quota
            .as_ref()
            .map_or(0, |memtable_quota| memtable_quota.bytes() / 8)
    }

    /// Notes which stores are up to date, and counts their memory. Call it in each round.
    pub(crate) fn maintain(&mut self) -> Result<(), ServerError> {
        let now_ms = unix_ms();
        for (task, store) in &mut self.stores {
            if store.is_stale(now_ms) {
                return Err(ServerError::Unavailable(format!(
                    "the state of task {task} was not up to date for too long"
                )));
            }
            let lag = self
                .followed
                .get(task)
                .map_or(Some(0), |followed| self.changelogs.lag(&followed.topic_partition));
            if lag.is_some_and(|lag| lag <= CAUGHT_UP_LAG) {
                store.set_current(now_ms);
            }
        }
        if let Some(memtable_quota) = &mut self.memtable_quota {
            memtable_quota.count(self.stores.values().map(PersistentStore::memory_bytes).sum());
        }
        Ok(())
    }

    /// Writes the checkpoints that are due by time or needed to free memory. All changes must be committed.
    pub(crate) async fn write_checkpoints(&mut self) -> Result<(), ServerError> {
        let now_ms = unix_ms();
        let needed = self.transaction_bytes();
        let _place = acquire_disk_permit().await;
        // Write one checkpoint at a time, so that records do not wait for all of them.
        if let Some(store) = self.stores.values_mut().find(|store| store.is_due(now_ms)) {
            store.checkpoint(now_ms)?;
        }
        while self.free_bytes() < needed
            && let Some(store) = self.stores.values_mut().max_by_key(|store| store.memory_bytes())
            && store.memory_bytes() > 0
        {
            store.checkpoint(now_ms)?;
        }
        Ok(())
    }

    /// Writes all checkpoints, so that the next start has nothing to restore. No transaction may be open.
    pub(crate) async fn close(self) -> Result<(), ServerError> {
        for (_, mut store) in self.stores {
            if store.memory_bytes() > 0 {
                // Yield, because other queries have to leave their groups, and the shutdown timeout may have expired.
                tokio::task::yield_now().await;
                let _place = acquire_disk_permit().await;
                store.checkpoint(unix_ms())?;
            }
        }
        Ok(())
    }
}
