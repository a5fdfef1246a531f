//! A file system in memory with a live and a durable image, for the crash tests and the simulator.
//!
//! For every file and every directory it keeps the state that the process sees, the state that is surely on disk, and
//! the changes in between. [`MemoryFs::kill`] ends the process: the live state remains, like a page cache.
//! [`MemoryFs::power_cut`] ends the machine: an arbitrary part of the changes since the last sync arrives, the last
//! write torn at any byte or with sectors missing. Changes inside one directory, and writes to one file, arrive in
//! order or with holes. Both return a new handle; old handles give errors.
//!
//! Faults: [`MemoryFs::fail_call`] makes the n-th call fail or stops the world there, and [`MemoryFs::set_capacity`]
//! fills the disk. As on Linux, a failed sync loses the changes: the process still sees them and the next sync
//! succeeds, but a power cut shows the loss. All random choices follow from the seed.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::io::ErrorKind;
use std::path::{Component, Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use bytes::Bytes;

use super::{DirEntry, File, FileLock, Fs, Mode, MountIdentity, Space, sync_error};

/// The fault at the call chosen by [`MemoryFs::fail_call`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The call and all later ones fail, as for a process that was killed; only the first `torn` bytes of a write
    /// arrive.
    Stop {
        /// Bytes of the write that still arrive.
        torn: usize,
    },
    /// The call fails once with `StorageFull` (a sync with another error, as a real one does); half of the bytes of a
    /// write arrive.
    NoSpace,
    /// The disk is full from this call on, until [`MemoryFs::set_capacity`]; half of the bytes of a write arrive.
    Full,
    /// The call fails once with an input/output error; half of the bytes of a write arrive.
    Io,
}

/// A handle to the file system of one (simulated) process.
#[derive(Clone)]
pub struct MemoryFs {
    state: Arc<Mutex<FsState>>,
    incarnation: u64,
}

type InodeId = u64;
const ROOT: InodeId = 0;

/// Linux: the process has too many open files.
const EMFILE: i32 = 24;

/// A disk writes a sector whole or not at all.
const SECTOR: usize = 512;

struct FsState {
    inodes: BTreeMap<InodeId, Inode>,
    next_inode: InodeId,
    incarnation: u64,
    power_cuts: u64,
    locked: BTreeSet<InodeId>,
    calls: u64,
    /// Faults that have happened, except those that stop the world.
    struck: u64,
    /// One of them struck a sync.
    struck_sync: bool,
    fault: Option<(u64, Fault)>,
    /// The next sync of a file fails.
    sync_fails: bool,
    stopped: bool,
    capacity: u64,
    /// Nothing can be opened: see [`MemoryFs::set_out_of_descriptors`].
    out_of_descriptors: bool,
    /// See [`MemoryFs::set_mount_points`].
    mount_points: Vec<PathBuf>,
    now_ms: i64,
}

enum Inode {
    Dir(Dir),
    File(FileContent),
    /// A symbolic link to this absolute path.
    Link(PathBuf),
}

#[derive(Default)]
struct Dir {
    live: BTreeMap<String, InodeId>,
    durable: BTreeMap<String, InodeId>,
    pending: Vec<DirChange>,
    born_ms: i64,
}

enum DirChange {
    Put(String, InodeId),
    Remove(String),
    Rename(String, String, InodeId),
}

#[derive(Default)]
struct FileContent {
    live: Vec<u8>,
    durable: Vec<u8>,
    pending: Vec<FileChange>,
    lent: Vec<Weak<LentBytes>>,
    modified_ms: i64,
    /// Space is reserved up to here, perhaps beyond the end.
    reserved: u64,
}

enum FileChange {
    Write(usize, Vec<u8>),
    SetLen(usize),
}

struct LentBytes {
    bytes: Vec<u8>,
    end: u64,
}

struct LentOwner(Arc<LentBytes>);

impl AsRef<[u8]> for LentOwner {
    fn as_ref(&self) -> &[u8] {
        &self.0.bytes
    }
}

impl Default for MemoryFs {
    fn default() -> MemoryFs {
        MemoryFs::new()
    }
}

