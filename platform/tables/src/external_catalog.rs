//! [`ExternalCatalog`]: copies a table's last commit to an external REST catalog.
//!
//! The head is the source of truth, and each call begins by loading what the catalog has. So a commit whose outcome is
//! unknown is simply sent again if it is missing, and an old writer cannot roll the catalog back.

use std::collections::BTreeSet;

use axum::http::{Request, Uri, header};
use http_body_util::{BodyExt, Full, Limited};
use klamm_support::oauth::{TokenError, TokenSource};
use klamm_support::web::Client;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value as Json, json};

use crate::iceberg::IcebergTable;
use crate::metadata::LIST_BYTES;
use crate::schema::{Column, ROW_ID};
use crate::table::Table;

/// A response has the table's whole metadata, which grows with its snapshots and schemas.
const RESPONSE_BYTES_MAX: usize = 128 << 20;

/// The settings `klamm.table.catalog.*`.
#[derive(Clone)]
pub struct ExternalCatalogOptions {
    /// The catalog's address, without `/v1`.
    pub url: String,
    /// The warehouse, for catalogs that have several.
    pub warehouse: Option<String>,
    /// The namespace of tables. That of their rejects has `_rejects` at its end.
    pub namespace: String,
    /// A bearer token.
    pub token: Option<String>,
    /// `ID:SECRET` of an OAuth client.
    pub credential: Option<String>,
    /// Where that client gets tokens.
    pub token_url: Option<String>,
    /// The OAuth scope that the client requests.
    pub scope: String,
}

pub(crate) struct ExternalCatalog<'a> {
    options: &'a ExternalCatalogOptions,
    /// `klamm.table.catalog.token`, until the catalog refuses it and `tokens` takes over.
    fixed_token: Option<String>,
    tokens: Option<TokenSource>,
    /// The address of the namespaces, with the catalog's prefix.
    namespaces: Option<String>,
}

