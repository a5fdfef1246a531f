//! [`Worker`]: runs one group member's tasks of a query, like a `StreamThread`, from joining the group until the first failure.
//!
//! A worker processes in rounds, each of which ends with a commit. Over a backlog, the next round begins while that
//! commit runs. An idle worker is not woken: the connection pool watches its partitions, and a background task sends its
//! heartbeats.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use klamm_client::admin::TimeSpec;
use klamm_client::consumer::{ConsumedRecord, Consumer, GroupOptions, StartPosition};
use klamm_client::group::Membership;
use klamm_client::{Admin, Cluster, ConnectionPool};
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::{CollectMap, Str};
use klamm_support::clock::unix_ms;
use klamm_support::memory::SQL_RECORDS;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until, timeout};

use super::accounts::TaskAccounts;
use super::active_task::{ActiveTask, OffsetCommits, state_of};
use super::assignment::{LocalTasks, TaskId, TaskReadiness, TaskRole, TaskRoles};
use super::commit_interval::{COMMIT_INTERVAL_MIN, CommitInterval};
use super::health::{ProgressReport, QueryHealth, RecordCounts, TaskHealth};
use super::member::{self, AssignmentInfo, GroupMember};
use super::open_requests::OpenRequests;
use super::placement::PlacementCheck;
use super::record_collector::RecordCollector;
use super::result_writer::ResultWriter;
use super::retention::{OldestResults, ResultRetention};
use super::state_manager::StateManager;
use super::topic_configs::TopicConfigs;
use super::topic_limits::TopicLimits;
use crate::engine::{DecodedRecord, InputRecord, MemoryStore, RecordError, Task, Topology};
use crate::metastore::PersistentQuery;
use crate::server::error::ServerError;
use crate::server::event_time::EventTimeOrder;
use crate::server::layout::TopicLayout;
use crate::server::memory::{MemoryReservation, check_memory, record_cache};
use crate::server::names::group_id;
use crate::server::partition_group::{self, PartitionGroup};
use crate::server::processing_log::ErrorOrigin;
use crate::server::schemas::{SchemaCache, TopicFormats, process_metered};
use crate::server::services::QueryServices;
use crate::server::store::PersistentStore;
use crate::server::system::random_u64;
use crate::server::table_copies::Backfill;
use crate::server::thread_pool::RunPermit;
use crate::server::watermark::{GapFinder, InputScheduler, NextInput, Stage, UpstreamObserver};

/// How long a round waits for the leader of an input partition. Tasks that depend on a slower leader continue in a
/// later round.
const FETCH_TIMEOUT: Duration = Duration::from_millis(250);

/// The tasks of a node that died move after this time.
const SESSION_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a query has to shut down cleanly.
pub(crate) const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// How often processed records in internal topics are deleted, and sources are checked for new partitions.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(30);

/// The longest time that an idle worker sleeps.
const IDLE_MAX_MS: i64 = 3_600_000;

/// Limits how many workers are in their first JoinGroup at once. That request occupies a connection while the group
/// waits for more members, and a node starts all its queries at once. A query must fix its start offsets before it
/// waits here, or it would skip records.
static JOIN_PERMITS: Semaphore = Semaphore::const_new(256);

pub(crate) struct Worker<'a> {
    query: &'a PersistentQuery,
    health: &'a watch::Sender<QueryHealth>,
    cluster: Cluster,
    topology: Arc<Topology>,
    layout: Arc<TopicLayout>,
    schemas: SchemaCache,
    order: EventTimeOrder,
    upstream: UpstreamObserver,
    placement: PlacementCheck,
    group: Membership<GroupMember>,
    roles: TaskRoles,
    active: BTreeMap<TaskId, ActiveTask>,
    inputs: Consumer,
    backfill: Backfill,
    gaps: GapFinder,
    requests: OpenRequests,
    state_manager: StateManager,
    results: ResultWriter<'a>,
    commit_interval: CommitInterval,
    unfinished_commit: Option<UnfinishedCommit>,
    /// The committed offsets in internal topics, before which records can be deleted.
    purgeable: BTreeMap<TopicPartition, i64>,
    purge_due: Instant,
    /// Holds one background task, which completes when a topic's partition count changes.
    checking: JoinSet<ServerError>,
    _memory: MemoryReservation,
}

