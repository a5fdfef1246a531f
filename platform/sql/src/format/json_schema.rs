//! JSON_SR: the schema that ksqlDB registers for columns. The values are as in JSON.

use klamm_formats::json::Json;

use super::Column;
use crate::types::Type;

/// The beginning of the names of Connect's logical types.
const LOGICAL: &str = "org.apache.kafka.connect.data.";

/// The schema for columns. All values may be null.
pub(crate) fn schema(columns: &[Column], is_unwrapped: bool) -> String {
    if is_unwrapped {
        return nullable_schema(&columns[0].ty, None).to_string();
    }
    let fields = columns.iter().map(|column| (column.name.as_str(), &column.ty));
    object_schema(fields).to_string()
}

fn object_schema<'a>(fields: impl Iterator<Item = (&'a str, &'a Type)>) -> Json {
    let fields = fields.enumerate();
    let properties = fields.map(|(at, (name, ty))| (name.to_owned(), nullable_schema(ty, Some(at))));
    Json::object([
        ("type", Json::from("object")),
        ("properties", Json::Object(properties.collect())),
    ])
}

fn nullable_schema(ty: &Type, index: Option<usize>) -> Json {
    let index = index.map(|index| ("connect.index", Json::Number(index.into())));
    let either = Json::Array(vec![
        Json::object([("type", Json::from("null"))]),
        non_null_schema(ty),
    ]);
    Json::object(index.into_iter().chain([("oneOf", either)]))
}

fn non_null_schema(ty: &Type) -> Json {
    let simple =
        |kind, connect| Json::object([("type", Json::from(kind)), ("connect.type", Json::from(connect))]);
    let logical = |kind, connect, name| {
        Json::object([
            ("type", Json::from(kind)),
            ("title", Json::String(format!("{LOGICAL}{name}"))),
            ("connect.type", Json::from(connect)),
            ("connect.version", Json::Number(1.into())),
        ])
    };
    match ty {
        Type::Boolean => Json::object([("type", Json::from("boolean"))]),
        Type::Integer => simple("integer", "int32"),
        Type::BigInt => simple("integer", "int64"),
        Type::Double => simple("number", "float64"),
        Type::String => Json::object([("type", Json::from("string"))]),
        Type::Bytes => simple("string", "bytes"),
        Type::Date => logical("integer", "int32", "Date"),
        Type::Time => logical("integer", "int32", "Time"),
        Type::Timestamp => logical("integer", "int64", "Timestamp"),
        Type::Decimal(digits) => {
            let parameters = [
                ("scale", Json::String(digits.scale.to_string())),
                (
                    "connect.decimal.precision",
                    Json::String(digits.precision.to_string()),
                ),
            ];
            let Json::Object(mut members) = logical("number", "bytes", "Decimal") else {
                return Json::Null;
            };
            members.push(("connect.parameters".to_owned(), Json::object(parameters)));
            Json::Object(members)
        }
        Type::Array(element) => Json::object([
            ("type", Json::from("array")),
            ("items", nullable_schema(element, None)),
        ]),
        Type::Map(_, value) => Json::object([
            ("type", Json::from("object")),
            ("connect.type", Json::from("map")),
            ("additionalProperties", nullable_schema(value, None)),
        ]),
        Type::Struct(fields) => object_schema(fields.iter().map(|field| (field.name.as_str(), &field.ty))),
    }
}
