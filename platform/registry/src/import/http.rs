//! Requests to another registry, with the login and the certificates that Confluent's serializers would use.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode, Uri, header};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use klamm_client::SecureDialer;
use klamm_support::outbound::OutboundDialer;
use klamm_support::web::Client;
use klamm_support::{Dial, providers};
use percent_encoding::percent_decode_str;
use serde::de::DeserializeOwned;

/// Confluent's serializers take each setting with and without it, except those for TLS.
const PREFIX: &str = "schema.registry.";

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// How often a request is sent to a registry that limits its rate or is busy. The pause doubles each time.
const ATTEMPTS: u32 = 7;
const FIRST_PAUSE: Duration = Duration::from_millis(250);

/// The address of a registry, and the login there.
#[derive(Clone)]
pub(crate) struct RegistryEndpoint {
    url: String,
    /// `HOST:PORT`.
    address: String,
    /// The path in front of `/subjects`.
    base_path: String,
    headers: HeaderMap,
    dial: Arc<dyn Dial>,
}

/// Why a request has no result.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RequestError {
    /// The login is wrong, or lacks a right.
    #[error("{0}")]
    Denied(String),
    /// The registry has responded, but not with a version that this one can have.
    #[error("{0}")]
    Unusable(String),
    #[error("{0}")]
    Failed(String),
}

impl RegistryEndpoint {
    pub(crate) fn new(url: &str, settings: &BTreeMap<String, String>) -> Result<RegistryEndpoint, String> {
        // The messages leave the URL out, as it may have a password.
        let invalid = "one URL such as https://registry:8081 is expected";
        let parts = url.trim().split_once("://");
        let (scheme, rest) = parts.filter(|(_, rest)| !rest.contains("://")).ok_or(invalid)?;
        let scheme = scheme.to_ascii_lowercase();
        // Providers' secrets have slashes, which a parser of URLs would take for the end of the host.
        let (user_info, rest) = match rest.rsplit_once('@') {
            Some((user_info, rest)) => (Some(percent_decode_str(user_info).decode_utf8_lossy()), rest),
            None => (None, rest),
        };
        let uri = format!("{scheme}://{rest}").parse::<Uri>().ok();
        let uri = uri.filter(|uri| uri.query().is_none()).ok_or(invalid)?;
        let authority = uri.authority().ok_or(invalid)?;
        let host = authority.as_str();
        let (dial, usual_port): (Arc<dyn Dial>, u16) = match scheme.as_str() {
            "http" => (Arc::new(OutboundDialer), 80),
            "https" => (Arc::new(tls_dialer(settings)?), 443),
            _ => return Err(invalid.to_owned()),
        };
        let mut headers = login_headers(user_info.as_deref(), settings)?;
        headers.insert(header::HOST, HeaderValue::from_str(host).map_err(|_| invalid)?);
        let accepted = "application/vnd.schemaregistry.v1+json, application/json";
        headers.insert(header::ACCEPT, HeaderValue::from_static(accepted));
        // Confluent's registry then adds the guid of a schema.
        headers.insert(
            "confluent-accept-unknown-properties",
            HeaderValue::from_static("true"),
        );
        let base_path = uri.path().trim_end_matches('/').to_owned();
        Ok(RegistryEndpoint {
            url: format!("{scheme}://{host}{base_path}"),
            address: format!(
                "{}:{}",
                authority.host(),
                authority.port_u16().unwrap_or(usual_port)
            ),
            base_path,
            headers,
            dial,
        })
    }

    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    /// It connects with its first request.
    pub(crate) fn connection(&self) -> RegistryConnection {
        RegistryConnection {
            client: Client::new(self.address.clone(), Arc::clone(&self.dial)),
            endpoint: self.clone(),
        }
    }
}

fn tls_dialer(settings: &BTreeMap<String, String>) -> Result<SecureDialer, String> {
    let mut own = BTreeMap::from([("security.protocol".to_owned(), "SSL".to_owned())]);
    for (name, value) in settings {
        if let Some(short) = name
            .strip_prefix(PREFIX)
            .filter(|short| short.starts_with("ssl."))
        {
            own.insert(short.to_owned(), providers::resolve(value, settings)?);
        }
    }
    let dialer = SecureDialer::from_settings(&own).map_err(|error| format!("{PREFIX}{error}"))?;
    Ok(dialer.over(Arc::new(OutboundDialer)))
}

