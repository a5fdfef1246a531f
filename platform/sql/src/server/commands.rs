//! The command topic: each record is a statement, and all nodes apply them in the same order.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use klamm_client::Admin;
use klamm_client::admin::{CleanupPolicy, NewTopic, TimeSpec};
use klamm_client::consumer::{Consumer, ConsumerOptions, StartPosition};
use klamm_client::producer::ProducerRecord;
use klamm_http::Account;
use klamm_protocol::Str;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::authorization::Owners;
use super::entities::command_id;
use super::error::ServerError;
use super::names::{copy_topic, is_copy_topic};
use super::node::{CommandResult, Server};
use super::persistent::{self, QueryHealth};
use super::services::QueryServices;
use super::system::{blocking, run_on_large_stack};
use super::table_copies::{CopiedTables, CopierHandle, delete_copy};
use super::{layout, saved_offsets, thread_pool};
use crate::language;
use crate::metastore::{CommandFacts, CommandRules, Metastore, PersistentQuery, StatementEffects};
use crate::plan::QueryPlan;
use crate::settings::Settings;
use crate::upgrade::{self, COMMAND_VERSION};

const TOPIC: Str = Str::from_static("_confluent-ksql-default__command_topic");

/// How many results are kept for waiting requests.
const RESULTS_MAX: usize = 1000;

/// How long a request waits for its command to be applied.
const APPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// How often a node polls for the command topic, which another node may create. The interval is shorter than the
/// session timeout of a failed node.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The poll interval in a single-node cluster, where only a separate `klamm sql-server` can create the command topic.
const POLL_INTERVAL_SINGLE_NODE: Duration = Duration::from_secs(30);

/// The pause after the offsets of a paused query could not be saved.
const SAVE_BACKOFF: Duration = Duration::from_secs(30);

/// The pause after the copies of dropped tables could not be deleted.
const SWEEP_BACKOFF: Duration = Duration::from_secs(60);

/// A query that is running on this node.
pub(crate) struct QueryRunner {
    plan: Arc<QueryPlan>,
    stop: watch::Sender<bool>,
    /// Each closes when its worker has ended.
    workers: Vec<watch::Receiver<QueryHealth>>,
}

impl QueryRunner {
    fn start(services: &QueryServices, query: &PersistentQuery) -> std::io::Result<QueryRunner> {
        let stop = watch::Sender::new(false);
        let (services, query) = (Arc::new(services.clone()), Arc::new(query.clone()));
        let mut workers: Vec<watch::Receiver<QueryHealth>> = Vec::new();
        for number in 0..query.settings.threads() {
            let (health_sender, health) = watch::channel(QueryHealth::default());
            let (services, query, stopped) = (Arc::clone(&services), Arc::clone(&query), stop.subscribe());
            let first = workers.first().cloned();
            let work = async move {
                // The first worker determines the query's start offsets. If it ends before it has done so, this worker
                // ends too.
                if let Some(mut first) = first
                    && first.wait_for(|health| health.has_start).await.is_err()
                {
                    return;
                }
                persistent::run(&services, &query, number, stopped, &health_sender).await;
            };
            let spawned = thread_pool::QUERY_POOL.spawn(work);
            spawned.inspect_err(|_| stop.send_modify(|stop| *stop = true))?;
            workers.push(health);
        }
        Ok(QueryRunner {
            plan: Arc::clone(&query.plan),
            stop,
            workers,
        })
    }

    /// Returns the combined health of the query's workers.
    pub(crate) fn health(&self) -> QueryHealth {
        let all = self.workers.iter().map(|health| health.borrow().clone());
        all.reduce(QueryHealth::and).unwrap_or_default()
    }

    /// Signals the query's workers to stop.
    pub(crate) fn request_stop(&self) {
        self.stop.send_replace(true);
    }

    /// Stops the query, and waits until its workers have ended.
    pub(crate) async fn end(mut self) {
        self.request_stop();
        for health in &mut self.workers {
            while health.changed().await.is_ok() {}
        }
    }
}

