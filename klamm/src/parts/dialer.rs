//! [`InProcessDialer`]: connects a part to the brokers, one of which is in the same process.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use klamm_broker::server::Pipe;
use klamm_support::{Dial, DialFuture, Stream};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};

/// Opens a pipe to the broker in this process, and sockets to all others, with TLS if necessary.
#[derive(Debug)]
pub(crate) struct InProcessDialer {
    pipe: Pipe,
    address: String,
    /// The broker's own pipe, if connections to other brokers log in as this broker and act for the user of `pipe`.
    sponsor: Option<Pipe>,
}

impl InProcessDialer {
    /// Uses this pipe to the broker.
    pub(crate) fn new(pipe: Pipe) -> InProcessDialer {
        let address = pipe.address();
        InProcessDialer {
            pipe,
            address,
            sponsor: None,
        }
    }

    /// Acts as the user of this pipe at all brokers, without that user's credentials.
    pub(crate) fn for_user(pipe: Pipe, sponsor: Pipe) -> InProcessDialer {
        InProcessDialer {
            sponsor: Some(sponsor),
            ..InProcessDialer::new(pipe)
        }
    }
}

impl Dial for InProcessDialer {
    fn dial<'a>(&'a self, address: &'a str) -> DialFuture<'a> {
        Box::pin(async move {
            if address == self.address {
                return Ok(Box::new(self.pipe.open().await?) as Box<dyn Stream>);
            }
            let dialer = self.sponsor.as_ref().unwrap_or(&self.pipe).dialer().await?;
            let mut stream = dialer.dial(address).await?;
            if self.sponsor.is_some() {
                // A broker that does not accept it closes the connection.
                stream.write_all(&self.pipe.introduction()?).await?;
            }
            let fencing = Box::pin(self.pipe.clone().next_fencing(address.to_owned()));
            Ok(Box::new(BrokerStream {
                stream,
                fencing: Some(fencing),
            }) as Box<dyn Stream>)
        })
    }
}

/// A stream to another broker, which breaks when that broker is fenced. A frozen broker closes no connection, so each
/// request to it would wait for its whole timeout, long after others have taken over.
struct BrokerStream {
    stream: Box<dyn Stream>,
    /// `None` once the broker is fenced.
    fencing: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
}

impl AsyncRead for BrokerStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Poll::Ready(read) = Pin::new(&mut self.stream).poll_read(cx, buffer) {
            return Poll::Ready(read);
        }
        if let Some(fencing) = &mut self.fencing {
            ready!(fencing.as_mut().poll(cx));
            self.fencing = None;
        }
        // After a timeout, the client asks other brokers first.
        let kind = io::ErrorKind::TimedOut;
        Poll::Ready(Err(io::Error::new(kind, "the broker is fenced")))
    }
}

impl AsyncWrite for BrokerStream {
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
