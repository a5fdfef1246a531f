//! [`Api`]: the requests of Apicurio Registry's REST API, in its versions 2 and 3.

use serde_json::{Value as Json, json};

use super::registry::{self, PostRequest, Registry};
use crate::ConnectError;
use crate::http::escaped;
use crate::settings::{RawConfig, Settings};

const JSON: &str = "application/json";

/// A global id is that of one version of an artifact. A content id is shared by all versions with the same text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum IdKind {
    Global,
    Content,
}

impl IdKind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            IdKind::Global => "globalId",
            IdKind::Content => "contentId",
        }
    }
}

/// The id by which a record refers to its schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SchemaId(pub IdKind, pub i64);

impl SchemaId {
    fn path(self) -> String {
        format!("/ids/{}s/{}", self.0.name(), self.1)
    }

    pub(crate) async fn text(self, registry: &mut Registry) -> Result<String, ConnectError> {
        registry.text(&self.path(), None).await
    }

    /// Its text and references, in the form that Confluent's API has for them.
    pub(crate) async fn schema(self, registry: &mut Registry) -> Result<Json, ConnectError> {
        described(registry, &self.path(), "").await
    }
}

#[derive(Debug)]
pub(crate) struct Api {
    pub is_v2: bool,
    /// The kind of id that written records have.
    pub kind: IdKind,
    registers: bool,
    artifact_type: &'static str,
    group: String,
    /// Without one, a topic's artifact is `TOPIC-key` or `TOPIC-value`.
    artifact: Option<String>,
    part: &'static str,
}

impl Api {
    /// For keys or values, as `part` says.
    ///
    /// # Errors
    /// [`ConnectError::Config`] for an invalid address or certificate.
    pub(crate) fn from_settings(
        settings: &Settings,
        part: &'static str,
        artifact_type: &'static str,
    ) -> Result<(Api, Registry), ConnectError> {
        let url = settings.text("apicurio.registry.url").trim_end_matches('/');
        let is_v2 = url.ends_with("/apis/registry/v2");
        let is_http = url.starts_with("http://") || url.starts_with("https://");
        if !is_http || !(is_v2 || url.ends_with("/apis/registry/v3")) {
            return Err(ConnectError::Config(
                "apicurio.registry.url: http(s)://HOST:PORT/apis/registry/v2 or /v3 is wanted. The version decides how \
                 records name their schema. For the API /apis/ccompat, and for Klamm's registry, use \
                 io.confluent.connect.avro.AvroConverter"
                    .to_owned(),
            ));
        }
        let of_login = |name: &str| {
            let of_v2 = settings.text(&format!("apicurio.auth.{name}"));
            settings
                .optional(&format!("apicurio.registry.auth.{name}"))
                .unwrap_or(of_v2)
        };
        let mut raw_config = RawConfig::from([("schema.registry.url".to_owned(), url.to_owned())]);
        let mut set = |name: &str, value: &str| raw_config.insert(name.to_owned(), value.to_owned());
        if !of_login("username").is_empty() {
            set("basic.auth.credentials.source", "USER_INFO");
            set(
                "basic.auth.user.info",
                &format!("{}:{}", of_login("username"), of_login("password")),
            );
        }
        for name in ["truststore.location", "truststore.password"] {
            let value = settings.text(&format!("apicurio.registry.tls.{name}"));
            set(&format!("schema.registry.ssl.{name}"), value);
        }
        let api = Api {
            is_v2,
            kind: if is_v2 { IdKind::Global } else { IdKind::Content },
            registers: settings.flag("apicurio.registry.auto-register"),
            artifact_type,
            group: escaped(
                settings
                    .optional("apicurio.registry.artifact.group-id")
                    .unwrap_or("default"),
            ),
            artifact: settings
                .optional("apicurio.registry.artifact.artifact-id")
                .map(str::to_owned),
            part,
        };
        Ok((
            api,
            Registry::from_settings(&Settings::check(&[registry::SETTINGS], &raw_config)?)?,
        ))
    }

    /// The id of a topic's schema. Registers it, or looks it up if the converter may not register any.
    pub(crate) async fn id_of(
        &self,
        registry: &mut Registry,
        topic: &str,
        text: &str,
    ) -> Result<i64, ConnectError> {
        let artifact = self
            .artifact
            .clone()
            .unwrap_or_else(|| format!("{topic}-{}", self.part));
        let (group, name, kind) = (&self.group, escaped(&artifact), self.artifact_type);
        let mut post = PostRequest::new(JSON, text.to_owned());
        let path = match (self.registers, self.is_v2) {
            (true, true) => {
                post.headers = vec![
                    ("X-Registry-ArtifactId", artifact.clone()),
                    ("X-Registry-ArtifactType", kind.to_owned()),
                ];
                format!("/groups/{group}/artifacts?ifExists=RETURN_OR_UPDATE")
            }
            (true, false) => {
                let version = json!({"content": {"content": text, "contentType": JSON}});
                let body = json!({"artifactId": artifact, "artifactType": kind, "firstVersion": version});
                post.body = body.to_string().into();
                format!("/groups/{group}/artifacts?ifExists=FIND_OR_CREATE_VERSION")
            }
            (false, true) => format!("/groups/{group}/artifacts/{name}/meta?canonical=true"),
            (false, false) => format!(
                "/search/versions?groupId={group}&artifactId={name}&artifactType={kind}&canonical=true\
                 &orderby=globalId&order=desc&limit=100"
            ),
        };
        let response = match registry.request(&path, Some(post)).await {
            Err(ConnectError::Record(_)) if !self.registers => Json::Null,
            response => response?,
        };
        let version = match (self.registers, self.is_v2) {
            (_, true) => Some(&response),
            (true, false) => response.get("version"),
            (false, false) => {
                let mut found = response["versions"].as_array().into_iter().flatten();
                found.find(|version| version["state"] != "DISABLED")
            }
        };
        let id = version.and_then(|version| version[self.kind.name()].as_i64());
        id.ok_or_else(|| match self.registers {
            true => ConnectError::Refused("the schema registry gives no id".to_owned()),
            false => ConnectError::Record(format!(
                "no version of the artifact {artifact} has its schema; register it, or set \
                 apicurio.registry.auto-register=true"
            )),
        })
    }

    /// As [`SchemaId::schema`], for one of those references.
    pub(crate) async fn referenced(
        &self,
        registry: &mut Registry,
        reference: &Json,
    ) -> Result<Json, ConnectError> {
        let part = |name: &str, usual: &str| escaped(reference[name].as_str().unwrap_or(usual));
        let (group, artifact) = (part("groupId", "default"), part("artifactId", ""));
        let path = format!(
            "/groups/{group}/artifacts/{artifact}/versions/{}",
            part("version", "")
        );
        described(registry, &path, if self.is_v2 { "" } else { "/content" }).await
    }
}

async fn described(registry: &mut Registry, path: &str, content: &str) -> Result<Json, ConnectError> {
    let text = registry.text(&format!("{path}{content}"), None).await?;
    let references = match registry.request(&format!("{path}/references"), None).await {
        // The first releases of version 2 have no references.
        Err(ConnectError::Record(_)) => Json::Null,
        references => references?,
    };
    Ok(json!({"schema": text, "references": references}))
}
