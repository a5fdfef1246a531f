//! Reads from real files: what `sendfile` sends, and when a check of the batches counts for the next reader.

use std::io::Read as _;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use klamm_protocol::record::{Batch, Batches};

use super::tests::{batch, idempotent, options};
use super::*;
use crate::sys::{MappedFile, Mode, RealFs};
use crate::{LogRead, ReadError, io_queue};

const BATCHES: i64 = 8;
const VALUE_BYTES: usize = 10_000;

/// A log without a tail.
struct OnDisk {
    dir: tempfile::TempDir,
    fs: Arc<dyn Fs>,
    log: Log,
    jobs: Vec<IoJob>,
}

impl OnDisk {
    fn new() -> OnDisk {
        let (dir, fs): (_, Arc<dyn Fs>) = (tempfile::tempdir().unwrap(), Arc::new(RealFs));
        let mut options = options(&LogConfig::default(), &TailCache::new(0));
        options.directory = dir.path().join("t-0");
        let log = Log::open(&fs, options).unwrap();
        let jobs = Vec::new();
        let mut disk = OnDisk { dir, fs, log, jobs };
        disk.fill(b'a');
        disk
    }

    fn fill(&mut self, byte: u8) {
        let batches = (self.log.log_end_offset()..BATCHES).map(|_| batch(&[byte; VALUE_BYTES], 1));
        self.append(batches.collect());
    }

    fn append(&mut self, batches: Vec<Batch>) {
        self.log.append(batches, 0, 1000, &mut self.jobs).unwrap();
        while !self.jobs.is_empty() {
            for done in io_queue::run(&self.fs, std::mem::take(&mut self.jobs)) {
                self.log.on_done(done, &mut self.jobs);
            }
        }
    }

    fn path(&self) -> PathBuf {
        self.dir.path().join("t-0/00000000000000000000.log")
    }

    fn read(&self) -> Result<Bytes, ReadError> {
        self.read_range(0..BATCHES)
    }

    fn read_range(&self, offsets: std::ops::Range<i64>) -> Result<Bytes, ReadError> {
        let LogRead::Job(job) = self.log.read(offsets.start, offsets.end, 1 << 20, true)? else {
            panic!("the tail has nothing")
        };
        Ok(job.for_sendfile().run()?.records.to_bytes())
    }

    /// Changes a byte of the last record, as a disk would: the file's time stays.
    fn flip(&self) -> std::fs::File {
        let file = std::fs::OpenOptions::new().write(true).open(self.path()).unwrap();
        let before = file.metadata().unwrap();
        file.write_all_at(b"x", before.len() - 10).unwrap();
        file.set_modified(before.modified().unwrap()).unwrap();
        file
    }
}

#[test]
fn records_that_wait_in_a_socket_outlive_a_truncation() {
    let mut disk = OnDisk::new();
    let (sender, mut receiver) = UnixStream::pair().unwrap();
    let records = disk.read().unwrap();
    let (expected, file) = (records.to_vec(), MappedFile::of(&records).unwrap());
    // All of it fits into the socket.
    assert_eq!(file.send(&records, sender.as_fd()).unwrap(), Some(records.len()));
    drop((records, sender));

    disk.log.truncate_to(1, &mut disk.jobs);
    disk.fill(b'b');
    let mut received = Vec::new();
    receiver.read_to_end(&mut received).unwrap();
    assert!(received == expected);
    let bodies = Batches::new(disk.read().unwrap()).map(|batch| batch.unwrap().body()[100]);
    assert_eq!(Vec::from_iter(bodies), b"abbbbbbb");
}

#[test]
fn only_mapped_bytes_of_an_open_file_are_sent_from_it() {
    let disk = OnDisk::new();
    let file = RealFs.open(&disk.path(), Mode::Read).unwrap();
    let bytes = file.map_for_sendfile(100, 50_000).unwrap();
    assert!(MappedFile::of(&Bytes::copy_from_slice(&bytes)).is_none());
    let (sender, mut receiver) = UnixStream::pair().unwrap();
    let (mapped, mut received) = (MappedFile::of(&bytes).unwrap(), [0; 30]);
    assert_eq!(
        mapped.send(&bytes.slice(9_960..9_990), sender.as_fd()).unwrap(),
        Some(30)
    );
    receiver.read_exact(&mut received).unwrap();
    assert_eq!(received, std::fs::read(disk.path()).unwrap()[10_060..10_090]);
    drop(file);
    assert_eq!(mapped.send(&bytes, sender.as_fd()).unwrap(), None);
}

#[test]
fn a_replicated_log_checks_a_range_once_unless_its_file_changes() {
    let mut disk = OnDisk::new();
    disk.log.set_replicated(true);
    let whole = disk.read().unwrap().len();
    let file = disk.flip();
    assert_eq!(
        disk.read().unwrap().len(),
        whole,
        "the second reader checks nothing"
    );
    let for_backup = disk.log.read_kept(0, BATCHES, 1 << 20).unwrap().run();
    assert!(matches!(for_backup, Err(ReadError::Damaged { .. })));
    file.set_modified(std::time::UNIX_EPOCH).unwrap();
    assert!(matches!(disk.read(), Err(ReadError::Damaged { .. })));
}

#[test]
fn batches_behind_a_checked_range_are_checked_wherever_a_read_begins() {
    let end = BATCHES + 2;
    for from in 0..end {
        let mut disk = OnDisk::new();
        // For the first of these records, the index names the last checked batch.
        disk.append(vec![idempotent(1, 0, 0, 2)]);
        disk.log.set_replicated(true);
        disk.read().unwrap();
        disk.flip();
        let read = disk.read_range(from..end);
        assert!(matches!(read, Err(ReadError::Damaged { .. })), "from {from}");
    }
}

#[test]
fn a_check_counts_only_while_the_pages_stay_in_the_page_cache() {
    let disk = OnDisk::new();
    let (file, range) = (RealFs.open(&disk.path(), Mode::Read).unwrap(), 100..70_000);
    assert_eq!(file.checked_end(range.clone()), 100);
    file.note_checked(0..60_000);
    assert_eq!(file.checked_end(range.clone()), 60_000);
    file.sync_data().unwrap();
    let other = std::fs::File::open(disk.path()).unwrap();
    rustix::fs::fadvise(&other, 0, None, rustix::fs::Advice::DontNeed).unwrap();
    // A file system in memory evicts nothing.
    let expected = if file.is_cached(100..60_000) { 60_000 } else { 100 };
    assert_eq!(file.checked_end(range.clone()), expected);
    let sent = file.map_for_sendfile(0, 70_000).unwrap();
    assert!(file.is_cached(0..sent.len() as u64));
    assert_eq!(file.checked_end(range), expected);
}
