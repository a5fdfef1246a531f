//! [`Decoder`]: keys and values without a registered schema as text, in a format that the visitor chooses.

use bytes::Buf;
use klamm_formats::frame::SchemaKey;
use serde::Deserialize;
use serde_json::Value;

/// How deep values may be nested.
const DEPTH_MAX: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Decoder {
    /// UTF-8, also with control characters.
    Text,
    Hex,
    /// Big-endian, in 1, 2, 4 or 8 bytes, as Kafka's serializers write it.
    Integer,
    /// An IEEE 754 number, big-endian, in 4 or 8 bytes.
    Float,
    Uuid,
    Msgpack,
    /// Fields by their numbers.
    Protobuf,
}

impl Decoder {
    /// `None` if the bytes do not have this format.
    pub(crate) fn text(self, mut bytes: &[u8]) -> Option<String> {
        match (self, bytes.len()) {
            (Decoder::Text, _) => Some(String::from_utf8_lossy(bytes).chars().map(visible).collect()),
            (Decoder::Hex, _) => Some(hex(bytes)),
            (Decoder::Integer, length @ (1 | 2 | 4 | 8)) => Some(bytes.get_int(length).to_string()),
            (Decoder::Float, 4) => Some(format!("{:?}", bytes.get_f32())),
            (Decoder::Float, 8) => Some(format!("{:?}", bytes.get_f64())),
            (Decoder::Uuid, _) => Some(SchemaKey::Guid(bytes.try_into().ok()?).to_string()),
            (Decoder::Msgpack, _) => msgpack(&mut bytes, 0).filter(|_| bytes.is_empty()),
            (Decoder::Protobuf, _) => protobuf(bytes, 0),
            (Decoder::Integer | Decoder::Float, _) => None,
        }
    }
}

/// Replaces a control character by its symbol.
fn visible(letter: char) -> char {
    match letter {
        '\n' | '\r' | '\t' => letter,
        ..' ' => char::from_u32(0x2400 + u32::from(letter)).unwrap_or(letter),
        _ if letter.is_control() => char::REPLACEMENT_CHARACTER,
        _ => letter,
    }
}

/// Sixteen bytes a line.
fn hex(bytes: &[u8]) -> String {
    let line = |bytes: &[u8]| Vec::from_iter(bytes.iter().map(|byte| format!("{byte:02x}"))).join(" ");
    Vec::from_iter(bytes.chunks(16).map(line)).join("\n")
}

fn quoted(text: &str) -> String {
    Value::from(text).to_string()
}

/// Bytes in JSON.
fn binary(bytes: &[u8]) -> String {
    format!("\"0x{}\"", hex(bytes).replace([' ', '\n'], ""))
}

fn take<'a>(bytes: &mut &'a [u8], length: u64) -> Option<&'a [u8]> {
    bytes.split_off(..usize::try_from(length).ok()?)
}

/// The next value of MessagePack, in JSON.
fn msgpack(bytes: &mut &[u8], depth: usize) -> Option<String> {
    let kind = bytes.try_get_u8().ok().filter(|_| depth < DEPTH_MAX)?;
    // A number, or a length.
    let number = match kind {
        0x80..=0x9f => u64::from(kind & 0xf),
        0xa0..=0xbf => u64::from(kind & 0x1f),
        0xc4 | 0xc7 | 0xcc | 0xd9 => bytes.try_get_uint(1).ok()?,
        0xc5 | 0xc8 | 0xcd | 0xda | 0xdc | 0xde => bytes.try_get_uint(2).ok()?,
        0xc6 | 0xc9 | 0xce | 0xdb | 0xdd | 0xdf => bytes.try_get_uint(4).ok()?,
        0xcf => bytes.try_get_uint(8).ok()?,
        0xd4..=0xd8 => 1 << (kind - 0xd4),
        _ => 0,
    };
    Some(match kind {
        0..=0x7f | 0xe0.. => kind.cast_signed().to_string(),
        0xc0 => "null".to_owned(),
        0xc1 => return None,
        0xc2 | 0xc3 => (kind == 0xc3).to_string(),
        0xca => Value::from(bytes.try_get_f32().ok()?).to_string(),
        0xcb => Value::from(bytes.try_get_f64().ok()?).to_string(),
        0xcc..=0xcf => number.to_string(),
        0xd0..=0xd3 => Decoder::Integer.text(take(bytes, 1 << (kind - 0xd0))?)?,
        0xa0..=0xbf | 0xd9..=0xdb => quoted(std::str::from_utf8(take(bytes, number)?).ok()?),
        0xc4..=0xc6 => binary(take(bytes, number)?),
        0xc7..=0xc9 | 0xd4..=0xd8 => {
            let extension = bytes.try_get_i8().ok()?;
            format!(
                r#"{{"extension":{extension},"bytes":{}}}"#,
                binary(take(bytes, number)?)
            )
        }
        0x90..=0x9f | 0xdc | 0xdd => {
            let all: Option<Vec<_>> = (0..number).map(|_| msgpack(bytes, depth + 1)).collect();
            format!("[{}]", all?.join(","))
        }
        0x80..=0x8f | 0xde | 0xdf => {
            let entry = |_| {
                // Quoting keys within keys would double their length at each level.
                let key = msgpack(bytes, (depth + 1).max(DEPTH_MAX - 1))?;
                let key = if key.starts_with('"') { key } else { quoted(&key) };
                Some(format!("{key}:{}", msgpack(bytes, depth + 1)?))
            };
            format!(
                "{{{}}}",
                (0..number).map(entry).collect::<Option<Vec<_>>>()?.join(",")
            )
        }
    })
}

fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = bytes.try_get_u8().ok()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

/// A message of Protobuf in JSON. Without its schema, a field of bytes is text if it can be, or else a message.
fn protobuf(mut bytes: &[u8], depth: usize) -> Option<String> {
    let mut fields = std::collections::BTreeMap::<u64, Vec<String>>::new();
    while !bytes.is_empty() {
        let tag = varint(&mut bytes).filter(|tag| (1..1 << 29).contains(&(tag >> 3)) && depth < DEPTH_MAX)?;
        let value = match tag & 7 {
            0 => varint(&mut bytes)?.cast_signed().to_string(),
            1 => format!("\"0x{:016x}\"", bytes.try_get_u64_le().ok()?),
            5 => format!("\"0x{:08x}\"", bytes.try_get_u32_le().ok()?),
            2 => {
                let length = varint(&mut bytes)?;
                let inner = take(&mut bytes, length)?;
                let text = std::str::from_utf8(inner).ok();
                let decoded_record = text.filter(|text| !text.contains(char::is_control)).map(quoted);
                let found = decoded_record
                    .or_else(|| protobuf(inner, depth + 1))
                    .or_else(|| text.map(quoted));
                found.unwrap_or_else(|| binary(inner))
            }
            _ => return None,
        };
        fields.entry(tag >> 3).or_default().push(value);
    }
    let fields = fields.into_iter().map(|(number, values)| match &values[..] {
        [value] => format!("\"{number}\":{value}"),
        values => format!("\"{number}\":[{}]", values.join(",")),
    });
    Some(format!("{{{}}}", Vec::from_iter(fields).join(",")))
}

/// The key and value of a committed offset in `__consumer_offsets`, in JSON; `None` for its other records.
pub(crate) fn committed_offset(mut key: &[u8], value: Option<&[u8]>) -> Option<(String, Option<String>)> {
    fn text(bytes: &mut &[u8], is_compact: bool) -> Option<String> {
        let length = match is_compact {
            true => varint(bytes)?.checked_sub(1)?,
            false => bytes.try_get_uint(2).ok()?,
        };
        Some(quoted(std::str::from_utf8(take(bytes, length)?).ok()?))
    }
    key.try_get_u16().ok().filter(|version| *version < 2)?;
    let (group, topic) = (text(&mut key, false)?, text(&mut key, false)?);
    let partition = key.try_get_i32().ok()?;
    let key = format!(r#"{{"group":{group},"topic":{topic},"partition":{partition}}}"#);
    let Some(mut value) = value else {
        return Some((key, None));
    };
    let version = value.try_get_u16().ok().filter(|version| *version <= 4)?;
    let offset = value.try_get_i64().ok()?;
    let epoch = if version >= 3 {
        value.try_get_i32().ok()?
    } else {
        -1
    };
    let (metadata, time) = (text(&mut value, version == 4)?, value.try_get_i64().ok()?);
    let value =
        format!(r#"{{"offset":{offset},"leader_epoch":{epoch},"metadata":{metadata},"commit_time":{time}}}"#);
    Some((key, Some(value)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_shown_in_the_chosen_format_or_not_at_all() {
        let cases: [(Decoder, &[u8], Option<&str>); 12] = [
            (Decoder::Text, b"a\0\xff", Some("a\u{2400}\u{fffd}")),
            (Decoder::Hex, b"\0\xff", Some("00 ff")),
            (Decoder::Integer, b"\xff\xfe", Some("-2")),
            (Decoder::Integer, b"abc", None),
            (Decoder::Float, b"\x3f\xc0\0\0", Some("1.5")),
            (
                Decoder::Uuid,
                &[0x12; 16],
                Some("12121212-1212-1212-1212-121212121212"),
            ),
            (
                Decoder::Msgpack,
                b"\x82\xa1a\x94\xff\xcd\x01\x00\xd1\xff\x00\xc0\x07\xc4\x01\xfe",
                Some(r#"{"a":[-1,256,-256,null],"7":"0xfe"}"#),
            ),
            (Decoder::Msgpack, b"\xdd\xff\xff\xff\xff", None),
            (Decoder::Msgpack, &[0x81; 10_000], None),
            (Decoder::Msgpack, b"\x01\x02", None),
            (
                Decoder::Protobuf,
                b"\x08\x96\x01\x12\x02hi\x1a\x02\x08\x01\x08\x02",
                Some(r#"{"1":[150,2],"2":"hi","3":{"1":1}}"#),
            ),
            (Decoder::Protobuf, b"\x12\x09a", None),
        ];
        for (decoder, bytes, text) in cases {
            assert_eq!(decoder.text(bytes).as_deref(), text, "{decoder:?}");
        }
    }
}
