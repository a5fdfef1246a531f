//! Plans CREATE, ALTER and INSERT INTO.

use std::collections::BTreeSet;

use super::clause::QueryTarget;
use super::node::{QueryPlan, Sink};
use super::projection::check_width;
use super::properties::WithProperties;
use super::query::plan;
use super::relation::{PSEUDO_COLUMNS, source_scope};
use crate::catalog::{Catalog, DataSource, HeaderColumn, TimestampColumn};
use crate::expression::resolve_type;
use crate::format::protobuf::NullRepresentation;
use crate::format::{self, Column, Format, FormatKind, RecordSide};
use crate::language::{Constraint, CreateAsSelect, CreateSource, Query, SourceKind, TypeName};
use crate::settings::Settings;
use crate::types::Type;

/// A topic that must exist, or is created with these settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TopicSpec {
    pub name: String,
    pub partitions: Option<i32>,
    pub replicas: Option<i16>,
    pub retention_ms: Option<i64>,
    /// The RETENTION of its windows.
    pub windows_ms: Option<i64>,
    /// Its `cleanup.policy`.
    pub policy: &'static str,
}

impl TopicSpec {
    /// Whether records are deleted when they are old.
    pub(crate) fn expires(&self) -> bool {
        self.policy != "compact"
    }

    /// Returns the topic's `retention.ms`, given the retention of the query's source. -1 means unlimited, and `None`
    /// leaves the choice to the broker.
    pub(crate) fn retention_with(&self, source_ms: Option<i64>) -> Option<i64> {
        let retentions_ms = self.retention_ms.or(source_ms).into_iter().chain(self.windows_ms);
        retentions_ms
            .max_by_key(|ms| ms.cast_unsigned())
            .filter(|_| self.expires())
    }
}

fn topic_spec(
    properties: &WithProperties,
    source: &DataSource,
    windows_ms: Option<i64>,
) -> Result<TopicSpec, String> {
    Ok(TopicSpec {
        name: source.topic.clone(),
        partitions: properties.partitions()?,
        replicas: properties.replicas()?,
        retention_ms: properties.retention_ms()?,
        windows_ms,
        policy: match (source.kind, source.window) {
            (SourceKind::Stream, _) => "delete",
            (SourceKind::Table, None) => "compact",
            (SourceKind::Table, Some(_)) => "compact,delete",
        },
    })
}

fn kind_name(kind: SourceKind) -> &'static str {
    if kind == SourceKind::Stream {
        "Stream"
    } else {
        "Table"
    }
}

/// Checks that a name is available. Returns `false` if it is taken and the statement has IF NOT EXISTS.
fn name_is_free(
    catalog: &Catalog,
    name: &str,
    kind: SourceKind,
    (or_replace, if_not_exists): (bool, bool),
    read_only: bool,
) -> Result<bool, String> {
    let cannot = |why: &str| format!("Cannot add {} '{name}': {why}", kind.name());
    let known = catalog.get(name);
    if or_replace && (read_only || known.is_some_and(|known| known.read_only)) {
        return Err(cannot(&format!(
            "CREATE OR REPLACE is not supported on source {}s.",
            kind.name()
        )));
    }
    match known {
        None => Ok(true),
        Some(_) if if_not_exists => Ok(false),
        Some(known) if !or_replace => Err(cannot(&format!(
            "A {} with the same name already exists",
            known.kind.name()
        ))),
        Some(known) if known.kind != kind => Err(cannot(&format!(
            "A {} with the same name already exists",
            known.kind.name()
        ))),
        Some(_) => Ok(true),
    }
}

