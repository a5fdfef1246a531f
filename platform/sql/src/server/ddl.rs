//! Runs DDL statements against topics and subjects: CREATE reads their properties and creates them, and DROP deletes
//! them.

use axum::http::StatusCode;
use klamm_client::Admin;
use klamm_client::admin::{ConfigResource, NewTopic};
use klamm_http::acl::Operation;
use klamm_http::audit::PendingChange;
use klamm_protocol::{ErrorCode, Str};
use serde_json::{Value, json};

use super::entities::{command_id, entity};
use super::error::ServerError;
use super::names::{group_id, owner_of};
use super::node::Server;
use super::persistent::retention_for_windows;
use super::processing_log::{LOG_STREAM, create_log_topic, log_statement};
use super::query_facts::partitions_if_empty;
use super::{authorization, layout};
use crate::catalog::PROCESSING_LOG_TOPIC;
use crate::engine::Topology;
use crate::format::{Format, RecordSide};
use crate::language::{self, Constraint, ExplainTarget, ParsedStatement, SourceKind, Statement};
use crate::metastore::{CommandFacts, Metastore, PersistentQuery, StatementEffects};
use crate::plan::{self, TopicSpec, WithProperties};
use crate::settings::Settings;

/// The properties of an existing topic.
#[derive(Clone, Copy, Default)]
struct TopicProperties {
    partitions: Option<i32>,
    replicas: Option<i16>,
    retention_ms: Option<i64>,
}

impl TopicProperties {
    /// Describes a topic. Its retention stays unknown if the user may not describe the topic's configuration.
    async fn describe(admin: &Admin, topic: &Str) -> Result<TopicProperties, ServerError> {
        let partitions = admin.topic(topic).await?.partitions;
        let configs = admin
            .configs(
                &ConfigResource::Topic(topic.clone()),
                Some(&["retention.ms".into()]),
                false,
            )
            .await;
        let configs = match configs {
            Err(error) if error.code() == Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED) => Vec::new(),
            configs => configs?,
        };
        let first = partitions.values().next();
        Ok(TopicProperties {
            partitions: i32::try_from(partitions.len()).ok(),
            replicas: first.and_then(|partition| i16::try_from(partition.replicas.len()).ok()),
            retention_ms: configs
                .first()
                .and_then(|config| config.value.as_ref()?.parse().ok()),
        })
    }

    /// Rejects a statement whose properties conflict with the existing topic.
    fn check(self, requested: &TopicSpec, writer: Option<&PersistentQuery>) -> Result<(), String> {
        let (partitions, replicas) = (self.partitions.unwrap_or(0), self.replicas.unwrap_or(0));
        let differs = match (
            requested.partitions,
            requested.replicas,
            requested.retention_ms.zip(self.retention_ms),
        ) {
            (Some(requested), ..) if requested != partitions => {
                format!("{requested} partitions (topic has {partitions})")
            }
            (_, Some(requested), _) if requested > replicas => {
                format!("{requested} replication factor (topic has {replicas})")
            }
            // An earlier windowed query may have raised the topic's retention.
            (.., Some((ms, has)))
                if ms != has && first_retention_ms(requested, None, writer) != Some(has) =>
            {
                format!("{ms} retention (topic has {has})")
            }
            _ => return Ok(()),
        };
        Err(format!(
            "A Kafka topic with the name '{}' already exists, with different partition/replica configuration than required. KSQL expects {differs}",
            requested.name
        ))
    }
}

/// Whether a statement reads or describes a stream or table.
fn reads_source(statement: &Statement, name: &str) -> bool {
    let query = match statement {
        Statement::Select(query) | Statement::Insert { query, .. } => query,
        Statement::CreateAs(create) => &create.query,
        Statement::Explain(ExplainTarget::Statement { statement, .. }) => {
            return reads_source(statement, name);
        }
        Statement::Describe { name: own, .. } => return own == name,
        _ => return false,
    };
    query.from.source == name || query.joins.iter().any(|join| join.right.source == name)
}