impl Drop for QueryRunner {
    fn drop(&mut self) {
        self.request_stop();
    }
}

/// Consumes the command topic and applies each command, for as long as the server runs.
pub(crate) async fn follow(server: Arc<Server>) {
    loop {
        let Err(failure) = follow_once(&server).await;
        tracing::warn!("SQL cannot read its topic of statements, and tries again in 5 s: {failure}");
        sleep(Duration::from_secs(5)).await;
    }
}

async fn follow_once(server: &Server) -> Result<std::convert::Infallible, ServerError> {
    let cluster = server.cluster().await?;
    let admin = Admin::new(cluster.clone());
    let interval = match server.brokers.as_ref().is_some_and(|brokers| brokers.is_alone()) {
        true => POLL_INTERVAL_SINGLE_NODE,
        false => POLL_INTERVAL,
    };
    while !has_commands(&admin).await? {
        let _ = timeout(interval, server.begun.notified()).await;
    }
    if let Err(error) = admin.keep_state(&TOPIC, CleanupPolicy::Never).await {
        tracing::error!("topic {TOPIC} needs retention.ms=-1 and retention.bytes=-1: {error}");
    }
    let options = ConsumerOptions {
        read_committed: true,
        max_wait: Duration::from_secs(5),
        ..Default::default()
    };
    let mut consumer = Consumer::new(&cluster, options);
    let from = *server.applied.borrow();
    consumer.assign([((TOPIC, 0), StartPosition::Offset(from))]);
    // Tables may have been dropped while no node could delete their copies.
    let mut sweep_due = Some(Instant::now());
    loop {
        let records = consumer.poll(Duration::from_secs(5)).await?;
        if !records.is_empty() {
            let (metastore, owners) = server.full_metastore();
            let (mut metastore, mut owners) = (Metastore::clone(&metastore), Owners::clone(&owners));
            for record in &records {
                let value = record.value.as_deref().unwrap_or_default();
                server.apply(&mut metastore, &mut owners, record.offset, value);
            }
            server.tables.retain(&metastore.catalog);
            let metastore = Arc::new(metastore);
            server.services.metastore.send_replace(Arc::clone(&metastore));
            let mut shared = server.shared();
            shared.metastore = metastore;
            shared.owners = Arc::new(owners);
        }
        // During the replay, a later command may terminate a query.
        if consumer.is_at_end() || server.has_replayed() {
            if !server.has_replayed() {
                server.save_offsets_of_paused_queries();
            }
            server.reconcile().await;
            if (!records.is_empty() || !server.has_replayed()) && server.reconcile_copiers().await {
                sweep_due = Some(Instant::now());
            }
            if sweep_due.is_some_and(|due| due <= Instant::now()) {
                let next = consumer.positions().into_values().next().unwrap_or(0);
                match server.delete_unused_copies(&admin, next).await {
                    Ok(is_done) => sweep_due = sweep_due.filter(|_| !is_done),
                    Err(error) => {
                        tracing::warn!("the copies of dropped tables cannot be deleted yet: {error}");
                        sweep_due = Some(Instant::now() + SWEEP_BACKOFF);
                    }
                }
            }
            server.shared().has_replayed = true;
            if !records.is_empty() {
                server.remove_unused_state().await;
            }
        }
        // ksqlDB writes its commands in transactions, so a marker may follow the last one.
        let behind_markers = consumer
            .positions()
            .into_values()
            .filter(|_| consumer.is_at_end());
        let behind_records = records.last().map(|last| last.offset + 1);
        if let Some(next) = behind_markers.chain(behind_records).max() {
            server.applied.send_replace(next);
        }
    }
}

/// Whether this cluster has commands to run. The queries in a mirrored command topic run in the source cluster until
/// the switchover.
async fn has_commands(admin: &Admin) -> Result<bool, ServerError> {
    let exists = !admin.still_there([(TOPIC, 0)].into()).await?.is_empty();
    Ok(exists && !admin.is_mirror(&TOPIC).await?)
}

