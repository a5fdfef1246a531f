//! Records as JSON, and searching in them.

use axum::http::StatusCode;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use klamm_formats::frame::{self, KEY_HEADER, VALUE_HEADER};
use klamm_formats::meter::ValueMeter;
use klamm_protocol::record::Record;
use klamm_registry::DecodedValue;
use klamm_support::memory::value_check;
use regex::bytes::{Regex, RegexBuilder};
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::decoders::{Decoder, committed_offset};
use super::decoding::{DecodedRecord, READ_MAX};
use super::display::{DisplayForm, payload_of};
use super::filter::Filter;
use super::merge::Timestamped;
use super::window_key::WindowKey;
use crate::failure::ApiError;

/// How many headers of a record are shown.
const HEADERS_MAX: usize = 100;

/// The longest search text, in characters.
const SEARCH_MAX: usize = 200;

/// How much of a record is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Size {
    /// Enough for a list.
    Preview,
    /// As much as a page can show.
    Whole,
}

impl Size {
    /// How much of key and value is shown, in bytes.
    fn content(self) -> usize {
        match self {
            Size::Preview => 4 << 10,
            Size::Whole => 4 << 20,
        }
    }

    /// How much of a header's name and value is shown, in bytes.
    fn header(self) -> usize {
        match self {
            Size::Preview => 100,
            Size::Whole => 16 << 10,
        }
    }
}

/// The decoders that a visitor has chosen for keys and values.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Decoders {
    pub key: Option<Decoder>,
    pub value: Option<Decoder>,
    /// Whether the records are those of `__consumer_offsets`.
    pub has_offsets: bool,
}

impl Decoders {
    /// Replaces a key and a value by their texts, which are then searched and shown. Returns their sizes before.
    pub(crate) fn apply(self, record: &mut Record) -> [Option<usize>; 2] {
        let key = record.key.as_deref().filter(|_| self.has_offsets);
        let (key, value) = key
            .and_then(|key| committed_offset(key, record.value.as_deref()))
            .unzip();
        let parts = [
            (&mut record.key, self.key, key),
            (&mut record.value, self.value, value.flatten()),
        ];
        parts.map(|(content, decoder, known)| {
            let content = content.as_mut().filter(|content| content.len() <= READ_MAX)?;
            let text = decoder.map_or(known, |decoder| decoder.text(content))?;
            Some(std::mem::replace(content, text.into()).len())
        })
    }
}

/// A record in its displayed form.
#[derive(Debug)]
pub(crate) struct Row {
    pub partition: i32,
    pub offset: i64,
    timestamp_ms: i64,
    /// The producer's id, if the record belongs to a transaction.
    pub transaction_producer: Option<i64>,
    pub json: Value,
    /// The approximate size in a response, in bytes.
    pub bytes: usize,
}

impl Timestamped for Row {
    fn offset(&self) -> i64 {
        self.offset
    }

    fn timestamp_ms(&self) -> i64 {
        self.timestamp_ms
    }
}

