//! [`Filter`]: conditions on the fields of keys and values, such as `user.id = 7 and @key ~ "eu"`.
//!
//! A path leads into the value, with `@key` into the key, or with `@header.NAME` into a header, and skips Connect's
//! envelope. A step into an array is an index, or else stands for any element. `and` binds more tightly than `or`.
//!
//! A condition sees a content as its row shows it: a windowed key without its times, and bytes in their [`DisplayForm`].

use std::cell::Cell;
use std::cmp::Ordering;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use klamm_formats::meter::charge_json_tree;
use klamm_protocol::Str;
use regex::Regex;
use serde_json::Value;

use super::dates::DateTime;
use super::display::{DisplayForm, payload_of};
use super::window_key::WindowKey;
use crate::failure::ApiError;

/// The longest filter, in bytes.
const FILTER_MAX: usize = 1000;

/// A path, an operator, a literal, and what joins the next condition. Brackets and the operators of other languages
/// need quotes, or they would be taken for parts of names and match nothing.
const CONDITION: &str = r#"^ *((?:`[^`]*`|[^ =!<>~`"'()\[\]&|])+) *(==?|!=|<=|>=|<|>|~) *("(?:[^"\\]|\\.)*"|'[^']*'|\[\]|[^ "'=<>~()\[&|][^ ()&|]*)( +(?i:and|or) +| *$)"#;

/// Alternatives, each with conditions that all have to hold.
pub(crate) struct Filter(Vec<Vec<Condition>>);

enum Root {
    Key,
    Value,
    Header(String),
}

struct Condition {
    root: Root,
    path: Vec<String>,
    operator: String,
    literal: Value,
    /// The literal as it was typed, without quotes. As a number, `1.10` would lose its last digit.
    typed: String,
    /// The literal, if it is a date or a time.
    moment: Option<DateTime>,
}

impl Filter {
    /// An empty text matches everything.
    pub(crate) fn new(text: &str) -> Result<Filter, ApiError> {
        let wrong = || {
            ApiError::bad_request(
                "a filter looks like user.id = 7 and name ~ \"ali\", with = != < <= > >= or ~",
            )
        };
        let (mut rest, mut alternatives, mut conditions) = (text.trim(), Vec::new(), Vec::new());
        if rest.is_empty() {
            return Ok(Filter(alternatives));
        }
        if rest.len() > FILTER_MAX {
            return Err(ApiError::bad_request(format!(
                "a filter has at most {FILTER_MAX} bytes"
            )));
        }
        let pattern = Regex::new(CONDITION).map_err(|_| wrong())?;
        while !rest.is_empty() {
            let (all, [path, operator, literal, joint]) = pattern.captures(rest).ok_or_else(wrong)?.extract();
            let (root, path) = rooted(path).ok_or_else(wrong)?;
            let written = literal;
            let literal: Value = match literal.strip_prefix('\'') {
                Some(quoted) => quoted.trim_end_matches('\'').into(),
                None => serde_json::from_str(literal).unwrap_or_else(|_| literal.trim_matches('"').into()),
            };
            conditions.push(Condition {
                root,
                path,
                operator: operator.to_owned(),
                typed: literal.as_str().unwrap_or(written).to_owned(),
                moment: literal.as_str().and_then(DateTime::parse),
                literal,
            });
            if !joint.trim().eq_ignore_ascii_case("and") {
                alternatives.push(std::mem::take(&mut conditions));
            }
            rest = &rest[all.len()..];
        }
        Ok(Filter(alternatives))
    }