/// The stream or table of a CREATE with columns; `None` if it exists already.
///
/// # Errors
/// With ksqlDB's messages.
pub(crate) fn create_source(
    catalog: &Catalog,
    settings: &Settings,
    create: &CreateSource,
    statement: &str,
) -> Result<Option<(DataSource, TopicSpec)>, String> {
    let CreateSource {
        kind,
        name,
        read_only,
        ..
    } = create;
    let flags = (create.or_replace, create.if_not_exists);
    let properties = WithProperties::new(&create.properties)?;
    let topic_name = properties.topic();
    let (key_kind, value_kind) = formats(&properties, settings)?;
    let window = properties.window()?;
    let mut value_format = Format::new(value_kind);
    // Without a registry, the columns are the schema of other producers' messages too, and those omit a zero.
    if value_kind == FormatKind::Protobuf {
        value_format.nulls = default_nulls(settings);
    }
    let mut source = DataSource {
        name: name.clone(),
        kind: *kind,
        topic: topic_name.ok_or("Missing required property \"KAFKA_TOPIC\" which has no default value.")?,
        key: Vec::new(),
        value: Vec::new(),
        headers: Vec::new(),
        key_format: properties.complete(Format::new(key_kind), "KEY")?,
        value_format: properties.complete(value_format, "VALUE")?,
        window,
        windows_ms: None,
        timestamp: properties.timestamp(),
        read_only: *read_only,
        statement: statement.to_owned(),
        query: None,
    };
    add_columns(catalog, create, &mut source)?;
    if !name_is_free(catalog, name, *kind, flags, *read_only)? {
        return Ok(None);
    }
    if source.key.is_empty() && window.is_some() {
        return Err("Windowed sources require a key column.".to_owned());
    }
    source.value_format.unwrapped = properties.unwrapped(value_kind, source.value.len(), settings)?;
    check(&source)?;
    let topic = topic_spec(&properties, &source, None)?;
    Ok(Some((source, topic)))
}

/// The formats of key and value in a CREATE with columns.
///
/// # Errors
/// With ksqlDB's messages.
pub(crate) fn formats(
    properties: &WithProperties,
    settings: &Settings,
) -> Result<(FormatKind, FormatKind), String> {
    let (key, value) = properties.formats()?;
    let standard = |name: &str| {
        let given = settings.get(&format!("ksql.persistence.default.format.{name}"));
        given.map(FormatKind::parse).transpose()
    };
    let missing = "Statement is missing the 'VALUE_FORMAT' property from the WITH clause. Either provide one or set a default via the 'ksql.persistence.default.format.value' config.";
    let value = value.or(standard("value")?).ok_or(missing)?;
    Ok((key.or(standard("key")?).unwrap_or(FormatKind::Kafka), value))
}

fn add_columns(catalog: &Catalog, create: &CreateSource, source: &mut DataSource) -> Result<(), String> {
    if create.columns.is_empty() {
        return Err(
            "No columns supplied. The format has no schema of its own: name the columns in the statement."
                .to_owned(),
        );
    }
    let mut names = BTreeSet::new();
    for column in &create.columns {
        let name = &column.name;
        let index = format!("Line: {}, Col: {}", column.at.line, column.at.column);
        if PSEUDO_COLUMNS.contains(&name.as_str()) {
            return Err(format!(
                "'{name}' is a reserved column name. You cannot use it as a name for a column."
            ));
        }
        if !names.insert(name) {
            return Err(format!("Duplicate column names: `{name}`"));
        }
        let ty = resolve_type(&column.ty, &catalog.types)?;
        let own = Column::new(name, ty.clone());
        match (&column.constraint, create.kind) {
            (Constraint::None, _) => source.value.push(own),
            (Constraint::Key, SourceKind::Stream) | (Constraint::PrimaryKey, SourceKind::Table) => {
                source.key.push(own);
            }
            (Constraint::Key, _) => {
                return Err(format!(
                    "{index}: Column `{name}` is a 'KEY' column: please use 'PRIMARY KEY' for tables."
                ));
            }
            (Constraint::PrimaryKey, _) => {
                return Err(format!(
                    "{index}: Column `{name}` is a 'PRIMARY KEY' column: please use 'KEY' for streams."
                ));
            }
            (Constraint::Headers, _) => {
                let all = "ARRAY<STRUCT<`KEY` STRING, `VALUE` BYTES>>";
                if ty.to_string() != all {
                    return Err(format!(
                        "Invalid type for HEADERS column: expected {all}, got {ty}"
                    ));
                }
                if !source.headers.is_empty() {
                    return Err("Schema already contains a HEADERS column.".to_owned());
                }
                source.headers.push(HeaderColumn {
                    name: name.clone(),
                    key: None,
                });
            }
            (Constraint::Header(key), _) => {
                if ty != Type::Bytes {
                    return Err(format!(
                        "Invalid type for HEADER('{key}') column: expected BYTES, got {ty}"
                    ));
                }
                if source
                    .headers
                    .iter()
                    .any(|known| known.key.as_ref().is_none_or(|known| known == key))
                {
                    return Err(format!("Schema already contains a HEADER('{key}') column."));
                }
                source.headers.push(HeaderColumn {
                    name: name.clone(),
                    key: Some(key.clone()),
                });
            }
        }
    }
    if create.kind == SourceKind::Table && source.key.is_empty() {
        return Err("Tables require a PRIMARY KEY. Please define the PRIMARY KEY.".to_owned());
    }
    Ok(())
}

