//! The operating system's files. All `unsafe` of this crate is in this module and in `os`, and so are all system calls but those of
//! `mount_identity`.

mod checked;
mod mapping;

use std::io;
use std::io::ErrorKind;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Instant, UNIX_EPOCH};

use bytes::{Bytes, BytesMut};
use rustix::fs::{FlockOperation, Mode as Permissions, OFlags};
use rustix::io::Errno;
use smallvec::SmallVec;

use self::checked::{CheckedRanges, FileStamp};
pub(crate) use self::mapping::COPY_MAX;
pub use self::mapping::MappedFile;
use self::mapping::Mappings;
use super::{DirEntry, File, FileLock, Fs, Mode, MountIdentity, Space, mount_identity, os, sync_error};

/// The setgid bit in the mode of a directory.
const SETGID: u32 = 0o2000;

/// Linux takes at most this many parts in one `pwritev`.
const PARTS_MAX: usize = 1024;
/// With `O_DIRECT`, buffer, position and length of a read are multiples of the disk's block size, and so of this.
const DIRECT_ALIGN: usize = 4096;

/// The file system of the machine.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealFs;

impl Fs for RealFs {
    fn open(&self, path: &Path, mode: Mode) -> io::Result<Arc<dyn File>> {
        let flags = match mode {
            Mode::Read => OFlags::RDONLY,
            Mode::Write => OFlags::RDWR,
            Mode::Create => OFlags::RDWR | OFlags::CREATE,
            Mode::Truncate => OFlags::RDWR | OFlags::CREATE | OFlags::TRUNC,
        };
        let fd = rustix::fs::open(path, flags | OFlags::CLOEXEC, Permissions::from_raw_mode(0o644))?;
        Ok(Arc::new(RealFile {
            fd: Arc::new(fd),
            is_direct: false,
            mappings: Mutex::default(),
            checked: Mutex::default(),
        }))
    }

    fn open_uncached(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let flags = OFlags::RDONLY | os::UNCACHED | OFlags::CLOEXEC;
        match rustix::fs::open(path, flags, Permissions::empty()) {
            Err(Errno::INVAL) => self.open(path, Mode::Read),
            fd => Ok(Arc::new(RealFile {
                fd: Arc::new(fd?),
                is_direct: true,
                mappings: Mutex::default(),
                checked: Mutex::default(),
            })),
        }
    }

