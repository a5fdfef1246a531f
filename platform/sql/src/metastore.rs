//! [`Metastore`]: the streams, tables, types and persistent queries that all statements so far have created. All nodes apply the same statements in the same order, so their metastores are equal. This module does not talk to brokers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::catalog::{Catalog, DataSource, PROCESSING_LOG_TOPIC, WindowKind};
use crate::engine::{CacheMerging, Topology};
use crate::expression::resolve_type;
use crate::guards;
use crate::language::{CreateAsSelect, CreateSource, Query, QueryControl, SourceKind, Statement, quoted};
use crate::plan::{self, QueryPlan, Sink, TopicSpec};
use crate::settings::{QueryDefaults, Settings};

/// How many persistent queries may run at once. ksqlDB has no limit, but each query takes memory.
const QUERIES_MAX: usize = 2000;

/// How many requests about single keys may wait for a query. The statements of earlier ones have timed out.
const KEY_REQUESTS_MAX: usize = 1000;

/// A persistent query, which runs until it is terminated.
#[derive(Clone, Debug)]
pub(crate) struct PersistentQuery {
    pub id: String,
    pub statement: String,
    /// The stream or table that it writes to.
    pub into: String,
    pub sink: Sink,
    pub plan: Arc<QueryPlan>,
    pub settings: Settings,
    pub paused: bool,
    /// Whether it is an INSERT INTO.
    pub is_insert: bool,
    /// The sources that it repartitions only because their partitioner is unknown.
    pub repartitioned_sources: BTreeSet<String>,
    /// Whether its topic is a query's result for which no RETENTION_MS was named.
    pub may_extend_retention: bool,
    pub facts: CommandFacts,
    /// The ids of the latest requests about single keys, by the numbers of the commands that have announced them.
    pub key_requests: BTreeMap<i64, u64>,
}

impl PersistentQuery {
    pub(crate) fn cache_merging(&self) -> CacheMerging {
        match self.plan.window {
            _ if self.settings.chosen_cache_bytes().is_some() => CacheMerging::All,
            // Each row of a session begins a window.
            Some(WindowKind::Session) => CacheMerging::All,
            Some(_) => CacheMerging::AfterFirst,
            // The cache does not know the times of a TIMESTAMP column.
            None if self.sink.timestamp.is_some() => CacheMerging::Large,
            None => CacheMerging::LargeOrInstant,
        }
    }

    /// Whether one of its streams and tables meets a condition.
    fn reads(&self, catalog: &Catalog, condition: impl Fn(&DataSource) -> bool) -> bool {
        self.plan
            .sources
            .iter()
            .filter_map(|name| catalog.get(name))
            .any(condition)
    }
}

/// What the node that accepted a query has found in the cluster. Its command stores this, so that each replay agrees.
/// A command without them has the defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct CommandFacts {
    /// Whether joins repartition the sources that SQL has not written.
    pub repartitions_joins: bool,
    /// The `retention.ms` that the statement gives a new topic for its result.
    pub retention_ms: Option<i64>,
    /// The ids of the sources' topics, by name.
    pub topic_ids: BTreeMap<String, String>,
    /// Further sources that are repartitioned, because a key may be in several of their partitions.
    pub unplaced_sources: BTreeSet<String>,
    /// Whether the sources that are read by key had one partition. One task then also reads those that are added.
    pub reads_one_partition: bool,
    /// The partition count of the result's topic, if that was empty. While it stays so, each key is in one partition.
    pub result_partitions: Option<i32>,
    /// The id of the requests that a DELETE announces.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_request: Option<u64>,
}

impl CommandFacts {
    /// Takes over the facts that the state and the results of a replaced query depend on.
    pub(crate) fn keep_plan_of(&mut self, replaced: &CommandFacts) {
        self.repartitions_joins = replaced.repartitions_joins;
        self.unplaced_sources.clone_from(&replaced.unplaced_sources);
        self.reads_one_partition = replaced.reads_one_partition;
        self.result_partitions = replaced.result_partitions;
    }

    fn repartitions(&self, source: &DataSource) -> bool {
        self.repartitions_joins && source.query.is_none() || self.unplaced_sources.contains(&source.name)
    }
}

