//! The CRC-32C of a batch whose header changes, without reading its body again. A leader sets LogAppendTime under the
//! shard's lock, where no work may grow with the bytes.
//!
//! A CRC is linear: for two messages of one length, the difference of their CRCs depends only on where they differ.
//! Each equal byte after that place multiplies the difference by x⁸, modulo the CRC's polynomial.

use crc_fast::{CrcAlgorithm, Digest, crc32_iscsi};

/// Castagnoli's polynomial. As in the CRC itself, the highest bit is the coefficient of x⁰.
const POLYNOMIAL: u32 = 0x82f6_3b78;
const X_TO_THE_8: u32 = 1 << (31 - 8);

/// Up to this size, reading the body is as quick as the multiplications.
const READ_BYTES_MAX: usize = 16 << 10;

/// The CRC of `head` and `body` together.
pub(super) fn of_parts(head: &[u8], body: &[u8]) -> u32 {
    let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
    digest.update(head);
    digest.update(body);
    digest.finalize() as u32
}

/// The CRC of `after` and `body`, given that of `before` and `body`. Both heads have the same length.
pub(super) fn with_other_head(crc: u32, before: &[u8], after: &[u8], body: &[u8]) -> u32 {
    if body.len() <= READ_BYTES_MAX {
        return of_parts(after, body);
    }
    let mut difference = crc32_iscsi(before) ^ crc32_iscsi(after);
    let (mut bytes, mut factor) = (body.len(), X_TO_THE_8);
    while bytes > 0 {
        if bytes & 1 == 1 {
            difference = multiply(difference, factor);
        }
        (bytes, factor) = (bytes >> 1, multiply(factor, factor));
    }
    crc ^ difference
}

/// The product of two polynomials, modulo [`POLYNOMIAL`].
fn multiply(left: u32, mut right: u32) -> u32 {
    let mut product = 0;
    for bit in (0..32).rev() {
        product ^= right * ((left >> bit) & 1);
        right = (right >> 1) ^ (POLYNOMIAL * (right & 1));
    }
    product
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_crc_with_another_head_is_that_of_all_bytes() {
        for size in [
            0,
            1,
            READ_BYTES_MAX,
            READ_BYTES_MAX + 1,
            65_536,
            131_071,
            1_000_003,
        ] {
            let body: Vec<u8> = (0..251).cycle().take(size).collect();
            let of_all = |head: &[u8]| crc32c::crc32c(&[head, &body].concat());
            let (before, after) = (b"the old head", b"another head");
            assert_eq!(
                with_other_head(of_all(before), before, after, &body),
                of_all(after),
                "{size}"
            );
        }
    }
}
