//! Runs the statements of a request in order, with ksqlDB's responses.

use std::time::Duration;

use klamm_client::{Admin, is_internal_topic};
use klamm_protocol::CollectMap;
use klamm_support::clock::unix_ms;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::connect::ConnectSession;
use super::consumers;
use super::entities::{RestError, entity, schema, source_fields};
use super::error::ServerError;
use super::names::group_id;
use super::node::Server;
use crate::catalog::DataSource;
use crate::expression::EvalContext;
use crate::function::{self, Signature};
use crate::guards;
use crate::language::{self, ListTarget, ParsedStatement, SourceKind, Statement, Variables};
use crate::metastore::{PersistentQuery, changes_metastore};
use crate::settings::{Settings, check_property};

/// The maximum size of the responses that a request may accumulate before its next statement runs.
const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// How long DESCRIBE EXTENDED waits for the offsets of a query.
const OFFSETS_WAIT: Duration = Duration::from_secs(2);

/// State between the statements of a request.
#[derive(Default)]
pub(crate) struct Session {
    pub settings: Settings,
    pub variables: Variables,
    /// Warnings to add to the next response. SET cannot have its own response, because ksqlDB has none and clients
    /// count the responses.
    pub warnings: Vec<String>,
    /// Whether `/query-stream` sends tombstones, which `klamm sql` requests.
    pub wants_tombstones: bool,
    /// Whether `/query-stream` ends with a warning if records could not be read, which `klamm sql` requests.
    pub wants_warnings: bool,
    pub connect: ConnectSession,
}

impl Session {
    /// Runs a statement that changes the session. Returns `false` for any other statement.
    ///
    /// # Errors
    /// Fails for an unknown or unsupported property.
    pub(crate) fn apply(&mut self, parsed: &ParsedStatement) -> Result<bool, RestError> {
        let checked = |name, value| {
            check_property(name, value).map_err(|error| RestError::statement(error, &parsed.text))
        };
        match &parsed.statement {
            Statement::Set { property, value } => {
                self.warnings.extend(checked(property, Some(value))?);
                self.settings.set(property, value);
            }
            Statement::Unset(property) => {
                checked(property, None)?;
                self.settings.unset(property);
            }
            Statement::Define { variable, value } => self.variables.define(variable, value),
            Statement::Undefine(variable) => self.variables.undefine(variable),
            _ => return Ok(false),
        }
        Ok(true)
    }
}

/// The refusal of an ASSERT statement.
fn assertion_error(message: String) -> RestError {
    RestError::generic(41700, message)
}

impl Server {
    /// Parses a text with the variables of its session.
    ///
    /// # Errors
    /// The first unexpected token, or wrong pattern.
    pub(crate) async fn parse(
        &self,
        text: &str,
        session: &Session,
    ) -> Result<Vec<ParsedStatement>, RestError> {
        let parse = || {
            let parsed = session.variables.substitute(text);
            let parsed = parsed.and_then(|text| language::statements(&text));
            let parsed = parsed.map_err(|mut error| {
                if language::has_connector_settings(text) {
                    error.statement.clear();
                }
                RestError::statement(error.to_string(), text)
            })?;
            let context = EvalContext::new(0);
            for one in &parsed {
                guards::check_expressions(&one.statement, &context)
                    .map_err(|error| RestError::statement(error, &one.text))?;
            }
            Ok::<_, RestError>(parsed)
        };
        let parsed = self.run_planner(parse).await;
        let parsed = parsed.map_err(|error| RestError::statement(error, text))??;
        let provide = async {
            self.await_replay().await?;
            self.ensure_log_stream(&parsed).await
        };
        let provided = provide.await;
        provided.map_err(|failure| RestError::statement(failure.to_string(), text))?;
        Ok(parsed)
    }

