//! [`RemoteSchemas`]: the schemas at a registry's REST interface, for tools whose user may not read all schemas.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use klamm_client::{Admin, Cluster};
use klamm_formats::frame::{self, SchemaKey};
use klamm_formats::{Codec, ConverterOptions, SchemaType, rules};
use klamm_support::web::{StatusCode, WebError};
use klamm_support::{Dial, web};
use serde::Deserialize;
use serde_json::Value;

use crate::model::{Reference, RuleSet};
use crate::records::{DecodedValue, SchemaEncoder};
use crate::registry::{REFERENCE_DEPTH_MAX, REFERENCES_MAX};
use crate::subject;

/// The registry's default port.
const PORT: u16 = 8081;

/// How many schemas are cached, the missing ones included.
const CACHED_MAX: usize = 1000;

/// The schemas that a user may see at a registry.
pub struct RemoteSchemas {
    url: String,
    /// The dialer of the cluster's connections, which has the user's password or current token.
    dial: Arc<dyn Dial>,
    cache: BTreeMap<SchemaKey, Result<SchemaEncoder, String>>,
}

/// A schema in a response.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SchemaResponse {
    id: Option<i32>,
    schema_type: Option<String>,
    schema: String,
    #[serde(default)]
    references: Vec<Reference>,
    rule_set: Option<RuleSet>,
}

/// The rules in a subject's configuration.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ConfigResponse {
    default_rule_set: Option<RuleSet>,
    override_rule_set: Option<RuleSet>,
}

/// The URLs at which a broker's own registry may get the user's password: with TLS, or on this machine.
fn usual_urls(bootstrap: &str, has_tls: bool) -> Vec<String> {
    let first = bootstrap.split(',').next().unwrap_or_default().trim();
    let first = first.rsplit("://").next().unwrap_or_default();
    let host = first.rsplit_once(':').map_or(first, |(host, _)| host);
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    let is_here = host == "localhost" || address.is_ok_and(|address| address.is_loopback());
    let schemes = [has_tls.then_some("https"), is_here.then_some("http")];
    let urls = schemes.into_iter().flatten();
    urls.map(|scheme| format!("{scheme}://{host}:{PORT}")).collect()
}

impl RemoteSchemas {
    /// The registry at `url`, or else that of the cluster's first broker, with the login of the cluster's connections.
    ///
    /// # Errors
    /// If there is no URL, and the registry of this cluster is not at its default port.
    pub async fn find(cluster: &Cluster, url: Option<&str>) -> Result<RemoteSchemas, String> {
        let dial = &cluster.options().dial;
        let at = |url: &str| RemoteSchemas {
            url: url.trim_end_matches('/').to_owned(),
            dial: Arc::clone(dial),
            cache: BTreeMap::new(),
        };
        if let Some(url) = url {
            return Ok(at(url));
        }
        let (has_tls, trusted) = match (dial.web_login().await, dial.web_token().await) {
            (Some(login), _) => (login.has_tls, login.trusted),
            (_, Some(token)) => (token.has_tls, token.trusted),
            _ => return Err("its registry needs a name and a password, or a token".to_owned()),
        };
        let described = Admin::new(cluster.clone()).describe_cluster().await;
        let cluster_id = described.map_err(|error| error.to_string())?.cluster_id;
        for url in usual_urls(&cluster.options().bootstrap, has_tls) {
            // The ids of another cluster's registry name other schemas, and it should not get the password.
            let id_url = format!("{url}/v1/metadata/id");
            let mut response = web::get(None, &id_url, trusted.clone()).await;
            if response == Err(WebError::Status(StatusCode::UNAUTHORIZED)) {
                response = get_as_user(&**dial, &id_url).await;
            }
            let response: Value = serde_json::from_slice(&response.unwrap_or_default()).unwrap_or_default();
            if response["scope"]["clusters"]["kafka-cluster"] == cluster_id.as_str() {
                return Ok(at(&url));
            }
        }
        Err(format!(
            "its registry is not at port {PORT}, with TLS or on this machine"
        ))
    }

    /// See [`Schemas::read`](crate::Schemas::read).
    ///
    /// # Errors
    /// If the user does not get the schema, or the bytes do not fit it.
    pub async fn read(
        &mut self,
        bytes: &Bytes,
        header: Option<&[u8]>,
    ) -> Result<Option<DecodedValue>, String> {
        let Some((key, body)) = frame::split(bytes, header) else {
            return Ok(None);
        };
        if !self.cache.contains_key(&key) {
            if self.cache.len() == CACHED_MAX {
                self.cache.clear();
            }
            let found = self.by_key(key).await;
            self.cache.insert(key, found);
        }
        let SchemaEncoder { id, codec } = self.cache[&key].clone()?;
        let json = codec.to_json(&body);
        Ok(Some(DecodedValue {
            id,
            schema_type: codec.language(),
            json: json.map_err(|fault| format!("it does not fit schema {id}: {fault}"))?,
        }))
    }