impl MemoryFs {
    /// An empty file system without bounds and without faults.
    pub fn new() -> MemoryFs {
        let state = FsState {
            inodes: BTreeMap::from([(ROOT, Inode::Dir(Dir::default()))]),
            next_inode: ROOT + 1,
            incarnation: 0,
            power_cuts: 0,
            locked: BTreeSet::new(),
            calls: 0,
            struck: 0,
            struck_sync: false,
            fault: None,
            sync_fails: false,
            stopped: false,
            capacity: u64::MAX,
            out_of_descriptors: false,
            mount_points: Vec::new(),
            now_ms: 0,
        };
        MemoryFs {
            state: Arc::new(Mutex::new(state)),
            incarnation: 0,
        }
    }

    /// The handle as `Log::open` wants it.
    pub fn shared(&self) -> Arc<dyn Fs> {
        Arc::new(self.clone())
    }

    /// Calls made so far, failed ones included.
    pub fn calls(&self) -> u64 {
        self.state().calls
    }

    /// Makes the call with this number fail; the next call's number is [`MemoryFs::calls`].
    pub fn fail_call(&self, number: u64, fault: Fault) {
        self.state().fault = Some((number, fault));
    }

    /// Makes the next sync of a file fail.
    pub fn fail_sync(&self) {
        self.state().sync_fails = true;
    }

    /// How many faults have happened that did not stop the world.
    pub fn struck(&self) -> u64 {
        self.state().struck
    }

    /// Whether one of those faults was a failed sync.
    pub fn struck_sync(&self) -> bool {
        self.state().struck_sync
    }

    /// Cancels a fault that has not happened yet.
    pub fn clear_fault(&self) {
        let mut state = self.state();
        state.fault = None;
        state.sync_fails = false;
    }

    /// Bytes that all files take, reserved space included.
    pub fn used(&self) -> u64 {
        self.state().used()
    }

    /// How many bytes all files may hold together. With 0 there is no space for another name either.
    pub fn set_capacity(&self, bytes: u64) {
        self.state().capacity = bytes;
    }

    /// Sets the modification time for changes from now on.
    pub fn set_now_ms(&self, now_ms: i64) {
        self.state().now_ms = now_ms;
    }

    /// Whether a [`Fault::Stop`] has happened.
    pub fn is_stopped(&self) -> bool {
        self.state().stopped
    }

    /// Sets the directories that [`Fs::mount_point`] takes for mount points. They still share one disk.
    pub fn set_mount_points(&self, paths: &[&str]) {
        self.state().mount_points = paths.iter().map(PathBuf::from).collect();
    }

    /// Ends the process: the page cache remains, locks are released, old handles fail.
    pub fn kill(&self) -> MemoryFs {
        let mut state = self.state();
        state.restart();
        MemoryFs {
            state: Arc::clone(&self.state),
            incarnation: state.incarnation,
        }
    }

    /// Simulates a power cut: the seed decides which unsynced changes arrived.
    pub fn power_cut(&self, seed: u64) -> MemoryFs {
        let mut random = Random(seed);
        let mut state = self.state();
        state.restart();
        state.power_cuts += 1;
        for inode in state.inodes.values_mut() {
            match inode {
                Inode::Dir(dir) => dir.lose(&mut random),
                Inode::File(content) => content.lose(&mut random),
                Inode::Link(_) => {}
            }
        }
        MemoryFs {
            state: Arc::clone(&self.state),
            incarnation: state.incarnation,
        }
    }

    /// Makes `link` a symbolic link to the absolute path `target`, which need not exist. Links must not form a circle.
    ///
    /// # Errors
    /// `NotFound` when the link's directory is missing.
    pub fn symlink(&self, target: &Path, link: &Path) -> io::Result<()> {
        let mut state = self.state();
        let (parent, name) = state.parent(link)?;
        state
            .create(parent, name, Inode::Link(target.to_owned()))
            .map(drop)
    }

