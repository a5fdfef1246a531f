//! MySQL's binary JSON, and the differences that a partial update logs. Pure.
//!
//! ```text
//! document   type 1 · value
//! container  count · size · for an object, each: a key's offset, its length 2 · each: type 1, offset or small value · ...
//! ```
//!
//! Counts and offsets have 2 bytes in the small form, and 4 in the large one.

use base64::Engine;

use super::byte_reader::{ByteReader, ParseResult, text};
use super::numbers::{decimal, decimal_bytes};

/// The server allows 100 levels.
const DEPTH_MAX: usize = 128;

#[derive(Debug, PartialEq)]
pub(crate) enum JsonDocument {
    /// Keys are in the server's order: by length, and then by bytes.
    Object(Vec<(String, JsonDocument)>),
    Array(Vec<JsonDocument>),
    /// As JSON.
    Scalar(String),
}

fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// Limits the bytes that parsing may read. Offsets may point at the same bytes many times, so every read counts.
struct ParseBudget(usize);

impl ParseBudget {
    fn spend(&mut self, bytes: usize) -> ParseResult<()> {
        self.0 = self.0.checked_sub(bytes).ok_or("its JSON is malformed")?;
        Ok(())
    }

    fn value(&mut self, kind: u8, mut input: ByteReader<'_>, depth: usize) -> ParseResult<JsonDocument> {
        Ok(JsonDocument::Scalar(match kind {
            0..=3 if depth < DEPTH_MAX => return self.container(kind, input.0, depth + 1),
            4 => (*["null", "true", "false"]
                .get(usize::from(input.byte()?))
                .ok_or("its JSON is malformed")?)
            .to_owned(),
            5 => (input.uint_le(2)? as i16).to_string(),
            6 => input.uint_le(2)?.to_string(),
            7 => (input.uint_le(4)? as i32).to_string(),
            8 => input.uint_le(4)?.to_string(),
            9 => (input.uint_le(8)? as i64).to_string(),
            10 => input.uint_le(8)?.to_string(),
            11 => format!("{:?}", f64::from_bits(input.uint_le(8)?)),
            12 => quoted(&String::from_utf8_lossy(self.sized(&mut input)?)),
            15 => opaque(input.byte()?, ByteReader(self.sized(&mut input)?))?,
            _ => return Err("its JSON is malformed".to_owned()),
        }))
    }

    /// Bytes after a length with 7 bits in each byte.
    fn sized<'a>(&mut self, input: &mut ByteReader<'a>) -> ParseResult<&'a [u8]> {
        let mut length = 0;
        for shift in (0..35).step_by(7) {
            let byte = input.byte()?;
            length |= usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                break;
            }
        }
        self.spend(length)?;
        input.take(length)
    }

    fn container(&mut self, kind: u8, bytes: &[u8], depth: usize) -> ParseResult<JsonDocument> {
        let (is_object, width) = (kind < 2, if kind & 1 == 0 { 2 } else { 4 });
        let at = |offset: u64| {
            bytes
                .get(offset as usize..)
                .map(ByteReader)
                .ok_or("its JSON is malformed")
        };
        let mut input = ByteReader(bytes);
        let (count, _size) = (input.uint_le(width)? as usize, input.take(width)?);
        self.spend(count * (1 + width))?;
        let (mut keys, mut values) = (Vec::new(), Vec::new());
        for _ in 0..if is_object { count } else { 0 } {
            let (offset, length) = (input.uint_le(width)?, input.uint_le(2)? as usize);
            self.spend(length)?;
            keys.push(text(at(offset)?.take(length)?));
        }
        for _ in 0..count {
            let (kind, mut entry) = (input.byte()?, ByteReader(input.take(width)?));
            let is_inlined = matches!(kind, 4..=6) || (width == 4 && matches!(kind, 7 | 8));
            let value = if is_inlined {
                entry
            } else {
                at(entry.uint_le(width)?)?
            };
            values.push(self.value(kind, value, depth)?);
        }
        Ok(match is_object {
            true => JsonDocument::Object(keys.into_iter().zip(values).collect()),
            false => JsonDocument::Array(values),
        })
    }
}

/// A value of one of SQL's types, as the server prints it.
fn opaque(kind: u8, mut input: ByteReader<'_>) -> ParseResult<String> {
    if kind == 246 {
        let (digits, scale) = (input.byte()?, input.byte()?);
        return decimal(input.take(decimal_bytes(digits, scale))?, digits, scale);
    }
    if !matches!(kind, 7 | 10..=12) {
        let encoded = base64::engine::general_purpose::STANDARD.encode(input.0);
        return Ok(format!("\"base64:type{kind}:{encoded}\""));
    }
    let packed = input.uint_le(8)? as i64;
    let (whole, us) = (packed.unsigned_abs() >> 24, packed.unsigned_abs() & 0xff_ffff);
    let date = format!(
        "{:04}-{:02}-{:02}",
        (whole >> 22) / 13,
        (whole >> 22) % 13,
        whole >> 17 & 31
    );
    let time = |hours: u64| format!("{hours:02}:{:02}:{:02}.{us:06}", whole >> 6 & 63, whole & 63);
    Ok(match kind {
        10 => format!("\"{date}\""),
        11 => format!(
            "\"{}{}\"",
            if packed < 0 { "-" } else { "" },
            time(whole >> 12 & 1023)
        ),
        _ => format!("\"{date} {}\"", time(whole >> 12 & 31)),
    })
}

