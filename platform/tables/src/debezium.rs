//! Recognises Debezium's change events, and its placeholder for a value that has not changed.

use klamm_formats::data::{Schema, Value};
use klamm_formats::json::raw;
use klamm_formats::mapping::SchemaMapping;

/// What Debezium sends for a large value that an update has not changed: as text, in an array of UUIDs, and in Base64.
const UNCHANGED: [&str; 3] = [
    "__debezium_unavailable_value",
    "b68a35a7-17ad-35b3-af2a-ae46edb4545a",
    "X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ==",
];

/// Klamm's connectors give this header to a record with a placeholder whose row a later record deletes or replaces.
pub(crate) const SUPERSEDED_HEADER: &str = "__klamm.superseded";

/// They give this one to a record whose placeholder is the user's own, which a table cannot find among the values.
pub(crate) const CUSTOM_PLACEHOLDER_HEADER: &str = "__klamm.placeholder";

/// The fields that the `source` of every connector has, and that tell an event from an application's own record.
const SOURCE_FIELDS: [&str; 2] = ["connector", "ts_ms"];

/// The fields of `source` that a [`ChangeEvent`] is made of. PostgreSQL's has `lsn`, and MySQL's `pos` and `row`.
const EVENT_FIELDS: [&str; 8] = ["ts_ms", "lsn", "pos", "row", "snapshot", "db", "schema", "table"];

/// Orders the events of a source: the time of the commit, the position in the log, the row there, and 1 for an insert, which
/// follows the delete when a key changes. Events that the source sends again have their old positions.
pub(crate) type LogPosition = [i64; 4];

/// What an envelope says beside its rows.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChangeEvent {
    /// The letter of its operation.
    pub op: u8,
    pub position: LogPosition,
    /// Whether it is a row of an incremental snapshot.
    pub is_incremental: bool,
    /// A digest of the name of its table, which is never 0.
    pub table: u32,
}

/// The index of `source` in an envelope's schema, and those of its [`EVENT_FIELDS`].
#[derive(Clone, Copy, Default)]
pub(crate) struct SourceIndexes(usize, [Option<usize>; 8]);

impl SourceIndexes {
    pub(crate) fn of(mapping: &SchemaMapping, envelope: &Schema) -> Option<SourceIndexes> {
        let at = envelope.position("source")?;
        let source = mapping.resolve(&envelope.fields()[at].schema);
        Some(SourceIndexes(at, EVENT_FIELDS.map(|name| source.position(name))))
    }

    /// The event of an envelope with these fields.
    pub(crate) fn event(self, op: &str, envelope: &[Value]) -> ChangeEvent {
        let [time, lsn, pos, row, snapshot, db, schema, table] =
            self.1.map(|at| match envelope.get(self.0)? {
                Value::Struct(source) => source.get(at?),
                _ => None,
            });
        let numbers = [time, lsn.or(pos), row].map(|value| match value {
            Some(Value::Int(number)) => *number,
            _ => 0,
        });
        let texts = [snapshot, db, schema, table].map(|value| match value {
            Some(Value::String(text)) => text.as_str(),
            _ => "",
        });
        ChangeEvent::new(op, numbers, texts)
    }
}

impl ChangeEvent {
    fn new(
        op: &str,
        [time_ms, position, row]: [i64; 3],
        [snapshot, db, schema, table]: [&str; 4],
    ) -> ChangeEvent {
        let op = if op.len() == 1 { op.as_bytes()[0] } else { b'u' };
        // PostgreSQL's database may get another name, and keep its topics.
        let names = [if schema.is_empty() { db } else { schema }, table];
        // FNV-1a. Tables store it.
        let bytes = names.iter().flat_map(|name| name.bytes().chain([0]));
        let digest = bytes.fold(0x811c_9dc5_u32, |digest, byte| {
            (digest ^ u32::from(byte)).wrapping_mul(0x0100_0193)
        });
        ChangeEvent {
            op,
            position: [time_ms, position, row, (op == b'c').into()],
            is_incremental: snapshot == "incremental",
            table: digest.max(1),
        }
    }
}

/// The indexes of `after` and `op`, if the schema is Debezium's envelope. With `ignores_source`, the four names suffice.
pub(crate) fn envelope(
    mapping: &SchemaMapping,
    schema: &Schema,
    ignores_source: bool,
) -> Option<(usize, usize)> {
    let [after, op, before, source] = ["after", "op", "before", "source"].map(|name| schema.position(name));
    let source = mapping.resolve(&schema.fields()[before.and(source)?].schema);
    let is_named = (source.name.as_deref()).is_some_and(|name| name.starts_with("io.debezium."));
    let has_fields = SOURCE_FIELDS.iter().all(|name| source.position(name).is_some());
    after.zip(op).filter(|_| ignores_source || is_named || has_fields)
}

/// Whether an envelope's `source` is that of the connector for PostgreSQL.
pub(crate) fn is_from_postgres(mapping: &SchemaMapping, envelope: &Schema) -> bool {
    let source = envelope
        .position("source")
        .map(|at| mapping.resolve(&envelope.fields()[at].schema));
    source.is_some_and(|source| source.is("io.debezium.connector.postgresql.Source"))
}

/// The event and the text of `after`, if the members are those of an event without a schema.
pub(crate) fn plain_envelope<'a>(members: &raw::Members<'a>) -> Option<(ChangeEvent, &'a str)> {
    let op = raw::member_of(members, "op")?
        .strip_prefix('"')?
        .strip_suffix('"')?;
    let source = raw::members(raw::member_of(members, "source")?)?;
    let has_fields = SOURCE_FIELDS
        .iter()
        .all(|name| raw::member_of(&source, name).is_some());
    let has_row = ["before", "after"]
        .iter()
        .any(|name| raw::member_of(members, name).is_some());
    let after = raw::member_of(members, "after").unwrap_or("null");
    let [time, lsn, pos, row, snapshot, db, schema, table] =
        EVENT_FIELDS.map(|name| raw::member_of(&source, name));
    let numbers = [time, lsn.or(pos), row].map(|text| text.and_then(|text| text.parse().ok()).unwrap_or(0));
    let texts = [snapshot, db, schema, table].map(|text| text.unwrap_or_default().trim_matches('"'));
    (has_fields && (has_row || op == "t" || op == "m")).then(|| (ChangeEvent::new(op, numbers, texts), after))
}

/// Whether a value is Debezium's placeholder, in the form of any type.
pub(crate) fn is_unchanged(value: &Value) -> bool {
    let [mark, ..] = UNCHANGED;
    let is_byte = |(item, byte): (&Value, u8)| {
        [
            Value::Int(byte.into()),
            Value::Float(byte.into()),
            Value::Boolean(byte & 1 == 1),
        ]
        .contains(item)
    };
    match value {
        Value::String(text) => {
            let is_hstore =
                || text.len() == 2 * mark.len() + 7 && **text == format!(r#"{{"{mark}":"{mark}"}}"#);
            UNCHANGED.contains(&&**text) || is_hstore()
        }
        Value::Bytes(bytes) => bytes == mark.as_bytes(),
        Value::Array(items) => match &items[..] {
            [only] => is_unchanged(only),
            _ => items.len() == mark.len() && items.iter().zip(mark.bytes()).all(is_byte),
        },
        Value::Map(entries) => matches!(&entries[..], [(key, _)] if is_unchanged(key)),
        // A decimal or a shape has it in its bytes.
        Value::Struct(parts) => parts
            .iter()
            .any(|part| matches!(part, Value::Bytes(_)) && is_unchanged(part)),
        _ => false,
    }
}
