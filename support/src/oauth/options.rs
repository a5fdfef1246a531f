//! [`ProviderOptions`]: how an identity provider is reached, from the JAAS options of Kafka or Strimzi.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD as BASE64;
use klamm_security::tls::{KeyAndChain, KeyStores};
use klamm_security::{JaasEntry, Secret};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use rustls::ClientConfig;
use rustls::pki_types::CertificateDer;

use crate::key_watcher::StoreFiles;
use crate::outbound::authorities;
use crate::security_settings::{SecuritySettings, SettingError, invalid_setting};

pub(super) const JAAS: &str = "sasl.jaas.config";

/// The default time for connecting, and that for the response. A request may take their sum.
const STEP_TIMEOUT_MS: u64 = 5000;

/// How an identity provider is reached. By default, it is verified with the operating system's CA certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProviderOptions {
    /// Kafka's `ssl.*` settings, for the provider alone.
    tls: BTreeMap<String, Secret>,
    /// The settings of the brokers' trust store. It counts beside the system's if the provider has none of its own.
    pub(super) brokers_trust: BTreeMap<String, Secret>,
    pub(super) connect_timeout_ms: u64,
    pub(super) read_timeout_ms: u64,
    pub(super) sends_accept_header: bool,
    /// The credential for requests for keys.
    pub(super) keys_login: Option<HttpLogin>,
}

impl Default for ProviderOptions {
    fn default() -> ProviderOptions {
        ProviderOptions {
            tls: BTreeMap::new(),
            brokers_trust: BTreeMap::new(),
            connect_timeout_ms: STEP_TIMEOUT_MS,
            read_timeout_ms: STEP_TIMEOUT_MS,
            sends_accept_header: true,
            keys_login: None,
        }
    }
}

impl ProviderOptions {
    /// Reads Kafka's options `ssl.*`, and Strimzi's `oauth.ssl.*`, timeouts and bearer token. Reads no file.
    ///
    /// # Errors
    /// The first invalid option.
    pub fn from_jaas(entry: &JaasEntry) -> Result<ProviderOptions, SettingError> {
        let mut options = ProviderOptions::default();
        for (name, value) in &entry.options {
            let name = name.strip_prefix("oauth.").unwrap_or(name);
            if name.starts_with("ssl.") {
                options.set_tls(name, value.reveal());
            }
        }
        let timeout_ms = |name| ProviderOptions::duration_ms(entry, name);
        options.connect_timeout_ms = timeout_ms("oauth.connect.timeout.seconds")?.unwrap_or(STEP_TIMEOUT_MS);
        options.read_timeout_ms = timeout_ms("oauth.read.timeout.seconds")?.unwrap_or(STEP_TIMEOUT_MS);
        options.sends_accept_header =
            ProviderOptions::flag(entry, "oauth.include.accept.header")? != Some(false);
        let bearer = SecretSource::from_jaas(entry, "oauth.server.bearer.token").map(HttpLogin::Bearer);
        let client = entry
            .text("oauth.client.id")
            .zip(entry.option("oauth.client.secret"));
        let basic = client.map(|(id, secret)| ClientSecret::new(id, secret.clone()).unencoded());
        options.keys_login = bearer.or(basic.map(HttpLogin::Basic));
        Ok(options)
    }

    /// A JAAS option that is true or false, in any of Strimzi's spellings.
    ///
    /// # Errors
    /// If it is anything else.
    pub fn flag(entry: &JaasEntry, name: &str) -> Result<Option<bool>, SettingError> {
        match entry.text(name).map(str::to_ascii_lowercase).as_deref() {
            None => Ok(None),
            Some("true" | "yes" | "y" | "1") => Ok(Some(true)),
            Some("false" | "no" | "n" | "0") => Ok(Some(false)),
            Some(_) => Err(invalid_setting(JAAS, format!("{name} is true or false"))),
        }
    }

    /// A JAAS option in seconds, as milliseconds. As in Strimzi, 0 or less counts as not set.
    ///
    /// # Errors
    /// If it is no number.
    pub fn duration_ms(entry: &JaasEntry, name: &str) -> Result<Option<u64>, SettingError> {
        let seconds = entry.text(name).map(str::parse::<i32>).transpose();
        let seconds = seconds.map_err(|_| invalid_setting(JAAS, format!("{name} is a number of seconds")))?;
        let seconds = seconds.filter(|seconds| *seconds > 0);
        Ok(seconds.map(|seconds| u64::from(seconds.unsigned_abs()) * 1000))
    }

    /// Sets one of Kafka's `ssl.*` settings, such as `ssl.truststore.location`, for connections to the provider.
    pub fn set_tls(&mut self, name: &str, value: &str) {
        self.tls.insert(name.to_owned(), Secret::new(value));
    }

    pub(super) fn timeout(&self) -> Duration {
        Duration::from_millis(self.connect_timeout_ms.saturating_add(self.read_timeout_ms))
    }

