//! [`Tls`]: the files with a service's certificate and key.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use klamm_security::Secret;
use klamm_security::tls::{
    self, ClientAuth, KeyAndChain, KeyStatus, KeyStores, ServerTls, StoreError, store,
};
use klamm_support::key_watcher::{KeyWatcher, StoreFiles};
use klamm_support::sync::lock;
use klamm_support::{key_watcher, read_setting_file};
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;

/// The keys of a service's `https` listeners.
pub(crate) type TlsKeys = Arc<KeyWatcher<ServiceStores>>;

/// The services that have not started, because their keys were unusable.
static UNUSABLE: Mutex<Vec<KeyStatus>> = Mutex::new(Vec::new());

/// The files with certificate and key.
#[derive(Clone, Debug, Default)]
pub struct Tls {
    /// The private key and its certificate chain.
    pub keystore: PathBuf,
    /// The key store's password.
    pub store_password: Option<Secret>,
    /// The key's own password.
    pub key_password: Option<Secret>,
    /// PEM: the CA certificates that verify clients. If this is set, clients must present a certificate.
    pub truststore: Option<PathBuf>,
}

/// An error in the files.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// The file cannot be read, or lacks the expected content.
    #[error("{file}: no {what} can be read from it: {reason}")]
    File {
        /// The file.
        file: String,
        /// The expected content.
        what: &'static str,
        /// The reason.
        reason: String,
    },
    /// The key does not fit the certificate, or is of an unsupported kind.
    #[error("{file}: {reason}")]
    Unusable {
        /// The file.
        file: String,
        /// The library's message.
        reason: String,
    },
}

impl Tls {
    /// Reads the files for a service, now and after they have changed.
    ///
    /// # Errors
    /// The first file that cannot be used.
    pub(crate) fn load(&self, service: &'static str) -> Result<TlsKeys, TlsError> {
        lock(&UNUSABLE).retain(|status| status.listener != service);
        let files = self.clone();
        KeyWatcher::open(ServiceStores { service, files }).inspect_err(|error| {
            let reason = format!("{error}; the port stays closed until the next start");
            lock(&UNUSABLE).push(KeyStatus::unusable(service, reason));
        })
    }
}

/// The stores of one service.
pub(crate) struct ServiceStores {
    service: &'static str,
    files: Tls,
}

impl StoreFiles for ServiceStores {
    type Config = Arc<ServerConfig>;
    type Error = TlsError;

    fn paths(&self) -> Vec<PathBuf> {
        let Tls {
            keystore, truststore, ..
        } = &self.files;
        std::iter::once(keystore).chain(truststore).cloned().collect()
    }

    fn read_key(&self) -> Result<Option<KeyAndChain>, TlsError> {
        let passwords = (
            self.files.store_password.as_ref(),
            self.files.key_password.as_ref(),
        );
        let parse = |bytes: &[u8]| store::read_key(bytes, passwords.0, passwords.1);
        read(&self.files.keystore, "private key", parse).map(Some)
    }

    fn read_trusted(&self) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        match &self.files.truststore {
            None => Ok(Vec::new()),
            Some(file) => read(file, "certificate", |bytes| store::read_certificates(bytes, None)),
        }
    }

    fn configure(&self, stores: &KeyStores) -> Result<Arc<ServerConfig>, TlsError> {
        let Tls {
            keystore, truststore, ..
        } = &self.files;
        let tls = ServerTls {
            key: stores.key().expect("a service always has a key"),
            trusted: stores.trusted().to_vec(),
            client_auth: match truststore {
                Some(_) => ClientAuth::Required,
                None => ClientAuth::None,
            },
            protocols: Vec::new(),
            cipher_suites: Vec::new(),
        };
        let mut config = tls::server_config(tls).map_err(|error| {
            let file = match (&error, truststore) {
                (tls::TlsError::Authorities(_), Some(truststore)) => truststore,
                _ => keystore,
            };
            TlsError::Unusable {
                file: file.display().to_string(),
                reason: error.to_string(),
            }
        })?;
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        if let Some(outdated) = stores.chain().first().and_then(tls::outdated) {
            tracing::warn!(
                "{}: the certificate {outdated}; browsers refuse it",
                keystore.display()
            );
        }
        Ok(Arc::new(config))
    }

    fn listener(&self) -> Option<&'static str> {
        Some(self.service)
    }
}

/// Reads the files of this process's `https` listeners and outgoing connections again, if they have changed.
pub async fn renew_keys() {
    key_watcher::renew_all().await;
}

/// The state of the keys of each service with an `https` listener in this process.
pub fn key_statuses() -> Vec<KeyStatus> {
    let unusable = lock(&UNUSABLE).clone();
    [unusable, key_watcher::listener_statuses()].concat()
}

fn read<T>(
    file: &Path,
    what: &'static str,
    parse: impl Fn(&[u8]) -> Result<T, StoreError>,
) -> Result<T, TlsError> {
    let bytes = read_setting_file(file).map_err(|error| error.to_string());
    let parsed = bytes.and_then(|bytes| parse(&bytes).map_err(|error| error.to_string()));
    parsed.map_err(|reason| TlsError::File {
        file: file.display().to_string(),
        what,
        reason,
    })
}
