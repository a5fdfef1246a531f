//! CORS: lets web pages of the configured origins use a service. Browsers send no cookies for them, so a page logs in
//! with a header.

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header};

/// The origin of a request, if it is one of the `allowed` ones, or these include `*`.
pub(crate) fn allowed_origin(allowed: &[String], headers: &HeaderMap) -> Option<HeaderValue> {
    let origin = headers.get(header::ORIGIN)?;
    let is_it = |known: &String| {
        let known = known.trim_end_matches('/').as_bytes();
        known == b"*" || known.eq_ignore_ascii_case(origin.as_bytes())
    };
    allowed.iter().any(is_it).then(|| origin.clone())
}

/// The response to a CORS preflight request, which carries no credentials.
pub(crate) fn preflight(method: &Method, headers: &HeaderMap) -> Option<Response<Body>> {
    let requested = headers.get(header::ACCESS_CONTROL_REQUEST_METHOD);
    let requested = requested.filter(|_| method == Method::OPTIONS)?;
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::NO_CONTENT;
    let response_headers = response.headers_mut();
    response_headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, requested.clone());
    response_headers.insert(header::ACCESS_CONTROL_MAX_AGE, HeaderValue::from_static("600"));
    if let Some(names) = headers.get(header::ACCESS_CONTROL_REQUEST_HEADERS) {
        response_headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, names.clone());
    }
    Some(response)
}

/// Adds the headers that let a page of this origin read the response.
pub(crate) fn allow_origin(response: &mut Response<Body>, origin: HeaderValue) {
    let response_headers = response.headers_mut();
    response_headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    response_headers.append(header::VARY, HeaderValue::from_static("origin"));
}