fn check(source: &DataSource) -> Result<(), String> {
    check_width(source.key.len() + source.value.len())?;
    for column in &source.key {
        if column.ty.has_map() {
            return Err(format!(
                "Map keys, including types that contain maps, are not supported as they may lead to unexpected behavior due to inconsistent serialization. Key column name: `{}`. Column type: {}. See https://github.com/confluentinc/ksql/issues/6621 for more.",
                column.name, column.ty
            ));
        }
    }
    format::check(&source.key_format, &source.key, RecordSide::Key)?;
    format::check(&source.value_format, &source.value, RecordSide::Value)?;
    if let Some(timestamp) = &source.timestamp {
        check_timestamp(timestamp, source)?;
    }
    Ok(())
}

fn check_timestamp(timestamp: &TimestampColumn, source: &DataSource) -> Result<(), String> {
    let name = &timestamp.name;
    let column = source
        .value
        .iter()
        .chain(&source.key)
        .find(|column| column.name == *name);
    let column = column.ok_or_else(|| {
        format!("The TIMESTAMP column set in the WITH clause does not exist in the schema: '{name}'")
    })?;
    match (&column.ty, &timestamp.pattern) {
        (Type::String, Some(pattern)) => klamm_formats::time::Pattern::new(pattern)?.check_calendar(),
        (Type::BigInt | Type::Timestamp, None) => Ok(()),
        (Type::BigInt | Type::Timestamp, Some(_)) => Err(format!(
            "A TIMESTAMP_FORMAT is only for a column of type STRING, and `{name}` is {}",
            column.ty
        )),
        _ => Err(format!(
            "Timestamp column, `{name}`, should be LONG(INT64), TIMESTAMP, or a String with a timestamp_format specified"
        )),
    }
}

/// The stream or table that a query writes to, and how its rows are written.
#[derive(Clone, Debug)]
pub(crate) struct CreateAsPlan {
    pub source: DataSource,
    pub sink: Sink,
    pub plan: QueryPlan,
    pub topic: TopicSpec,
}