    /// Flips one bit of a file, in both images.
    ///
    /// # Errors
    /// `NotFound` when there is no such file, `UnexpectedEof` when it is shorter.
    pub fn flip_bit(&self, path: &Path, bit: usize) -> io::Result<()> {
        let mut state = self.state();
        let id = state.find(path)?;
        let Some(Inode::File(content)) = state.inodes.get_mut(&id) else {
            return Err(ErrorKind::NotFound.into());
        };
        let (byte, mask) = (bit / 8, 1 << (bit % 8));
        *content.live.get_mut(byte).ok_or(ErrorKind::UnexpectedEof)? ^= mask;
        content.settle();
        Ok(())
    }

    fn state(&self) -> MutexGuard<'_, FsState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the process has reached its limit of open files: then every call that needs a descriptor fails.
    pub fn set_out_of_descriptors(&self, out: bool) {
        self.state().out_of_descriptors = out;
    }

    /// A call that opens a file, even for a moment.
    fn call_for_descriptor(&self) -> io::Result<MutexGuard<'_, FsState>> {
        let state = self.call()?;
        match state.out_of_descriptors {
            true => Err(io::Error::from_raw_os_error(EMFILE)),
            false => Ok(state),
        }
    }

    /// Counts a call; returns a fault that the caller has to apply to its write.
    fn enter(&self) -> io::Result<(MutexGuard<'_, FsState>, Option<Fault>)> {
        let mut state = self.state();
        if state.stopped || state.incarnation != self.incarnation {
            return Err(io::Error::other("the process that held this handle has ended"));
        }
        let number = state.calls;
        state.calls += 1;
        let fault = match state.fault {
            Some((at, fault)) if at == number => {
                state.fault = None;
                state.stopped = matches!(fault, Fault::Stop { .. });
                state.struck += u64::from(!state.stopped);
                if fault == Fault::Full {
                    state.capacity = 0;
                }
                Some(fault)
            }
            _ => None,
        };
        Ok((state, fault))
    }

    /// A call that needs no space on the disk.
    fn call(&self) -> io::Result<MutexGuard<'_, FsState>> {
        let (state, fault) = self.enter()?;
        match fault {
            Some(Fault::Full) | None => Ok(state),
            Some(fault) => Err(fault.error()),
        }
    }

    /// A call that may need space for a name.
    fn call_for_name(&self) -> io::Result<MutexGuard<'_, FsState>> {
        let state = self.call()?;
        if state.capacity == 0 {
            return Err(ErrorKind::StorageFull.into());
        }
        Ok(state)
    }
}

impl Fault {
    fn error(self) -> io::Error {
        match self {
            Fault::Stop { .. } => io::Error::other("the process is killed at this call"),
            Fault::NoSpace | Fault::Full => ErrorKind::StorageFull.into(),
            Fault::Io => io::Error::other("injected input/output error"),
        }
    }
}

impl FsState {
    fn restart(&mut self) {
        self.incarnation += 1;
        self.stopped = false;
        self.fault = None;
        self.sync_fails = false;
        self.locked.clear();
        for inode in self.inodes.values_mut() {
            if let Inode::File(content) = inode {
                content.lent.clear();
            }
        }
    }

    fn find(&self, path: &Path) -> io::Result<InodeId> {
        let mut id = ROOT;
        for component in path.components() {
            let Component::Normal(name) = component else {
                continue;
            };
            let name = name.to_str().ok_or(ErrorKind::InvalidInput)?;
            let Some(Inode::Dir(dir)) = self.inodes.get(&id) else {
                return Err(ErrorKind::NotFound.into());
            };
            id = self.follow(*dir.live.get(name).ok_or(ErrorKind::NotFound)?)?;
        }
        Ok(id)
    }

    /// The target of a link, or else the inode itself.
    fn follow(&self, id: InodeId) -> io::Result<InodeId> {
        match &self.inodes[&id] {
            Inode::Link(target) => self.find(target),
            Inode::Dir(_) | Inode::File(_) => Ok(id),
        }
    }

    /// Like [`FsState::find`], but does not follow a link at the end of the path.
    fn find_name(&self, path: &Path) -> io::Result<InodeId> {
        let (parent, name) = self.parent(path)?;
        match &self.inodes[&parent] {
            Inode::Dir(dir) => Ok(*dir.live.get(name).ok_or(ErrorKind::NotFound)?),
            Inode::File(_) | Inode::Link(_) => Err(ErrorKind::NotFound.into()),
        }
    }

