//! Iceberg's REST catalog, for reading. A caller sees the tables of the topics that it may read, and gets no keys.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::request::Parts;
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse, Json, Response};
use axum::routing::post;
use klamm_http::acl::{Operation, ResourceType};
use klamm_http::{Account, PlatformService};
use percent_encoding::percent_decode_str;
use serde_json::json;
use tokio::sync::Semaphore;

use crate::context::TableContext;
use crate::head::TableHead;
use crate::login::{self, CatalogLogins};
use crate::status_log::TableStatus;

const ROWS: &str = "klamm";
const REJECTS: &str = "klamm_rejects";

/// How many tables are loaded at once. A store that is down takes no more of the broker's threads.
const LOADS_MAX: usize = 4;

const ENDPOINTS: [&str; 6] = [
    "GET /v1/{prefix}/namespaces",
    "GET /v1/{prefix}/namespaces/{namespace}",
    "HEAD /v1/{prefix}/namespaces/{namespace}",
    "GET /v1/{prefix}/namespaces/{namespace}/tables",
    "GET /v1/{prefix}/namespaces/{namespace}/tables/{table}",
    "HEAD /v1/{prefix}/namespaces/{namespace}/tables/{table}",
];

#[derive(Clone)]
struct Catalog {
    node: Arc<TableContext>,
    loads: Arc<Semaphore>,
}

pub(crate) fn part(node: Arc<TableContext>, logins: CatalogLogins) -> PlatformService {
    let loads = Arc::new(Semaphore::new(LOADS_MAX));
    let grant_token = post(login::grant_token).with_state((Arc::clone(&node), logins));
    let router = Router::new().route(login::PATH, grant_token);
    let router = router.fallback(handle_request).with_state(Catalog {
        node: Arc::clone(&node),
        loads,
    });
    PlatformService {
        // It checks the login in its body itself.
        probes: &[login::PATH],
        open_token: Some(Arc::new(move |head| login::open_token(&node, head))),
        ..PlatformService::new("Iceberg catalog", router, refuse)
    }
}

fn refuse(status: StatusCode, message: &str) -> Response {
    let kind = match status.as_u16() {
        401 => "NotAuthorizedException",
        403 => "ForbiddenException",
        400..500 => "BadRequestException",
        _ => "ServiceUnavailableException",
    };
    error(status, kind, message)
}

fn error(status: StatusCode, kind: &str, message: &str) -> Response {
    let error = json!({"error": {"message": message, "type": kind, "code": status.as_u16()}});
    (status, Json(error)).into_response()
}

