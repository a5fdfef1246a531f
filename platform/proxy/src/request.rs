//! [`BufferedRequest`]: a request with its body. [`JsonObject`]: a JSON object in it, whose members stay text until they are needed.

use std::borrow::Cow;

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{HeaderName, header};
use bytes::Bytes;
use http_body_util::{BodyExt, LengthLimitError};
use klamm_formats::json::raw;
use klamm_formats::time::parse_timestamp;
use klamm_http::{Peer, origin};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::failure::{BAD_REQUEST, INVALID, NOT_FOUND, ProxyError, TOO_LARGE};

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

/// A name as a segment of a path.
pub(crate) fn segment(name: &str) -> String {
    utf8_percent_encode(name, ESCAPED).to_string()
}

/// The number of a partition or broker in a path.
pub(crate) fn number(segment: &str) -> Result<i32, ProxyError> {
    let wrong = |_| ProxyError::new(NOT_FOUND, format!("{segment} in the path is not a number"));
    segment.parse().map_err(wrong)
}

pub(crate) struct BufferedRequest {
    pub head: Parts,
    pub body: Bytes,
}

impl BufferedRequest {
    pub(crate) async fn read(head: Parts, body: Body) -> Result<BufferedRequest, ProxyError> {
        let body = body.collect().await.map_err(|error| {
            let error = error.into_inner();
            let mut causes =
                std::iter::successors(Some(&*error as &dyn std::error::Error), |error| error.source());
            let is_large = causes.any(|cause| cause.is::<LengthLimitError>());
            let code = if is_large { TOO_LARGE } else { BAD_REQUEST };
            ProxyError::new(code, format!("the body cannot be read: {error}"))
        })?;
        let body = body.to_bytes();
        Ok(BufferedRequest { head, body })
    }

    pub(crate) fn header(&self, name: HeaderName) -> Option<&str> {
        self.head.headers.get(name)?.to_str().ok()
    }

    /// The media types in `Accept`, in lower case and without parameters.
    pub(crate) fn accepted(&self) -> Vec<String> {
        let lists = self.head.headers.get_all(header::ACCEPT).iter();
        let all = lists.flat_map(|list| list.to_str().unwrap_or_default().split(','));
        all.map(bare).filter(|kind| !kind.is_empty()).collect()
    }

    pub(crate) fn content_type(&self) -> String {
        bare(self.header(header::CONTENT_TYPE).unwrap_or_default())
    }

    pub(crate) fn query(&self, name: &str) -> Option<&str> {
        let mut pairs = self.head.uri.query()?.split('&');
        pairs.find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
    }

    /// A number in the query. A negative one means none, as in Confluent's proxy.
    pub(crate) fn count(&self, name: &str) -> Result<Option<u64>, ProxyError> {
        let Some(text) = self.query(name) else {
            return Ok(None);
        };
        let wrong = |_| ProxyError::new(BAD_REQUEST, format!("{name}={text} is not a whole number"));
        Ok(text.parse::<i64>().map_err(wrong)?.try_into().ok())
    }

    /// The body as an object; an empty body has no members.
    pub(crate) fn object(&self) -> Result<JsonObject<'_>, ProxyError> {
        JsonObject::of_bytes(&self.body)
    }

    /// The URL at which the client reaches this proxy, through a load balancer too.
    pub(crate) fn base(&self) -> String {
        let first = |name| {
            let list = self.header(HeaderName::from_static(name))?;
            list.split(',').next().map(str::trim)
        };
        let forwarded = |name: &str| {
            let mut pairs = first("forwarded")?
                .split(';')
                .filter_map(|pair| pair.split_once('='));
            let found = pairs.find(|(known, _)| known.trim().eq_ignore_ascii_case(name));
            found.map(|(_, value)| value.trim_matches('"'))
        };
        let scheme = forwarded("proto").or(first("x-forwarded-proto"));
        let scheme = scheme.unwrap_or(if self.has_tls() { "https" } else { "http" });
        let host = forwarded("host").or(first("x-forwarded-host"));
        let host = host.or(origin::host(&self.head.uri, &self.head.headers));
        let prefix = first("x-forwarded-prefix")
            .unwrap_or_default()
            .trim_end_matches('/');
        format!("{scheme}://{}{prefix}", host.unwrap_or("localhost"))
    }

    /// Whether it has come to a listener with TLS.
    pub(crate) fn has_tls(&self) -> bool {
        self.head
            .extensions
            .get::<Peer>()
            .is_some_and(|peer| peer.has_tls)
    }

    /// Whether a link or an image on another site has caused the request. The server admits those, as a GET usually
    /// changes nothing. It has already checked every request with an `Origin`.
    pub(crate) fn is_from_link(&self) -> bool {
        let is_foreign = |page: &str| {
            let host = |url: &str| url.split('/').nth(2).map(str::to_ascii_lowercase);
            host(page) != host(&self.base())
        };
        self.header(header::ORIGIN).is_none()
            && match self.header(HeaderName::from_static("sec-fetch-site")) {
                Some(site) => !matches!(site, "same-origin" | "none"),
                None => self.header(header::REFERER).is_some_and(is_foreign),
            }
    }

    /// The error for a route that does not exist.
    pub(crate) fn no_such_route(&self) -> ProxyError {
        let (method, path) = (&self.head.method, self.head.uri.path());
        ProxyError::new(NOT_FOUND, format!("{method} {path} is not supported"))
    }
}