/// What a terminated query has written, which decides the order of a key's records in its topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FormerResult {
    Table,
    Stream,
    /// Several tasks have given its rows other keys.
    RekeyedStream,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Metastore {
    pub catalog: Catalog,
    pub queries: BTreeMap<String, PersistentQuery>,
    /// The topics that terminated queries have written. They may still have the records of several tasks mixed.
    pub former_results: BTreeMap<String, FormerResult>,
    /// The result topics that the times of a TIMESTAMP column reach, or have reached through a terminated query. Their
    /// records may be far older than the records that they stem from.
    pub backdated_results: BTreeSet<String>,
    /// Those of the command that is being applied.
    pub rules: CommandRules,
    /// Those of the command that is being applied.
    pub facts: CommandFacts,
}

/// How a statement is applied. The default is for a new one.
///
/// Two nodes may accept statements at the same time, of which only the first can succeed. So the checks against the
/// metastore also run in a replay, and have to decide as they did at first. Put any other check under `is_new`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CommandRules {
    /// Whether the statement is not stored yet.
    pub is_new: bool,
    /// Whether topics and appended columns are checked against the catalog.
    pub checks_topics: bool,
    /// Whether a query has to be able to continue the one that it replaces.
    pub checks_replacements: bool,
    pub queries_max: usize,
    pub defaults: QueryDefaults,
}

impl Default for CommandRules {
    fn default() -> CommandRules {
        CommandRules {
            is_new: true,
            checks_topics: true,
            checks_replacements: true,
            queries_max: QUERIES_MAX,
            defaults: QueryDefaults::default(),
        }
    }
}

/// The effects of a statement.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StatementEffects {
    /// The message for the client.
    pub message: String,
    /// A topic that must exist before the statement is accepted.
    pub topic: Option<TopicSpec>,
    pub started: Option<String>,
    pub terminated: Vec<String>,
    /// A stream or table whose topic and subjects must be deleted.
    pub delete_topic: Option<DataSource>,
}

impl StatementEffects {
    fn with_message(message: impl Into<String>) -> StatementEffects {
        StatementEffects {
            message: message.into(),
            ..StatementEffects::default()
        }
    }
}

fn capitalized_name(kind: SourceKind) -> &'static str {
    if kind == SourceKind::Stream {
        "Stream"
    } else {
        "Table"
    }
}

/// Whether a statement changes the metastore, and so has to go through the command topic.
pub(crate) fn changes_metastore(statement: &Statement) -> bool {
    matches!(
        statement,
        Statement::Create(_)
            | Statement::CreateAs(_)
            | Statement::Insert { .. }
            | Statement::Drop { .. }
            | Statement::AlterSource { .. }
            | Statement::CreateType { .. }
            | Statement::DropType { .. }
            | Statement::Control { .. }
    )
}

impl Metastore {
    /// Applies a statement. `number` is the statement's position in the command topic, and becomes part of a new
    /// query's id.
    ///
    /// # Errors
    /// Returns ksqlDB's error messages, and leaves the metastore unchanged.
    pub(crate) fn apply(
        &mut self,
        statement: &Statement,
        text: &str,
        settings: &Settings,
        number: i64,
    ) -> Result<StatementEffects, String> {
        match statement {
            Statement::Create(create) => {
                self.create(create, text, &self.settings_for(settings, &create.name))
            }
            Statement::CreateAs(create) => self.create_as(create, text, settings, number),
            Statement::Insert {
                target,
                properties,
                query,
            } => {
                let properties = plan::WithProperties::new(properties)?;
                let id = properties
                    .query_id()
                    .unwrap_or_else(|| format!("INSERTQUERY_{number}"));
                self.insert(target, query, text, settings, id)
            }
            Statement::Drop {
                kind,
                name,
                if_exists,
                delete_topic,
            } => self.drop_source(*kind, name, *if_exists, *delete_topic),
            Statement::AlterSource { kind, name, columns } => {
                let altered = plan::alter(&self.catalog, *kind, name, columns, text)?;
                self.catalog.sources.insert(name.clone(), altered);
                Ok(StatementEffects::with_message(format!(
                    "{} {} altered successfully.",
                    capitalized_name(*kind),
                    quoted(name)
                )))
            }
            Statement::CreateType {
                name,
                if_not_exists,
                ty,
            } => {
                if self.catalog.types.contains_key(name) {
                    return if *if_not_exists {
                        Ok(StatementEffects::with_message(format!(
                            "{name} is already registered with type {}",
                            self.catalog.types[name]
                        )))
                    } else {
                        Err(format!(
                            "Cannot register custom type '{name}' since it is already registered with type: {}",
                            self.catalog.types[name]
                        ))
                    };
                }
                let ty = resolve_type(ty, &self.catalog.types)?;
                let message = format!("Registered custom type with name '{name}' and SQL type {ty}");
                self.catalog.types.insert(name.clone(), ty);
                Ok(StatementEffects::with_message(message))
            }
            Statement::DropType { name, if_exists } => match self.catalog.types.remove(name) {
                Some(_) => Ok(StatementEffects::with_message(format!("Dropped type '{name}'"))),
                None if *if_exists => Ok(StatementEffects::with_message(format!(
                    "Type '{name}' does not exist"
                ))),
                None => Err(format!("Type {name} does not exist.")),
            },
            Statement::Control { what, query } => self.control(*what, query.as_deref()),
            // The command topic keeps its records for ever, so the stored statement has no key.
            Statement::Delete { table, .. } => {
                let id = self.source(table)?.query.clone();
                if let Some(query) = id.and_then(|id| self.queries.get_mut(&id)) {
                    query
                        .key_requests
                        .extend(self.facts.key_request.map(|id| (number, id)));
                    if query.key_requests.len() > KEY_REQUESTS_MAX {
                        query.key_requests.pop_first();
                    }
                }
                Ok(StatementEffects::with_message("The query was notified."))
            }
            _ => Err("This statement changes nothing that is shared".to_owned()),
        }
    }