    fn list_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        let mut entries = Vec::new();
        for entry in read_dir(path)? {
            let entry = entry?;
            let Ok(name) = entry.file_name().into_string() else {
                continue;
            };
            let metadata = match entry.metadata() {
                Ok(link) if link.is_symlink() => std::fs::metadata(entry.path()).unwrap_or(link),
                Ok(metadata) => metadata,
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                Err(error) => return Err(error),
            };
            let modified = metadata
                .modified()?
                .duration_since(UNIX_EPOCH)
                .unwrap_or_default();
            entries.push(DirEntry {
                name,
                is_dir: metadata.is_dir(),
                is_file: metadata.is_file(),
                len: if metadata.is_dir() { 0 } else { metadata.len() },
                modified_ms: i64::try_from(modified.as_millis()).unwrap_or(i64::MAX),
            });
        }
        entries.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(entries)
    }

    fn list_names(&self, path: &Path) -> io::Result<Vec<(String, bool)>> {
        let mut names = Vec::new();
        for entry in read_dir(path)? {
            let entry = entry?;
            if let Ok(name) = entry.file_name().into_string() {
                let kind = entry.file_type()?;
                let is_linked_dir = || std::fs::metadata(entry.path()).map_or(true, |target| target.is_dir());
                names.push((name, kind.is_dir() || (kind.is_symlink() && is_linked_dir())));
            }
        }
        names.sort();
        Ok(names)
    }

    fn whereabouts(&self, path: &Path) -> Option<MountIdentity> {
        mount_identity::of(path)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        // An operator shares a directory with a group by its setgid bit, as Kubernetes' `fsGroup` does.
        let parent = path.ancestors().find_map(|above| std::fs::metadata(above).ok());
        let is_shared = parent.is_some_and(|parent| parent.mode() & SETGID != 0);
        let mode = if is_shared { 0o770 } else { 0o700 };
        std::fs::DirBuilder::new().recursive(true).mode(mode).create(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        std::fs::remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        std::fs::remove_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        // The parent of a relative path of one part, such as `log.dirs=data`, is empty.
        let path = if path.as_os_str().is_empty() {
            Path::new(".")
        } else {
            path
        };
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let directory = rustix::fs::open(path, flags, Permissions::empty())?;
        os::sync_dir(directory).map_err(|error| sync_error(&error))
    }

    fn sync_all(&self, path: &Path) -> io::Result<()> {
        os::sync_file_system(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        path.try_exists()
    }

    fn is_link(&self, path: &Path) -> bool {
        path.is_symlink()
    }

    fn real_path(&self, path: &Path) -> Option<PathBuf> {
        path.canonicalize().ok()
    }

    fn mount_point(&self, path: &Path) -> Option<PathBuf> {
        mount_identity::mount_point(path)
    }

    fn device(&self, path: &Path) -> Option<u64> {
        std::fs::metadata(path).ok().as_ref().map(MetadataExt::dev)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::hard_link(from.canonicalize()?, to)
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        let stat = rustix::fs::statvfs(path)?;
        Ok(Space {
            total: stat.f_blocks.saturating_mul(stat.f_frsize),
            usable: stat.f_bavail.saturating_mul(stat.f_frsize),
        })
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::CLOEXEC;
        let fd = rustix::fs::open(path, flags, Permissions::from_raw_mode(0o644))?;
        rustix::fs::flock(&fd, FlockOperation::NonBlockingLockExclusive)?;
        Ok(Box::new(RealLock { _fd: fd }))
    }
}

fn read_dir(path: &Path) -> io::Result<std::fs::ReadDir> {
    std::fs::read_dir(path).map_err(|error| match error.kind() {
        ErrorKind::NotFound if path.is_symlink() => {
            io::Error::new(ErrorKind::NotADirectory, "the target of the link is missing")
        }
        _ => error,
    })
}

/// The lock is released with the descriptor.
struct RealLock {
    _fd: OwnedFd,
}

impl FileLock for RealLock {}

struct RealFile {
    fd: Arc<OwnedFd>,
    /// Opened with `O_DIRECT`.
    is_direct: bool,
    /// Also locked while the file is truncated, so that nothing is lent meanwhile.
    mappings: Mutex<Mappings>,
    checked: Mutex<CheckedRanges>,
}

impl RealFile {
    fn mappings(&self) -> MutexGuard<'_, Mappings> {
        // The guarded values are replaced whole, so they are valid after any panic.
        self.mappings.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads the aligned blocks around the wanted bytes.
    fn read_direct(&self, position: u64, into: &mut [u8]) -> Result<usize, Errno> {
        let before = usize::try_from(position % DIRECT_ALIGN as u64).expect("it is below the alignment");
        let len = (before + into.len()).next_multiple_of(DIRECT_ALIGN);
        let mut buffer = vec![0; len + DIRECT_ALIGN];
        let start = buffer.as_ptr().addr().wrapping_neg() % DIRECT_ALIGN;
        let blocks = &mut buffer[start..start + len];
        let read = rustix::io::pread(&self.fd, &mut *blocks, position - before as u64)?;
        let count = read.saturating_sub(before).min(into.len());
        into[..count].copy_from_slice(&blocks[before..before + count]);
        Ok(count)
    }

    fn pread(&self, position: u64, into: &mut [u8]) -> Result<usize, Errno> {
        if self.is_direct {
            match self.read_direct(position, into) {
                // This file system needs another alignment.
                Err(Errno::INVAL) => rustix::fs::fcntl_setfl(&self.fd, OFlags::empty())?,
                read => return read,
            }
        }
        rustix::io::pread(&self.fd, into, position)
    }

    fn checked(&self) -> MutexGuard<'_, CheckedRanges> {
        self.checked.lock().unwrap_or_else(PoisonError::into_inner)
    }

    #[allow(
        clippy::disallowed_methods,
        reason = "the page cache is the operating system's, and so is its clock"
    )]
    fn stamp(&self) -> io::Result<FileStamp> {
        let stat = rustix::fs::fstat(&self.fd)?;
        Ok(FileStamp {
            len: stat.st_size,
            modified_ns: i128::from(stat.st_mtime) * 1_000_000_000 + i128::from(stat.st_mtime_nsec),
            now: Instant::now(),
        })
    }

    /// A slice of the mapping, or a copy. With `is_sent`, pages that the page cache has are not mapped in.
    fn lend(&self, position: u64, len: usize, is_sent: bool) -> io::Result<Bytes> {
        mapping::release_returned();
        if len <= COPY_MAX {
            return self.copy(position, len);
        }
        let end = position + len as u64;
        let mut mappings = self.mappings();
        if end > self.len()? {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        let lent = mappings
            .reaching(&self.fd, end)
            .and_then(|mapping| mapping.lend(position, len));
        drop(mappings);
        match lent {
            Ok(lent) if (is_sent && lent.is_cached()) || lent.populate().is_ok() => {
                Ok(Bytes::from_owner(lent))
            }
            // The process has too many mappings, memory is short, or the disk has failed: the copy will show which.
            _ => self.copy(position, len),
        }
    }

    fn copy(&self, position: u64, len: usize) -> io::Result<Bytes> {
        let mut bytes = BytesMut::zeroed(len);
        super::read_exact_at(self, position, &mut bytes)?;
        Ok(bytes.freeze())
    }
}

