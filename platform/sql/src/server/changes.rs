//! The effects of statements on topics and subjects: what a CREATE takes from them and creates, and what a DROP deletes.

use axum::http::StatusCode;
use klamm_client::Admin;
use klamm_client::admin::{NewTopic, Resource};
use klamm_http::acl::Operation;
use klamm_protocol::{ErrorCode, Str};
use serde_json::{Value, json};

use super::entities::{command_id, entity};
use super::failure::Failure;
use super::faults::{LOG_STREAM, create_log_topic, log_statement};
use super::layout;
use super::names::{group_of, owner_of};
use super::node::Server;
use super::rights;
use crate::catalog::PROCESSING_LOG_TOPIC;
use crate::engine::Topology;
use crate::format::{Format, Side};
use crate::language::{self, Constraint, Explained, Parsed, SourceKind, Statement};
use crate::plan::{self, Properties, Topic};
use crate::settings::Settings;
use crate::world::{Applied, World};

/// The properties of an existing topic.
#[derive(Clone, Copy, Default)]
struct Shape {
    partitions: Option<i32>,
    replicas: Option<i16>,
    retention_ms: Option<i64>,
}

impl Shape {
    /// Without the right to describe the topic's configuration, its retention is unknown.
    async fn of(admin: &Admin, topic: &Str) -> Result<Shape, Failure> {
        let partitions = admin.topic(topic).await?.partitions;
        let configs = admin
            .configs(
                &Resource::Topic(topic.clone()),
                Some(&["retention.ms".into()]),
                false,
            )
            .await;
        let configs = match configs {
            Err(error) if error.code() == Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED) => Vec::new(),
            configs => configs?,
        };
        let first = partitions.values().next();
        Ok(Shape {
            partitions: i32::try_from(partitions.len()).ok(),
            replicas: first.and_then(|partition| i16::try_from(partition.replicas.len()).ok()),
            retention_ms: configs
                .first()
                .and_then(|config| config.value.as_ref()?.parse().ok()),
        })
    }

    /// Refuses a statement that asks for other properties.
    fn check(self, wanted: &Topic) -> Result<(), String> {
        let (partitions, replicas) = (self.partitions.unwrap_or(0), self.replicas.unwrap_or(0));
        let differs = match (
            wanted.partitions,
            wanted.replicas,
            wanted.retention_ms.zip(self.retention_ms),
        ) {
            (Some(wanted), ..) if wanted != partitions => {
                format!("{wanted} partitions (topic has {partitions})")
            }
            (_, Some(wanted), _) if wanted > replicas => {
                format!("{wanted} replication factor (topic has {replicas})")
            }
            // The windows of an earlier query may have made it longer.
            (.., Some((ms, has))) if ms != has && wanted.retention_with(None) != Some(has) => {
                format!("{ms} retention (topic has {has})")
            }
            _ => return Ok(()),
        };
        Err(format!(
            "A Kafka topic with the name '{}' already exists, with different partition/replica configuration than required. KSQL expects {differs}",
            wanted.name
        ))
    }
}

/// Whether a statement reads or describes a stream or table.
fn reads(statement: &Statement, name: &str) -> bool {
    let query = match statement {
        Statement::Select(query) | Statement::Insert { query, .. } => query,
        Statement::CreateAs(create) => &create.query,
        Statement::Explain(Explained::Statement { statement, .. }) => return reads(statement, name),
        Statement::Describe { name: own, .. } => return own == name,
        _ => return false,
    };
    query.from.source == name || query.joins.iter().any(|join| join.right.source == name)
}

impl Server {
    /// Creates the stream of the processing log when the first statement reads it.
    pub async fn provide_log(&self, statements: &[Parsed]) -> Result<(), Failure> {
        let creates =
            |one: &Parsed| matches!(&one.statement, Statement::Create(create) if create.name == LOG_STREAM);
        let mut before = statements.iter().take_while(|one| !creates(one));
        if before.any(|one| reads(&one.statement, LOG_STREAM))
            && self.itself().world().catalog.get(LOG_STREAM).is_none()
            && self.require(Operation::Describe, PROCESSING_LOG_TOPIC).is_ok()
        {
            create_log_topic(&self.itself().cluster().await?).await?;
            self.itself()
                .submit(&log_statement(), &Settings::default())
                .await?;
        }
        Ok(())
    }

    /// Adds the columns from the schema registry to a CREATE without columns for its key or value. So a replay does not
    /// depend on the registry.
    pub async fn with_columns(&self, one: &Parsed, settings: &Settings) -> Result<Option<Parsed>, Failure> {
        let Statement::Create(create) = &one.statement else {
            return Ok(None);
        };
        let properties = Properties::new(&create.properties)?;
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
            (Side::Key, "KEY", key, of_key, mark, has_key_format),
            (Side::Value, "VALUE", value, Constraint::None, "", true),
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
        let parsed = self.deeply(|| language::statements(&text)).await?;
        let parsed = parsed.map_err(|error| Failure::Said(error.to_string()))?;
        Ok(parsed.into_iter().next())
    }

    /// Runs a statement that changes the shared catalog.
    pub async fn change(&self, one: &Parsed, settings: &Settings) -> Result<Value, Failure> {
        let changed = self.try_change(one, settings).await;
        if let Some(account) = &self.means.account {
            let status = changed
                .as_ref()
                .map_or(StatusCode::BAD_REQUEST, |_| StatusCode::OK);
            // The statement's text may have values.
            account.audit(rights::REQUEST, &command_id(&one.statement), status);
        }
        changed
    }

