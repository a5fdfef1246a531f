//! Sets `source.snapshot`, which marks the first and last rows of the initial snapshot and of each table. Pure.

use klamm_connect_runtime::data::Record;

use super::envelope::set_snapshot;

/// Holds the newest row back until it is known whether another one follows. The remaining tables may be empty.
#[derive(Default)]
pub(crate) struct SnapshotMarker {
    held: Option<(Record, &'static str)>,
    /// Whether the current table has had a row.
    has_rows: bool,
    /// Whether the first table has ended.
    is_past_first_table: bool,
}

impl SnapshotMarker {
    /// Holds a row back, and returns the previous row with its marker set.
    pub(crate) fn row(&mut self, record: Record) -> Option<Record> {
        let marker = match (self.has_rows, self.is_past_first_table) {
            (true, _) => "true",
            (false, true) => "first_in_data_collection",
            (false, false) => "first",
        };
        self.has_rows = true;
        self.held.replace((record, marker)).map(marked)
    }

    pub(crate) fn end_table(&mut self) {
        if let Some((_, marker)) = &mut self.held
            && *marker != "first"
        {
            *marker = "last_in_data_collection";
        }
        (self.has_rows, self.is_past_first_table) = (false, true);
    }

    pub(crate) fn holds_row(&self) -> bool {
        self.held.is_some()
    }

    /// Returns the held row of a snapshot that is interrupted.
    pub(crate) fn release(&mut self) -> Option<Record> {
        self.held.take().map(marked)
    }

    /// Returns the held row, marked as the last one of the snapshot.
    pub(crate) fn end(&mut self) -> Option<Record> {
        self.held.take().map(|(record, _)| marked((record, "last")))
    }
}

fn marked((mut record, marker): (Record, &'static str)) -> Record {
    set_snapshot(&mut record, marker);
    record
}
