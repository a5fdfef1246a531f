//! A record as `kcat -J` prints it. That is not quite JSON: its strings have the record's bytes, also those that are no UTF-8.

use std::fmt;

use bytes::Bytes;
use klamm_client::producer::ProducerRecord;
use klamm_protocol::Str;
use serde::de::{Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

/// Unknown members are refused: beside `payload_error`, a null is no tombstone.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct KcatRecord {
    topic: String,
    partition: i32,
    #[serde(rename = "offset")]
    _offset: i64,
    #[serde(rename = "tstype")]
    _timestamp_type: Option<String>,
    #[serde(rename = "ts")]
    timestamp_ms: Option<i64>,
    #[serde(rename = "broker")]
    _broker: Option<i32>,
    #[serde(default)]
    headers: KcatHeaders,
    key: Option<ByteString>,
    payload: Option<ByteString>,
}

/// Whether a line has the members by which kcat's records differ from ours and from Connect's envelope.
pub(crate) fn is_from_kcat(line: &[u8]) -> bool {
    let members = serde_json::from_slice::<std::collections::BTreeMap<String, IgnoredAny>>(line);
    members.is_ok_and(|members| members.contains_key("payload") && members.contains_key("offset"))
}

pub(crate) fn parse(line: &[u8]) -> serde_json::Result<ProducerRecord> {
    let record: KcatRecord = serde_json::from_slice(line)?;
    Ok(ProducerRecord {
        topic: record.topic.into(),
        partition: Some(record.partition),
        // kcat prints 0 for a record without a timestamp.
        timestamp_ms: record.timestamp_ms.filter(|ms| *ms > 0),
        key: record.key.map(|key| key.0),
        value: record.payload.map(|payload| payload.0),
        headers: record.headers.0,
    })
}

struct ByteString(Bytes);

impl<'de> Deserialize<'de> for ByteString {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<ByteString, D::Error> {
        input.deserialize_bytes(ByteStringVisitor)
    }
}

struct ByteStringVisitor;

impl Visitor<'_> for ByteStringVisitor {
    type Value = ByteString;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a string, as kcat prints it without -s")
    }

    fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<ByteString, E> {
        Ok(ByteString(Bytes::copy_from_slice(bytes)))
    }
}

/// A list in which names and values alternate, or an object. Names may repeat in both.
#[derive(Default)]
struct KcatHeaders(Vec<(Str, Option<Bytes>)>);

impl<'de> Deserialize<'de> for KcatHeaders {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<KcatHeaders, D::Error> {
        input.deserialize_any(KcatHeaders::default())
    }
}

impl<'de> Visitor<'de> for KcatHeaders {
    type Value = KcatHeaders;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("the names and values of headers")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut list: A) -> Result<KcatHeaders, A::Error> {
        while let Some(name) = list.next_element::<String>()? {
            let value = list.next_element::<Option<ByteString>>()?;
            let value = value.ok_or_else(|| A::Error::custom(format!("the header {name} has no value")))?;
            self.0.push((name.into(), value.map(|value| value.0)));
        }
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut object: A) -> Result<KcatHeaders, A::Error> {
        while let Some((name, value)) = object.next_entry::<String, Option<ByteString>>()? {
            self.0.push((name.into(), value.map(|value| value.0)));
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(members: &[u8]) -> Vec<u8> {
        let start = br#"{"topic":"t","partition":2,"offset":0,"tstype":"create","ts":5,"broker":1,"#;
        [start, members, b"}"].concat()
    }

    #[test]
    fn bytes_tombstones_and_repeated_headers_are_kept() {
        let line =
            line(b"\"headers\":[\"h\",\"\xfe\",\"h\",null],\"key\":\"\\u0000\xff\\n\",\"payload\":null");
        assert!(is_from_kcat(&line));
        let record = parse(&line).unwrap();
        assert_eq!((record.partition, record.timestamp_ms), (Some(2), Some(5)));
        assert_eq!(
            (record.key, record.value),
            (Some(vec![0, 0xff, b'\n'].into()), None)
        );
        assert_eq!(
            record.headers,
            [("h".into(), Some(vec![0xfe].into())), ("h".into(), None)]
        );
    }

    #[test]
    fn a_record_that_has_lost_its_bytes_is_refused() {
        for (members, problem) in [
            (
                r#""key":null,"payload":null,"payload_error":"bad magic""#,
                "payload_error",
            ),
            (r#""key":null,"payload":{"id":1}"#, "without -s"),
            (r#""headers":["h"],"key":null,"payload":"a""#, "h has no value"),
        ] {
            let error = parse(&line(members.as_bytes())).unwrap_err().to_string();
            assert!(error.contains(problem), "{error}");
        }
    }
}