/// The stream or table of a CREATE ... AS SELECT; `None` if it exists already.
///
/// # Errors
/// With ksqlDB's messages.
pub(crate) fn create_as(
    catalog: &Catalog,
    settings: &Settings,
    create: &CreateAsSelect,
    statement: &str,
) -> Result<Option<CreateAsPlan>, String> {
    let CreateAsSelect { kind, name, .. } = create;
    let flags = (create.or_replace, create.if_not_exists);
    let properties = WithProperties::new(&create.properties)?;
    if !name_is_free(catalog, name, *kind, flags, false)? {
        return Ok(None);
    }
    let plan = plan(catalog, settings, &create.query, QueryTarget::Into(name))?;
    let windowed_table = |source: &DataSource| {
        source.kind == SourceKind::Table && source.window.is_some() && plan.sources.len() == 1
    };
    if plan
        .sources
        .iter()
        .filter_map(|name| catalog.get(name))
        .any(windowed_table)
    {
        return Err("KSQL does not support persistent queries on windowed tables.".to_owned());
    }
    if plan.kind != *kind {
        let (found, expected_kind) = (
            kind_name(plan.kind).to_uppercase(),
            plan.kind.name().to_uppercase(),
        );
        return Err(format!(
            "Invalid result type. Your SELECT query produces a {found}. Please use CREATE {expected_kind} AS SELECT statement instead."
        ));
    }
    let (key_kind, value_kind) = properties.formats()?;
    if plan.key.is_empty() && key_kind.is_some_and(|kind| kind != FormatKind::None) {
        return Err("Key format specified for stream without key columns.".to_owned());
    }
    let same = |inherited: &Format, kind: Option<FormatKind>| match kind {
        Some(kind) if kind != inherited.kind => Format::new(kind),
        _ => Format {
            unwrapped: None,
            full_name: None,
            schema_id: None,
            ..inherited.clone()
        },
    };
    let mut key_format = same(&plan.key_format, key_kind);
    if plan.key.is_empty() {
        key_format = Format::new(FormatKind::None);
    } else if key_format.kind == FormatKind::None && key_kind.is_none() {
        key_format = Format::new(default_key_format(settings)?);
    }
    let mut value_format = same(&plan.value_format, value_kind);
    if value_format.kind.is_protobuf() && value_format.nulls != NullRepresentation::Wrapper {
        value_format.nulls = default_nulls(settings);
    }
    let mut value_format = properties.complete(value_format, "VALUE")?;
    value_format.unwrapped = properties.unwrapped(value_format.kind, plan.value.len(), settings)?;
    let prefix = settings.get("ksql.output.topic.name.prefix").unwrap_or_default();
    let source = DataSource {
        name: name.clone(),
        kind: *kind,
        topic: properties.topic().unwrap_or_else(|| format!("{prefix}{name}")),
        key: plan.key.clone(),
        value: plan.value.clone(),
        headers: Vec::new(),
        key_format: properties.complete(key_format, "KEY")?,
        value_format,
        window: plan.window,
        windows_ms: create.query.window.and_then(|window| window.retention_ms),
        timestamp: properties.timestamp(),
        read_only: false,
        statement: statement.to_owned(),
        query: None,
    };
    check(&source)?;
    let sink = sink(&source, &plan);
    let topic = topic_spec(&properties, &source, source.windows_ms)?;
    Ok(Some(CreateAsPlan {
        source,
        sink,
        plan,
        topic,
    }))
}

/// For values only. Another schema would give a key other bytes than its other producers write.
fn default_nulls(settings: &Settings) -> NullRepresentation {
    if settings.defaults.writes_null_as_zero {
        NullRepresentation::Zero
    } else {
        NullRepresentation::Optional
    }
}

fn default_key_format(settings: &Settings) -> Result<FormatKind, String> {
    let given = settings
        .get("ksql.persistence.default.format.key")
        .map(FormatKind::parse)
        .transpose()?;
    Ok(given
        .filter(|kind| *kind != FormatKind::None)
        .unwrap_or(FormatKind::Kafka))
}

fn sink(target: &DataSource, plan: &QueryPlan) -> Sink {
    Sink {
        topic: target.topic.clone(),
        key_format: target.key_format.clone(),
        value_format: target.value_format.clone(),
        key: target.key.clone(),
        key_order: plan.key_order.clone(),
        value: target.value.clone(),
        window: plan.window,
        timestamp: target.timestamp.clone(),
    }
}

