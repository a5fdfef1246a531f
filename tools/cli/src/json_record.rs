//! A record as a JSON object: `klamm consume` writes it, and `klamm produce` and seeds read it. They also
//! read the objects of the console's export, and those of kcat.

use std::collections::BTreeMap;
use std::io::{self, Write};

use bytes::Bytes;
use klamm_client::consumer::ConsumedRecord;
use klamm_client::producer::ProducerRecord;
use klamm_protocol::Str;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use crate::binary::Encoding;
use crate::codec::{Decoded, Field};
use crate::kcat_record;

/// Appends a record, and a line end. `decoded` has the results of decoding its key and its value. A record with
/// the id of a schema names its `cluster`, since that id may stand for another schema elsewhere.
pub(crate) fn write(
    record: &ConsumedRecord,
    decoded: &[Decoded; 2],
    cluster: Option<&str>,
    out: &mut Vec<u8>,
) -> io::Result<()> {
    out.extend_from_slice(b"{\"topic\":");
    serde_json::to_writer(&mut *out, &*record.topic)?;
    let (partition, offset, timestamp) = (record.partition, record.offset, record.timestamp_ms);
    write!(
        out,
        ",\"partition\":{partition},\"offset\":{offset},\"timestamp\":{timestamp}"
    )?;
    write_decoded("key", record.key.as_deref(), &decoded[0], out)?;
    write_decoded("value", record.value.as_deref(), &decoded[1], out)?;
    out.extend_from_slice(b",\"headers\":[");
    for (index, (name, value)) in record.headers.iter().enumerate() {
        out.extend_from_slice(if index == 0 { b"{\"name\":" } else { b",{\"name\":" });
        serde_json::to_writer(&mut *out, &**name)?;
        write_bytes("value", value.as_deref(), out)?;
        out.push(b'}');
    }
    out.push(b']');
    let has_schema_id = Field::Key.has_schema_id(record.key.as_deref(), &record.headers)
        || Field::Value.has_schema_id(record.value.as_deref(), &record.headers);
    if let Some(cluster) = cluster.filter(|_| has_schema_id) {
        out.extend_from_slice(b",\"cluster\":");
        serde_json::to_writer(&mut *out, cluster)?;
    }
    out.write_all(b"}\n")
}

fn write_decoded(name: &str, bytes: Option<&[u8]>, decoded: &Decoded, out: &mut Vec<u8>) -> io::Result<()> {
    match decoded {
        Decoded::Unchanged => write_bytes(name, bytes, out),
        Decoded::Json(id) => {
            write!(out, ",\"{name}_schema_id\":{id},\"{name}\":")?;
            out.write_all(bytes.unwrap_or_default())
        }
        Decoded::Failed(problem) => {
            write!(
                out,
                ",\"{name}_error\":{},\"{name}_hex\":\"",
                serde_json::to_string(problem)?
            )?;
            Encoding::Hex.write(bytes.unwrap_or_default(), out);
            out.write_all(b"\"")
        }
    }
}

fn write_bytes(name: &str, bytes: Option<&[u8]>, out: &mut Vec<u8>) -> io::Result<()> {
    out.extend_from_slice(b",\"");
    out.extend_from_slice(name.as_bytes());
    match bytes.map(std::str::from_utf8).transpose() {
        Ok(text) => {
            out.extend_from_slice(b"\":");
            Ok(serde_json::to_writer(out, &text)?)
        }
        Err(_) => {
            out.extend_from_slice(b"_hex\":\"");
            Encoding::Hex.write(bytes.unwrap_or_default(), out);
            out.write_all(b"\"")
        }
    }
}

/// A parsed record. Its key and its value are kept separately, since a schema may still have to encode them.
pub(crate) struct JsonRecord {
    /// The topic is empty if the object names none.
    pub record: ProducerRecord,
    pub key: Option<Content>,
    pub value: Option<Content>,
    /// The id of the cluster that it was exported from.
    pub cluster: Option<String>,
}

/// A key or a value.
pub(crate) enum Content {
    /// From `key_hex` or `value_hex`.
    Bytes(Bytes),
    /// JSON text.
    Json(String),
    /// JSON text that `klamm consume --decode` has made with a schema.
    Decoded(String),
    /// The same from the console, with the bytes that it was made from.
    Exported(String, Bytes),
}

