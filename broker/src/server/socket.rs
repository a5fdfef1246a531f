//! [`Socket`]: the stream under a connection.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::os::fd::AsFd;
use std::task::{Context, Poll};

use bytes::{BufMut, Bytes};
use klamm_storage::sys::MappedFile;
use tokio::io::Interest;
use tokio::net::{TcpStream, UnixStream};
use tokio::task::coop::unconstrained;

use super::tls::TlsSocket;

/// A non-blocking byte stream that signals when it is ready.
pub(super) enum Socket {
    /// From the network.
    Tcp(TcpStream),
    /// From the network, encrypted.
    Tls(Box<TlsSocket>),
    /// From a platform part inside this process ([`super::Pipe`]).
    Pipe(UnixStream),
}

impl Socket {
    /// Waits until the stream can be read or written, as `interest` says.
    ///
    /// Only one task may wait, which saves tokio a list of waiters. The wait is exempt from tokio's budget, since a
    /// connection has to yield in [its own way](super::time_slice::yield_thread).
    pub(super) fn ready(&self, interest: Interest) -> impl Future<Output = io::Result<()>> {
        unconstrained(poll_fn(move |cx| {
            if interest.is_readable()
                && let ready @ Poll::Ready(_) = self.poll_read_ready(cx)
            {
                return ready;
            }
            match interest.is_writable() {
                true => self.poll_write_ready(cx),
                false => Poll::Pending,
            }
        }))
    }

    fn poll_read_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Socket::Tcp(stream) => stream.poll_read_ready(cx),
            Socket::Tls(socket) if socket.has_buffered() => Poll::Ready(Ok(())),
            Socket::Tls(socket) => socket.stream().poll_read_ready(cx),
            Socket::Pipe(stream) => stream.poll_read_ready(cx),
        }
    }

    fn poll_write_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Socket::Tcp(stream) => stream.poll_write_ready(cx),
            Socket::Tls(socket) => socket.stream().poll_write_ready(cx),
            Socket::Pipe(stream) => stream.poll_write_ready(cx),
        }
    }

    /// Whether a read may find bytes. It takes no system call.
    pub(super) fn may_have_bytes(&self) -> bool {
        match self {
            Socket::Tcp(stream) => stream.try_io(Interest::READABLE, || Ok(())).is_ok(),
            Socket::Pipe(stream) => stream.try_io(Interest::READABLE, || Ok(())).is_ok(),
            Socket::Tls(socket) => {
                socket.has_buffered() || socket.stream().try_io(Interest::READABLE, || Ok(())).is_ok()
            }
        }
    }

    /// Reads what has arrived; `WouldBlock` if nothing has.
    pub(super) fn try_read(&mut self, mut buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Socket::Tcp(stream) => read_until_empty(stream, buffer.len(), || stream.try_read(buffer)),
            Socket::Tls(socket) => socket.try_read_buf(&mut buffer),
            Socket::Pipe(stream) => stream.try_read(buffer),
        }
    }

    /// Like [`Socket::try_read`], into a buffer that grows.
    pub(super) fn try_read_buf(&mut self, buffer: &mut impl BufMut) -> io::Result<usize> {
        match self {
            Socket::Tcp(stream) => stream.try_read_buf(buffer),
            Socket::Tls(socket) => socket.try_read_buf(buffer),
            Socket::Pipe(stream) => stream.try_read_buf(buffer),
        }
    }

    /// Like [`Socket::try_read`], for up to `most` bytes at the end of a buffer. That has to have the capacity for them.
    pub(super) fn try_append(&mut self, buffer: &mut Vec<u8>, most: usize) -> io::Result<usize> {
        debug_assert!(
            buffer.capacity() - buffer.len() >= most,
            "the read would be cut short"
        );
        let buffer = &mut buffer.limit(most);
        match self {
            Socket::Tcp(stream) => read_until_empty(stream, most, || stream.try_read_buf(buffer)),
            _ => self.try_read_buf(buffer),
        }
    }

    /// Writes as much as the stream accepts. Returns `WouldBlock` if it accepts nothing, or has not yet sent
    /// all bytes of the previous call; the next call must then begin with the same bytes.
    #[inline]
    pub(super) fn try_write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        match self {
            Socket::Tcp(stream) => send(stream, parts, false),
            Socket::Tls(socket) => socket.try_write_vectored(parts),
            Socket::Pipe(stream) => stream.try_write_vectored(parts),
        }
    }

    /// Whether `sendfile` works on this stream. TLS has to read the bytes.
    pub(super) fn sends_files(&self) -> bool {
        !matches!(self, Socket::Tls(_))
    }

    /// See [`MappedFile::send`]. Returns `WouldBlock` if the stream accepts nothing.
    pub(super) fn try_send_file(&self, file: &MappedFile, bytes: &Bytes) -> io::Result<Option<usize>> {
        match self {
            Socket::Tcp(stream) => stream.try_io(Interest::WRITABLE, || file.send(bytes, stream.as_fd())),
            Socket::Pipe(stream) => stream.try_io(Interest::WRITABLE, || file.send(bytes, stream.as_fd())),
            Socket::Tls(_) => Ok(None),
        }
    }

    /// Writes bytes that a file's bytes follow at once, so that both can share a packet.
    pub(super) fn try_write_before_file(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        match self {
            Socket::Tcp(stream) => send(stream, parts, true),
            _ => self.try_write_vectored(parts),
        }
    }

    /// Acknowledges the received bytes at once (TCP_QUICKACK). Otherwise the kernel waits up to 40 ms for a response to
    /// carry the ACK, while a client with Nagle's algorithm holds back the rest of its request until the ACK arrives.
    pub(super) fn acknowledge(&self) {
        // If the connection is broken, the next read reports it.
        #[cfg(all(target_os = "linux", not(feature = "portable")))]
        let _ = match self {
            Socket::Tcp(stream) => stream.set_quickack(true),
            Socket::Tls(socket) => socket.stream().set_quickack(true),
            Socket::Pipe(_) => Ok(()),
        };
    }

    /// Announces the end of the stream where its protocol has a message for that. Dropping the socket closes it.
    pub(super) fn close(&mut self) {
        if let Socket::Tls(socket) = self {
            socket.close();
        }
    }
}

