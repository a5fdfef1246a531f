//! [`KeyShape`]: what the row ids of a table depend on. It finds a changed primary key, after which the new keys no
//! longer find the old rows.

use klamm_formats::data::{Kind, Schema, Value};
use klamm_formats::json::raw::Members;
use klamm_formats::mapping::{SchemaMapping, mark};
use serde::{Deserialize, Serialize};

use crate::shape::time_unit;

/// A field of a key may be renamed this often.
const NAMES_MAX: usize = 100;

/// The milliseconds from 1970 to 1973. A smaller number in a key without a schema is not taken for a time.
const TIME_MS_MIN: u64 = 100_000_000_000;

/// Klamm's connectors add this last field to single keys that their other fields cannot hold exactly. It is no column.
pub(crate) const EXACT_KEY: &str = "__exact_key";

const DAY_MS: i64 = 86_400_000;

/// What a row id is computed from; see `row_id`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum KeyEncoding {
    Bytes,
    Json,
    Protobuf,
    /// The decoded value, as of Avro and Connect's envelope.
    Value,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct KeyShape {
    encoding: KeyEncoding,
    /// Whether it is the primary key of a table that Debezium captures.
    is_captured: bool,
    /// A key that is no struct has one field, without a name.
    fields: Vec<KeyField>,
    /// The timestamp of the first record with such a key. The caller fills it in.
    pub since_ms: i64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct KeyField {
    /// All names that it has had.
    names: Vec<String>,
    /// Equal values of one kind have the same row id.
    kind: String,
    is_optional: bool,
    /// For a time, the unit in which row ids have it.
    unit_ns: i64,
}

/// Converts the time in a key's field to the unit of the table's row ids.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UnitChange {
    field: usize,
    from_ns: i64,
    to_ns: i64,
}

impl KeyShape {
    pub(crate) fn of(encoding: KeyEncoding, mapping: &SchemaMapping, schema: &Schema) -> KeyShape {
        let field = |name: &str, mention: &Schema| KeyField {
            is_optional: mention.optional && !name.is_empty(),
            ..KeyField::of(name, mapping.resolve(mention))
        };
        let fields = match schema.fields() {
            fields @ [_, ..] if !schema.has(mark::UNION) => {
                let columns = fields.iter().filter(|one| one.name != EXACT_KEY);
                Vec::from_iter(columns.map(|one| field(&one.name, &one.schema)))
            }
            _ => vec![field("", schema)],
        };
        KeyShape {
            encoding,
            is_captured: schema.name.as_deref().is_some_and(|name| name.ends_with(".Key")),
            fields,
            since_ms: 0,
        }
    }

    /// The shape of a change event's key without a schema.
    pub(crate) fn of_plain(members: &Members<'_>) -> KeyShape {
        let columns = members.iter().filter(|(name, _)| *name != EXACT_KEY);
        let fields = columns.map(|(name, text)| {
            let kind = if text.starts_with('"') {
                Kind::String
            } else {
                Kind::Int64
            };
            KeyField::of(name, &Schema::new(kind))
        });
        KeyShape {
            encoding: KeyEncoding::Bytes,
            is_captured: true,
            since_ms: 0,
            fields: fields.collect(),
        }
    }