    /// Runs all statements of a text; returns a JSON array with their responses.
    ///
    /// # Errors
    /// That of the first statement that fails; earlier ones stay in effect.
    pub(crate) async fn run(&self, text: &str, session: &mut Session) -> Result<String, RestError> {
        // Build the response as text, because JSON values take many times the memory of their text.
        let mut responses = "[".to_owned();
        for parsed in self.parse(text, session).await? {
            if responses.len() > RESPONSE_BYTES_MAX {
                let message = format!(
                    "The responses to the statements before this one have more than {RESPONSE_BYTES_MAX} bytes: send it in another request"
                );
                return Err(RestError::statement(message, &parsed.text));
            }
            if !session.apply(&parsed)?
                && let Some(mut response) = self.statement(&parsed, session).await?
            {
                if let Some(warnings) = response["warnings"].as_array_mut() {
                    warnings.extend(
                        session
                            .warnings
                            .drain(..)
                            .map(|message| json!({ "message": message })),
                    );
                }
                let comma = if responses.len() > 1 { "," } else { "" };
                responses += &format!("{comma}{response}");
            }
        }
        Ok(responses + "]")
    }

    async fn statement(
        &self,
        parsed: &ParsedStatement,
        session: &Session,
    ) -> Result<Option<Value>, RestError> {
        let text = &parsed.text;
        let refused = |failure: ServerError| RestError::statement(failure.to_string(), text);
        Ok(match &parsed.statement {
            statement if changes_metastore(statement) => {
                let inferred = self
                    .with_columns(parsed, &session.settings)
                    .await
                    .map_err(refused)?;
                let parsed = inferred.as_ref().unwrap_or(parsed);
                Some(self.run_ddl(parsed, &session.settings).await.map_err(refused)?)
            }
            Statement::InsertValues {
                target,
                columns,
                values,
            } => {
                let evaluate = || {
                    let metastore = self.metastore();
                    let row = crate::insert::record_from_values(
                        &metastore.catalog,
                        target,
                        columns,
                        values,
                        unix_ms(),
                    )?;
                    Ok((metastore.source(target)?.clone(), row))
                };
                let row = self.run_planner(evaluate).await.and_then(|row| row);
                if row.is_err() {
                    // In a standby, no stream is known.
                    self.check_writable().await.map_err(refused)?;
                }
                let (source, row) = row.map_err(|error| RestError::statement(error, text))?;
                self.insert(&source, row).await.map_err(refused)?;
                None
            }
            statement @ Statement::Delete { table, filter } => {
                self.delete(statement, table, filter.as_ref())
                    .await
                    .map_err(refused)?;
                None
            }
            Statement::List(list) => Some(self.list(list, text, session).await.map_err(refused)?),
            Statement::Describe { name, extended } => {
                let source = self.metastore().source(name).cloned();
                let source = source.map_err(|error| RestError::statement(error, text))?;
                let described = self.describe_source(&source, *extended).await.map_err(refused)?;
                let warnings = self.error_warnings(|query| query.into == *name);
                Some(entity(
                    "sourceDescription",
                    text,
                    json!({ "sourceDescription": described, "warnings": warnings }),
                ))
            }
            Statement::DescribeStreams { extended } => Some(
                self.describe_all(SourceKind::Stream, *extended, text)
                    .await
                    .map_err(refused)?,
            ),
            Statement::Explain(what) => {
                let details = self.explain(what, text, &session.settings).await;
                let details = details.map_err(|error| RestError::statement(error, text))?;
                let (metastore, _) = self.full_metastore();
                let warning = details["id"].as_str().and_then(|id| metastore.loop_warning(id));
                let warnings = Vec::from_iter(warning.map(|message| json!({ "message": message })));
                Some(entity(
                    "queryDescription",
                    text,
                    json!({ "queryDescription": details, "warnings": warnings }),
                ))
            }
            Statement::DescribeFunction(name) => Some(describe_function(name, text)?),
            Statement::Select(_) | Statement::Print(_) => {
                return Err(RestError {
                    code: 40002,
                    message: "The following statement types should be issued to the websocket endpoint '/query': SELECT and PRINT"
                        .to_owned(),
                    statement: Some(format!("{text};")),
                });
            }
            Statement::AssertTopic { name, exists, .. } => {
                self.assert(&parsed.statement).await.map_err(assertion_error)?;
                Some(entity(
                    "assert_topic",
                    text,
                    json!({ "topicName": name, "exists": exists }),
                ))
            }
            Statement::AssertSchema {
                subject, id, exists, ..
            } => {
                self.assert(&parsed.statement).await.map_err(assertion_error)?;
                let found = json!({ "subject": subject, "id": id, "exists": exists });
                Some(entity("assert_schema", text, found))
            }
            Statement::Connector(what) => Some(self.connector(what, text, &session.connect).await?),
            _ => return Err(RestError::statement("This statement is not supported", text)),
        })
    }