impl File for RealFile {
    fn len(&self) -> io::Result<u64> {
        let stat = rustix::fs::fstat(&self.fd)?;
        u64::try_from(stat.st_size).map_err(|_| ErrorKind::InvalidData.into())
    }

    fn read_at(&self, position: u64, into: &mut [u8]) -> io::Result<usize> {
        let mut done = 0;
        while done < into.len() {
            match self.pread(position + done as u64, &mut into[done..]) {
                Ok(0) => break,
                Ok(read) => done += read,
                Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(done)
    }

    fn write_at(&self, mut position: u64, parts: &[Bytes]) -> io::Result<()> {
        let (mut part, mut offset) = (0, 0);
        loop {
            while part < parts.len() && offset == parts[part].len() {
                (part, offset) = (part + 1, 0);
            }
            if part == parts.len() {
                return Ok(());
            }
            let last = parts.len().min(part + PARTS_MAX);
            let mut slices = SmallVec::<_, 8>::with_capacity(last - part);
            slices.push(io::IoSlice::new(&parts[part][offset..]));
            slices.extend(parts[part + 1..last].iter().map(|bytes| io::IoSlice::new(bytes)));
            let mut written = match rustix::io::pwritev(&self.fd, &slices, position) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(written) => written,
                Err(Errno::INTR) => continue,
                Err(error) => return Err(error.into()),
            };
            position += written as u64;
            while written > 0 {
                let step = written.min(parts[part].len() - offset);
                written -= step;
                offset += step;
                if offset == parts[part].len() {
                    (part, offset) = (part + 1, 0);
                }
            }
        }
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut mappings = self.mappings();
        if mappings.lent_end() > len {
            return Err(ErrorKind::ResourceBusy.into());
        }
        if len < self.len()? {
            mappings.retire_mapping();
            *self.checked() = CheckedRanges::default();
        }
        Ok(rustix::fs::ftruncate(&self.fd, len)?)
    }

    fn sync_data(&self) -> io::Result<()> {
        os::sync_data(&self.fd).map_err(|error| sync_error(&error))
    }

    fn start_sync(&self) {
        os::start_sync(&self.fd);
    }

    fn reserve(&self, position: u64, len: u64) -> io::Result<()> {
        if len == 0 {
            return Ok(());
        }
        os::reserve(&self.fd, position, len)
    }

    fn map(&self, position: u64, len: usize) -> io::Result<Bytes> {
        self.lend(position, len, false)
    }

    fn map_for_sendfile(&self, position: u64, len: usize) -> io::Result<Bytes> {
        self.lend(position, len, true)
    }

    fn is_cached(&self, range: Range<u64>) -> bool {
        let mapping = self.mappings().reaching(&self.fd, range.end);
        mapping.is_ok_and(|mapping| mapping.is_cached(range))
    }

    fn note_checked(&self, range: Range<u64>) {
        if let Ok(stamp) = self.stamp() {
            self.checked().note(stamp, range);
        }
    }

    fn checked_end(&self, range: Range<u64>) -> u64 {
        let Ok(stamp) = self.stamp() else {
            return range.start;
        };
        let end = self.checked().end_from(stamp, range.start).min(range.end);
        if self.is_cached(range.clone()) {
            return end;
        }
        // A read here also reads ahead, and may so bring back pages that were evicted after their check.
        let is_whole = end > range.start && self.is_cached(range.start..end);
        let kept = range.start..if is_whole { end } else { range.start };
        self.checked().keep_only(kept.clone());
        kept.end
    }
}

#[cfg(test)]
mod tests {
    use super::mapping::{MAP_STEP, RETURNED_BYTES_MAX};
    use super::*;