    /// Checks that keys of the shape `new` find the rows of this one, and returns the changes that they need for it.
    /// `None` if they do not. `is_rename` tells a captured column's new name from another column.
    pub(crate) fn accept(
        &mut self,
        new: &KeyShape,
        is_rename: &dyn Fn(&str, &str) -> bool,
    ) -> Option<Vec<UnitChange>> {
        let is_captured = self.is_captured || new.is_captured;
        if self.encoding != new.encoding {
            // An application may mix kinds of keys, which are different keys for Kafka too.
            return (!is_captured).then(Vec::new);
        }
        let (mut pairs, mut added) = (Vec::new(), Vec::new());
        for (at, field) in new.fields.iter().enumerate() {
            match self
                .fields
                .iter()
                .position(|old| old.names.contains(&field.names[0]))
            {
                Some(old) => pairs.push((old, at)),
                None => added.push(at),
            }
        }
        let removed = (0..self.fields.len()).filter(|at| pairs.iter().all(|(old, _)| old != at));
        let removed = Vec::from_iter(removed);
        let has_names_in_ids = matches!(self.encoding, KeyEncoding::Bytes | KeyEncoding::Json);
        if added.len() == removed.len() && !has_names_in_ids {
            for (old, at) in removed.into_iter().zip(added) {
                let (names, name) = (&mut self.fields[old].names, &new.fields[at].names[0]);
                let is_replaced = is_captured && !is_rename(names.last()?, name);
                if is_replaced || name.is_empty() || names[0].is_empty() || names.len() >= NAMES_MAX {
                    return None;
                }
                names.push(name.clone());
                pairs.push((old, at));
            }
        } else {
            // A further field that is null leaves the row id as it is.
            let removed = removed.iter().map(|at| &self.fields[*at]);
            let mut unpaired = removed.chain(added.iter().map(|at| &new.fields[*at]));
            if unpaired.any(|field| is_captured || !field.is_optional) {
                return None;
            }
        }
        let mut changes = Vec::new();
        for (old, at) in pairs {
            let (old, field) = (&self.fields[old], &new.fields[at]);
            let can_convert = self.encoding == KeyEncoding::Value || field.unit_ns == old.unit_ns;
            // The database rounds its keys for a coarser unit. But another partition may still have older records.
            let is_rounded = field.unit_ns > old.unit_ns && new.since_ms > self.since_ms;
            if old.kind != field.kind || is_rounded || !can_convert {
                return None;
            }
            changes.extend((field.unit_ns != old.unit_ns).then_some(UnitChange {
                field: at,
                from_ns: field.unit_ns,
                to_ns: old.unit_ns,
            }));
        }
        Some(changes)
    }
}

/// A key without a schema, with one of its numbers in each other unit that it would have as a point in time. Such a key
/// does not show that `timestamp(3)` has become `timestamp(6)`, but the table then has a row under one of these.
/// `members` are slices of `key`.
pub(crate) fn in_other_time_units(key: &str, members: &Members<'_>) -> Vec<String> {
    let mut keys = Vec::new();
    for (_, text) in members {
        let Ok(time) = text.parse::<i64>() else { continue };
        let start = text.as_ptr().addr() - key.as_ptr().addr();
        let (before, after) = (&key[..start], &key[start + text.len()..]);
        let divided = |factor: i64| (time % factor == 0).then_some(time / factor);
        let is_time = |time: &i64| time.unsigned_abs() >= TIME_MS_MIN;
        if is_time(&time) {
            let units = [1_000, 1_000_000].into_iter();
            let times = units.flat_map(|factor| [divided(factor), time.checked_mul(factor)]);
            let days = [1, 1_000, 1_000_000].map(|per_ms| divided(DAY_MS * per_ms));
            let days = days
                .into_iter()
                .flatten()
                .filter(|day| is_time(&day.saturating_mul(DAY_MS)));
            let others = times.flatten().filter(is_time).chain(days);
            keys.extend(others.map(|other| format!("{before}{other}{after}")));
        }
    }
    keys
}

impl KeyField {
    fn of(name: &str, schema: &Schema) -> KeyField {
        let time = time_unit(schema);
        let kind = match (&schema.kind, time) {
            (_, Some((kind, _))) => kind.name(),
            _ if schema.scale().is_some() => "decimal",
            (Kind::Int8 | Kind::Int16 | Kind::Int32 | Kind::Int64, _) => "integer",
            (Kind::String | Kind::Bytes, _) => "bytes",
            (kind, _) => kind.name(),
        };
        let unit_ns = time.map_or(1, |(_, unit_ns)| unit_ns);
        KeyField {
            names: vec![name.to_owned()],
            kind: kind.to_owned(),
            is_optional: false,
            unit_ns,
        }
    }
}

impl UnitChange {
    /// A time that the old unit cannot express becomes a value that no old key has.
    pub(crate) fn apply(self, key: &mut Value) {
        let value = match key {
            Value::Struct(values) => values.get_mut(self.field),
            value => Some(value),
        };
        if let Some(value) = value
            && let Value::Int(time) = *value
        {
            let (ns, unit) = (
                i128::from(time) * i128::from(self.from_ns),
                i128::from(self.to_ns),
            );
            *value = match i64::try_from(ns / unit) {
                Ok(time) if ns % unit == 0 => Value::Int(time),
                _ => Value::Bytes(ns.to_be_bytes().to_vec().into()),
            };
        }
    }
}
