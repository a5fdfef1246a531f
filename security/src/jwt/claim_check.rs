//! [`ClaimCheck`]: a condition on the claims of a token, as in Strimzi's `oauth.custom.claim.check`.
//!
//! ```text
//! @.['kubernetes.io'].namespace in ['shop', 'billing'] && ('kafka' in @.aud || !@.internal)
//! ```
//! It is a filter of JSONPath. A path alone holds if its claim is neither missing, null nor an empty string.
//!
//! A comparison with a missing claim is unknown, as one with NULL is in SQL: neither it nor its negation holds. Otherwise
//! `@.role != 'guest'` would admit each token that lacks the claim. Only `== null` and `!= null` test for a missing claim.

use regex::Regex;
use serde_json::{Map, Value};

use super::claim_path::{ClaimPath, ClaimSyntaxError, quoted};

/// How deeply parentheses and negations may be nested.
const DEPTH_MAX: usize = 32;

/// The longer of two operators with the same beginning comes first.
const COMPARISONS: [(&str, Comparison); 8] = [
    ("==", Comparison::Equal),
    ("!=", Comparison::Different),
    ("<=", Comparison::AtMost),
    (">=", Comparison::AtLeast),
    ("<", Comparison::Less),
    (">", Comparison::Greater),
    ("in", Comparison::Among),
    ("nin", Comparison::NotAmong),
];

/// A condition that the claims of a token have to meet.
#[derive(Clone, Debug)]
pub struct ClaimCheck(Condition);

#[derive(Clone, Debug)]
enum Condition {
    All(Vec<Condition>),
    Any(Vec<Condition>),
    Not(Box<Condition>),
    Exists(ClaimPath),
    Matches(ClaimPath, Regex),
    Compares(Operand, Comparison, Operand),
}

#[derive(Clone, Debug)]
enum Operand {
    Claim(ClaimPath),
    Literal(Value),
}

#[derive(Clone, Copy, Debug)]
enum Comparison {
    Equal,
    Different,
    Less,
    AtMost,
    Greater,
    AtLeast,
    Among,
    NotAmong,
}

impl ClaimCheck {
    /// Parses a condition.
    ///
    /// # Errors
    /// If it has a mistake, or a part of JSONPath that is not supported, such as a function or a wildcard.
    pub fn parse(text: &str) -> Result<ClaimCheck, ClaimSyntaxError> {
        let mut parser = ConditionParser { rest: text.trim() };
        let condition = parser.any(0)?;
        match parser.rest.trim_start() {
            "" => Ok(ClaimCheck(condition)),
            _ => Err(parser.expected("&&, || or one of ==, !=, <, <=, >, >=, =~, in and nin")),
        }
    }

    /// The condition that this one and another both hold.
    #[must_use]
    pub fn and(self, other: ClaimCheck) -> ClaimCheck {
        ClaimCheck(Condition::All(vec![self.0, other.0]))
    }

    /// The path of a claim that violates the condition; `None` if the condition holds.
    pub(super) fn violation(&self, claims: &Map<String, Value>) -> Option<String> {
        let parts = match &self.0 {
            Condition::All(parts) => &parts[..],
            other => std::slice::from_ref(other),
        };
        let violated = parts.iter().find(|part| part.evaluate(claims) != Some(true))?;
        Some(
            violated
                .first_path()
                .map(ClaimPath::to_string)
                .unwrap_or_default(),
        )
    }
}

impl Condition {
    /// `None` if the result depends on a missing claim.
    fn evaluate(&self, claims: &Map<String, Value>) -> Option<bool> {
        // One part with the deciding result settles the whole, also beside an unknown one.
        let combine = |parts: &[Condition], deciding: bool| {
            let results = Vec::from_iter(parts.iter().map(|part| part.evaluate(claims)));
            if results.contains(&Some(deciding)) {
                return Some(deciding);
            }
            (!results.contains(&None)).then_some(!deciding)
        };
        match self {
            Condition::All(parts) => combine(parts, false),
            Condition::Any(parts) => combine(parts, true),
            Condition::Not(inner) => inner.evaluate(claims).map(|holds| !holds),
            Condition::Exists(path) => {
                let value = path.find(claims);
                Some(value.is_some_and(|value| !value.is_null() && value.as_str() != Some("")))
            }
            Condition::Matches(path, pattern) => {
                let value = path.find(claims).filter(|value| !value.is_null())?;
                Some(value.as_str().is_some_and(|text| pattern.is_match(text)))
            }
            Condition::Compares(left, comparison, right) => {
                let tests_for_null = [left, right]
                    .iter()
                    .any(|side| matches!(side, Operand::Literal(Value::Null)));
                let (left, right) = (left.value(claims), right.value(claims));
                let is_known = tests_for_null || !(left.is_null() || right.is_null());
                is_known.then(|| comparison.holds(left, right))
            }
        }
    }

    fn first_path(&self) -> Option<&ClaimPath> {
        match self {
            Condition::All(parts) | Condition::Any(parts) => parts.iter().find_map(Condition::first_path),
            Condition::Not(inner) => inner.first_path(),
            Condition::Exists(path)
            | Condition::Matches(path, _)
            | Condition::Compares(Operand::Claim(path), ..)
            | Condition::Compares(_, _, Operand::Claim(path)) => Some(path),
            Condition::Compares(..) => None,
        }
    }
}

impl Operand {
    fn value<'a>(&'a self, claims: &'a Map<String, Value>) -> &'a Value {
        match self {
            Operand::Claim(path) => path.find(claims).unwrap_or(&Value::Null),
            Operand::Literal(value) => value,
        }
    }
}