/// A commit that has begun. Until it is finished, no store may write a checkpoint and no task may move.
struct UnfinishedCommit {
    began: Instant,
    oldest_results: OldestResults,
    /// The offsets that it commits in internal topics.
    purgeable: BTreeMap<TopicPartition, i64>,
    /// The health as of this commit, if the worker has gone on. Users see only the progress that is committed.
    report: Option<ProgressReport>,
}

impl<'a> Worker<'a> {
    pub(crate) async fn start(
        services: &QueryServices,
        pool: &ConnectionPool,
        query: &'a PersistentQuery,
        number: usize,
        health: &'a watch::Sender<QueryHealth>,
        memory: Result<MemoryReservation, ServerError>,
    ) -> Result<Worker<'a>, ServerError> {
        let cluster = Cluster::connect_through(pool).await?;
        let topology = Arc::new(Topology::new(&query.plan.root));
        let layout = Arc::new(TopicLayout::prepare(&cluster, &topology, query).await?);
        let group = group_id(&query.id);
        let has_start = health.borrow().has_start;
        if !has_start {
            layout.set_start(&cluster, &topology, query).await?;
        }
        // Reuse the instance id and transactional id after a crash, so that the node need not wait for its old session
        // and transaction to time out.
        let instance = member::instance_id(number, &services.state.claim()?.node_id);
        health.send_modify(|health| health.has_start = true);
        let memory = memory?;
        let transactional_id = format!("{group}-{instance}").into();
        let options = GroupOptions {
            group,
            instance: Some(instance),
            session_timeout: SESSION_TIMEOUT,
            heartbeat_interval: Duration::from_secs(1),
            rebalance_timeout: Duration::from_secs(30),
            auto_commit: None,
        };
        let configs = TopicConfigs::connect(services, &cluster).await?;
        let limits = TopicLimits::prepare(configs.clone(), query, &topology, &layout).await?;
        let collector =
            RecordCollector::start(&cluster, query, &topology, limits, &layout, transactional_id).await?;
        let mut checking = JoinSet::new();
        checking.spawn(watch_partition_counts(
            Arc::clone(&layout),
            Admin::new(cluster.clone()),
        ));
        let upstream = UpstreamObserver::start(services, Stage::of_query(query)).await?;
        let retention = ResultRetention::new(configs, services.metastore.subscribe(), query, &topology);
        Ok(Worker {
            order: EventTimeOrder::new(&topology),
            results: ResultWriter {
                query,
                collector,
                cache: record_cache(query.plan.cache_bytes(&query.settings))
                    .with_merging(query.cache_merging()),
                cache_memory: MemoryReservation::new(),
                skips_cache: false,
                receipts: Vec::new(),
                retention,
                counts: RecordCounts::new(topology.groups_rows()),
                accounts: TaskAccounts::default(),
                log: services.log.clone(),
            },
            upstream,
            backfill: Backfill::new(services, &topology),
            gaps: GapFinder::new(&topology, BTreeMap::new()),
            requests: OpenRequests::new(services.metastore.subscribe(), &query.id, topology.sink_part()),
            placement: PlacementCheck::new(&topology),
            state_manager: StateManager::new(&cluster, &layout, &services.state, &query.id, number)?,
            group: Membership::new(&cluster, options, group_member(query, &layout, LocalTasks::new())),
            inputs: partition_group::consumer(&cluster, Vec::new()),
            schemas: SchemaCache::new(&services.registry),
            query,
            health,
            cluster,
            topology,
            layout,
            roles: TaskRoles::new(),
            active: BTreeMap::new(),
            commit_interval: CommitInterval::new(),
            unfinished_commit: None,
            purgeable: BTreeMap::new(),
            purge_due: Instant::now() + MAINTENANCE_INTERVAL,
            checking,
            _memory: memory,
        })
    }

    /// Works until it is stopped or fails. Then it leaves the group, so that other nodes and readers need not wait.
    pub(crate) async fn run(mut self, stop: &mut watch::Receiver<bool>) -> Result<(), ServerError> {
        let ended = self.work(stop).await;
        // If these fail, the transaction and session timeouts do the same.
        let _ = timeout(SHUTDOWN_TIMEOUT, self.results.collector.abort()).await;
        let _ = timeout(SHUTDOWN_TIMEOUT, self.group.leave_for_good()).await;
        ended?;
        self.state_manager.close().await
    }

    async fn work(&mut self, stop: &mut watch::Receiver<bool>) -> Result<(), ServerError> {
        let mut joining = tokio::select! {
            // The semaphore is never closed.
            topic_partition = JOIN_PERMITS.acquire() => topic_partition.ok(),
            () = stopped(stop) => return Ok(()),
        };
        while !*stop.borrow() {
            if let Some(Ok(failure)) = self.checking.try_join_next() {
                return Err(failure);
            }
            if self.must_rebalance() {
                self.finish_commit().await?;
                tokio::select! {
                    joined = self.rebalance() => joined?,
                    () = stopped(stop) => break,
                }
                drop(joining.take());
            }
            if self.requests.has_unread() {
                self.finish_commit().await?;
                tokio::select! {
                    read = self.requests.read(&self.cluster) => read?,
                    () = stopped(stop) => break,
                }
            }
            let permit = tokio::select! {
                biased;
                permit = RunPermit::take() => permit,
                () = stopped(stop) => break,
            };
            let began = Instant::now();
            let round = async {
                let has_caught_up = self.catch_up(began, stop).await?;
                // While queries take turns, the others use the processors during a commit, and must not wait longer.
                let has_backlog = !has_caught_up
                    && !RunPermit::is_contended()
                    && self.active.values().any(ActiveTask::is_behind);
                let has_committed = self.commit(has_backlog).await?;
                match has_backlog {
                    true => self.commit_interval.on_backlog(),
                    false => self.commit_interval.reset(),
                }
                Ok::<_, ServerError>((has_caught_up, has_committed))
            };
            let (has_caught_up, has_committed) = permit.during(round).await?;
            if has_caught_up {
                if has_committed {
                    sleep_until((began + COMMIT_INTERVAL_MIN).into()).await;
                }
                self.wait_for_work(stop).await?;
            }
        }
        self.finish_commit().await
    }

    /// Fetches and processes records. Returns `false` if the commit interval or the memory limit requires a commit
    /// before all are processed.
    async fn catch_up(&mut self, began: Instant, stop: &watch::Receiver<bool>) -> Result<bool, ServerError> {
        self.upstream.update_plans().await?;
        self.results.skips_cache = self.upstream.plan(0).feeds_lookup;
        for (id, active) in &mut self.active {
            active.scheduler.set_plan(self.upstream.plan(id.part));
            active.scheduler.set_clock(unix_ms());
        }
        let mut fetched = Vec::new();
        loop {
            if !self.results.collector.is_committing() {
                self.finish_commit().await?;
            }
            if *stop.borrow() || self.group.must_join() {
                self.commit_interval.reset();
            }
            // Process all buffered records before fetching again, or the first task could starve the others.
            let mut has_more = self.active.values().any(ActiveTask::has_work);
            let mut has_fetched = false;
            if !has_more {
                let restored = self.state_manager.follow().await?;
                self.results.counts.restored += restored;
                for misplaced in self.start_restored_tasks() {
                    self.results.note(&misplaced, None).await;
                }
                has_fetched = self.fetch(&mut fetched).await?;
                self.update_watermarks().await;
                has_more = (has_fetched && !self.inputs.is_at_end()) || restored > 0;
            }
            for id in self.active.keys().copied().collect::<Vec<_>>() {
                if self.requests.has_any_of(id) {
                    self.apply_requests(id).await?;
                }
                if !self.active[&id].has_work() {
                    continue;
                }
                if !self.process(id, began + self.commit_interval.current()).await? {
                    return Ok(false);
                }
                // Live records do not wait longer because another partition has a backlog.
                if self.is_live(id) {
                    self.commit_interval.reset();
                }
            }
            let until = began + self.commit_interval.current();
            has_more |=
                has_fetched && self.has_waiting_records() || self.running().any(InputScheduler::can_buffer);
            if !has_more || Instant::now() >= until || self.state_manager.free_bytes() == 0 {
                return Ok(!has_more);
            }
        }
    }

    /// Carries out a task's requests, unless it is being restored or has output to finish.
    async fn apply_requests(&mut self, id: TaskId) -> Result<(), ServerError> {
        let mut none = MemoryStore::default();
        while let Some(active) = self.active.get_mut(&id)
            && let Some(task) = active.task.as_mut().filter(|task| !task.is_unfinished())
            && let Some(open) = self.requests.take(id)
        {
            active.has_receipt = true;
            self.results.receipts.push(open.receipt);
            let Some(request) = open.request else { continue };
            let state = state_of(self.state_manager.stores.get_mut(&id), &mut none);
            let mut result = task.apply_request(&request, unix_ms(), state);
            let order = active.scheduler.writer_order();
            self.results
                .write(&mut result, None, order, &mut self.schemas)
                .await?;
        }
        Ok(())
    }

    /// Whether a task keeps up with the query's sources. One that reads a repartition topic does not while a task of another
    /// sub-topology is behind: it gets that backlog commit by commit.
    fn is_live(&self, id: TaskId) -> bool {
        let topics = &self.layout.parts[id.part].topics;
        let reads_repartition = topics.iter().any(|(topic, _)| self.layout.is_repartition(topic));
        let mut behind = self.active.iter().filter(|(_, active)| active.is_behind());
        let follows_backlog = reads_repartition && behind.any(|(other, _)| other.part != id.part);
        !self.active[&id].is_behind() && !follows_backlog
    }

    /// The inputs of the tasks whose state is restored.
    fn running(&self) -> impl Iterator<Item = &InputScheduler> {
        let running = self.active.values().filter(|active| active.task.is_some());
        running.map(|active| &active.scheduler)
    }

    /// Buffers the fetched records of the tasks that sort them, and finds out which records and windows may go on.
    async fn update_watermarks(&mut self) {
        let mut schedulers = Vec::new();
        for (id, active) in &mut self.active {
            if let Some(store) = self
                .state_manager
                .stores
                .get_mut(id)
                .filter(|_| active.task.is_some())
            {
                active.scheduler.buffer_fetched(store);
                schedulers.push(&mut active.scheduler);
            }
        }
        self.upstream.observe(&mut schedulers).await;
    }

    /// Whether a task has buffered records that wait for a newer Fetch response from the leader of another input.
    fn has_waiting_records(&self) -> bool {
        self.running()
            .any(|scheduler| !scheduler.sorts() && scheduler.partition_group.has_records())
    }

    /// Waits until there is something to do.
    async fn wait_for_work(&mut self, stop: &mut watch::Receiver<bool>) -> Result<(), ServerError> {
        let until = match self.has_waiting_records() {
            true => Instant::now() + COMMIT_INTERVAL_MIN,
            false => self.maintenance_due(),
        };
        let until = self
            .running()
            .filter_map(|scheduler| self.upstream.due(scheduler))
            .fold(until, Instant::min);
        for active in self.active.values_mut() {
            self.backfill
                .hold(&mut active.scheduler.partition_group, &mut self.inputs);
        }
        let has_request = |id: &TaskId| self.is_running(*id) && self.requests.has_any_of(*id);
        let has_work =
            self.must_rebalance() || self.backfill.has_work() || self.active.keys().any(has_request);
        tokio::select! {
            biased;
            Some(Ok(failure)) = self.checking.join_next() => return Err(failure),
            () = std::future::ready(()), if has_work => {}
            () = self.requests.announced() => {}
            () = self.inputs.readable() => {}
            () = self.state_manager.wait_for_changelog() => {}
            () = self.group.changed() => {}
            () = stopped(stop) => {}
            () = sleep_until(until.into()) => {}
        }
        Ok(())
    }

    /// Returns when the next commit is due for maintenance, even if no record arrives.
    fn maintenance_due(&self) -> Instant {
        let due_ms = self.running().filter_map(InputScheduler::clock_due_ms);
        let due_ms = due_ms.chain(self.state_manager.due_ms()).min();
        let wait_ms = due_ms.unwrap_or(i64::MAX).saturating_sub(unix_ms());
        let checkpoint = Instant::now() + Duration::from_millis(wait_ms.clamp(0, IDLE_MAX_MS).unsigned_abs());
        let purge = (!self.purgeable.is_empty()).then_some(self.purge_due);
        let others = purge.into_iter().chain(self.results.counts.measure_due());
        others.fold(checkpoint, Instant::min)
    }

    fn must_rebalance(&self) -> bool {
        self.group.must_join() || self.has_warmed_up()
    }

    fn is_running(&self, id: TaskId) -> bool {
        self.active.get(&id).is_some_and(|active| active.task.is_some())
    }

    /// Whether this worker is ready for all tasks that are to move to it.
    fn has_warmed_up(&self) -> bool {
        let mut warming = self
            .roles
            .iter()
            .filter(|(_, role)| **role == TaskRole::WarmUp)
            .peekable();
        warming.peek().is_some()
            && warming.all(|(id, _)| self.state_manager.readiness(*id) == Some(TaskReadiness::CaughtUp))
    }

    /// Joins the group with the readiness of this worker's tasks, and returns its assignment.
    async fn join_group(&mut self) -> Result<AssignmentInfo, ServerError> {
        let local_tasks = member::tasks(&self.layout).filter_map(|id| {
            let running = self.is_running(id).then_some(TaskReadiness::Running);
            Some((id, running.or_else(|| self.state_manager.readiness(id))?))
        });
        let role = group_member(self.query, &self.layout, local_tasks.collect_map());
        self.group.change(self.group.options().clone(), role);
        Ok(self.group.join().await?)
    }

    /// Joins the group, and applies the new assignment. No transaction may be open.
    async fn rebalance(&mut self) -> Result<(), ServerError> {
        let share = self.join_group().await?;
        let exists = |(id, _): &(TaskId, TaskRole)| id.part < self.layout.parts.len();
        if share.partitions != self.layout.partitions() || !share.roles.iter().all(exists) {
            return Err(ServerError::Unavailable(
                "the leader of its group knows other partitions".to_owned(),
            ));
        }
        self.roles = share.roles.into_iter().collect_map();
        // The order matters. Fetching stable offsets waits until the last transaction of each earlier owner is decided,
        // and the group rejects that owner's later transactions. So the changelog end offsets, which are read next,
        // match these offsets.
        let admin = Admin::new(self.cluster.clone());
        let mut committed = admin.committed_by(&self.group.options().group, true).await?;
        let member = self.group.metadata();
        self.results
            .resume(&self.cluster, &self.layout, &self.roles, &member, &mut committed)
            .await?;
        self.state_manager.assign(&self.cluster, &self.roles).await?;
        self.active.clear();
        let mut starts = Vec::new();
        for (id, _) in self.roles.iter().filter(|(_, duty)| **duty == TaskRole::Active) {
            let partition_group = PartitionGroup::new(self.layout.parts[id.part].inputs_of(id.partition));
            let active = ActiveTask::new(partition_group, &committed);
            let partition_group = &active.scheduler.partition_group;
            for (at, topic_partition) in partition_group.topic_partitions().enumerate() {
                let start = match partition_group.next_offset(at) {
                    Some(offset) if committed.contains_key(topic_partition) => StartPosition::Offset(offset),
                    _ => StartPosition::Time(TimeSpec::Earliest),
                };
                starts.push((topic_partition.clone(), start));
            }
            self.active.insert(*id, active);
        }
        self.inputs = self.backfill.consumer(&self.cluster, starts);
        self.requests.forget();
        self.gaps = GapFinder::new(&self.topology, self.inputs.positions());
        self.health.send_modify(|health| health.failure = None);
        Ok(())
    }

    /// Returns the errors for misplaced keys in their state.
    fn start_restored_tasks(&mut self) -> Vec<RecordError> {
        let mut misplaced = Vec::new();
        for (id, active) in &mut self.active {
            if active.task.is_none() && self.state_manager.take_over(*id) {
                let mut none = MemoryStore::default();
                let state = state_of(self.state_manager.stores.get_mut(id), &mut none);
                let task = Task::new(Arc::clone(&self.topology), random_u64(), state);
                active.start(task.with_memory_check(check_memory), state);
                let part = &self.layout.parts[id.part];
                for &input in part.topics.iter().flat_map(|(_, inputs)| inputs) {
                    let error = self.placement.check_state(
                        &self.topology,
                        input,
                        state,
                        id.partition,
                        part.partitions,
                    );
                    misplaced.extend(error);
                }
            }
        }
        misplaced
    }

    /// Fetches records into the tasks' partition groups. Returns whether any arrived. `spare` keeps its capacity
    /// for the next call, unless memory is short.
    async fn fetch(&mut self, spare: &mut Vec<ConsumedRecord>) -> Result<bool, ServerError> {
        for active in self.active.values_mut() {
            self.backfill
                .hold(&mut active.scheduler.partition_group, &mut self.inputs);
        }
        let mut records = self
            .inputs
            .round_into(FETCH_TIMEOUT, std::mem::take(spare))
            .await?;
        let skipped = self.backfill.fill(&mut self.inputs, &mut records).await?;
        self.results.note_deleted_input(&mut self.inputs, skipped).await;
        let has_records = !records.is_empty();
        for (topic_partition, gone) in self.gaps.check(&records, &mut self.inputs, &self.cluster).await {
            for active in self.active.values_mut() {
                active.scheduler.add_gone(&topic_partition, gone);
            }
        }
        let runs = records.chunk_by(|a, b| a.partition == b.partition && a.topic == b.topic);
        let runs = Vec::from_iter(runs.map(|run| {
            let id = self.layout.part_of(&run[0].topic).map(|part| TaskId {
                part,
                partition: self.layout.parts[part].task_of(run[0].partition),
            });
            (id, run.len())
        }));
        let (mut remaining, now_ms) = (records.drain(..), unix_ms());
        for (id, count) in runs {
            let run = remaining.by_ref().take(count);
            let Some(active) = id.and_then(|id| self.active.get_mut(&id)) else {
                run.for_each(drop);
                continue;
            };
            let sorts = active.scheduler.sorts();
            let partition_group = &mut active.scheduler.partition_group;
            for record in run {
                self.order
                    .push(record, partition_group, sorts, now_ms, &mut self.schemas)
                    .await?;
            }
        }
        drop(remaining);
        if !SQL_RECORDS.is_short() {
            *spare = records;
        }
        let now = Instant::now();
        let positions = self.inputs.positions();
        for active in self.active.values_mut() {
            let partition_group = &mut active.scheduler.partition_group;
            partition_group.set_positions(|topic_partition| positions.get(topic_partition).copied());
            partition_group.count_memory(&mut self.inputs);
            partition_group.set_unfetched(|topic_partition| self.inputs.lag(topic_partition));
            partition_group.set_fetch_times(|topic_partition| self.inputs.requested_at(topic_partition), now);
            let checked_at_ms = partition_group.checked_at_ms(&self.inputs);
            active.scheduler.set_clock(unix_ms());
            active.scheduler.set_checked(checked_at_ms);
        }
        Ok(has_records)
    }

    /// Processes the buffered records of a task. Returns `false` if the commit interval or the memory limit requires a
    /// commit before all are processed.
    async fn process(&mut self, id: TaskId, until: Instant) -> Result<bool, ServerError> {
        let Some(ActiveTask {
            task: Some(task),
            scheduler,
            waiting_since,
            ..
        }) = self.active.get_mut(&id)
        else {
            return Ok(true);
        };
        *waiting_since = None;
        let part = &self.layout.parts[id.part];
        let budget = self.state_manager.free_bytes();
        let mut store = self.state_manager.stores.get_mut(&id);
        let mut none = MemoryStore::default();
        let bytes_max = store
            .as_deref()
            .map_or(0, PersistentStore::memory_bytes)
            .saturating_add(budget);
        let began = Instant::now();
        let began_ms = unix_ms();
        let mut now_ms = began_ms;
        scheduler.set_clock(now_ms);
        for (topic, inputs) in &part.topics {
            if let Some(gone) = scheduler.gone(topic) {
                inputs.iter().for_each(|input| task.expect_gone(*input, gone));
            }
        }
        let must_commit = |now: Instant, store: Option<&PersistentStore>| {
            now >= until || store.is_some_and(|store| store.memory_bytes() > bytes_max)
        };
        loop {
            let state = state_of(store.as_deref_mut(), &mut none);
            let timed = match scheduler.next(task, state) {
                None => break,
                Some(NextInput::Record(timed)) => timed,
                Some(other) => {
                    let mut result = match other {
                        NextInput::CloseWindows(time_ms) => {
                            task.close_windows(id.part, time_ms, now_ms, state)
                        }
                        _ => task.resume(now_ms, state),
                    };
                    self.results
                        .write(&mut result, None, scheduler.writer_order(), &mut self.schemas)
                        .await?;
                    if must_commit(Instant::now(), store.as_deref()) {
                        return Ok(false);
                    }
                    continue;
                }
            };
            let record = &timed.record;
            let (topic, inputs) = part.topic_of(timed.input);
            for &input in inputs {
                let source = self.topology.inputs[input].from.source();
                self.results.counts.read += u64::from(source.is_some());
                let process =
                    |record: &InputRecord, decoded| task.process(input, record, decoded, now_ms, state);
                let mut result = match source.filter(|source| TopicFormats::of_source(source).has_schemas()) {
                    Some(source) => self.schemas.process(Some(source), record, process).await?,
                    None => process_metered(source, record, DecodedRecord::default(), process)?,
                };
                if !result.is_filtered {
                    let misplaced = self
                        .placement
                        .check(&self.topology, input, record, part.partitions);
                    result.faults.extend(misplaced);
                } else if result
                    .faults
                    .iter()
                    .all(|fault| fault.reason.left_out_as().is_none())
                {
                    self.results.accounts.filtered += 1;
                }
                if source.is_some() {
                    result
                        .faults
                        .extend(self.order.check_time(result.time_ms, now_ms));
                }
                scheduler.on_processed(&timed, self.topology.inputs[input].is_table, &result);
                let origin = ErrorOrigin {
                    query: &self.query.id,
                    topic,
                    source,
                    record,
                };
                self.results
                    .write(
                        &mut result,
                        Some(origin),
                        scheduler.writer_order(),
                        &mut self.schemas,
                    )
                    .await?;
            }
            // Read the clock once for each record, for both the SQL functions and the commit deadline.
            let now = Instant::now();
            now_ms = began_ms + i64::try_from((now - began).as_millis()).unwrap_or(0);
            if must_commit(now, store.as_deref()) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Commits results, state and offsets together. Then does the work that needs no transaction to be open. With a backlog,
    /// it leaves the commit running unless such work is due. Returns whether there was a transaction.
    async fn commit(&mut self, has_backlog: bool) -> Result<bool, ServerError> {
        self.finish_commit().await?;
        let is_open = self.begin_commit().await?;
        self.state_manager.maintain()?;
        let needs_checkpoint = self.state_manager.needs_checkpoint();
        let is_purge_due = Instant::now() >= self.purge_due;
        if has_backlog && is_open && !needs_checkpoint && !is_purge_due {
            let report = self.progress_report();
            if let Some(commit) = &mut self.unfinished_commit {
                commit.report = Some(report);
            }
            return Ok(true);
        }
        self.finish_commit().await?;
        if needs_checkpoint {
            self.state_manager.write_checkpoints().await?;
        }
        let report = self.progress_report();
        self.publish(report);
        if is_purge_due {
            self.purge_repartition_topics().await;
        }
        Ok(is_open)
    }

    /// Returns whether there is anything to commit.
    async fn begin_commit(&mut self) -> Result<bool, ServerError> {
        let began = Instant::now();
        let mut offsets = OffsetCommits::new();
        let merged_until_ms = self.results.cache.take_merged_until_ms();
        for (id, active) in &mut self.active {
            if let Some(time_ms) = merged_until_ms.filter(|_| id.part == self.topology.sink_part()) {
                active.scheduler.on_merged(time_ms);
            }
            active.prepare_commit(self.state_manager.stores.get_mut(id), &mut offsets);
        }
        if offsets.is_empty() {
            return Ok(false);
        }
        let is_read = |topic: &Str| offsets.keys().any(|(read, _)| read == topic);
        let admin = Admin::new(self.cluster.clone());
        self.layout.check_keyed_sources(&admin, is_read).await?;
        self.results
            .collector
            .set_consumed_topics(self.inputs.topic_ids());
        let oldest_results = self
            .results
            .begin_commit(
                &mut self.state_manager.stores,
                &self.group.metadata(),
                &offsets,
                &mut self.schemas,
            )
            .await?;
        offsets.retain(|(topic, _), _| self.layout.is_repartition(topic));
        let purgeable = offsets
            .into_iter()
            .map(|(topic_partition, (offset, _))| (topic_partition, offset));
        self.unfinished_commit = Some(UnfinishedCommit {
            began,
            oldest_results,
            purgeable: purgeable.collect_map(),
            report: None,
        });
        Ok(true)
    }

    /// Waits until the last commit has succeeded, if one is unfinished.
    async fn finish_commit(&mut self) -> Result<(), ServerError> {
        let Some(commit) = self.unfinished_commit.take() else {
            return Ok(());
        };
        let ended_at = self
            .results
            .finish_commit(&mut self.state_manager.stores, commit.oldest_results)
            .await?;
        self.commit_interval
            .on_committed(ended_at.saturating_duration_since(commit.began));
        self.purgeable.extend(commit.purgeable);
        if let Some(report) = commit.report {
            self.publish(report);
        }
        Ok(())
    }

    async fn purge_repartition_topics(&mut self) {
        self.purge_due = Instant::now() + MAINTENANCE_INTERVAL;
        let admin = Admin::new(self.cluster.clone());
        // Each partition of an internal topic has only this reader.
        for ((topic, partition), next) in std::mem::take(&mut self.purgeable) {
            if let Err(error) = admin.delete_records(&topic, partition, next).await {
                tracing::debug!("query {}: {error}", self.query.id);
            }
        }
    }

    fn progress_report(&mut self) -> ProgressReport {
        self.results.counts.measure(Instant::now());
        let task = |(id, role): (&TaskId, &TaskRole)| {
            let store = self.state_manager.stores.get(id);
            let (state, lag) = match role {
                TaskRole::Active if self.is_running(*id) => ("RUNNING", self.active[id].scheduler.lag()),
                TaskRole::Active => ("RESTORING", self.state_manager.lag(*id)),
                TaskRole::Standby => ("STANDBY", self.state_manager.lag(*id)),
                TaskRole::WarmUp => ("WARMING_UP", self.state_manager.lag(*id)),
            };
            let scheduler = self.active.get(id).map(|active| &active.scheduler);
            let awaited = scheduler.and_then(InputScheduler::waits_for);
            TaskHealth {
                task: id.to_string(),
                state,
                lag,
                watermark_ms: scheduler.and_then(InputScheduler::watermark_ms),
                waits_for: awaited.map(|awaited| awaited.topic.to_string()),
                waits_for_partition: awaited.and_then(|awaited| awaited.partition),
                waiting_since: self.active.get(id).and_then(|active| active.waiting_since),
                memory_bytes: store.map_or(0, PersistentStore::memory_bytes),
                disk_bytes: store.map_or(0, PersistentStore::disk_bytes),
            }
        };
        ProgressReport {
            tasks: self.roles.iter().map(task).collect(),
            counts: self.results.counts.clone(),
            accounts: self.results.accounts.present(&self.results.counts),
        }
    }

    fn publish(&self, report: ProgressReport) {
        self.health.send_modify(|health| {
            health.tasks = report.tasks;
            health.wait_error.clone_from(&self.upstream.failure);
            health.counts = report.counts;
            health.accounts = report.accounts;
            health.extended_retention_ms = self
                .results
                .retention
                .as_ref()
                .and_then(ResultRetention::extended_ms);
        });
    }
}

/// Waits until the query is asked to stop.
pub(crate) async fn stopped(stop: &mut watch::Receiver<bool>) {
    // The sender exists as long as the query.
    let _ = stop.wait_for(|stop| *stop).await;
}

/// Returns when a topic has gained partitions. All workers check at the same moment, so that the process wakes only
/// once.
async fn watch_partition_counts(layout: Arc<TopicLayout>, admin: Admin) -> ServerError {
    loop {
        let passed = unix_ms().unsigned_abs() % (MAINTENANCE_INTERVAL.as_secs() * 1000);
        sleep(MAINTENANCE_INTERVAL - Duration::from_millis(passed)).await;
        if let Err(failure) = layout.check_unchanged(&admin).await {
            return failure;
        }
    }
}

fn group_member(query: &PersistentQuery, layout: &Arc<TopicLayout>, local_tasks: LocalTasks) -> GroupMember {
    GroupMember {
        layout: Arc::clone(layout),
        local_tasks,
        standbys: query.settings.standbys(),
    }
}