impl Server {
    /// Creates the stream of the processing log when the first statement reads it.
    pub(crate) async fn ensure_log_stream(&self, statements: &[ParsedStatement]) -> Result<(), ServerError> {
        let creates = |parsed: &ParsedStatement| matches!(&parsed.statement, Statement::Create(create) if create.name == LOG_STREAM);
        let mut before = statements.iter().take_while(|parsed| !creates(parsed));
        if before.any(|parsed| reads_source(&parsed.statement, LOG_STREAM))
            && self
                .as_server_user()
                .metastore()
                .catalog
                .get(LOG_STREAM)
                .is_none()
            && self.require(Operation::Describe, PROCESSING_LOG_TOPIC).is_ok()
        {
            create_log_topic(&self.as_server_user().cluster().await?).await?;
            self.as_server_user()
                .submit(&log_statement(), &Settings::default(), &CommandFacts::default())
                .await?;
        }
        Ok(())
    }

    /// Adds the columns from the schema registry to a CREATE that declares none for its key or value, so that a replay
    /// does not depend on the registry.
    pub(crate) async fn with_columns(
        &self,
        one: &ParsedStatement,
        settings: &Settings,
    ) -> Result<Option<ParsedStatement>, ServerError> {
        let Statement::Create(create) = &one.statement else {
            return Ok(None);
        };
        let properties = WithProperties::new(&create.properties)?;
        let Some(topic) = properties.topic() else {
            return Ok(None);
        };
        let (key_kind, value_kind) = plan::formats(&properties, settings)?;
        let key = properties.complete(Format::new(key_kind), "KEY")?;
        let mut value = properties.complete(Format::new(value_kind), "VALUE")?;
        value.unwrapped = properties
            .unwrapped(value_kind, 1, settings)?
            .filter(|_| properties.has("WRAP_SINGLE_VALUE"));
        let (of_key, mark) = match create.kind {
            SourceKind::Stream => (Constraint::Key, " KEY"),
            SourceKind::Table => (Constraint::PrimaryKey, " PRIMARY KEY"),
        };
        // A default format does not give a stream a key.
        let has_key_format =
            properties.formats()?.0.is_some() || key.schema_id.is_some() || create.kind == SourceKind::Table;
        let sides = [
            (RecordSide::Key, "KEY", key, of_key, mark, has_key_format),
            (RecordSide::Value, "VALUE", value, Constraint::None, "", true),
        ];
        let mut found = Vec::new();
        for (side, name, format, constraint, mark, is_wanted) in sides {
            let is_declared = create
                .columns
                .iter()
                .any(|column| column.constraint == constraint);
            if is_declared && format.schema_id.is_some() {
                return Err(format!(
                    "Table elements and {name}_SCHEMA_ID cannot both exist for create statement."
                )
                .into());
            }
            if is_wanted && !is_declared && format.kind.has_schema() {
                let columns = self.schemas.lock().await.columns(&topic, side, &format).await?;
                found.extend(columns.iter().map(|column| format!("{column}{mark}")));
            }
        }
        if found.is_empty() {
            return Ok(None);
        }
        let text = language::with_columns(&one.text, &found.join(", "));
        let parsed = self.run_planner(|| language::statements(&text)).await?;
        let parsed = parsed.map_err(|error| ServerError::Message(error.to_string()))?;
        Ok(parsed.into_iter().next())
    }

    /// Runs a statement that changes the metastore.
    pub(crate) async fn run_ddl(
        &self,
        parsed: &ParsedStatement,
        settings: &Settings,
    ) -> Result<Value, ServerError> {
        // Audit only the command id, because the statement's text may contain data.
        let change = self.begin_change(command_id(&parsed.statement));
        let changed = self.try_run_ddl(parsed, settings).await;
        change.finish_with(&changed);
        changed
    }

    pub(crate) fn begin_change(&self, what: String) -> PendingChange {
        let account = self.services.account.as_ref();
        PendingChange::begin(account, authorization::AUDIT_REQUEST_NAME, what)
    }