/// Writes with `sendmsg`, which takes flags and skips the kernel's file layer. `has_more` holds back a short packet.
#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub(super) fn send(stream: &TcpStream, parts: &[IoSlice<'_>], has_more: bool) -> io::Result<usize> {
    use rustix::net::{SendAncillaryBuffer, SendFlags, sendmsg};
    let mut flags = SendFlags::NOSIGNAL;
    flags.set(SendFlags::MORE, has_more);
    stream.try_io(Interest::WRITABLE, || {
        Ok(sendmsg(
            stream,
            parts,
            &mut SendAncillaryBuffer::default(),
            flags,
        )?)
    })
}

#[cfg(not(all(target_os = "linux", not(feature = "portable"))))]
pub(super) fn send(stream: &TcpStream, parts: &[IoSlice<'_>], _has_more: bool) -> io::Result<usize> {
    stream.try_write_vectored(parts)
}

/// A read that does not fill the buffer has emptied the socket. Clearing tokio's readiness saves a read that
/// would find nothing.
pub(super) fn read_until_empty(
    stream: &TcpStream,
    most: usize,
    read: impl FnOnce() -> io::Result<usize>,
) -> io::Result<usize> {
    let mut all = None;
    let read = stream.try_io(Interest::READABLE, || match read()? {
        read if read > 0 && read < most => {
            all = Some(read);
            Err(io::ErrorKind::WouldBlock.into())
        }
        read => Ok(read),
    });
    all.map_or(read, Ok)
}