    fn create(
        &mut self,
        create: &CreateSource,
        text: &str,
        settings: &Settings,
    ) -> Result<StatementEffects, String> {
        let CreateSource { kind, name, .. } = create;
        let Some((source, topic)) = plan::create_source(&self.catalog, settings, create, text)? else {
            return Ok(StatementEffects::with_message(format!(
                "Cannot add {} `{name}`: A {} with the same name already exists.",
                kind.name(),
                self.catalog.get(name).map_or("source", |known| known.kind.name())
            )));
        };
        if self.rules.checks_topics {
            guards::check_topic_properties(&plan::WithProperties::new(&create.properties)?, &topic)?;
            self.catalog
                .get(name)
                .map_or(Ok(()), |old| guards::check_appended_columns(old, &source))?;
        }
        self.catalog.sources.insert(name.clone(), source);
        Ok(StatementEffects {
            topic: Some(topic),
            ..StatementEffects::with_message(format!("{} created", capitalized_name(*kind)))
        })
    }

    fn check_query_limit(&self) -> Result<(), String> {
        let most = self.rules.queries_max;
        if self.queries.len() < most {
            return Ok(());
        }
        Err(format!(
            "There are {most} persistent queries, and no more may run: terminate some of them"
        ))
    }

    /// The settings of the query for a stream or table. A replacement has the defaults of the query that it replaces.
    fn settings_for(&self, settings: &Settings, name: &str) -> Settings {
        let replaced = self
            .catalog
            .get(name)
            .and_then(|known| self.queries.get(known.query.as_ref()?));
        let mut settings = settings.clone();
        settings.defaults = replaced.map_or(self.rules.defaults, |old| old.settings.defaults);
        settings
    }