    async fn list(&self, list: &ListTarget, text: &str, session: &Session) -> Result<Value, ServerError> {
        let sources = |kind: SourceKind| {
            let metastore = self.metastore();
            let sources = metastore
                .catalog
                .sources
                .values()
                .filter(|source| source.kind == kind);
            sources.map(source_summary).collect::<Vec<_>>()
        };
        Ok(match list {
            ListTarget::Streams { extended: true } => {
                self.describe_all(SourceKind::Stream, true, text).await?
            }
            ListTarget::Tables { extended: true } => self.describe_all(SourceKind::Table, true, text).await?,
            ListTarget::Queries { extended: true } => {
                let all: Vec<_> = self
                    .metastore()
                    .queries
                    .values()
                    .map(|query| self.explain_running(query))
                    .collect();
                entity("query_descriptions", text, json!({ "queryDescriptions": all }))
            }
            ListTarget::Streams { .. } => {
                entity("streams", text, json!({ "streams": sources(SourceKind::Stream) }))
            }
            ListTarget::Tables { .. } => {
                entity("tables", text, json!({ "tables": sources(SourceKind::Table) }))
            }
            ListTarget::Queries { .. } => {
                let queries: Vec<_> = self
                    .metastore()
                    .queries
                    .values()
                    .map(|query| self.listed_query(query))
                    .collect();
                let mut warnings = self.error_warnings(|_| true);
                let waits = self.push_query_waits().into_iter();
                warnings.extend(waits.map(|message| json!({ "message": message })));
                entity(
                    "queries",
                    text,
                    json!({ "queries": queries, "warnings": warnings }),
                )
            }
            ListTarget::Topics { all, extended } => {
                let admin = Admin::new(self.cluster().await?);
                let topics = admin.topics().await?;
                let read = match extended {
                    true => Some(Box::pin(consumers::by_topic(&admin)).await?),
                    false => None,
                };
                let shown = topics.iter().filter(|(name, _)| *all || !is_internal_topic(name));
                let topics: Vec<_> = shown
                    .map(|(name, topic)| {
                        let replicas = topic
                            .partitions
                            .values()
                            .map(|partition| partition.replicas.len());
                        let mut topic =
                            json!({ "name": name.as_str(), "replicaInfo": replicas.collect::<Vec<_>>() });
                        if let Some(read) = &read {
                            let (partitions, groups) = read.get(name).copied().unwrap_or_default();
                            topic["consumerCount"] = partitions.into();
                            topic["consumerGroupCount"] = groups.into();
                        }
                        topic
                    })
                    .collect();
                let kind = if *extended {
                    "kafka_topics_extended"
                } else {
                    "kafka_topics"
                };
                entity(kind, text, json!({ "topics": topics }))
            }
            ListTarget::Functions => {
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
            ListTarget::Types => {
                let metastore = self.metastore();
                let types = metastore.catalog.types.iter();
                let types = types.map(|(name, ty)| (name.clone(), schema(ty))).collect_map();
                entity("type_list", text, json!({ "types": types }))
            }
            ListTarget::Variables => {
                let variables = session.variables.iter();
                let variables: Vec<_> = variables
                    .map(|(name, value)| json!({ "name": name, "value": value }))
                    .collect();
                entity("variables", text, json!({ "variables": variables }))
            }
            ListTarget::Properties => {
                let properties: Vec<_> = session
                    .settings
                    .iter()
                    .map(|(name, value)| json!({ "name": name, "scope": "KSQL", "value": value }))
                    .collect();
                let names = Vec::from_iter(session.settings.iter().map(|(name, _)| name));
                entity(
                    "properties",
                    text,
                    json!({ "properties": properties, "overwrittenProperties": names, "defaultProperties": [] }),
                )
            }
        })
    }

    /// A warning for each of these queries that could not use some records on this node.
    fn error_warnings(&self, is_wanted: impl Fn(&PersistentQuery) -> bool) -> Vec<Value> {
        let metastore = self.metastore();
        let queries = metastore.queries.values().filter(|query| is_wanted(query));
        let warnings = queries.filter_map(|query| {
            let (id, (_, health)) = (&query.id, self.health(query));
            let counts = health.counts.faults.counts();
            let counts =
                Vec::from_iter(counts.map(|(reason, count)| format!("{reason}: {count}"))).join(", ");
            let message = format!("{id} could not use some records ({counts}). EXPLAIN {id}; tells why.");
            (!counts.is_empty()).then(|| json!({ "message": message }))
        });
        warnings.collect()
    }

    fn listed_query(&self, query: &PersistentQuery) -> Value {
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

    async fn describe_all(&self, kind: SourceKind, extended: bool, text: &str) -> Result<Value, ServerError> {
        let metastore = self.metastore();
        let (mut all, mut warnings) = (Vec::new(), Vec::new());
        for source in metastore
            .catalog
            .sources
            .values()
            .filter(|source| source.kind == kind)
        {
            match self.describe_source(source, extended).await {
                Err(ServerError::Client(error @ klamm_client::Error::NoTopic { .. })) => {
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

    /// The description of a stream or table.
    pub(crate) async fn describe_source(
        &self,
        source: &DataSource,
        extended: bool,
    ) -> Result<Value, ServerError> {
        let admin = Admin::new(self.cluster().await?);
        let topic = admin.topic(&source.topic.as_str().into()).await?;
        let replicas = topic
            .partitions
            .get(&0)
            .map_or(0, |partition| partition.replicas.len());
        let metastore = self.metastore();
        let catalog = &metastore.catalog;
        let mut offsets = Vec::new();
        for id in catalog
            .writers
            .get(&source.name)
            .filter(|_| extended)
            .into_iter()
            .flatten()
        {
            // A user may lack the right to the group, and a broker may be down. The rest of the description is still of use.
            let group = group_id(id);
            let summary = timeout(OFFSETS_WAIT, Box::pin(consumers::offset_summary(&admin, &group))).await;
            offsets.extend(summary.ok().and_then(Result::ok));
        }
        let queries = |ids: Option<&std::collections::BTreeSet<String>>| {
            let ids = ids
                .into_iter()
                .flatten()
                .filter_map(|id| metastore.queries.get(id));
            ids.map(|query| self.listed_query(query)).collect::<Vec<_>>()
        };
        Ok(json!({
            "name": source.name,
            "type": source.kind.name().to_uppercase(),
            "windowType": source.window.map(crate::catalog::WindowKind::name),
            "key": "",
            "timestamp": source.timestamp.as_ref().map_or("", |timestamp| timestamp.name.as_str()),
            "fields": source_fields(source),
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
            "queryOffsetSummaries": offsets,
            "sourceConstraints": [],
            // ksqlDB's CLI cannot parse a description without these fields.
            "clusterStatistics": [],
            "clusterErrorStats": [],
        }))
    }
}

fn source_summary(source: &DataSource) -> Value {
    json!({
        "type": source.kind.name().to_uppercase(),
        "name": source.name,
        "topic": source.topic,
        "keyFormat": source.key_format.kind.name(),
        "valueFormat": source.value_format.kind.name(),
        "isWindowed": source.window.is_some(),
    })
}

fn describe_function(name: &str, text: &str) -> Result<Value, RestError> {
    let upper = name.to_uppercase();
    let upper = upper.as_str();
    let (description, kind, overloads): (_, _, Vec<&Signature>) =
        if let Some(function) = function::scalars().get(upper) {
            let overloads = function.overloads.iter().map(|form| &form.signature);
            (function.description, "SCALAR", overloads.collect())
        } else if let Some(function) = function::aggregate::aggregates().get(upper) {
            let overloads = function.overloads.iter().map(|form| &form.signature);
            (function.description, "AGGREGATE", overloads.collect())
        } else if let Some(function) = function::table::table_functions().get(upper) {
            let overloads = function.overloads.iter().map(|form| &form.signature);
            (function.description, "TABLE", overloads.collect())
        } else {
            let message = format!("Can't find any functions with the name '{name}'");
            return Err(RestError::statement(message, text));
        };
    let overloads = overloads.into_iter().map(|form| {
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
    let details = json!({
        "name": upper, "description": description, "author": "", "version": "", "path": "internal",
        "functions": overloads.collect::<Vec<_>>(), "type": kind,
    });
    Ok(entity("describe_function", text, details))
}
