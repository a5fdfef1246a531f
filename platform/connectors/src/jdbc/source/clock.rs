//! The clock of the timestamp columns: how their values relate to instants, and up to which one rows are complete. Pure.
//!
//! A *local time* is the value of a column without a time zone, in microseconds since that column's `1970-01-01 00:00`.

use klamm_connect_runtime::ConnectError;
use klamm_formats::time::{DAY_MS, Zone};

pub(crate) const SECOND_US: i64 = 1_000_000;
const HOUR_US: i64 = 3600 * SECOND_US;
pub(crate) const DAY_US: i64 = DAY_MS * 1000;

/// How far an application's clock may be ahead of the server's without being taken for another zone's.
const SKEW_US_MAX: i64 = 300 * SECOND_US;

pub(crate) const ZONE_HINT: &str = "a name such as Europe/Paris is wanted";

/// Reads `db.timezone`.
///
/// # Errors
/// [`ConnectError::Config`].
pub(crate) fn parse_zone(name: &str) -> Result<Zone, ConnectError> {
    let zone = Zone::parse(name).or_else(|| Zone::parse(&name.to_ascii_uppercase()));
    zone.ok_or_else(|| ConnectError::Config(format!("db.timezone: {ZONE_HINT}")))
}

/// How far a zone is ahead of UTC at an instant.
pub(crate) fn offset_us(zone: Zone, instant_us: i64) -> i64 {
    zone.offset_ms(instant_us.div_euclid(1000)) * 1000
}

/// How far a local time is ahead of its instant. As in Java and PostgreSQL, a time that occurs twice is the second one, and
/// one that is skipped has the offset from before the gap.
pub(crate) fn local_offset_ms(zone: Zone, local_ms: i64) -> i64 {
    let after = zone.offset_ms(local_ms.saturating_add(DAY_MS));
    match zone.offset_ms(local_ms.saturating_sub(after)) == after {
        true => after,
        false => zone.offset_ms(local_ms.saturating_sub(DAY_MS)),
    }
}

/// A zone's offsets from UTC an hour ago, now, and in an hour.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ZoneOffsets {
    pub before_us: i64,
    pub now_us: i64,
    pub after_us: i64,
}

impl ZoneOffsets {
    fn of_zone(zone: Zone, now_us: i64) -> ZoneOffsets {
        ZoneOffsets {
            before_us: offset_us(zone, now_us - HOUR_US),
            now_us: offset_us(zone, now_us),
            after_us: offset_us(zone, now_us + HOUR_US),
        }
    }

    /// The offset of the lowest time that the zone's clocks will still show. Before they go back, rows wait until their hour
    /// has come a second time, or the position would pass the rows of that time.
    fn settled_us(self) -> i64 {
        self.now_us.min(self.after_us)
    }

    /// The offset of the highest time that the zone's clocks may have shown.
    fn highest_us(self) -> i64 {
        self.now_us.max(self.before_us)
    }
}

/// A reading of the server's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ServerClock {
    /// The instant.
    pub now_us: i64,
    /// Those of the zone that the application's sessions have by default.
    pub offsets: ZoneOffsets,
}

impl ServerClock {
    /// Takes the time in UTC, and the server's local times an hour before, at the same instant, and an hour later.
    pub(crate) fn from_times([now_us, before_us, local_us, after_us]: [i64; 4]) -> ServerClock {
        ServerClock {
            now_us,
            offsets: ZoneOffsets {
                before_us: before_us - (now_us - HOUR_US),
                now_us: local_us - now_us,
                after_us: after_us - (now_us + HOUR_US),
            },
        }
    }
}

/// Local times after the first and up to the second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TimeRange {
    pub after_us: i64,
    pub until_us: i64,
}

/// The clock that a reader never passes, unless `db.timezone` says so.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClockLimit {
    Utc,
    Server,
    /// The later of the two.
    Either,
}

/// Tells which local time a column's writers have reached.
///
/// Without `db.timezone`, they may use UTC or the server's zone. A clock that is too far ahead would pass rows of open
/// transactions. So the one that is behind counts, until a row shows that the writers use the other.
///
/// A row cannot prove that all writers do, so it never moves the clock past the [`ClockLimit`]:
///
/// 1. The application writes UTC, and the server is an hour ahead.
/// 2. An operator sets one row's time to `now()`.
/// 3. If the reader took that row, its position would be above all rows of the next hour.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LocalClock {
    /// `None` if the settings do not say.
    zone: Option<Zone>,
    limit: ClockLimit,
    /// Whether the writers use the clock that is ahead.
    is_ahead: bool,
    /// Whether rows with a time of that clock wait for the limit.
    pub has_waiting_rows: bool,
}

impl LocalClock {
    pub(crate) fn new(zone: Option<Zone>, limit: ClockLimit) -> LocalClock {
        LocalClock {
            zone,
            limit,
            is_ahead: false,
            has_waiting_rows: false,
        }
    }

