//! The pages, which are files inside the binary, and their security headers.
//!
//! Browsers check each time whether their version is current; the response is short if it is.

use std::hash::{DefaultHasher, Hash, Hasher};

use axum::Router;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;

/// Only scripts, styles and data from here are allowed, no site may embed the pages, and text in a record cannot run
/// as a script.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; \
                      manifest-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'";

const HEADERS: [(&str, &str); 6] = [
    ("content-security-policy", POLICY),
    ("x-frame-options", "DENY"),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "same-origin"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
];

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const JAVASCRIPT: &str = "text/javascript; charset=utf-8";

macro_rules! files {
    ($($name:literal $kind:expr;)*) => {
        [$(($name, $kind, include_str!(concat!("../page/", $name)))),*]
    };
}

/// The files that a browser loads with the page.
pub(crate) const FILES: &[(&str, &str, &str)] = &files! {
    "style.css" CSS;
    "icon.svg" "image/svg+xml";
    "main.js" JAVASCRIPT;
    "dom.js" JAVASCRIPT;
    "texts.js" JAVASCRIPT;
    "fr.js" JAVASCRIPT;
    "words.js" JAVASCRIPT;
    "jump.js" JAVASCRIPT;
    "chart.js" JAVASCRIPT;
    "axis.js" JAVASCRIPT;
    "overview.js" JAVASCRIPT;
    "cluster.js" JAVASCRIPT;
    "topics.js" JAVASCRIPT;
    "retention.js" JAVASCRIPT;
    "groups.js" JAVASCRIPT;
    "settings.js" JAVASCRIPT;
    "sign-on.js" JAVASCRIPT;
    "manual.js" JAVASCRIPT;
};

/// Files that a browser loads when it needs them.
pub(crate) const LATE_FILES: &[(&str, &str, &str)] = &files! {
    "manual.css" CSS;
    "losses.js" JAVASCRIPT;
    "records.js" JAVASCRIPT;
    "follow.js" JAVASCRIPT;
    "json.js" JAVASCRIPT;
    "columns.js" JAVASCRIPT;
    "transactions.js" JAVASCRIPT;
    "schemas.js" JAVASCRIPT;
    "pipeline.js" JAVASCRIPT;
    "pipeline-focus.js" JAVASCRIPT;
    "pipeline-layout.js" JAVASCRIPT;
    "pipeline-drawing.js" JAVASCRIPT;
    "pipeline-card.js" JAVASCRIPT;
    "pipeline-list.js" JAVASCRIPT;
    "sql.js" JAVASCRIPT;
    "query.js" JAVASCRIPT;
    "access.js" JAVASCRIPT;
    "export.js" JAVASCRIPT;
    "produce.js" JAVASCRIPT;
    "operations.js" JAVASCRIPT;
    "compare.js" JAVASCRIPT;
    "tables.js" JAVASCRIPT;
    "connectors.js" JAVASCRIPT;
    "standby.js" JAVASCRIPT;
    "fr-broker.js" JAVASCRIPT;
    "fr-parts.js" JAVASCRIPT;
};

/// The only page; its script displays the view that the URL names.
const PAGE: &str = include_str!("../page/index.html");

/// The manual's pages by their paths, as `build.rs` renders them.
const MANUAL: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/manual.rs"));

/// The URLs of the console's page.
const PAGE_PATHS: [&str; 15] = [
    "pipeline",
    "replicas",
    "disks",
    "quorum",
    "operations",
    "standby",
    "topics",
    "groups",
    "brokers",
    "schemas",
    "tables",
    "connectors",
    "sql",
    "access",
    "sign-in",
];

/// Whether a path is a URL of the page.
pub(crate) fn is_page(path: &str) -> bool {
    let place = path.strip_prefix('/').and_then(|path| path.split('/').next());
    path == "/" || place.is_some_and(|place| PAGE_PATHS.contains(&place))
}

pub(crate) fn router() -> Router {
    let html =
        |text| get(move |request_headers: HeaderMap| async move { file(&request_headers, HTML, text) });
    let page = || html(PAGE);
    let mut router = Router::new().route("/", page());
    for page_path in PAGE_PATHS {
        router = router
            .route(&format!("/{page_path}"), page())
            .route(&format!("/{page_path}/{{*rest}}"), page());
    }
    for &(path, text) in MANUAL {
        router = router.route(path, html(text));
    }
    for &(name, kind, text) in FILES.iter().chain(LATE_FILES) {
        let response =
            get(move |request_headers: HeaderMap| async move { file(&request_headers, kind, text) });
        router = router.route(&format!("/page/{name}"), response);
    }
    router
}

fn file(request_headers: &HeaderMap, kind: &'static str, text: &'static str) -> Response {
    let mut hasher = DefaultHasher::new();
    text.hash(&mut hasher);
    let tag = format!("\"{:016x}\"", hasher.finish());
    let is_known = request_headers
        .get(header::IF_NONE_MATCH)
        .is_some_and(|known| known.as_bytes() == tag.as_bytes());
    let headers = [
        (header::CONTENT_TYPE, kind.to_owned()),
        (header::CACHE_CONTROL, "no-cache".to_owned()),
        (header::ETAG, tag),
    ];
    match is_known {
        true => (StatusCode::NOT_MODIFIED, headers).into_response(),
        false => (headers, text).into_response(),
    }
}

/// Adds headers against embedding, content sniffing, and use by other sites.
pub(crate) async fn guard(mut response: Response) -> Response {
    for (name, value) in HEADERS {
        response
            .headers_mut()
            .insert(name, HeaderValue::from_static(value));
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pages_stay_small() {
        let bytes: usize = FILES.iter().map(|(_, _, text)| text.len()).sum();
        assert!(bytes + PAGE.len() < 150_000, "{bytes}");
    }

    #[test]
    fn every_link_between_pages_of_the_manual_has_its_page_and_heading() {
        let link = regex::Regex::new(r##"href="(?:\.\./)?((?:\w+/)?[\w-]+\.md)(?:#([^"]+))?""##).unwrap();
        let mut count = 0;
        for (path, page) in MANUAL {
            for found in link.captures_iter(page) {
                let is_beside = !found[0].contains("../");
                let folder = if is_beside {
                    path.rsplit_once('/').unwrap().0
                } else {
                    "/docs"
                };
                let target = format!("{folder}/{}", &found[1]);
                let id = found.get(2).map(|anchor| format!(" id=\"{}\"", anchor.as_str()));
                let has_target = |(path, page): &(&str, &str)| {
                    *path == target && id.as_ref().is_none_or(|id| page.contains(id))
                };
                assert!(MANUAL.iter().any(has_target), "{path}: {}", &found[0]);
                count += 1;
            }
        }
        assert!(count > 100, "{count}");
    }
}
