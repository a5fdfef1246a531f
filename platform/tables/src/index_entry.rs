//! The items of a table's index. There are millions, so each is one number that sorts by its key first.
//!
//! ```text
//! bits        127 ... 32 | 31 ... 3 | 2        | 1, 0
//! RowId       id         | 0
//! IndexEntry  id         | position
//! KeyChange   id         | position | is a row | ExpectedRow
//! ```

/// The bytes of a row id.
pub(crate) const ID_BYTES: usize = 12;

/// Identifies the row of a key.
pub(crate) type RowId = u128;

const ID_MASK: u128 = !(u32::MAX as u128);

/// The id in the first bytes of a digest.
pub(crate) fn id_of(bytes: &[u8]) -> RowId {
    let mut whole = [0; 16];
    whole
        .iter_mut()
        .zip(bytes)
        .take(ID_BYTES)
        .for_each(|(to, from)| *to = *from);
    RowId::from_be_bytes(whole)
}

/// What a change says about the earlier row of its key. Deletes at one position are sorted in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExpectedRow {
    Present,
    Any,
    Absent,
}

/// The position of a key's row in a data file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct IndexEntry(u128);

impl IndexEntry {
    pub(crate) const BYTES: usize = size_of::<u128>();

    pub(crate) fn new(id: RowId, position: u32) -> IndexEntry {
        debug_assert_eq!(id & ID_MASK, id, "an id leaves room for a position");
        IndexEntry(id | u128::from(position))
    }

    pub(crate) fn from_bytes(bytes: [u8; IndexEntry::BYTES]) -> IndexEntry {
        IndexEntry(u128::from_ne_bytes(bytes))
    }

    /// Its form in a temporary file.
    pub(crate) fn to_bytes(self) -> [u8; IndexEntry::BYTES] {
        self.0.to_ne_bytes()
    }

    pub(crate) fn id(self) -> RowId {
        self.0 & ID_MASK
    }

    pub(crate) fn position(self) -> u32 {
        self.0 as u32
    }
}

/// A new row of a key in the open file, or the key's deletion. The changes of one key sort by time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KeyChange(u128);

impl KeyChange {
    const EXPECTED_MASK: u128 = 0b011;
    const IS_ROW: u128 = 0b100;
    const POSITION_SHIFT: u32 = 3;

    /// A row at this position.
    pub(crate) fn row(id: RowId, position: u32, expected: ExpectedRow) -> KeyChange {
        KeyChange(KeyChange::deletion(id, position, expected).0 | KeyChange::IS_ROW)
    }

    /// A deletion that comes before the row at this position.
    pub(crate) fn deletion(id: RowId, position: u32, expected: ExpectedRow) -> KeyChange {
        debug_assert_eq!(id & ID_MASK, id, "an id leaves room for a position");
        assert!(
            position.leading_zeros() >= KeyChange::POSITION_SHIFT,
            "a position that is cut off would delete another row"
        );
        KeyChange(id | u128::from(position << KeyChange::POSITION_SHIFT) | expected as u128)
    }

    pub(crate) fn id(self) -> RowId {
        self.0 & ID_MASK
    }

    /// `None` for a deletion.
    pub(crate) fn row_position(self) -> Option<u32> {
        (self.0 & KeyChange::IS_ROW != 0).then_some(self.0 as u32 >> KeyChange::POSITION_SHIFT)
    }

    /// Whether the change says exactly this about its key's earlier row. `Any` is no wildcard here.
    pub(crate) fn expects(self, expected: ExpectedRow) -> bool {
        self.0 & KeyChange::EXPECTED_MASK == expected as u128
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_sort_by_key_and_then_by_time() {
        let [one, other] = [1, 0xff].map(|byte| id_of(&[byte; 32]));
        let changes = [
            KeyChange::row(one, 4, ExpectedRow::Absent),
            KeyChange::deletion(one, 5, ExpectedRow::Any),
            KeyChange::row(one, 5, ExpectedRow::Present),
            KeyChange::row(other, 0, ExpectedRow::Any),
        ];
        assert!(changes.is_sorted());
        assert_eq!(changes.map(KeyChange::id), [one, one, one, other]);
        assert_eq!(
            changes.map(KeyChange::row_position),
            [Some(4), None, Some(5), Some(0)]
        );
        assert_eq!(
            changes.map(|change| change.expects(ExpectedRow::Any)),
            [false, true, false, true]
        );
    }
}
