//! JSON_SR: values as in JSON. This module converts between columns and schemas, like Connect's converter.

use klamm_registry::Json;

use super::Column;
use crate::types::{Digits, PARTS_MAX, Type};

/// The precision of a decimal whose schema has none.
const PRECISION: u32 = 64;

/// How deep types may be nested.
const DEPTH_MAX: usize = 32;

/// The beginning of the names of Connect's logical types.
const LOGICAL: &str = "org.apache.kafka.connect.data.";

fn text(text: &str) -> Json {
    Json::String(text.to_owned())
}

fn object(members: impl IntoIterator<Item = (&'static str, Json)>) -> Json {
    let members = members.into_iter().map(|(name, value)| (name.to_owned(), value));
    Json::Object(members.collect())
}

/// The schema for columns. All values may be null.
pub fn schema(columns: &[Column], alone: bool) -> String {
    if alone {
        return nullable(&columns[0].ty, None).to_string();
    }
    let fields = columns.iter().map(|column| (column.name.as_str(), &column.ty));
    structure(fields).to_string()
}

fn structure<'a>(fields: impl Iterator<Item = (&'a str, &'a Type)>) -> Json {
    let fields = fields.enumerate();
    let properties = fields.map(|(at, (name, ty))| (name.to_owned(), nullable(ty, Some(at))));
    object([
        ("type", text("object")),
        ("properties", Json::Object(properties.collect())),
    ])
}

fn nullable(ty: &Type, index: Option<usize>) -> Json {
    let index = index.map(|index| ("connect.index", Json::Number(index.into())));
    let either = Json::Array(vec![object([("type", text("null"))]), plain(ty)]);
    object(index.into_iter().chain([("oneOf", either)]))
}

fn plain(ty: &Type) -> Json {
    let simple = |kind, connect| object([("type", text(kind)), ("connect.type", text(connect))]);
    let logical = |kind, connect, name| {
        object([
            ("type", text(kind)),
            ("title", text(&format!("{LOGICAL}{name}"))),
            ("connect.type", text(connect)),
            ("connect.version", Json::Number(1.into())),
        ])
    };
    match ty {
        Type::Boolean => object([("type", text("boolean"))]),
        Type::Integer => simple("integer", "int32"),
        Type::BigInt => simple("integer", "int64"),
        Type::Double => simple("number", "float64"),
        Type::String => object([("type", text("string"))]),
        Type::Bytes => simple("string", "bytes"),
        Type::Date => logical("integer", "int32", "Date"),
        Type::Time => logical("integer", "int32", "Time"),
        Type::Timestamp => logical("integer", "int64", "Timestamp"),
        Type::Decimal(digits) => {
            let parameters = [
                ("scale", text(&digits.scale.to_string())),
                ("connect.decimal.precision", text(&digits.precision.to_string())),
            ];
            let Json::Object(mut members) = logical("number", "bytes", "Decimal") else {
                return Json::Null;
            };
            members.push(("connect.parameters".to_owned(), object(parameters)));
            Json::Object(members)
        }
        Type::Array(element) => object([("type", text("array")), ("items", nullable(element, None))]),
        Type::Map(_, value) => object([
            ("type", text("object")),
            ("connect.type", text("map")),
            ("additionalProperties", nullable(value, None)),
        ]),
        Type::Struct(fields) => structure(fields.iter().map(|field| (field.name.as_str(), &field.ty))),
    }
}

/// The type of a schema, with its names. Properties whose type SQL does not have are left out.
pub fn root_type(schema: &Json) -> Option<Type> {
    let mut way = Way {
        root: schema,
        inside: Vec::new(),
        left: PARTS_MAX,
    };
    type_of(schema, &mut way)
}

/// The way through a schema.
struct Way<'a> {
    root: &'a Json,
    /// The surrounding schemas: a recursive type cannot be a column.
    inside: Vec<&'a Json>,
    /// How many more parts the columns may have: references multiply them.
    left: usize,
}

/// The schema that describes a value other than null: behind references within the document, and choices with null.
pub(super) fn resolved<'a>(root: &'a Json, mut schema: &'a Json) -> &'a Json {
    for _ in 0..DEPTH_MAX {
        let pointer = schema
            .text_of("$ref")
            .and_then(|reference| reference.strip_prefix('#'));
        let step = |json: &'a Json, name: &str| json.get(&name.replace("~1", "/").replace("~0", "~"));
        let pointer = pointer.filter(|pointer| pointer.is_empty() || pointer.starts_with('/'));
        let target = pointer.and_then(|pointer| pointer.split('/').skip(1).try_fold(root, step));
        let next = target.unwrap_or_else(|| present(schema));
        if std::ptr::eq(schema, next) {
            break;
        }
        schema = next;
    }
    schema
}

/// The part of a schema that is not for null.
fn present(schema: &Json) -> &Json {
    let either = schema.get("oneOf").or(schema.get("anyOf"));
    let Some(parts) = either.and_then(Json::elements) else {
        return schema;
    };
    let mut parts = parts.iter().filter(|part| part.text_of("type") != Some("null"));
    match (parts.next(), parts.next()) {
        (Some(only), None) => only,
        _ => schema,
    }
}

