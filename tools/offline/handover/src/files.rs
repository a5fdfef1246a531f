//! Kafka's metadata log on the disk: reads the newest snapshot and the records after it, and writes a new snapshot.
//!
//! ```text
//! __cluster_metadata-0/
//!   00000000000000004711-0000000003.checkpoint    a snapshot of everything below offset 4711; the last epoch is 3
//!   00000000000000000000.log ...                  record batches
//! ```
//! A snapshot begins and ends with a control record of its own type (KIP-630).

use std::io;
use std::path::Path;

use bytes::{BufMut, Bytes, BytesMut};
use klamm_protocol::record::{Batch, BatchBuilder, Batches, Compression, INFLATE_LIMIT_BYTES, Record};
use klamm_protocol::stored::control::{
    KRaftVersionRecord, LeaderChangeMessage, SnapshotFooterRecord, SnapshotHeaderRecord, VotersRecord,
};
use klamm_protocol::{Decoder, Encoder, Message};
use klamm_storage::sys::{self, Fs, Mode};

use crate::kraft::{KraftMetadata, KraftRecord};

/// Types of control records (Kafka: `ControlRecordType`).
const LEADER_CHANGE: i16 = 2;
const SNAPSHOT_HEADER: i16 = 3;
const SNAPSHOT_FOOTER: i16 = 4;
const KRAFT_VERSION: i16 = 5;
const VOTERS: i16 = 6;

/// The approximate size of a snapshot's batches.
const BATCH_BYTES: usize = 1024 * 1024;

/// Why Kafka's metadata cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// An I/O error.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// A file with invalid content.
    #[error("{file}: {reason}")]
    Damaged {
        /// The file's name.
        file: String,
        /// The error.
        reason: String,
    },
}

/// Reads the metadata in the directory of a log.
///
/// # Errors
/// [`ReadError`].
pub(crate) fn read(fs: &dyn Fs, directory: &Path) -> Result<KraftMetadata, ReadError> {
    let mut kraft = KraftMetadata::default();
    let names: Vec<String> = fs
        .list_dir(directory)?
        .into_iter()
        .map(|entry| entry.name)
        .collect();
    let snapshots = names.iter().filter_map(|name| Some((snapshot_id(name)?, name)));
    if let Some(((epoch, end_offset), name)) = snapshots.max() {
        let mut is_whole = false;
        for_each_batch(fs, &directory.join(name), |batch| {
            for record in records_of(batch)? {
                is_whole |= apply(&mut kraft, batch, &record)?;
            }
            Ok(())
        })?;
        if !is_whole {
            let reason = "it has no end".to_owned();
            return Err(ReadError::Damaged {
                file: name.clone(),
                reason,
            });
        }
        (kraft.epoch, kraft.end_offset) = (epoch, end_offset);
    }
    // The names sort by offset, since all have the same length.
    for name in names.iter().filter(|name| name.ends_with(".log")) {
        for_each_batch(fs, &directory.join(name), |batch| {
            let header = batch.header();
            // A batch that ends before the snapshot is included in it.
            if header.last_offset() < kraft.end_offset || header.leader_epoch < kraft.epoch {
                return Ok(());
            }
            if header.base_offset != kraft.end_offset {
                return Err(format!("offset {} is missing", kraft.end_offset));
            }
            for record in records_of(batch)? {
                apply(&mut kraft, batch, &record)?;
            }
            (kraft.epoch, kraft.end_offset) = (header.leader_epoch, header.last_offset() + 1);
            Ok(())
        })?;
    }
    Ok(kraft)
}

/// The epoch and the end offset in a snapshot's name.
fn snapshot_id(name: &str) -> Option<(i32, i64)> {
    let (offset, epoch) = name.strip_suffix(".checkpoint")?.split_once('-')?;
    Some((epoch.parse().ok()?, offset.parse().ok()?))
}

/// Calls a function for each batch of a file that was closed cleanly.
pub(crate) fn for_each_batch(
    fs: &dyn Fs,
    path: &Path,
    mut take: impl FnMut(&Batch) -> Result<(), String>,
) -> Result<(), ReadError> {
    let file = fs.open(path, Mode::Read)?;
    let len = usize::try_from(file.len()?).unwrap_or(usize::MAX);
    let content = if len == 0 { Bytes::new() } else { file.map(0, len)? };
    let mut at = 0;
    for batch in Batches::new(content) {
        let taken = batch.map_err(|error| error.to_string()).and_then(|batch| {
            take(&batch)?;
            at += batch.size();
            Ok(())
        });
        taken.map_err(|reason| ReadError::Damaged {
            file: path.display().to_string(),
            reason: format!("the batch at position {at}: {reason}"),
        })?;
    }
    Ok(())
}

