//! Splits a stream of bytes into length-prefixed responses.

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt};

use super::{ConnectionError, socket};

/// The longest response that is accepted: 128 MiB. A Fetch requests less, and a wrong length must not make the client
/// allocate more.
pub(crate) const FRAME_BYTES_MAX: usize = 128 << 20;

/// The size of a buffer for short responses, and the free space below which it is replaced.
const READ_BYTES: usize = 64 << 10;
const READ_BYTES_MIN: usize = 4 << 10;

/// The bytes that a stream has delivered, until they are whole responses.
#[derive(Debug, Default)]
pub struct ResponseReader {
    received: BytesMut,
}

impl ResponseReader {
    /// Takes the next response, without its length prefix; `None` if it is incomplete.
    ///
    /// # Errors
    /// [`ConnectionError::Http`] when an HTTP server responds, [`ConnectionError::Length`] when the length is negative
    /// or above [`FRAME_BYTES_MAX`].
    #[inline]
    pub fn next_frame(&mut self) -> Result<Option<Bytes>, ConnectionError> {
        match self.next_length()? {
            Some(length) if self.received.len() >= 4 + length => {
                self.received.advance(4);
                Ok(Some(self.received.split_to(length).freeze()))
            }
            _ => Ok(None),
        }
    }

    /// Reads from the stream once. No byte is lost if the future is dropped.
    ///
    /// # Errors
    /// [`ConnectionError::Closed`], [`ConnectionError::Socket`], and those of [`ResponseReader::next_frame`].
    pub async fn read(&mut self, stream: &mut (impl AsyncRead + Unpin)) -> Result<(), ConnectionError> {
        // Allocate the whole buffer for a long response at once: growing it would copy the bytes repeatedly.
        let missing = (self.next_length()?).map(|length| (4 + length).saturating_sub(self.received.len()));
        if self.received.capacity() - self.received.len() < missing.unwrap_or(READ_BYTES_MIN) {
            self.received.reserve(missing.unwrap_or(0).max(READ_BYTES));
        }
        match stream.read_buf(&mut self.received).await.map_err(socket)? {
            0 => Err(ConnectionError::Closed),
            _ => Ok(()),
        }
    }

    #[inline]
    fn next_length(&self) -> Result<Option<usize>, ConnectionError> {
        let Some(length) = self.received.first_chunk::<4>() else {
            return Ok(None);
        };
        // As a length, this is far above the bound.
        if length == b"HTTP" {
            return Err(ConnectionError::Http);
        }
        let length_bytes = i32::from_be_bytes(*length);
        match usize::try_from(length_bytes) {
            Ok(length) if length <= FRAME_BYTES_MAX => Ok(Some(length)),
            _ => Err(ConnectionError::Length { length_bytes }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_come_out_whole_and_in_order_however_the_bytes_arrive() {
        let stream = [0, 0, 0, 2, b'a', b'b', 0, 0, 0, 0, 0, 0, 0, 1, b'c'];
        for cut in 0..stream.len() {
            let mut reader = ResponseReader::default();
            let mut frames = Vec::new();
            for part in [&stream[..cut], &stream[cut..]] {
                reader.received.extend_from_slice(part);
                while let Some(frame) = reader.next_frame().unwrap() {
                    frames.push(frame);
                }
            }
            assert_eq!(frames, [&b"ab"[..], b"", b"c"], "cut at {cut}");
        }
    }

    #[test]
    fn a_length_beyond_the_bound_is_refused_before_anything_is_kept() {
        for length in [-1, i32::MAX] {
            let received = BytesMut::from(&length.to_be_bytes()[..]);
            assert!(matches!(
                ResponseReader { received }.next_frame(),
                Err(ConnectionError::Length { length_bytes }) if length_bytes == length
            ));
        }
    }
}
