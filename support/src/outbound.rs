//! Outbound connections to other systems: their HTTP proxy, and the CA certificates that they trust.
//!
//! | variable | |
//! |---|---|
//! | `KLAMM_PROXY` | `http://[NAME:PASSWORD@]HOST:PORT` of a proxy that serves CONNECT |
//! | `KLAMM_NO_PROXY`, or else `NO_PROXY` | hosts, domains and ranges of addresses that are reached directly, like this machine |
//! | `KLAMM_CA_FILE` | CA certificates besides those of the operating system |
//!
//! `HTTPS_PROXY` is not used: Java ignores it, and Docker sets it for containers even though no proxy can reach the
//! containers next to them.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use base64::Engine;
use base64::prelude::BASE64_STANDARD as BASE64;
use klamm_security::acl::HostRule;
use klamm_security::tls::{KeyAndChain, KeyStores, store};
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::key_watcher::{KeyWatcher, StoreFiles};
use crate::sync::lock;
use crate::{Dial, DialFuture, Stream};

/// The longest head of a proxy's response, in bytes.
const HEAD_BYTES: usize = 16 << 10;

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.trim().is_empty())
}

/// The CA certificates for a connection that configures none.
///
/// # Errors
/// If `KLAMM_CA_FILE` cannot be read.
pub fn authorities() -> Result<Vec<CertificateDer<'static>>, String> {
    let mut all = rustls_native_certs::load_native_certs().certs;
    if let Some(file) = variable("KLAMM_CA_FILE") {
        let more =
            CaFile::certificates(file.as_ref()).map_err(|problem| format!("KLAMM_CA_FILE: {problem}"))?;
        all.extend_from_slice(more.trusted());
    }
    Ok(all)
}

/// The [`authorities`], and the certificates in those of a node's stores that have no password. Blocks.
pub fn authorities_with(stores: &[PathBuf]) -> Vec<CertificateDer<'static>> {
    let mut all = authorities().unwrap_or_default();
    for store in stores.iter().filter_map(|file| CaFile::certificates(file).ok()) {
        all.extend_from_slice(store.trusted());
    }
    all
}

/// A file with CA certificates that the settings of the process name.
struct CaFile(PathBuf);

impl CaFile {
    /// The last certificates that could be read from a file. Blocks.
    fn certificates(file: &Path) -> Result<KeyStores, String> {
        static WATCHERS: Mutex<BTreeMap<PathBuf, Arc<KeyWatcher<CaFile>>>> = Mutex::new(BTreeMap::new());
        let watcher = match lock(&WATCHERS).entry(file.to_owned()) {
            Entry::Occupied(known) => Arc::clone(known.get()),
            Entry::Vacant(new) => Arc::clone(new.insert(KeyWatcher::open(CaFile(file.to_owned()))?)),
        };
        Ok(watcher.current_blocking())
    }
}

impl StoreFiles for CaFile {
    type Config = KeyStores;
    type Error = String;

    fn paths(&self) -> Vec<PathBuf> {
        vec![self.0.clone()]
    }

    fn read_key(&self) -> Result<Option<KeyAndChain>, String> {
        Ok(None)
    }

    fn read_trusted(&self) -> Result<Vec<CertificateDer<'static>>, String> {
        let bytes = crate::read_setting_file(&self.0).map_err(|error| error.to_string());
        let read =
            bytes.and_then(|bytes| store::read_certificates(&bytes, None).map_err(|error| error.to_string()));
        read.map_err(|problem| format!("{}: {problem}", self.0.display()))
    }

    fn configure(&self, stores: &KeyStores) -> Result<KeyStores, String> {
        Ok(stores.clone())
    }
}

/// Opens unencrypted TCP streams, through the HTTP proxy if one is configured.
#[derive(Clone, Copy, Debug, Default)]
pub struct OutboundDialer;

impl OutboundDialer {
    /// Connects to `HOST:PORT`.
    ///
    /// # Errors
    /// Those of the socket, an invalid `KLAMM_PROXY`, and the proxy's refusal.
    pub async fn connect(address: &str) -> io::Result<TcpStream> {
        let exempt = ["KLAMM_NO_PROXY", "NO_PROXY", "no_proxy"]
            .into_iter()
            .find_map(variable);
        let stream = match variable("KLAMM_PROXY") {
            Some(proxy) if !is_direct(address, &exempt.unwrap_or_default()) => {
                tunnel(&proxy, address).await?
            }
            _ => TcpStream::connect(address).await?,
        };
        stream.set_nodelay(true)?;
        Ok(stream)
    }

