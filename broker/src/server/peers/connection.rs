//! [`PeerConnection`]: a connection to another node that counts the bytes it receives. On a slow link, a large response
//! takes longer than any fixed timeout, and asking again would only send it again.

use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use klamm_client::connection::{Connection, ConnectionError};
use klamm_client::{Dial, DialFuture, Stream};
use klamm_protocol::Str;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

use crate::peers::{PeerCall, PeerResponse};

/// How often the count is read during one timeout.
const CHECKS: u32 = 4;

/// The share of its login's lifetime after which a connection is replaced.
const LOGIN_SHARE: f64 = 0.9;

pub(super) struct PeerConnection {
    connection: Connection,
    received_bytes: Arc<AtomicUsize>,
    /// When its login is about to end. The other node would close it at the next request, which would fail.
    retired_at: Option<Instant>,
}

impl PeerConnection {
    pub(super) async fn dial(
        dialer: impl Dial,
        address: String,
        client_id: Str,
        within: Duration,
    ) -> Result<PeerConnection, ConnectionError> {
        let counting = CountingDialer {
            dialer,
            received_bytes: Arc::default(),
            login_lifetime: OnceLock::new(),
        };
        let began = Instant::now();
        Ok(PeerConnection {
            connection: Connection::dial(&counting, &address, client_id, within).await?,
            retired_at: (counting.login_lifetime.get())
                .and_then(|lifetime| began.checked_add(lifetime.mul_f64(LOGIN_SHARE))),
            received_bytes: counting.received_bytes,
        })
    }

    /// Whether the next request needs a new connection.
    pub(super) fn is_broken(&self) -> bool {
        self.connection.is_broken() || self.is_retired()
    }

    /// Whether its login is about to end.
    pub(super) fn is_retired(&self) -> bool {
        self.retired_at.is_some_and(|at| Instant::now() >= at)
    }

    /// Sends a request and waits for the response. After an error, drop the connection.
    pub(super) async fn call(
        &self,
        call: &PeerCall,
        within: Duration,
    ) -> Result<PeerResponse, ConnectionError> {
        let within = within.max(Duration::from_millis(call.response_timeout_ms_min()));
        // In a pipeline, a request also waits for those before it.
        if !call.channel.carries_records() && !call.channel.is_pipelined() {
            return call.request.call(&self.connection, within).await;
        }
        tokio::select! {
            biased;
            response = call.request.call(&self.connection, Duration::MAX) => response,
            () = silence(&self.received_bytes, within) => Err(ConnectionError::Silent { what: "a request", within }),
        }
    }
}

/// Returns once the count has not changed for `within`.
async fn silence(received_bytes: &AtomicUsize, within: Duration) {
    let mut silent_checks = 0;
    while silent_checks < CHECKS {
        let before = received_bytes.load(Ordering::Relaxed);
        tokio::time::sleep(within / CHECKS).await;
        let is_silent = received_bytes.load(Ordering::Relaxed) == before;
        silent_checks = if is_silent { silent_checks + 1 } else { 0 };
    }
}

#[derive(Debug)]
struct CountingDialer<D> {
    dialer: D,
    received_bytes: Arc<AtomicUsize>,
    login_lifetime: OnceLock<Duration>,
}

impl<D: Dial> Dial for CountingDialer<D> {
    fn dial<'a>(&'a self, address: &'a str) -> DialFuture<'a> {
        Box::pin(async move {
            let login = self.dialer.dial_login(address).await?;
            if let Some(lifetime) = login.lifetime {
                self.login_lifetime.get_or_init(|| lifetime);
            }
            let stream = CountingStream(login.stream, Arc::clone(&self.received_bytes));
            Ok(Box::new(stream) as Box<dyn Stream>)
        })
    }
}

struct CountingStream(Box<dyn Stream>, Arc<AtomicUsize>);

impl AsyncRead for CountingStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.0).poll_read(cx, buffer);
        self.1
            .fetch_add(buffer.filled().len() - before, Ordering::Relaxed);
        read
    }
}

impl AsyncWrite for CountingStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
