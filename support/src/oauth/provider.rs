//! [`IdentityProvider`]: requests to an identity provider.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{Method, Request, Response, Uri, header};
use klamm_security::Secret;
use rustls::ClientConfig;
use serde_json::Value;

use super::failures::FailureList;
use super::options::{
    ClientSecret, HttpLogin, ProviderOptions, ProviderStores, SecretSource, file_of_url, form_encode,
    read_file,
};
use crate::clock::unix_ms;
use crate::key_watcher::KeyWatcher;
use crate::security_settings::{SettingError, explain_error};
use crate::web::{Client, NO_RESPONSE, REDIRECTS_MAX, TlsDialer, redirect_target};

const JSON: &str = "application/json";

/// Kubernetes serves its keys only as the first type, and other providers only as the second.
const KEY_SET: &str = "application/jwk-set+json, application/json";

/// The longest error code of a provider that is repeated in messages, in bytes.
const CODE_BYTES_MAX: usize = 64;

/// Why a request to an identity provider has failed. It has no secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProviderError {
    /// There is no usable response. A later request may get one.
    #[error("{0}")]
    Unavailable(String),
    /// The provider has rejected the request.
    #[error("it answers {status}{}", code.as_ref().map(|code| format!(" ({code})")).unwrap_or_default())]
    Refused {
        /// The HTTP status.
        status: u16,
        /// OAuth's error code, such as `invalid_client`.
        code: Option<String>,
    },
}

impl ProviderError {
    pub(super) fn unavailable(reason: impl ToString) -> ProviderError {
        ProviderError::Unavailable(reason.to_string())
    }

    fn of(response: &Response<Bytes>) -> ProviderError {
        let status = response.status().as_u16();
        if status >= 500 || status == 429 {
            return ProviderError::Unavailable(format!("it answers {status}"));
        }
        // The description may quote the request, so only the code is kept.
        let body: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        let is_code = |code: &&str| {
            code.len() <= CODE_BYTES_MAX && code.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_')
        };
        let code = body["error"].as_str().filter(is_code).map(str::to_owned);
        ProviderError::Refused { status, code }
    }
}

/// A client for an identity provider. Its failures are among [`failures`](super::failures()) while it or a clone exists.
#[derive(Clone, Debug)]
pub struct IdentityProvider {
    options: Arc<ProviderOptions>,
    failures: Arc<FailureList>,
    /// Set by the first request over TLS whose stores can be read.
    stores: Arc<OnceLock<Arc<KeyWatcher<ProviderStores>>>>,
}

/// A GET, or a POST if it has a form.
struct ProviderRequest<'a> {
    url: &'a str,
    accept: &'static str,
    login: Option<&'a HttpLogin>,
    form: Option<Secret>,
}

impl IdentityProvider {
    /// A client. It follows the files of its options, so they can be replaced.
    pub fn new(options: ProviderOptions) -> IdentityProvider {
        IdentityProvider {
            options: Arc::new(options),
            failures: Arc::default(),
            stores: Arc::default(),
        }
    }

    /// Its options.
    pub fn options(&self) -> &ProviderOptions {
        &self.options
    }

    /// Reads the trust store and the key store, to find mistakes early. Blocks.
    ///
    /// # Errors
    /// The first setting whose file cannot be used.
    pub fn check_files(&self) -> Result<(), SettingError> {
        self.options.check_files()
    }

    /// Gets a public JSON document, such as that of OpenID Connect's discovery.
    ///
    /// # Errors
    /// Any failure, which is also reported.
    pub async fn get_json(&self, url: &str) -> Result<Value, ProviderError> {
        let result = self.get(url, JSON, None).await.and_then(|body| json(&body));
        self.record(url, result.as_ref().err());
        result
    }

    /// Gets a JSON document with a user's token, such as OpenID Connect's `userinfo`.
    ///
    /// # Errors
    /// Any failure. A refusal concerns one user, and is not reported.
    pub async fn get_json_with_token(&self, url: &str, token: &Secret) -> Result<Value, ProviderError> {
        let login = HttpLogin::Bearer(SecretSource::Text(token.clone()));
        let result = self
            .get(url, JSON, Some(&login))
            .await
            .and_then(|body| json(&body));
        self.record_unless_refused(url, result)
    }

    /// Posts a form, with basic authentication if there is a `client`.
    ///
    /// # Errors
    /// Any failure. A refusal concerns one form, and is not reported.
    pub async fn post_form(
        &self,
        url: &str,
        client: Option<&ClientSecret>,
        fields: &[(&str, &str)],
    ) -> Result<Value, ProviderError> {
        let result = self.post(url, client, fields).await;
        self.record_unless_refused(url, result)
    }

    /// Reports a fault that only the caller can see. The next successful request to this URL clears it.
    pub fn report_failure(&self, url: &str, reason: &str) {
        self.failures.record_failure(url, reason, unix_ms());
    }

    pub(super) fn record(&self, url: &str, error: Option<&ProviderError>) {
        match error {
            Some(error) => self.report_failure(url, &error.to_string()),
            None => self.failures.record_success(url),
        }
    }

