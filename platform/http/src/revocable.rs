//! [`RevocableDialer`]: connections to the brokers that break once their user's login has ended.
//!
//! A service's connection for a user carries no credential, so no broker would notice that the user is gone.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::{fmt, io};

use klamm_support::{Dial, DialFuture, LoginStream, Stream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Returns the reason as an error if a login has ended.
pub(crate) type LoginCheck = Arc<dyn Fn() -> Result<(), String> + Send + Sync>;

/// Opens streams that pass no byte after the check has failed.
pub(crate) struct RevocableDialer {
    pub below: Arc<dyn Dial>,
    pub check: LoginCheck,
}

impl fmt::Debug for RevocableDialer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.below.fmt(f)
    }
}

/// Runs the check. It fails with a kind of error that a client does not retry.
fn require(check: &LoginCheck) -> io::Result<()> {
    check().map_err(|reason| io::Error::new(io::ErrorKind::PermissionDenied, reason))
}

impl Dial for RevocableDialer {
    fn dial<'a>(&'a self, address: &'a str) -> DialFuture<'a> {
        Box::pin(async move { Ok(self.dial_login(address).await?.stream) })
    }

    fn dial_login<'a>(
        &'a self,
        address: &'a str,
    ) -> Pin<Box<dyn Future<Output = io::Result<LoginStream>> + Send + 'a>> {
        Box::pin(async move {
            require(&self.check)?;
            let LoginStream { stream, lifetime } = self.below.dial_login(address).await?;
            let check = Arc::clone(&self.check);
            let stream = Box::new(RevocableStream { stream, check });
            Ok(LoginStream { stream, lifetime })
        })
    }
}

struct RevocableStream {
    stream: Box<dyn Stream>,
    check: LoginCheck,
}

impl AsyncRead for RevocableStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // Check on reads too: a Fetch that is already waiting would return later records.
        require(&self.check)?;
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for RevocableStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        require(&self.check)?;
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        require(&self.check)?;
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