    /// Requests a tunnel to `HOST:PORT` from the proxy that `connect` connects to (RFC 9110, 9.3.6). `login` is
    /// `NAME:PASSWORD`, or empty.
    ///
    /// # Errors
    /// Those of the socket, and the proxy's refusal. Messages use `proxy` as the proxy's name.
    pub async fn tunnel<S: AsyncRead + AsyncWrite + Unpin>(
        proxy: &str,
        connect: impl Future<Output = io::Result<S>>,
        login: &[u8],
        address: &str,
    ) -> io::Result<S> {
        if !address.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(io::Error::other("the address is none"));
        }
        let mut request = format!("CONNECT {address} HTTP/1.1\r\nHost: {address}\r\n");
        if !login.is_empty() {
            request += &format!("Proxy-Authorization: Basic {}\r\n", BASE64.encode(login));
        }
        let exchange = async {
            let mut stream = connect.await?;
            stream.write_all((request + "\r\n").as_bytes()).await?;
            // Read byte by byte, since the server's own bytes may follow the response head.
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                if head.len() == HEAD_BYTES {
                    return Err(io::Error::other("its answer is too long"));
                }
                head.push(stream.read_u8().await?);
            }
            let head = String::from_utf8_lossy(&head);
            match head
                .split_whitespace()
                .nth(1)
                .and_then(|status| status.parse().ok())
            {
                Some(200..=299_u16) => Ok(stream),
                Some(status) => Err(io::Error::other(format!("it answers {status}"))),
                None => Err(io::Error::other("it does not speak HTTP")),
            }
        };
        let named = |error: io::Error| io::Error::new(error.kind(), format!("the proxy {proxy}: {error}"));
        exchange.await.map_err(named)
    }
}

impl Dial for OutboundDialer {
    fn dial<'a>(&'a self, address: &'a str) -> DialFuture<'a> {
        Box::pin(async move { Ok(Box::new(OutboundDialer::connect(address).await?) as Box<dyn Stream>) })
    }
}

/// The host of `HOST:PORT`, without brackets.
pub fn host_of(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_matches(['[', ']'])
}

fn is_direct(host_and_port: &str, exempt: &str) -> bool {
    let host = host_of(host_and_port).to_ascii_lowercase();
    let address = host.parse::<IpAddr>().ok();
    let covers = |entry: &str| match address {
        _ if entry == "*" => true,
        Some(address) => HostRule::parse(entry).is_ok_and(|rule| rule.covers(address)),
        None => {
            let domain = entry.trim_start_matches(['*', '.']).to_ascii_lowercase();
            let rest = host.strip_suffix(&domain).filter(|_| !domain.is_empty());
            rest.is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
        }
    };
    let mut entries = exempt.split(',').map(str::trim).chain(["localhost"]);
    address.is_some_and(|address| address.is_loopback()) || entries.any(covers)
}

/// Connects through the proxy with this URL.
async fn tunnel(proxy: &str, address: &str) -> io::Result<TcpStream> {
    // The value may have a password, so no message repeats it.
    let proxy = proxy.trim().trim_end_matches('/').strip_prefix("http://");
    let proxy = proxy.ok_or_else(|| io::Error::other("KLAMM_PROXY is not of the form http://HOST:PORT"))?;
    let (login, proxy) = proxy.rsplit_once('@').unwrap_or(("", proxy));
    let login: Vec<u8> = percent_encoding::percent_decode_str(login).collect();
    OutboundDialer::tunnel(proxy, TcpStream::connect(proxy), &login, address).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_machine_and_the_exempt_hosts_are_reached_directly() {
        let exempt = "db, .corp.example,10.0.0.0/8";
        for direct in [
            "localhost:1",
            "[::1]:1",
            "DB:1",
            "a.corp.example:1",
            "corp.example:1",
            "10.2.3.4:1",
        ] {
            assert!(is_direct(direct, exempt), "{direct}");
        }
        for other in ["mydb:1", "xcorp.example:1", "192.0.2.1:1"] {
            assert!(!is_direct(other, exempt) && !is_direct(other, ""), "{other}");
            assert!(is_direct(other, "*"));
        }
    }

    #[tokio::test]
    async fn a_tunnel_has_the_login_and_keeps_the_first_bytes_of_the_server() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut head = Vec::new();
                while !head.ends_with(b"\r\n\r\n") {
                    head.push(stream.read_u8().await.unwrap());
                }
                let right = b"CONNECT db.test:5 HTTP/1.1\r\nHost: db.test:5\r\nProxy-Authorization: Basic YTpA\r\n\r\n";
                let status = if head == right { 200 } else { 407 };
                let response = format!("HTTP/1.1 {status} So\r\n\r\nhello");
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        });
        let mut stream = tunnel(&format!("http://a:%40@{address}/"), "db.test:5")
            .await
            .unwrap();
        let mut received = String::new();
        stream.read_to_string(&mut received).await.unwrap();
        assert_eq!(received, "hello");
        let refused = tunnel(&format!("http://a:wrong@{address}"), "db.test:5")
            .await
            .unwrap_err();
        assert_eq!(
            refused.to_string(),
            format!("the proxy {address}: it answers 407")
        );
    }
}
