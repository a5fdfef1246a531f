//! [`Decoder`]: reads untrusted bytes within limits.

use std::hint::cold_path;

use bytes::Bytes;

use crate::{Records, Str, Uuid};

/// Why bytes cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The input ends too early, or a length is larger than the rest of the input.
    #[error("{needed} bytes are needed at byte {at}, {left} are left")]
    Truncated {
        /// Position in the input.
        at: usize,
        /// How many bytes are needed.
        needed: usize,
        /// How many bytes are left.
        left: usize,
    },
    /// A length below -1, a text over [`Str::MAX_BYTES`], an array over [`Decoder::MAX_ELEMENTS`] or
    /// beyond what [`Decoder::bound_elements`] allows, or more tagged fields than [`Decoder::MAX_TAGGED_FIELDS`].
    /// Also the text with which all texts together exceed [`Decoder::MAX_TEXT_GROWTH`].
    #[error("{length} is no length for what stands at byte {at}")]
    Length {
        /// Position after the length.
        at: usize,
        /// The length that was read.
        length: i64,
    },
    /// The value is null, but the version does not allow null.
    #[error("{field} is null, which this version does not allow (byte {at})")]
    Null {
        /// Position after the null.
        at: usize,
        /// Kafka's name of the field, or the type of an array's elements.
        field: &'static str,
    },
    /// A variable-length number has more than five bytes.
    #[error("the number at byte {at} does not end")]
    Varint {
        /// Position of the number.
        at: usize,
    },
    /// A tagged field's content is shorter or longer than its size.
    #[error("tagged field {tag} does not end where its size says (byte {at})")]
    TaggedSize {
        /// Position behind the content.
        at: usize,
        /// The field's tag.
        tag: u32,
    },
    /// The message has no such version.
    #[error("{message} has no version {version}")]
    Version {
        /// Name of the message.
        message: &'static str,
        /// The requested version.
        version: i16,
    },
    /// No request has this API key.
    #[error("no request has API key {key}")]
    Key {
        /// The key.
        key: i16,
    },
}

/// Reads Kafka's primitive types from shared bytes.
///
/// Every length is compared with the rest of the input before memory is allocated, so memory is bounded by the size
/// of the input times the size of an array element. Text, bytes and records are slices of the input. After an error,
/// the position is unspecified.
#[derive(Clone, Debug)]
pub struct Decoder {
    bytes: Bytes,
    at: usize,
    /// How many more elements all arrays together may have.
    elements_left: usize,
    /// By how many more bytes all texts together may grow, where invalid UTF-8 is replaced.
    growth_left: usize,
    /// Whether texts get memory of their own.
    copies_texts: bool,
}

impl Decoder {
    /// The longest array, as in Kafka 4.4.
    pub(crate) const MAX_ELEMENTS: usize = 1_000_000;
    /// How many elements an array allocates before it has decoded them.
    pub const MAX_INITIAL_CAPACITY: usize = 1_000;
    /// The most tagged fields of one struct, as in Kafka 4.4.
    pub(crate) const MAX_TAGGED_FIELDS: u32 = 10_000;

    /// The most bytes by which replacing invalid UTF-8 may lengthen all texts together.
    pub(crate) const MAX_TEXT_GROWTH: usize = 16 << 20;

    /// Starts at the first byte.
    pub fn new(bytes: Bytes) -> Decoder {
        Decoder {
            bytes,
            at: 0,
            elements_left: usize::MAX,
            growth_left: Decoder::MAX_TEXT_GROWTH,
            copies_texts: false,
        }
    }

    /// From now on, all arrays together may have at most this many elements: for untrusted input.
    pub fn bound_elements(&mut self, most: usize) {
        self.elements_left = most;
    }

    /// From now on, texts are copies: a short one that is kept does not keep a long input.
    pub fn copy_texts(&mut self) {
        self.copies_texts = true;
    }

    /// Position of the next byte.
    pub fn position(&self) -> usize {
        self.at
    }

    /// The number of bytes that are left.
    pub fn remaining(&self) -> usize {
        self.bytes.len() - self.at
    }

    /// The rest of the input, shared.
    pub fn rest(&mut self) -> Bytes {
        let rest = self.bytes.slice(self.at..);
        self.at = self.bytes.len();
        rest
    }

    /// One byte: 0 is false, anything else true.
    #[inline]
    pub fn bool(&mut self) -> Result<bool, DecodeError> {
        Ok(self.i8()? != 0)
    }

    /// Eight bits, signed.
    #[inline]
    pub fn i8(&mut self) -> Result<i8, DecodeError> {
        Ok(i8::from_be_bytes(self.array_of()?))
    }

