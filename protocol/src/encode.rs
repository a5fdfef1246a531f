//! [`Encoder`]: writes messages in one pass, and keeps large bytes by reference.

use bytes::Bytes;

use crate::{Records, Str, Uuid};

/// Why a value cannot be encoded in a version. Always a bug in this program, never caused by a peer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EncodeError {
    /// The version does not have this field, and its value must not be lost.
    #[error("{field} is not at its default, and version {version} does not have it")]
    Field {
        /// Kafka's name of the field.
        field: &'static str,
        /// The version asked for.
        version: i16,
    },
    /// The value is null, but the version does not allow null.
    #[error("{field} is null, which version {version} does not allow")]
    Null {
        /// Kafka's name of the field.
        field: &'static str,
        /// The version asked for.
        version: i16,
    },
    /// The number of bytes or elements does not fit into the length field.
    #[error("{length} is too long for its length field")]
    Length {
        /// The number of bytes or elements.
        length: usize,
    },
    /// The message has no such version.
    #[error("{message} has no version {version}")]
    Version {
        /// Name of the message.
        message: &'static str,
        /// The requested version.
        version: i16,
    },
}

/// Collects a message: small values in one buffer, and references to large bytes between its parts.
///
/// There is only one pass, without measuring first. The size of a tagged field is inserted before its content
/// afterwards; everything in a tagged field is copied, so that its content is contiguous.
#[derive(Debug)]
pub struct Encoder {
    small: Vec<u8>,
    /// Bytes kept by reference, in order, each with its position in `small`.
    large: Vec<(usize, Bytes)>,
    large_len: usize,
    tagged_depth: u32,
}

impl Encoder {
    /// From this length on, bytes are kept by reference. For shorter ones, a copy is cheaper than another reference,
    /// and another part in a vectored write.
    pub const MIN_REFERENCE_BYTES: usize = 2048;

    /// The initial capacity: most messages are smaller.
    const INITIAL_BYTES: usize = 512;

    /// An empty encoder.
    #[inline]
    pub fn new() -> Encoder {
        let small = Vec::with_capacity(Encoder::INITIAL_BYTES);
        Encoder {
            small,
            large: Vec::new(),
            large_len: 0,
            tagged_depth: 0,
        }
    }

    /// Bytes written so far.
    pub fn len(&self) -> usize {
        self.small.len() + self.large_len
    }

    /// Whether nothing was written.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The written parts in order, to be sent one after the other; no part is empty.
    pub fn finish(self) -> Vec<Bytes> {
        let mut parts = Vec::with_capacity(2 * self.large.len() + 1);
        let mut rest = Bytes::from(self.small);
        let mut from = 0;
        for (position, bytes) in self.large {
            if position > from {
                parts.push(rest.split_to(position - from));
                from = position;
            }
            parts.push(bytes);
        }
        if !rest.is_empty() {
            parts.push(rest);
        }
        parts
    }

    /// The buffer, if all was written into it. Unlike parts, it needs no further allocation.
    ///
    /// # Errors
    /// The parts, if some bytes were kept by reference.
    #[inline]
    pub fn finish_unshared(self) -> Result<Vec<u8>, Vec<Bytes>> {
        match self.large.is_empty() {
            true => Ok(self.small),
            false => Err(self.finish()),
        }
    }

    /// The parts, copied into one part if there are several.
    pub fn finish_contiguous(self) -> Bytes {
        if self.large.is_empty() {
            Bytes::from(self.small)
        } else {
            self.finish().concat().into()
        }
    }

    /// Writes the frame's length into the four bytes reserved at its start.
    #[inline]
    pub(crate) fn set_frame_length(&mut self) -> Result<(), EncodeError> {
        let length = self.len() - 4;
        let value = i32::try_from(length).map_err(|_| EncodeError::Length { length })?;
        self.small[..4].copy_from_slice(&value.to_be_bytes());
        Ok(())
    }

    /// One byte, 1 for true.
    #[inline]
    pub fn bool(&mut self, value: bool) {
        self.small.push(u8::from(value));
    }

    /// Eight bits.
    #[inline]
    pub fn i8(&mut self, value: i8) {
        self.small.extend_from_slice(&value.to_be_bytes());
    }

    /// Big-endian, like all numbers of fixed size.
    #[inline]
    pub fn i16(&mut self, value: i16) {
        self.small.extend_from_slice(&value.to_be_bytes());
    }

    /// Big-endian, unsigned.
    pub fn u16(&mut self, value: u16) {
        self.small.extend_from_slice(&value.to_be_bytes());
    }