impl Row {
    /// The row for a record at this offset, with its decoded key and value.
    pub(crate) fn of(
        partition: i32,
        offset: i64,
        record: &Record,
        decoded_record: &DecodedRecord,
        size: Size,
    ) -> Row {
        if let Some(problem) = &decoded_record.problem {
            return Row::unreadable(partition, offset, record.timestamp_ms, problem);
        }
        let header = |content: &[u8]| raw_json(content, size.header());
        let headers = record.headers.iter().take(HEADERS_MAX).map(
            |(name, value)| json!({ "name": header(name.as_bytes()), "value": value.as_deref().map(header) }),
        );
        let part =
            |content: &Option<Bytes>, decoded: &Option<DecodedValue>, dated: &Option<String>, header| {
                let content = content.as_ref()?;
                let mut part = part(content, decoded.as_ref(), size.content());
                if let Some(window) =
                    WindowKey::recognise(content).filter(|_| header == KEY_HEADER && decoded.is_none())
                {
                    let key = raw_json(window.key, size.header());
                    part["window"] = json!({ "key": key, "start": window.start_ms, "end": window.end_ms });
                }
                if let Some(dated) = dated {
                    part["dated"] = cut(dated, 2 * size.content());
                }
                // JSON shows neither the Protobuf message type nor the branch of a union, so copying the record needs its
                // bytes.
                if let Some(decoded) = decoded.as_ref().filter(|_| part["is_cut"] == false)
                    && let Some((_, body)) = frame::split(content, frame::header(&record.headers, header))
                {
                    part["framed"] = STANDARD
                        .encode([&frame::prefix(decoded.id)[..], &body].concat())
                        .into();
                }
                Some(part)
            };
        let json = json!({
            "partition": partition,
            "offset": offset,
            "time": (record.timestamp_ms >= 0).then_some(record.timestamp_ms),
            "key": part(&record.key, &decoded_record.key, &decoded_record.dated[0], KEY_HEADER),
            "value": part(&record.value, &decoded_record.value, &decoded_record.dated[1], VALUE_HEADER),
            "headers": headers.collect::<Vec<_>>(),
            "headers_left_out": record.headers.len().saturating_sub(HEADERS_MAX),
        });
        Row {
            partition,
            offset,
            timestamp_ms: record.timestamp_ms,
            transaction_producer: None,
            bytes: weight(&json),
            json,
        }
    }

    /// Marks the key and the value that [`Decoders::apply`] has replaced.
    pub(crate) fn with_decoded(mut self, sizes: [Option<usize>; 2]) -> Row {
        for (name, bytes) in ["key", "value"].into_iter().zip(sizes) {
            if let Some(bytes) = bytes.filter(|_| self.json.get(name).is_some()) {
                self.json[name]["bytes"] = bytes.into();
                self.json[name]["is_decoded"] = true.into();
            }
        }
        self
    }

    /// A row in place of records that cannot be read.
    pub(crate) fn unreadable(partition: i32, offset: i64, timestamp_ms: i64, problem: &str) -> Row {
        let json =
            json!({ "partition": partition, "offset": offset, "time": timestamp_ms, "problem": problem });
        Row {
            partition,
            offset,
            timestamp_ms,
            transaction_producer: None,
            json,
            bytes: 200 + problem.len(),
        }
    }
}

/// About the length of the JSON text, in bytes.
fn weight(json: &Value) -> usize {
    match json {
        Value::String(text) => text.len(),
        Value::Array(items) => items.iter().map(weight).sum(),
        Value::Object(members) => members
            .iter()
            .map(|(name, one)| name.len() + 6 + weight(one))
            .sum(),
        _ => 8,
    }
}

fn cut(text: &str, most: usize) -> Value {
    json!({ "text": &text[..text.floor_char_boundary(most)], "bytes": text.len(), "is_cut": text.len() > most })
}

/// A key or a value, with its format.
fn part(content: &[u8], decoded: Option<&DecodedValue>, most: usize) -> Value {
    if let Some(decoded) = decoded {
        // JSON is longer than the bytes that it stands for.
        let mut part = cut(&decoded.json, 2 * most);
        part["bytes"] = content.len().into();
        part["schema"] = json!({ "id": decoded.id, "language": decoded.schema_type.name() });
        part["format"] = "schema".into();
        return part;
    }
    let mut part = raw_json(content, most);
    let first = content.trim_ascii_start().first();
    let format = if part.get("text").is_none() {
        "binary"
    } else if let Some(payload) = payload_of(content) {
        part["payload"] = cut(payload, most);
        "connect"
    } else if matches!(first, Some(b'{' | b'[')) && serde_json::from_slice::<IgnoredAny>(content).is_ok() {
        "json"
    } else {
        "text"
    };
    part["format"] = format.into();
    part
}