/// A misspelt member must not turn a record into a tombstone, so unknown ones are refused.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with key and value")]
struct Members<'a> {
    topic: Option<String>,
    partition: Option<i32>,
    timestamp: Option<i64>,
    #[serde(borrow)]
    key: Option<&'a RawValue>,
    key_hex: Option<String>,
    key_schema_id: Option<i32>,
    #[serde(borrow, default, deserialize_with = "present")]
    value: Option<&'a RawValue>,
    value_hex: Option<String>,
    value_schema_id: Option<i32>,
    #[serde(borrow)]
    headers: Option<&'a RawValue>,
    cluster: Option<String>,
    #[serde(rename = "offset")]
    _offset: Option<IgnoredAny>,
    #[serde(rename = "key_error")]
    _key_error: Option<IgnoredAny>,
    #[serde(rename = "value_error")]
    _value_error: Option<IgnoredAny>,
    // The rest are those of the console.
    time: Option<String>,
    key_format: Option<String>,
    key_framed: Option<String>,
    value_format: Option<String>,
    value_framed: Option<String>,
    problem: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Header<'a> {
    name: String,
    #[serde(borrow)]
    value: Option<&'a RawValue>,
    value_hex: Option<String>,
}

/// Distinguishes `null` from a missing member.
fn present<'de, D: serde::Deserializer<'de>>(input: D) -> Result<Option<&'de RawValue>, D::Error> {
    <&RawValue>::deserialize(input).map(Some)
}

impl JsonRecord {
    /// Parses one object.
    ///
    /// # Errors
    /// What is wrong with it.
    pub(crate) fn parse(text: &[u8]) -> Result<JsonRecord, String> {
        // serde would take the elements of an array for the members.
        if !text.trim_ascii_start().starts_with(b"{") {
            return Err("an object with key and value is expected".to_owned());
        }
        let members: Members = match serde_json::from_slice(text) {
            Err(_) if kcat_record::is_from_kcat(text) => return JsonRecord::from_kcat(text),
            members => members.map_err(in_words)?,
        };
        if members.value.is_none() && members.value_hex.is_none() {
            return Err("it has no `value`; use null for a tombstone".to_owned());
        }
        if let Some(problem) = members.problem {
            return Err(format!("the console could not export all of it ({problem})"));
        }
        let time = members
            .time
            .as_deref()
            .map(chrono::DateTime::parse_from_rfc3339)
            .transpose();
        let time_ms = time
            .map_err(|error| format!("time: {error}"))?
            .map(|time| time.timestamp_millis());
        let key = Content::of("key", members.key, members.key_hex, members.key_schema_id)?;
        let value = Content::of("value", members.value, members.value_hex, members.value_schema_id)?;
        Ok(JsonRecord {
            record: ProducerRecord {
                topic: members.topic.map(Str::from).unwrap_or_default(),
                partition: members.partition,
                timestamp_ms: members.timestamp.or(time_ms).filter(|ms| *ms >= 0),
                headers: members.headers.map(headers).transpose()?.unwrap_or_default(),
                ..Default::default()
            },
            key: Content::exported(key, members.key_format.as_deref(), members.key_framed)?,
            value: Content::exported(value, members.value_format.as_deref(), members.value_framed)?,
            cluster: members.cluster,
        })
    }

    /// Reads a line of `kcat -J`.
    fn from_kcat(line: &[u8]) -> Result<JsonRecord, String> {
        let mut record = kcat_record::parse(line).map_err(in_words)?;
        // `Exported` keeps both forms: the bytes are produced as they are, or with --encode the text is encoded by the
        // schema.
        let content = |bytes: Bytes| match String::from_utf8(bytes.to_vec()) {
            Ok(text) => Content::Exported(text, bytes),
            Err(_) => Content::Bytes(bytes),
        };
        Ok(JsonRecord {
            key: record.key.take().map(content),
            value: record.value.take().map(content),
            record,
            cluster: None,
        })
    }
}

/// Headers are a list, in which names may repeat, or an object.
fn headers(json: &RawValue) -> Result<Vec<(Str, Option<Bytes>)>, String> {
    if let Ok(exported) = serde_json::from_str::<Vec<Vec<Option<String>>>>(json.get()) {
        return exported.into_iter().map(exported_header).collect();
    }
    let listed: Result<Vec<Header>, _> = if json.get().starts_with('{') {
        let header = |(name, value)| Header {
            name,
            value,
            value_hex: None,
        };
        let named = serde_json::from_str::<BTreeMap<String, Option<&RawValue>>>(json.get());
        named.map(|named| named.into_iter().map(header).collect())
    } else {
        serde_json::from_str(json.get())
    };
    let header = |header: Header| {
        let value = Content::of("value", header.value, header.value_hex, None)?;
        Ok((header.name.into(), Content::plain(value, "value")?))
    };
    let headers = listed.map_err(in_words);
    let headers = headers.and_then(|listed| listed.into_iter().map(header).collect());
    headers.map_err(|problem: String| format!("headers: {problem}"))
}