    /// Big-endian.
    #[inline]
    pub fn i32(&mut self, value: i32) {
        self.small.extend_from_slice(&value.to_be_bytes());
    }

    /// Big-endian, unsigned.
    pub fn u32(&mut self, value: u32) {
        self.small.extend_from_slice(&value.to_be_bytes());
    }

    /// Big-endian.
    #[inline]
    pub fn i64(&mut self, value: i64) {
        self.small.extend_from_slice(&value.to_be_bytes());
    }

    /// IEEE 754, big-endian.
    pub fn f64(&mut self, value: f64) {
        self.small.extend_from_slice(&value.to_be_bytes());
    }

    /// 16 bytes.
    #[inline]
    pub fn uuid(&mut self, value: Uuid) {
        self.small.extend_from_slice(&value.0);
    }

    /// Seven bits per byte, lowest first; the top bit means that more follow.
    #[inline]
    pub fn unsigned_varint(&mut self, value: u32) {
        // Most values are lengths of names, or the number 0 of tagged fields.
        if value < 0x80 {
            return self.small.push(value.to_le_bytes()[0]);
        }
        let (bytes, length) = varint(value);
        self.small.extend_from_slice(&bytes[..length]);
    }

    /// Text: int16 length, or an unsigned varint of length + 1 where `flexible`.
    #[inline]
    pub fn string(&mut self, flexible: bool, text: &Str) -> Result<(), EncodeError> {
        let length = text.len();
        let Ok(short) = i16::try_from(length) else {
            return Err(EncodeError::Length { length });
        };
        if flexible {
            self.compact_length(Some(length))?
        } else {
            self.i16(short)
        }
        self.small.extend_from_slice(text.as_bytes());
        Ok(())
    }

    /// As [`Encoder::string`], or null.
    pub fn nullable_string(&mut self, flexible: bool, text: Option<&Str>) -> Result<(), EncodeError> {
        match text {
            Some(text) => self.string(flexible, text)?,
            None if flexible => self.compact_length(None)?,
            None => self.i16(-1),
        }
        Ok(())
    }

    /// As [`Encoder::nullable_string`], but cuts a text that is too long. An error message may repeat a name that has the
    /// greatest length by itself, and the client needs its response more than the end of the message.
    pub fn error_message(&mut self, flexible: bool, text: Option<&Str>) -> Result<(), EncodeError> {
        match text {
            Some(text) if text.len() > Str::MAX_BYTES => {
                let cut = &text[..text.floor_char_boundary(Str::MAX_BYTES)];
                self.string(flexible, &cut.into())
            }
            text => self.nullable_string(flexible, text),
        }
    }

    /// Bytes: int32 length, or an unsigned varint of length + 1 where `flexible`.
    pub fn byte_string(&mut self, flexible: bool, bytes: &Bytes) -> Result<(), EncodeError> {
        self.length(flexible, Some(bytes.len()))?;
        self.raw(bytes);
        Ok(())
    }

    /// As [`Encoder::byte_string`], or null.
    pub fn nullable_byte_string(&mut self, flexible: bool, bytes: Option<&Bytes>) -> Result<(), EncodeError> {
        match bytes {
            Some(bytes) => self.byte_string(flexible, bytes),
            None => self.length(flexible, None),
        }
    }

    /// Record bytes, with the same length prefix as bytes.
    #[inline]
    pub fn records(&mut self, flexible: bool, records: &Records) -> Result<(), EncodeError> {
        self.length(flexible, Some(records.len()))?;
        for part in records.parts() {
            self.raw(part);
        }
        Ok(())
    }

    /// As [`Encoder::records`], or null.
    #[inline]
    pub fn nullable_records(&mut self, flexible: bool, records: Option<&Records>) -> Result<(), EncodeError> {
        match records {
            Some(records) => self.records(flexible, records),
            None => self.length(flexible, None),
        }
    }

    /// The number of an array's elements (`None` for null), or the length of bytes.
    #[inline]
    pub fn length(&mut self, flexible: bool, length: Option<usize>) -> Result<(), EncodeError> {
        if flexible {
            return self.compact_length(length);
        }
        match length {
            None => self.i32(-1),
            Some(length) => self.i32(i32::try_from(length).map_err(|_| EncodeError::Length { length })?),
        }
        Ok(())
    }

    /// The marker before a nullable struct.
    pub fn is_present(&mut self, present: bool) {
        self.i8(if present { 1 } else { -1 });
    }

    /// The marker in a tagged field, where Kafka writes 0 for null, not -1.
    pub fn is_present_tagged(&mut self, present: bool) {
        self.i8(i8::from(present));
    }