impl ExternalCatalog<'_> {
    pub(crate) fn new(options: &ExternalCatalogOptions) -> ExternalCatalog<'_> {
        let tokens = options.credential.as_deref().map(|credential| {
            let (id, secret) = credential.split_once(':').unwrap_or(("", credential));
            let usual_url = format!("{}/v1/oauth/tokens", options.url);
            let url = options.token_url.as_ref().unwrap_or(&usual_url);
            TokenSource::with_secret_in_form(url, id, secret, &options.scope)
        });
        ExternalCatalog {
            options,
            fixed_token: options.token.clone(),
            tokens,
            namespaces: None,
        }
    }

    /// Copies the committed state of a table and of its rejects.
    pub(crate) async fn copy(&mut self, name: &str, table: &Table) -> Result<(), String> {
        let namespace = &self.options.namespace;
        let has_rejects = !table.rejects.metadata.snapshots.is_empty();
        let rejects = has_rejects.then(|| (format!("{namespace}_rejects"), &table.rejects));
        for (namespace, table) in [(namespace.clone(), &table.rows)].into_iter().chain(rejects) {
            let copied = self.copy_one(&namespace, name, table).await;
            copied.map_err(|why| format!("the outside catalog does not take {namespace}.{name}: {why}"))?;
        }
        Ok(())
    }

    async fn copy_one(&mut self, namespace: &str, name: &str, table: &IcebergTable) -> Result<(), String> {
        let namespaces = self.namespaces().await?;
        let tables = format!("{namespaces}/{}/tables", escaped(namespace));
        let url = format!("{tables}/{}", escaped(name));
        let mut loaded = self.call(&url, None, Some(404)).await?;
        if loaded.is_null() {
            self.call(
                &namespaces,
                Some(json!({"namespace": [namespace], "properties": {}})),
                Some(409),
            )
            .await?;
            // A catalog numbers the columns of a new table itself, and gives these the ids that they have.
            let has_row_ids = table.schema.children[0]
                .children
                .iter()
                .any(|column| column.name == ROW_ID);
            let new = json!({
                "name": name, "location": table.folder.url, "schema": Column::first_schema(has_row_ids).to_json(0),
                "properties": {"format-version": "2"},
            });
            loaded = self.call(&tables, Some(new), None).await?;
        }
        match commit_for(&loaded["metadata"], table)? {
            Some(commit) => self.call(&url, Some(commit), None).await.map(drop),
            None => Ok(()),
        }
    }

    async fn namespaces(&mut self) -> Result<String, String> {
        if let Some(known) = &self.namespaces {
            return Ok(known.clone());
        }
        let ExternalCatalogOptions { url, warehouse, .. } = self.options;
        let query = warehouse
            .as_ref()
            .map(|name| format!("?warehouse={}", escaped(name)));
        let config = self
            .call(
                &format!("{url}/v1/config{}", query.unwrap_or_default()),
                None,
                None,
            )
            .await?;
        let prefix = config["overrides"]["prefix"]
            .as_str()
            .or(config["defaults"]["prefix"].as_str());
        let prefix = prefix
            .filter(|prefix| !prefix.is_empty())
            .map(|prefix| format!("/{prefix}"));
        Ok(self
            .namespaces
            .insert(format!("{url}/v1{}/namespaces", prefix.unwrap_or_default()))
            .clone())
    }

    /// Sends a POST with the body, or a GET without one. Returns null for the status `expected`.
    async fn call(&mut self, url: &str, body: Option<Json>, expected: Option<u16>) -> Result<Json, String> {
        let body = body.map(|body| body.to_string());
        let no_token = |error: TokenError| format!("klamm.table.catalog.credential gets {error}");
        let token = match (&self.fixed_token, &self.tokens) {
            (None, Some(tokens)) => Some(tokens.token().await.map_err(no_token)?.reveal().to_owned()),
            (token, _) => token.clone(),
        };
        let (mut status, mut response) = send(url, token.as_deref(), body.clone()).await?;
        if let (401 | 419, Some(tokens), Some(refused)) = (status, &self.tokens, &token) {
            self.fixed_token = None;
            if let Some(token) = tokens.replace(refused).await.map_err(no_token)? {
                (status, response) = send(url, Some(token.reveal()), body).await?;
            }
        }
        match status {
            200..=299 => Ok(response),
            _ if Some(status) == expected => Ok(Json::Null),
            _ => Err(format!(
                "status {status}: {:.300}",
                response["error"]["message"].as_str().unwrap_or("no reason")
            )),
        }
    }
}

async fn send(url: &str, token: Option<&str>, body: Option<String>) -> Result<(u16, Json), String> {
    let url: Uri = url
        .parse()
        .map_err(|error| format!("its address is invalid: {error}"))?;
    let mut request = Request::builder().uri(url.path_and_query().map_or("/", |path| path.as_str()));
    if let Some(token) = token {
        request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
    }
    if body.is_some() {
        request = request
            .method("POST")
            .header(header::CONTENT_TYPE, "application/json");
    }
    let request = request.body(Full::new(body.unwrap_or_default().into()));
    let request = request.map_err(|error| error.to_string())?;
    let (head, body) = Client::of(&url, None)?.stream(request).await?.into_parts();
    let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await;
    let body = body.map_err(|error| format!("its response cannot be read: {error}"))?;
    Ok((
        head.status.as_u16(),
        serde_json::from_slice(&body.to_bytes()).unwrap_or_default(),
    ))
}