    fn create_as(
        &mut self,
        create: &CreateAsSelect,
        text: &str,
        settings: &Settings,
        number: i64,
    ) -> Result<StatementEffects, String> {
        let CreateAsSelect { kind, name, .. } = create;
        let settings = &self.settings_for(settings, name);
        let Some(mut made) = plan::create_as(&self.catalog, settings, create, text)? else {
            return Ok(StatementEffects::with_message(format!(
                "Cannot add {} `{name}`: A {} with the same name already exists.",
                kind.name(),
                kind.name()
            )));
        };
        if self.rules.is_new {
            let statement = format!("CREATE {} AS SELECT", kind.name().to_uppercase());
            guards::check_persistent_query(&create.query, &statement)?;
        }
        if self.rules.checks_topics {
            guards::check_writable(&made.topic.name, "write to")?;
            guards::check_topic_properties(&plan::WithProperties::new(&create.properties)?, &made.topic)?;
        }
        let replaced = self.catalog.get(name).and_then(|known| known.query.clone());
        let mut kept = "";
        let old = replaced.as_ref().and_then(|id| self.queries.get(id));
        let repartitioned_sources = made.plan.root.repartition_sources(|source| match old {
            Some(old) => old.repartitioned_sources.contains(&source.name),
            None => self.facts.repartitions(source),
        });
        let mut facts = self.facts.clone();
        let key_requests = old.map(|old| old.key_requests.clone()).unwrap_or_default();
        if let Some(old) = old {
            facts.keep_plan_of(&old.facts);
            facts.retention_ms = old.facts.retention_ms.or(facts.retention_ms);
            facts.topic_ids.extend(old.facts.topic_ids.clone());
            let checked = plan::check_replacement((&old.plan, &old.sink), (&made.plan, &made.sink));
            if self.rules.checks_replacements
                && let Err(why) = checked
            {
                return Err(format!(
                    "Cannot upgrade query {0}, as the new one cannot continue its state and results: {why}.\nTo begin with an empty state, run TERMINATE {0}; and repeat this statement.",
                    old.id
                ));
            }
            kept = ". It continues with the state and the offsets of the query that it replaces.";
        } else {
            self.check_query_limit()?;
        }
        let prefix = if *kind == SourceKind::Stream {
            "CSAS"
        } else {
            "CTAS"
        };
        let plain: String = name
            .chars()
            .map(|c| if c.is_ascii_alphanumeric() { c } else { '_' })
            .collect();
        // A query that replaces another one keeps that query's id, and with it the state.
        let id = replaced.unwrap_or_else(|| format!("{prefix}_{plain}_{number}"));
        let mut source = made.source;
        source.query = Some(id.clone());
        self.start(PersistentQuery {
            id: id.clone(),
            statement: text.to_owned(),
            into: name.clone(),
            sink: made.sink,
            plan: Arc::new(made.plan),
            settings: settings.clone(),
            paused: false,
            is_insert: false,
            repartitioned_sources,
            may_extend_retention: made.topic.retention_ms.is_none(),
            facts,
            key_requests,
        });
        self.catalog.sources.insert(name.clone(), source);
        Ok(StatementEffects {
            topic: Some(made.topic),
            started: Some(id.clone()),
            ..StatementEffects::with_message(format!("Created query with ID {id}{kept}"))
        })
    }

    fn insert(
        &mut self,
        target: &str,
        query: &Query,
        text: &str,
        settings: &Settings,
        id: String,
    ) -> Result<StatementEffects, String> {
        self.check_query_limit()?;
        if self.queries.contains_key(&id) {
            return Err(format!("Query ID '{id}' already exists."));
        }
        let mut settings = settings.clone();
        settings.defaults = self.rules.defaults;
        let settings = &settings;
        let (sink, mut plan) = plan::insert_into(&self.catalog, settings, target, query)?;
        if self.rules.is_new {
            guards::check_persistent_query(query, "INSERT INTO")?;
        }
        if self.rules.checks_topics {
            guards::check_writable(&sink.topic, "insert into")?;
        }
        let repartitioned_sources = plan
            .root
            .repartition_sources(|source| self.facts.repartitions(source));
        let creator = self
            .catalog
            .get(target)
            .and_then(|target| self.queries.get(target.query.as_ref()?));
        let may_extend_retention = creator.is_some_and(|creator| creator.may_extend_retention);
        let facts = CommandFacts {
            retention_ms: creator.and_then(|creator| creator.facts.retention_ms),
            ..self.facts.clone()
        };
        self.start(PersistentQuery {
            id: id.clone(),
            statement: text.to_owned(),
            into: target.to_owned(),
            sink,
            plan: Arc::new(plan),
            settings: settings.clone(),
            paused: false,
            is_insert: true,
            repartitioned_sources,
            may_extend_retention,
            facts,
            key_requests: BTreeMap::new(),
        });
        Ok(StatementEffects {
            started: Some(id.clone()),
            ..StatementEffects::with_message(format!("Created query with ID {id}"))
        })
    }

    fn start(&mut self, query: PersistentQuery) {
        self.stop(&query.id.clone());
        for source in &query.plan.sources {
            self.catalog
                .readers
                .entry(source.clone())
                .or_default()
                .insert(query.id.clone());
        }
        self.catalog
            .writers
            .entry(query.into.clone())
            .or_default()
            .insert(query.id.clone());
        self.mark_backdated_results(&query);
        self.queries.insert(query.id.clone(), query);
    }

