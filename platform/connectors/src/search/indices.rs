//! [`IndexCache`]: creates missing indices, data streams and mappings, and remembers the mappings for a short time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::http::Method;
use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::data::{Kind, Schema};
use klamm_connect_runtime::http::escaped;
use serde_json::{Value as Json, json};
use tokio::time::Instant;

use super::cluster::SearchCluster;
use super::mapping::{Mapping, OWN_MARK, mapping_of};
use super::options::{DataStream, SearchOptions};
use super::responses::{exists_already, refusal};

/// After this time a mapping is read again: the index may have been deleted, or its alias may have moved.
const MAPPING_TTL: Duration = Duration::from_secs(5);

/// Above that of the templates that come with the servers.
const TEMPLATE_PRIORITY: u32 = 200;

#[derive(Default)]
pub(crate) struct IndexCache {
    /// By name, and by whether the records had a schema. With the time of reading.
    cached: BTreeMap<(String, bool), (Instant, Arc<Mapping>)>,
}

/// An index, and the schema of a record for it.
pub(crate) struct IndexSpec<'a> {
    pub name: &'a str,
    pub schema: Option<&'a Schema>,
    pub ignores_schema: bool,
}

impl IndexCache {
    /// The mapping of an index, which exists after this.
    ///
    /// # Errors
    /// Those of the server; [`ConnectError::Config`] if the index is missing and must not be created.
    pub(crate) async fn prepare(
        &mut self,
        cluster: &mut SearchCluster,
        options: &SearchOptions,
        spec: &IndexSpec<'_>,
    ) -> Result<Arc<Mapping>, ConnectError> {
        self.cached.retain(|_, (read, _)| read.elapsed() < MAPPING_TTL);
        let key = (spec.name.to_owned(), spec.schema.is_some());
        if let Some((_, mapping)) = self.cached.get(&key) {
            return Ok(Arc::clone(mapping));
        }
        let name = spec.name;
        let own = (spec.schema)
            .filter(|schema| !spec.ignores_schema && matches!(schema.kind, Kind::Struct(_)))
            .map(|schema| mapping_of(schema, options.has_compact_maps));
        let mut mapping = match read(cluster, spec).await? {
            Some(mapping) => mapping,
            None if options.must_exist => {
                return Err(ConnectError::Config(format!(
                    "there is no index, alias or data stream {name}"
                )));
            }
            None => {
                create(cluster, options, name, own.as_ref()).await?;
                let gone = || ConnectError::Unavailable(format!("{name} is missing after its creation"));
                read(cluster, spec).await?.ok_or_else(gone)?
            }
        };
        // The index is created without a mapping, so that a template of the user's wins.
        if let Some(mut own) = own.filter(|_| mapping.is_empty) {
            own["_meta"] = json!({OWN_MARK: true});
            match cluster
                .request(Method::PUT, &format!("/{}/_mapping", escaped(name)), Some(&own))
                .await?
            {
                (200, _) => {}
                // The server then refuses the documents that have the same fault, each by itself.
                (400, body) => tracing::warn!("the index {name} gets no mapping: {}", refusal(400, &body)),
                (status, body) => return Err(refusal(status, &body)),
            }
            mapping = read(cluster, spec).await?.unwrap_or(mapping);
        }
        let mapping = Arc::new(mapping);
        self.cached.insert(key, (Instant::now(), Arc::clone(&mapping)));
        Ok(mapping)
    }
}

/// `None` if there is no such index.
async fn read(cluster: &mut SearchCluster, spec: &IndexSpec<'_>) -> Result<Option<Mapping>, ConnectError> {
    // Values without a schema have one form, and the mappings of a data stream can be large.
    let filter = if spec.schema.is_some() {
        ""
    } else {
        "?filter_path=error"
    };
    let path = format!("/{}/_mapping{filter}", escaped(spec.name));
    match cluster.request(Method::GET, &path, None).await? {
        (200, body) => Ok(Some(Mapping::from_response(
            &serde_json::from_str(&body).unwrap_or_default(),
        ))),
        (404, _) => Ok(None),
        (403, _) if spec.ignores_schema || spec.schema.is_none() => Ok(Some(Mapping::hidden())),
        (status, body) => Err(refusal(status, &body)),
    }
}

async fn create(
    cluster: &mut SearchCluster,
    options: &SearchOptions,
    name: &str,
    mapping: Option<&Json>,
) -> Result<(), ConnectError> {
    if let Some(DataStream::Aiven {
        timestamp_field,
        template,
        ..
    }) = &options.stream
    {
        let template = template
            .clone()
            .unwrap_or_else(|| format!("{name}-connector-data-stream-template"));
        let path = format!("/_index_template/{}", escaped(&template));
        if cluster.request(Method::GET, &path, None).await?.0 == 404 {
            let mut mapping = mapping.cloned().unwrap_or_else(|| json!({}));
            mapping["properties"][timestamp_field] = json!({"type": "date"});
            let mut template = json!({
                "index_patterns": [name], "priority": TEMPLATE_PRIORITY, "data_stream": {}, "template": {"mappings": mapping},
            });
            // Elasticsearch does not know this member.
            if timestamp_field != "@timestamp" {
                template["data_stream"]["timestamp_field"]["name"] = timestamp_field.as_str().into();
            }
            put(cluster, &path, Some(&template)).await?;
        }
    }
    let kind = if options.stream.is_some() {
        "/_data_stream"
    } else {
        ""
    };
    put(cluster, &format!("{kind}/{}", escaped(name)), None).await
}

async fn put(cluster: &mut SearchCluster, path: &str, json: Option<&Json>) -> Result<(), ConnectError> {
    tracing::info!("PUT {path}");
    match cluster.request(Method::PUT, path, json).await? {
        (status, body) if status != 200 && !exists_already(&body) => Err(refusal(status, &body)),
        _ => Ok(()),
    }
}
