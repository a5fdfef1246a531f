//! [`Json`]: a JSON value that keeps the order of its members.
//!
//! The text of a schema is part of its identity: when it is written again, it must be the same as in other
//! registries, with members in their original order.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde::ser::{Error as _, Serialize, SerializeMap, SerializeSeq, Serializer};
use serde_json::Number;
use serde_json::value::RawValue;

use super::number::is_rounded;
use super::raw;

/// A JSON value.
#[derive(Clone, Debug, PartialEq)]
pub enum Json {
    /// `null`
    Null,
    /// `true` or `false`
    Bool(bool),
    /// A whole or a decimal number.
    Number(Number),
    /// A number that a double would change, as it was written. Only [`Json::parse_exact`] makes one.
    Digits(String),
    /// Text.
    String(String),
    /// Values in order.
    Array(Vec<Json>),
    /// Members in order. If a name occurs twice, the last value counts, at the first position.
    Object(Vec<(String, Json)>),
}

impl From<&str> for Json {
    fn from(text: &str) -> Json {
        Json::String(text.to_owned())
    }
}

impl Json {
    /// An object with these members.
    pub fn object<'a>(members: impl IntoIterator<Item = (&'a str, Json)>) -> Json {
        Json::Object(
            members
                .into_iter()
                .map(|(name, value)| (name.to_owned(), value))
                .collect(),
        )
    }

    /// Its value, if it is a whole number that fits into the type.
    pub fn whole<T: TryFrom<i64>>(&self) -> Option<T> {
        match self {
            Json::Number(number) => number.as_i64()?.try_into().ok(),
            _ => None,
        }
    }

    /// Parses a text with exactly one value.
    ///
    /// # Errors
    /// If the text is not JSON, or nested more than 128 levels deep.
    pub fn parse(text: &str) -> Result<Json, serde_json::Error> {
        serde_json::from_str(text)
    }

    /// Like [`Json::parse`], but no number loses a digit when it is written again.
    ///
    /// # Errors
    /// Those of [`Json::parse`].
    pub fn parse_exact(text: &str) -> Result<Json, serde_json::Error> {
        let mut json = Json::parse(text)?;
        json.reread_doubles(text.trim_ascii(), &|number, text| {
            is_rounded(number, text).then(|| Json::Digits(text.to_owned()))
        });
        Ok(json)
    }

    /// Like [`Json::parse`], but each fraction becomes the nearest double, which `serde_json` may miss by a bit. Schemas
    /// are not read this way, since the text of a registered one must not change.
    pub(crate) fn parse_data(text: &str) -> Result<Json, serde_json::Error> {
        let mut json = Json::parse(text)?;
        json.reread_doubles(text.trim_ascii(), &|_, text| {
            Number::from_f64(text.parse().ok()?).map(Json::Number)
        });
        Ok(json)
    }

    /// Replaces each double by what `reread` makes of it and its text. `text` is that of this value.
    fn reread_doubles(&mut self, text: &str, reread: &dyn Fn(&Number, &str) -> Option<Json>) {
        if !self.has_double() {
            return;
        }
        match self {
            Json::Number(number) => {
                if let Some(replacement) = reread(number, text) {
                    *self = replacement;
                }
            }
            Json::Array(elements) => {
                for (element, text) in elements.iter_mut().zip(raw::elements(text).unwrap_or_default()) {
                    element.reread_doubles(text, reread);
                }
            }
            Json::Object(members) => {
                let mut texts: BTreeMap<Cow<'_, str>, &str> = BTreeMap::new();
                // The last member of a name counts.
                texts.extend(raw::members(text).unwrap_or_default());
                for (name, member) in members {
                    if let Some(text) = texts.get(name.as_str()) {
                        member.reread_doubles(text, reread);
                    }
                }
            }
            Json::Null | Json::Bool(_) | Json::Digits(_) | Json::String(_) => {}
        }
    }

    fn has_double(&self) -> bool {
        match self {
            Json::Number(number) => number.is_f64(),
            Json::Array(elements) => elements.iter().any(Json::has_double),
            Json::Object(members) => members.iter().any(|(_, member)| member.has_double()),
            Json::Null | Json::Bool(_) | Json::Digits(_) | Json::String(_) => false,
        }
    }

    /// The value of a member.
    pub fn get(&self, name: &str) -> Option<&Json> {
        let members = self.members()?;
        members
            .iter()
            .find_map(|(key, value)| (key == name).then_some(value))
    }

    /// Its members, if it is an object.
    pub fn members(&self) -> Option<&[(String, Json)]> {
        match self {
            Json::Object(members) => Some(members),
            _ => None,
        }
    }

    /// Its elements, if it is an array.
    pub fn elements(&self) -> Option<&[Json]> {
        match self {
            Json::Array(elements) => Some(elements),
            _ => None,
        }
    }

    /// Its text, if it is a string.
    pub fn text(&self) -> Option<&str> {
        match self {
            Json::String(text) => Some(text),
            _ => None,
        }
    }

    /// The text of a member, if it has one.
    pub fn text_of(&self, name: &str) -> Option<&str> {
        self.get(name)?.text()
    }

    /// Returns a copy in which the members of all objects are sorted by name.
    pub fn sorted(&self) -> Json {
        match self {
            Json::Array(elements) => Json::Array(elements.iter().map(Json::sorted).collect()),
            Json::Object(members) => {
                let mut members: Vec<_> = members
                    .iter()
                    .map(|(key, value)| (key.clone(), value.sorted()))
                    .collect();
                members.sort_by(|a, b| a.0.encode_utf16().cmp(b.0.encode_utf16()));
                Json::Object(members)
            }
            other => other.clone(),
        }
    }
}