async fn commands_end(admin: &Admin) -> Result<i64, ServerError> {
    let ends = admin.offsets(&[((TOPIC, 0), TimeSpec::Latest)].into()).await?;
    Ok(ends.values().find_map(|found| found.offset).unwrap_or(0))
}

fn settings_of(command: &Value) -> Settings {
    let mut settings = Settings::default();
    for (name, value) in command["streamsProperties"].as_object().into_iter().flatten() {
        let value = value
            .as_str()
            .map_or_else(|| value.to_string(), ToOwned::to_owned);
        settings.set(name, &value);
    }
    settings
}

impl Server {
    fn apply(&self, metastore: &mut Metastore, owners: &mut Owners, offset: i64, bytes: &[u8]) {
        let command: Value = serde_json::from_slice(bytes).unwrap_or_default();
        let settings = settings_of(&command);
        let text = command["statement"].as_str().unwrap_or_default();
        metastore.rules = upgrade::command_rules(command["klammVersion"].as_u64());
        metastore.facts = serde_json::from_value(command["klammFacts"].clone()).unwrap_or_default();
        let owner = upgrade::owner_of(&command);
        let mut id = String::new();
        let apply = || {
            let parsed = language::statements(text).map_err(|error| error.to_string())?;
            parsed
                .into_iter()
                .try_fold(StatementEffects::default(), |_, one| {
                    id = command_id(&one.statement);
                    let applied = metastore.apply(&one.statement, &one.text, &settings, offset + 1)?;
                    owners.note(metastore, &one.statement, &applied, owner.as_deref());
                    Ok(applied)
                })
        };
        let result = run_on_large_stack(apply).and_then(|applied| applied);
        metastore.rules = CommandRules::default();
        metastore.facts = CommandFacts::default();
        let mut shared = self.shared();
        shared.results.insert(offset, CommandResult { id, owner, result });
        if shared.results.len() > RESULTS_MAX {
            shared.results.pop_first();
        }
    }

    /// Starts and stops queries until the running ones match the metastore.
    async fn reconcile(&self) {
        let ending: Vec<QueryRunner> = {
            let mut shared = self.shared();
            let shared = &mut *shared;
            let queries = &shared.metastore.queries;
            let over = shared.runners.extract_if(.., |id, runner| {
                let query = queries.get(id);
                query.is_none_or(|query| query.paused || !Arc::ptr_eq(&query.plan, &runner.plan))
            });
            let mut ending = Vec::new();
            for (id, runner) in over {
                let accounts = runner.health().accounts;
                if !accounts.is_empty() {
                    shared.last_accounts.insert(id, accounts);
                }
                ending.push(runner);
            }
            shared.last_accounts.retain(|id, _| queries.contains_key(id));
            ending
        };
        ending.iter().for_each(QueryRunner::request_stop);
        for runner in ending {
            runner.end().await;
        }
        let mut shared = self.shared();
        let shared = &mut *shared;
        for (id, query) in &shared.metastore.queries {
            if query.paused || shared.runners.contains_key(id) {
                continue;
            }
            let services = self.services.for_sources(&shared.metastore, &query.plan.sources);
            let services = match Account::of_owner(self.brokers.as_ref(), shared.owners.of_query(id)) {
                Ok(Some(owner)) => Ok(services.for_account(owner)),
                Ok(None) => Ok(services),
                Err(reason) => Err(reason),
            };
            match services
                .map_err(std::io::Error::other)
                .and_then(|services| QueryRunner::start(&services, query))
            {
                Ok(runner) => drop(shared.runners.insert(id.clone(), runner)),
                Err(error) => tracing::error!("query {id} cannot start: {error}"),
            }
        }
    }

