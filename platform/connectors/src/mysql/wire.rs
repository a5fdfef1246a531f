//! [`PacketStream`]: packets on a stream.
//!
//! | bytes | field |
//! |---|---|
//! | 3 | the payload's length, lowest byte first; 0xFFFFFF says that the packet goes on in the next frame |
//! | 1 | a sequence number, which starts at 0 with each command |
//! | length | the payload |

use std::io;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use klamm_support::Stream;
use mysql_common::proto::codec::packet_to_chunks;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::error::MySqlError;
use super::watchdog::{SessionProbe, watched};

const HEADER_BYTES: usize = 4;
const FRAME_BYTES_MAX: usize = 0xFF_FFFF;
const READ_BYTES: usize = 64 << 10;
const WRITE_BYTES: usize = 256 << 10;

/// The highest `max_allowed_packet`.
pub(crate) const PACKET_BYTES_MAX: u32 = 1 << 30;

/// A stream, and the packets that have arrived on it.
pub(crate) struct PacketStream {
    pub stream: Box<dyn Stream>,
    /// The server's address, for messages.
    pub location: String,
    pub response_timeout: Option<Duration>,
    pub probe: Option<Box<dyn SessionProbe>>,
    /// The number of the next frame to send.
    pub sequence: u8,
    received: BytesMut,
    /// The full frames of a packet whose last frame is missing.
    joined: BytesMut,
    /// Whether [`PacketStream::frame`] has given such a frame last.
    is_within_packet: bool,
}

impl PacketStream {
    pub(crate) fn new(stream: Box<dyn Stream>, location: &str) -> PacketStream {
        PacketStream {
            stream,
            location: location.to_owned(),
            response_timeout: None,
            probe: None,
            sequence: 0,
            received: BytesMut::new(),
            joined: BytesMut::new(),
            is_within_packet: false,
        }
    }

    pub(crate) async fn send(&mut self, mut payload: impl Buf) -> Result<(), MySqlError> {
        let mut out = BytesMut::new();
        self.sequence = packet_to_chunks(self.sequence, &mut payload, &mut out);
        // The time limits count for each part, so a slow link is not taken for a broken one.
        for part in out.chunks(WRITE_BYTES) {
            let stream = &mut self.stream;
            let sending = async {
                stream.write_all(part).await?;
                stream.flush().await
            };
            let sent = watched(
                self.probe.as_deref(),
                with_timeout(self.response_timeout, sending),
            )
            .await;
            sent.map_err(|error| self.lost(&error.to_string()))?;
        }
        Ok(())
    }

    /// The next packet, or the error that it holds. Waiting for it can be cancelled.
    pub(crate) async fn packet(&mut self) -> Result<Bytes, MySqlError> {
        let packet = loop {
            let Some(length) = self.whole_frame() else {
                self.receive().await?;
                continue;
            };
            self.sequence = self.received[HEADER_BYTES - 1].wrapping_add(1);
            self.received.advance(HEADER_BYTES);
            let frame = self.received.split_to(length);
            if length < FRAME_BYTES_MAX && self.joined.is_empty() {
                break frame;
            }
            if self.joined.len() > PACKET_BYTES_MAX as usize {
                let location = &self.location;
                return Err(MySqlError::Unsupported(format!(
                    "{location} sends a row of more than 1 GiB"
                )));
            }
            if let Some(row) = klamm_connect_runtime::connector::row_size_refusal(self.joined.len() + length)
            {
                return Err(MySqlError::Unsupported(format!("{} sends {row}", self.location)));
            }
            self.joined.extend_from_slice(&frame);
            if length < FRAME_BYTES_MAX {
                break std::mem::take(&mut self.joined);
            }
        };
        match packet.first() {
            Some(0xFF) => Err(MySqlError::of_packet(&packet)),
            _ => Ok(packet.freeze()),
        }
    }

    /// The next frame, and whether it ends its packet. Waiting for it can be cancelled.
    pub(crate) async fn frame(&mut self) -> Result<(Bytes, bool), MySqlError> {
        let length = loop {
            match self.whole_frame() {
                Some(length) => break length,
                None => self.receive().await?,
            }
        };
        self.received.advance(HEADER_BYTES);
        let frame = self.received.split_to(length).freeze();
        let is_first = !std::mem::replace(&mut self.is_within_packet, length == FRAME_BYTES_MAX);
        match frame.first() {
            Some(0xFF) if is_first => Err(MySqlError::of_packet(&frame)),
            _ => Ok((frame, !self.is_within_packet)),
        }
    }

    /// Whether all received bytes were taken.
    pub(crate) fn is_drained(&self) -> bool {
        self.received.is_empty()
    }

    /// The length of the first frame, if all of it has arrived.
    fn whole_frame(&self) -> Option<usize> {
        let (header, rest) = self.received.split_first_chunk::<HEADER_BYTES>()?;
        let length = u32::from_le_bytes(*header) as usize & FRAME_BYTES_MAX;
        (rest.len() >= length).then_some(length)
    }

    async fn receive(&mut self) -> Result<(), MySqlError> {
        self.received.reserve(READ_BYTES);
        let reading = with_timeout(self.response_timeout, self.stream.read_buf(&mut self.received));
        match watched(self.probe.as_deref(), reading).await {
            Ok(0) => Err(self.lost("the server closed it")),
            Ok(_) => Ok(()),
            Err(error) => Err(self.lost(&error.to_string())),
        }
    }

    fn lost(&self, reason: &str) -> MySqlError {
        MySqlError::Lost {
            location: self.location.clone(),
            reason: reason.to_owned(),
        }
    }

    pub(crate) fn protocol_error(&self) -> MySqlError {
        MySqlError::Unsupported(format!("{} does not speak as MySQL does", self.location))
    }
}

async fn with_timeout<T>(
    time_limit: Option<Duration>,
    work: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let Some(time_limit) = time_limit else {
        return work.await;
    };
    let late = |_| {
        Err(io::Error::other(format!(
            "no answer within {time_limit:?} (socketTimeout)"
        )))
    };
    timeout(time_limit, work).await.unwrap_or_else(late)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn large_packets_are_joined_also_if_the_wait_is_cancelled() {
        let (near, far) = tokio::io::duplex(1 << 20);
        let (mut near, mut far) = (
            PacketStream::new(Box::new(near), "a"),
            PacketStream::new(Box::new(far), "b"),
        );
        for length in [0, FRAME_BYTES_MAX, FRAME_BYTES_MAX + 5, 3] {
            let payload = vec![7; length];
            let reading = async {
                loop {
                    tokio::select! {
                        biased;
                        packet = near.packet() => break packet.unwrap(),
                        () = tokio::task::yield_now() => {}
                    }
                }
            };
            let (sent, packet) = tokio::join!(far.send(&payload[..]), reading);
            assert!(sent.is_ok() && packet == payload, "{length}");
        }
    }
}
