//! [`Tls`]: a part's certificate and key, from PEM files.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::RootCertStore;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ServerConfig, WebPkiClientVerifier};

/// The files with certificate and key.
#[derive(Clone, Debug)]
pub struct Tls {
    /// PEM: the private key and its certificate chain.
    pub keystore: PathBuf,
    /// PEM: authorities for clients' certificates, which are required if this is set.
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
    /// Reads the files.
    ///
    /// # Errors
    /// The first file that cannot be used.
    pub(crate) fn load(&self) -> Result<Arc<ServerConfig>, TlsError> {
        let unusable = |file: &Path, reason: String| TlsError::Unusable {
            file: file.display().to_string(),
            reason,
        };
        let chain = certificates(&self.keystore)?;
        let key = PrivateKeyDer::from_pem_file(&self.keystore)
            .map_err(|error| unreadable(&self.keystore, "private key", &error))?;
        let provider = Arc::new(aws_lc_rs::default_provider());
        let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(|error| unusable(&self.keystore, error.to_string()))?;
        let builder = match &self.truststore {
            None => builder.with_no_client_auth(),
            Some(truststore) => {
                let mut roots = RootCertStore::empty();
                for certificate in certificates(truststore)? {
                    roots
                        .add(certificate)
                        .map_err(|error| unusable(truststore, error.to_string()))?;
                }
                let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build();
                builder.with_client_cert_verifier(
                    verifier.map_err(|error| unusable(truststore, error.to_string()))?,
                )
            }
        };
        let mut config = builder
            .with_single_cert(chain, key)
            .map_err(|error| unusable(&self.keystore, error.to_string()))?;
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(Arc::new(config))
    }
}

fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let what = "certificate";
    let found: Result<Vec<_>, pem::Error> = CertificateDer::pem_file_iter(file).and_then(Iterator::collect);
    match found {
        Ok(certificates) if certificates.is_empty() => Err(unreadable(file, what, &pem::Error::NoItemsFound)),
        Ok(certificates) => Ok(certificates),
        Err(error) => Err(unreadable(file, what, &error)),
    }
}

fn unreadable(file: &Path, what: &'static str, error: &pem::Error) -> TlsError {
    TlsError::File {
        file: file.display().to_string(),
        what,
        reason: error.to_string(),
    }
}