fn type_of<'a>(schema: &'a Json, way: &mut Way<'a>) -> Option<Type> {
    let schema = resolved(way.root, schema);
    way.left = way.left.checked_sub(1)?;
    if way.inside.len() > DEPTH_MAX || way.inside.iter().any(|outer| std::ptr::eq(*outer, schema)) {
        return None;
    }
    way.inside.push(schema);
    let found = own_type(schema, way);
    way.inside.pop();
    found
}

fn own_type<'a>(schema: &'a Json, way: &mut Way<'a>) -> Option<Type> {
    let Some(kind) = schema.get("type") else {
        let mut symbols = schema.get("enum")?.elements()?.iter();
        return symbols
            .all(|symbol| matches!(symbol, Json::String(_) | Json::Null))
            .then_some(Type::String);
    };
    let mut kinds = kind.elements().unwrap_or(std::slice::from_ref(kind)).iter();
    let kind = kinds.find_map(|kind| kind.text().filter(|kind| *kind != "null"))?;
    let connect = schema.text_of("connect.type").unwrap_or_default();
    let title = schema.text_of("title").unwrap_or_default();
    match title.strip_prefix(LOGICAL) {
        Some("Date") => return Some(Type::Date),
        Some("Time") => return Some(Type::Time),
        Some("Timestamp") => return Some(Type::Timestamp),
        Some("Decimal") => {
            let parameter = |name| schema.get("connect.parameters")?.text_of(name)?.parse().ok();
            let scale = parameter("scale").unwrap_or(0);
            let precision = parameter("connect.decimal.precision").unwrap_or(PRECISION);
            return Some(Type::Decimal(Digits::new(precision.max(scale), scale)));
        }
        _ => {}
    }
    let mut inner = |name| type_of(schema.get(name)?, way);
    Some(match (kind, connect) {
        ("boolean", _) => Type::Boolean,
        ("integer", "int8" | "int16" | "int32") => Type::Integer,
        ("integer", _) => Type::BigInt,
        ("number", _) => Type::Double,
        ("string", "bytes") => Type::Bytes,
        ("string", _) => Type::String,
        ("array", "map") => return None,
        ("array", _) => Type::array(inner("items")?),
        ("object", "map") => Type::map(Type::String, inner("additionalProperties")?),
        ("object", _) => {
            let properties = schema.get("properties")?.members()?;
            let mut fields = properties.iter().collect::<Vec<_>>();
            fields.sort_by_key(|(_, property)| match property.get("connect.index") {
                Some(Json::Number(index)) => index.as_u64().unwrap_or(u64::MAX),
                _ => u64::MAX,
            });
            let field = |(name, property): &'a (String, Json)| Some((name.clone(), type_of(property, way)?));
            Type::structure(fields.into_iter().filter_map(field))
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::{Side, columns_of};

    fn inferred(schema: &str) -> Vec<Column> {
        let ty = root_type(&Json::parse(schema).unwrap()).unwrap();
        columns_of(&ty.in_upper_case(), Side::Value, false)
    }

    #[test]
    fn columns_come_back_from_their_schema() {
        let columns: Vec<Column> = [
            ("B", Type::Decimal(Digits::new(4, 2))),
            ("A", Type::Integer),
            ("C", Type::map(Type::String, Type::array(Type::BigInt))),
            ("D", Type::structure([("X".to_owned(), Type::Timestamp)])),
            ("E", Type::Bytes),
        ]
        .into_iter()
        .map(|(name, ty)| Column::new(name, ty))
        .collect();
        let schema = super::schema(&columns, false);
        assert_eq!(inferred(&schema), columns);
        let alone = super::schema(&columns[1..2], true);
        assert_eq!(
            alone,
            r#"{"oneOf":[{"type":"null"},{"type":"integer","connect.type":"int32"}]}"#
        );
        let alone = inferred(&alone);
        assert_eq!(alone, [Column::new("ROWVAL", Type::Integer)]);
    }

    #[test]
    fn a_schema_that_others_wrote_has_columns_too() {
        let schema = r#"{"type":"object","properties":{"id":{"type":"integer"},"name":{"type":["null","string"]},
                         "tags":{"type":"array","items":{"type":"string"}},"any":{}}}"#;
        let columns = inferred(schema);
        let shown: Vec<String> = columns.iter().map(ToString::to_string).collect();
        assert_eq!(shown, ["`ID` BIGINT", "`NAME` STRING", "`TAGS` ARRAY<STRING>"]);
    }

    #[test]
    fn references_and_enums_are_columns_unless_they_contain_themselves() {
        let schema = r##"{"type":"object","definitions":{"A":{"type":"object","properties":{"zip":{"type":"string"}}}},
            "properties":{"at":{"oneOf":[{"type":"null"},{"$ref":"#/definitions/A"}]},"size":{"enum":["S","L"]},"next":{"$ref":"#"}}}"##;
        let shown: Vec<String> = inferred(schema).iter().map(ToString::to_string).collect();
        assert_eq!(shown, ["`AT` STRUCT<`ZIP` STRING>", "`SIZE` STRING"]);
    }
}
