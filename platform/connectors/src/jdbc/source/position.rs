//! A reader's position: how it follows from a row, and how it is stored. Pure.
//!
//! If no timestamp column has a time zone, the reader's position is a local time, which the database compares as it is.
//! The stored offset has the instant, as that of the Java connector does.

use bytes::Bytes;
use klamm_connect_runtime::ConnectError;
use klamm_formats::postgres_time;
use klamm_formats::time::Zone;
use serde_json::Value as Json;

use super::clock::{DAY_US, SECOND_US, ServerClock, local_offset_ms, offset_us};
use super::column::{Column, TimeType};
use super::criteria::TableOffset;

/// In an offset: how far the local time is ahead of the stored instant.
const ZONE_OFFSET: &str = "klamm.zone.offset.seconds";

/// In an offset: the table's records have had the columns that the Java connector leaves out.
pub(crate) const EXTRA_TYPES: &str = "klamm.extra.types";

/// Where a task has its first position from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PositionOrigin {
    /// `timestamp.initial`.
    Settings,
    /// An offset, with its [`ZONE_OFFSET`].
    Stored { zone_offset_us: Option<i64> },
}

impl PositionOrigin {
    pub(crate) fn of_offset(offset: Option<&Json>) -> PositionOrigin {
        offset.map_or(PositionOrigin::Settings, |offset| PositionOrigin::Stored {
            zone_offset_us: offset[ZONE_OFFSET]
                .as_i64()
                .map(|seconds| seconds.saturating_mul(SECOND_US)),
        })
    }
}

/// The time by which rows are ordered: the first of the listed columns that is not null.
#[derive(Debug)]
pub(crate) struct TimeKey {
    /// In the order of the setting.
    columns: Vec<KeyColumn>,
    /// `db.timezone`.
    zone: Zone,
}

#[derive(Debug)]
struct KeyColumn {
    at: usize,
    name: String,
    time: TimeType,
}

impl TimeKey {
    /// Takes the indexes of the listed columns; `None` if there are none.
    pub(crate) fn new(columns: &[Column], listed: &[usize], zone: Zone) -> Option<TimeKey> {
        let column = |&at: &usize| KeyColumn {
            at,
            name: columns[at].name.clone(),
            time: columns[at].time,
        };
        let columns: Vec<KeyColumn> = listed.iter().map(column).collect();
        (!columns.is_empty()).then_some(TimeKey { columns, zone })
    }

    /// Whether its values are local times, and not instants.
    pub(crate) fn is_local(&self) -> bool {
        self.columns.iter().all(|column| column.time.is_local)
    }

    pub(crate) fn has_local_columns(&self) -> bool {
        self.columns.iter().any(|column| column.time.is_local)
    }

    /// The columns whose local times have to become instants, since others have a time zone.
    pub(crate) fn converted_columns(&self) -> Vec<String> {
        let columns = self
            .columns
            .iter()
            .filter(|column| column.time.is_local && !self.is_local());
        columns.map(|column| column.name.clone()).collect()
    }

    /// Rounds a time down to one that the columns can hold. Until the next one, more rows can get this time.
    pub(crate) fn floor_us(&self, us: i64) -> i64 {
        let units = self.columns.iter().map(|column| column.time.unit_us);
        // A date beside a timestamp must not hold up all rows for a day.
        let unit_us = units.filter(|unit_us| *unit_us < DAY_US).max().unwrap_or(DAY_US);
        us - us.rem_euclid(unit_us)
    }

    /// The time of a row.
    ///
    /// # Errors
    /// [`ConnectError::Config`] if it is no time.
    pub(crate) fn of_row(&self, row: &[Option<Bytes>]) -> Result<i64, ConnectError> {
        let mut values = self.columns.iter();
        let first = values.find_map(|column| Some((column, row.get(column.at)?.as_ref()?)));
        let Some((column, value)) = first else {
            return Err(ConnectError::Config(
                "a row has null in all timestamp columns".to_owned(),
            ));
        };
        let text = String::from_utf8_lossy(value);
        let us = postgres_time::instant_us(&text).or_else(|| postgres_time::days(&text)?.checked_mul(DAY_US));
        let us = us.map(|us| match column.time.is_local && !self.is_local() {
            true => us - local_offset_ms(self.zone, us.div_euclid(1000)) * 1000,
            false => us,
        });
        us.ok_or_else(|| {
            ConnectError::Config(format!(
                "column {} is to have the time of a change, and has {text:?}; cast it to a timestamp in a view or query",
                column.name
            ))
        })
    }