    /// Notes that the topic of a new query, and all results downstream, may get records with old timestamps.
    /// That is so if the query or a source takes its times from a TIMESTAMP column, or if a source is
    /// backdated itself.
    fn mark_backdated_results(&mut self, query: &PersistentQuery) {
        let is_backdated = |source: &DataSource| {
            source.timestamp.is_some() || self.backdated_results.contains(&source.topic)
        };
        if query.sink.timestamp.is_none() && !query.reads(&self.catalog, is_backdated) {
            return;
        }
        let mut pending = vec![&query.sink.topic];
        while let Some(topic) = pending.pop() {
            if !self.backdated_results.insert(topic.clone()) {
                continue;
            }
            for reader in self.queries.values() {
                if reader.reads(&self.catalog, |source| source.topic == *topic) {
                    pending.push(&reader.sink.topic);
                }
            }
        }
    }

    /// Stops a query for good. Its topic is remembered, because readers must still sort the records that its
    /// tasks have mixed there.
    fn terminate(&mut self, id: &str) -> Option<PersistentQuery> {
        let query = self.stop(id)?;
        let rekeys = Topology::new(&query.plan.root).traits(None).rekeys;
        let result = match query.plan.kind {
            SourceKind::Table => FormerResult::Table,
            SourceKind::Stream if rekeys && query.facts.result_partitions != Some(1) => {
                FormerResult::RekeyedStream
            }
            SourceKind::Stream => FormerResult::Stream,
        };
        self.former_results.insert(query.sink.topic.clone(), result);
        Some(query)
    }

    fn stop(&mut self, id: &str) -> Option<PersistentQuery> {
        let query = self.queries.remove(id)?;
        let Catalog { readers, writers, .. } = &mut self.catalog;
        for names in readers.values_mut().chain(writers.values_mut()) {
            names.remove(id);
        }
        readers.retain(|_, queries| !queries.is_empty());
        writers.retain(|_, queries| !queries.is_empty());
        Some(query)
    }

    fn drop_source(
        &mut self,
        kind: SourceKind,
        name: &str,
        if_exists: bool,
        delete_topic: bool,
    ) -> Result<StatementEffects, String> {
        let Some(source) = self.catalog.get(name).cloned() else {
            return if if_exists {
                Ok(StatementEffects::with_message(format!(
                    "Source {} does not exist.",
                    quoted(name)
                )))
            } else {
                Err(format!("{} {name} does not exist.", capitalized_name(kind)))
            };
        };
        if source.kind != kind {
            let (is, statement_kind) = (source.kind.name().to_uppercase(), kind.name().to_uppercase());
            return Err(format!(
                "Incompatible data source type is {is}, but statement was DROP {statement_kind}"
            ));
        }
        if delete_topic && source.read_only {
            return Err(format!("Cannot delete topic for read-only source: {name}"));
        }
        if delete_topic && self.rules.checks_topics {
            guards::check_deletable(&self.catalog, &source)?;
        }
        let others = |queries: Option<&BTreeSet<String>>| {
            let all = queries
                .into_iter()
                .flatten()
                .filter(|id| Some(*id) != source.query.as_ref());
            all.cloned().collect::<Vec<_>>()
        };
        let readers = others(self.catalog.readers.get(name));
        let writers = others(self.catalog.writers.get(name));
        if !readers.is_empty() || !writers.is_empty() {
            return Err(format!(
                "Cannot drop {name}.\nThe following queries read from this source: [{}].\nThe following queries write into this source: [{}].\nYou need to terminate them before dropping {name}.",
                readers.join(", "),
                writers.join(", ")
            ));
        }
        let terminated = source
            .query
            .as_ref()
            .and_then(|id| self.terminate(id))
            .map(|query| query.id);
        self.catalog.sources.remove(name);
        if delete_topic {
            self.former_results.remove(&source.topic);
            self.backdated_results.remove(&source.topic);
        }
        Ok(StatementEffects {
            terminated: terminated.into_iter().collect(),
            delete_topic: delete_topic.then(|| source.clone()),
            ..StatementEffects::with_message(format!(
                "Source {} (topic: {}) was dropped.",
                quoted(name),
                source.topic
            ))
        })
    }

