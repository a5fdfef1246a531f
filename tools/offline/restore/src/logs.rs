//! Writes one log, or the part of it that an earlier attempt has not written.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use klamm_protocol::record::Batch;
use klamm_storage::log_dir::LogDir;
use klamm_storage::sys::{self, Fs};
use klamm_storage::{IoJob, Log, LogConfig, OpenFiles, OpenOptions, TailCache, io_queue};

use crate::backup::{Backup, setting};
use crate::cluster::NewLog;
use crate::error::RestoreError;

/// The memory and the open files of one log that is being written.
const TAIL_BYTES: usize = 64 << 10;
const OPEN_FILES: usize = 8;

/// In the directory of a log that a later attempt has to write from its start. Its lost object may be back by then.
const REDO_FILE: &str = "klamm-restore.redo";

/// How far a download is, in bytes of batches. Another thread may watch it.
#[derive(Debug, Default)]
pub struct Progress {
    /// The bytes that are written.
    pub done: AtomicU64,
    /// The approximate total of bytes to write; 0 while that is not known.
    pub all: AtomicU64,
}

/// A log on the disk.
pub(crate) struct RestoredLog<'a> {
    pub log: &'a NewLog<'a>,
    pub directory: PathBuf,
    pub start: i64,
    pub end: i64,
    pub bytes: u64,
    is_marked: bool,
}

impl RestoredLog<'_> {
    /// Removes the redo file. Call it when no later attempt is needed.
    pub(crate) fn unmark(&self, fs: &dyn Fs) -> Result<(), RestoreError> {
        match self.is_marked {
            true => fs.remove(&self.directory.join(REDO_FILE)),
            false => Ok(()),
        }
        .map_err(RestoreError::io(&self.directory))
    }
}

pub(crate) fn write_log<'a>(
    fs: &Arc<dyn Fs>,
    backup: &Backup,
    new: &'a NewLog<'a>,
    dir: &LogDir,
    progress: &Progress,
) -> Result<RestoredLog<'a>, RestoreError> {
    if new.inherits {
        backup.check_tier(new.topic, new.backup)?;
    }
    let start = match new.inherits {
        true => new.backup.pointer().end,
        false => new.backup.start,
    };
    let directory = dir.log_path(&new.topic.name, new.backup.partition);
    let now_ms = backup.name.cut_ms;
    let open = |log_start_offset| Log::open(fs, options(new, &directory, log_start_offset, now_ms));
    let exists = |path: &Path| fs.exists(path).map_err(RestoreError::io(path));
    let mut earlier = None;
    if exists(&directory)? {
        // Opening checks every batch, and cuts off what was written in part.
        if !exists(&directory.join(REDO_FILE))? {
            earlier = open(0).ok().filter(|log| log.size_bytes() > 0);
        }
        if earlier.is_none() {
            let removed = dir.remove_log(&new.topic.name, new.backup.key());
            removed.map_err(RestoreError::io(&directory))?;
        }
    }
    let from = earlier.as_ref().map_or(start, Log::log_end_offset);
    let mut records = backup.records_of(new.topic, new.backup, from);
    if let Some(log) = &earlier {
        records.follow(log);
        progress.done.fetch_add(log.size_bytes(), Ordering::Relaxed);
    }
    let mut batches = Vec::new();
    while batches.is_empty()
        && let Some(read) = records.read()?
    {
        batches = read;
    }
    // The log may start in the middle of its first batch.
    let first = batches.first().map_or(start, |first| first.header().base_offset);
    let opened = earlier.map_or_else(|| open(start.min(first)), Ok);
    let mut log = opened.map_err(|error| RestoreError::at(&directory, error))?;
    let (mut jobs, mut next, mut is_marked) = (Vec::new(), Some(batches), false);
    while let Some(batches) = next {
        if !is_marked && !records.is_resumable() {
            let marked = sys::replace(&**fs, &directory.join(REDO_FILE), Bytes::new());
            marked.map_err(RestoreError::io(&directory))?;
            is_marked = true;
        }
        let bytes: usize = batches.iter().map(Batch::size).sum();
        let appended = log.append_replicated(batches, true, now_ms, &mut jobs);
        appended.map_err(|error| RestoreError::Unusable(format!("{}: {error}", directory.display())))?;
        run(fs, &mut log, &mut jobs, &directory)?;
        progress.done.fetch_add(bytes as u64, Ordering::Relaxed);
        next = records.read()?;
    }
    log.close_unsynced(&mut jobs);
    run(fs, &mut log, &mut jobs, &directory)?;
    Ok(RestoredLog {
        log: new,
        start,
        end: log.log_end_offset(),
        bytes: log.size_bytes(),
        directory,
        is_marked,
    })
}

fn options(new: &NewLog<'_>, directory: &Path, log_start_offset: i64, now_ms: i64) -> OpenOptions {
    let segment_bytes = setting(new.topic, "segment.bytes").and_then(|bytes| bytes.parse().ok());
    OpenOptions {
        key: new.backup.key(),
        directory: directory.to_owned(),
        config: LogConfig {
            segment_bytes: segment_bytes.unwrap_or(LogConfig::default().segment_bytes),
            ..LogConfig::default()
        },
        tail: TailCache::new(TAIL_BYTES),
        open_files: Arc::new(OpenFiles::new(OPEN_FILES)),
        recovery_point: 0,
        log_start_offset,
        compacted_to: 0,
        clean: false,
        now_ms,
    }
}

/// Runs jobs, and those that follow from their results.
fn run(fs: &Arc<dyn Fs>, log: &mut Log, jobs: &mut Vec<IoJob>, directory: &Path) -> Result<(), RestoreError> {
    while !jobs.is_empty() {
        for done in io_queue::run(fs, std::mem::take(jobs)) {
            if let Some(error) = done.error() {
                return Err(RestoreError::at(directory, error));
            }
            log.on_done(done, jobs);
        }
    }
    Ok(())
}
