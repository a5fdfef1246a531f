//! The time zone of a session, and SQL that reads a TIMESTAMP exactly in any zone. Pure.
//!
//! A session starts in UTC, where the text of a TIMESTAMP names one instant. But views, virtual columns and users'
//! queries compute in the session's zone, so they have to run in the *local zone*: the one that an application gets. There,
//! an hour repeats when summer time ends, and its text is ambiguous.

use mysql_common::constants::ColumnType;

use super::packets::{Column, Flavor};
use super::quoting::{literal, quoted};

const UTC: &str = "+00:00";

/// The zones of a session.
#[derive(Default)]
pub(super) struct SessionZone {
    /// The local zone; `None` if that is UTC.
    local: Option<String>,
    /// Whether the session is in it.
    pub(super) is_local: bool,
}

impl SessionZone {
    /// Takes the `time_zone` that a session began with, and the server's `system_time_zone`.
    pub(super) fn new(session: &str, system: &str) -> SessionZone {
        let name = if session == "SYSTEM" { system } else { session };
        // GMT is also London's name in winter.
        let is_utc = [UTC, "UTC", "Etc/UTC", ""].contains(&name);
        SessionZone {
            local: (!is_utc).then(|| session.to_owned()),
            is_local: false,
        }
    }

    pub(super) fn has_local_zone(&self) -> bool {
        self.local.is_some()
    }

    /// The statement that puts the session into the local zone or into UTC; `None` if it is there.
    pub(super) fn switch_statement(&self, is_local: bool) -> Option<String> {
        let local = self.local.as_deref().filter(|_| self.is_local != is_local)?;
        let zone = if is_local { local } else { UTC };
        Some(format!("SET time_zone = {}", literal(zone)))
    }

    pub(super) fn query_with_utc_times(
        &self,
        flavor: Flavor,
        from: &str,
        columns: &[Column],
        condition: &str,
    ) -> Option<String> {
        let is_timestamp = |column: &Column| column.kind == ColumnType::MYSQL_TYPE_TIMESTAMP;
        if !columns.iter().any(is_timestamp) {
            return None;
        }
        let selected = |column: &Column| match (quoted(&column.name), is_timestamp(column)) {
            (name, true) => format!("{} AS {name}", utc_time(&name)),
            (name, false) => name,
        };
        let is_offset = |zone: &String| zone.starts_with(['+', '-']);
        // MySQL reads a column of a merged view through its local time. A limit makes it copy the stored value instead.
        let limit = match flavor {
            Flavor::MySql if !self.local.as_ref().is_none_or(is_offset) => " LIMIT 18446744073709551615",
            _ => "",
        };
        Some(format!(
            "SELECT {} FROM (SELECT * FROM {from} WHERE {condition}{limit}) AS local_rows",
            Vec::from_iter(columns.iter().map(selected)).join(",")
        ))
    }
}

/// The expression for a table's TIMESTAMP column as a DATETIME in UTC. NULL and the zero date stay as they are.
pub(crate) fn utc_time(column: &str) -> String {
    format!(
        "CAST(IF(UNIX_TIMESTAMP({column}) > 0, TIMESTAMP '1970-01-01 00:00:00' + INTERVAL UNIX_TIMESTAMP({column}) SECOND, \
         CAST({column} AS CHAR)) AS DATETIME(6))"
    )
}

/// A local time that no TIMESTAMP from the time `utc` on is below. A comparison with it can use an index.
pub(crate) fn earliest_local_time(utc: &str) -> String {
    let later = local_time(&format!("{utc} + INTERVAL 2 HOUR"));
    format!("LEAST({}, {later} - INTERVAL 2 HOUR)", local_time(utc))
}

/// A local time that no TIMESTAMP up to the time `utc` is above.
pub(crate) fn latest_local_time(utc: &str) -> String {
    let earlier = local_time(&format!("{utc} - INTERVAL 2 HOUR"));
    format!("GREATEST({}, {earlier} + INTERVAL 2 HOUR)", local_time(utc))
}

fn local_time(utc: &str) -> String {
    format!("CONVERT_TZ({utc}, '{UTC}', @@session.time_zone)")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_zone_that_is_utc_all_year_is_not_local() {
        for (session, system, expected) in [
            ("SYSTEM", "UTC", None),
            ("+00:00", "CET", None),
            ("SYSTEM", "GMT", Some("SYSTEM")),
            ("-08:00", "UTC", Some("-08:00")),
        ] {
            assert_eq!(SessionZone::new(session, system).local.as_deref(), expected);
        }
    }
}
