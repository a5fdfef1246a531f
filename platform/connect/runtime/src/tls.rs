//! Streams to other systems: TCP with keepalive, and TLS over it.

use std::path::PathBuf;
use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll};
use std::time::Duration;
use std::{fmt, io};

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use klamm_client::SecureDialer;
pub use klamm_object_store::TcpDialer;
use klamm_protocol::CollectMap;
use klamm_security::Secret;
use klamm_security::tls::{ClientTls, KeyAndChain, KeyStores, ServerCheck, client_config, explain, store};
use klamm_support::key_watcher::{KeyWatcher, StoreFiles};
use klamm_support::sync::lock;
use klamm_support::{Dial, DialFuture, Stream, outbound, read_setting_file};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{self, ClientConfig};

use crate::ConnectError;

/// How long the last good stores outlast their last connection.
const STORES_KEPT: Duration = Duration::from_secs(300);

/// The files with a client's certificate and key.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct ClientIdentity {
    /// A PEM file; empty if the key's file has the certificate too.
    pub certificate: String,
    /// PEM, PKCS#8 in DER, PKCS#12 or JKS.
    pub key: String,
    /// The key's password; empty for none.
    pub password: String,
}

impl ClientIdentity {
    /// `None` if no file is named. One file may have both parts.
    pub fn from_files(certificate: &str, key: &str, password: &str) -> Option<ClientIdentity> {
        let key = [key, certificate].into_iter().find(|file| !file.is_empty())?;
        Some(ClientIdentity {
            certificate: certificate.to_owned(),
            key: key.to_owned(),
            password: password.to_owned(),
        })
    }

    fn read(&self) -> Result<KeyAndChain, String> {
        let password = (!self.password.is_empty()).then(|| Secret::new(self.password.as_str()));
        let key = read(&self.key)?;
        let chain = match self.certificate.as_str() {
            "" => String::new(),
            file => String::from_utf8_lossy(&read(file)?).into_owned(),
        };
        // PostgreSQL's JDBC driver requires a bare key in DER, so its users have keys in that form.
        let label = if password.is_some() {
            "ENCRYPTED PRIVATE KEY"
        } else {
            "PRIVATE KEY"
        };
        let pem = match std::str::from_utf8(&key) {
            Ok(text) => text.to_owned(),
            Err(_) => format!(
                "-----BEGIN {label}-----\n{}\n-----END {label}-----\n",
                BASE64.encode(&key)
            ),
        };
        match store::read_key(&key, password.as_ref(), None) {
            Err(_) if !chain.is_empty() => store::key_of_pem(&pem, &chain, password.as_ref()),
            whole => whole,
        }
        .map_err(|error| format!("{}: {error}", self.key))
    }
}

fn read(file: &str) -> Result<Vec<u8>, String> {
    read_setting_file(file).map_err(|error| format!("{file}: {error}"))
}

/// Opens streams with TLS, as the clients of databases configure it. Unlike Kafka's clients, they may show a
/// certificate to a server that they do not check.
#[derive(Clone)]
pub struct Tls(Arc<KeyWatcher<ConnectorStores>>);

/// The settings of a [`Tls`].
#[derive(PartialEq, Eq)]
struct ConnectorStores {
    check: ServerCheck,
    authorities: Option<String>,
    /// The trust store's; empty for none.
    password: String,
    identity: Option<ClientIdentity>,
}

impl StoreFiles for ConnectorStores {
    type Config = Arc<ClientConfig>;
    type Error = String;

    fn paths(&self) -> Vec<PathBuf> {
        let of_key = self.identity.iter().flat_map(|own| [&own.certificate, &own.key]);
        let files = of_key.chain(&self.authorities).filter(|file| !file.is_empty());
        files.map(PathBuf::from).collect()
    }

    fn read_key(&self) -> Result<Option<KeyAndChain>, String> {
        self.identity.as_ref().map(ClientIdentity::read).transpose()
    }

    fn read_trusted(&self) -> Result<Vec<CertificateDer<'static>>, String> {
        let password = (!self.password.is_empty()).then(|| Secret::new(self.password.as_str()));
        match (self.check, &self.authorities) {
            (ServerCheck::Nothing, _) => Ok(Vec::new()),
            (_, None) => outbound::authorities(),
            (_, Some(file)) => store::read_certificates(&read(file)?, password.as_ref())
                .map_err(|error| format!("{file}: {error}")),
        }
    }

    fn configure(&self, stores: &KeyStores) -> Result<Arc<ClientConfig>, String> {
        let config = client_config(ClientTls {
            key: stores.key(),
            trusted: stores.trusted().to_vec(),
            check: self.check,
            ..ClientTls::default()
        });
        config.map(Arc::new).map_err(|error| error.to_string())
    }
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Tls")
    }
}

impl Tls {
    /// Reads the files, now and after they have changed. Without a file of authorities, those of the operating system count.
    ///
    /// # Errors
    /// Why a file cannot be used.
    pub fn new(
        check: ServerCheck,
        authorities: Option<&str>,
        identity: Option<&ClientIdentity>,
    ) -> Result<Tls, String> {
        Tls::of_store(check, authorities, "", identity)
    }