    /// Notes whether [`LocalClock::range_ahead`] has a row.
    pub(crate) fn on_search(&mut self, server: ServerClock, has_row: bool) {
        let is_server_ahead = server.offsets.highest_us() > 0;
        let passes_limit = match self.limit {
            ClockLimit::Utc => is_server_ahead,
            ClockLimit::Server => !is_server_ahead,
            ClockLimit::Either => false,
        };
        self.is_ahead |= has_row && !passes_limit;
        self.has_waiting_rows = has_row && passes_limit;
    }

    /// The zone in which local times are read.
    pub(crate) fn zone(self) -> Zone {
        self.zone.unwrap_or(Zone::UTC)
    }

    /// The times that only the clock that is ahead can have shown; `None` if there is nothing to find out.
    pub(crate) fn range_ahead(self, server: ServerClock) -> Option<TimeRange> {
        let highest_us = server.offsets.highest_us();
        let range = TimeRange {
            after_us: server.now_us + highest_us.min(0) + SKEW_US_MAX,
            until_us: server.now_us + highest_us.max(0),
        };
        (self.zone.is_none() && !self.is_ahead && range.after_us < range.until_us).then_some(range)
    }

    /// The local time below which no writer takes a time any more.
    pub(crate) fn settled_us(self, server: ServerClock) -> i64 {
        let offset_us = match self.zone {
            Some(zone) => ZoneOffsets::of_zone(zone, server.now_us).settled_us(),
            None if self.is_ahead => server.offsets.settled_us().max(0),
            None => server.offsets.settled_us().min(0),
        };
        server.now_us + offset_us
    }
}

#[cfg(test)]
mod tests {
    use klamm_formats::postgres_time::instant_us;

    use super::*;

    fn us(text: &str) -> i64 {
        instant_us(text).unwrap()
    }

    fn server(zone: &str, now_us: i64) -> ServerClock {
        let zone = parse_zone(zone).unwrap();
        let [before, local, after] =
            [-HOUR_US, 0, HOUR_US].map(|shift| now_us + shift + offset_us(zone, now_us + shift));
        ServerClock::from_times([now_us, before, local, after])
    }

    #[test]
    fn a_local_time_that_is_repeated_or_skipped_is_read_as_by_java() {
        let zone = parse_zone("Europe/Zurich").unwrap();
        for (local, hours) in [
            ("2024-07-01 12:00:00", 2),
            ("2024-10-27 01:59:59", 2),
            ("2024-10-27 02:30:00", 1),
            ("2024-03-31 02:30:00", 1),
            ("2024-03-31 03:00:00", 2),
        ] {
            assert_eq!(
                local_offset_ms(zone, us(local) / 1000),
                hours * 3_600_000,
                "{local}"
            );
        }
    }

    #[test]
    fn no_writer_takes_a_time_below_the_settled_one_when_clocks_go_back() {
        for (name, start) in [
            ("Europe/Zurich", "2024-10-26 22:00:00"),
            ("America/New_York", "2024-11-03 03:00:00"),
        ] {
            let zone = parse_zone(name).unwrap();
            for mut clock in [Some(zone), None].map(|zone| LocalClock::new(zone, ClockLimit::Server)) {
                let mut settled_us = i64::MIN;
                let mut newest_us = i64::MIN;
                for minute in 0..360 {
                    let now_us = us(start) + minute * 60 * SECOND_US;
                    let row_us = now_us + offset_us(zone, now_us);
                    assert!(row_us >= settled_us, "{name}, minute {minute}");
                    newest_us = newest_us.max(row_us);
                    let server = server(name, now_us);
                    let range = clock.range_ahead(server);
                    clock.on_search(server, range.is_some_and(|range| newest_us > range.after_us));
                    settled_us = settled_us.max(clock.settled_us(server));
                }
                assert_eq!(settled_us, newest_us, "{name}: rows are not late afterwards");
            }
        }
    }

    #[test]
    fn a_column_in_utc_follows_utc_on_any_server() {
        let now_us = us("2024-01-15 12:00:00");
        for name in ["UTC", "Europe/Zurich", "America/New_York"] {
            let mut clock = LocalClock::new(None, ClockLimit::Utc);
            let server = server(name, now_us);
            let range = clock.range_ahead(server);
            let has_row = range.is_some_and(|range| range.after_us < now_us && now_us <= range.until_us);
            clock.on_search(server, has_row);
            assert_eq!(clock.settled_us(server), now_us, "{name}");
        }
    }

    #[test]
    fn a_row_of_another_clock_does_not_move_the_reader_past_its_limit() {
        let now_us = us("2024-01-15 12:00:00");
        for (name, limit, hours) in [
            ("Europe/Zurich", ClockLimit::Utc, 0),
            ("America/New_York", ClockLimit::Server, -5),
        ] {
            let mut clock = LocalClock::new(None, limit);
            clock.on_search(server(name, now_us), true);
            assert_eq!(clock.settled_us(server(name, now_us)), now_us + hours * HOUR_US);
            assert!(clock.has_waiting_rows, "{name}");
        }
    }
}