impl Comparison {
    fn holds(self, left: &Value, right: &Value) -> bool {
        let order = || left.as_f64()?.partial_cmp(&right.as_f64()?);
        let is_among = || Some(right.as_array()?.iter().any(|item| is_equal(left, item)));
        match self {
            Comparison::Equal => is_equal(left, right),
            Comparison::Different => !is_equal(left, right),
            Comparison::Less => order().is_some_and(|order| order.is_lt()),
            Comparison::AtMost => order().is_some_and(|order| order.is_le()),
            Comparison::Greater => order().is_some_and(|order| order.is_gt()),
            Comparison::AtLeast => order().is_some_and(|order| order.is_ge()),
            // Without a list, neither holds.
            Comparison::Among => is_among() == Some(true),
            Comparison::NotAmong => is_among() == Some(false),
        }
    }
}

/// As in Strimzi's library for JSONPath, a number equals its digits in a string.
fn is_equal(left: &Value, right: &Value) -> bool {
    match (left, right) {
        (Value::Number(number), Value::String(text)) | (Value::String(text), Value::Number(number)) => {
            number.to_string() == *text
        }
        _ => left == right,
    }
}

struct ConditionParser<'a> {
    rest: &'a str,
}

impl ConditionParser<'_> {
    fn expected(&self, what: &'static str) -> ClaimSyntaxError {
        ClaimSyntaxError::new(what, self.rest.trim_start())
    }

    /// Skips a symbol if it comes next.
    fn take(&mut self, symbol: &str) -> bool {
        self.rest = self.rest.trim_start();
        let behind = self.rest.strip_prefix(symbol);
        self.rest = behind.unwrap_or(self.rest);
        behind.is_some()
    }

    fn any(&mut self, depth: usize) -> Result<Condition, ClaimSyntaxError> {
        let mut parts = vec![self.all(depth)?];
        while self.take("||") || self.take("or") {
            parts.push(self.all(depth)?);
        }
        Ok(match parts.len() {
            1 => parts.remove(0),
            _ => Condition::Any(parts),
        })
    }

    fn all(&mut self, depth: usize) -> Result<Condition, ClaimSyntaxError> {
        let mut parts = vec![self.single(depth)?];
        while self.take("&&") || self.take("and") {
            parts.push(self.single(depth)?);
        }
        Ok(Condition::All(parts))
    }

    fn single(&mut self, depth: usize) -> Result<Condition, ClaimSyntaxError> {
        if depth > DEPTH_MAX {
            return Err(self.expected("less nesting"));
        }
        if self.take("!") {
            return Ok(Condition::Not(Box::new(self.single(depth + 1)?)));
        }
        if self.take("(") {
            let inner = self.any(depth + 1)?;
            return self
                .take(")")
                .then_some(inner)
                .ok_or_else(|| self.expected("a )"));
        }
        let left = self.operand()?;
        if let Some((_, comparison)) = COMPARISONS.into_iter().find(|(symbol, _)| self.take(symbol)) {
            return Ok(Condition::Compares(left, comparison, self.operand()?));
        }
        match left {
            Operand::Claim(path) if self.take("=~") => Ok(Condition::Matches(path, self.pattern()?)),
            Operand::Claim(path) => Ok(Condition::Exists(path)),
            Operand::Literal(_) => Err(self.expected("a comparison")),
        }
    }

    fn operand(&mut self) -> Result<Operand, ClaimSyntaxError> {
        if self.take("[") {
            let mut items = Vec::new();
            while !self.take("]") {
                if !items.is_empty() && !self.take(",") {
                    return Err(self.expected("a comma or a ]"));
                }
                items.push(self.scalar()?);
            }
            return Ok(Operand::Literal(items.into()));
        }
        if !self.rest.starts_with('@') {
            return self.scalar().map(Operand::Literal);
        }
        let (path, rest) = ClaimPath::parse_prefix(self.rest)?;
        self.rest = rest;
        Ok(Operand::Claim(path))
    }

    fn scalar(&mut self) -> Result<Value, ClaimSyntaxError> {
        let text = self.rest.trim_start();
        if let Some((content, rest)) = quoted(text) {
            self.rest = rest;
            return Ok(content.into());
        }
        let rest = text.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-'));
        let value = serde_json::from_str(&text[..text.len() - rest.len()]);
        let value = value.map_err(|_| self.expected("@.claim, a string in quotes, a number or a list"))?;
        self.rest = rest;
        Ok(value)
    }

    /// `/pattern/` or `/pattern/i`, which has to match a whole claim.
    fn pattern(&mut self) -> Result<Regex, ClaimSyntaxError> {
        let invalid = self.expected("a regular expression between slashes");
        if !self.take("/") {
            return Err(invalid);
        }
        let text = self.rest;
        let mut ends = text.match_indices('/').map(|(at, _)| at);
        let Some(end) = ends.find(|at| !text[..*at].ends_with('\\')) else {
            return Err(invalid);
        };
        let (pattern, behind) = (&text[..end], &text[end + 1..]);
        let flags = if behind.starts_with('i') { "i" } else { "" };
        self.rest = &behind[flags.len()..];
        // By itself first, since a stray parenthesis would escape from the anchors.
        let whole = Regex::new(pattern).and_then(|_| Regex::new(&format!("^(?{flags}:{pattern})$")));
        whole.map_err(|_| invalid)
    }
}
