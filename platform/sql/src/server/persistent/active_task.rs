//! [`ActiveTask`]: a task that a worker has to run, with its inputs and their committed offsets.

use std::collections::BTreeMap;
use std::time::Instant;

use klamm_client::admin::CommittedOffset;
use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;

use crate::engine::{MemoryStore, StateStore, Task};
use crate::server::partition_group::PartitionGroup;
use crate::server::store::PersistentStore;
use crate::server::watermark::{InputProgress, InputScheduler};

/// Offsets to commit, each with its metadata.
pub(crate) type OffsetCommits = BTreeMap<TopicPartition, (i64, Str)>;

pub(crate) struct ActiveTask {
    /// `None` until its state is restored.
    pub task: Option<Task>,
    pub scheduler: InputScheduler,
    /// Since when its records or windows have waited for an input, while it has had no work.
    pub waiting_since: Option<Instant>,
    /// Whether the open transaction has the receipt of a request to this task.
    pub has_receipt: bool,
    /// The last commit of each input partition; `None` if it has no progress, as that of a tool.
    committed: Vec<Option<InputProgress>>,
}

impl ActiveTask {
    /// A task that resumes at its committed offsets, once its state is restored.
    pub(crate) fn new(
        mut partition_group: PartitionGroup,
        offsets: &BTreeMap<TopicPartition, CommittedOffset>,
    ) -> ActiveTask {
        let progress_of = |topic_partition: &TopicPartition| {
            offsets
                .get(topic_partition)
                .map_or(Some(InputProgress::default()), InputProgress::decode)
        };
        let committed: Vec<_> = partition_group.topic_partitions().map(progress_of).collect();
        // If a tool has committed any input, `start` discards the reorder buffer. So all inputs
        // resume at their committed offsets, and not behind the records that were buffered.
        let start_of = |topic_partition: &TopicPartition| match offsets.get(topic_partition) {
            Some(offset) if committed.contains(&None) => Some(InputProgress::starting_at(offset.offset)),
            _ => progress_of(topic_partition),
        };
        partition_group.set_positions(|topic_partition| Some(start_of(topic_partition)?.position));
        ActiveTask {
            task: None,
            waiting_since: None,
            has_receipt: false,
            scheduler: InputScheduler::new(partition_group, start_of),
            committed,
        }
    }

    /// Continues with the restored state.
    pub(crate) fn start(&mut self, task: Task, state: &mut dyn StateStore) {
        self.scheduler.open(state);
        // A tool has moved the offsets without regard to the reorder buffer, whose
        // records would overwrite newer ones.
        if self.committed.contains(&None) {
            self.scheduler.discard(state);
        }
        self.task = Some(task);
    }

    /// Whether it runs, and has input to process or output to finish.
    pub(crate) fn has_work(&self) -> bool {
        let task = self.task.as_ref();
        task.is_some_and(|task| task.is_unfinished() || self.scheduler.is_ready())
    }

    /// Whether it runs, and has work or input that it has yet to take.
    pub(crate) fn is_behind(&self) -> bool {
        self.has_work()
            || self.task.is_some() && self.scheduler.partition_group.lag().is_some_and(|lag| lag > 0)
    }

    /// Writes what is pending to the task's store, and adds its offsets to a commit if anything has changed. They move
    /// past transaction markers too, so that tasks downstream see that nothing is left.
    pub(crate) fn prepare_commit(
        &mut self,
        mut store: Option<&mut PersistentStore>,
        offsets: &mut OffsetCommits,
    ) {
        let Some(task) = &mut self.task else { return };
        let mut none = MemoryStore::default();
        let state = state_of(store.as_deref_mut(), &mut none);
        task.prepare_commit(state);
        self.scheduler.prepare_commit(task, state);
        // A wait keeps its start for as long as it lasts.
        let is_stalled = self.scheduler.is_stalled();
        self.waiting_since = is_stalled.then(|| self.waiting_since.unwrap_or_else(Instant::now));
        // New state needs offsets even if they have not moved, because only a transaction with offsets is
        // fenced by the group.
        let has_receipt = std::mem::take(&mut self.has_receipt);
        let has_new_state = has_receipt || store.is_some_and(|store| store.has_changes());
        let partition_group = &self.scheduler.partition_group;
        for (at, topic_partition) in partition_group.topic_partitions().enumerate() {
            let progress = self.scheduler.progress(at);
            if has_new_state || Some(progress) != self.committed[at] {
                offsets.insert(topic_partition.clone(), (progress.processed, progress.encode()));
                self.committed[at] = Some(progress);
            }
        }
    }
}

/// A task's store; a task without state gets an empty map, to which it never writes.
pub(crate) fn state_of<'a>(
    store: Option<&'a mut PersistentStore>,
    none: &'a mut MemoryStore,
) -> &'a mut (dyn StateStore + Send) {
    match store {
        Some(store) => store,
        None => none,
    }
}
