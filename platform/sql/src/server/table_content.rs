//! [`TableContent`]: what a [local copy of a table](super::materialized) stores for each record.
//!
//! Pull queries need the rows. DELETE needs to know which records have a key, since compaction compares bytes within one partition.

use aws_lc_rs::digest::{SHA256, digest};

use crate::catalog::DataSource;
use crate::engine::{InputRecord, RowEvent};
use crate::lookup::stored_key;
use crate::value::{Row, Value, encode_row};

/// What a copy stores.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TableContent {
    /// The latest row of each key and window.
    Rows,
    /// A [`KeyLocation`] for each partition and each encoding in which a key has a record that no tombstone follows.
    Locations,
}

/// The latest record with certain key bytes in one partition.
pub(crate) struct KeyLocation {
    pub partition: i32,
    pub offset: i64,
    pub timestamp_ms: i64,
    pub key: Vec<u8>,
}

impl KeyLocation {
    fn encode(record: &InputRecord) -> Vec<u8> {
        encode_row(&[
            Value::Integer(record.partition),
            Value::BigInt(record.offset),
            Value::BigInt(record.timestamp),
            Value::Bytes(record.key.as_deref().unwrap_or_default().into()),
        ])
    }

    pub(crate) fn from_row(row: &[Value]) -> Option<KeyLocation> {
        let [
            Value::Integer(partition),
            Value::BigInt(offset),
            Value::BigInt(timestamp_ms),
            Value::Bytes(key),
        ] = row
        else {
            return None;
        };
        Some(KeyLocation {
            partition: *partition,
            offset: *offset,
            timestamp_ms: *timestamp_ms,
            key: key.to_vec(),
        })
    }
}

impl TableContent {
    /// `None` if the key does not have the types of its columns.
    pub(crate) fn key(self, source: &DataSource, event: &RowEvent, record: &InputRecord) -> Option<Vec<u8>> {
        let key = event.key.as_ref()?;
        Some(match self {
            TableContent::Rows => stored_key(key, &source.key, event.window)?,
            TableContent::Locations => {
                let hash = digest(&SHA256, record.key.as_ref()?);
                [
                    &stored_key(key, &source.key, None)?[..],
                    &record.partition.to_be_bytes(),
                    hash.as_ref(),
                ]
                .concat()
            }
        })
    }

    /// `None` for a deletion.
    pub(crate) fn value(self, event: &RowEvent, record: &InputRecord) -> Option<Vec<u8>> {
        let row = event.row.as_deref()?;
        Some(match self {
            TableContent::Rows => encode_row(row),
            TableContent::Locations => KeyLocation::encode(record),
        })
    }

    /// The partition and offset of the record that a stored value stands for.
    pub(crate) fn position(self, source: &DataSource, stored: &Row) -> Option<(i32, i64)> {
        match self {
            TableContent::Rows => Some(source.partition_and_offset(stored)),
            TableContent::Locations => {
                KeyLocation::from_row(stored).map(|location| (location.partition, location.offset))
            }
        }
    }
}
