//! [`Dial`]: opens streams to brokers. A connection works over any stream: a pipe for platform services inside the broker's process, a socket, or one with TLS.

use std::pin::Pin;
use std::time::Duration;
use std::{fmt, io};

use klamm_security::Secret;
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

/// A stream for a connection.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> Stream for S {}

/// The future that [`Dial::dial`] returns.
pub type DialFuture<'a> = Pin<Box<dyn Future<Output = io::Result<Box<dyn Stream>>> + Send + 'a>>;

/// Opens streams to brokers.
pub trait Dial: fmt::Debug + Send + Sync {
    /// Opens a stream to `host:port`, an address from the user or from the cluster's metadata.
    fn dial<'a>(&'a self, address: &'a str) -> DialFuture<'a>;

    /// Like [`Dial::dial`], and says how long the broker accepts the stream's login.
    fn dial_login<'a>(
        &'a self,
        address: &'a str,
    ) -> Pin<Box<dyn Future<Output = io::Result<LoginStream>> + Send + 'a>> {
        Box::pin(async move { Ok(LoginStream::new(self.dial(address).await?, 0)) })
    }

    /// The user name and password that this dialer logs in with, if it has them.
    fn web_login(&self) -> Pin<Box<dyn Future<Output = Option<WebLogin>> + Send + '_>> {
        Box::pin(std::future::ready(None))
    }

    /// The current OAuth token that this dialer logs in with, if it has one.
    fn web_token(&self) -> Pin<Box<dyn Future<Output = Option<WebToken>> + Send + '_>> {
        Box::pin(std::future::ready(None))
    }
}

/// A stream after its login.
pub struct LoginStream {
    /// The stream.
    pub stream: Box<dyn Stream>,
    /// The time after which the broker closes it at the next request (KIP-368); `None` for never.
    pub lifetime: Option<Duration>,
}

impl LoginStream {
    /// `lifetime_ms` is the broker's, with 0 for never.
    pub fn new(stream: Box<dyn Stream>, lifetime_ms: i64) -> LoginStream {
        let lifetime = (lifetime_ms > 0).then(|| Duration::from_millis(lifetime_ms.unsigned_abs()));
        LoginStream { stream, lifetime }
    }
}

/// An OAuth token for the brokers, which their HTTP ports accept too.
#[derive(Clone, Debug)]
pub struct WebToken {
    /// The token.
    pub token: Secret,
    /// Whether the connections to the brokers use TLS.
    pub has_tls: bool,
    /// The CA certificates that verify the brokers; `None` for those of the operating system.
    pub trusted: Option<Vec<CertificateDer<'static>>>,
}

/// Credentials for the brokers, which their HTTP ports accept too.
#[derive(Clone, Debug)]
pub struct WebLogin {
    /// The name and the password.
    pub user: (String, Secret),
    /// Whether the connections to the brokers use TLS.
    pub has_tls: bool,
    /// The CA certificates that verify the brokers; `None` for those of the operating system.
    pub trusted: Option<Vec<CertificateDer<'static>>>,
}

/// Unencrypted TCP.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tcp;

impl Dial for Tcp {
    fn dial<'a>(&'a self, address: &'a str) -> DialFuture<'a> {
        Box::pin(async move {
            let stream = TcpStream::connect(address).await?;
            // Requests are written whole, so waiting for more data would only delay them.
            stream.set_nodelay(true)?;
            Ok(Box::new(stream) as Box<dyn Stream>)
        })
    }
}
