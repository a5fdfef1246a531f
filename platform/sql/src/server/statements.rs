//! Runs the statements of a request in order, with ksqlDB's answers.

use std::collections::BTreeMap;

use klamm_client::Admin;
use klamm_client::admin::NewTopic;
use klamm_protocol::Str;
use serde_json::{Value, json};

use super::entities::{Refused, command_id, fields, schema};
use super::failure::Failure;
use super::layout;
use super::names::{group_of, owner_of};
use super::node::Server;
use super::surroundings::now_ms;
use crate::catalog::Source;
use crate::engine::Topology;
use crate::format::{Kind, Side};
use crate::function::{self, Signature};
use crate::language::{self, Constraint, Expression, List, Parsed, SourceKind, Statement};
use crate::plan::Topic;
use crate::settings::Settings;
use crate::world::{Applied, Query, World, is_shared};

/// How many bytes of answers a request may have before its next statement.
const ANSWERS_MAX: usize = 16 << 20;

/// State between the statements of a request.
#[derive(Default)]
pub struct Session {
    pub settings: Settings,
    pub variables: BTreeMap<String, String>,
}

/// The refusal of an ASSERT statement.
fn not_so(message: String) -> Refused {
    Refused::generic(41700, message)
}

fn entity(kind: &str, text: &str, rest: Value) -> Value {
    let mut all = json!({ "@type": kind, "statementText": format!("{text};"), "warnings": [] });
    if let (Value::Object(all), Value::Object(rest)) = (&mut all, rest) {
        all.extend(rest);
    }
    all
}

impl Server {
    /// Parses a text with the variables of its session.
    ///
    /// # Errors
    /// The first unexpected token.
    pub async fn parse(&self, text: &str, session: &Session) -> Result<Vec<Parsed>, Refused> {
        let parse = || language::statements(&language::substitute(text, &session.variables)?);
        let parsed = self.deeply(parse).await;
        parsed
            .map_err(|error| Refused::statement(error, text))?
            .map_err(|error| Refused::statement(error.to_string(), text))
    }

    /// Runs all statements of a text; returns a JSON array with their answers.
    ///
    /// # Errors
    /// That of the first statement that fails; earlier ones stay in effect.
    pub async fn run(&self, text: &str, session: &mut Session) -> Result<String, Refused> {
        // Values take many times the memory of their text.
        let mut answers = "[".to_owned();
        for one in self.parse(text, session).await? {
            if answers.len() > ANSWERS_MAX {
                let message = format!(
                    "The answers to the statements before this one have more than {ANSWERS_MAX} bytes: send it in another request"
                );
                return Err(Refused::statement(message, &one.text));
            }
            if let Some(answer) = self.statement(&one, session).await? {
                let comma = if answers.len() > 1 { "," } else { "" };
                answers += &format!("{comma}{answer}");
            }
        }
        Ok(answers + "]")
    }