    /// See [`Schemas::writer`](crate::Schemas::writer).
    ///
    /// # Errors
    /// If the user does not get the schema, or it has a rule for writing.
    pub async fn writer(&self, subject: &str, version: i32) -> Result<SchemaEncoder, String> {
        let described: SchemaResponse = self.get(&version_path(subject, version)).await?;
        let id = described.id.ok_or("the registry names no id")?;
        let config: ConfigResponse = self
            .get(&format!("/config/{}?defaultToGlobal=true", escaped(subject)))
            .await?;
        let configured = [config.default_rule_set, config.override_rule_set];
        rules::check_writable(subject, described.rule_set.as_ref(), configured)?;
        self.parse(id, subject, described).await
    }

    async fn by_key(&self, key: SchemaKey) -> Result<SchemaEncoder, String> {
        let id = match key {
            SchemaKey::Id(id) => id,
            SchemaKey::Guid(_) => {
                let ids: Vec<Value> = self.get(&format!("/schemas/guids/{key}/ids")).await?;
                let own = ids.iter().find(|one| one["context"] == subject::DEFAULT_CONTEXT);
                let id = own.and_then(|own| i32::try_from(own["id"].as_i64()?).ok());
                id.ok_or_else(|| format!("there is no schema {key}"))?
            }
        };
        let described = self.get(&format!("/schemas/ids/{id}")).await?;
        self.parse(id, "", described).await
    }

    async fn parse(
        &self,
        id: i32,
        subject: &str,
        described: SchemaResponse,
    ) -> Result<SchemaEncoder, String> {
        let language = described.schema_type.as_deref().unwrap_or("AVRO");
        let language = SchemaType::parse(language).ok_or_else(|| format!("{language} is not supported"))?;
        // Depth first, so that each text follows those that it refers to.
        let mut found: Vec<(String, String)> = Vec::new();
        let mut open = vec![(String::new(), subject.to_owned(), described)];
        while let Some((name, subject, mut described)) = open.pop() {
            let Some(reference) = described.references.pop() else {
                found.push((name, described.schema));
                continue;
            };
            let target = subject::resolve_reference(&subject, &reference.subject);
            open.push((name, subject, described));
            let is_open = open.iter().any(|(name, ..)| *name == reference.name);
            if is_open || found.iter().any(|(name, _)| *name == reference.name) {
                continue;
            }
            if open.len() > REFERENCE_DEPTH_MAX || found.len() >= REFERENCES_MAX {
                return Err(format!("schema {id} has too many references"));
            }
            // A version that was deleted still serves the schemas that refer to it.
            let path = version_path(&target, reference.version) + "?deleted=true";
            open.push((reference.name, target, self.get(&path).await?));
        }
        let (_, text) = found.pop().unwrap_or_default();
        let references = Vec::from_iter(found.iter().map(|(name, text)| (name.as_str(), text.as_str())));
        let codec = Arc::new(Codec::parse(
            language,
            &text,
            &references,
            ConverterOptions::default(),
        )?);
        Ok(SchemaEncoder { id, codec })
    }

    async fn get<T: serde::de::DeserializeOwned>(&self, path: &str) -> Result<T, String> {
        let url = format!("{}{path}", self.url);
        let result = get_as_user(&*self.dial, &url).await;
        let result = result.map_err(|problem| format!("{url}: {problem}"))?;
        serde_json::from_slice(&result).map_err(|error| format!("{url}: {error}"))
    }
}

async fn get_as_user(dial: &dyn Dial, url: &str) -> Result<Vec<u8>, WebError> {
    match (dial.web_login().await, dial.web_token().await) {
        (Some(login), _) => web::get(Some(&login.user), url, login.trusted).await,
        (_, Some(login)) => web::get_with_token(&login.token, url, login.trusted).await,
        _ => web::get(None, url, None).await,
    }
}

fn version_path(subject: &str, version: i32) -> String {
    format!("/subjects/{}/versions/{version}", escaped(subject))
}

fn escaped(subject: &str) -> String {
    let escaped = subject
        .bytes()
        .map(|byte| match byte.is_ascii_alphanumeric() || byte == b'-' {
            true => char::from(byte).to_string(),
            false => format!("%{byte:02X}"),
        });
    String::from_iter(escaped)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_goes_to_another_machine_only_with_tls() {
        assert_eq!(usual_urls("kafka:9092,other:9092", false), [""; 0]);
        assert_eq!(usual_urls("kafka:9092", true), ["https://kafka:8081"]);
        assert_eq!(usual_urls("[::1]:9092", false), ["http://[::1]:8081"]);
        let both = ["https://localhost:8081", "http://localhost:8081"];
        assert_eq!(usual_urls("SASL_SSL://localhost:9094", true), both);
    }
}
