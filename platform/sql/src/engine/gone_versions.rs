//! [`GoneVersions`]: a table's topic has lost rows to compaction or retention before a query read them.
//!
//! A stream's row then cannot see the table as it was. Nothing tells which keys the lost rows had, so a join reports each
//! lookup that a lost row could have changed.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::record_error::{RecordError, RecordErrorKind};

/// The most bytes of keys for which a join remembers that they may have had newer rows.
const SUSPECT_BYTES_MAX: usize = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct GoneVersions {
    /// The rows that have replaced the lost ones are no later than this.
    pub until_ms: i64,
    /// The query had read the rows before this time in an earlier run. They may have had successors that are lost.
    pub resumed_ms: Option<i64>,
}

impl GoneVersions {
    /// For a table whose query has left out versions before this time. Any row that a lookup finds may be outdated.
    pub(crate) fn merged_until(until_ms: i64) -> GoneVersions {
        GoneVersions {
            until_ms,
            resumed_ms: Some(until_ms),
        }
    }

    pub(crate) fn merge(self, other: Option<GoneVersions>) -> GoneVersions {
        other.map_or(self, |other| GoneVersions {
            until_ms: self.until_ms.max(other.until_ms),
            resumed_ms: self.resumed_ms.max(other.resumed_ms),
        })
    }
}

/// Finds the lookups of one join that may have missed a lost row.
#[derive(Debug, Default)]
pub(crate) struct VersionCheck {
    pub gone: Option<GoneVersions>,
    /// By key, the number of lookups that have found a row from before the query resumed.
    suspects: BTreeMap<Vec<u8>, usize>,
    suspect_bytes: usize,
}

impl VersionCheck {
    /// Checks the lookup of a stream's row. `found_ms` is the time of the table's row, if the key has one.
    pub(crate) fn on_lookup(
        &mut self,
        key: &[u8],
        time_ms: i64,
        found_ms: Option<i64>,
    ) -> Option<RecordError> {
        let gone = self.gone.filter(|gone| time_ms < gone.until_ms)?;
        if found_ms.is_none() {
            return Some(missing_version());
        }
        if found_ms < gone.resumed_ms {
            if let Some(count) = self.suspects.get_mut(key) {
                *count += 1;
            } else if self.suspect_bytes < SUSPECT_BYTES_MAX {
                self.suspect_bytes += size_of::<(Vec<u8>, usize)>() + key.len();
                self.suspects.insert(key.to_vec(), 1);
            }
        }
        None
    }

    /// Notes a change of the table. Compaction keeps a key's last row, so only a key that changes has lost any. Returns
    /// an error for each lookup that has found the key's old row meanwhile.
    pub(crate) fn on_change(
        &mut self,
        key: &[u8],
        time_ms: i64,
    ) -> impl Iterator<Item = RecordError> + use<> {
        let count = self.suspects.remove(key);
        let count = count.filter(|_| self.gone.is_some_and(|gone| time_ms <= gone.until_ms));
        std::iter::repeat_with(missing_version).take(count.unwrap_or(0))
    }

    pub(crate) fn has_suspects(&self) -> bool {
        !self.suspects.is_empty()
    }
}

fn missing_version() -> RecordError {
    RecordErrorKind::MissingVersion.with(
        "A row may have missed the table's row of its time: compaction, retention or a record cache has left rows out of the table's topic",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lookups_that_a_lost_row_could_have_changed_are_counted() {
        let mut check = VersionCheck::default();
        assert_eq!(check.on_lookup(b"new", 20, None), None);
        check.gone = Some(GoneVersions {
            until_ms: 100,
            resumed_ms: Some(10),
        });
        assert_eq!(check.on_lookup(b"new", 20, None), Some(missing_version()));
        assert_eq!(check.on_lookup(b"new", 100, None), None);
        for (key, found_ms) in [(b"stale", 5), (b"stale", 5), (b"still", 5), (b"fresh", 15)] {
            assert_eq!(check.on_lookup(key, 20, Some(found_ms)), None);
        }
        assert_eq!(check.on_change(b"stale", 90).count(), 2);
        assert_eq!(check.on_change(b"fresh", 90).count(), 0);
        assert_eq!(check.on_change(b"still", 101).count(), 0);
    }
}