    fn file() -> (tempfile::TempDir, Arc<dyn File>) {
        let dir = tempfile::tempdir().unwrap();
        let file = RealFs.open(&dir.path().join("f"), Mode::Create).unwrap();
        (dir, file)
    }

    #[test]
    fn write_at_writes_more_parts_than_one_system_call_takes() {
        let (_dir, file) = file();
        let parts: Vec<Bytes> = (0..3000u32)
            .map(|n| Bytes::copy_from_slice(&n.to_be_bytes()))
            .collect();
        file.write_at(7, &parts).unwrap();
        assert_eq!(file.len().unwrap(), 7 + 12_000);
        assert_eq!(file.map(7, 12_000).unwrap(), parts.concat());
    }

    #[test]
    fn a_file_is_not_cut_while_its_bytes_are_lent() {
        let (_dir, file) = file();
        file.write_at(0, &[Bytes::from(vec![5; 100_000])]).unwrap();
        let lent = file.map(1000, 90_000).unwrap();
        assert_eq!(file.set_len(50).unwrap_err().kind(), ErrorKind::ResourceBusy);
        // Bytes behind all lent slices may be cut off, as after an append that failed half-way.
        file.set_len(91_000).unwrap();
        assert_eq!(file.len().unwrap(), 91_000);
        assert!(lent.iter().all(|byte| *byte == 5));
        file.set_len(100_000).unwrap();
        drop(lent);
        file.set_len(50).unwrap();
        assert_eq!(file.map(0, 51).unwrap_err().kind(), ErrorKind::UnexpectedEof);
        assert_eq!(file.map(0, 90_000).unwrap_err().kind(), ErrorKind::UnexpectedEof);
    }

    #[test]
    fn what_was_lent_before_the_file_outgrew_its_mapping_is_not_cut_either() {
        let (_dir, file) = file();
        file.write_at(0, &[Bytes::from(vec![5; 100_000])]).unwrap();
        let lent = file.map(1000, 90_000).unwrap();
        file.write_at(MAP_STEP, &[Bytes::from(vec![6; 100_000])]).unwrap();
        drop(file.map(MAP_STEP, 100_000).unwrap());
        file.set_len(MAP_STEP).unwrap();
        assert_eq!(file.set_len(50).unwrap_err().kind(), ErrorKind::ResourceBusy);
        assert!(lent.iter().all(|byte| *byte == 5));
    }

    /// The resident bytes of all mappings of files in a directory.
    fn resident_bytes(dir: &Path) -> usize {
        let maps = std::fs::read_to_string("/proc/self/smaps").unwrap();
        let sizes = maps.split(dir.to_str().unwrap()).skip(1).map(|mapping| {
            let (_, rest) = mapping.split_once("\nRss:").unwrap();
            rest.split_whitespace().next().unwrap().parse::<usize>().unwrap() * 1024
        });
        sizes.sum()
    }