async fn handle_request(State(catalog): State<Catalog>, head: Parts) -> Response {
    if ![Method::GET, Method::HEAD].contains(&head.method) {
        return refuse(
            StatusCode::FORBIDDEN,
            "this catalog is read-only: produce to the table's topic",
        );
    }
    let path = head.uri.path().split('/').skip(1);
    let path = Vec::from_iter(path.map(|part| percent_decode_str(part).decode_utf8_lossy().into_owned()));
    if path != ["v1", "config"] && !catalog.node.status_log.borrow().is_loaded() {
        return refuse(
            StatusCode::SERVICE_UNAVAILABLE,
            "this node is still reading the list of tables: try again",
        );
    }
    let mut tables = catalog.tables(&head);
    let starting = Vec::from_iter(tables.extract_if(.., |table| table.location.is_empty()));
    // One table that cannot be loaded would fail a reader that loads all.
    let elsewhere = Vec::from_iter(tables.extract_if(.., |table| !catalog.is_here(table)));
    let has_rejects = tables.iter().any(|table| table.rejects > 0);
    let namespaces = &[ROWS, REJECTS][..if has_rejects { 2 } else { 1 }];
    if path.get(2).is_some_and(|namespace| namespace == REJECTS) {
        tables.retain(|table| table.rejects > 0);
    }
    let response = match Vec::from_iter(path.iter().map(String::as_str))[..] {
        ["v1", "config"] => json!({"defaults": {}, "overrides": {}, "endpoints": ENDPOINTS}),
        ["v1", "namespaces"] => {
            let mut parameters = head.uri.query().unwrap_or_default().split('&');
            let has_parent =
                parameters.any(|one| one.strip_prefix("parent=").is_some_and(|name| !name.is_empty()));
            json!({"namespaces": Vec::from_iter(namespaces.iter().filter(|_| !has_parent).map(|name| [name]))})
        }
        ["v1", "namespaces", namespace, "tables", name] => {
            let found = tables
                .into_iter()
                .find(|table| table.name() == name || table.topic == name);
            return match found.filter(|_| namespaces.contains(&namespace)) {
                Some(_) if head.method == Method::HEAD => StatusCode::NO_CONTENT.into_response(),
                Some(table) => catalog.load(table, namespace == REJECTS).await,
                None if namespace == ROWS
                    && (starting.iter()).any(|table| table.name() == name || table.topic == name) =>
                {
                    let message =
                        format!("the table {name} has no commit yet; klamm table list shows its state");
                    refuse(StatusCode::SERVICE_UNAVAILABLE, &message)
                }
                None => {
                    let message = match elsewhere.iter().find(|table| table.name() == name) {
                        Some(TableStatus { location, .. }) => {
                            format!("the table {name} was written to {location}, outside klamm.table.url")
                        }
                        None => {
                            format!("there is no table {namespace}.{name}, or you may not read its topic")
                        }
                    };
                    error(StatusCode::NOT_FOUND, "NoSuchTableException", &message)
                }
            };
        }
        ["v1", "namespaces", namespace, ..] if !namespaces.contains(&namespace) => {
            let message = format!("there is no namespace {namespace}: tables are in {ROWS}");
            return error(StatusCode::NOT_FOUND, "NoSuchNamespaceException", &message);
        }
        ["v1", "namespaces", _] if head.method == Method::HEAD => {
            return StatusCode::NO_CONTENT.into_response();
        }
        ["v1", "namespaces", namespace] => json!({"namespace": [namespace], "properties": {}}),
        ["v1", "namespaces", namespace, "tables"] => {
            let identifier = |table: &TableStatus| json!({"namespace": [namespace], "name": table.name()});
            json!({"identifiers": Vec::from_iter(tables.iter().map(identifier))})
        }
        _ => {
            return error(
                StatusCode::NOT_FOUND,
                "NotFoundException",
                "Iceberg's REST catalog has no such route here",
            );
        }
    };
    Json(response).into_response()
}

impl Catalog {
    /// The tables that the caller may read. One that is being written again is represented by its predecessor.
    fn tables(&self, head: &Parts) -> Vec<TableStatus> {
        let mut tables = self.node.listed();
        // A request has no account only if no ACLs apply.
        if let Some(account) = head.extensions.get::<Account>() {
            tables.retain(|table| account.may(Operation::Read, (ResourceType::Topic, &table.topic)));
        }
        let status_log = self.node.status_log.borrow();
        for table in &mut tables {
            if (table.is_rebuilding || table.location.is_empty())
                && let Some(previous) = status_log
                    .predecessor(table)
                    .filter(|previous| self.is_here(previous))
            {
                *table = previous.clone();
            }
        }
        tables
    }

    fn is_here(&self, table: &TableStatus) -> bool {
        let here = self.node.folder(table);
        here.is_ok_and(|here| here.url_of("rows") == table.location)
    }

    async fn load(self, table: TableStatus, wants_rejects: bool) -> Response {
        let turn = self.loads.acquire_owned().await;
        let read = move || {
            let _turn = turn;
            let folder = self.node.folder(&table)?;
            let head = TableHead::read(&folder)?;
            let (folder, pointer) = match wants_rejects {
                true => (
                    folder.child("rejects"),
                    head.rejects.ok_or("the table has no rejects")?,
                ),
                false => (folder.child("rows"), head.rows),
            };
            let (location, metadata) = (json!(folder.url_of(&pointer.name)), folder.read(&pointer)?);
            let metadata = String::from_utf8_lossy(&metadata);
            Ok::<_, String>(format!(
                r#"{{"metadata-location":{location},"metadata":{metadata},"config":{{}}}}"#
            ))
        };
        match tokio::task::spawn_blocking(read)
            .await
            .map_err(|error| error.to_string())
            .flatten()
        {
            Ok(loaded) => ([(header::CONTENT_TYPE, "application/json")], loaded).into_response(),
            Err(why) => refuse(
                StatusCode::SERVICE_UNAVAILABLE,
                &format!("the table cannot be loaded: {why}"),
            ),
        }
    }
}
