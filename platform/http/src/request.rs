//! Accepts requests as Jersey and Vert.x do, the frameworks of the Java services that these are compatible with: a
//! trailing slash in the path, lists in `Accept`, and streamed bodies.

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::BoxError;
use axum::body::Body;
use axum::http::{Extensions, HeaderMap, Request, Uri, header};
use bytes::Bytes;
use http_body::{Body as HttpBody, Frame, SizeHint};
use http_body_util::BodyExt;
use klamm_support::sync::lock;
use tokio::time::timeout;

use crate::{Account, gzip};

/// For how long the rest of a refused body is read, and the longest pause in it.
const DISCARD_TIME: Duration = Duration::from_secs(30);
const DISCARD_PAUSE: Duration = Duration::from_secs(2);

/// Makes `/connectors/` the same as `/connectors`.
pub(crate) fn strip_trailing_slash<B>(mut request: Request<B>) -> Request<B> {
    let shortened = |uri: &Uri| {
        let path = uri.path().strip_suffix('/').filter(|path| !path.is_empty())?;
        let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
        let mut parts = uri.clone().into_parts();
        parts.path_and_query = Some(format!("{path}{query}").parse().ok()?);
        Uri::from_parts(parts).ok()
    };
    if let Some(uri) = shortened(request.uri()) {
        *request.uri_mut() = uri;
    }
    request
}

/// The media type among `offered` that the `Accept` headers prefer (RFC 9110, 12.5.1). Of equally good ones, one that
/// is named wins over a wildcard, then the one that is named first. If none is acceptable, it is the first offer.
///
/// # Panics
/// If nothing is offered.
pub fn preferred<'a>(headers: &HeaderMap, offered: &[&'a str]) -> &'a str {
    let lists = headers
        .get_all(header::ACCEPT)
        .iter()
        .filter_map(|list| list.to_str().ok());
    let lists: Vec<String> = lists.map(str::to_ascii_lowercase).collect();
    let ranges: Vec<_> = lists
        .iter()
        .flat_map(|list| list.split(','))
        .map(media_range)
        .collect();
    let rank = |kind: &str| {
        let matching = ranges
            .iter()
            .enumerate()
            .filter_map(|(index, &(range, quality))| {
                let wildcards = match range.strip_suffix('*') {
                    None => (range == kind).then_some(0),
                    Some("*/" | "") => Some(2),
                    Some(start) => kind.starts_with(start).then_some(1),
                };
                Some((wildcards?, index, quality))
            });
        // The most specific range decides.
        let (wildcards, index, quality) = matching.min()?;
        (quality > 0).then_some((-quality, wildcards, index))
    };
    let ranked = offered.iter().filter_map(|kind| Some((rank(kind)?, *kind)));
    ranked
        .min_by_key(|(rank, _)| *rank)
        .map_or(offered[0], |(_, kind)| kind)
}

/// A member of `Accept` without its parameters, and its quality in thousandths.
pub(crate) fn media_range(member: &str) -> (&str, i32) {
    let mut parts = member.split(';').map(str::trim);
    let range = parts.next().unwrap_or_default();
    let quality = parts.find_map(|part| part.strip_prefix("q=")?.parse::<f32>().ok());
    (range, (1000.0 * quality.unwrap_or(1.0).clamp(0.0, 1.0)) as i32)
}

/// The body of a request without the limits on its size and memory, for a handler that reads it chunk by chunk for as
/// long as the client sends. That handler has to bound what it keeps. The body fails with [`LoginEnded`] when the login of
/// its user ends.
pub fn streamed(request: Request<Body>) -> Body {
    let (head, body) = request.into_parts();
    let body = match head.extensions.get::<SharedBody>() {
        Some(unread) => gzip::decompress(&head.headers, std::mem::take(&mut *unread.body())),
        None => body,
    };
    match head.extensions.get::<Account>().cloned() {
        Some(account) => {
            let revoked = Box::pin(async move { account.revoked().await });
            Body::new(RevocableBody {
                body,
                revoked: Some(revoked),
            })
        }
        None => body,
    }
}

/// The error of a [`streamed`] body whose token has expired, or whose user was deleted or has another password.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct LoginEnded(String);

struct RevocableBody {
    body: Body,
    /// `None` once the login has ended.
    revoked: Option<Pin<Box<dyn Future<Output = String> + Send>>>,
}

impl HttpBody for RevocableBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        match self
            .revoked
            .as_mut()
            .map(|revoked| revoked.as_mut().poll(context))
        {
            Some(Poll::Pending) => Pin::new(&mut self.body)
                .poll_frame(context)
                .map_err(axum::Error::into_inner),
            Some(Poll::Ready(reason)) => {
                self.revoked = None;
                Poll::Ready(Some(Err(LoginEnded(reason).into())))
            }
            None => Poll::Ready(None),
        }
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A body that is read through the limits, unless its handler takes it by [`streamed`].
#[derive(Clone)]
pub(crate) struct SharedBody(Arc<Mutex<Body>>);

impl SharedBody {
    pub(crate) fn new(body: Body, extensions: &mut Extensions) -> SharedBody {
        let unread = SharedBody(Arc::new(Mutex::new(body)));
        extensions.insert(unread.clone());
        unread
    }

    /// Reads and drops what the handler has left. Closing a socket with unread input resets the connection, so a client
    /// that sends its whole body first would never see the response (RFC 9112, 9.6).
    pub(crate) fn discard_rest(&self) {
        let mut body = std::mem::take(&mut *self.body());
        if !body.is_end_stream() {
            tokio::spawn(timeout(DISCARD_TIME, async move {
                while let Ok(Some(Ok(_))) = timeout(DISCARD_PAUSE, body.frame()).await {}
            }));
        }
    }

    fn body(&self) -> MutexGuard<'_, Body> {
        lock(&self.0)
    }
}

impl HttpBody for SharedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut *self.body()).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body().is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body().size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_slash_at_the_end_of_a_path_does_not_count() {
        for (raw, expected) in [
            ("/connectors/", "/connectors"),
            (
                "http://a:1/connectors/?expand=a/",
                "http://a:1/connectors?expand=a/",
            ),
            ("/", "/"),
            ("/subjects/a%2F", "/subjects/a%2F"),
        ] {
            let request = Request::builder().uri(raw).body(()).unwrap();
            assert_eq!(strip_trailing_slash(request).uri().to_string(), expected);
        }
    }

    #[test]
    fn a_response_has_the_best_media_type_of_the_list() {
        for (accept, expected) in [
            ("", "a/lines"),
            ("*/*", "a/lines"),
            ("text/html, *; q=.2", "a/lines"),
            ("A/JSON; charset=utf-8", "a/json"),
            ("*/*, a/json", "a/json"),
            ("a/json, a/lines", "a/json"),
            ("a/json;q=0.5, a/lines", "a/lines"),
            ("a/*, a/lines;q=0", "a/json"),
            ("a/json-seq", "a/lines"),
        ] {
            let headers = HeaderMap::from_iter([(header::ACCEPT, accept.parse().unwrap())]);
            assert_eq!(preferred(&headers, &["a/lines", "a/json"]), expected, "{accept}");
        }
    }
}
