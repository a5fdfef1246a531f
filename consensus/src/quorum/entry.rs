//! Conversion between Raft's entries and metadata records, and Raft's log lines.

use bytes::Bytes;
use prost::Message as _;
use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2, Entry, EntryType};

use super::{LogEntry, QuorumError};
use crate::record::{MetadataRecord, QuorumChanged, RaftEntry};

/// An entry as stored in the log. For a change of the quorum, that is the record inside it; a leader's first entry
/// has none.
pub(super) fn log_entry(entry: &Entry) -> LogEntry {
    let value = match entry.entry_type() {
        EntryType::EntryNormal if !entry.data.is_empty() => Bytes::copy_from_slice(&entry.data),
        EntryType::EntryNormal => MetadataRecord::from(RaftEntry::default()).encode(),
        EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => {
            let change = ConfChangeV2::decode(&*entry.data).expect("it was checked when it came in");
            change.context.into()
        }
    };
    LogEntry {
        index: entry.index,
        term: entry.term,
        value,
    }
}

pub(super) fn raft_entry(entry: LogEntry) -> Result<Entry, QuorumError> {
    let LogEntry { index, term, value } = entry;
    let record = MetadataRecord::decode(value.clone()).map_err(|e| QuorumError(e.to_string()))?;
    let (entry_type, data) = match record {
        MetadataRecord::RaftEntry(_) => (EntryType::EntryNormal, Vec::new()),
        MetadataRecord::QuorumChanged(change) => {
            (EntryType::EntryConfChangeV2, change_of(&change).encode_to_vec())
        }
        _ => (EntryType::EntryNormal, value.to_vec()),
    };
    Ok(Entry {
        entry_type: entry_type as i32,
        term,
        index,
        data,
        ..Entry::default()
    })
}

/// A change of the members, for Raft. One member at a time, so old and new majorities overlap.
pub(super) fn change_of(change: &QuorumChanged) -> ConfChangeV2 {
    let single = ConfChangeSingle {
        change_type: i32::from(change.change),
        node_id: change.voter.raft_id.cast_unsigned(),
    };
    ConfChangeV2 {
        changes: vec![single],
        context: MetadataRecord::from(change.clone()).encode().to_vec(),
        ..ConfChangeV2::default()
    }
}

/// Whether [`log_entry`] and Raft can handle an entry from another voter.
pub(super) fn is_sound(entry: &Entry) -> bool {
    match EntryType::try_from(entry.entry_type) {
        // A new leader's first entry is empty. Unreadable records must stay out of the log, or no later start
        // could get past them.
        Ok(EntryType::EntryNormal) => {
            entry.data.is_empty() || MetadataRecord::decode(Bytes::copy_from_slice(&entry.data)).is_ok()
        }
        Ok(EntryType::EntryConfChangeV2) => {
            let Ok(change) = ConfChangeV2::decode(&*entry.data) else {
                return false;
            };
            let record = MetadataRecord::decode(change.context.clone().into());
            matches!(record, Ok(MetadataRecord::QuorumChanged(record))
                if ConfChangeType::try_from(i32::from(record.change)).is_ok() && change_of(&record) == change)
        }
        _ => false,
    }
}

/// Sends Raft's log lines, which go through slog, to tracing.
pub(super) fn logger() -> slog::Logger {
    slog::Logger::root(slog::Fuse(ToTracing), slog::o!())
}

struct ToTracing;

impl slog::Drain for ToTracing {
    type Ok = ();
    type Err = slog::Never;

    fn log(&self, record: &slog::Record<'_>, _: &slog::OwnedKVList) -> Result<(), slog::Never> {
        let message = record.msg();
        match record.level() {
            slog::Level::Critical | slog::Level::Error => tracing::error!(target: "raft", "{message}"),
            slog::Level::Warning => tracing::warn!(target: "raft", "{message}"),
            // Raft's informative lines are useful only when debugging it.
            slog::Level::Info | slog::Level::Debug => tracing::debug!(target: "raft", "{message}"),
            slog::Level::Trace => tracing::trace!(target: "raft", "{message}"),
        }
        Ok(())
    }
}