    pub(crate) fn matches_all(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a record matches. A text that is not JSON is one string. `contents` are the key and the value, and
    /// `dated` the same with dates as text, which shows which fields are dates.
    ///
    /// # Errors
    /// If a condition compares a date with something else.
    pub(crate) fn accepts(
        &self,
        contents: [Option<&[u8]>; 2],
        dated: [Option<&[u8]>; 2],
        headers: &[(Str, Option<Bytes>)],
    ) -> Result<bool, ApiError> {
        let mut parsed: [Option<[Value; 2]>; 2] = Default::default();
        let mismatch = Cell::new(None);
        let [key, value] = contents;
        let window = key.and_then(WindowKey::recognise);
        let contents = [window.map(|window| window.key).or(key), value];
        let mut holds = |condition: &Condition| {
            let holds = |content: Option<&[u8]>| {
                condition.holds(&parse(content), &Value::Null, &condition.path, &mismatch)
                    || condition.holds_for_text(content)
            };
            let mut holds_in = |at: usize| {
                let [decoded_record, dated] =
                    parsed[at].get_or_insert_with(|| [contents[at], dated[at]].map(parse));
                condition.holds(decoded_record, dated, &condition.path, &mismatch)
                    || condition.holds_for_text(contents[at])
            };
            let is_equal = match &condition.root {
                Root::Key => holds_in(0),
                Root::Value => holds_in(1),
                Root::Header(name) => {
                    let mut named = headers.iter().filter(|(known, _)| **known == **name).peekable();
                    match named.peek() {
                        Some(_) => named.any(|(_, value)| holds(value.as_deref())),
                        None => holds(None),
                    }
                }
            };
            is_equal != (condition.operator == "!=")
        };
        let is_kept = self.matches_all() || self.0.iter().any(|conditions| conditions.iter().all(&mut holds));
        mismatch.take().map_or(Ok(is_kept), Err)
    }
}

/// Where a path begins, and its steps from there; `None` for the paths of jq and JSONPath.
fn rooted(path: &str) -> Option<(Root, Vec<String>)> {
    let mut steps = steps(path);
    let (root, skipped) = match path.split('.').next()? {
        "" | "$" => return None,
        "@key" => (Root::Key, 1),
        "@value" => (Root::Value, 1),
        "@header" | "@headers" => (Root::Header(steps.get(1)?.clone()), 2),
        _ => (Root::Value, 0),
    };
    Some((root, steps.split_off(skipped)))
}

/// The names between dots; a name in backquotes may have dots.
fn steps(path: &str) -> Vec<String> {
    let (mut steps, mut step, mut is_quoted) = (Vec::new(), String::new(), false);
    for letter in path.chars() {
        match letter {
            '`' => is_quoted = !is_quoted,
            '.' if !is_quoted => steps.push(std::mem::take(&mut step)),
            letter => step.push(letter),
        }
    }
    steps.push(step);
    steps
}

fn parse(content: Option<&[u8]>) -> Value {
    // After a refused charge, the meter discards the result of the filter.
    let Some(content) = content.filter(|content| charge_json_tree(content).is_ok()) else {
        return Value::Null;
    };
    match serde_json::from_slice(content) {
        Ok(Value::Object(mut members)) if members.len() == 2 && members.contains_key("schema") => {
            members.remove("payload").unwrap_or(Value::Object(members))
        }
        Ok(value) => value,
        Err(_) => match DisplayForm::of(content, false) {
            DisplayForm::Text(text) => text.into(),
            DisplayForm::Integer(number) => number.into(),
            DisplayForm::Binary => STANDARD.encode(content).into(),
        },
    }
}

impl Condition {
    /// Whether `=` or `~` holds for the characters of a whole content. Parsing loses some of them: the spaces of JSON,
    /// the spelling of a number, and the words between other bytes.
    fn holds_for_text(&self, content: Option<&[u8]>) -> bool {
        let Some(content) = content.filter(|_| self.path.is_empty()) else {
            return false;
        };
        let shown = payload_of(content).map_or(content, str::as_bytes);
        // Digits are compared with the integer that the row shows. The last byte of 49 is the character 1.
        if self.literal.is_number() && matches!(DisplayForm::of(shown, false), DisplayForm::Integer(_)) {
            return false;
        }
        match &*self.operator {
            "~" => {
                let text = String::from_utf8_lossy(shown);
                text.to_lowercase().contains(&self.typed.to_lowercase())
            }
            "=" | "==" | "!=" => shown == self.typed.as_bytes(),
            _ => false,
        }
    }

    /// `!=` counts as `=` here: it holds if no element is equal.
    fn holds(
        &self,
        value: &Value,
        dated: &Value,
        path: &[String],
        mismatch: &Cell<Option<ApiError>>,
    ) -> bool {
        match (value, path.split_first()) {
            (Value::Array(items), step) if !items.is_empty() => {
                match step.and_then(|(step, rest)| Some((step.parse::<usize>().ok()?, rest))) {
                    Some((at, rest)) => self.holds(&value[at], &dated[at], rest, mismatch),
                    None => (0..items.len()).any(|at| self.holds(&items[at], &dated[at], path, mismatch)),
                }
            }
            // A missing field is null.
            (_, Some((step, rest))) => self.holds(&value[step], &dated[step], rest, mismatch),
            (_, None) if self.operator == "~" => {
                let contains = |value: &Value| {
                    // A number has lost its spelling too, so it needs the literal in the same form.
                    let part = match value.is_number() {
                        true => text(&self.literal),
                        false => self.typed.clone(),
                    };
                    !value.is_null() && text(value).to_lowercase().contains(&part.to_lowercase())
                };
                contains(value) || contains(dated)
            }
            (_, None) => self
                .order(value, dated, mismatch)
                .is_some_and(|order| match &*self.operator {
                    "<" => order.is_lt(),
                    "<=" => order.is_le(),
                    ">" => order.is_gt(),
                    ">=" => order.is_ge(),
                    _ => order.is_eq(),
                }),
        }
    }

