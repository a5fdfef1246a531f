//! `db.timezone`: the local times of columns without a time zone. Pure.

use chrono_tz::Tz;
use klamm_connect_runtime::data::logical;

use crate::sinks::row::{DAY_NS, LISTED_MICROS, LISTED_NANOS, LogicalValue, offset_ns};

/// The time zones of columns that have none.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TimeZones {
    pub times: Tz,
    pub dates: Tz,
}

impl TimeZones {
    /// Moves Connect's times into the time zone of a column without one. Debezium's are local times already.
    pub(crate) fn local(self, meaning: LogicalValue, name: &str) -> LogicalValue {
        let shifted = |zone, ns| ns + offset_ns(zone, ns);
        match (meaning, name) {
            (LogicalValue::Instant(ns), logical::TIMESTAMP | LISTED_MICROS | LISTED_NANOS) => {
                LogicalValue::Instant(shifted(self.times, ns))
            }
            (LogicalValue::Time(ns), logical::TIME) if self.times != Tz::UTC => {
                LogicalValue::Time(shifted(self.times, ns).rem_euclid(DAY_NS))
            }
            (LogicalValue::Date(days), logical::DATE) => {
                let is_behind = offset_ns(self.dates, i128::from(days) * DAY_NS) < 0;
                LogicalValue::Date(days - i64::from(is_behind))
            }
            (meaning, _) => meaning,
        }
    }
}