    fn is_link(&self, path: &Path) -> bool {
        (self.find_name(path)).is_ok_and(|id| matches!(self.inodes[&id], Inode::Link(_)))
    }

    fn dir_mut(&mut self, id: InodeId) -> io::Result<&mut Dir> {
        match self.inodes.get_mut(&id) {
            Some(Inode::Dir(dir)) => Ok(dir),
            _ => Err(ErrorKind::NotADirectory.into()),
        }
    }

    fn file_mut(&mut self, id: InodeId) -> io::Result<&mut FileContent> {
        match self.inodes.get_mut(&id) {
            Some(Inode::File(content)) => Ok(content),
            _ => Err(ErrorKind::NotFound.into()),
        }
    }

    /// The directory that a path lies in, and the last name of the path.
    fn parent<'p>(&self, path: &'p Path) -> io::Result<(InodeId, &'p str)> {
        let name = path
            .file_name()
            .and_then(|name| name.to_str())
            .ok_or(ErrorKind::InvalidInput)?;
        let parent = match path.parent() {
            Some(parent) => self.find(parent)?,
            None => ROOT,
        };
        Ok((parent, name))
    }

    fn create(&mut self, parent: InodeId, name: &str, mut inode: Inode) -> io::Result<InodeId> {
        if let Inode::Dir(dir) = &mut inode {
            dir.born_ms = self.now_ms;
        }
        let id = self.next_inode;
        let dir = self.dir_mut(parent)?;
        dir.live.insert(name.to_owned(), id);
        dir.pending.push(DirChange::Put(name.to_owned(), id));
        self.inodes.insert(id, inode);
        self.next_inode += 1;
        Ok(id)
    }

    fn used(&self) -> u64 {
        let (mut used, mut reachable) = (0, vec![ROOT]);
        while let Some(id) = reachable.pop() {
            match self.inodes.get(&id) {
                Some(Inode::Dir(dir)) => reachable.extend(dir.live.values()),
                Some(Inode::File(content)) => used += content.space(),
                Some(Inode::Link(_)) | None => {}
            }
        }
        used
    }
}

impl Dir {
    fn lose(&mut self, random: &mut Random) {
        let arrived = random.below(self.pending.len() + 1);
        let in_order = random.below(3) == 0;
        for (number, change) in self.pending.drain(..).enumerate() {
            let arrives = if in_order {
                number < arrived
            } else {
                random.below(2) == 0
            };
            if !arrives {
                continue;
            }
            match change {
                DirChange::Put(name, id) => {
                    self.durable.insert(name, id);
                }
                DirChange::Remove(name) => {
                    self.durable.remove(&name);
                }
                DirChange::Rename(from, to, id) => {
                    self.durable.remove(&from);
                    self.durable.insert(to, id);
                }
            }
        }
        self.live = self.durable.clone();
    }
}

impl FileContent {
    /// The space that a file takes.
    fn space(&self) -> u64 {
        self.reserved.max(self.live.len() as u64)
    }

    fn apply(image: &mut Vec<u8>, change: &FileChange) {
        match change {
            FileChange::Write(position, bytes) => {
                let end = position + bytes.len();
                if image.len() < end {
                    image.resize(end, 0);
                }
                image[*position..end].copy_from_slice(bytes);
            }
            FileChange::SetLen(len) => image.resize(*len, 0),
        }
    }

    fn change(&mut self, change: FileChange, now_ms: i64) {
        Self::apply(&mut self.live, &change);
        self.pending.push(change);
        self.modified_ms = now_ms;
    }

    /// Makes all changes durable. Costs no more than the changes.
    fn sync(&mut self) {
        for change in std::mem::take(&mut self.pending) {
            Self::apply(&mut self.durable, &change);
        }
    }

    /// A failed sync: every other change arrives, and no later sync will write the rest.
    fn lose_sync(&mut self) {
        for change in std::mem::take(&mut self.pending).iter().skip(1).step_by(2) {
            Self::apply(&mut self.durable, change);
        }
    }

    fn settle(&mut self) {
        self.durable = self.live.clone();
        self.pending.clear();
    }