/// Text as text, other bytes as base64. Short content may be a number, which is added.
fn raw_json(content: &[u8], most: usize) -> Value {
    let is_cut = content.len() > most;
    let part = &content[..content.len().min(most)];
    let number = match DisplayForm::of(part, is_cut) {
        DisplayForm::Text(text) => return json!({ "text": text, "bytes": content.len(), "is_cut": is_cut }),
        DisplayForm::Integer(number) => Some(number),
        DisplayForm::Binary => None,
    };
    json!({
        "base64": STANDARD.encode(part),
        // As a string, since JavaScript would round it.
        "number": number.map(|number| number.to_string()),
        "bytes": content.len(),
        "is_cut": is_cut,
    })
}

/// A case-insensitive search in keys, values and headers, also in their decoded form; and a filter on fields.
pub(crate) struct Search {
    text: Option<Regex>,
    filter: Filter,
}

impl Search {
    /// An empty text matches everything.
    pub(crate) fn new(text: &str, filter: Filter) -> Result<Search, ApiError> {
        if text.is_empty() {
            return Ok(Search { text: None, filter });
        }
        if text.chars().count() > SEARCH_MAX {
            return Err(ApiError::bad_request(format!(
                "a search has at most {SEARCH_MAX} characters"
            )));
        }
        let pattern = RegexBuilder::new(&text.chars().map(spellings).collect::<String>())
            .case_insensitive(true)
            .build();
        let pattern = pattern.map_err(|_| ApiError::bad_request("this cannot be searched for"))?;
        Ok(Search {
            text: Some(pattern),
            filter,
        })
    }

    pub(crate) fn matches_all(&self) -> bool {
        self.text.is_none() && self.filter.matches_all()
    }

    pub(crate) fn matches_record(
        &self,
        record: &Record,
        decoded_record: &DecodedRecord,
    ) -> Result<bool, ApiError> {
        // The record may match, so the results show its problem.
        if decoded_record.problem.is_some() {
            return Ok(true);
        }
        let texts = [
            (&record.key, &decoded_record.key),
            (&record.value, &decoded_record.value),
        ];
        let [key, value] = texts.map(|(content, decoded)| match decoded {
            Some(decoded) => Some(decoded.json.as_bytes()),
            // Parsed JSON takes many times the memory of its text.
            None => content
                .as_deref()
                .map(|content| &content[..content.len().min(READ_MAX)]),
        });
        let dated = decoded_record
            .dated
            .each_ref()
            .map(|text| text.as_deref().map(str::as_bytes));
        let has_text = self.text.as_ref().is_none_or(|pattern| {
            let is_in = |content: Option<&[u8]>| {
                content.is_some_and(|content| pattern.is_match(content) || is_in_integer(pattern, content))
            };
            let window = record.key.as_deref().and_then(WindowKey::recognise);
            let mut headers = record.headers.iter();
            is_in(record.key.as_deref())
                || window.is_some_and(|window| is_in_integer(pattern, window.key))
                || is_in(record.value.as_deref())
                || (decoded_record.key.is_some() && is_in(key))
                || (decoded_record.value.is_some() && is_in(value))
                || dated.into_iter().any(is_in)
                || headers.any(|(name, value)| pattern.is_match(name.as_bytes()) || is_in(value.as_deref()))
        });
        if !has_text {
            return Ok(false);
        }
        let apply_filter = || self.filter.accepts([key, value], dated, &record.headers);
        ValueMeter::new(value_check())
            .measure_call(apply_filter)
            .map_err(|reason| {
                ApiError::new(
                    StatusCode::UNPROCESSABLE_ENTITY,
                    format!("a record cannot be filtered: {reason}"),
                )
            })?
    }
}

/// Whether a content is shown as an integer whose digits match.
fn is_in_integer(pattern: &Regex, content: &[u8]) -> bool {
    content.len() <= size_of::<i64>()
        && matches!(DisplayForm::of(content, false), DisplayForm::Integer(number) if pattern.is_match(number.to_string().as_bytes()))
}

