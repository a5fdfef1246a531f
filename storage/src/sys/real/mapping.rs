//! Memory mappings of files, and the slices that readers borrow from them.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock, Weak};

use bytes::Bytes;
use memmap2::{Advice, Mmap, UncheckedAdvice};
use rustix::buffer::spare_capacity;

use crate::sys::os;

/// Up to this size, bytes are copied out of the page cache: that is cheaper than mapping or sending pages.
pub(crate) const COPY_MAX: usize = 32 * 1024;
/// Mappings begin and end on multiples of this, so that a growing file is seldom mapped anew. It costs address
/// space only: pages beyond the end of the file are never touched.
pub(super) const MAP_STEP: u64 = 64 * 1024 * 1024;
/// Mapped pages that no reader holds any more count as the process's memory until they are released. The next read
/// releases them all once they may be this many bytes. They stay in the page cache.
pub(super) const RETURNED_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Pages are released in windows of addresses that begin on multiples of this. With a page that is asked for, the kernel
/// maps its neighbours too, but none beyond the window.
const WINDOW: usize = 2 * 1024 * 1024;

#[derive(Default)]
pub(super) struct Mappings {
    /// The newest mapping: new slices are lent from it.
    newest: Option<Arc<Mapping>>,
    /// Earlier mappings, while slices of them are still lent.
    older: Vec<Weak<Mapping>>,
}

impl Mappings {
    /// The newest mapping, which is made anew unless it reaches `end`.
    pub(super) fn reaching(&mut self, fd: &Arc<OwnedFd>, end: u64) -> io::Result<Arc<Mapping>> {
        if let Some(mapping) = self
            .newest
            .as_ref()
            .filter(|mapping| mapping.map.len() as u64 >= end)
        {
            return Ok(Arc::clone(mapping));
        }
        let size = address(end.next_multiple_of(MAP_STEP))?;
        // SAFETY: the mapping is read-only and shared. Bytes below the end of a segment file never change once written,
        // and the file is never cut below the end of a slice that is lent (`set_len` looks under the same lock), so a
        // slice handed out stays as it was. No page beyond the end of the file is touched: a slice is compared with the
        // length under the lock. No other process writes our files: the log directory is locked.
        let map = unsafe { memmap2::MmapOptions::new().len(size).map(&**fd) }?;
        let mut files = FILES.write().unwrap_or_else(PoisonError::into_inner);
        files.insert(map.as_ptr().addr(), (size, Arc::downgrade(fd)));
        drop(files);
        let mapping = Arc::new(Mapping {
            map: Arc::new(map),
            lent_end: AtomicU64::new(0),
        });
        self.retire_mapping();
        Ok(Arc::clone(self.newest.insert(mapping)))
    }

    /// Makes the next slice come from a new mapping.
    pub(super) fn retire_mapping(&mut self) {
        self.older.retain(|mapping| mapping.strong_count() > 0);
        self.older.extend(self.newest.take().as_ref().map(Arc::downgrade));
    }

    /// The end of the last slice that a reader may still hold; 0 when nothing is lent.
    pub(super) fn lent_end(&self) -> u64 {
        let newest = self
            .newest
            .clone()
            .filter(|mapping| Arc::strong_count(mapping) > 2);
        let older = self.older.iter().filter_map(Weak::upgrade);
        let ends = newest.into_iter().chain(older);
        ends.map(|mapping| mapping.lent_end.load(Ordering::Relaxed))
            .max()
            .unwrap_or(0)
    }
}

/// A read-only mapping from byte 0 on, shared by all slices lent from it.
pub(super) struct Mapping {
    map: Arc<Mmap>,
    /// No slice lent from it ever ended beyond this.
    lent_end: AtomicU64,
}

impl Mapping {
    /// Lends a slice. The caller has locked the file's [`Mappings`], and has checked that the file is long enough.
    pub(super) fn lend(self: Arc<Self>, position: u64, len: usize) -> io::Result<MappedSlice> {
        let start = address(position)?;
        self.lent_end.fetch_max(position + len as u64, Ordering::Relaxed);
        let lent = MappedSlice {
            mapping: self,
            start,
            end: start + len,
        };
        lent.hold_windows();
        Ok(lent)
    }

    /// Whether the page cache has all of a range (`mincore`). Reads nothing, and maps nothing in.
    pub(super) fn is_cached(&self, range: Range<u64>) -> bool {
        const PAGES: usize = 1024;
        let (Ok(start), Ok(end)) = (address(range.start), address(range.end)) else {
            return false;
        };
        let (page, mut states) = (rustix::param::page_size(), [0_u8; PAGES]);
        end <= self.map.len()
            && (start - start % page..end).step_by(PAGES * page).all(|from| {
                let (first, len) = (
                    self.map.as_ptr().wrapping_add(from),
                    (end - from).min(PAGES * page),
                );
                // SAFETY: the range begins on a page and lies inside the mapping, and `states` has a byte for each of its pages.
                let failed =
                    unsafe { libc::mincore(first.cast_mut().cast(), len, states.as_mut_ptr().cast()) };
                failed == 0 && states[..len.div_ceil(page)].iter().all(|state| state & 1 == 1)
            })
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        let mut files = FILES.write().unwrap_or_else(PoisonError::into_inner);
        files.remove(&self.map.as_ptr().addr());
    }
}

fn address(position: u64) -> io::Result<usize> {
    usize::try_from(position).map_err(|_| ErrorKind::InvalidInput.into())
}

/// The size and the file of each mapping, by its address. So records pass through the codec as plain bytes, and the socket
/// still finds their file.
static FILES: RwLock<BTreeMap<usize, (usize, Weak<OwnedFd>)>> = RwLock::new(BTreeMap::new());