fn bare(media_type: &str) -> String {
    let kind = media_type.split(';').next().unwrap_or_default();
    kind.trim().to_ascii_lowercase()
}

/// The members of an object. One that is null counts as absent.
pub(crate) struct JsonObject<'a>(pub raw::Members<'a>);

impl<'a> JsonObject<'a> {
    pub(crate) fn of_bytes(bytes: &'a [u8]) -> Result<JsonObject<'a>, ProxyError> {
        let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
        if bytes.trim_ascii().is_empty() {
            return Ok(JsonObject(Vec::new()));
        }
        let members = std::str::from_utf8(bytes).ok().and_then(raw::members);
        members.map(JsonObject).ok_or_else(|| {
            let problem = raw::text_of(bytes).map_or_else(String::from, |_| "no JSON object".to_owned());
            ProxyError::new(BAD_REQUEST, format!("the body is {problem}"))
        })
    }

    /// Parses an object. Error messages call it `what`.
    pub(crate) fn of(text: &'a str, what: &str) -> Result<JsonObject<'a>, ProxyError> {
        let wrong = || ProxyError::new(BAD_REQUEST, format!("{what} must be an object"));
        raw::members(text).map(JsonObject).ok_or_else(wrong)
    }

    /// Refuses other members: a misspelt `value` would otherwise write a tombstone.
    pub(crate) fn only(&self, known: &[&str]) -> Result<(), ProxyError> {
        match self.0.iter().find(|(name, _)| !known.contains(&&**name)) {
            Some((name, _)) => {
                let message = format!("{name:.100} is unknown; the members are {}", known.join(", "));
                Err(ProxyError::new(INVALID, message))
            }
            None => Ok(()),
        }
    }

    pub(crate) fn get(&self, name: &str) -> Option<&'a str> {
        let (_, value) = self.0.iter().rfind(|(known, _)| known == name)?;
        (*value != "null").then_some(*value)
    }

    pub(crate) fn text(&self, name: &str) -> Result<Option<Cow<'a, str>>, ProxyError> {
        let text = |value| raw::string(value).ok_or_else(|| wrong(name, "a string"));
        self.get(name).map(text).transpose()
    }

    /// A member as text, whether it was sent as a string, a number or a boolean.
    pub(crate) fn word(&self, name: &str) -> Option<Cow<'a, str>> {
        self.get(name)
            .map(|value| raw::string(value).unwrap_or(value.into()))
    }

    pub(crate) fn long(&self, name: &str) -> Result<Option<i64>, ProxyError> {
        let parse = |word: Cow<'_, str>| word.parse().map_err(|_| wrong(name, "a whole number"));
        self.word(name).map(parse).transpose()
    }

    pub(crate) fn int(&self, name: &str) -> Result<Option<i32>, ProxyError> {
        let narrow = |long: i64| long.try_into().map_err(|_| wrong(name, "a number of 32 bits"));
        self.long(name)?.map(narrow).transpose()
    }

    /// A time in ISO 8601, or in milliseconds since 1970.
    pub(crate) fn instant_ms(&self, name: &str) -> Result<Option<i64>, ProxyError> {
        let parse = |word: Cow<'_, str>| {
            let instant = word.parse().ok().or_else(|| parse_timestamp(&word));
            let instant = instant.filter(|instant| *instant >= 0);
            instant.ok_or_else(|| wrong(name, "a time since 1970, such as 2026-02-28T12:00:00Z"))
        };
        self.word(name).map(parse).transpose()
    }

    pub(crate) fn flag(&self, name: &str) -> Result<Option<bool>, ProxyError> {
        let parse = |word: Cow<'_, str>| {
            let word = word.to_ascii_lowercase();
            word.parse().map_err(|_| wrong(name, "true or false"))
        };
        self.word(name).map(parse).transpose()
    }

    /// The elements of an array; an absent one has none.
    pub(crate) fn list(&self, name: &str) -> Result<Vec<&'a str>, ProxyError> {
        let list = |value| raw::elements(value).ok_or_else(|| wrong(name, "an array"));
        self.get(name).map_or(Ok(Vec::new()), list)
    }
}

pub(crate) fn wrong(name: &str, what: &str) -> ProxyError {
    ProxyError::new(INVALID, format!("{name} must be {what}"))
}

pub(crate) fn missing(name: &str) -> ProxyError {
    ProxyError::new(INVALID, format!("{name} is missing"))
}

/// Whether a member of `Accept` takes JSON without naming an embedded format.
pub(crate) fn is_any_json(media_type: &str) -> bool {
    ["*/*", "*", "*/json", "application/*", "application/json"].contains(&media_type)
}