/// The records of a batch.
pub(crate) fn records_of(batch: &Batch) -> Result<Vec<Record>, String> {
    let records = batch
        .records(INFLATE_LIMIT_BYTES)
        .map_err(|error| error.to_string())?;
    records
        .collect::<Result<_, _>>()
        .map_err(|error| error.to_string())
}

/// Applies a record; returns whether it is the last one of a snapshot.
fn apply(kraft: &mut KraftMetadata, batch: &Batch, record: &Record) -> Result<bool, String> {
    let value = record.value.clone().unwrap_or_default();
    if !batch.header().is_control() {
        let record = KraftRecord::decode(value).map_err(|error| error.to_string())?;
        return kraft
            .apply(record)
            .map(|()| false)
            .map_err(|error| error.to_string());
    }
    let mut key = Decoder::new(record.key.clone().unwrap_or_default());
    let kind = key
        .i16()
        .and_then(|_| key.i16())
        .map_err(|error| error.to_string())?;
    match kind {
        LEADER_CHANGE => {
            let change: LeaderChangeMessage = control(value)?;
            kraft.voter_ids = change.voters.iter().map(|voter| voter.voter_id).collect();
        }
        KRAFT_VERSION => kraft.kraft_version = control::<KRaftVersionRecord>(value)?.kraft_version,
        VOTERS => {
            let voters: VotersRecord = control(value)?;
            kraft.voter_ids = voters.voters.iter().map(|voter| voter.voter_id).collect();
            kraft.voters = Some(voters);
        }
        _ => {}
    }
    Ok(kind == SNAPSHOT_FOOTER)
}

/// The value of a control record, which begins with its own version.
fn control<M: Message>(value: Bytes) -> Result<M, String> {
    let version = Decoder::new(value.clone())
        .i16()
        .map_err(|error| error.to_string())?;
    M::decode(&mut Decoder::new(value), version).map_err(|error| error.to_string())
}

/// Writes a snapshot beside Kafka's log, and syncs it. `before` gives the quorum; `epoch` and `end_offset` are the
/// snapshot's, and have to be higher than those of the log.
///
/// # Errors
/// I/O errors; there is no new snapshot then.
pub(crate) fn write_snapshot(
    fs: &dyn Fs,
    directory: &Path,
    before: &KraftMetadata,
    (end_offset, epoch): (i64, i32),
    now_ms: i64,
    records: impl Iterator<Item = Bytes>,
) -> io::Result<()> {
    let mut snapshot = Snapshot {
        out: BytesMut::new(),
        offset: 0,
        epoch,
        now_ms,
    };
    let header = SnapshotHeaderRecord {
        version: 0,
        last_contained_log_timestamp: now_ms,
    };
    let mut first = vec![(SNAPSHOT_HEADER, body(&header))];
    if before.kraft_version > 0
        && let Some(voters) = &before.voters
    {
        let version = KRaftVersionRecord {
            version: 0,
            kraft_version: before.kraft_version,
        };
        first.push((KRAFT_VERSION, body(&version)));
        first.push((VOTERS, body(voters)));
    }
    snapshot.control(&first);
    let mut batch = snapshot.begin();
    for value in records {
        if !batch.is_empty() && batch.size() + value.len() > BATCH_BYTES {
            snapshot.end(batch);
            batch = snapshot.begin();
        }
        batch.append(now_ms, None, Some(&value));
    }
    if !batch.is_empty() {
        snapshot.end(batch);
    }
    snapshot.control(&[(SNAPSHOT_FOOTER, body(&SnapshotFooterRecord { version: 0 }))]);
    let name = format!("{end_offset:020}-{epoch:010}.checkpoint");
    sys::replace(fs, &directory.join(name), snapshot.out.freeze())
}

fn body<M: Message>(message: &M) -> Bytes {
    let mut out = Encoder::new();
    message
        .encode(&mut out, 0)
        .expect("version 0 has all of its fields");
    out.finish_contiguous()
}

struct Snapshot {
    out: BytesMut,
    offset: i64,
    epoch: i32,
    now_ms: i64,
}

impl Snapshot {
    fn begin(&self) -> BatchBuilder {
        let mut batch = BatchBuilder::new(Compression::None);
        batch.at(self.offset, self.epoch);
        batch
    }

    fn end(&mut self, batch: BatchBuilder) {
        let batch = batch.finish();
        self.offset = batch.header().last_offset() + 1;
        self.out.put(batch.to_bytes());
    }

    fn control(&mut self, records: &[(i16, Bytes)]) {
        let mut batch = self.begin();
        batch.control();
        for (kind, value) in records {
            let mut key = [0; 4];
            key[2..].copy_from_slice(&kind.to_be_bytes());
            batch.append(self.now_ms, Some(&key), Some(value));
        }
        self.end(batch);
    }
}
