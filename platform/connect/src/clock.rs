//! The system's clock.

use std::time::{SystemTime, UNIX_EPOCH};

pub(crate) fn unix_ms() -> i64 {
    unix_us() / 1000
}

pub(crate) fn unix_us() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_micros()).unwrap_or(i64::MAX)
}