    #[test]
    fn the_pages_behind_a_reader_do_not_stay_resident() {
        let (dir, file) = file();
        let (slice, len) = (1_000_003, 4 * RETURNED_BYTES_MAX);
        file.write_at(0, &[Bytes::from(vec![5; 100_000])]).unwrap();
        file.set_len(len as u64).unwrap();
        // The file is mapped once and whole, so no page leaves with an outgrown mapping.
        drop(file.map((len - slice) as u64, slice).unwrap());
        let held = file.map(0, 100_000).unwrap();
        for position in (0..len - slice).step_by(slice) {
            drop(file.map(position as u64, slice).unwrap());
        }
        let _last = file.map(slice as u64, slice).unwrap();
        // Twice the bound: the thread of another test may be amid a release.
        let resident = resident_bytes(dir.path());
        assert!((1..2 * RETURNED_BYTES_MAX).contains(&resident), "{resident}");
        assert_eq!(held, vec![5; 100_000]);
    }

    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    #[test]
    fn what_cannot_be_mapped_is_copied() {
        let memory = rustix::fs::memfd_create("f", rustix::fs::MemfdFlags::CLOEXEC).unwrap();
        let file = RealFile {
            is_direct: false,
            fd: Arc::new(memory),
            mappings: Mutex::default(),
            checked: Mutex::default(),
        };
        // Beyond the address space of a process.
        let position = 1 << 47;
        file.write_at(position, &[Bytes::from(vec![5; 100_000])]).unwrap();
        assert_eq!(file.map(position + 7, 90_000).unwrap(), vec![5; 90_000]);
    }

    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    #[test]
    fn lent_bytes_of_a_file_that_another_process_has_emptied_give_an_error() {
        for is_closed in [false, true] {
            let (dir, file) = file();
            file.write_at(0, &[Bytes::from(vec![5; 100_000])]).unwrap();
            let lent = file.map_for_sendfile(7, 90_000).unwrap();
            let mapped = MappedFile::of(&lent).unwrap();
            let _open = (!is_closed).then_some(file);
            assert_eq!(mapped.copy(&lent[10..]).unwrap(), vec![5; 89_990]);
            std::fs::write(dir.path().join("f"), "").unwrap();
            assert!(mapped.copy(&lent).is_err());
        }
    }

    #[test]
    fn a_link_counts_as_its_target_and_one_without_a_target_not_as_missing() {
        let (dir, file) = file();
        file.write_at(0, &[Bytes::from_static(b"abc")]).unwrap();
        for (link, target) in [("dangling", "nothing"), ("folder", "."), ("linked", "f")] {
            std::os::unix::fs::symlink(target, dir.path().join(link)).unwrap();
        }
        let names = RealFs.list_names(dir.path()).unwrap();
        assert_eq!(
            Vec::from_iter(names.iter().map(|name| name.1)),
            [true, false, true, false]
        );
        let linked = &RealFs.list_dir(dir.path()).unwrap()[3];
        assert_eq!((linked.is_file, linked.len), (true, 3));
        let error = RealFs.list_dir(&dir.path().join("dangling")).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::NotADirectory);
    }

    #[test]
    fn reserved_space_does_not_move_the_end() {
        let (_dir, file) = file();
        file.write_at(0, &[Bytes::from_static(b"abc")]).unwrap();
        file.reserve(0, 1 << 20).unwrap();
        file.reserve(0, 0).unwrap();
        assert_eq!(file.len().unwrap(), 3);
    }

    #[test]
    fn a_lock_has_one_holder() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(".lock");
        let held = RealFs.lock(&path).unwrap();
        assert_eq!(RealFs.lock(&path).err().unwrap().kind(), ErrorKind::WouldBlock);
        drop(held);
        RealFs.lock(&path).unwrap();
    }
}