/// A query that writes to an existing stream.
///
/// # Errors
/// With ksqlDB's messages.
pub(crate) fn insert_into(
    catalog: &Catalog,
    settings: &Settings,
    target: &str,
    query: &Query,
) -> Result<(Sink, QueryPlan), String> {
    let source = catalog.get(target);
    let source =
        source.ok_or_else(|| format!("Source `{target}` does not exist.{}", catalog.hint(target)))?;
    if source.kind != SourceKind::Stream {
        return Err(format!(
            "INSERT INTO can only be used to insert into a stream. {target} is a table."
        ));
    }
    if source.read_only {
        return Err(format!("Cannot insert into read-only stream: {target}"));
    }
    if !source.headers.is_empty() {
        return Err(format!(
            "Cannot insert into {target} because it has header columns"
        ));
    }
    let mut plan = plan(catalog, settings, query, QueryTarget::Into(target))?;
    if plan.kind != SourceKind::Stream {
        return Err(format!(
            "Incompatible data sink and query result. Data sink ({target}) type is STREAM but select query result is TABLE."
        ));
    }
    let fits = |given: &[Column], target_columns: &[Column]| {
        given.len() == target_columns.len()
            && given.iter().zip(target_columns).all(|(given, target)| {
                let wider = given.ty.common_number(&target.ty).as_ref() == Some(&target.ty);
                given.name == target.name && (given.ty == target.ty || wider)
            })
    };
    if !fits(&plan.key, &source.key) || !fits(&plan.value, &source.value) {
        let shown = |key: &[Column], value: &[Column]| {
            let keys = key.iter().map(|column| format!("{column} KEY"));
            keys.chain(value.iter().map(ToString::to_string))
                .collect::<Vec<_>>()
                .join(", ")
        };
        return Err(format!(
            "Incompatible schema between results and sink.\nResult schema is {}\nSink schema is {}",
            shown(&plan.key, &plan.value),
            shown(&source.key, &source.value)
        ));
    }
    plan.widen(&source.value);
    let sink = sink(source, &plan);
    Ok((sink, plan))
}

impl QueryPlan {
    /// Returns the size of the query's record cache. Only a query that produces a table has one, because a stream must
    /// emit every row.
    pub(crate) fn cache_bytes(&self, settings: &Settings) -> usize {
        match self.kind {
            SourceKind::Table => settings.cache_bytes(self.root.is_running_aggregate()),
            SourceKind::Stream => 0,
        }
    }

    /// Converts numeric columns to the wider types of the target.
    fn widen(&mut self, target_columns: &[Column]) {
        let super::PlanNode::Select(_, codes) = &mut self.root else {
            return;
        };
        for ((code, given), target) in codes.iter_mut().zip(&mut self.value).zip(target_columns) {
            if given.ty != target.ty {
                let types = Box::new((given.ty.clone(), target.ty.clone()));
                *code = crate::expression::CompiledExpr::Cast(Box::new(code.clone()), types);
                given.ty = target.ty.clone();
            }
        }
    }
}

/// Adds columns to a stream or table.
///
/// # Errors
/// With ksqlDB's messages.
pub(crate) fn alter(
    catalog: &Catalog,
    kind: SourceKind,
    name: &str,
    columns: &[(String, TypeName)],
    statement: &str,
) -> Result<DataSource, String> {
    let known = catalog.get(name).filter(|known| known.kind == kind);
    let known = known.ok_or_else(|| format!("{} {name} does not exist.", kind_name(kind)))?;
    if known.read_only {
        return Err(format!(
            "Cannot alter {} '{name}': ALTER operations are not supported on source {}s.",
            kind.name(),
            kind.name()
        ));
    }
    if known.query.is_some() {
        return Err(format!(
            "ALTER command is not supported for CREATE ... AS statements: {name}"
        ));
    }
    let mut source = known.clone();
    let taken = source_scope(&source, name).into_iter();
    let mut taken: BTreeSet<_> = taken.map(|column| column.name).collect();
    for (column, ty) in columns {
        if !taken.insert(column.clone()) {
            return Err(format!(
                "Cannot add column `{column}` to schema. A column with the same name already exists."
            ));
        }
        source
            .value
            .push(Column::new(column, resolve_type(ty, &catalog.types)?));
    }
    source.statement = statement.to_owned();
    check(&source)?;
    Ok(source)
}
