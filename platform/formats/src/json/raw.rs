//! JSON whose members and elements stay text until their type is known. So no digits of a number and no order of
//! names are lost. A function also returns `None` if a [meter](crate::meter) refuses its memory.

use std::borrow::Cow;
use std::fmt::{self, Formatter};

use serde::de::{Deserialize, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

use crate::error::ValueError;
use crate::meter::{charge_items, charge_push};

/// The members of an object, in order.
pub type Members<'a> = Vec<(Cow<'a, str>, &'a str)>;

/// Calls a function for each member of an object.
struct MemberVisitor<F>(F);

/// The elements of an array.
struct Elements<'a>(Vec<&'a str>);

/// A string that borrows from the text if it has no escapes.
struct BorrowedStr<'a>(Cow<'a, str>);

struct RawVisitor<T>(std::marker::PhantomData<T>);

impl<'de> Visitor<'de> for RawVisitor<BorrowedStr<'de>> {
    type Value = BorrowedStr<'de>;

    fn expecting(&self, out: &mut Formatter<'_>) -> fmt::Result {
        out.write_str("text")
    }

    fn visit_borrowed_str<E>(self, text: &'de str) -> Result<Self::Value, E> {
        Ok(BorrowedStr(Cow::Borrowed(text)))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Self::Value, E> {
        charge_items::<u8>(text.len()).map_err(E::custom)?;
        Ok(BorrowedStr(Cow::Owned(text.to_owned())))
    }
}

impl<'de> Deserialize<'de> for BorrowedStr<'de> {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        input.deserialize_str(RawVisitor::<BorrowedStr<'de>>(std::marker::PhantomData))
    }
}

impl<'de, F: FnMut(Cow<'de, str>, &'de str)> Visitor<'de> for MemberVisitor<F> {
    type Value = ();

    fn expecting(&self, out: &mut Formatter<'_>) -> fmt::Result {
        out.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<(), A::Error> {
        while let Some((name, value)) = map.next_entry::<BorrowedStr<'de>, &'de RawValue>()? {
            self.0(name.0, value.get());
        }
        Ok(())
    }
}

impl<'de> Visitor<'de> for RawVisitor<Elements<'de>> {
    type Value = Elements<'de>;

    fn expecting(&self, out: &mut Formatter<'_>) -> fmt::Result {
        out.write_str("an array")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut sequence: A) -> Result<Self::Value, A::Error> {
        let mut elements = Vec::new();
        while let Some(element) = sequence.next_element::<&'de RawValue>()? {
            charge_push(&elements).map_err(A::Error::custom)?;
            elements.push(element.get());
        }
        Ok(Elements(elements))
    }
}

impl<'de> Deserialize<'de> for Elements<'de> {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        input.deserialize_seq(RawVisitor::<Elements<'de>>(std::marker::PhantomData))
    }
}

/// Visits the members of an object in order; `None` if the text turns out not to be an object.
pub fn each_member<'a>(text: &'a str, visit: impl FnMut(Cow<'a, str>, &'a str)) -> Option<()> {
    let mut parser = serde_json::Deserializer::from_str(text);
    parser.deserialize_map(MemberVisitor(visit)).ok()?;
    parser.end().ok()
}

/// The JSON in some bytes, without a byte order mark and the spaces around it.
///
/// # Errors
/// If they are not exactly one value in UTF-8.
pub fn text_of(bytes: &[u8]) -> Result<&str, ValueError> {
    let value = serde_json::from_slice::<&RawValue>(strip_bom(bytes));
    Ok(value.map_err(|error| format!("no JSON: {error}"))?.get())
}

pub(super) fn strip_bom(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes)
}

/// The members of an object; `None` for other text.
pub fn members(text: &str) -> Option<Members<'_>> {
    let mut members = Vec::new();
    let mut is_complete = true;
    each_member(text, |name, value| match charge_push(&members) {
        Ok(()) => members.push((name, value)),
        Err(_) => is_complete = false,
    })?;
    is_complete.then_some(members)
}

/// The elements of an array; `None` for other text.
pub fn elements(text: &str) -> Option<Vec<&str>> {
    // The parser would format an error for each object.
    if !text.trim_ascii_start().starts_with('[') {
        return None;
    }
    serde_json::from_str::<Elements<'_>>(text)
        .ok()
        .map(|elements| elements.0)
}

