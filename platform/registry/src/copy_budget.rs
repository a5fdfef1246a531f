//! [`CopyBudget`]: limits how many more bytes the registry stores than its clients send.
//!
//! A version without a schema takes that of the previous one, with its metadata and rules, and a change of a
//! configuration keeps the members that it does not name. The record has all of it again. Without a bound, each request
//! of fifty bytes could add a megabyte to the topic and to the memory of every node.

use std::time::Duration;

use crate::error::RegistryError;

/// A request may store this many bytes, and this multiple of its own size, without using the budget.
const FREE_BYTES: usize = 4 << 10;
const FREE_FACTOR: usize = 16;

/// The budget for further bytes, shared by all requests: its burst size, and its refill per second.
const BURST_BYTES: usize = 16 << 20;
const BYTES_PER_SECOND: usize = 1 << 10;

/// A token bucket for the bytes that requests store beyond their free share.
#[derive(Debug, Default)]
pub(crate) struct CopyBudget {
    used_bytes: usize,
    as_of_seconds: usize,
}

impl CopyBudget {
    /// Charges the records of a request. `now` counts from any fixed moment.
    ///
    /// # Errors
    /// If the records exceed the request's free share, and the budget is used up.
    pub(crate) fn charge(
        &mut self,
        sent_bytes: usize,
        stored_bytes: usize,
        now: Duration,
    ) -> Result<(), RegistryError> {
        let seconds = usize::try_from(now.as_secs()).unwrap_or(usize::MAX);
        let passed = seconds.saturating_sub(std::mem::replace(&mut self.as_of_seconds, seconds));
        self.used_bytes = self
            .used_bytes
            .saturating_sub(passed.saturating_mul(BYTES_PER_SECOND));
        let unpaid = stored_bytes.saturating_sub(FREE_BYTES + FREE_FACTOR * sent_bytes);
        if self.used_bytes + unpaid > BURST_BYTES {
            return Err(RegistryError::TooManyCopies);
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
        let mut copy_budget = CopyBudget::default();
        let mut charge =
            |sent, stored, seconds| copy_budget.charge(sent, stored, Duration::from_secs(seconds));
        assert_eq!((0..1000).filter(|_| charge(49, 900_000, 0).is_ok()).count(), 18);
        assert_eq!(charge(900_000, 1_000_000, 0), Ok(()));
        assert_eq!(charge(49, 4000, 0), Ok(()));
        assert_eq!(charge(49, 900_000, 900), Ok(()));
        assert_eq!(charge(49, 900_000, 900), Err(RegistryError::TooManyCopies));
    }
}
