//! Chooses the time zone of MySQL's session for a row. Pure.
//!
//! Defaults, triggers and generated columns are computed in the session's zone, so that has to be the server's. But the
//! server takes a TIMESTAMP only as a local time, which is ambiguous in the hour that repeats in autumn. A row with an
//! instant near a change of the offset is therefore written under the fixed offset of that instant.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use crate::mysql::literal;
use crate::sinks::row::{LogicalValue, SECOND_NS};

const HOUR_S: i64 = 3600;

/// The range of TIMESTAMP. Outside of it, CONVERT_TZ may return its argument unchanged.
const CONVERTIBLE_S: RangeInclusive<i64> = 1..=(1 << 31) - 1;

/// The time zone for a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RowZone {
    Server,
    Utc,
    /// The server's offset at this second since 1970.
    OffsetAt(i64),
}

impl RowZone {
    /// The zone for a row with these instants, in seconds since 1970. `unsteady_hours` are those near a change of the offset.
    pub(crate) fn for_instants(instants_s: &[i64], unsteady_hours: &BTreeSet<i64>) -> RowZone {
        if instants_s
            .iter()
            .any(|instant_s| !CONVERTIBLE_S.contains(instant_s))
        {
            return RowZone::Utc;
        }
        let mut unsteady = instants_s
            .iter()
            .filter(|instant_s| unsteady_hours.contains(&hour_of(**instant_s)));
        // Offsets change at a quarter of an hour, so the rows of one quarter share a statement.
        unsteady.next().map_or(RowZone::Server, |instant_s| {
            RowZone::OffsetAt(instant_s - instant_s % (HOUR_S / 4))
        })
    }

    /// The statement that gives the session this zone. `server_zone` is a value of `time_zone`.
    pub(crate) fn statement(self, server_zone: &str) -> String {
        match self {
            RowZone::Server => format!("SET time_zone = {}", literal(server_zone)),
            RowZone::Utc => "SET time_zone = '+00:00'".to_owned(),
            RowZone::OffsetAt(instant_s) => {
                let seconds = offset_s(instant_s, server_zone);
                format!(
                    "SET time_zone = CONCAT(IF({seconds}<0,'-','+'),TIME_FORMAT(SEC_TO_TIME(ABS({seconds})),'%H:%i'))"
                )
            }
        }
    }
}

/// The hours since 1970.
pub(crate) fn hour_of(instant_s: i64) -> i64 {
    instant_s.div_euclid(HOUR_S)
}

/// The query with one column for each hour: 0 if the server's offset changes within two hours of it.
pub(crate) fn steadiness_query(hours: &[i64], server_zone: &str) -> String {
    let is_steady = |hour: &i64| {
        let before = offset_s((hour - 2) * HOUR_S, server_zone);
        let after = offset_s((hour + 3) * HOUR_S, server_zone);
        format!("{before}={after} AS s")
    };
    format!("SELECT {}", Vec::from_iter(hours.iter().map(is_steady)).join(","))
}

/// The expression for a zone's offset at an instant.
fn offset_s(instant_s: i64, zone: &str) -> String {
    let instant_s = instant_s.clamp(*CONVERTIBLE_S.start(), *CONVERTIBLE_S.end());
    let utc = LogicalValue::Instant(i128::from(instant_s) * SECOND_NS).text();
    format!(
        "TIMESTAMPDIFF(SECOND,'{utc}',CONVERT_TZ('{utc}','+00:00',{}))",
        literal(zone)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_near_a_change_of_the_offset_gets_a_fixed_one() {
        let change_s = 1_729_990_800;
        let unsteady = BTreeSet::from([hour_of(change_s)]);
        for (instants_s, expected) in [
            (&[][..], RowZone::Server),
            (&[change_s - 9 * HOUR_S], RowZone::Server),
            (&[1 << 30, change_s + 901], RowZone::OffsetAt(change_s + 900)),
            (&[1, (1 << 31) - 1], RowZone::Server),
            (&[change_s, 0], RowZone::Utc),
        ] {
            assert_eq!(RowZone::for_instants(instants_s, &unsteady), expected);
        }
    }
}