    async fn try_change(&self, one: &Parsed, settings: &Settings) -> Result<Value, Failure> {
        // Another node may just have created what this statement uses, or what it would replace.
        self.catch_up().await?;
        let cluster = self.cluster().await?;
        let plan = || {
            let mut world = World::clone(&self.world());
            let tried = world.apply(&one.statement, &one.text, settings, 0)?;
            if let Some(account) = &self.means.account {
                let (whole, owners) = self.whole_world();
                rights::check(account, (&whole, &owners), one, settings)?;
            }
            let created = match &one.statement {
                Statement::Create(create) => Some(&create.name),
                Statement::CreateAs(create) => Some(&create.name),
                _ => None,
            };
            // Without a topic, it existed before.
            let created = created.filter(|_| tried.topic.is_some());
            let created = created.and_then(|name| world.catalog.get(name)).cloned();
            let plan = tried.started.as_ref().map(|id| &world.queries[id].plan);
            let topology = plan.map(|plan| (plan.sources.clone(), Topology::new(&plan.root)));
            Ok::<_, String>((tried, topology, created))
        };
        let (tried, topology, created) = self.deeply(plan).await??;
        let admin = Admin::new(cluster.clone());
        // As in ksqlDB, the result is made like its first source.
        let mut like = Shape::default();
        if let Some((sources, topology)) = &topology {
            layout::check(&cluster, topology).await?;
            let first = self.world().source(&sources[0])?.topic.clone();
            like = Shape::of(&admin, &first.into()).await?;
        }
        if let Some(source) = &created {
            self.schemas.lock().await.vet(source).await?;
        }
        let mut warnings = Vec::new();
        if let Some(topic) = &tried.topic {
            let is_new = prepare(&admin, topic, like).await?;
            if is_new
                && topology.is_some()
                && topic.expires()
                && topic.retention_with(like.retention_ms).is_none()
            {
                let message =
                    "The retention of the source cannot be read, so the result has the broker's default";
                warnings.push(json!({ "message": message }));
            }
        }
        if let Some(source) = &created {
            self.schemas.lock().await.announce(source).await?;
        }
        let (offset, applied) = self.submit(&format!("{};", one.text), settings).await?;
        if let Some(id) = &applied.started
            && let Err(failure) = self.await_start(id).await
        {
            let message = format!(
                "{id} has not started: {failure}. Unless it begins at 'earliest', it may skip what is written until it does"
            );
            warnings.push(json!({ "message": message }));
        }
        self.clean(&admin, &applied).await?;
        let status = json!({
            "status": "SUCCESS",
            "message": applied.message,
            "queryId": applied.started,
        });
        let answer = json!({
            "commandId": command_id(&one.statement),
            "commandStatus": status,
            "commandSequenceNumber": offset,
            "warnings": warnings,
        });
        Ok(entity("currentStatus", &one.text, answer))
    }

    /// Deletes the topics and subjects that are no longer needed.
    async fn clean(&self, admin: &Admin, applied: &Applied) -> Result<(), Failure> {
        if !applied.terminated.is_empty() {
            // A query's own topics and group are the server's.
            let (world, admin) = (self.itself().world(), &Admin::new(self.itself().cluster().await?));
            let internal = |name: &&Str| {
                let ids = world.queries.keys().chain(&applied.terminated);
                owner_of(name.as_str(), ids).is_some_and(|id| applied.terminated.contains(id))
            };
            let gone: Vec<Str> = admin.topics().await?.keys().filter(internal).cloned().collect();
            for id in &applied.terminated {
                // If another node is still ending the query, the group remains, and its offsets expire.
                if let Err(error) = admin.delete_group(&group_of(id)).await {
                    tracing::debug!("{error}");
                }
            }
            if let Err(failure) = delete(admin, &gone).await {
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
            let deleted = delete(admin, &[source.topic.as_str().into()]).await;
            deleted.map_err(|failure| left("topic", failure))?;
            let withdrawn = self.schemas.lock().await.withdraw(source).await;
            withdrawn.map_err(|failure| left("subjects", failure))?;
        }
        Ok(())
    }
}

/// Deletes those of the topics that exist.
async fn delete(admin: &Admin, topics: &[Str]) -> Result<(), Failure> {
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

/// Creates the topic of a stream or table; `false` if it exists.
async fn prepare(admin: &Admin, topic: &Topic, like: Shape) -> Result<bool, Failure> {
    let name: Str = topic.name.as_str().into();
    if admin.topics().await?.contains_key(&name) {
        Shape::of(admin, &name).await?.check(topic)?;
        return Ok(false);
    }
    let Some(partitions) = topic.partitions.or(like.partitions) else {
        return Err(Failure::Said(format!(
            "Topic '{name}' does not exist. If you want to create a new topic for the stream/table please re-run the statement providing the required 'PARTITIONS' configuration in the WITH clause (and optionally 'REPLICAS'). For example: WITH (PARTITIONS=1)"
        )));
    };
    let mut configs = vec![("cleanup.policy".into(), topic.policy.into())];
    let retention = topic.retention_with(like.retention_ms);
    configs.extend(retention.map(|ms| ("retention.ms".into(), ms.to_string().into())));
    let topic = NewTopic {
        name,
        partitions: Some(partitions),
        replication_factor: topic.replicas.or(like.replicas),
        configs,
        ..Default::default()
    };
    layout::create(admin, topic).await.map(|()| true)
}
