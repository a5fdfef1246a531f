//! The id of a row with upserts: a digest of its key. It stays the same under another id of the key's schema, with a
//! wider number, with fields that are reordered or renamed, and with a further field that is not set. Tables store it, so these rules
//! never change.

use std::collections::BTreeMap;

use klamm_formats::data::{Value, nulls};
use klamm_formats::decimal;
use klamm_formats::json::raw;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::index_entry::{RowId, id_of};

/// The most names that the fields of a table's keys may have over time.
const NAMES_MAX: usize = 1_000;

/// The position in the digest of each field that the table's keys have had. A name keeps its position permanently, so a
/// key's fields may be reordered. A new name takes a position that its schema leaves empty, so fields may be renamed
/// too.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeyPositions(BTreeMap<String, usize>);

impl KeyPositions {
    /// Returns the positions of the fields of a key's schema, and assigns positions to new names. Nothing changes on an
    /// error.
    pub(crate) fn of(&mut self, names: &[String]) -> Result<Vec<usize>, String> {
        let mut taken = BTreeMap::new();
        for name in names {
            if let Some(other) = self
                .0
                .get(name)
                .and_then(|&position| taken.insert(position, name))
            {
                return Err(format!(
                    "the key has the fields {other} and {name}, of which one had replaced the other: raise klamm.table.version"
                ));
            }
        }
        if self.0.len() + names.len() - taken.len() > NAMES_MAX {
            return Err(format!(
                "the fields of the table's keys would have more than {NAMES_MAX} names"
            ));
        }
        let mut positions = Vec::new();
        for (at, name) in names.iter().enumerate() {
            let mut empty = [at]
                .into_iter()
                .chain(0..)
                .filter(|position| !taken.contains_key(position));
            let position = self.0.get(name).copied().or_else(|| empty.next()).unwrap_or(at);
            self.0.insert(name.clone(), position);
            taken.insert(position, name);
            positions.push(position);
        }
        Ok(positions)
    }
}

/// The row id of a key without a schema.
pub(crate) fn from_bytes(key: &[u8]) -> RowId {
    digest(|digest| sized(b'r', key, digest))
}

/// The row id of a JSON key, from its text. Decoding can leave members out, so that different keys would share a row.
pub(crate) fn from_json_key(body: &[u8]) -> Option<RowId> {
    let text = raw::text_of(body).ok()?;
    Some(digest(|digest| feed_json(text, digest)))
}

/// The row id of a Protobuf key, from its bytes. Decoding can leave fields out, as in JSON.
pub(crate) fn from_protobuf(body: &[u8]) -> RowId {
    digest(|digest| sized(b'p', without_indexes(body), digest))
}

/// The row id of a key in Avro or in Connect's envelope. If the key is a struct, `positions` are those of its fields.
/// `scales` are those of its decimal fields, or its own.
pub(crate) fn from_value(key: &Value, positions: &[usize], scales: &[Option<i32>]) -> RowId {
    let is_plain = positions.iter().copied().eq(0..positions.len()) && scales.iter().all(Option::is_none);
    match (key, scales) {
        _ if is_plain => digest(|digest| feed(key, digest)),
        (Value::Struct(values), _) => {
            let mut placed = nulls(positions.iter().max().map_or(0, |last| last + 1));
            for ((value, &position), &scale) in values.iter().zip(positions).zip(scales) {
                placed[position] = normalized(value, scale);
            }
            digest(|digest| feed(&Value::Struct(placed), digest))
        }
        (_, scales) => digest(|digest| feed(&normalized(key, scales.first().copied().flatten()), digest)),
    }
}

/// A decimal as its digits and their scale, without zeros at the end: 1.00 is 1, and not 100.
fn normalized(value: &Value, scale: Option<i32>) -> Value {
    if let (Value::Bytes(unscaled), Some(scale)) = (value, scale)
        && let Ok(number) = decimal::number(unscaled, scale)
    {
        let (digits, scale) = number.normalized().into_bigint_and_exponent();
        return Value::Struct(vec![
            Value::Int(scale),
            Value::Bytes(digits.to_signed_bytes_be().into()),
        ]);
    }
    value.clone()
}

fn digest(fill: impl FnOnce(&mut Sha256)) -> RowId {
    let mut digest = Sha256::new();
    fill(&mut digest);
    id_of(&digest.finalize())
}

/// Strips the message indexes from a Protobuf payload: their count, and then the indexes, all zigzag varints.
fn without_indexes(body: &[u8]) -> &[u8] {
    let count = usize::from(body.first().map_or(0, |count| count / 2));
    let mut ends = (1..).zip(body).filter(|(_, byte)| **byte < 0x80);
    &body[ends.nth(count).map_or(0, |(end, _)| end)..]
}

/// Hashes the members that are not null, by name. Any other value counts as one member.
fn feed_json(text: &str, digest: &mut Sha256) {
    let mut members = raw::members(text).unwrap_or_else(|| vec![("".into(), text.trim())]);
    members.sort_unstable();
    for (name, value) in members.into_iter().filter(|(_, value)| *value != "null") {
        sized(b'k', name.as_bytes(), digest);
        match raw::string(value) {
            Some(string) => sized(b'b', string.as_bytes(), digest),
            None => sized(b'j', raw::compact(value).as_bytes(), digest),
        }
    }
}

fn tagged(tag: u8, number: u64, digest: &mut Sha256) {
    digest.update([tag]);
    digest.update(number.to_be_bytes());
}

fn sized(tag: u8, bytes: &[u8], digest: &mut Sha256) {
    tagged(tag, bytes.len() as u64, digest);
    digest.update(bytes);
}

fn feed(value: &Value, digest: &mut Sha256) {
    match value {
        Value::Null => tagged(b'n', 0, digest),
        Value::Boolean(value) => tagged(b't', u64::from(*value), digest),
        Value::BigNumber(text) => sized(b'd', text.as_bytes(), digest),
        Value::Int(value) | Value::Time(_, value) => tagged(b'i', *value as u64, digest),
        Value::Float(value) => tagged(b'f', value.to_bits(), digest),
        Value::String(text) => sized(b'b', text.as_bytes(), digest),
        Value::Bytes(bytes) => sized(b'b', bytes, digest),
        Value::Array(items) => {
            tagged(b'a', items.len() as u64, digest);
            items.iter().for_each(|item| feed(item, digest));
        }
        Value::Map(entries) => {
            tagged(b'm', entries.len() as u64, digest);
            entries
                .iter()
                .flat_map(|(key, value)| [key, value])
                .for_each(|part| feed(part, digest));
        }
        Value::Struct(fields) => {
            let count = fields
                .iter()
                .rposition(|field| !field.is_null())
                .map_or(0, |last| last + 1);
            tagged(b's', count as u64, digest);
            fields[..count].iter().for_each(|field| feed(field, digest));
        }
    }
}