    async fn statement(&self, one: &Parsed, session: &mut Session) -> Result<Option<Value>, Refused> {
        let text = &one.text;
        let refused = |failure: Failure| Refused::statement(failure.to_string(), text);
        Ok(match &one.statement {
            statement if is_shared(statement) => {
                let inferred = self.with_columns(one).await.map_err(refused)?;
                let one = inferred.as_ref().unwrap_or(one);
                Some(self.change(one, &session.settings).await.map_err(refused)?)
            }
            Statement::InsertValues {
                target,
                columns,
                values,
            } => {
                let evaluate = || {
                    let world = self.world();
                    let row = crate::insert::record(&world.catalog, target, columns, values, now_ms())?;
                    Ok((world.source(target)?.clone(), row))
                };
                let row = self.deeply(evaluate).await.and_then(|row| row);
                let (source, row) = row.map_err(|error| Refused::statement(error, text))?;
                self.insert(&source, row).await.map_err(refused)?;
                None
            }
            Statement::Set { property, value } => {
                session.settings.set(property, value);
                None
            }
            Statement::Unset(property) => {
                session.settings.unset(property);
                None
            }
            Statement::Define { variable, value } => {
                session.variables.insert(variable.clone(), value.clone());
                None
            }
            Statement::Undefine(variable) => {
                session.variables.remove(variable);
                None
            }
            Statement::List(list) => Some(self.list(list, text, session).await.map_err(refused)?),
            Statement::Describe { name, extended } => {
                let source = self.world().source(name).cloned();
                let source = source.map_err(|error| Refused::statement(error, text))?;
                let described = self.described(&source, *extended).await.map_err(refused)?;
                Some(entity(
                    "sourceDescription",
                    text,
                    json!({ "sourceDescription": described }),
                ))
            }
            Statement::DescribeStreams { extended } => Some(
                self.all_described(SourceKind::Stream, *extended, text)
                    .await
                    .map_err(refused)?,
            ),
            Statement::Explain(what) => {
                let told = self.explain(what, text, &session.settings).await;
                let told = told.map_err(|error| Refused::statement(error, text))?;
                Some(entity(
                    "queryDescription",
                    text,
                    json!({ "queryDescription": told }),
                ))
            }
            Statement::DescribeFunction(name) => Some(described_function(name, text)?),
            Statement::Select(_) | Statement::Print(_) => {
                return Err(Refused {
                    code: 40002,
                    message: "The following statement types should be issued to the websocket endpoint '/query': SELECT and PRINT"
                        .to_owned(),
                    statement: Some(format!("{text};")),
                });
            }
            Statement::AssertTopic { name, exists, .. } => {
                self.assert(&one.statement).await.map_err(not_so)?;
                Some(entity(
                    "assert_topic",
                    text,
                    json!({ "topicName": name, "exists": exists }),
                ))
            }
            Statement::AssertSchema {
                subject, id, exists, ..
            } => {
                self.assert(&one.statement).await.map_err(not_so)?;
                let found = json!({ "subject": subject, "id": id, "exists": exists });
                Some(entity("assert_schema", text, found))
            }
            Statement::Connector(_) => {
                return Err(Refused::statement(
                    "Connectors are managed by Kafka Connect, and not by SQL statements here",
                    text,
                ));
            }
            _ => return Err(Refused::statement("This statement is not supported", text)),
        })
    }