/// A step of a path.
enum PathStep {
    Member(String),
    Index(usize),
    /// `[last - N]`
    FromEnd(usize),
}

fn steps(path: &str) -> Option<Vec<PathStep>> {
    let (mut rest, mut steps) = (path.strip_prefix('$')?, Vec::new());
    while !rest.is_empty() {
        if let Some(parenthesized) = rest.strip_prefix('[') {
            let (index, after) = parenthesized.split_once(']')?;
            steps.push(match index.strip_prefix("last") {
                Some("") => PathStep::FromEnd(0),
                Some(back) => PathStep::FromEnd(back.trim_start_matches([' ', '-']).parse().ok()?),
                None => PathStep::Index(index.parse().ok()?),
            });
            rest = after;
        } else if rest.starts_with(".\"") {
            let mut names = serde_json::Deserializer::from_str(&rest[1..]).into_iter::<String>();
            steps.push(PathStep::Member(names.next()?.ok()?));
            rest = &rest[1 + names.byte_offset()..];
        } else {
            let name = rest.strip_prefix('.')?;
            let (name, after) = name.split_at(name.find(['.', '[']).unwrap_or(name.len()));
            steps.push(PathStep::Member(name.to_owned()));
            rest = after;
        }
    }
    Some(steps)
}

const REPLACE: u8 = 0;
const INSERT: u8 = 1;
const REMOVE: u8 = 2;

impl JsonDocument {
    pub(crate) fn parse(bytes: &[u8]) -> ParseResult<JsonDocument> {
        match bytes.split_first() {
            // Outside strict mode, a NOT NULL column stores an empty value instead of NULL.
            None => Ok(JsonDocument::Scalar("null".to_owned())),
            Some((kind, rest)) => ParseBudget(bytes.len()).value(*kind, ByteReader(rest), 0),
        }
    }

    /// Applies differences. Each is `operation 1 · path · value, unless it removes`.
    pub(crate) fn apply(&mut self, differences: &[u8]) -> ParseResult<()> {
        let mut input = ByteReader(differences);
        while let Ok(operation) = input.byte() {
            let path = &text(input.sized()?);
            let value = if operation == REMOVE {
                None
            } else {
                Some(JsonDocument::parse(input.sized()?)?)
            };
            let applied = steps(path)
                .filter(|steps| steps.len() <= DEPTH_MAX)
                .and_then(|steps| self.change(&steps, operation, value));
            applied.ok_or("a partial update of its JSON does not fit the value before it")?;
        }
        Ok(())
    }

    fn change(&mut self, steps: &[PathStep], operation: u8, value: Option<JsonDocument>) -> Option<()> {
        let Some((step, rest)) = steps.split_first() else {
            *self = value.filter(|_| operation == REPLACE)?;
            return Some(());
        };
        let is_last = rest.is_empty();
        match (self, step) {
            (JsonDocument::Object(members), PathStep::Member(name)) => {
                match members.binary_search_by(|(key, _)| (key.len(), key).cmp(&(name.len(), name))) {
                    Ok(at) if is_last && operation == REMOVE => drop(members.remove(at)),
                    Ok(at) => members[at].1.change(rest, operation, value)?,
                    Err(at) if is_last && operation == INSERT => members.insert(at, (name.clone(), value?)),
                    Err(_) => return None,
                }
            }
            (JsonDocument::Array(items), PathStep::Index(index) | PathStep::FromEnd(index)) => {
                let at = match step {
                    PathStep::FromEnd(_) => items.len().checked_sub(index.checked_add(1)?),
                    _ => Some(*index),
                };
                match operation {
                    INSERT if is_last => items.insert(at.unwrap_or(0).min(items.len()), value?),
                    REMOVE if is_last => drop(items.remove(at.filter(|at| *at < items.len())?)),
                    _ => items.get_mut(at?)?.change(rest, operation, value)?,
                }
            }
            // A path treats any other value as an array of one.
            (other, PathStep::Index(0) | PathStep::FromEnd(0)) => other.change(rest, operation, value)?,
            _ => return None,
        }
        Some(())
    }

    /// As Debezium writes it, without spaces.
    pub(crate) fn write(&self, out: &mut String) {
        match self {
            JsonDocument::Scalar(text) => out.push_str(text),
            JsonDocument::Array(items) => {
                out.push('[');
                for (at, item) in items.iter().enumerate() {
                    out.push_str(if at == 0 { "" } else { "," });
                    item.write(out);
                }
                out.push(']');
            }
            JsonDocument::Object(members) => {
                out.push('{');
                for (at, (key, value)) in members.iter().enumerate() {
                    out.extend([if at == 0 { "" } else { "," }, &quoted(key), ":"]);
                    value.write(out);
                }
                out.push('}');
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_that_contains_itself_or_is_cut_gets_an_error() {
        // An array whose two items are the array.
        let circle = [2, 2, 0, 10, 0, 2, 0, 0, 2, 0, 0];
        for length in 1..=circle.len() {
            assert!(JsonDocument::parse(&circle[..length]).is_err());
        }
        let mut empty = JsonDocument::Array(Vec::new());
        assert!(empty.apply(&[REMOVE, 4, b'$', b'[', b'0', b']']).is_err());
    }
}