    /// Compares a value with the literal.
    fn order(&self, value: &Value, dated: &Value, mismatch: &Cell<Option<ApiError>>) -> Option<Ordering> {
        let Some(date) = dated
            .as_str()
            .filter(|_| !value.is_string() && !self.literal.is_null())
        else {
            // Without a schema that says so, only a text with both a date and a time counts as a timestamp.
            let is_timestamp = |moment: &DateTime| moment.has_date && moment.has_time;
            let by_time = self.moment.filter(is_timestamp).and_then(|literal| {
                let moment = DateTime::parse(value.as_str()?).filter(is_timestamp)?;
                Some(moment.nanos.cmp(&literal.nanos))
            });
            return by_time.or_else(|| compare(value, &self.literal));
        };
        let order = match (DateTime::parse(date), self.moment) {
            (Some(moment), Some(literal)) if moment.has_date == literal.has_date => {
                Some(moment.nanos.cmp(&literal.nanos))
            }
            _ => compare(value, &self.literal),
        };
        if order.is_none() {
            mismatch.set(Some(ApiError::bad_request(format!(
                "the filter compares a date or time with {}: write it like {date}",
                self.literal
            ))));
        }
        order
    }
}

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// A number also compares with a string of digits: decimals, and Protobuf's 64 bits, are strings in JSON, and a
/// key of digits is read as a number.
fn compare(value: &Value, literal: &Value) -> Option<Ordering> {
    match (value, literal) {
        (Value::Number(_) | Value::String(_), Value::Number(_)) | (Value::Number(_), Value::String(_)) => {
            let (value, literal) = (text(value), text(literal));
            match (value.parse::<i128>(), literal.parse::<i128>()) {
                (Ok(value), Ok(literal)) => Some(value.cmp(&literal)),
                _ => value
                    .parse::<f64>()
                    .ok()?
                    .partial_cmp(&literal.parse::<f64>().ok()?),
            }
        }
        (Value::String(value), Value::String(literal)) => Some(value.cmp(literal)),
        _ => (value == literal).then_some(Ordering::Equal),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALUE: &str = r#"{"user": {"id": 9007199254740993, "name": "Alice Martin"}, "price": "12.50", "paid": true,
        "lines": [{"n": 1}, {"n": 5}], "a.b": 1, "day": "2026-12-24", "since": 19782}"#;

    fn accepts(filter: &str, value: &str) -> bool {
        Filter::new(filter)
            .unwrap()
            .accepts(
                [Some(b"eu-7"), Some(value.as_bytes())],
                [None, Some(br#"{"since": "2024-02-29"}"#)],
                &[
                    ("from".into(), Some("web".into())),
                    ("from".into(), Some("7".into())),
                ],
            )
            .unwrap()
    }

    #[test]
    fn dates_compare_as_instants_and_with_nothing_else() {
        let decoded_record = br#"{"at": [1709210096500], "t": 1000, "m": {"seconds": 60}, "text": "2024-02-29T12:34:56.500Z"}"#;
        let dated = br#"{"at": ["2024-02-29T12:34:56.500Z"], "t": "00:00:01.000", "m": "1970-01-01T00:01:00.000000000Z"}"#;
        for (filter, expected) in [
            (
                "at > 2024-02-29T12:34:56Z and text > 2024-02-29T12:34:56Z",
                Some(true),
            ),
            ("at = 2024-02-29T12:34:56.5Z and at != null", Some(true)),
            ("at < 2024-02-29T12:34:56.500000001", Some(true)),
            ("at > '2024-02-29 23:00'", Some(false)),
            ("at > 2024-02-29T13:00:00+02:00", Some(true)),
            ("at > 2024-02-29T12:00-0100", Some(false)),
            ("at > '1800000000000'", Some(false)),
            ("at > '1700000000000' and at ~ 2024-02-29", Some(true)),
            (
                "t = 00:00:01 and m = 1970-01-01T00:01Z and m.seconds = 60",
                Some(true),
            ),
            ("at > yesterday", None),
            ("at != 2023-02-29", None),
            ("at > 2024-02-29T25:00", None),
            ("at = true", None),
            ("at > 12:00", None),
            ("t > 2024-02-29", None),
            ("m > 5", None),
        ] {
            let kept =
                Filter::new(filter)
                    .unwrap()
                    .accepts([None, Some(decoded_record)], [None, Some(dated)], &[]);
            assert_eq!(kept.ok(), expected, "{filter}");
        }
    }

    #[test]
    fn conditions_hold_by_the_types_of_their_fields() {
        let enveloped = format!(r#"{{"schema": {{"type": "struct"}}, "payload": {VALUE}}}"#);
        for (filter, expected) in [
            ("", true),
            ("user.id = 9007199254740993", true),
            ("user.id = 9007199254740992", false),
            ("price>9 and price<=12.5", true),
            ("price > 9 and paid = false", false),
            ("user.name = 'Alice Martin'", true),
            ("user.name ~ \"CE mar\" AND @key == eu-7", true),
            ("user.name = alice", false),
            ("lines.n = 5", true),
            ("lines.0.n = 5", false),
            ("lines.n != 5", false),
            ("`a.b` = 1", true),
            ("missing = null and user != null", true),
            ("missing < 1", false),
            ("day >= 2026-12-01", true),
            ("since > 2024-02 and since = 19782 and since ~ 2024", true),
            ("since != 2024-02-29 or since < 2024-01-01", false),
            ("paid = false and price < 1 or lines.n = 5", true),
            ("paid = false Or price < 1 and lines.n = 5", false),
            (
                "@header.from = web and @header.from > 6 and @header.to = null",
                true,
            ),
            ("@header.from != web", false),
        ] {
            assert_eq!(
                (accepts(filter, VALUE), accepts(filter, &enveloped)),
                (expected, expected),
                "{filter}"
            );
        }
        assert!(accepts("@value ~ json", "no JSON"));
        assert!(accepts("@value = \"123\"", "123") && !accepts("@value != \"123\"", "123"));
    }

    #[test]
    fn a_filter_matches_what_the_row_shows() {
        let windowed = |key: &[u8]| [key, &1_767_225_600_000_i64.to_be_bytes()].concat();
        let enveloped = br#"{"schema": {"type": "struct"}, "payload": {"id": 1}}"#;
        for (key, filter, expected) in [
            (123_i64.to_be_bytes().to_vec(), "@key = 123 and @key > 99", true),
            ((-5_i32).to_be_bytes().to_vec(), "@key = -5 and @key ~ 5", true),
            (123_i64.to_be_bytes().to_vec(), "@key != 123", false),
            (49_i32.to_be_bytes().to_vec(), "@key ~ 1", false),
            (windowed(b"ann"), "@key = ann", true),
            (windowed(b"anne"), "@key = ann", false),
            (windowed(&7_i64.to_be_bytes()), "@key = 7", true),
            (windowed(br#"{"id": 7}"#), "@key.id = 7 and @key.id != null", true),
            (b"\xc3\x28\xff".to_vec(), "@key = wyj/", true),
            (b"\x0a\x05alice\x10".to_vec(), "@key ~ alice", true),
            (b"true".to_vec(), "@key = 'true'", true),
            (b"1.50".to_vec(), "@key ~ .50", true),
            (b"v1.15".to_vec(), "@key ~ 1.10", false),
            (enveloped.to_vec(), r#"@key ~ '"id": 1'"#, true),
            (enveloped.to_vec(), "@key ~ struct", false),
        ] {
            let parsed = Filter::new(filter).unwrap();
            let is_kept = parsed.accepts([Some(&key), None], [None, None], &[]).unwrap();
            assert_eq!(is_kept, expected, "{filter} for {key:?}");
        }
        let headers = [("try".into(), Some(Bytes::from_static(&[0, 0, 0, 3])))];
        let parsed = Filter::new("@header.try >= 3").unwrap();
        assert!(parsed.accepts([None, None], [None, None], &headers).unwrap());
    }

    #[test]
    fn a_filter_that_is_not_understood_is_refused() {
        for filter in [
            "id",
            "id =",
            "= 1",
            "a = 1 or",
            "(a = 1)",
            "a=1&&b=2",
            "lines[0].n = 1",
            "$.a = 1",
            ".a = 1",
            "@header = 1",
            "a = 1 and",
            "a <> 1",
            "a = \"b",
        ] {
            assert!(Filter::new(filter).is_err(), "{filter}");
        }
    }
}