    fn control(&mut self, what: QueryControl, query: Option<&str>) -> Result<StatementEffects, String> {
        let ids: Vec<String> = match query {
            None => self.queries.keys().cloned().collect(),
            Some(id) if self.queries.contains_key(id) => vec![id.to_owned()],
            Some(id) => return Err(format!("Unknown queryId: {id}")),
        };
        let word = match what {
            QueryControl::Terminate => "terminated",
            QueryControl::Pause => "paused",
            QueryControl::Resume => "resumed",
        };
        for id in &ids {
            if what == QueryControl::Terminate {
                if let Some(query) = self.terminate(id)
                    && let Some(source) = self.catalog.sources.get_mut(&query.into)
                    && source.query.as_ref() == Some(id)
                {
                    source.query = None;
                }
            } else if let Some(query) = self.queries.get_mut(id) {
                query.paused = what == QueryControl::Pause;
            }
        }
        Ok(StatementEffects {
            terminated: if what == QueryControl::Terminate {
                ids
            } else {
                Vec::new()
            },
            ..StatementEffects::with_message(format!("Query {word}."))
        })
    }

    /// Whether any of these sources is derived from the processing log, directly or through a chain of queries.
    pub(crate) fn is_fed_by_log(&self, sources: &[String]) -> bool {
        self.feeding_topics(sources).contains(PROCESSING_LOG_TOPIC)
    }

    /// Returns a warning if a query's results return to one of its sources, directly or through other queries.
    pub(crate) fn loop_warning(&self, id: &str) -> Option<String> {
        let query = self.queries.get(id)?;
        let is_fed = |name: &&String| {
            let topics = self.feeding_topics(std::slice::from_ref(*name));
            topics.contains(query.sink.topic.as_str())
        };
        let source = query.plan.sources.iter().find(is_fed)?;
        Some(format!(
            "The results of {id} return to its source {source}. A row that no condition stops goes round for ever, and \
             fills the disk. If that is a mistake, run TERMINATE {id};"
        ))
    }

    /// The topics of these sources, and all topics from which chains of queries lead to them.
    fn feeding_topics(&self, sources: &[String]) -> BTreeSet<&str> {
        let mut waiting = Vec::from_iter(sources);
        let mut seen = BTreeSet::new();
        while let Some(name) = waiting.pop() {
            let Some(source) = self
                .catalog
                .get(name)
                .filter(|source| seen.insert(source.topic.as_str()))
            else {
                continue;
            };
            let writers = self
                .queries
                .values()
                .filter(|query| query.sink.topic == source.topic);
            waiting.extend(writers.flat_map(|query| &query.plan.sources));
        }
        seen
    }

    /// The query whose state decides what a table's rows are, because it computes each change from the row before.
    pub(crate) fn aggregate_of(&self, table: &DataSource) -> Option<&PersistentQuery> {
        let query = self.queries.get(table.query.as_ref()?)?;
        query.plan.root.is_running_aggregate().then_some(query)
    }

    /// The queries whose results reach a stream or table, each after those that write its own sources. `follows` says
    /// whether a query counts as the writer of a source.
    pub(crate) fn queries_upstream_of(
        &self,
        last: &DataSource,
        follows: impl Fn(&DataSource, &PersistentQuery) -> bool,
    ) -> Vec<&PersistentQuery> {
        let writers = |source: &DataSource| {
            let all = self.queries.values();
            Vec::from_iter(all.filter(|query| query.sink.topic == source.topic && follows(source, query)))
        };
        let mut ordered = Vec::new();
        let mut visited = BTreeSet::new();
        // Each query comes up twice: before its writers are on the stack, and after they have left it.
        let mut stack = Vec::from_iter(writers(last).into_iter().map(|query| (query, false)));
        while let Some((query, has_writers)) = stack.pop() {
            if has_writers {
                ordered.push(query);
            } else if visited.insert(&query.id) {
                stack.push((query, true));
                let sources = query
                    .plan
                    .sources
                    .iter()
                    .filter_map(|name| self.catalog.get(name));
                let upstream = sources.flat_map(&writers);
                stack.extend(upstream.map(|writer| (writer, false)));
            }
        }
        ordered
    }

    /// The stream or table with this name.
    ///
    /// # Errors
    /// If there is none.
    pub(crate) fn source(&self, name: &str) -> Result<&DataSource, String> {
        self.catalog
            .get(name)
            .ok_or_else(|| format!("Could not find STREAM/TABLE '{name}' in the Metastore"))
    }
}