    /// Runs a copier for each topic of tables. Returns whether the last table of a topic was dropped.
    async fn reconcile_copiers(&self) -> bool {
        let (metastore, owners) = self.full_metastore();
        let mut wanted = BTreeMap::<&String, CopiedTables>::new();
        for table in metastore
            .catalog
            .sources
            .values()
            .filter(|source| source.keeps_rows())
        {
            let tables = wanted.entry(&table.topic).or_insert_with(|| CopiedTables {
                first: table.clone(),
                owners: Vec::new(),
                is_declared: false,
            });
            tables
                .owners
                .push(owners.of_source(&table.name).map(str::to_owned));
            tables.is_declared |= table.query.is_none();
        }
        let is_outdated =
            |topic: &String, copier: &mut CopierHandle| wanted.get(topic) != Some(&copier.tables);
        let outdated = Vec::from_iter(self.shared().copiers.extract_if(.., is_outdated));
        let has_dropped = outdated.iter().any(|(topic, _)| !wanted.contains_key(topic));
        for (_, copier) in outdated {
            copier.end().await;
        }
        let mut shared = self.shared();
        for (topic, tables) in wanted {
            if shared.copiers.contains_key(topic) {
                continue;
            }
            match CopierHandle::start(&self.services, self.brokers.clone(), topic, tables) {
                Ok(copier) => drop(shared.copiers.insert(topic.clone(), copier)),
                Err(error) => tracing::error!("{topic} cannot be copied: {error}"),
            }
        }
        has_dropped
    }

    /// Deletes the copies that no table needs, since a later table would get their outdated rows. `next` is the offset after
    /// the applied commands. Returns `false` if there are later ones, which may have created a table.
    async fn delete_unused_copies(&self, admin: &Admin, next: i64) -> Result<bool, ServerError> {
        let (metastore, _) = self.full_metastore();
        let tables = metastore
            .catalog
            .sources
            .values()
            .filter(|source| source.keeps_rows());
        let used = BTreeSet::from_iter(tables.map(|table| copy_topic(&table.topic)));
        let topics = admin.topics().await?;
        let unused = Vec::from_iter(
            topics
                .keys()
                .filter(|topic| is_copy_topic(topic) && !used.contains(*topic)),
        );
        // A table's command comes before its copy, so the end has to be read after the list.
        if !unused.is_empty() && commands_end(admin).await? > next {
            return Ok(false);
        }
        for copy in unused {
            delete_copy(admin, copy).await?;
        }
        Ok(true)
    }

    /// Saves the offsets of the paused queries before they expire, since an earlier version may have paused them.
    fn save_offsets_of_paused_queries(&self) {
        let metastore = self.metastore();
        let paused = metastore.queries.values().filter(|query| query.paused);
        let paused: Vec<String> = paused.map(|query| query.id.clone()).collect();
        let Some(cluster) = self.cluster.get().cloned() else {
            return;
        };
        let metastore = self.services.metastore.subscribe();
        tokio::spawn(async move {
            let is_paused = |id: &String| {
                metastore
                    .borrow()
                    .queries
                    .get(id)
                    .is_some_and(|query| query.paused)
            };
            for id in paused {
                while is_paused(&id)
                    && let Err(failure) = saved_offsets::copy(&cluster, &id).await
                {
                    tracing::warn!("the offsets of the paused query {id} cannot be saved yet: {failure}");
                    sleep(SAVE_BACKOFF).await;
                }
            }
        });
    }

    /// Removes the state stores of terminated queries, including those that were terminated while this node was down.
    async fn remove_unused_state(&self) {
        let (state, metastore) = (Arc::clone(&self.services.state), self.metastore());
        if let Err(error) = blocking(move || state.retain(metastore.queries.keys())).await {
            tracing::warn!("the state of terminated queries cannot be removed: {error}");
        }
    }

    /// Waits until this node has applied the command at an offset; `false` if that takes too long.
    pub(crate) async fn has_applied(&self, offset: i64) -> bool {
        self.begun.notify_one();
        let mut applied = self.applied.subscribe();
        let is_applied = async { drop(applied.wait_for(|next| *next > offset).await) };
        timeout(APPLY_TIMEOUT, is_applied).await.is_ok()
    }

    fn has_replayed(&self) -> bool {
        self.shared().has_replayed
    }