    /// Adds the columns from the schema registry to a CREATE without columns for its key or value.
    async fn with_columns(&self, one: &Parsed) -> Result<Option<Parsed>, Failure> {
        let Statement::Create(create) = &one.statement else {
            return Ok(None);
        };
        let property = |name: &str| {
            let found = create.properties.iter().find(|(known, _)| known == name);
            found.and_then(|(_, value)| match value {
                Expression::Text(text) => Some(text.as_str()),
                _ => None,
            })
        };
        let Some(topic) = property("KAFKA_TOPIC") else {
            return Ok(None);
        };
        let has_schema = |name: &str| {
            let format = property(name).or(property("FORMAT")).map(Kind::parse);
            matches!(format, Some(Ok(kind)) if kind.has_schema())
        };
        let constraint = match create.kind {
            SourceKind::Stream => Constraint::Key,
            SourceKind::Table => Constraint::PrimaryKey,
        };
        let has_columns = |constraint: &Constraint| {
            create
                .columns
                .iter()
                .any(|column| column.constraint == *constraint)
        };
        let mut found = Vec::new();
        if has_schema("KEY_FORMAT") && !has_columns(&constraint) {
            let mark = if constraint == Constraint::Key {
                "KEY"
            } else {
                "PRIMARY KEY"
            };
            let columns = self.schemas.lock().await.columns(topic, Side::Key).await?;
            found.extend(columns.iter().map(|column| format!("{column} {mark}")));
        }
        if has_schema("VALUE_FORMAT") && !has_columns(&Constraint::None) {
            let columns = self.schemas.lock().await.columns(topic, Side::Value).await?;
            found.extend(columns.iter().map(ToString::to_string));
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
    async fn change(&self, one: &Parsed, settings: &Settings) -> Result<Value, Failure> {
        let cluster = self.cluster().await?;
        let plan = || {
            let mut world = World::clone(&self.world());
            let tried = world.apply(&one.statement, &one.text, settings, 0)?;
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
        let (mut partitions, mut replicas) = (None, None);
        if let Some((sources, topology)) = &topology {
            layout::check(&cluster, topology).await?;
            let first = sources.first().and_then(|name| {
                let world = self.world();
                world.catalog.get(name).map(|source| source.topic.clone())
            });
            let first: Str = first.unwrap_or_default().into();
            // As in ksqlDB, the result is made like its first source.
            let first = Admin::new(cluster.clone()).topic(&first).await?.partitions;
            partitions = i32::try_from(first.len()).ok();
            let copies = first.values().next().map(|partition| partition.replicas.len());
            replicas = copies.and_then(|copies| i16::try_from(copies).ok());
        }
        if let Some(topic) = &tried.topic {
            self.prepare(topic, partitions, replicas).await?;
        }
        if let Some(source) = &created {
            self.schemas.lock().await.announce(source).await?;
        }
        let (offset, applied) = self.submit(&format!("{};", one.text), settings).await?;
        self.clean(&applied).await?;
        let status = json!({
            "status": "SUCCESS",
            "message": applied.message,
            "queryId": applied.started,
        });
        let answer = json!({
            "commandId": command_id(&one.statement),
            "commandStatus": status,
            "commandSequenceNumber": offset,
        });
        Ok(entity("currentStatus", &one.text, answer))
    }

    /// Creates the topic of a stream or table, if it does not exist.
    async fn prepare(
        &self,
        topic: &Topic,
        partitions: Option<i32>,
        replicas: Option<i16>,
    ) -> Result<(), Failure> {
        let admin = Admin::new(self.cluster().await?);
        let name: Str = topic.name.as_str().into();
        if let Some(known) = admin.topics().await?.get(&name) {
            let count = i32::try_from(known.partitions.len()).unwrap_or(i32::MAX);
            return match topic.partitions {
                Some(wanted) if wanted != count => Err(Failure::Said(format!(
                    "A Kafka topic with the name '{name}' already exists, with different partition/replica configuration than required. KSQL expects {wanted} partitions (topic has {count})"
                ))),
                _ => Ok(()),
            };
        }
        let Some(partitions) = topic.partitions.or(partitions) else {
            return Err(Failure::Said(format!(
                "Topic '{name}' does not exist. If you want to create a new topic for the stream/table please re-run the statement providing the required 'PARTITIONS' configuration in the WITH clause (and optionally 'REPLICAS'). For example: WITH (PARTITIONS=1)"
            )));
        };
        let mut configs = Vec::new();
        if topic.compacted {
            configs.push(("cleanup.policy".into(), "compact".into()));
        }
        if let Some(retention) = topic.retention_ms {
            configs.push(("retention.ms".into(), retention.to_string().into()));
        }
        let topic = NewTopic {
            name,
            partitions: Some(partitions),
            replication_factor: topic.replicas.or(replicas),
            configs,
            ..Default::default()
        };
        layout::create(&admin, topic).await
    }

    /// Deletes topics that are no longer needed.
    async fn clean(&self, applied: &Applied) -> Result<(), Failure> {
        let admin = Admin::new(self.cluster().await?);
        let mut gone: Vec<Str> = applied
            .delete_topic
            .iter()
            .map(|name| name.as_str().into())
            .collect();
        if !applied.terminated.is_empty() {
            let world = self.world();
            let internal = |name: &&Str| {
                let ids = world.queries.keys().chain(&applied.terminated);
                owner_of(name.as_str(), ids).is_some_and(|id| applied.terminated.contains(id))
            };
            gone.extend(admin.topics().await?.keys().filter(internal).cloned());
            for id in &applied.terminated {
                // If another node is still ending the query, the group remains, and its offsets expire.
                if let Err(error) = admin.delete_group(&group_of(id)).await {
                    tracing::debug!("{error}");
                }
            }
        }
        if !gone.is_empty() {
            for (_, deleted) in admin.delete_topics(&gone).await? {
                if let Err(error) = deleted {
                    tracing::warn!("{error}");
                }
            }
        }
        Ok(())
    }

    async fn list(&self, list: &List, text: &str, session: &Session) -> Result<Value, Failure> {
        let sources = |kind: SourceKind| {
            let world = self.world();
            let sources = world
                .catalog
                .sources
                .values()
                .filter(|source| source.kind == kind);
            sources.map(listed).collect::<Vec<_>>()
        };
        Ok(match list {
            List::Streams { extended: true } => self.all_described(SourceKind::Stream, true, text).await?,
            List::Tables { extended: true } => self.all_described(SourceKind::Table, true, text).await?,
            List::Queries { extended: true } => {
                let all: Vec<_> = self
                    .world()
                    .queries
                    .values()
                    .map(|query| self.explain_running(query))
                    .collect();
                entity("query_descriptions", text, json!({ "queryDescriptions": all }))
            }
            List::Streams { .. } => {
                entity("streams", text, json!({ "streams": sources(SourceKind::Stream) }))
            }
            List::Tables { .. } => entity("tables", text, json!({ "tables": sources(SourceKind::Table) })),
            List::Queries { .. } => {
                let queries: Vec<_> = self
                    .world()
                    .queries
                    .values()
                    .map(|query| self.listed_query(query))
                    .collect();
                entity("queries", text, json!({ "queries": queries }))
            }
            List::Topics { all, .. } => {
                let topics = Admin::new(self.cluster().await?).topics().await?;
                let shown = topics.iter().filter(|(name, _)| *all || !name.starts_with("_"));
                let topics: Vec<_> = shown
                    .map(|(name, topic)| {
                        let replicas = topic
                            .partitions
                            .values()
                            .map(|partition| partition.replicas.len());
                        json!({ "name": name.as_str(), "replicaInfo": replicas.collect::<Vec<_>>() })
                    })
                    .collect();
                entity("kafka_topics", text, json!({ "topics": topics }))
            }
            List::Functions => {
                let scalars = function::scalars().keys().map(|name| (name, "SCALAR"));
                let aggregates = function::aggregate::aggregates()
                    .keys()
                    .map(|name| (name, "AGGREGATE"));
                let tables = function::table::table_functions()
                    .keys()
                    .map(|name| (name, "TABLE"));
                let mut all: Vec<_> = scalars.chain(aggregates).chain(tables).collect();
                all.sort_unstable();
                let all = all
                    .into_iter()
                    .map(|(name, kind)| json!({ "name": name, "type": kind }));
                entity(
                    "function_names",
                    text,
                    json!({ "functions": all.collect::<Vec<_>>() }),
                )
            }
            List::Types => {
                let world = self.world();
                let types = world.catalog.types.iter();
                let types: BTreeMap<_, _> = types.map(|(name, ty)| (name.clone(), schema(ty))).collect();
                entity("type_list", text, json!({ "types": types }))
            }
            List::Variables => {
                let variables = session.variables.iter();
                let variables: Vec<_> = variables
                    .map(|(name, value)| json!({ "name": name, "value": value }))
                    .collect();
                entity("variables", text, json!({ "variables": variables }))
            }
            List::Properties => {
                let properties: Vec<_> = session
                    .settings
                    .iter()
                    .map(|(name, value)| json!({ "name": name, "scope": "KSQL", "value": value }))
                    .collect();
                let empty: [&str; 0] = [];
                entity(
                    "properties",
                    text,
                    json!({ "properties": properties, "overwrittenProperties": empty, "defaultProperties": empty }),
                )
            }
        })
    }

    fn listed_query(&self, query: &Query) -> Value {
        let (state, _) = self.health(query);
        json!({
            "id": query.id,
            "queryString": query.statement,
            "sinks": [query.into],
            "sinkKafkaTopics": [query.sink.topic],
            "queryType": "PERSISTENT",
            "state": state,
            "statusCount": { state: 1 },
        })
    }

    async fn all_described(&self, kind: SourceKind, extended: bool, text: &str) -> Result<Value, Failure> {
        let world = self.world();
        let (mut all, mut warnings) = (Vec::new(), Vec::new());
        for source in world
            .catalog
            .sources
            .values()
            .filter(|source| source.kind == kind)
        {
            match self.described(source, extended).await {
                Err(Failure::Client(error @ klamm_client::Error::NoTopic { .. })) => {
                    warnings.push(json!({ "message": format!("{}: {error}", source.name) }));
                }
                described => all.push(described?),
            }
        }
        Ok(entity(
            "source_descriptions",
            text,
            json!({ "sourceDescriptions": all, "warnings": warnings }),
        ))
    }

    async fn described(&self, source: &Source, extended: bool) -> Result<Value, Failure> {
        let topic = Admin::new(self.cluster().await?)
            .topic(&source.topic.as_str().into())
            .await?;
        let replicas = topic
            .partitions
            .get(&0)
            .map_or(0, |partition| partition.replicas.len());
        let world = self.world();
        let catalog = &world.catalog;
        let queries = |ids: Option<&std::collections::BTreeSet<String>>| {
            let ids = ids.into_iter().flatten().filter_map(|id| world.queries.get(id));
            ids.map(|query| self.listed_query(query)).collect::<Vec<_>>()
        };
        Ok(json!({
            "name": source.name,
            "type": source.kind.name().to_uppercase(),
            "windowType": source.window.map(crate::catalog::WindowKind::name),
            "key": "",
            "timestamp": source.timestamp.as_ref().map_or("", |timestamp| timestamp.name.as_str()),
            "fields": fields(&source.key, &source.value),
            "readQueries": queries(catalog.readers.get(&source.name)),
            "writeQueries": queries(catalog.writers.get(&source.name)),
            "statistics": "",
            "errorStats": "",
            "extended": extended,
            "keyFormat": source.key_format.kind.name(),
            "valueFormat": source.value_format.kind.name(),
            "topic": source.topic,
            "partitions": topic.partitions.len(),
            "replication": replicas,
            "statement": source.statement,
            "queryOffsetSummaries": [],
            "sourceConstraints": [],
        }))
    }
}

fn listed(source: &Source) -> Value {
    json!({
        "type": source.kind.name().to_uppercase(),
        "name": source.name,
        "topic": source.topic,
        "keyFormat": source.key_format.kind.name(),
        "valueFormat": source.value_format.kind.name(),
        "isWindowed": source.window.is_some(),
    })
}

fn described_function(name: &str, text: &str) -> Result<Value, Refused> {
    let upper = name.to_uppercase();
    let upper = upper.as_str();
    let (about, kind, forms): (_, _, Vec<&Signature>) = if let Some(function) = function::scalars().get(upper)
    {
        let forms = function.forms.iter().map(|form| &form.signature);
        (function.about, "SCALAR", forms.collect())
    } else if let Some(function) = function::aggregate::aggregates().get(upper) {
        let forms = function.forms.iter().map(|form| &form.signature);
        (function.about, "AGGREGATE", forms.collect())
    } else if let Some(function) = function::table::table_functions().get(upper) {
        let forms = function.forms.iter().map(|form| &form.signature);
        (function.about, "TABLE", forms.collect())
    } else {
        let message = format!("Can't find any functions with the name '{name}'");
        return Err(Refused::statement(message, text));
    };
    let forms = forms.into_iter().map(|form| {
        let parameters = form.parameters.iter().enumerate().map(|(at, shape)| {
            let repeats = form.variadic && at + 1 == form.parameters.len();
            json!({ "name": "", "type": shape.to_string(), "description": "", "isVariadic": repeats })
        });
        json!({
            "arguments": parameters.collect::<Vec<_>>(),
            "returnType": form.returns.to_string(),
            "description": "",
        })
    });
    let told = json!({
        "name": upper, "description": about, "author": "", "version": "", "path": "internal",
        "functions": forms.collect::<Vec<_>>(), "type": kind,
    });
    Ok(entity("describe_function", text, told))
}
