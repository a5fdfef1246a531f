//! INSERT INTO … VALUES: converts a row to a record.

use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_formats::json::raw as json;
use klamm_formats::time;
use klamm_protocol::CollectMap;

use crate::catalog::{Catalog, DataSource};
use crate::engine::OutputRecord;
use crate::expression::{CheckError, EvalContext, EvalFrame, STEPS_MAX, Scope, TypeChecker};
use crate::format::json::read_value;
use crate::format::{RecordSide, RowCodec};
use crate::language::Expression;
use crate::types::Type;
use crate::value::Value;

/// The work limit for evaluating the values of one statement, in the unit of [`STEPS_MAX`]. Other statements wait
/// during the evaluation.
const VALUES_STEPS: usize = 100 << 20;

/// Converts the columns and values of an INSERT statement to a record.
///
/// # Errors
/// Returns ksqlDB's error messages.
pub(crate) fn record_from_values(
    catalog: &Catalog,
    target: &str,
    columns: &[String],
    values: &[Expression],
    now_ms: i64,
) -> Result<OutputRecord, String> {
    let source = writable_source(catalog, target)?;
    let types: BTreeMap<String, Type> = source
        .key
        .iter()
        .chain(&source.value)
        .map(|column| (column.name.clone(), column.ty.clone()))
        .collect_map();
    let all: Vec<String> = source
        .key
        .iter()
        .chain(&source.value)
        .map(|column| column.name.clone())
        .collect();
    let names = if columns.is_empty() { &all[..] } else { columns };
    if columns.is_empty() && values.len() > all.len() && !source.headers.is_empty() {
        let headers: Vec<_> = source.headers.iter().map(|header| header.name.as_str()).collect();
        return Err(format!(
            "Cannot insert into HEADER columns: {}",
            headers.join(", ")
        ));
    }
    if names.len() != values.len() {
        return Err(format!(
            "Expected a value for each column. Expected Columns: [{}]. Got {} values",
            names.join(", "),
            values.len()
        ));
    }
    let mut raw: BTreeMap<&str, Value> = BTreeMap::new();
    let context = values_context(now_ms)?;
    for (name, value) in names.iter().zip(values) {
        if source.headers.iter().any(|header| header.name == *name) {
            return Err(format!("Cannot insert into HEADER columns: {name}"));
        }
        let ty = match types.get(name) {
            Some(ty) => ty,
            None if name == "ROWTIME" => &Type::BigInt,
            None if ["ROWPARTITION", "ROWOFFSET"].contains(&name.as_str()) => {
                return Err(format!("Inserting into column `{name}` is not allowed."));
            }
            None => return Err(format!("Column name `{name}` does not exist.")),
        };
        let value = evaluate(value, ty, catalog, &context)
            .map_err(|error| format!("Failed to insert values into '{target}'. {error}"))?;
        raw.insert(name, value);
    }
    build_record(source, &raw, now_ms)
}

/// Converts a row in the form of a JSON object, whose members are identifiers.
///
/// # Errors
/// If a member is no column, or does not fit its column.
pub(crate) fn record_from_json(
    catalog: &Catalog,
    target: &str,
    line: &[u8],
    now_ms: i64,
) -> Result<OutputRecord, String> {
    let source = writable_source(catalog, target)?;
    let columns = source.key.iter().chain(&source.value);
    let columns = columns.map(|column| (column.name.as_str(), &column.ty));
    let columns: Vec<_> = columns.chain([("ROWTIME", &Type::BigInt)]).collect();
    let text = json::text_of(line).map_err(|_| "Invalid JSON in inserts stream")?;
    let names = columns.iter().map(|(name, _)| *name);
    build_record(
        source,
        &names.zip(values_from_object(text, &columns, "Column")?).collect(),
        now_ms,
    )
}

/// Returns the name that an identifier denotes: unchanged if it is quoted, otherwise in upper case.
pub(crate) fn identifier(text: &str) -> String {
    let unquoted = |quote: &str| {
        let name = text.strip_prefix(quote)?.strip_suffix(quote)?;
        Some(name.replace(&quote.repeat(2), quote))
    };
    unquoted("`")
        .or_else(|| unquoted("\""))
        .unwrap_or_else(|| text.to_uppercase())
}

/// Reads the given columns or struct fields from a JSON object. A missing member becomes NULL.
fn values_from_object(text: &str, fields: &[(&str, &Type)], kind: &str) -> Result<Vec<Value>, String> {
    let mut values = vec![None; fields.len()];
    for (raw, text) in json::members(text).ok_or("A JSON object is expected")? {
        let name = identifier(&raw);
        let index = fields.iter().position(|(known, _)| *known == name);
        // Clients also refer to a column with lower-case letters without quoting its name.
        let index = index.or_else(|| fields.iter().position(|(known, _)| *known == raw));
        let index = index.or_else(|| {
            fields
                .iter()
                .position(|(known, _)| known.to_uppercase() == raw.to_uppercase())
        });
        let index = index.ok_or_else(|| format!("{kind} name `{name:.200}` does not exist."))?;
        let value =
            convert_json(text, fields[index].1).map_err(|error| format!("{kind} `{name}`: {error}"))?;
        if values[index].replace(value).is_some() {
            return Err(format!("Found duplicate column / struct field name: {name}"));
        }
    }
    Ok(values.into_iter().map(Option::unwrap_or_default).collect())
}