fn escaped(text: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'_').remove(b'-');
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// The commit that makes the catalog's metadata show the table; `None` if it does, or shows a later state.
fn commit_for(theirs: &Json, table: &IcebergTable) -> Result<Option<Json>, String> {
    let own = &table.metadata;
    let location = theirs["location"].as_str().unwrap_or_default();
    if location.trim_end_matches('/') != own.location {
        return Err(format!(
            "it has another table of that name, at {location}. Rename that one, or set klamm.table.catalog.namespace"
        ));
    }
    let all = |name: &str| theirs[name].as_array().map_or(&[][..], Vec::as_slice);
    if all("snapshots")
        .iter()
        .any(|snapshot| snapshot["summary"][LIST_BYTES].is_null())
    {
        return Err(
            "another program has committed to it. Turn its maintenance off, and drop it without purging"
                .into(),
        );
    }
    let current = theirs["current-snapshot-id"].as_i64().filter(|id| *id > 0);
    if current.unwrap_or(0) > own.last_sequence_number {
        return Ok(None);
    }
    let mut updates = Vec::new();
    // The catalog numbers schemas itself, each after its highest. It gets them in their order, so that its ids are the
    // ones in the manifests where that is possible.
    let with_id = |schema: &Json| Some((Column::from_json(schema).ok()?, schema["schema-id"].as_i64()?));
    let mut known = Vec::from_iter(all("schemas").iter().filter_map(with_id));
    let highest = all("schemas")
        .iter()
        .filter_map(|schema| schema["schema-id"].as_i64())
        .max();
    let (mut highest, mut schema_ids, mut is_added) = (highest.unwrap_or(0), Vec::new(), false);
    let their_last_column = theirs["last-column-id"].as_i64().unwrap_or(0);
    for schema in &own.schemas {
        let column = Column::from_json(schema)?;
        let found = known
            .iter()
            .find(|(other, _)| *other == column)
            .map(|(_, id)| *id);
        is_added = found.is_none();
        if is_added {
            highest += 1;
            let last_column = their_last_column.max(column.last_id().into());
            updates.push(json!({"action": "add-schema", "schema": column.to_json(highest as i32), "last-column-id": last_column}));
            known.push((column, highest));
        }
        schema_ids.push((&schema["schema-id"], found.unwrap_or(highest)));
    }
    if let Some(&(_, id)) = schema_ids
        .last()
        .filter(|(_, id)| theirs["current-schema-id"] != *id)
    {
        updates.push(json!({"action": "set-current-schema", "schema-id": if is_added { -1 } else { id }}));
    }
    let mut last = None;
    for snapshot in own
        .snapshots
        .iter()
        .filter(|snapshot| Some(snapshot.snapshot_id) > current)
    {
        let mut added = json!(snapshot);
        if let Some((_, id)) = schema_ids.iter().find(|(own, _)| **own == snapshot.schema_id) {
            added["schema-id"] = (*id).into();
        }
        // Iceberg's library up to 1.10 refuses a current snapshot that is a minute older than the table's last change.
        if snapshot.snapshot_id == own.last_sequence_number {
            let changed_ms = theirs["last-updated-ms"].as_i64().unwrap_or(0);
            added["timestamp-ms"] = snapshot.timestamp_ms.max(changed_ms).into();
        }
        updates.push(json!({"action": "add-snapshot", "snapshot": added}));
        last = Some(snapshot.snapshot_id);
    }
    if let Some(id) = last {
        updates.push(
            json!({"action": "set-snapshot-ref", "ref-name": "main", "type": "branch", "snapshot-id": id}),
        );
    }
    let kept = BTreeSet::from_iter(own.snapshots.iter().map(|snapshot| snapshot.snapshot_id));
    let ids = all("snapshots")
        .iter()
        .filter_map(|snapshot| snapshot["snapshot-id"].as_i64());
    for id in ids.filter(|id| !kept.contains(id)) {
        // Some catalogs take only one id in each update.
        updates.push(json!({"action": "remove-snapshots", "snapshot-ids": [id]}));
    }
    let requirements = json!([
        {"type": "assert-table-uuid", "uuid": theirs["table-uuid"]},
        {"type": "assert-ref-snapshot-id", "ref": "main", "snapshot-id": current},
    ]);
    Ok((!updates.is_empty()).then(|| json!({"requirements": requirements, "updates": updates})))
}