    /// Big-endian, like all numbers of fixed size.
    #[inline]
    pub fn i16(&mut self) -> Result<i16, DecodeError> {
        Ok(i16::from_be_bytes(self.array_of()?))
    }

    /// Big-endian, unsigned.
    pub fn u16(&mut self) -> Result<u16, DecodeError> {
        Ok(u16::from_be_bytes(self.array_of()?))
    }

    /// Big-endian.
    #[inline]
    pub fn i32(&mut self) -> Result<i32, DecodeError> {
        Ok(i32::from_be_bytes(self.array_of()?))
    }

    /// Big-endian, unsigned.
    pub fn u32(&mut self) -> Result<u32, DecodeError> {
        Ok(u32::from_be_bytes(self.array_of()?))
    }

    /// Big-endian.
    #[inline]
    pub fn i64(&mut self) -> Result<i64, DecodeError> {
        Ok(i64::from_be_bytes(self.array_of()?))
    }

    /// IEEE 754, big-endian.
    pub fn f64(&mut self) -> Result<f64, DecodeError> {
        Ok(f64::from_be_bytes(self.array_of()?))
    }

    /// 16 bytes.
    #[inline]
    pub fn uuid(&mut self) -> Result<Uuid, DecodeError> {
        Ok(Uuid(self.array_of()?))
    }

    /// Seven bits per byte, lowest first; the top bit means that more follow.
    #[inline]
    pub fn unsigned_varint(&mut self) -> Result<u32, DecodeError> {
        // Most values are lengths of names, or the number 0 of tagged fields.
        if let Some(&byte @ 0..0x80) = self.bytes.get(self.at) {
            self.at += 1;
            return Ok(u32::from(byte));
        }
        self.long_varint()
    }