    async fn try_run_ddl(&self, parsed: &ParsedStatement, settings: &Settings) -> Result<Value, ServerError> {
        self.check_writable().await?;
        // Another node may just have created what this statement uses, or what it would replace.
        self.catch_up().await?;
        let cluster = self.cluster().await?;
        let plan = || {
            let mut metastore = Metastore::clone(&self.metastore());
            let tried = metastore.apply(&parsed.statement, &parsed.text, settings, 0)?;
            if let Some(account) = &self.services.account {
                let (whole, owners) = self.full_metastore();
                authorization::check(account, (&whole, &owners), parsed, settings)?;
            }
            let created = match &parsed.statement {
                Statement::Create(create) => Some(&create.name),
                Statement::CreateAs(create) => Some(&create.name),
                _ => None,
            };
            // If the effects name no topic, the stream or table existed already.
            let created = created.filter(|_| tried.topic.is_some());
            let created = created.and_then(|name| metastore.catalog.get(name)).cloned();
            let query = tried.started.as_ref().and_then(|id| metastore.queries.remove(id));
            let query = query.map(|query| (Topology::new(&query.plan.root), query));
            Ok::<_, String>((tried, query, created))
        };
        let (tried, query, created) = self.run_planner(plan).await??;
        let mut facts = CommandFacts::default();
        let admin = Admin::new(cluster.clone());
        // As in ksqlDB, the sink topic takes its defaults from the query's first source.
        let mut defaults = TopicProperties::default();
        if let Some((topology, query)) = &query {
            facts = self.plan_facts(query, topology).await?;
            let first = self.metastore().source(&query.plan.sources[0])?.topic.clone();
            defaults = TopicProperties::describe(&admin, &first.into()).await?;
            facts.retention_ms = tried
                .topic
                .as_ref()
                .and_then(|topic| topic.retention_with(defaults.retention_ms));
            facts.topic_ids = layout::source_topic_ids(&admin, topology).await?;
        }
        if let Some(source) = &created {
            self.schemas.lock().await.validate(source).await?;
        }
        if let Some((_, query)) = &query {
            self.schemas.lock().await.validate_sink(&query.sink).await?;
        }
        let mut warnings = Vec::new();
        if let Some(topic) = &tried.topic {
            let writer = query.as_ref().map(|(_, query)| query);
            let is_new = ensure_topic(&admin, topic, defaults, writer).await?;
            if is_new {
                // The brokers' own line may name only the server, and a command id does not name the topic.
                self.begin_change(format!("topic/{}/create", topic.name))
                    .finish(StatusCode::OK);
            }
            if writer.is_some() {
                facts.result_partitions = match is_new {
                    true => topic.partitions.or(defaults.partitions),
                    false => partitions_if_empty(&admin, &topic.name.as_str().into()).await?,
                };
            }
            if let Some(retention_ms) = first_retention_ms(topic, None, writer)
                && is_new
                && topic.retention_ms.is_some()
                && Some(retention_ms) != topic.retention_with(None)
            {
                let message = format!(
                    "RETENTION_MS would delete rows before their window ends, so the result's topic has retention.ms={retention_ms}"
                );
                warnings.push(json!({ "message": message }));
            }
            if is_new
                && writer.is_some()
                && topic.expires()
                && topic.retention_with(defaults.retention_ms).is_none()
            {
                let message =
                    "The retention of the source cannot be read, so the result has the broker's default";
                warnings.push(json!({ "message": message }));
            }
        }
        if let Some(source) = &created {
            self.schemas.lock().await.register_source(source).await?;
        }
        let (offset, applied) = self
            .submit(&format!("{};", parsed.text), settings, &facts)
            .await?;
        if let Some(id) = &applied.started
            && let Err(failure) = self.await_start(id).await
        {
            let message = format!(
                "{id} has not started: {failure}. Unless it begins at 'earliest', it may skip what is written until it does"
            );
            warnings.push(json!({ "message": message }));
        }
        let copier = created
            .as_ref()
            .filter(|source| source.keeps_rows() && source.query.is_none())
            .and_then(|source| Some(self.shared().copiers.get(&source.topic)?.await_start()));
        if let Some(start) = copier
            && let Some(failure) = start.await
        {
            let message = format!(
                "The table loses its rows to its topic's retention until they can be copied: {failure}"
            );
            warnings.push(json!({ "message": message }));
        }
        let started = applied.started.as_ref();
        if let Some(message) = started.and_then(|id| self.full_metastore().0.loop_warning(id)) {
            tracing::warn!("{message}");
            warnings.push(json!({ "message": message }));
        }
        self.clean(&admin, &applied).await?;
        let status = json!({
            "status": "SUCCESS",
            "message": applied.message,
            "queryId": applied.started,
        });
        let response = json!({
            "commandId": command_id(&parsed.statement),
            "commandStatus": status,
            "commandSequenceNumber": offset,
            "warnings": warnings,
        });
        Ok(entity("currentStatus", &parsed.text, response))
    }

