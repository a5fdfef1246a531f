//! The keys of windowed tables, as SQL and Kafka Streams write them: the key, the end of a session, and the window's start.
//!
//! Nothing marks such a key, so it is recognised by its times. Each has eight bytes, big-endian, in milliseconds since 1970.

use std::ops::Range;

/// From 2000 until 2100. One random key in six million ends with such a number.
const PLAUSIBLE_MS: Range<i64> = 946_684_800_000..4_102_444_800_000;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct WindowKey<'a> {
    pub key: &'a [u8],
    pub start_ms: i64,
    /// Only sessions store their end.
    pub end_ms: Option<i64>,
}

impl WindowKey<'_> {
    /// `None` unless the bytes end with a plausible time. A second time before it is a session's end, if it is not
    /// earlier.
    pub(crate) fn recognise(bytes: &[u8]) -> Option<WindowKey<'_>> {
        let (before_start, start_ms) = split_off_time(bytes)?;
        let session = split_off_time(before_start).filter(|(_, end_ms)| *end_ms >= start_ms);
        let (session_key, end_ms) = session.unzip();
        Some(WindowKey {
            key: session_key.unwrap_or(before_start),
            start_ms,
            end_ms,
        })
    }
}

/// Splits a plausible time off the end of the bytes. `None` also if nothing comes before it: that is an ordinary key.
fn split_off_time(bytes: &[u8]) -> Option<(&[u8], i64)> {
    let (rest, time) = bytes.split_last_chunk()?;
    let time_ms = i64::from_be_bytes(*time);
    (!rest.is_empty() && PLAUSIBLE_MS.contains(&time_ms)).then_some((rest, time_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_key_with_times_behind_it_is_a_window() {
        let start_ms = 1_767_225_600_000_i64;
        let start = start_ms.to_be_bytes();
        let end = (start_ms + 5).to_be_bytes();
        let window = |key, end_ms| {
            Some(WindowKey {
                key,
                start_ms,
                end_ms,
            })
        };
        let tumbling = [&b"ann"[..], &start].concat();
        assert_eq!(WindowKey::recognise(&tumbling), window(b"ann", None));
        let session = [&b"ann"[..], &end, &start].concat();
        assert_eq!(WindowKey::recognise(&session), window(b"ann", Some(start_ms + 5)));
        for other in [&start[..], b"a longer text", &[0; 16]] {
            assert_eq!(WindowKey::recognise(other), None);
        }
    }
}
