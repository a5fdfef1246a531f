//! The parts that several of ksqlDB's responses have in common.

use serde_json::{Value, json};

use crate::catalog::DataSource;
use crate::format::Column;
use crate::format::json::{TimeFormat, write};
use crate::language::{QueryControl, SourceKind, Statement, has_connector_settings};
use crate::types::Type;
use crate::value::Row;

/// An error response: ksqlDB's error code, a message, and the statement.
#[derive(Debug)]
pub(crate) struct RestError {
    pub code: u32,
    pub message: String,
    pub statement: Option<String>,
}

impl RestError {
    pub(crate) fn generic(code: u32, message: impl Into<String>) -> RestError {
        RestError {
            code,
            message: message.into(),
            statement: None,
        }
    }

    /// Builds the error for a statement. It omits a statement that has connector settings, because clients log errors.
    pub(crate) fn statement(message: impl Into<String>, text: &str) -> RestError {
        let text = if has_connector_settings(text) { "" } else { text };
        RestError {
            code: 40001,
            message: message.into(),
            statement: Some(format!("{text};")),
        }
    }
}

/// The columns of a key and of a value.
pub(crate) fn fields(key: &[Column], value: &[Column]) -> Value {
    let key = key
        .iter()
        .map(|column| field(&column.name, &column.ty, Some("KEY")));
    key.chain(value.iter().map(|column| field(&column.name, &column.ty, None)))
        .collect()
}

/// The columns of a stream or table, with those for headers.
pub(crate) fn source_fields(source: &DataSource) -> Value {
    let mut all = fields(&source.key, &source.value);
    if let Value::Array(all) = &mut all {
        for column in &source.headers {
            let mut field = field(&column.name, &column.ty(), Some("HEADER"));
            if let Some(key) = &column.key {
                field["headerKey"] = key.as_str().into();
            }
            all.push(field);
        }
    }
    all
}

fn field(name: &str, ty: &Type, kind: Option<&str>) -> Value {
    let mut field = json!({ "name": name, "schema": schema(ty) });
    if let (Some(kind), Value::Object(field)) = (kind, &mut field) {
        field.insert("type".to_owned(), kind.into());
    }
    field
}

/// A type in the response of DESCRIBE, for programs.
pub(crate) fn schema(ty: &Type) -> Value {
    let mut details = json!({ "type": ty.base_name(), "fields": null, "memberSchema": null });
    match ty {
        Type::Struct(fields) => {
            let fields = fields.iter().map(|one| field(&one.name, &one.ty, None));
            details["fields"] = fields.collect();
        }
        Type::Array(element) => details["memberSchema"] = schema(element),
        Type::Map(key, value) => {
            details["memberSchema"] = schema(value);
            // ksqlDB's clients take every key for a string.
            if **key != Type::String {
                details["parameters"] = json!({ "keyType": key.to_string() });
            }
        }
        Type::Decimal(digits) => {
            details["parameters"] = json!({ "precision": digits.precision, "scale": digits.scale });
        }
        _ => {}
    }
    details
}

/// A row as a JSON array.
pub(crate) fn row_json(row: &Row, columns: &[Column]) -> Vec<u8> {
    let mut out = vec![b'['];
    for (at, (value, column)) in row.iter().zip(columns).enumerate() {
        if at > 0 {
            out.push(b',');
        }
        write(&mut out, value, &column.ty, TimeFormat::Text);
    }
    out.push(b']');
    out
}

/// A row as a message of `/query` and of websockets.
pub(crate) fn row_message(columns: &[u8], is_tombstone: bool) -> Vec<u8> {
    let mark: &[u8] = if is_tombstone {
        br#","tombstone":true"#
    } else {
        b""
    };
    [br#"{"row":{"columns":"#, columns, mark, b"}}"].concat()
}

/// A response to a statement.
pub(crate) fn entity(kind: &str, text: &str, rest: Value) -> Value {
    let mut all = json!({ "@type": kind, "statementText": format!("{text};"), "warnings": [] });
    if let (Value::Object(all), Value::Object(rest)) = (&mut all, rest) {
        all.extend(rest);
    }
    all
}

/// `stream/NAME/create`.
pub(crate) fn command_id(statement: &Statement) -> String {
    let kind = |kind: &SourceKind| kind.name();
    match statement {
        Statement::Create(create) => format!("{}/{}/create", kind(&create.kind), create.name),
        Statement::CreateAs(create) => format!("{}/{}/create", kind(&create.kind), create.name),
        Statement::Drop { kind: what, name, .. } => format!("{}/{name}/drop", kind(what)),
        Statement::AlterSource { kind: what, name, .. } => format!("{}/{name}/alter", kind(what)),
        Statement::Insert { target, .. } => format!("stream/{target}/create"),
        Statement::Delete { table, .. } => format!("table/{table}/delete"),
        Statement::CreateType { name, .. } => format!("type/{name}/create"),
        Statement::DropType { name, .. } => format!("type/{name}/drop"),
        Statement::Control { what, query } => {
            let what = match what {
                QueryControl::Terminate => "terminate",
                QueryControl::Pause => "pause",
                QueryControl::Resume => "resume",
            };
            format!("{what}/{}/execute", query.as_deref().unwrap_or("ALL"))
        }
        _ => String::new(),
    }
}