    /// Deletes the topics and subjects that are no longer needed.
    async fn clean(&self, admin: &Admin, applied: &StatementEffects) -> Result<(), ServerError> {
        if !applied.terminated.is_empty() {
            // A query's internal topics and group belong to the server, so delete them with the server's rights.
            let (metastore, admin) = (
                self.as_server_user().metastore(),
                &Admin::new(self.as_server_user().cluster().await?),
            );
            let internal = |name: &&Str| {
                let ids = metastore.queries.keys().chain(&applied.terminated);
                owner_of(name.as_str(), ids).is_some_and(|id| applied.terminated.contains(id))
            };
            let gone: Vec<Str> = admin.topics().await?.keys().filter(internal).cloned().collect();
            for id in &applied.terminated {
                // If another node is still ending the query, the group remains, and its offsets expire.
                if let Err(error) = admin.delete_group(&group_id(id)).await {
                    tracing::debug!("{error}");
                }
            }
            if let Err(failure) = delete_topics(admin, &gone).await {
                tracing::warn!("{failure}");
            }
        }
        if let Some(source) = &applied.delete_topic {
            let left = |what, failure| {
                format!(
                    "{} was dropped, but its {what} could not be deleted: {failure}",
                    source.name
                )
            };
            let change = self.begin_change(format!("topic/{}/delete", source.topic));
            let deleted = delete_topics(admin, &[source.topic.as_str().into()]).await;
            change.finish_with(&deleted);
            deleted.map_err(|failure| left("topic", failure))?;
            let withdrawn = self.schemas.lock().await.delete_subjects(source).await;
            withdrawn.map_err(|failure| left("subjects", failure))?;
        }
        Ok(())
    }
}

/// Deletes those of the topics that exist.
async fn delete_topics(admin: &Admin, topics: &[Str]) -> Result<(), ServerError> {
    if topics.is_empty() {
        return Ok(());
    }
    for (_, deleted) in admin.delete_topics(topics).await? {
        match deleted {
            Err(error) if error.code() == Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => {}
            Err(klamm_client::Error::NoTopic { .. }) => {}
            deleted => deleted?,
        }
    }
    Ok(())
}

/// The `retention.ms` of a new topic, given that of its query's source. It keeps each row until its window has ended.
fn first_retention_ms(
    topic: &TopicSpec,
    source_ms: Option<i64>,
    writer: Option<&PersistentQuery>,
) -> Option<i64> {
    let retention_ms = topic.retention_with(source_ms)?;
    Some(match writer.and_then(|query| query.plan.root.window_span()) {
        Some(span) if retention_ms >= 0 && topic.retention_ms.is_some() => retention_ms.max(span.size_ms),
        Some(span) if retention_ms >= 0 => retention_for_windows(retention_ms, span),
        _ => retention_ms,
    })
}

/// Creates the topic of a stream or table; `false` if it exists. `writer` is the query that the statement starts.
async fn ensure_topic(
    admin: &Admin,
    topic: &TopicSpec,
    defaults: TopicProperties,
    writer: Option<&PersistentQuery>,
) -> Result<bool, ServerError> {
    let name: Str = topic.name.as_str().into();
    if admin.topics().await?.contains_key(&name) {
        TopicProperties::describe(admin, &name)
            .await?
            .check(topic, writer)?;
        return Ok(false);
    }
    let Some(partitions) = topic.partitions.or(defaults.partitions) else {
        return Err(ServerError::Message(format!(
            "Topic '{name}' does not exist. If you want to create a new topic for the stream/table please re-run the statement providing the required 'PARTITIONS' configuration in the WITH clause (and optionally 'REPLICAS'). For example: WITH (PARTITIONS=1)"
        )));
    };
    let mut configs = vec![("cleanup.policy".into(), topic.policy.into())];
    let retention = first_retention_ms(topic, defaults.retention_ms, writer);
    configs.extend(retention.map(|ms| ("retention.ms".into(), ms.to_string().into())));
    // One replica on the only broker is nobody's choice. Without a factor, the topic gets more when the cluster grows.
    let inherited = match defaults.replicas {
        Some(1) if admin.describe_cluster().await?.brokers.len() == 1 => None,
        replicas => replicas,
    };
    let topic = NewTopic {
        name,
        partitions: Some(partitions),
        replication_factor: topic.replicas.or(inherited),
        configs,
        ..Default::default()
    };
    if writer.is_some() {
        let created = layout::create(admin, layout::with_any_timestamps(topic.clone())).await;
        if !layout::are_settings_rejected(&created) {
            return created.map(|()| true);
        }
    }
    layout::create(admin, topic).await.map(|()| true)
}