    /// The times that a task's first position may mean, the earliest first.
    ///
    /// An offset without a [`ZONE_OFFSET`] is an instant if the Java connector has stored it. Klamm stores a local time that
    /// way while `db.timezone` is UTC. And up to 0.4.0, views and queries computed their local times in UTC.
    pub(crate) fn candidates_us(&self, us: i64, origin: PositionOrigin, server: ServerClock) -> Vec<i64> {
        let offsets = match origin {
            _ if !self.is_local() => vec![0],
            PositionOrigin::Settings => vec![offset_us(self.zone, us)],
            PositionOrigin::Stored {
                zone_offset_us: Some(offset_us),
            } => vec![offset_us],
            PositionOrigin::Stored { .. } if self.is_computed() => {
                vec![0, offset_us(self.zone, us), server.offsets.now_us]
            }
            PositionOrigin::Stored { .. } => vec![0, offset_us(self.zone, us)],
        };
        let mut candidates =
            Vec::from_iter(offsets.into_iter().map(|offset_us| us.saturating_add(offset_us)));
        if self.columns.iter().all(|column| column.time.unit_us == DAY_US) {
            candidates.iter_mut().for_each(|us| *us = self.floor_us(*us));
        }
        candidates.sort_unstable();
        candidates.dedup();
        candidates
    }

    /// The offset for a position.
    pub(crate) fn stored(&self, mut position: TableOffset) -> Json {
        let is_ambiguous = self.is_local() && (self.zone != Zone::UTC || self.is_computed());
        let Some(us) = position.timestamp_us.as_mut().filter(|_| is_ambiguous) else {
            return position.to_json();
        };
        let offset_ms = local_offset_ms(self.zone, us.div_euclid(1000));
        *us -= offset_ms * 1000;
        let mut offset = position.to_json();
        offset[ZONE_OFFSET] = (offset_ms / 1000).into();
        offset
    }

    fn is_computed(&self) -> bool {
        self.columns.iter().any(|column| column.time.is_computed)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::clock::{ZoneOffsets, parse_zone};
    use super::*;

    const HOUR_US: i64 = 3600 * SECOND_US;
    const INSTANT: TimeType = TimeType {
        is_local: false,
        is_computed: false,
        unit_us: 1,
    };
    const LOCAL: TimeType = TimeType {
        is_local: true,
        ..INSTANT
    };
    const SERVER: ServerClock = ServerClock {
        now_us: 0,
        offsets: ZoneOffsets {
            before_us: -HOUR_US,
            now_us: -HOUR_US,
            after_us: -HOUR_US,
        },
    };

    /// The columns are listed from last to first.
    fn key(times: &[TimeType], zone: &str) -> TimeKey {
        let column = |(at, time): (usize, &TimeType)| KeyColumn {
            at,
            name: format!("c{at}"),
            time: *time,
        };
        TimeKey {
            columns: times.iter().enumerate().rev().map(column).collect(),
            zone: parse_zone(zone).unwrap(),
        }
    }

    fn time_of(key: &TimeKey, row: &[&'static str]) -> Option<i64> {
        let row = row
            .iter()
            .map(|text| Some(Bytes::from(*text)).filter(|text| !text.is_empty()));
        key.of_row(&Vec::from_iter(row)).ok()
    }

    #[test]
    fn a_rows_time_is_that_of_the_first_listed_column_with_a_value() {
        let mixed = key(&[LOCAL, INSTANT], "+01:00");
        let created = "1970-01-01 03:00:00";
        assert_eq!(
            time_of(&mixed, &[created, "1970-01-01 07:00:00+02"]),
            Some(5 * HOUR_US)
        );
        assert_eq!(time_of(&mixed, &[created, ""]), Some(2 * HOUR_US));
        assert_eq!(mixed.converted_columns(), ["c0"]);
        let local = key(&[LOCAL], "+01:00");
        assert_eq!(time_of(&local, &[created]), Some(3 * HOUR_US));
        assert_eq!(time_of(&local, &["1970-01-02"]), Some(DAY_US));
        assert_eq!(time_of(&local, &["soon"]), None);
    }

    #[test]
    fn a_stored_local_time_reads_back_even_if_it_does_not_exist_or_the_zone_changes() {
        let local_us = postgres_time::instant_us("2024-03-31 02:30:00").unwrap();
        let stored = key(&[LOCAL], "Europe/Zurich").stored(TableOffset {
            incrementing: None,
            timestamp_us: Some(local_us),
        });
        let us = TableOffset::from_json(&stored).timestamp_us.unwrap();
        assert_eq!(us, local_us - HOUR_US);
        for zone in ["Europe/Zurich", "UTC"] {
            let origin = PositionOrigin::of_offset(Some(&stored));
            assert_eq!(key(&[LOCAL], zone).candidates_us(us, origin, SERVER), [local_us]);
        }
    }

    #[test]
    fn an_offset_without_a_zone_has_each_meaning_that_its_writers_gave_it() {
        let origin = PositionOrigin::of_offset(Some(&json!({"timestamp": 0})));
        let computed = TimeType {
            is_computed: true,
            ..LOCAL
        };
        for (time, zone, expected) in [
            (LOCAL, "UTC", &[0][..]),
            (INSTANT, "+01:00", &[0]),
            (LOCAL, "+01:00", &[0, HOUR_US]),
            (computed, "UTC", &[-HOUR_US, 0]),
        ] {
            assert_eq!(
                key(&[time], zone).candidates_us(0, origin, SERVER),
                expected,
                "{time:?} {zone}"
            );
        }
    }
}