    fn long_varint(&mut self) -> Result<u32, DecodeError> {
        let start = self.at;
        let mut value = 0u32;
        for shift in [0, 7, 14, 21, 28] {
            let [byte] = self.array_of()?;
            // Like Kafka, keep the four bits of a fifth byte that fit.
            value |= u32::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(DecodeError::Varint { at: start })
    }

    /// Text: int16 length, or an unsigned varint of length + 1 where `flexible`.
    pub fn string(&mut self, flexible: bool, field: &'static str) -> Result<Str, DecodeError> {
        self.nullable_string(flexible)?
            .ok_or(DecodeError::Null { at: self.at, field })
    }

    /// As [`Decoder::string`]; length -1 (compact: 0) is null. Invalid UTF-8 is replaced, as in
    /// [`Str::from_utf8_lossy`].
    ///
    /// A compact length can exceed the limit for text, and that of most stored records. Both are refused here, so
    /// that every text in a request can be stored and sent back.
    pub fn nullable_string(&mut self, flexible: bool) -> Result<Option<Str>, DecodeError> {
        let length = if flexible {
            self.compact_length()?
        } else {
            i64::from(self.i16()?)
        };
        let at = self.at;
        let too_long = |length: i64| length > Str::MAX_BYTES as i64;
        if too_long(length) {
            cold_path();
            return Err(DecodeError::Length { at, length });
        }
        let Some(text) = self.take_nullable(length)?.map(Str::from_utf8_lossy) else {
            return Ok(None);
        };
        // A replaced byte becomes three bytes.
        let (length, growth) = (text.len() as i64, text.len() - (self.at - at));
        if too_long(length) || growth > self.growth_left {
            cold_path();
            return Err(DecodeError::Length { at, length });
        }
        self.growth_left -= growth;
        Ok(Some(if self.copies_texts { text.detached() } else { text }))
    }

    /// Bytes: int32 length, or an unsigned varint of length + 1 where `flexible`.
    pub fn byte_string(&mut self, flexible: bool, field: &'static str) -> Result<Bytes, DecodeError> {
        self.nullable_byte_string(flexible)?
            .ok_or(DecodeError::Null { at: self.at, field })
    }

    /// As [`Decoder::byte_string`]; length -1 (compact: 0) is null.
    #[inline]
    pub fn nullable_byte_string(&mut self, flexible: bool) -> Result<Option<Bytes>, DecodeError> {
        let length = self.long_length(flexible)?;
        self.take_nullable(length)
    }

    /// Record bytes, with the same length prefix as bytes.
    pub fn records(&mut self, flexible: bool, field: &'static str) -> Result<Records, DecodeError> {
        self.byte_string(flexible, field).map(Records::from)
    }

    /// As [`Decoder::records`], or null.
    pub fn nullable_records(&mut self, flexible: bool) -> Result<Option<Records>, DecodeError> {
        Ok(self.nullable_byte_string(flexible)?.map(Records::from))
    }

    /// Elements: int32 count, or an unsigned varint of count + 1 where `flexible`.
    pub fn array<T>(
        &mut self,
        flexible: bool,
        field: &'static str,
        element: impl FnMut(&mut Decoder) -> Result<T, DecodeError>,
    ) -> Result<Vec<T>, DecodeError> {
        self.nullable_array(flexible, element)?
            .ok_or(DecodeError::Null { at: self.at, field })
    }

    /// As [`Decoder::array`]; count -1 (compact: 0) is null. Every element takes at least one byte, so a count above
    /// the remaining bytes is refused.
    pub fn nullable_array<T>(
        &mut self,
        flexible: bool,
        mut element: impl FnMut(&mut Decoder) -> Result<T, DecodeError>,
    ) -> Result<Option<Vec<T>>, DecodeError> {
        let length = self.long_length(flexible)?;
        if length == -1 {
            return Ok(None);
        }
        let count = self.checked_length(length)?;
        if count > Decoder::MAX_ELEMENTS.min(self.elements_left) {
            cold_path();
            return Err(DecodeError::Length { at: self.at, length });
        }
        self.elements_left -= count;
        let mut elements = Vec::with_capacity(count.min(Decoder::MAX_INITIAL_CAPACITY));
        for _ in 0..count {
            elements.push(element(self)?);
        }
        Ok(Some(elements))
    }

    /// The marker before a nullable struct: a negative byte means null.
    pub fn is_present(&mut self) -> Result<bool, DecodeError> {
        Ok(self.i8()? >= 0)
    }

    /// The marker in a tagged field, where Kafka writes 0 for null, not -1.
    pub fn is_present_tagged(&mut self) -> Result<bool, DecodeError> {
        Ok(self.unsigned_varint()? != 0)
    }

    /// The number of tagged fields that follow.
    #[inline]
    pub fn tag_count(&mut self) -> Result<u32, DecodeError> {
        let count = self.unsigned_varint()?;
        if count > Decoder::MAX_TAGGED_FIELDS {
            cold_path();
            return Err(DecodeError::Length {
                at: self.at,
                length: i64::from(count),
            });
        }
        Ok(count)
    }

    /// A field's tag, and the position at which its content must end.
    #[inline]
    pub fn tag(&mut self) -> Result<(u32, usize), DecodeError> {
        let tag = self.unsigned_varint()?;
        let size = i64::from(self.unsigned_varint()?);
        let size = self.checked_length(size)?;
        Ok((tag, self.at + size))
    }

    /// Continues at this position: after an unknown tagged field, or where the caller has begun to look ahead.
    pub fn skip_to(&mut self, end: usize) {
        self.at = end;
    }

    /// Checks that a tagged field's content had exactly its size.
    pub fn end_tag(&mut self, tag: u32, end: usize) -> Result<(), DecodeError> {
        if self.at == end {
            Ok(())
        } else {
            Err(DecodeError::TaggedSize { at: self.at, tag })
        }
    }

    /// Skips all tagged fields, for a struct that has none of its own.
    #[inline]
    pub fn skip_tags(&mut self) -> Result<(), DecodeError> {
        for _ in 0..self.tag_count()? {
            let (_, end) = self.tag()?;
            self.skip_to(end);
        }
        Ok(())
    }

    fn array_of<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let Some(bytes) = self.bytes[self.at..].first_chunk::<N>() else {
            cold_path();
            return Err(DecodeError::Truncated {
                at: self.at,
                needed: N,
                left: self.remaining(),
            });
        };
        self.at += N;
        Ok(*bytes)
    }

    #[inline]
    fn compact_length(&mut self) -> Result<i64, DecodeError> {
        Ok(i64::from(self.unsigned_varint()?) - 1)
    }

    #[inline]
    fn long_length(&mut self, flexible: bool) -> Result<i64, DecodeError> {
        if flexible {
            self.compact_length()
        } else {
            Ok(i64::from(self.i32()?))
        }
    }

    #[inline]
    fn take_nullable(&mut self, length: i64) -> Result<Option<Bytes>, DecodeError> {
        if length == -1 {
            return Ok(None);
        }
        let length = self.checked_length(length)?;
        // Even an empty slice would keep the whole input in memory.
        let bytes = if length == 0 {
            Bytes::new()
        } else {
            self.bytes.slice(self.at..self.at + length)
        };
        self.at += length;
        Ok(Some(bytes))
    }

