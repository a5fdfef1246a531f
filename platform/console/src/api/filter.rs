//! [`Filter`]: conditions on the fields of keys and values, such as `user.id = 7 and @key ~ "eu"`.
//!
//! A path leads into the value, or with `@key` into the key, and skips Connect's envelope. A step into an array is an
//! index, or else stands for any element.

use std::cmp::Ordering;

use regex::Regex;
use serde_json::Value;

use crate::failure::Failure;

/// The longest filter, in bytes.
const FILTER_MAX: usize = 1000;

/// A path, an operator, a literal, and what joins the next condition.
const CONDITION: &str = r#"^ *((?:`[^`]*`|[^ =!<>~`])+) *(==?|!=|<=|>=|<|>|~) *("(?:[^"\\]|\\.)*"|'[^']*'|[^ "'=<>~][^ ]*)( +(?:and|AND) +| *$)"#;

/// Conditions that all have to hold.
pub struct Filter(Vec<Condition>);

struct Condition {
    is_of_key: bool,
    path: Vec<String>,
    operator: String,
    literal: Value,
}

impl Filter {
    /// An empty text matches everything.
    pub fn new(text: &str) -> Result<Filter, Failure> {
        let wrong =
            || Failure::wrong("a filter looks like user.id = 7 and name ~ \"ali\", with = != < <= > >= or ~");
        let (mut rest, mut conditions) = (text.trim(), Vec::new());
        if rest.is_empty() {
            return Ok(Filter(conditions));
        }
        if rest.len() > FILTER_MAX {
            return Err(Failure::wrong(format!("a filter has at most {FILTER_MAX} bytes")));
        }
        let pattern = Regex::new(CONDITION).map_err(|_| wrong())?;
        while !rest.is_empty() {
            let (all, [path, operator, literal, _]) = pattern.captures(rest).ok_or_else(wrong)?.extract();
            let is_of_key = path == "@key" || path.starts_with("@key.");
            let skipped = usize::from(is_of_key || path == "@value" || path.starts_with("@value."));
            conditions.push(Condition {
                is_of_key,
                path: steps(path).split_off(skipped),
                operator: operator.to_owned(),
                literal: match literal.strip_prefix('\'') {
                    Some(quoted) => quoted.trim_end_matches('\'').into(),
                    None => {
                        serde_json::from_str(literal).unwrap_or_else(|_| literal.trim_matches('"').into())
                    }
                },
            });
            rest = &rest[all.len()..];
        }
        Ok(Filter(conditions))
    }

    pub fn is_for_all(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a key and a value match. A content that is no JSON is one string.
    pub fn keeps(&self, key: Option<&[u8]>, value: Option<&[u8]>) -> bool {
        let mut parsed = [None, None];
        self.0.iter().all(|condition| {
            let content = if condition.is_of_key { key } else { value };
            let root = parsed[usize::from(condition.is_of_key)].get_or_insert_with(|| parse(content));
            condition.holds(root, &condition.path) != (condition.operator == "!=")
        })
    }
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
    let Some(content) = content else {
        return Value::Null;
    };
    match serde_json::from_slice(content) {
        Ok(Value::Object(mut members)) if members.len() == 2 && members.contains_key("schema") => {
            members.remove("payload").unwrap_or(Value::Object(members))
        }
        Ok(value) => value,
        Err(_) => String::from_utf8_lossy(content).into(),
    }
}

impl Condition {
    /// `!=` counts as `=` here: it holds if no element is equal.
    fn holds(&self, value: &Value, path: &[String]) -> bool {
        match (value, path.split_first()) {
            (Value::Array(items), step) if !items.is_empty() => {
                match step.and_then(|(step, rest)| Some((step.parse::<usize>().ok()?, rest))) {
                    Some((at, rest)) => self.holds(&value[at], rest),
                    None => items.iter().any(|item| self.holds(item, path)),
                }
            }
            // A missing field is null.
            (_, Some((step, rest))) => self.holds(&value[step], rest),
            (_, None) if self.operator == "~" => {
                !value.is_null()
                    && text(value)
                        .to_lowercase()
                        .contains(&text(&self.literal).to_lowercase())
            }
            (_, None) => compare(value, &self.literal).is_some_and(|order| match &*self.operator {
                "<" => order.is_lt(),
                "<=" => order.is_le(),
                ">" => order.is_gt(),
                ">=" => order.is_ge(),
                _ => order.is_eq(),
            }),
        }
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
        "lines": [{"n": 1}, {"n": 5}], "a.b": 1, "day": "2026-12-24"}"#;

    fn keeps(filter: &str, value: &str) -> bool {
        Filter::new(filter)
            .unwrap()
            .keeps(Some(b"eu-7"), Some(value.as_bytes()))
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
        ] {
            assert_eq!(
                (keeps(filter, VALUE), keeps(filter, &enveloped)),
                (expected, expected),
                "{filter}"
            );
        }
        assert!(keeps("@value ~ json", "no JSON"));
        assert!(keeps("@value = \"123\"", "123") && !keeps("@value != \"123\"", "123"));
    }

    #[test]
    fn a_filter_that_is_not_understood_is_refused() {
        for filter in [
            "id",
            "id =",
            "= 1",
            "a = 1 or b = 2",
            "a = 1 and",
            "a <> 1",
            "a = \"b",
        ] {
            assert!(Filter::new(filter).is_err(), "{filter}");
        }
    }
}