    /// A tagged field: its tag and size, then what `content` writes.
    pub fn tagged(
        &mut self,
        tag: u32,
        content: impl FnOnce(&mut Encoder) -> Result<(), EncodeError>,
    ) -> Result<(), EncodeError> {
        self.unsigned_varint(tag);
        let start = self.small.len();
        // Most contents are shorter than 128 bytes, so reserve one byte for the size.
        self.small.push(0);
        self.tagged_depth += 1;
        let written = content(self);
        self.tagged_depth -= 1;
        written?;
        let length = self.small.len() - start - 1;
        let (size, size_len) = varint(u32::try_from(length).map_err(|_| EncodeError::Length { length })?);
        self.small[start] = size[0];
        if size_len > 1 {
            self.small
                .splice(start + 1..start + 1, size[1..size_len].iter().copied());
        }
        Ok(())
    }

    /// Bytes without a length.
    #[inline]
    pub fn raw(&mut self, bytes: &Bytes) {
        if bytes.len() < Encoder::MIN_REFERENCE_BYTES || self.tagged_depth > 0 {
            self.small.extend_from_slice(bytes);
        } else {
            self.large_len += bytes.len();
            self.large.push((self.small.len(), bytes.clone()));
        }
    }

    #[inline]
    fn compact_length(&mut self, length: Option<usize>) -> Result<(), EncodeError> {
        let value = match length {
            None => 0,
            // Readers hold lengths in an int32.
            Some(length) => {
                i32::try_from(length)
                    .map_err(|_| EncodeError::Length { length })?
                    .unsigned_abs()
                    + 1
            }
        };
        self.unsigned_varint(value);
        Ok(())
    }
}

impl Default for Encoder {
    fn default() -> Encoder {
        Encoder::new()
    }
}

/// The bytes of an unsigned varint, and how many of them are used.
fn varint(mut value: u32) -> ([u8; 5], usize) {
    let mut bytes = [0; 5];
    let mut length = 0;
    loop {
        let low = value.to_le_bytes()[0] & 0x7f;
        value >>= 7;
        bytes[length] = if value == 0 { low } else { low | 0x80 };
        length += 1;
        if value == 0 {
            return (bytes, length);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::find_coordinator::FindCoordinatorResponse;
    use crate::{Decoder, Message};

    #[test]
    fn large_bytes_are_referred_to_and_keep_their_place() {
        let large = Bytes::from(vec![7; Encoder::MIN_REFERENCE_BYTES]);
        let mut out = Encoder::new();
        out.i8(1);
        out.byte_string(false, &large).unwrap();
        out.byte_string(false, &Bytes::from_static(b"small")).unwrap();
        let length = out.len();
        let parts = out.finish();
        assert_eq!(parts.len(), 3);
        assert_eq!(parts[1].as_ptr(), large.as_ptr());
        assert_eq!(parts.iter().map(Bytes::len).sum::<usize>(), length);
        let mut input = Decoder::new(parts.concat().into());
        assert_eq!(input.i8(), Ok(1));
        assert_eq!(input.byte_string(false, "large"), Ok(large));
        assert_eq!(
            input.byte_string(false, "small"),
            Ok(Bytes::from_static(b"small"))
        );
    }

    #[test]
    fn sizes_of_tagged_fields_stand_before_contents_of_any_length() {
        for length in [0, 1, 127, 128, 129, 16383, 16384, 3_000_000] {
            let mut out = Encoder::new();
            out.tagged(9, |out| {
                out.raw(&Bytes::from(vec![1; length]));
                Ok(())
            })
            .unwrap();
            let mut input = Decoder::new(out.finish_contiguous());
            let (tag, end) = input.tag().unwrap();
            assert_eq!((tag, end), (9, input.position() + length));
            assert_eq!(input.remaining(), length);
        }
    }

    #[test]
    fn an_error_message_beyond_an_int16_is_cut_between_characters() {
        let response = FindCoordinatorResponse {
            error_message: Some("ü".repeat(20_000).into()),
            ..Default::default()
        };
        let mut out = Encoder::new();
        response.encode(&mut out, 3).unwrap();
        let mut input = Decoder::new(out.finish_contiguous());
        let decoded = FindCoordinatorResponse::decode(&mut input, 3).unwrap();
        assert_eq!(decoded.error_message, Some("ü".repeat(16_383).into()));
    }

    #[test]
    fn text_beyond_an_int16_is_refused() {
        let text = Str::from("a".repeat(32768));
        assert_eq!(
            Encoder::new().string(false, &text),
            Err(EncodeError::Length { length: 32768 })
        );
        assert_eq!(
            Encoder::new().string(true, &text),
            Err(EncodeError::Length { length: 32768 })
        );
    }
}