    /// As [`Tls::new`], for a trust store that has a password; empty for none. All values with the same settings
    /// share their last good stores.
    pub fn of_store(
        check: ServerCheck,
        authorities: Option<&str>,
        password: &str,
        identity: Option<&ClientIdentity>,
    ) -> Result<Tls, String> {
        static SHARED: Mutex<Vec<Weak<KeyWatcher<ConnectorStores>>>> = Mutex::new(Vec::new());
        let stores = ConnectorStores {
            check,
            authorities: authorities.map(str::to_owned),
            password: password.to_owned(),
            identity: identity.cloned(),
        };
        // Without files there is nothing to keep, and the system's authorities are read again.
        if stores.paths().is_empty() {
            return KeyWatcher::open(stores).map(Tls);
        }
        let known = (lock(&SHARED).iter().filter_map(Weak::upgrade)).find(|known| *known.files() == stores);
        if let Some(watcher) = known {
            return Ok(Tls(watcher));
        }
        let watcher = KeyWatcher::open(stores)?;
        let mut shared = lock(&SHARED);
        shared.retain(|other| other.strong_count() > 0);
        shared.push(Arc::downgrade(&watcher));
        Ok(Tls(watcher))
    }

    /// Does the handshake on a stream to `HOST:PORT`.
    ///
    /// # Errors
    /// If the stream breaks, or one side refuses the other.
    pub async fn secure(&self, stream: Box<dyn Stream>, host_port: &str) -> io::Result<Box<dyn Stream>> {
        let host = host_port.rsplit_once(':').map_or(host_port, |(host, _)| host);
        let name =
            ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).map_err(io::Error::other)?;
        let lease = StoreLease(self.clone());
        match TlsConnector::from(self.0.current().await)
            .connect(name, stream)
            .await
        {
            Ok(stream) => Ok(Box::new(LeasedStream {
                stream,
                _lease: lease,
            })),
            Err(error) => {
                let reason = error
                    .get_ref()
                    .and_then(|inner| inner.downcast_ref::<rustls::Error>());
                Err(reason.map(explain).map_or(error, io::Error::other))
            }
        }
    }
}

/// Keeps the stores of a connection until its successor has had time to begin. The clients of databases make a [`Tls`] for
/// each connection.
struct StoreLease(Tls);

impl Drop for StoreLease {
    fn drop(&mut self) {
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            let tls = self.0.clone();
            runtime.spawn(async move {
                tokio::time::sleep(STORES_KEPT).await;
                drop(tls);
            });
        }
    }
}

struct LeasedStream {
    stream: TlsStream<Box<dyn Stream>>,
    _lease: StoreLease,
}

impl AsyncRead for LeasedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for LeasedStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl Dial for Tls {
    fn dial<'a>(&'a self, host_port: &'a str) -> DialFuture<'a> {
        Box::pin(async move { self.secure(TcpDialer.dial(host_port).await?, host_port).await })
    }
}

/// Opens streams with TLS, by the `ssl.` settings of Kafka's clients. Without a trust store, the operating
/// system's authorities count. `prefix` precedes the names of the settings in errors.
///
/// # Errors
/// [`ConnectError::Config`] for an invalid setting or file.
pub fn encrypted(
    settings: impl IntoIterator<Item = (String, String)>,
    prefix: &str,
) -> Result<Arc<dyn Dial>, ConnectError> {
    encrypted_over(Arc::new(TcpDialer), settings, prefix)
}

/// As [`encrypted`], over the streams of `below`.
pub fn encrypted_over(
    below: Arc<dyn Dial>,
    settings: impl IntoIterator<Item = (String, String)>,
    prefix: &str,
) -> Result<Arc<dyn Dial>, ConnectError> {
    let protocol = ("security.protocol".to_owned(), "SSL".to_owned());
    let settings = settings.into_iter().chain([protocol]).collect_map();
    match SecureDialer::from_settings(&settings) {
        Ok(secured) => Ok(Arc::new(secured.over(below))),
        Err(error) => Err(ConnectError::Config(format!("{prefix}{error}"))),
    }
}

#[cfg(test)]
mod tests {
    use klamm_security::tls::authority::{Authority, Validity};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_last_good_store_outlasts_a_connection_for_a_while() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("ca.pem").display().to_string();
        let authority = Authority::new("ca", Validity { now_ms: 0, days: 1 }).unwrap();
        std::fs::write(&file, &authority.own.certificate).unwrap();
        let open = || Tls::new(ServerCheck::Authority, Some(&file), None);
        let (stream, _) = tokio::io::duplex(1);
        assert!(open().unwrap().secure(Box::new(stream), "db:1").await.is_err());
        std::fs::remove_file(&file).unwrap();
        assert!(open().is_ok());
        tokio::time::sleep(2 * STORES_KEPT).await;
        assert!(open().unwrap_err().contains("ca.pem"));
    }
}