    /// Reads the provider's own trust store and key store. Blocks.
    pub(super) fn check_files(&self) -> Result<(), SettingError> {
        let own = revealed(&self.tls);
        own.trusted()?;
        own.key().map(drop)
    }
}

/// The stores for connections to a provider.
pub(super) struct ProviderStores(pub(super) Arc<ProviderOptions>);

impl ProviderStores {
    /// The TLS configuration for one request, with the system's current authorities where those count. Blocks.
    pub(super) fn tls_config(&self, stores: &KeyStores) -> Result<Arc<ClientConfig>, SettingError> {
        let own = revealed(&self.0.tls);
        let mut trusted = stores.trusted().to_vec();
        if !own.has_trust_store() && !trusted.is_empty() {
            trusted.extend(authorities().unwrap_or_default());
        }
        own.tls(&KeyStores::new(stores.key(), trusted))
    }
}

impl StoreFiles for ProviderStores {
    type Config = KeyStores;
    type Error = SettingError;

    fn paths(&self) -> Vec<PathBuf> {
        [
            revealed(&self.0.tls).paths(),
            revealed(&self.0.brokers_trust).paths(),
        ]
        .concat()
    }

    fn read_key(&self) -> Result<Option<KeyAndChain>, SettingError> {
        revealed(&self.0.tls).key()
    }

    fn read_trusted(&self) -> Result<Vec<CertificateDer<'static>>, SettingError> {
        match revealed(&self.0.tls) {
            own if own.has_trust_store() => own.trusted(),
            _ => revealed(&self.0.brokers_trust).trusted(),
        }
    }

    fn configure(&self, stores: &KeyStores) -> Result<KeyStores, SettingError> {
        Ok(stores.clone())
    }
}

fn revealed(settings: &BTreeMap<String, Secret>) -> SecuritySettings {
    let pairs = settings
        .iter()
        .map(|(name, value)| (name.clone(), value.reveal().to_owned()));
    SecuritySettings(pairs.collect())
}

/// The id and secret of an OAuth client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientSecret {
    id: String,
    secret: Secret,
    is_encoded: bool,
}

impl ClientSecret {
    /// A client whose id and secret are encoded like a form before basic authentication (RFC 6749, 2.3.1).
    pub fn new(id: &str, secret: Secret) -> ClientSecret {
        ClientSecret {
            id: id.to_owned(),
            secret,
            is_encoded: true,
        }
    }

    /// Sends id and secret as they are, which is Kafka's default.
    pub(super) fn unencoded(mut self) -> ClientSecret {
        self.is_encoded = false;
        self
    }
}

/// The credential in a request's header `Authorization`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum HttpLogin {
    Basic(ClientSecret),
    Bearer(SecretSource),
}

impl HttpLogin {
    pub(super) async fn header(&self) -> Result<Secret, String> {
        Ok(Secret::new(match self {
            HttpLogin::Bearer(token) => format!("Bearer {}", token.read().await?.reveal()),
            HttpLogin::Basic(client) => {
                let pair = [client.id.as_str(), client.secret.reveal()].map(|text| match client.is_encoded {
                    true => form_encode(text),
                    false => text.to_owned(),
                });
                format!("Basic {}", BASE64.encode(pair.join(":")))
            }
        }))
    }
}

/// A secret in an option or in a file. The file is read for each use, since Kubernetes replaces its tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum SecretSource {
    Text(Secret),
    File(String),
}

impl SecretSource {
    pub(super) fn text(text: &str) -> SecretSource {
        SecretSource::Text(Secret::new(text))
    }

    /// One of Strimzi's pairs of options: the file in `NAME.location`, or else the text in `NAME`.
    pub(super) fn from_jaas(entry: &JaasEntry, name: &str) -> Option<SecretSource> {
        let file = entry.text(&format!("{name}.location"));
        let file = file.map(|file| SecretSource::File(file.to_owned()));
        file.or_else(|| entry.text(name).map(SecretSource::text))
    }

    pub(super) async fn read(&self) -> Result<Secret, String> {
        match self {
            SecretSource::Text(text) => Ok(text.clone()),
            SecretSource::File(file) => {
                let bytes = read_file(file)
                    .await
                    .map_err(|error| format!("{file}: {error}"))?;
                Ok(Secret::new(String::from_utf8_lossy(&bytes).trim()))
            }
        }
    }
}

/// The path of a `file:` URL.
pub(super) fn file_of_url(url: &str) -> Option<&str> {
    let path = url.strip_prefix("file:")?;
    Some(path.strip_prefix("//").unwrap_or(path))
}

pub(super) async fn read_file(path: &str) -> std::io::Result<Vec<u8>> {
    let path = path.to_owned();
    tokio::task::spawn_blocking(move || crate::read_setting_file(path)).await?
}

/// Encodes text for a form or a query.
pub fn form_encode(text: &str) -> String {
    const ENCODED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'_')
        .remove(b'.')
        .remove(b'~');
    utf8_percent_encode(text, ENCODED).to_string()
}