/// A regular expression for a character of a search, both as it is and as a JSON string may escape it. Python escapes
/// all beyond ASCII, Go `<`, `>` and `&`, and PHP `/`.
fn spellings(character: char) -> String {
    let literal = regex::escape(&character.to_string());
    if character.is_ascii_alphanumeric() || character == ' ' {
        return literal;
    }
    let escaped = |text: String| String::from_iter(text.encode_utf16().map(|unit| format!(r"\\u{unit:04x}")));
    // The search ignores case, but the escapes of a small and a capital letter have different numbers.
    let cases = [
        character.to_string(),
        character.to_lowercase().to_string(),
        character.to_uppercase().to_string(),
    ];
    let backslash = if matches!(character, '"' | '/' | '\\') {
        r"\\?"
    } else {
        ""
    };
    format!("(?:{backslash}{literal}|{})", cases.map(escaped).join("|"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_shown_as_text_only_where_they_are_text() {
        let see = |content: &'static [u8]| raw_json(content, 6);
        assert_eq!(see("zwölf".as_bytes())["text"], "zwölf");
        // Cut between the two bytes of ö.
        assert_eq!(see("fünf ölf".as_bytes())["text"], "fünf ");
        assert_eq!(see(b"\0\0\0\x05")["number"], "5");
        assert_eq!(see(b"\xff\xfe")["base64"], "//4=");
    }

    #[test]
    fn a_content_has_its_format_even_if_it_is_cut() {
        let see = |content: &str| part(content.as_bytes(), None, 8);
        for (content, format) in [
            ("plain words", "text"),
            ("{not JSON}", "text"),
            (r#" {"a": [1, 2, 3]}"#, "json"),
            ("[null, 1]", "json"),
            (r#"{"schema": 1, "payload": 2, "more": 3}"#, "json"),
            ("\0\x01", "binary"),
        ] {
            assert_eq!(see(content)["format"], format, "{content}");
        }
        let enveloped = see(r#"{"schema": {"type": "struct"}, "payload": {"id":1}}"#);
        assert_eq!(
            (&enveloped["format"], &enveloped["is_cut"]),
            (&"connect".into(), &true.into())
        );
        assert_eq!(
            enveloped["payload"],
            json!({ "text": r#"{"id":1}"#, "bytes": 8, "is_cut": false })
        );
    }

    #[test]
    fn a_search_finds_text_that_json_has_escaped() {
        let finds = |text: &str, value: &str| {
            let search = Search::new(text, Filter::new("").unwrap()).unwrap();
            search
                .text
                .unwrap()
                .is_match(value.replace('%', "\\u").as_bytes())
        };
        for (text, value) in [
            ("Zürich", "Z%00fcrich"),
            ("ZÜRICH", "Z%00FCrich"),
            ("école", "%00c9cole"),
            ("zürich", "ZÜRICH"),
            ("😀", "%d83d%de00"),
            ("a/b&c", r"a\/b%0026c"),
            (&"я".repeat(SEARCH_MAX), &"%044f".repeat(SEARCH_MAX)),
        ] {
            assert!(finds(text, value), "{text}");
        }
        assert!(!finds("Zürich", "Z%00f6rich") && !finds("a.c", "abc"));
    }

    #[test]
    fn a_row_is_small_however_large_its_record_is() {
        let large = Bytes::from(vec![b'"'; 1 << 20]);
        let name = "n".repeat(1 << 16);
        let record = Record {
            key: Some(large.clone()),
            value: Some(large.clone()),
            headers: vec![(name.as_str().into(), Some(large)); 1000],
            offset_delta: 0,
            timestamp_ms: 1,
        };
        let row = Row::of(0, 7, &record, &DecodedRecord::default(), Size::Preview);
        assert_eq!((row.offset, &row.json["headers_left_out"]), (7, &900.into()));
        let bytes = row.json.to_string().len();
        assert!(bytes < 80_000, "{bytes}");
    }
}