impl fmt::Display for Json {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // JSON values can always be written.
        f.write_str(&serde_json::to_string(self).map_err(|_| fmt::Error)?)
    }
}

impl Serialize for Json {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Json::Null => serializer.serialize_unit(),
            Json::Bool(value) => serializer.serialize_bool(*value),
            Json::Number(number) => number.serialize(serializer),
            Json::Digits(digits) => {
                let raw: &RawValue = serde_json::from_str(digits).map_err(S::Error::custom)?;
                raw.serialize(serializer)
            }
            Json::String(text) => serializer.serialize_str(text),
            Json::Array(elements) => {
                let mut sequence = serializer.serialize_seq(Some(elements.len()))?;
                for element in elements {
                    sequence.serialize_element(element)?;
                }
                sequence.end()
            }
            Json::Object(members) => {
                let mut map = serializer.serialize_map(Some(members.len()))?;
                for (key, value) in members {
                    map.serialize_entry(key, value)?;
                }
                map.end()
            }
        }
    }
}

impl<'de> Deserialize<'de> for Json {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Json, D::Error> {
        deserializer.deserialize_any(JsonVisitor)
    }
}

struct JsonVisitor;

impl<'de> Visitor<'de> for JsonVisitor {
    type Value = Json;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Json, E> {
        Ok(Json::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Json, E> {
        Ok(Json::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Json, E> {
        Ok(Json::Number(value.into()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Json, E> {
        Ok(Json::Number(value.into()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Json, E> {
        Ok(Number::from_f64(value).map_or(Json::Null, Json::Number))
    }

    fn visit_str<E>(self, value: &str) -> Result<Json, E> {
        Ok(Json::String(value.to_owned()))
    }

    fn visit_string<E>(self, value: String) -> Result<Json, E> {
        Ok(Json::String(value))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut sequence: A) -> Result<Json, A::Error> {
        let mut elements = Vec::new();
        while let Some(element) = sequence.next_element()? {
            elements.push(element);
        }
        Ok(Json::Array(elements))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Json, A::Error> {
        let mut members: Vec<(String, Json)> = Vec::new();
        // A map is only faster for objects with many members.
        let mut positions = BTreeMap::new();
        while let Some((key, value)) = map.next_entry::<String, Json>()? {
            match positions.get(&key) {
                Some(position) => {
                    let position: &usize = position;
                    members[*position].1 = value;
                }
                None => {
                    positions.insert(key.clone(), members.len());
                    members.push((key, value));
                }
            }
        }
        Ok(Json::Object(members))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_keep_their_order_and_the_last_of_a_name_counts() {
        let written = |text: &str| Json::parse(text).unwrap().to_string();
        assert_eq!(
            written(r#" { "b" : [1, -2, 3.0, null], "a": {"x": "ä\n"}, "b": true } "#),
            r#"{"b":true,"a":{"x":"ä\n"}}"#
        );
        assert_eq!(
            Json::parse(r#"{"b":1,"a":{"d":1,"c":2}}"#)
                .unwrap()
                .sorted()
                .to_string(),
            r#"{"a":{"c":2,"d":1},"b":1}"#
        );
    }

    #[test]
    fn a_text_that_nests_without_end_is_refused() {
        assert!(Json::parse(&"[".repeat(100_000)).is_err());
        assert!(Json::parse("{} x").is_err());
    }
}