/// The console writes a header as `[NAME, TEXT]` or `[NAME, BYTES, "base64"]`.
fn exported_header(parts: Vec<Option<String>>) -> Result<(Str, Option<Bytes>), String> {
    match &parts[..] {
        [Some(name), value] => Ok((name.as_str().into(), value.clone().map(Bytes::from))),
        [Some(name), Some(value), Some(mark)] if mark == "base64" => {
            Ok((name.as_str().into(), Some(base64(value.as_bytes())?)))
        }
        _ => Err("headers: a name and a value are expected".to_owned()),
    }
}

fn base64(text: &[u8]) -> Result<Bytes, String> {
    let bytes = Encoding::Base64.read(text).map(Bytes::from);
    bytes.map_err(|problem| format!("a member {problem}"))
}

/// The objects of an array, such as the console's export, with the oldest first: the order decides which value of a key
/// counts, and the console lists the newest first by default.
///
/// # Errors
/// If it is no array.
pub(crate) fn elements(array: &[u8]) -> Result<Vec<&str>, String> {
    #[derive(Deserialize)]
    struct RecordPosition {
        topic: Option<String>,
        partition: i32,
        offset: i64,
    }
    let all: Vec<&RawValue> = serde_json::from_slice(array).map_err(|error| error.to_string())?;
    let mut all: Vec<&str> = all.into_iter().map(RawValue::get).collect();
    let mut offsets = BTreeMap::new();
    let places = all
        .iter()
        .filter_map(|one| serde_json::from_str::<RecordPosition>(one).ok());
    let mut falls =
        places.filter_map(|at| Some(offsets.insert((at.topic, at.partition), at.offset)? > at.offset));
    if falls.next() == Some(true) {
        all.reverse();
    }
    Ok(all)
}

impl Content {
    /// Applies what the console says about a key or value.
    fn exported(
        content: Option<Content>,
        format: Option<&str>,
        framed: Option<String>,
    ) -> Result<Option<Content>, String> {
        let json = match &content {
            Some(Content::Json(json)) => json.clone(),
            _ => "null".to_owned(),
        };
        Ok(match (format, framed) {
            (_, Some(framed)) => Some(Content::Exported(json, base64(framed.as_bytes())?)),
            (None | Some("text" | "json" | "connect"), None) => content,
            (Some("base64"), None) => Some(Content::Bytes(base64(json.trim_matches('"').as_bytes())?)),
            (Some("avro" | "protobuf"), None) => Some(Content::Decoded(json)),
            (Some(format), None) => {
                return Err(format!("its format is {format}: export it without a decoder"));
            }
        })
    }

    fn of(
        name: &str,
        json: Option<&RawValue>,
        hex: Option<String>,
        schema_id: Option<i32>,
    ) -> Result<Option<Content>, String> {
        let json = json.map(RawValue::get).filter(|json| *json != "null");
        Ok(match (json, hex) {
            (Some(_), Some(_)) => return Err(format!("it has both `{name}` and `{name}_hex`")),
            (None, Some(hex)) => {
                let bytes = Encoding::Hex.read(hex.as_bytes());
                Some(Content::Bytes(
                    bytes.map_err(|problem| format!("{name}_hex {problem}"))?.into(),
                ))
            }
            // A schema's null is no tombstone.
            (json, None) if schema_id.is_some() => Some(Content::Decoded(json.unwrap_or("null").to_owned())),
            (json, None) => json.map(|json| Content::Json(json.to_owned())),
        })
    }

    /// The bytes without a schema: a string's text, and any other value as it is written.
    ///
    /// # Errors
    /// If it needs its schema.
    pub(crate) fn plain(content: Option<Content>, name: &str) -> Result<Option<Bytes>, String> {
        let bytes = |content| match content {
            Content::Bytes(bytes) | Content::Exported(_, bytes) => Ok(bytes),
            Content::Json(json) if json.starts_with('"') => serde_json::from_str::<String>(&json)
                .map(Bytes::from)
                .map_err(in_words),
            Content::Json(json) => Ok(json.into()),
            Content::Decoded(_) => Err(format!(
                "its {name} was decoded with a schema: add --encode, or copy the records without --decode"
            )),
        };
        content.map(bytes).transpose()
    }
}