/// Converts a JSON value to a type. Unlike the JSON format of records, this accepts times as text and never truncates a
/// fraction.
fn convert_json(text: &str, ty: &Type) -> Result<Value, String> {
    let wrong = || format!("Can't coerce {text:.200} into type {ty}");
    let string = json::string(text);
    let time = match (ty, string.as_deref()) {
        _ if text == "null" => return Ok(Value::Null),
        (Type::Struct(fields), _) => {
            let fields: Vec<_> = fields
                .iter()
                .map(|field| (field.name.as_str(), &field.ty))
                .collect();
            return Ok(Value::Struct(values_from_object(text, &fields, "Field")?.into()));
        }
        (Type::Array(element), _) => {
            let elements = json::elements(text).ok_or_else(wrong)?.into_iter();
            let elements = elements.map(|text| convert_json(text, element));
            return Ok(Value::Array(elements.collect::<Result<_, _>>()?));
        }
        (Type::Map(_, value), _) => {
            let entries = json::members(text).ok_or_else(wrong)?.into_iter();
            let entries = entries.map(|(name, text)| Ok((Value::text(name), convert_json(text, value)?)));
            return Ok(Value::Map(Arc::new(entries.try_collect_map::<_, _, String>()?)));
        }
        (Type::Integer | Type::BigInt, None)
            if text.parse::<f64>().is_ok_and(|number| number.fract() != 0.0) =>
        {
            return Err(wrong());
        }
        (Type::Date, Some(text)) => time::parse_date(text).map(Value::Date),
        (Type::Time, Some(text)) => time::parse_time(text).map(Value::Time),
        (Type::Timestamp, Some(text)) => time::parse_timestamp(text).map(Value::Timestamp),
        _ => None,
    };
    time.or_else(|| read_value(text, ty).ok()).ok_or_else(wrong)
}

fn writable_source<'a>(catalog: &'a Catalog, target: &str) -> Result<&'a DataSource, String> {
    let source = catalog.get(target);
    let source = source.ok_or_else(|| {
        format!(
            "Cannot insert values into an unknown stream/table: `{target}`{}",
            catalog.hint(target)
        )
    })?;
    if source.read_only {
        return Err(format!(
            "Cannot insert values into read-only {}: {target}",
            source.kind.name()
        ));
    }
    crate::guards::check_writable(&source.topic, "insert values into")?;
    if source.window.is_some() {
        return Err("Cannot insert values into windowed stream/table!".to_owned());
    }
    Ok(source)
}

fn build_record(
    source: &DataSource,
    raw: &BTreeMap<&str, Value>,
    now_ms: i64,
) -> Result<OutputRecord, String> {
    let target = &source.name;
    let timestamp = raw.get("ROWTIME").and_then(Value::as_i64).unwrap_or(now_ms);
    let row = |columns: &[crate::format::Column]| {
        columns
            .iter()
            .map(|column| raw.get(column.name.as_str()).cloned().unwrap_or_default())
            .collect::<Vec<_>>()
    };
    let (key, value) = (row(&source.key), row(&source.value));
    if source.kind == crate::language::SourceKind::Table && key.iter().any(Value::is_null) {
        let name = &source.key[0].name;
        return Err(format!(
            "Failed to insert values into '{target}'. Value for primary key column(s) {name} is required for tables"
        ));
    }
    let written = |format, columns, side, row: &[Value]| RowCodec::new(format, columns, side).write(row);
    let key = if key.iter().all(Value::is_null) {
        None
    } else {
        written(&source.key_format, &source.key, RecordSide::Key, &key)?
    };
    Ok(OutputRecord {
        key,
        value: written(&source.value_format, &source.value, RecordSide::Value, &value)?,
        timestamp,
        headers: Arc::default(),
    })
}

/// The context for all values of one statement.
pub(crate) fn values_context(now_ms: i64) -> Result<EvalContext, String> {
    let context = EvalContext::new(now_ms.cast_unsigned());
    context.begin(now_ms);
    context.work(STEPS_MAX - VALUES_STEPS)?;
    Ok(context)
}

/// Evaluates an expression that uses no column, as a value of this type.
pub(crate) fn evaluate(
    value: &Expression,
    ty: &Type,
    catalog: &Catalog,
    context: &EvalContext,
) -> Result<Value, String> {
    let scope = Scope::default();
    let code = TypeChecker::new(&scope, "VALUES", &catalog.types)
        .check_into(value, ty)
        .map_err(CheckError::message)?;
    let frame = EvalFrame {
        row: &[],
        parameters: &[],
        context,
    };
    let value = code.run(&frame)?.into_owned();
    // A function that fails for another reason than the work limit returns NULL, as it does in queries.
    context.work(1)?;
    Ok(value)
}