    /// Waits until a node that has just started knows the streams and tables.
    pub(crate) async fn await_replay(&self) -> Result<(), ServerError> {
        match self.has_replayed() {
            true => Ok(()),
            false => self.catch_up().await,
        }
    }

    /// Fails if the statements are copied from another cluster. This node does not know their streams and tables then.
    pub(crate) async fn check_writable(&self) -> Result<(), ServerError> {
        let admin = Admin::new(self.as_server_user().cluster().await?);
        match admin.is_mirror(&TOPIC).await? {
            true => Err(ServerError::Unavailable(format!(
                "{TOPIC} is a mirror, as in a standby: statements run here after the switch or a failover"
            ))),
            false => Ok(()),
        }
    }

    /// Waits until this node has applied all present commands.
    pub(crate) async fn catch_up(&self) -> Result<(), ServerError> {
        let admin = Admin::new(self.as_server_user().cluster().await?);
        if !has_commands(&admin).await? {
            return Ok(());
        }
        let end = commands_end(&admin).await?;
        match self.has_applied(end - 1).await {
            true => Ok(()),
            false => Err(ServerError::Unavailable(
                "This node has not read all statements yet: try again".to_owned(),
            )),
        }
    }

    /// Writes a command, and waits until this node has applied it.
    pub(crate) async fn submit(
        &self,
        text: &str,
        settings: &Settings,
        facts: &CommandFacts,
    ) -> Result<(i64, StatementEffects), ServerError> {
        let cluster = self.as_server_user().cluster().await?;
        let topic = NewTopic {
            name: TOPIC,
            partitions: Some(1),
            configs: CleanupPolicy::Never.configs(),
            ..Default::default()
        };
        layout::create_replicated(&Admin::new(cluster.clone()), topic).await?;
        let command = command_record(text, settings, facts, self.services.account.as_ref());
        let offset = self.as_server_user().write(command).await?;
        if !self.has_applied(offset).await {
            return Err(ServerError::Message(
                "The statement was accepted, and is not applied yet: SHOW STREAMS, SHOW TABLES and SHOW QUERIES tell when it is"
                    .to_owned(),
            ));
        }
        let result = self
            .shared()
            .results
            .get(&offset)
            .map(|outcome| outcome.result.clone());
        let unknown = || Err("The statement was applied long ago".to_owned());
        Ok((offset, result.unwrap_or_else(unknown)?))
    }

    /// Waits until a new query has fixed its start offsets, so that it sees every record that is written after the
    /// response.
    ///
    /// # Errors
    /// Returns the query's error if it fails before that.
    pub(crate) async fn await_start(&self, id: &str) -> Result<(), String> {
        let first = |runner: &QueryRunner| runner.workers[0].clone();
        let Some(mut health) = self.shared().runners.get(id).map(first) else {
            return Ok(());
        };
        let is_known = |health: &QueryHealth| health.has_start || health.failure.is_some();
        // The channel closes if the query is stopped meanwhile.
        let known = health.wait_for(is_known).await.ok();
        let failure = known.and_then(|health| health.failure.clone().filter(|_| !health.has_start));
        failure.map_or(Ok(()), Err)
    }
}

fn command_record(
    text: &str,
    settings: &Settings,
    facts: &CommandFacts,
    owner: Option<&Account>,
) -> ProducerRecord {
    let properties: serde_json::Map<_, _> = settings
        .iter()
        .map(|(name, value)| (name.to_owned(), Value::from(value)))
        .collect();
    let mut command =
        json!({ "statement": text, "streamsProperties": properties, "klammVersion": COMMAND_VERSION });
    if let Some(owner) = owner {
        command["klammOwner"] = serde_json::from_str(&owner.stored()).unwrap_or_default();
    }
    if *facts != CommandFacts::default() {
        command["klammFacts"] = json!(facts);
    }
    ProducerRecord {
        topic: TOPIC,
        partition: Some(0),
        value: Some(command.to_string().into()),
        ..Default::default()
    }
}
