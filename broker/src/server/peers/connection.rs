//! [`PeerConnection`]: a connection to another node that counts the bytes it receives. On a slow link, a large response
//! takes longer than any fixed timeout, and asking again would only send it again.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use klamm_client::connection::{Connection, ConnectionError};
use klamm_client::{Dial, DialFuture, Stream};
use klamm_protocol::Str;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::peers::{PeerCall, PeerResponse};

/// How often the count is read during one timeout.
const CHECKS: u32 = 4;

/// The timeout of a response that keeps arriving.
const ARRIVING_MAX: Duration = Duration::from_secs(24 * 3600);

pub(super) struct PeerConnection {
    connection: Connection,
    received_bytes: Arc<AtomicUsize>,
}

impl PeerConnection {
    pub(super) async fn dial(
        dialer: impl Dial,
        address: String,
        client_id: Str,
        within: Duration,
    ) -> Result<PeerConnection, ConnectionError> {
        let counting = CountingDialer(dialer, Arc::default());
        Ok(PeerConnection {
            connection: Connection::dial(&counting, &address, client_id, within).await?,
            received_bytes: counting.1,
        })
    }

    pub(super) fn is_broken(&self) -> bool {
        self.connection.is_broken()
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
            response = call.request.call(&self.connection, ARRIVING_MAX) => response,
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
struct CountingDialer<D>(D, Arc<AtomicUsize>);

impl<D: Dial> Dial for CountingDialer<D> {
    fn dial<'a>(&'a self, address: &'a str) -> DialFuture<'a> {
        Box::pin(async move {
            let stream = CountingStream(self.0.dial(address).await?, Arc::clone(&self.1));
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