    fn record_unless_refused(
        &self,
        url: &str,
        result: Result<Value, ProviderError>,
    ) -> Result<Value, ProviderError> {
        let error = result.as_ref().err();
        self.record(
            url,
            error.filter(|error| matches!(error, ProviderError::Unavailable(_))),
        );
        result
    }

    /// Gets a JWKS, which may be a file. The caller records the result.
    pub(super) async fn get_keys(&self, url: &str) -> Result<Bytes, ProviderError> {
        match file_of_url(url) {
            Some(file) => read_file(file)
                .await
                .map(Bytes::from)
                .map_err(ProviderError::unavailable),
            None => self.get(url, KEY_SET, self.options.keys_login.as_ref()).await,
        }
    }

    async fn get(
        &self,
        url: &str,
        accept: &'static str,
        login: Option<&HttpLogin>,
    ) -> Result<Bytes, ProviderError> {
        let request = ProviderRequest {
            url,
            accept,
            login,
            form: None,
        };
        self.send(&request).await
    }

    /// Posts a form. The caller records the result.
    pub(super) async fn post(
        &self,
        url: &str,
        client: Option<&ClientSecret>,
        fields: &[(&str, &str)],
    ) -> Result<Value, ProviderError> {
        let login = client.cloned().map(HttpLogin::Basic);
        let request = ProviderRequest {
            url,
            accept: JSON,
            login: login.as_ref(),
            form: Some(encode_fields(fields)),
        };
        json(&self.send(&request).await?)
    }

    async fn send(&self, request: &ProviderRequest<'_>) -> Result<Bytes, ProviderError> {
        let response = tokio::time::timeout(self.options.timeout(), self.follow_redirects(request)).await;
        response.map_err(|_| ProviderError::unavailable(NO_RESPONSE))?
    }

    async fn follow_redirects(&self, request: &ProviderRequest<'_>) -> Result<Bytes, ProviderError> {
        let has_secret = request.login.is_some() || request.form.is_some();
        let mut url = request.url.to_owned();
        for _ in 0..=REDIRECTS_MAX {
            let response = self
                .exchange(&url, request)
                .await
                .map_err(ProviderError::Unavailable)?;
            let location = response.headers().get(header::LOCATION);
            let location = location.and_then(|location| location.to_str().ok());
            match (response.status().as_u16(), location) {
                (200..=299, _) => return Ok(response.into_body()),
                (301..=303 | 307 | 308, Some(location)) if !has_secret => {
                    let unsafe_target = "it redirects to an address that is less safe, or none";
                    url = redirect_target(&url, location).ok_or(ProviderError::unavailable(unsafe_target))?;
                }
                _ => return Err(ProviderError::of(&response)),
            }
        }
        let reason = format!("it redirects more than {REDIRECTS_MAX} times");
        Err(ProviderError::Unavailable(reason))
    }

    /// Blocks.
    fn tls_config(&self) -> Result<Arc<ClientConfig>, SettingError> {
        let watcher = match self.stores.get() {
            Some(watcher) => watcher,
            None => {
                let watcher = KeyWatcher::open(ProviderStores(Arc::clone(&self.options)))?;
                self.stores.get_or_init(|| watcher)
            }
        };
        watcher.files().tls_config(&watcher.current_blocking())
    }

    async fn exchange(&self, url: &str, request: &ProviderRequest<'_>) -> Result<Response<Bytes>, String> {
        let uri: Uri = url.parse().map_err(|_| "the address is no URL")?;
        let mut tls = None;
        if uri.scheme_str() == Some("https") {
            let provider = self.clone();
            let config = tokio::task::spawn_blocking(move || provider.tls_config()).await;
            let config = config.map_err(|error| error.to_string())?;
            tls = Some(TlsDialer {
                config: config.map_err(|error| error.to_string())?,
                reword: explain_error,
            });
        }
        let mut head = Request::builder().uri(uri.path_and_query().map_or("/", |path| path.as_str()));
        if self.options.sends_accept_header {
            head = head.header(header::ACCEPT, request.accept);
        }
        if let Some(login) = request.login {
            let authorization = login.header().await?;
            head = head.header(header::AUTHORIZATION, authorization.reveal());
        }
        let mut body = Bytes::new();
        if let Some(form) = &request.form {
            head = head
                .method(Method::POST)
                .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
            body = Bytes::from(form.reveal().to_owned());
        }
        let whole = head.body(Full::new(body)).map_err(|error| error.to_string())?;
        let mut client = Client::with_tls(&uri, tls)?;
        client.call(whole).await
    }
}

fn encode_fields(fields: &[(&str, &str)]) -> Secret {
    let pairs = fields
        .iter()
        .map(|(name, value)| format!("{name}={}", form_encode(value)));
    Secret::new(Vec::from_iter(pairs).join("&"))
}

fn json(body: &[u8]) -> Result<Value, ProviderError> {
    serde_json::from_slice(body).map_err(|_| ProviderError::unavailable("its answer is not JSON"))
}
