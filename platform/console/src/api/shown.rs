//! Records as JSON, and searching in them.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use klamm_protocol::record::Record;
use regex::bytes::{Regex, RegexBuilder};
use serde_json::{Value, json};

use super::merge::Placed;
use crate::failure::Failure;

/// How many headers of a record are shown.
const HEADERS_MAX: usize = 100;

/// The largest key or value that is decoded with a schema, in bytes: the decoded form takes many times as much.
const READ_MAX: usize = 1 << 20;

/// The longest search text, in characters.
const SEARCH_MAX: usize = 200;

/// How much of a record is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Size {
    /// Enough for a list.
    Glance,
    /// As much as a page can show.
    Whole,
}

impl Size {
    /// How much of key and value is shown, in bytes.
    fn content(self) -> usize {
        match self {
            Size::Glance => 4 << 10,
            Size::Whole => 4 << 20,
        }
    }

    /// How much of a header's name and value is shown, in bytes.
    fn header(self) -> usize {
        match self {
            Size::Glance => 100,
            Size::Whole => 16 << 10,
        }
    }
}

/// A record in its displayed form.
#[derive(Debug)]
pub struct Row {
    pub offset: i64,
    timestamp_ms: i64,
    pub json: Value,
    /// The approximate size in an answer, in bytes.
    pub bytes: usize,
    /// Key and value, if they may begin with a schema's id: the name in `json`, the bytes, and how many may be shown.
    pub framed: Vec<(&'static str, Bytes, usize)>,
}

impl Placed for Row {
    fn offset(&self) -> i64 {
        self.offset
    }

    fn timestamp_ms(&self) -> i64 {
        self.timestamp_ms
    }
}

impl Row {
    /// A record of the batch at this offset.
    pub fn of(partition: i32, first: i64, record: &Record, size: Size) -> Row {
        let offset = first.saturating_add(i64::from(record.offset_delta));
        let mut bytes = 200;
        let mut show = |content: &Option<Bytes>, most: usize| {
            let content = content.as_ref()?;
            bytes += content.len().min(most) + 50;
            Some(shown(content, most))
        };
        let headers = record.headers.iter().take(HEADERS_MAX).map(|(name, value)| {
            let name = Some(Bytes::copy_from_slice(name.as_bytes()));
            json!({ "name": show(&name, size.header()), "value": show(value, size.header()) })
        });
        let headers: Vec<Value> = headers.collect();
        let json = json!({
            "partition": partition,
            "offset": offset,
            "time": (record.timestamp_ms >= 0).then_some(record.timestamp_ms),
            "key": show(&record.key, size.content()),
            "value": show(&record.value, size.content()),
            "headers": headers,
            "headers_left_out": record.headers.len().saturating_sub(HEADERS_MAX),
        });
        let most = size.content();
        let parts = [("key", &record.key), ("value", &record.value)].into_iter();
        let framed = parts.filter_map(|(name, content)| {
            let content = content.as_ref()?;
            let is_framed = content.first() == Some(&0) && (5..=most.min(READ_MAX)).contains(&content.len());
            // A copy, as a slice would keep the whole batch in memory.
            is_framed.then(|| (name, Bytes::copy_from_slice(content), 2 * most))
        });
        Row {
            offset,
            timestamp_ms: record.timestamp_ms,
            json,
            bytes,
            framed: framed.collect(),
        }
    }

    /// A row in place of records that cannot be read.
    pub fn unreadable(partition: i32, offset: i64, timestamp_ms: i64, problem: &str) -> Row {
        let json =
            json!({ "partition": partition, "offset": offset, "time": timestamp_ms, "problem": problem });
        Row {
            offset,
            timestamp_ms,
            json,
            bytes: 200 + problem.len(),
            framed: Vec::new(),
        }
    }
}

/// Text as text, other bytes as base64. Short content may be a number, which is added.
fn shown(content: &Bytes, most: usize) -> Value {
    let is_cut = content.len() > most;
    let part = &content[..content.len().min(most)];
    let text = match std::str::from_utf8(part) {
        Ok(text) => Some(text),
        // The text was cut inside a character.
        Err(error) if is_cut && error.error_len().is_none() => {
            std::str::from_utf8(&part[..error.valid_up_to()]).ok()
        }
        Err(_) => None,
    };
    let is_text = |text: &&str| {
        !text
            .chars()
            .any(|c| c.is_control() && !matches!(c, '\n' | '\r' | '\t'))
    };
    if let Some(text) = text.filter(is_text) {
        return json!({ "text": text, "bytes": content.len(), "is_cut": is_cut });
    }
    let number = match part {
        _ if is_cut => None,
        &[a, b, c, d] => Some(i64::from(i32::from_be_bytes([a, b, c, d]))),
        part => part.try_into().ok().map(i64::from_be_bytes),
    };
    json!({
        "base64": STANDARD.encode(part),
        // As a string, since JavaScript would round it.
        "number": number.map(|number| number.to_string()),
        "bytes": content.len(),
        "is_cut": is_cut,
    })
}

/// A case-insensitive search in keys, values and headers.
pub struct Search(Option<Regex>);

impl Search {
    /// An empty text matches everything.
    pub fn new(text: &str) -> Result<Search, Failure> {
        if text.is_empty() {
            return Ok(Search(None));
        }
        if text.chars().count() > SEARCH_MAX {
            return Err(Failure::wrong(format!(
                "a search has at most {SEARCH_MAX} characters"
            )));
        }
        let pattern = RegexBuilder::new(&regex::escape(text))
            .case_insensitive(true)
            .build();
        let pattern = pattern.map_err(|_| Failure::wrong("this cannot be searched for"))?;
        Ok(Search(Some(pattern)))
    }

    pub fn is_for_all(&self) -> bool {
        self.0.is_none()
    }

    pub fn finds(&self, record: &Record) -> bool {
        let Some(pattern) = &self.0 else { return true };
        let is_in = |content: &Option<Bytes>| {
            let content = content.as_ref();
            content.is_some_and(|content| pattern.is_match(content))
        };
        let mut headers = record.headers.iter();
        is_in(&record.key)
            || is_in(&record.value)
            || headers.any(|(name, value)| pattern.is_match(name.as_bytes()) || is_in(value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_shown_as_text_only_where_they_are_text() {
        let see = |content: &'static [u8]| shown(&Bytes::from_static(content), 6);
        assert_eq!(see("zwölf".as_bytes())["text"], "zwölf");
        // Cut between the two bytes of ö.
        assert_eq!(see("fünf ölf".as_bytes())["text"], "fünf ");
        assert_eq!(see(b"\0\0\0\x05")["number"], "5");
        assert_eq!(see(b"\xff\xfe")["base64"], "//4=");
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
        let row = Row::of(0, 7, &record, Size::Glance);
        assert_eq!((row.offset, &row.json["headers_left_out"]), (7, &900.into()));
        let bytes = row.json.to_string().len();
        assert!(bytes < 80_000, "{bytes}");
    }
}
