//! [`Catalog`]: the definitions of all streams, tables and custom types.

use std::collections::{BTreeMap, BTreeSet};

use crate::format::{Column, Format};
use crate::language::SourceKind;
use crate::types::Type;
use crate::value::Value;

/// The topic of the stream `KSQL_PROCESSING_LOG`.
pub(crate) const PROCESSING_LOG_TOPIC: &str = "default_ksql_processing_log";

/// The kind of window in a windowed key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WindowKind {
    Tumbling { size_ms: i64 },
    Hopping { size_ms: i64 },
    Session,
}

impl WindowKind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            WindowKind::Tumbling { .. } => "TUMBLING",
            WindowKind::Hopping { .. } => "HOPPING",
            WindowKind::Session => "SESSION",
        }
    }

    /// How many bytes the window takes at the end of a record's key: 8 for its start, and for a session 8
    /// more for its end.
    pub(crate) fn key_bytes(self) -> usize {
        if self == WindowKind::Session { 16 } else { 8 }
    }

    /// `None` for sessions, whose lengths differ.
    pub(crate) fn size_ms(self) -> Option<i64> {
        match self {
            WindowKind::Tumbling { size_ms } | WindowKind::Hopping { size_ms } => Some(size_ms),
            WindowKind::Session => None,
        }
    }
}

/// A column with headers of the record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HeaderColumn {
    pub name: String,
    /// A header's key; `None` for all headers.
    pub key: Option<String>,
}

impl HeaderColumn {
    pub(crate) fn ty(&self) -> Type {
        if self.key.is_some() {
            return Type::Bytes;
        }
        Type::array(Type::structure([
            ("KEY".to_owned(), Type::String),
            ("VALUE".to_owned(), Type::Bytes),
        ]))
    }
}

/// A column with the record's time, used instead of the record's own timestamp.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TimestampColumn {
    pub name: String,
    pub pattern: Option<String>,
}

/// A stream or table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DataSource {
    pub name: String,
    pub kind: SourceKind,
    pub topic: String,
    pub key: Vec<Column>,
    pub value: Vec<Column>,
    pub headers: Vec<HeaderColumn>,
    pub key_format: Format,
    pub value_format: Format,
    pub window: Option<WindowKind>,
    /// The RETENTION of its windows, if the query that created it names one.
    pub windows_ms: Option<i64>,
    pub timestamp: Option<TimestampColumn>,
    /// Whether statements may only read it.
    pub read_only: bool,
    /// The statement that created it.
    pub statement: String,
    /// The query that writes to it, if one created it.
    pub query: Option<String>,
}

impl DataSource {
    /// Whether it is a table whose rows outlast their records. The rows of windows expire with them.
    pub(crate) fn keeps_rows(&self) -> bool {
        self.kind == SourceKind::Table && self.window.is_none()
    }

    /// How many pseudo columns follow the declared ones in an input row.
    pub(crate) fn pseudo_columns(&self) -> usize {
        if self.window.is_some() { 5 } else { 3 }
    }

    /// Returns the partition and offset of an input row. In such a row, ROWTIME, ROWPARTITION and ROWOFFSET follow the
    /// declared columns.
    pub(crate) fn partition_and_offset(&self, row: &[Value]) -> (i32, i64) {
        match row.get(self.key.len() + self.value.len() + self.headers.len()..) {
            Some([_, Value::Integer(partition), Value::BigInt(offset), ..]) => (*partition, *offset),
            _ => (0, 0),
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Catalog {
    pub sources: BTreeMap<String, DataSource>,
    pub types: BTreeMap<String, Type>,
    /// The queries that read each stream or table.
    pub readers: BTreeMap<String, BTreeSet<String>>,
    /// The queries that write to each stream or table.
    pub writers: BTreeMap<String, BTreeSet<String>>,
}

impl Catalog {
    pub(crate) fn get(&self, name: &str) -> Option<&DataSource> {
        self.sources.get(name)
    }

    /// Returns a "did you mean" text if a source has this name in another letter case.
    pub(crate) fn hint(&self, name: &str) -> String {
        let meant = self.sources.keys().find(|known| known.eq_ignore_ascii_case(name));
        match meant {
            None => String::new(),
            Some(known) if known.contains(|c: char| c.is_lowercase()) => format!(
                "\nDid you mean \"{known}\"? Hint: wrap the source name in double quotes to make it case-sensitive."
            ),
            Some(known) => {
                format!("\nDid you mean {known}? Hint: try removing double quotes from the source name.")
            }
        }
    }
}