/// Whether the text is exactly one value.
pub fn is_valid(text: &str) -> bool {
    serde_json::from_str::<IgnoredAny>(text).is_ok()
}

/// The value of a JSON string.
pub fn string(text: &str) -> Option<Cow<'_, str>> {
    // The parser would format an error for each number.
    if !text.trim_ascii_start().starts_with('"') {
        return None;
    }
    // Most strings have no escapes, and need no parser.
    let inner = text.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    let is_plain = |inner: &&str| !inner.bytes().any(|byte| matches!(byte, ..b' ' | b'"' | b'\\'));
    if let Some(inner) = inner.filter(is_plain) {
        return Some(Cow::Borrowed(inner));
    }
    serde_json::from_str::<BorrowedStr<'_>>(text)
        .ok()
        .map(|text| text.0)
}

/// Writes a JSON string.
pub fn write_string(out: &mut Vec<u8>, text: &str) {
    // Writing into memory cannot fail.
    let _ = serde_json::to_writer(out, text);
}

/// Removes the spaces from valid JSON.
pub fn compact(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let (mut quoted, mut escaped) = (false, false);
    for c in text.chars() {
        if quoted || !c.is_ascii_whitespace() {
            out.push(c);
        }
        match c {
            _ if escaped => escaped = false,
            '\\' => escaped = quoted,
            '"' => quoted = !quoted,
            _ => {}
        }
    }
    out
}

/// The value at a path such as `$.a.b[0]['c d']`; `None` if there is none.
///
/// # Errors
/// If the path is invalid, or could match several values.
pub fn at_path<'a>(text: &'a str, path: &str) -> Result<Option<&'a str>, String> {
    let invalid = || format!("Invalid JSON path: {path}");
    let mut rest = path.strip_prefix('$').ok_or_else(invalid)?;
    let mut found = Some(text.trim());
    while !rest.is_empty() {
        if let Some(inner) = rest.strip_prefix('[') {
            let (index, after) = inner.split_once(']').ok_or_else(invalid)?;
            rest = after;
            let name = index
                .strip_prefix(['\'', '"'])
                .and_then(|name| name.strip_suffix(['\'', '"']));
            found = match name {
                Some(name) => found.and_then(|found| member(found, name)),
                None => {
                    let index: i64 = index.trim().parse().map_err(|_| invalid())?;
                    let at = usize::try_from(index).ok();
                    at.and_then(|at| elements(found?)?.get(at).copied())
                }
            };
        } else {
            let inner = rest.strip_prefix('.').ok_or_else(invalid)?;
            let end = inner.find(['.', '[']).unwrap_or(inner.len());
            let (name, after) = inner.split_at(end);
            if name.is_empty() || name == "*" {
                return Err(invalid());
            }
            rest = after;
            found = found.and_then(|found| member(found, name));
        }
    }
    Ok(found)
}

fn member<'a>(object: &'a str, name: &str) -> Option<&'a str> {
    member_of(&members(object)?, name)
}

/// The value of the last member with this name.
pub fn member_of<'a>(members: &[(Cow<'a, str>, &'a str)], name: &str) -> Option<&'a str> {
    Some(members.iter().rfind(|(known, _)| known == name)?.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_and_digits_are_kept() {
        let members = members(r#"{"b": 1.2300, "a\n": [1, {}]}"#).unwrap();
        assert_eq!(members, [("b".into(), "1.2300"), ("a\n".into(), "[1, {}]")]);
        assert_eq!(
            compact(r#" { "a b" : "\" c" , "d" : [ 1 , 2 ] } "#),
            r#"{"a b":"\" c","d":[1,2]}"#
        );
    }

    #[test]
    fn a_path_leads_to_one_value_or_none() {
        let text = r#"{"a": {"b c": [10, {"@d": "x"}]}, "e": null}"#;
        let cases = [
            ("$.a['b c'][0]", Some("10")),
            ("$.a['b c'][1].@d", Some("\"x\"")),
            ("$.a.b", None),
            ("$.a['b c'][-1]", None),
            ("$.e", Some("null")),
        ];
        for (path, found) in cases {
            assert_eq!(at_path(text, path), Ok(found), "{path}");
        }
        for path in ["a", "$.*", "$..a", "$[", "$[*]"] {
            assert!(at_path(text, path).is_err(), "{path}");
        }
    }
}