fn login_headers(user_info: Option<&str>, settings: &BTreeMap<String, String>) -> Result<HeaderMap, String> {
    let setting = |name: &str| {
        let value = settings
            .get(&format!("{PREFIX}{name}"))
            .or_else(|| settings.get(name));
        let value = value.map(|value| value.trim()).filter(|value| !value.is_empty());
        let resolved = value.map(|value| providers::resolve(value, settings)).transpose();
        resolved.map_err(|problem| format!("{name}: {problem}"))
    };
    for (name, supported) in [
        ("basic.auth.credentials.source", &["URL", "USER_INFO"][..]),
        ("bearer.auth.credentials.source", &["STATIC_TOKEN"]),
    ] {
        if let Some(source) =
            setting(name)?.filter(|source| !supported.contains(&&*source.to_ascii_uppercase()))
        {
            return Err(format!(
                "{name}={source} is not supported: use basic.auth.user.info or bearer.auth.token"
            ));
        }
    }
    let basic = user_info.map(str::to_owned).or(setting("basic.auth.user.info")?);
    let authorization = match basic {
        Some(user_info) => Some(format!("Basic {}", BASE64_STANDARD.encode(user_info))),
        None => setting("bearer.auth.token")?.map(|token| format!("Bearer {token}")),
    };
    let mut headers = HeaderMap::new();
    for (name, value) in [
        ("authorization", authorization),
        ("target-sr-cluster", setting("bearer.auth.logical.cluster")?),
        (
            "confluent-identity-pool-id",
            setting("bearer.auth.identity.pool.id")?,
        ),
    ] {
        if let Some(value) = value {
            let value =
                HeaderValue::try_from(value).map_err(|_| "the registry's login has a control character")?;
            headers.insert(HeaderName::from_static(name), value);
        }
    }
    Ok(headers)
}

/// One connection to the registry.
pub(crate) struct RegistryConnection {
    client: Client,
    endpoint: RegistryEndpoint,
}

impl RegistryConnection {
    /// The JSON at a path; `None` if there is no such thing, or the registry lacks that route.
    pub(crate) async fn get<T: DeserializeOwned>(&mut self, path: &str) -> Result<Option<T>, RequestError> {
        let url = format!("{}{path}", self.endpoint.url);
        let failed = |problem: String| RequestError::Failed(format!("{url}: {problem}"));
        let request = Request::get(format!("{}{path}", self.endpoint.base_path)).body(Default::default());
        let mut request = request.map_err(|error| failed(error.to_string()))?;
        *request.headers_mut() = self.endpoint.headers.clone();
        let mut attempt = 1;
        loop {
            let response = tokio::time::timeout(RESPONSE_TIMEOUT, self.client.call(request.clone())).await;
            let response = response
                .map_err(|_| failed("no response".to_owned()))?
                .map_err(failed)?;
            match response.status() {
                StatusCode::OK => {
                    let parsed = serde_json::from_slice(response.body()).map(Some);
                    return parsed.map_err(|error| {
                        failed(format!("the response is not that of a schema registry: {error}"))
                    });
                }
                StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED | StatusCode::NOT_IMPLEMENTED => {
                    return Ok(None);
                }
                status @ (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) => {
                    return Err(RequestError::Denied(format!("{url}: {status}")));
                }
                StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE if attempt < ATTEMPTS => {
                    tokio::time::sleep(FIRST_PAUSE * (1 << (attempt - 1))).await;
                    attempt += 1;
                }
                status => return Err(failed(status.to_string())),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_in_the_url_is_only_in_the_login() {
        for secret in ["a/b+c", "a%2Fb+c"] {
            let url = format!("http://key:{secret}@localhost:81/v7/");
            let endpoint = RegistryEndpoint::new(&url, &BTreeMap::new()).unwrap();
            assert_eq!(
                (endpoint.url(), &*endpoint.address),
                ("http://localhost:81/v7", "localhost:81")
            );
            assert_eq!(endpoint.headers[header::AUTHORIZATION], "Basic a2V5OmEvYitj");
        }
    }
}
