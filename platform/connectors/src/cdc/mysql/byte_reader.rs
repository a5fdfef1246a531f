//! [`ByteReader`]: reads the numbers and strings of the binary log, without passing their end. Pure.

/// The error says what is wrong with the bytes.
pub(crate) type ParseResult<T> = Result<T, String>;

/// The bytes that are left.
#[derive(Clone, Copy)]
pub(crate) struct ByteReader<'a>(pub &'a [u8]);

impl<'a> ByteReader<'a> {
    pub(crate) fn take(&mut self, count: usize) -> ParseResult<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(count).ok_or("it ends too early")?;
        self.0 = rest;
        Ok(taken)
    }

    pub(crate) fn byte(&mut self) -> ParseResult<u8> {
        Ok(self.take(1)?[0])
    }

    /// Reads a little-endian number of up to 8 bytes.
    pub(crate) fn uint_le(&mut self, bytes: usize) -> ParseResult<u64> {
        let bytes = self.take(bytes)?.iter().rev();
        Ok(bytes.fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    /// Reads a big-endian number of up to 8 bytes.
    pub(crate) fn uint_be(&mut self, bytes: usize) -> ParseResult<u64> {
        let bytes = self.take(bytes)?.iter();
        Ok(bytes.fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    /// A number in the protocol's length encoding.
    pub(crate) fn packed(&mut self) -> ParseResult<u64> {
        match self.byte()? {
            0xfc => self.uint_le(2),
            0xfd => self.uint_le(3),
            0xfe => self.uint_le(8),
            small => Ok(small.into()),
        }
    }

    /// Reads bytes that are prefixed with a length-encoded integer.
    pub(crate) fn sized(&mut self) -> ParseResult<&'a [u8]> {
        let length = self.packed()?;
        self.take(length as usize)
    }

    /// Reads bytes that are prefixed with a length of `bytes` bytes.
    pub(crate) fn counted(&mut self, bytes: usize) -> ParseResult<&'a [u8]> {
        let length = self.uint_le(bytes)?;
        self.take(length as usize)
    }

    /// A number of MySQL's serialization library: the lowest bits that are set count the further bytes.
    pub(crate) fn variable(&mut self) -> ParseResult<u64> {
        match ByteReader(self.0).byte()?.trailing_ones() as usize {
            8 => self.byte().and_then(|_| self.uint_le(8)),
            more => Ok(self.uint_le(more + 1)? >> (more + 1)),
        }
    }
}

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Bit number `at` of a bitmap whose bytes begin with their lowest bit.
pub(crate) fn bit(bitmap: &[u8], at: usize) -> bool {
    bitmap.get(at / 8).is_some_and(|byte| byte >> (at % 8) & 1 == 1)
}

/// The maximum size of an event or value: the highest `max_allowed_packet`, plus space for a header.
pub(crate) const BYTES_MAX: usize = (1 << 30) + (1 << 16);

/// Inflates an event's part or a column's value of MariaDB. The first byte has the size of the length in its lowest
/// three bits, and in the next one whether zlib's header is left out.
pub(crate) fn inflated(bytes: &[u8]) -> ParseResult<Vec<u8>> {
    use std::io::Read;
    let mut input = ByteReader(bytes);
    let first = input.byte()?;
    let length = input.uint_be(usize::from(first & 7))?;
    if first >> 4 != 8 || length > BYTES_MAX as u64 {
        return Err("its compression is unknown".to_owned());
    }
    let mut plain = Vec::new();
    let read = match first & 8 {
        0 => flate2::bufread::ZlibDecoder::new(input.0)
            .take(length + 1)
            .read_to_end(&mut plain),
        _ => flate2::bufread::DeflateDecoder::new(input.0)
            .take(length + 1)
            .read_to_end(&mut plain),
    };
    match read {
        Ok(read) if read as u64 == length => Ok(plain),
        _ => Err("it cannot be inflated".to_owned()),
    }
}
