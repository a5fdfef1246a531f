//! Reads requests: parameters, body, and the client's capabilities.

use axum::body::Bytes;
use axum::extract::Query;
use axum::http::HeaderMap;
use serde::de::DeserializeOwned;

use crate::error::RegistryError;

/// The query parameters.
pub(crate) type Parameters = Query<Vec<(String, String)>>;

/// Parses parameters like Java: anything but a boolean is false.
pub(crate) trait QueryParams {
    fn text(&self, name: &str) -> Option<&str>;
    fn is_on(&self, name: &str) -> bool;
    /// The format to convert a schema to, which parses it.
    fn format(&self) -> Option<&str>;
    /// The values of `findTags`, which may be repeated or comma-separated.
    fn tags(&self) -> Vec<&str>;
    /// Whether the response needs the schema parsed.
    fn needs_parsing(&self) -> bool {
        self.format().is_some() || !self.tags().is_empty()
    }
    /// Applies `offset` and `limit`.
    fn page<T>(&self, items: impl IntoIterator<Item = T>) -> Vec<T>;
}

impl QueryParams for [(String, String)] {
    fn text(&self, name: &str) -> Option<&str> {
        let mut found = self.iter().filter(|(known, _)| known == name);
        found.next().map(|(_, value)| value.as_str())
    }

    fn is_on(&self, name: &str) -> bool {
        self.text(name)
            .is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    fn format(&self) -> Option<&str> {
        self.text("format").filter(|format| !format.is_empty())
    }

    fn tags(&self) -> Vec<&str> {
        let lists = self.iter().filter(|(name, _)| name == "findTags");
        lists
            .flat_map(|(_, list)| list.split(','))
            .filter(|tag| !tag.is_empty())
            .collect()
    }

    fn page<T>(&self, items: impl IntoIterator<Item = T>) -> Vec<T> {
        let number = |name| self.text(name).and_then(|value| value.parse::<i64>().ok());
        let offset = number("offset").and_then(|offset| usize::try_from(offset).ok());
        let limit = number("limit").filter(|limit| *limit > 0);
        let limit = limit.and_then(|limit| usize::try_from(limit).ok());
        let items = items.into_iter().skip(offset.unwrap_or(0));
        items.take(limit.unwrap_or(usize::MAX)).collect()
    }
}

/// Parses the body of a request.
pub(crate) fn body<T: DeserializeOwned>(bytes: &Bytes) -> Result<T, RegistryError> {
    serde_json::from_slice(bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes))
        .map_err(|error| RegistryError::BadRequest(format!("Cannot read the request: {error}")))
}

/// `latest`, -1, or a number from 1.
pub(crate) fn version_number(raw: &str) -> Result<i32, RegistryError> {
    if raw.trim().eq_ignore_ascii_case("latest") {
        return Ok(-1);
    }
    let number = raw
        .trim()
        .parse()
        .ok()
        .filter(|number| *number == -1 || *number > 0);
    number.ok_or_else(|| RegistryError::InvalidVersion(raw.to_owned()))
}

/// Whether a client accepts unknown members. Old Java clients do not; newer ones declare that they do.
pub(crate) fn accepts_unknown_members(headers: &HeaderMap) -> bool {
    let says =
        |name: &str, is: fn(&[u8]) -> bool| headers.get(name).is_some_and(|value| is(value.as_bytes()));
    says("confluent-accept-unknown-properties", |value| value == b"true")
        || !says("user-agent", |agent| agent.starts_with(b"Java/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_numbers_from_1_or_latest() {
        assert_eq!(version_number("latest"), Ok(-1));
        assert_eq!(version_number("3"), Ok(3));
        for wrong in ["0", "-2", "x", "99999999999"] {
            assert_eq!(
                version_number(wrong),
                Err(RegistryError::InvalidVersion(wrong.into()))
            );
        }
    }
}
