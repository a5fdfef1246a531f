//! Reads the cookies of a request, and sets those of a response.

use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::Response;
use klamm_http::origin;

/// How many cookies of one request are looked up.
const PASSWORD_SESSIONS_MAX: usize = 4;

/// The name and value of each cookie.
pub(crate) fn all(headers: &HeaderMap) -> impl Iterator<Item = (&str, &str)> {
    // Other programs on the same host may set cookies that are not ASCII.
    let lines = headers.get_all(header::COOKIE).into_iter();
    lines
        .flat_map(|line| line.as_bytes().split(|byte| *byte == b';'))
        .filter_map(|cookie| std::str::from_utf8(cookie).ok()?.trim().split_once('='))
}

pub(crate) fn find<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    all(headers).find_map(|(found, value)| (found == name).then_some(value))
}

/// Adds a `Set-Cookie` header.
pub(crate) fn set(response: &mut Response, cookie: &str) {
    if let Ok(cookie) = HeaderValue::from_str(cookie) {
        response.headers_mut().append(header::SET_COOKIE, cookie);
    }
}

/// The cookie of a session that began with a password. Browsers send a cookie to all ports of a host, so several
/// clusters on one machine need different names.
pub(crate) fn password_session_name(head: &Parts) -> String {
    let port =
        origin::host(&head.uri, &head.headers).and_then(|host| host.rsplit_once(':')?.1.parse::<u16>().ok());
    format!("klamm-{}", port.unwrap_or(0))
}

/// The cookies of such sessions, with that of this port first. A proxy may have shown another port to the broker that
/// has set one.
pub(crate) fn password_sessions(head: &Parts) -> Vec<(&str, &str)> {
    let has_port = |name: &str| (name.strip_prefix("klamm-")).is_some_and(|port| port.parse::<u16>().is_ok());
    let mut found = Vec::from_iter(all(&head.headers).filter(|(name, _)| has_port(name)));
    let own = password_session_name(head);
    found.sort_by_key(|(name, _)| *name != own);
    found.truncate(PASSWORD_SESSIONS_MAX);
    found
}

/// Caches must not store a visitor's responses.
pub(crate) fn no_store(mut response: Response) -> Response {
    let never = HeaderValue::from_static("no-store");
    response.headers_mut().insert(header::CACHE_CONTROL, never);
    response
}