/// The file behind bytes that [`File::map`](crate::sys::File::map) has lent. It does not keep the file open: the bound on open
/// files also holds while clients read slowly.
pub struct MappedFile {
    /// The address of the file's first byte.
    base: usize,
    fd: Weak<OwnedFd>,
}

impl MappedFile {
    /// `None` if the bytes lie in no mapping.
    pub fn of(bytes: &Bytes) -> Option<MappedFile> {
        if bytes.len() <= COPY_MAX {
            return None;
        }
        let (at, files) = (
            bytes.as_ptr().addr(),
            FILES.read().unwrap_or_else(PoisonError::into_inner),
        );
        let (base, (size, fd)) = files.range(..=at).next_back()?;
        (at - base < *size).then(|| MappedFile {
            base: *base,
            fd: fd.clone(),
        })
    }

    /// Sends as much of `bytes` as the socket takes, with `sendfile`. They are a part of those that it was found for. `None` if
    /// the file is closed or cannot be sent so: then write the bytes themselves.
    ///
    /// # Errors
    /// As for a write to the socket, or for a read of the file.
    pub fn send(&self, bytes: &Bytes, socket: BorrowedFd<'_>) -> io::Result<Option<usize>> {
        let Some(fd) = self.fd.upgrade() else {
            return Ok(None);
        };
        let position = (bytes.as_ptr().addr() - self.base) as u64;
        os::send_file(socket, &fd, position, bytes.len())
    }

    /// Copies `bytes`, or their beginning, with a system call. They are a part of those that it was found for. Reading the mapping itself would end the
    /// process with SIGBUS if the file has been shortened, or its disk fails.
    ///
    /// # Errors
    /// As for a read of the file.
    pub fn copy(&self, bytes: &[u8]) -> io::Result<Vec<u8>> {
        let mut copy = Vec::with_capacity(bytes.len());
        let count = match self.fd.upgrade() {
            Some(fd) => {
                let position = (bytes.as_ptr().addr() - self.base) as u64;
                rustix::io::retry_on_intr(|| rustix::io::pread(&fd, spare_capacity(&mut copy), position))?
            }
            None => {
                copy.resize(bytes.len(), 0);
                os::copy_own_memory(bytes, &mut copy)?
            }
        };
        if count == 0 && !bytes.is_empty() {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        copy.truncate(count.min(bytes.len()));
        Ok(copy)
    }
}

/// A slice of a mapping: the owner behind a `Bytes`.
pub(super) struct MappedSlice {
    mapping: Arc<Mapping>,
    start: usize,
    end: usize,
}

impl AsRef<[u8]> for MappedSlice {
    fn as_ref(&self) -> &[u8] {
        &self.mapping.map[self.start..self.end]
    }
}

/// The windows in which slices have been returned, by the address of their mapping and their number.
static RETURNED: Mutex<BTreeMap<(usize, usize), Weak<Mmap>>> = Mutex::new(BTreeMap::new());

impl MappedSlice {
    pub(super) fn is_cached(&self) -> bool {
        self.mapping.is_cached(self.start as u64..self.end as u64)
    }

    /// Faults the pages in, where waiting is allowed, and as a system call: a bad disk is then an error and not SIGBUS. A kernel
    /// before 5.14 does not know the advice; then the pages are read ahead.
    pub(super) fn populate(&self) -> io::Result<()> {
        let advise = |advice| {
            self.mapping
                .map
                .advise_range(advice, self.start, self.end - self.start)
        };
        match advise(os::POPULATE) {
            Err(error) if error.kind() == ErrorKind::InvalidInput => advise(Advice::WillNeed),
            result => result,
        }
    }

    /// The keys in [`RETURNED`] of the windows that it lies in.
    fn windows(&self) -> impl Iterator<Item = (usize, usize)> {
        let base = self.mapping.map.as_ptr().addr();
        ((base + self.start) / WINDOW..(base + self.end).div_ceil(WINDOW)).map(move |window| (base, window))
    }

    /// Keeps its pages from being released with those of the slice before it, so that a connection need not fault them
    /// in.
    fn hold_windows(&self) {
        let mut returned = RETURNED.lock().unwrap_or_else(PoisonError::into_inner);
        for window in self.windows() {
            returned.remove(&window);
        }
    }
}

impl Drop for MappedSlice {
    /// Makes no system call for the pages: the thread may hold a lock of the broker's state machines.
    fn drop(&mut self) {
        let map = &self.mapping.map;
        let mut returned = RETURNED.lock().unwrap_or_else(PoisonError::into_inner);
        returned.extend(self.windows().map(|window| (window, Arc::downgrade(map))));
    }
}

/// Releases the returned pages once they reach [`RETURNED_BYTES_MAX`].
pub(super) fn release_returned() {
    let mut returned = RETURNED.lock().unwrap_or_else(PoisonError::into_inner);
    if returned.len() < RETURNED_BYTES_MAX / WINDOW {
        return;
    }
    let windows = std::mem::take(&mut *returned);
    drop(returned);
    for ((base, window), map) in windows {
        let Some(map) = map.upgrade() else { continue };
        let start = (window * WINDOW).saturating_sub(base);
        let end = map.len().min((window + 1) * WINDOW - base);
        // SAFETY: the range is inside a shared mapping of a file, so no byte changes: a slice in this window that is
        // still lent gets the same pages again when it is read. After an error, the pages only stay resident.
        let _ = unsafe { map.unchecked_advise_range(UncheckedAdvice::DontNeed, start, end - start) };
    }
}
