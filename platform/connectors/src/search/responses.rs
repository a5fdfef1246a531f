//! Classifies the server's responses: written, retry, stop, or this record. Pure.
//!
//! An item's error counts as the record's by its type alone: the wording of reasons changes between versions. An
//! unknown type is retried.

use std::collections::BTreeMap;

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::login::Login;
use klamm_connect_runtime::long_text::shortened;
use serde::Deserialize;
use serde_json::Value as Json;

/// The `filter_path` for the parts of a bulk response that this module reads.
pub(crate) const FILTER: &str = "error,items.*.status,items.*._index,items.*.error.type,items.*.error.reason,items.*.error.caused_by.reason";

/// Errors about one document. They include all that Confluent's sink counts as such.
const MALFORMED: [&str; 8] = [
    "illegal_argument_exception",
    "action_request_validation_exception",
    "mapper_parsing_exception",
    "document_parsing_exception",
    "strict_dynamic_mapping_exception",
    "mapper_exception",
    "not_x_content_exception",
    "not_xcontent_exception",
];

/// Errors with which one item makes the server refuse the whole request.
const REQUEST_ERRORS: [&str; 4] = [
    "action_request_validation_exception",
    "x_content_parse_exception",
    "json_parse_exception",
    "stream_constraints_exception",
];

/// Errors about the settings of the connector or of the index.
const SETTING_ERRORS: [&str; 4] = [
    "invalid_index_name_exception",
    "invalid_index_template_exception",
    "routing_missing_exception",
    "script_exception",
];

/// The response for one item.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ItemOutcome {
    Written,
    /// The document has the same or a higher version, or exists in a data stream.
    Conflict {
        /// That version, if the server names it.
        stored: Option<i64>,
        /// The index with the document, also behind an alias or a data stream.
        index: String,
    },
    /// The index has been deleted.
    NoIndex(String),
    Retry(String),
    Malformed(String),
    Stop(String),
}

/// The response to a bulk request.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum BulkResponse {
    /// One for each item, in order.
    Items(Vec<ItemOutcome>),
    /// The request has more bytes than the server takes.
    TooLarge(String),
    /// An unidentified item has made the server refuse the whole request.
    Rejected(String),
}

#[derive(Deserialize)]
struct Bulk {
    items: Vec<BTreeMap<String, Item>>,
}

#[derive(Deserialize)]
struct Item {
    status: u16,
    #[serde(default, rename = "_index")]
    index: Option<String>,
    #[serde(default)]
    error: Json,
}

/// Reads the response to a request with `count` items.
///
/// # Errors
/// As [`refusal`], and if the response does not account for each item.
pub(crate) fn bulk(status: u16, body: &str, count: usize) -> Result<BulkResponse, ConnectError> {
    if status != 200 {
        let (error, reason) = (error_of(body), refusal(status, body));
        return match status {
            413 => Ok(BulkResponse::TooLarge(reason.to_string())),
            // Elasticsearch 6 says this of every item.
            400 if body.contains("type is missing") => Err(reason),
            400 if REQUEST_ERRORS.contains(&kind(&error)) => Ok(BulkResponse::Rejected(reason.to_string())),
            _ => Err(reason),
        };
    }
    let items = serde_json::from_str(body).map_or(Vec::new(), |bulk: Bulk| bulk.items);
    let outcomes: Vec<ItemOutcome> = items
        .into_iter()
        .flat_map(BTreeMap::into_values)
        .map(outcome)
        .collect();
    if outcomes.len() != count {
        return Err(ConnectError::Unavailable(format!(
            "the server answers for {} of {count} documents; check that connection.url names Elasticsearch or OpenSearch",
            outcomes.len()
        )));
    }
    Ok(BulkResponse::Items(outcomes))
}

fn outcome(item: Item) -> ItemOutcome {
    let (status, error) = (item.status, &item.error);
    // A deletion of nothing has the status 404, and no error.
    if error.is_null() && matches!(status, 200..300 | 404) {
        return ItemOutcome::Written;
    }
    let (reason, error_text) = (
        error["reason"].as_str().unwrap_or_default(),
        error_text(status, error),
    );
    match kind(error) {
        "version_conflict_engine_exception" => ItemOutcome::Conflict {
            stored: (reason.rsplit_once("current version ["))
                .and_then(|(_, rest)| rest.split(']').next()?.parse().ok()),
            index: item.index.unwrap_or_default(),
        },
        "index_not_found_exception" => ItemOutcome::NoIndex(error_text),
        // An ingest pipeline has refused the document, with the status 500.
        "fail_processor_exception" => ItemOutcome::Malformed(error_text),
        _ if is_passing(status, error) => ItemOutcome::Retry(error_text),
        kind if MALFORMED.contains(&kind) => ItemOutcome::Malformed(error_text),
        _ => ItemOutcome::Stop(error_text),
    }
}

fn is_passing(status: u16, error: &Json) -> bool {
    match (status, kind(error)) {
        (408 | 429 | 500.., _) | (_, "cluster_block_exception" | "index_closed_exception") => true,
        (401 | 403, _) => false,
        (_, kind) => ![&MALFORMED[..], &REQUEST_ERRORS, &SETTING_ERRORS]
            .iter()
            .any(|known| known.contains(&kind)),
    }
}

/// The error for a request that has failed as a whole: [`ConnectError::Unavailable`] or [`ConnectError::Refused`].
pub(crate) fn refusal(status: u16, body: &str) -> ConnectError {
    let error = error_of(body);
    match is_passing(status, &error) {
        true => ConnectError::Unavailable(error_text(status, &error)),
        false if status == 401 => Login::Connector.refusal(error_text(status, &error)),
        false => ConnectError::Refused(error_text(status, &error)),
    }
}

/// Whether a request has failed because another task was first to create something.
pub(crate) fn exists_already(body: &str) -> bool {
    kind(&error_of(body)) == "resource_already_exists_exception"
}

/// Checks the response to `GET /`.
///
/// # Errors
/// If the login is refused, or the server is unavailable or too old.
pub(crate) fn check_server(status: u16, body: &str) -> Result<(), ConnectError> {
    // A user who may write need not be allowed to see this.
    if !matches!(status, 200 | 403 | 404) {
        return Err(refusal(status, body));
    }
    let version = &serde_json::from_str::<Json>(body).unwrap_or_default()["version"];
    let number = version["number"].as_str().unwrap_or_default();
    let major = number
        .split('.')
        .next()
        .and_then(|major| major.parse::<u32>().ok());
    if version["distribution"].is_null() && major.is_some_and(|major| major < 7) {
        return Err(ConnectError::Config(format!(
            "the server is Elasticsearch {number:.20}, and the sink needs 7 or newer"
        )));
    }
    Ok(())
}

/// A proxy's response is no JSON.
fn error_of(body: &str) -> Json {
    let error = serde_json::from_str::<Json>(body)
        .ok()
        .and_then(|response| response.get("error").cloned());
    error.unwrap_or_else(|| body.trim().into())
}

fn kind(error: &Json) -> &str {
    error["type"].as_str().unwrap_or_default()
}

fn error_text(status: u16, error: &Json) -> String {
    let parts = [
        error,
        &error["type"],
        &error["reason"],
        &error["caused_by"]["reason"],
    ];
    let parts = parts
        .into_iter()
        .filter_map(Json::as_str)
        .filter(|part| !part.is_empty());
    parts.fold(format!("the server answers {status}"), |error_text, part| {
        format!("{error_text}: {}", shortened(part))
    })
}
