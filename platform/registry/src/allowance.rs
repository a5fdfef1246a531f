//! [`Allowance`]: how much more the registry stores than its clients send.
//!
//! A version without a schema takes that of the previous one, with its metadata and rules, and a change of a
//! configuration keeps the members that it does not name. The record has all of it again. Without a bound, each request
//! of fifty bytes could add a megabyte to the topic and to the memory of every node.

use std::time::Duration;

use crate::refusal::Refusal;

/// A request pays for records of this many bytes, and for this multiple of its own size.
const FREE_BYTES: usize = 4 << 10;
const FREE_FACTOR: usize = 16;

/// Bytes beyond that, for all requests together: at once, and in each second.
const AT_ONCE_BYTES: usize = 16 << 20;
const BYTES_PER_SECOND: usize = 1 << 10;

/// See the module.
#[derive(Debug, Default)]
pub struct Allowance {
    used_bytes: usize,
    as_of_seconds: usize,
}

impl Allowance {
    /// Charges the records of a request, at a time since any fixed moment.
    ///
    /// # Errors
    /// If the request does not pay for them, and the allowance is used up.
    pub fn charge(&mut self, sent_bytes: usize, stored_bytes: usize, now: Duration) -> Result<(), Refusal> {
        let seconds = usize::try_from(now.as_secs()).unwrap_or(usize::MAX);
        let passed = seconds.saturating_sub(std::mem::replace(&mut self.as_of_seconds, seconds));
        self.used_bytes = self
            .used_bytes
            .saturating_sub(passed.saturating_mul(BYTES_PER_SECOND));
        let unpaid = stored_bytes.saturating_sub(FREE_BYTES + FREE_FACTOR * sent_bytes);
        if self.used_bytes + unpaid > AT_ONCE_BYTES {
            return Err(Refusal::TooManyCopies);
        }
        self.used_bytes += unpaid;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_requests_copy_only_so_much_and_others_are_not_concerned() {
        let mut allowance = Allowance::default();
        let mut charge = |sent, stored, seconds| allowance.charge(sent, stored, Duration::from_secs(seconds));
        assert_eq!((0..1000).filter(|_| charge(49, 900_000, 0).is_ok()).count(), 18);
        assert_eq!(charge(900_000, 1_000_000, 0), Ok(()));
        assert_eq!(charge(49, 4000, 0), Ok(()));
        assert_eq!(charge(49, 900_000, 900), Ok(()));
        assert_eq!(charge(49, 900_000, 900), Err(Refusal::TooManyCopies));
    }
}