    fn lose(&mut self, random: &mut Random) {
        let pending = std::mem::take(&mut self.pending);
        let arrived = random.below(pending.len() + 1);
        let holes = random.below(4) == 0;
        for (index, change) in pending.into_iter().enumerate() {
            let torn = index == arrived;
            if index > arrived || (holes && random.below(2) == 0) {
                continue;
            }
            match change {
                FileChange::Write(position, mut bytes) if torn => {
                    tear(
                        &mut bytes,
                        self.durable.get(position..).unwrap_or_default(),
                        random,
                    );
                    Self::apply(&mut self.durable, &FileChange::Write(position, bytes));
                }
                FileChange::SetLen(_) if torn => {}
                change => Self::apply(&mut self.durable, &change),
            }
        }
        self.live = self.durable.clone();
    }
}

/// Tears a write over `old` bytes as a power cut does: keeps a prefix, or its whole length with sectors
/// missing.
fn tear(bytes: &mut Vec<u8>, old: &[u8], random: &mut Random) {
    if random.below(2) == 0 {
        bytes.truncate(random.below(bytes.len() + 1));
        return;
    }
    for (number, sector) in bytes.chunks_mut(SECTOR).enumerate() {
        if random.below(2) == 0 {
            let old = old.get(number * SECTOR..).unwrap_or_default();
            let old = old.iter().chain(std::iter::repeat(&0));
            sector.iter_mut().zip(old).for_each(|(byte, old)| *byte = *old);
        }
    }
}

impl Fs for MemoryFs {
    fn open(&self, path: &Path, mode: Mode) -> io::Result<Arc<dyn File>> {
        let mut state = self.call_for_descriptor()?;
        let found = match state.find(path) {
            Ok(id) => Some(id),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
        let id = match (found, mode) {
            (Some(id), _) => id,
            (None, Mode::Create | Mode::Truncate) => {
                if state.capacity == 0 {
                    return Err(ErrorKind::StorageFull.into());
                }
                let (parent, name) = state.parent(path)?;
                state.create(parent, name, Inode::File(FileContent::default()))?
            }
            (None, Mode::Read | Mode::Write) => return Err(ErrorKind::NotFound.into()),
        };
        let now_ms = state.now_ms;
        let content = state.file_mut(id)?;
        if mode == Mode::Truncate && !content.live.is_empty() {
            content.change(FileChange::SetLen(0), now_ms);
        }
        Ok(Arc::new(MemoryFile { fs: self.clone(), id }))
    }

    fn whereabouts(&self, path: &Path) -> Option<MountIdentity> {
        let mut state = self.state();
        let id = state.find(path).ok()?;
        Some(MountIdentity {
            directory: format!("{id}.{}", state.dir_mut(id).ok()?.born_ms),
            mount: Some(state.power_cuts.to_string()),
        })
    }

    fn list_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        let state = self.call_for_descriptor()?;
        let id = state.find(path).map_err(|error| match state.is_link(path) {
            true => ErrorKind::NotADirectory.into(),
            false => error,
        })?;
        let Some(Inode::Dir(dir)) = state.inodes.get(&id) else {
            return Err(ErrorKind::NotADirectory.into());
        };
        let entry = |(name, id): (&String, &InodeId)| {
            let (is_dir, is_file, len, modified_ms) = match &state.inodes[&state.follow(*id).unwrap_or(*id)] {
                Inode::Dir(_) => (true, false, 0, 0),
                Inode::File(content) => (false, true, content.live.len() as u64, content.modified_ms),
                Inode::Link(_) => (false, false, 0, 0),
            };
            DirEntry {
                name: name.clone(),
                is_dir,
                is_file,
                len,
                modified_ms,
            }
        };
        Ok(dir.live.iter().map(entry).collect())
    }

    fn list_names(&self, path: &Path) -> io::Result<Vec<(String, bool)>> {
        let entries = self.list_dir(path)?.into_iter();
        Ok(entries.map(|entry| (entry.name, !entry.is_file)).collect())
    }

    fn is_link(&self, path: &Path) -> bool {
        self.state().is_link(path)
    }

