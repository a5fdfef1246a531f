//! TLS on a socket. After the handshake it is read and written like any other socket.
//!
//! A handshake costs about a millisecond of a processor, and any client can cause one. So the broker works on one
//! handshake of each address at a time: a flood from one address delays no other.

use std::io::{self, BufRead, IoSlice, Read, Write};
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use klamm_security::tls::{explain, watch_rejection};
use rustls::{ServerConfig, ServerConnection};
use tokio::io::Interest;
use tokio::net::TcpStream;

use super::closing::DisconnectReason;
use super::login_limits::LoginPermit;
use super::socket::{read_until_empty, send};

/// The maximum number of bytes that are encrypted before the socket accepts them.
const CHUNK_BYTES: usize = 64 << 10;

/// One read from the socket asks for the bytes that the caller wants, within these bounds. rustls itself would read 4 KiB.
const READ_BYTES_MIN: usize = 32 << 10;
const READ_BYTES_MAX: usize = 128 << 10;

/// A socket that speaks TLS.
pub(super) struct TlsSocket {
    stream: TcpStream,
    tls: Box<ServerConnection>,
    /// Bytes that are encrypted but not all sent. The caller passes the same bytes again until they are.
    unsent: usize,
    /// Bytes that were read from the socket, and that rustls has not taken yet.
    unread: Bytes,
}

/// The socket under the TLS stream, as rustls uses it.
struct RawStream<'a>(&'a TcpStream);

impl Read for RawStream<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.try_read(buffer)
    }
}

impl Write for RawStream<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        send(self.0, parts, false)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn is_would_block(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::WouldBlock
}

impl TlsSocket {
    /// Does the handshake.
    ///
    /// # Errors
    /// Why it failed: the client sent something invalid, or has no certificate that it needs.
    pub(super) async fn accept(
        stream: TcpStream,
        config: Arc<ServerConfig>,
        permit: &LoginPermit<'_>,
    ) -> Result<TlsSocket, DisconnectReason> {
        let failed = |error: rustls::Error| DisconnectReason::Tls(explain(&error));
        let mut tls = Box::new(ServerConnection::new(config).map_err(failed)?);
        tls.set_buffer_limit(Some(CHUNK_BYTES + CHUNK_BYTES / 4));
        let mut socket = TlsSocket {
            stream,
            tls,
            unsent: 0,
            unread: Bytes::new(),
        };
        while socket.tls.is_handshaking() {
            let is_sent = socket.send().map_err(DisconnectReason::Send)?;
            let interest = if is_sent {
                Interest::READABLE
            } else {
                Interest::WRITABLE
            };
            socket
                .stream
                .ready(interest)
                .await
                .map_err(DisconnectReason::Send)?;
            if !is_sent {
                continue;
            }
            match socket.tls.read_tls(&mut RawStream(&socket.stream)) {
                Ok(0) => {
                    return Err(DisconnectReason::Tls(
                        "the client closed the connection during the handshake".into(),
                    ));
                }
                Ok(_) => {}
                Err(error) if is_would_block(&error) => continue,
                Err(error) => return Err(DisconnectReason::Send(error)),
            }
            // Only this part, signatures and keys, waits for the address's turn.
            let mut rejected = None;
            let step = || watch_rejection(&mut rejected, || socket.tls.process_new_packets());
            if let Err(error) = permit.handshake(step).await {
                // Sends an alert with the reason, if the socket takes it at once.
                let _ = socket.send();
                return Err(match rejected {
                    Some(certificate) => DisconnectReason::Certificate {
                        certificate: certificate.into(),
                        reason: explain(&error).into(),
                    },
                    None => failed(error),
                });
            }
        }
        socket.send().map_err(DisconnectReason::Send)?;
        Ok(socket)
    }

    /// The certificate that the client showed.
    pub(super) fn certificate(&self) -> Option<&rustls::pki_types::CertificateDer<'static>> {
        self.tls.peer_certificates()?.first()
    }

    pub(super) fn stream(&self) -> &TcpStream {
        &self.stream
    }

    /// Sends encrypted bytes. Returns whether all of them were sent.
    fn send(&mut self) -> io::Result<bool> {
        while self.tls.wants_write() {
            match self.tls.write_tls(&mut RawStream(&self.stream)) {
                Ok(_) => {}
                Err(error) if is_would_block(&error) => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }

    /// Decrypts what has arrived. Returns `false` at the end of the stream.
    fn fill(&mut self, wanted_bytes: usize) -> io::Result<bool> {
        loop {
            match self.tls.reader().fill_buf() {
                Ok(bytes) => return Ok(!bytes.is_empty()),
                // Java clients close without a close_notify.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(false),
                Err(error) if is_would_block(&error) => {}
                Err(error) => return Err(error),
            }
            if self.unread.is_empty() {
                let (mut read, most) = (Vec::new(), wanted_bytes.clamp(READ_BYTES_MIN, READ_BYTES_MAX));
                read_until_empty(&self.stream, most, || {
                    read.reserve_exact(most);
                    self.stream.try_read_buf(&mut read)
                })?;
                self.unread = read.into();
            }
            self.tls.read_tls(&mut (&mut self.unread).reader())?;
            if self.unread.is_empty() {
                // An idle connection keeps no buffer.
                self.unread = Bytes::new();
            }
            self.tls
                .process_new_packets()
                .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
            // rustls may have a message of its own to send, such as the reply to a key update. It is sent now
            // or with the next write.
            self.send()?;
        }
    }

    /// Whether bytes have left the socket, and no read has returned them yet. The socket's readiness does not show those.
    pub(super) fn has_buffered(&self) -> bool {
        !self.unread.is_empty() || !self.tls.wants_read()
    }

    /// Returns the bytes of as many records as have arrived, and as fit.
    pub(super) fn try_read_buf(&mut self, buffer: &mut impl BufMut) -> io::Result<usize> {
        let mut all = 0;
        while buffer.has_remaining_mut() {
            match self.fill(buffer.remaining_mut()) {
                Ok(true) => {}
                Err(error) if all == 0 || error.kind() == io::ErrorKind::InvalidData => return Err(error),
                // The next read finds the stream's end, if that is the reason.
                Ok(false) | Err(_) => break,
            }
            let mut reader = self.tls.reader();
            let bytes = reader.fill_buf()?;
            let read = bytes.len().min(buffer.remaining_mut());
            buffer.put_slice(&bytes[..read]);
            reader.consume(read);
            all += read;
        }
        Ok(all)
    }

    pub(super) fn try_write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        if self.unsent == 0 {
            if !self.send()? {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            self.unsent = self.tls.writer().write_vectored(parts)?;
        }
        // Bytes count as written only once the socket has them: until then the caller waits for it to become writable.
        if self.send()? {
            Ok(std::mem::take(&mut self.unsent))
        } else {
            Err(io::ErrorKind::WouldBlock.into())
        }
    }

    /// Announces the end of the stream, if the socket takes that at once.
    pub(super) fn close(&mut self) {
        self.tls.send_close_notify();
        let _ = self.send();
    }
}
