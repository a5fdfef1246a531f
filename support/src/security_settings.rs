//! Kafka's client settings for TLS, by the names of Java or librdkafka, and the files that they name.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use klamm_security::Secret;
use klamm_security::tls::{ClientTls, KeyAndChain, KeyStores, ServerCheck, client_config, explain, store};
use rustls::ClientConfig;
use rustls::pki_types::CertificateDer;

/// Pairs of a Java client setting and librdkafka's name for it, which applies if the first is not set.
const LIBRDKAFKA_NAMES: [(&str, &str); 5] = [
    ("sasl.mechanism", "sasl.mechanisms"),
    ("ssl.truststore.location", "ssl.ca.location"),
    ("ssl.truststore.certificates", "ssl.ca.pem"),
    ("ssl.keystore.key", "ssl.key.pem"),
    ("ssl.keystore.certificate.chain", "ssl.certificate.pem"),
];

/// The settings that name files, with those of the key first.
const FILE_SETTINGS: [&str; 4] = [
    "ssl.keystore.location",
    "ssl.certificate.location",
    "ssl.key.location",
    "ssl.truststore.location",
];

/// librdkafka's setting that switches the check of a server's certificate off.
pub const VERIFICATION: &str = "enable.ssl.certificate.verification";

/// An invalid setting.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{setting}: {problem}")]
pub struct SettingError {
    /// Its name.
    pub setting: &'static str,
    /// The problem, and how to correct it.
    pub problem: String,
}

/// The error for a setting with this problem.
pub fn invalid_setting(setting: &'static str, problem: impl ToString) -> SettingError {
    SettingError {
        setting,
        problem: problem.to_string(),
    }
}

/// A client's settings. They are looked up by Java's names, and also found under librdkafka's.
pub struct SecuritySettings(pub BTreeMap<String, String>);

impl SecuritySettings {
    /// A setting's value; `None` if it is missing or blank.
    pub fn text(&self, name: &'static str) -> Option<&str> {
        self.find(name).map(|(_, value)| value)
    }

    /// The name under which a setting is set, and its value.
    fn find(&self, name: &'static str) -> Option<(&'static str, &str)> {
        let others = LIBRDKAFKA_NAMES.iter().filter(|(java, _)| *java == name);
        let mut names = std::iter::once(name).chain(others.map(|(_, other)| *other));
        names.find_map(|name| Some((name, self.0.get(name)?.trim())).filter(|(_, value)| !value.is_empty()))
    }

    /// Like [`SecuritySettings::text`], for a password.
    pub fn secret(&self, name: &'static str) -> Option<Secret> {
        self.text(name).map(Secret::new)
    }

    /// The files that the settings name, with those of the key first.
    pub fn paths(&self) -> Vec<PathBuf> {
        let files = FILE_SETTINGS.into_iter().filter_map(|name| self.text(name));
        files.map(PathBuf::from).collect()
    }

    /// Whether the settings name a trust store. In librdkafka, `probe` means the CA certificates of the operating system.
    pub(crate) fn has_trust_store(&self) -> bool {
        match self.find("ssl.truststore.location") {
            Some(found) => found != ("ssl.ca.location", "probe"),
            None => self.text("ssl.truststore.certificates").is_some(),
        }
    }

    fn file(&self, name: &'static str) -> Result<Option<Vec<u8>>, SettingError> {
        let read = |(name, file)| {
            crate::read_setting_file(file).map_err(|error| invalid_setting(name, format!("{file}: {error}")))
        };
        self.find(name).map(read).transpose()
    }

    /// The PEM text of a setting, or of the file that another one names.
    fn pem(&self, name: &'static str, file: &'static str) -> Result<Option<String>, SettingError> {
        let of_file = self
            .file(file)?
            .map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        Ok(self.text(name).map(str::to_owned).or(of_file))
    }

    /// An error in a setting, under the name that the user wrote.
    fn invalid_setting(&self, name: &'static str, problem: impl ToString) -> SettingError {
        invalid_setting(self.find(name).map_or(name, |(name, _)| name), problem)
    }

    fn list(&self, name: &'static str) -> Vec<String> {
        let items = self.text(name).unwrap_or_default().split(',').map(str::trim);
        items.filter(|item| !item.is_empty()).map(str::to_owned).collect()
    }

    /// The trusted CA certificates; empty if the settings name none.
    pub fn trusted(&self) -> Result<Vec<CertificateDer<'static>>, SettingError> {
        let password = self.secret("ssl.truststore.password");
        let name = "ssl.truststore.location";
        if !self.has_trust_store() {
            return Ok(Vec::new());
        }
        if let Some(bytes) = self.file(name)? {
            return store::read_certificates(&bytes, password.as_ref())
                .map_err(|error| self.invalid_setting(name, error));
        }
        let name = "ssl.truststore.certificates";
        let read = |text: &str| {
            store::read_certificates(text.as_bytes(), None).map_err(|error| self.invalid_setting(name, error))
        };
        self.text(name).map_or(Ok(Vec::new()), read)
    }

    /// The client's own key and certificates, if it has any.
    pub fn key(&self) -> Result<Option<KeyAndChain>, SettingError> {
        let key_password = self.secret("ssl.key.password");
        let name = "ssl.keystore.location";
        if let Some(bytes) = self.file(name)? {
            let password = self.secret("ssl.keystore.password");
            let key = store::read_key(&bytes, password.as_ref(), key_password.as_ref());
            return key.map(Some).map_err(|error| invalid_setting(name, error));
        }
        let (inline, file) = ("ssl.keystore.key", "ssl.key.location");
        let Some(key) = self.pem(inline, file)? else {
            return Ok(None);
        };
        let chain = self.pem("ssl.keystore.certificate.chain", "ssl.certificate.location")?;
        let key = store::key_of_pem(&key, &chain.unwrap_or_default(), key_password.as_ref());
        let name = self.find(inline).map_or(file, |(name, _)| name);
        key.map(Some).map_err(|error| invalid_setting(name, error))
    }

    /// The TLS configuration of a client with these stores.
    pub fn tls(&self, stores: &KeyStores) -> Result<Arc<ClientConfig>, SettingError> {
        let trusted = stores.trusted().to_vec();
        let is_unchecked = self
            .text(VERIFICATION)
            .is_some_and(|value| value.eq_ignore_ascii_case("false"));
        let algorithm = self.0.get("ssl.endpoint.identification.algorithm");
        let tls = ClientTls {
            key: stores.key(),
            trusted: if trusted.is_empty() && !is_unchecked {
                crate::outbound::authorities()
                    .map_err(|problem| invalid_setting("ssl.truststore.location", problem))?
            } else {
                trusted
            },
            check: match algorithm.map(|value| value.trim()) {
                _ if is_unchecked => ServerCheck::Nothing,
                Some("" | "none") => ServerCheck::Authority,
                _ => ServerCheck::AuthorityAndName,
            },
            protocols: self.list("ssl.enabled.protocols"),
            cipher_suites: self.list("ssl.cipher.suites"),
        };
        client_config(tls)
            .map(Arc::new)
            .map_err(|error| invalid_setting("security.protocol", error))
    }
}

/// Rewords rustls' errors for users who know certificates from Java.
pub fn explain_error(error: io::Error) -> io::Error {
    match error
        .get_ref()
        .and_then(|inner| inner.downcast_ref::<rustls::Error>())
    {
        // A retry would not help.
        Some(reason @ rustls::Error::InvalidCertificate(_)) => {
            io::Error::new(io::ErrorKind::PermissionDenied, explain(reason))
        }
        Some(reason) => io::Error::new(error.kind(), explain(reason)),
        None => error,
    }
}
