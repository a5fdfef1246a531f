//! Shows the connectors of an external Java worker that has its own group and topics, by querying its REST interface.
//! It only reads.

use std::sync::Mutex;
use std::time::Duration;

use klamm_security::{Secret, redact};
use klamm_support::sync::lock;
use klamm_support::web;
use percent_encoding::percent_decode_str;
use serde_json::{Map, Value as Json, json};
use tokio::time::timeout;
use url::Url;

use crate::http::escaped;
use crate::worker::{Options, RestError};

/// A query parameter of each request. A worker that receives it does not query its own external worker, so a URL that
/// leads back causes no loop.
pub(crate) const FROM_WORKER_PARAM: &str = "klamm.neighbour";

/// The time limit for the external worker's response, so that it cannot hold up requests about this worker's own
/// connectors.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The worker at `CONNECT_JAVA_WORKER_URL`.
pub(crate) struct ExternalWorker {
    /// The URL, without credentials.
    url: String,
    user: Option<(String, Secret)>,
    /// The connector names from its last listing. They stay listed while it is down.
    names: Mutex<Vec<String>>,
}

impl ExternalWorker {
    /// `None` without a valid URL.
    pub(crate) fn from_options(options: &Options) -> Option<ExternalWorker> {
        let text = options.defaults.get("java.worker.url")?.trim();
        let url = Url::parse(text).ok();
        let Some(mut url) = url.filter(|url| matches!(url.scheme(), "http" | "https")) else {
            if !text.is_empty() {
                tracing::error!(
                    "CONNECT_JAVA_WORKER_URL is ignored: it is no URL such as http://localhost:8084"
                );
            }
            return None;
        };
        let decoded = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let user = url
            .password()
            .map(|password| (decoded(url.username()), Secret::new(decoded(password))));
        url.set_password(None).and(url.set_username("")).ok()?;
        Some(ExternalWorker {
            url: url.as_str().trim_end_matches('/').to_owned(),
            user,
            names: Mutex::default(),
        })
    }

    /// Lists the external worker's connectors by name, each with its `status` and `info`. While it does not respond,
    /// they are `UNASSIGNED`.
    pub(crate) async fn list(&self) -> Map<String, Json> {
        let response = self.get("/connectors", "expand=status&expand=info&").await;
        let mut names = lock(&self.names);
        let problem = match response {
            Ok(Some(Json::Object(all))) => {
                *names = all.keys().cloned().collect();
                return all;
            }
            Ok(_) => format!("what answers at {} is not Kafka Connect", self.url),
            Err(problem) => problem,
        };
        if names.is_empty() {
            tracing::warn!("CONNECT_JAVA_WORKER_URL: {problem}");
        }
        let lost = |name: &String| {
            let unit = json!({"state": "UNASSIGNED", "worker_id": self.url, "trace": problem});
            let status = json!({"name": name, "connector": unit, "tasks": [], "type": "unknown"});
            let info = json!({"name": name, "config": {}, "tasks": [], "type": "unknown"});
            (name.clone(), json!({"status": status, "info": info}))
        };
        names.iter().map(lost).collect()
    }

    /// Fetches a connector's resource at `path` from the external worker; `None` if it has no such connector.
    ///
    /// # Errors
    /// 502 if it had the connector, and does not respond.
    pub(crate) async fn show(&self, name: &str, path: &str) -> Result<Option<Json>, RestError> {
        self.get(path, "").await.or_else(|problem| {
            let names = lock(&self.names);
            match names.iter().any(|known| known == name) {
                true => Err(RestError::new(502, problem)),
                false => Ok(None),
            }
        })
    }

    /// Refuses to change one of its connectors, or to create one with the same name: two sinks would share a group.
    ///
    /// # Errors
    /// 409, and those of [`ExternalWorker::show`].
    pub(crate) async fn reject_conflicts(&self, name: &str) -> Result<(), RestError> {
        if self
            .show(name, &format!("/connectors/{}", escaped(name)))
            .await?
            .is_none()
        {
            return Ok(());
        }
        let message = format!(
            "Java's Kafka Connect runs the connector {name}, so this worker changes nothing. Send the request to {}",
            self.url
        );
        Err(RestError::new(409, message))
    }

    /// Sends a GET request. Returns `None` for the status 404.
    async fn get(&self, path: &str, query: &str) -> Result<Option<Json>, String> {
        let url = format!("{}{path}?{query}{FROM_WORKER_PARAM}=true", self.url);
        let sent = timeout(
            RESPONSE_TIMEOUT,
            Box::pin(web::send(self.user.as_ref(), "GET", &url, None)),
        );
        let reason = match sent.await {
            Ok(Ok((200, body))) => {
                let mut response = serde_json::from_slice(&body).ok();
                response.iter_mut().for_each(hide_secrets);
                return Ok(response);
            }
            Ok(Ok((404, _))) => return Ok(None),
            Ok(Ok((status, _))) => format!("it answers with the status {status}"),
            Ok(Err(reason)) => reason,
            Err(_) => format!("no answer within {RESPONSE_TIMEOUT:?}"),
        };
        Err(format!(
            "Java's Kafka Connect at {} cannot be asked: {reason}",
            self.url
        ))
    }
}

/// Removes secrets from Java's stack traces, which quote whole URLs. Configs stay unchanged, like those of this
/// worker's connectors.
fn hide_secrets(json: &mut Json) {
    match json {
        Json::Array(items) => items.iter_mut().for_each(hide_secrets),
        Json::Object(members) => {
            for (name, member) in members {
                match member {
                    Json::String(text) if name == "trace" => *text = redact::message(text).into_owned(),
                    other => hide_secrets(other),
                }
            }
        }
        _ => {}
    }
}