/// Formats a parse error without its line. The parser counts lines within the object, which would contradict the
/// caller's count.
fn in_words(error: serde_json::Error) -> String {
    let message = error.to_string();
    message
        .rsplit_once(" at line ")
        .map_or(&*message, |(problem, _)| problem)
        .to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<ProducerRecord, String> {
        let JsonRecord {
            record, key, value, ..
        } = JsonRecord::parse(text.as_bytes())?;
        Ok(ProducerRecord {
            key: Content::plain(key, "key")?,
            value: Content::plain(value, "value")?,
            ..record
        })
    }

    #[test]
    fn every_record_is_read_as_it_was_written() {
        let contents = [
            &b""[..],
            b"null",
            b"\"a\"\n\\",
            b"\xff\x00",
            "\u{20ac}".as_bytes(),
        ];
        for content in contents
            .map(|bytes| Some(Bytes::from(bytes)))
            .into_iter()
            .chain([None])
        {
            let record = ConsumedRecord {
                topic: "t".into(),
                partition: 3,
                offset: 7,
                timestamp_ms: 11,
                key: content.clone(),
                value: content.clone(),
                headers: vec![("h".into(), content), ("h".into(), None)],
            };
            let mut line = Vec::new();
            write(&record, &Default::default(), None, &mut line).unwrap();
            let read = read(std::str::from_utf8(&line).unwrap()).unwrap();
            assert_eq!(
                (&*read.topic, read.partition, read.timestamp_ms),
                ("t", Some(3), Some(11))
            );
            assert_eq!(
                (read.key, read.value, read.headers),
                (record.key, record.value, record.headers)
            );
        }
    }

    #[test]
    fn only_a_record_with_the_id_of_a_schema_names_its_cluster() {
        let guid = vec![1; 17];
        for (value, header, is_named) in [
            (vec![0, 0, 0, 0, 7, 9], None, true),
            (vec![9], Some(vec![0, 0, 0, 0, 7]), true),
            (vec![0, 0, 0, 0, 7, 9], Some(guid), false),
            (7_i64.to_be_bytes().to_vec(), None, false),
            (7_i32.to_be_bytes().to_vec(), None, false),
            (b"plain".to_vec(), None, false),
        ] {
            let header = header.map(|id: Vec<u8>| (Str::from("__value_schema_id"), Some(Bytes::from(id))));
            let record = ConsumedRecord {
                topic: "t".into(),
                partition: 0,
                offset: 0,
                timestamp_ms: 0,
                key: None,
                value: Some(Bytes::copy_from_slice(&value)),
                headers: Vec::from_iter(header),
            };
            let mut line = Vec::new();
            write(&record, &Default::default(), Some("c"), &mut line).unwrap();
            let cluster = JsonRecord::parse(&line).unwrap().cluster;
            assert_eq!(cluster.as_deref(), is_named.then_some("c"), "{value:?}");
        }
    }

    #[test]
    fn a_value_that_is_no_string_keeps_its_digits_and_its_order() {
        let record =
            read(r#"{"key": 1, "value": {"b": 0.10000000000000000001,"a":1}, "headers": {"h": 2}}"#).unwrap();
        assert_eq!(record.key.unwrap(), "1");
        assert_eq!(record.value.unwrap(), r#"{"b": 0.10000000000000000001,"a":1}"#);
        assert_eq!(record.headers, [("h".into(), Some("2".into()))]);
    }

    #[test]
    fn an_export_of_the_console_is_read_from_its_oldest_record() {
        let export = br#"[
            {"partition":0,"offset":1,"time":"1970-01-01T00:00:01.500Z","key":"/w==","value":{"a":1},"headers":[["h","/g==","base64"],["n",null]],
             "key_format":"base64","value_format":"avro","problem":null,"value_framed":"AAAAAAEC"},
            {"partition":0,"offset":0,"time":null,"key":null,"value":"a","headers":[],"key_format":null,"value_format":"text","problem":null}]"#;
        let all: Vec<_> = elements(export)
            .unwrap()
            .into_iter()
            .map(|one| read(one).unwrap())
            .collect();
        assert_eq!(all[0].value.as_deref(), Some(&b"a"[..]));
        assert_eq!(all[1].key.as_deref(), Some(&b"\xff"[..]));
        assert_eq!(all[1].value.as_deref(), Some(&b"\0\0\0\0\x01\x02"[..]));
        assert_eq!(
            all[1].headers,
            [("h".into(), Some(vec![0xfe].into())), ("n".into(), None)]
        );
        assert_eq!(all[1].timestamp_ms, Some(1500));
    }

    #[test]
    fn a_mistake_never_becomes_a_tombstone() {
        for (line, problem) in [
            (r#"{"key": "a"}"#, "no `value`"),
            (r#"{"key": "a", "payload": "b"}"#, "unknown field `payload`"),
            (r#"{"value": "a", "value_hex": "00"}"#, "both"),
            (r#"{"value_hex": "0"}"#, "hexadecimal"),
            (r#"{"value": null, "value_schema_id": 1}"#, "--encode"),
            (
                r#"{"value": "a", "headers": [{"key": "a"}]}"#,
                "headers: unknown field",
            ),
            (r#"{"value": "a", "problem": "cut"}"#, "could not export"),
            (r#"{"value": {}, "value_format": "avro"}"#, "--encode"),
            (r#"["t", 0, 0, "k"]"#, "an object"),
        ] {
            let message = read(line).unwrap_err();
            assert!(message.contains(problem), "{line}: {message}");
        }
    }
}