    /// Checks that a length is not larger than the rest of the input.
    #[inline]
    fn checked_length(&self, length: i64) -> Result<usize, DecodeError> {
        let Ok(length) = usize::try_from(length) else {
            cold_path();
            return Err(DecodeError::Length { at: self.at, length });
        };
        if length > self.remaining() {
            cold_path();
            return Err(DecodeError::Truncated {
                at: self.at,
                needed: length,
                left: self.remaining(),
            });
        }
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decoder(bytes: &[u8]) -> Decoder {
        Decoder::new(Bytes::copy_from_slice(bytes))
    }

    #[test]
    fn a_length_beyond_the_input_is_refused_before_anything_is_allocated() {
        let mut input = decoder(&[0x7f, 0xff, 0xff, 0xff, 1]);
        let result = input.array(false, "Topics", |_| -> Result<u8, DecodeError> {
            panic!("no element is read")
        });
        assert_eq!(
            result,
            Err(DecodeError::Truncated {
                at: 4,
                needed: 0x7fff_ffff,
                left: 1
            })
        );
        assert!(matches!(
            decoder(&[0, 9, 1]).string(false, "Name"),
            Err(DecodeError::Truncated { .. })
        ));
        assert!(matches!(
            decoder(&[0xff, 0xfe]).string(false, "Name"),
            Err(DecodeError::Length { .. })
        ));
    }

    #[test]
    fn a_text_that_could_not_be_written_again_is_refused() {
        let compact = |letter: u8, length: usize| {
            let mut out = crate::Encoder::new();
            out.unsigned_varint(u32::try_from(length + 1).unwrap());
            out.raw(&Bytes::from(vec![letter; length]));
            Decoder::new(out.finish_contiguous()).string(true, "Name")
        };
        let longest = compact(b'a', Str::MAX_BYTES).unwrap();
        assert!(crate::Encoder::new().string(false, &longest).is_ok());
        for (letter, length) in [(b'a', Str::MAX_BYTES + 1), (0xff, Str::MAX_BYTES / 3 + 1)] {
            let refused = compact(letter, length);
            assert!(
                matches!(refused, Err(DecodeError::Length { .. })),
                "{letter} {length}"
            );
        }
    }

    #[test]
    fn text_in_another_encoding_is_read_all_the_same() {
        let latin_1 = decoder(b"\0\x06Z\xfcrich").string(false, "ClientId");
        assert_eq!(latin_1, Ok("Z\u{fffd}rich".into()));
    }

    #[test]
    fn replacing_invalid_text_lengthens_an_input_only_so_far() {
        let text = [&10_000i16.to_be_bytes()[..], &[0xff; 10_000]].concat();
        let mut input = decoder(&text.repeat(1_000));
        let read = std::iter::from_fn(|| input.string(false, "Name").ok()).count();
        assert_eq!(read, Decoder::MAX_TEXT_GROWTH / 20_000);
    }

    #[test]
    fn an_array_of_more_than_a_million_elements_is_refused() {
        let mut bytes = vec![0; 2_000_000];
        bytes[..4].copy_from_slice(&1_000_001i32.to_be_bytes());
        assert!(matches!(
            decoder(&bytes).array(false, "A", Decoder::i8),
            Err(DecodeError::Length { .. })
        ));
    }

    #[test]
    fn arrays_within_arrays_share_a_bound() {
        // Two elements with three each: eight in all.
        let bytes = [3, 4, 1, 1, 1, 4, 1, 1, 1];
        let read = |most| {
            let mut input = decoder(&bytes);
            input.bound_elements(most);
            input.array(true, "Outer", |input| input.array(true, "Inner", Decoder::i8))
        };
        assert_eq!(read(8), Ok(vec![vec![1; 3]; 2]));
        assert!(matches!(read(7), Err(DecodeError::Length { .. })));
    }

    #[test]
    fn null_is_an_error_only_where_it_is_not_allowed() {
        assert_eq!(decoder(&[0xff, 0xff]).nullable_string(false), Ok(None));
        assert_eq!(decoder(&[0]).nullable_string(true), Ok(None));
        assert_eq!(
            decoder(&[0]).string(true, "Name"),
            Err(DecodeError::Null { at: 1, field: "Name" })
        );
    }

    #[test]
    fn varints_end_after_five_bytes() {
        assert_eq!(
            decoder(&[0xff, 0xff, 0xff, 0xff, 0x0f]).unsigned_varint(),
            Ok(u32::MAX)
        );
        assert_eq!(
            decoder(&[0x80; 6]).unsigned_varint(),
            Err(DecodeError::Varint { at: 0 })
        );
        assert!(matches!(
            decoder(&[0x80]).unsigned_varint(),
            Err(DecodeError::Truncated { .. })
        ));
    }

    #[test]
    fn unknown_tagged_fields_are_passed_over() {
        let mut input = decoder(&[2, 5, 1, 9, 7, 0, 42]);
        input.skip_tags().unwrap();
        assert_eq!(input.i8(), Ok(42));
        assert!(decoder(&[1, 5, 3, 9]).skip_tags().is_err());
    }
}
