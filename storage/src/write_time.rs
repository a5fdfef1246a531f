//! When records were written, by the headers of their batches.

use klamm_protocol::record::BatchHeader;

/// The search skips at most this many transaction markers on its way to a record.
pub(crate) const MARKERS_MAX: usize = 1_000;

/// When a batch was written; `None` for records that carry no time.
pub(crate) fn written_at(header: &BatchHeader) -> Option<i64> {
    let ms = if header.attributes.is_log_append_time() {
        header.max_timestamp_ms
    } else {
        header.base_timestamp_ms
    };
    (ms >= 0).then_some(ms)
}