    fn mount_point(&self, path: &Path) -> Option<PathBuf> {
        let state = self.state();
        let above = state.mount_points.iter().filter(|mount| path.starts_with(mount));
        above.max().cloned()
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        let mut state = self.call_for_name()?;
        let mut id = ROOT;
        for component in path.components() {
            let Component::Normal(name) = component else {
                continue;
            };
            let name = name.to_str().ok_or(ErrorKind::InvalidInput)?;
            id = match state.dir_mut(id)?.live.get(name).copied() {
                Some(existing) => state.follow(existing)?,
                None => state.create(id, name, Inode::Dir(Dir::default()))?,
            };
        }
        state.dir_mut(id).map(|_| ())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.call()?;
        let (from_dir, from_name) = state.parent(from)?;
        let (to_dir, to_name) = state.parent(to)?;
        let id = state.find_name(from)?;
        if from_dir == to_dir {
            let dir = state.dir_mut(from_dir)?;
            dir.live.remove(from_name);
            dir.live.insert(to_name.to_owned(), id);
            dir.pending
                .push(DirChange::Rename(from_name.to_owned(), to_name.to_owned(), id));
            return Ok(());
        }
        let source = state.dir_mut(from_dir)?;
        source.live.remove(from_name);
        source.pending.push(DirChange::Remove(from_name.to_owned()));
        let target = state.dir_mut(to_dir)?;
        target.live.insert(to_name.to_owned(), id);
        target.pending.push(DirChange::Put(to_name.to_owned(), id));
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut state = self.call()?;
        let (parent, name) = state.parent(path)?;
        let dir = state.dir_mut(parent)?;
        dir.live.remove(name).ok_or(ErrorKind::NotFound)?;
        dir.pending.push(DirChange::Remove(name.to_owned()));
        Ok(())
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.remove(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let (mut state, fault) = self.enter()?;
        if state.out_of_descriptors {
            return Err(io::Error::from_raw_os_error(EMFILE));
        }
        let id = state.find(path)?;
        let dir = state.dir_mut(id)?;
        if let Some(fault) = fault.filter(|fault| *fault != Fault::Full) {
            if !matches!(fault, Fault::Stop { .. }) {
                dir.pending.clear();
                state.struck_sync = true;
            }
            return Err(sync_error(&fault.error()));
        }
        dir.durable = dir.live.clone();
        dir.pending.clear();
        Ok(())
    }

    fn sync_all(&self, _path: &Path) -> io::Result<()> {
        for inode in self.call_for_descriptor()?.inodes.values_mut() {
            match inode {
                Inode::File(content) => content.sync(),
                Inode::Dir(dir) => {
                    dir.durable = dir.live.clone();
                    dir.pending.clear();
                }
                Inode::Link(_) => {}
            }
        }
        Ok(())
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let state = self.call()?;
        match state.find(path) {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        let state = self.call()?;
        state.find(path)?;
        Ok(Space {
            total: state.capacity,
            usable: state.capacity.saturating_sub(state.used()),
        })
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
        self.open(path, Mode::Create)?;
        let mut state = self.state();
        let id = state.find(path)?;
        if !state.locked.insert(id) {
            return Err(ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(MemoryLock { fs: self.clone(), id }))
    }
}

struct MemoryLock {
    fs: MemoryFs,
    id: InodeId,
}

impl FileLock for MemoryLock {}

impl Drop for MemoryLock {
    fn drop(&mut self) {
        let mut state = self.fs.state();
        if state.incarnation == self.fs.incarnation {
            state.locked.remove(&self.id);
        }
    }
}

struct MemoryFile {
    fs: MemoryFs,
    id: InodeId,
}

impl MemoryFile {
    fn with<T>(&self, then: impl FnOnce(&mut FileContent, i64) -> io::Result<T>) -> io::Result<T> {
        let mut state = self.fs.call()?;
        let now_ms = state.now_ms;
        then(state.file_mut(self.id)?, now_ms)
    }
}

fn to_usize(position: u64) -> usize {
    usize::try_from(position).expect("files in memory are small")
}

impl File for MemoryFile {
    fn len(&self) -> io::Result<u64> {
        self.with(|content, _| Ok(content.live.len() as u64))
    }

    fn read_at(&self, position: u64, into: &mut [u8]) -> io::Result<usize> {
        self.with(|content, _| {
            let from = to_usize(position).min(content.live.len());
            let read = into.len().min(content.live.len() - from);
            into[..read].copy_from_slice(&content.live[from..from + read]);
            Ok(read)
        })
    }

    fn write_at(&self, position: u64, parts: &[Bytes]) -> io::Result<()> {
        let (mut state, fault) = self.fs.enter()?;
        let mut bytes = parts.concat();
        let mut result = Ok(());
        if let Some(fault) = fault {
            bytes.truncate(match fault {
                Fault::Stop { torn } => torn,
                Fault::NoSpace | Fault::Full | Fault::Io => bytes.len() / 2,
            });
            result = Err(fault.error());
        }
        let grows =
            |len: usize, content: &FileContent| (position + len as u64).saturating_sub(content.space());
        let space = match state.capacity {
            u64::MAX => u64::MAX,
            capacity => capacity.saturating_sub(state.used()),
        };
        let now_ms = state.now_ms;
        let content = state.file_mut(self.id)?;
        let wanted = grows(bytes.len(), content);
        if wanted > space {
            bytes.truncate(bytes.len().saturating_sub(to_usize(wanted - space)));
            result = result.and(Err(ErrorKind::StorageFull.into()));
        }
        if !bytes.is_empty() {
            content.change(FileChange::Write(to_usize(position), bytes), now_ms);
        }
        result
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.with(|content, now_ms| {
            content.lent.retain(|lent| lent.strong_count() > 0);
            if content
                .lent
                .iter()
                .filter_map(Weak::upgrade)
                .any(|lent| lent.end > len)
            {
                return Err(ErrorKind::ResourceBusy.into());
            }
            content.reserved = 0;
            content.change(FileChange::SetLen(to_usize(len)), now_ms);
            Ok(())
        })
    }

    fn sync_data(&self) -> io::Result<()> {
        let (mut state, mut fault) = self.fs.enter()?;
        if std::mem::take(&mut state.sync_fails) && fault.is_none() {
            state.struck += 1;
            fault = Some(Fault::Io);
        }
        let content = state.file_mut(self.id)?;
        match fault {
            Some(Fault::Full) | None => {
                content.sync();
                Ok(())
            }
            Some(fault @ Fault::Stop { .. }) => Err(fault.error()),
            Some(fault) => {
                content.lose_sync();
                state.struck_sync = true;
                Err(sync_error(&fault.error()))
            }
        }
    }

    fn reserve(&self, position: u64, len: u64) -> io::Result<()> {
        let mut state = self.fs.call()?;
        let grows = match state.inodes.get(&self.id) {
            Some(Inode::File(content)) => (position + len).saturating_sub(content.space()),
            _ => 0,
        };
        if state.capacity != u64::MAX && state.used().saturating_add(grows) > state.capacity {
            return Err(ErrorKind::StorageFull.into());
        }
        let content = state.file_mut(self.id)?;
        content.reserved = content.reserved.max(position + len);
        Ok(())
    }

    fn map(&self, position: u64, len: usize) -> io::Result<Bytes> {
        self.with(|content, _| {
            let (start, end) = (to_usize(position), to_usize(position) + len);
            let bytes = content
                .live
                .get(start..end)
                .ok_or(ErrorKind::UnexpectedEof)?
                .to_vec();
            let lent = Arc::new(LentBytes {
                bytes,
                end: end as u64,
            });
            content.lent.retain(|lent| lent.strong_count() > 0);
            content.lent.push(Arc::downgrade(&lent));
            Ok(Bytes::from_owner(LentOwner(lent)))
        })
    }
}

/// SplitMix64: small, seeded, good enough to choose what a power cut leaves.
#[derive(Clone, Debug)]
pub(crate) struct Random(pub u64);

impl Random {
    /// The next 64 bits.
    pub(crate) fn draw(&mut self) -> u64 {
        klamm_protocol::split_mix(&mut self.0)
    }

    /// A number in `[0, bound)`; 0 when `bound` is 0.
    pub(crate) fn below(&mut self, bound: usize) -> usize {
        let bound = (bound as u64).max(1);
        usize::try_from(self.draw() % bound).expect("below a usize")
    }
}

#[cfg(test)]
mod tests;
