//! [`ReorderBuffer`]: a priority queue of records in a task's state store.
//!
//! A record that leaves within its transaction stays in memory. The others are stored in sorted *runs*, so that the
//! store and its changelog get one entry for hundreds of records. The keys use slot 0, which no step has:
//!
//! ```text
//! 0 0                                      i64 number of records, i64 their greatest time; absent if there are none
//! 0 1, position of a run, u32 chunk        a chunk of the run's bytes
//! 0 2, u32 input, a record's key           the position of that key's last record
//! 0 4 and 0 5                              like 0 0 and 0 1, for the left table of a join by a foreign key
//!
//! position   i64 time | u32 input | i64 offset
//! record     position | i32 partition | i64 timestamp | key | value | u32 headers | the name and value of each
//! bytes      i32 length, or -1 for null | the bytes
//! ```

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes};

use crate::engine::{Headers, InputRecord, StateStore, prefix_end};

const LAST_OF_KEY_PREFIX: [u8; 2] = [0, 2];

/// The most bytes of records in memory.
const MEMORY_BYTES_MAX: usize = 1 << 20;

/// A run ends with the record that takes it to this size.
const RUN_BYTES: usize = 32 << 10;

/// A shorter run is merged with the next records. Otherwise a long wait would leave a run for each commit.
const SHORT_RUN_BYTES: usize = 4 << 10;

/// A record may be larger than the changelog topic allows, so runs are stored in chunks of this size.
const CHUNK_BYTES: usize = 256 << 10;

/// A buffer with this many runs, about 16 MiB, counts as large.
const LARGE_RUNS: usize = 512;

/// Keys that agree in this many bytes keep their order as if they were equal.
const KEY_BYTES_MAX: usize = 32_000;

/// A record's place in the order of processing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SortPosition {
    pub time_ms: i64,
    /// The index of its partition in the task.
    pub input: usize,
    pub offset: i64,
}

/// Which of a task's two buffers a store key belongs to.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum BufferKeys {
    #[default]
    Main,
    Left,
}

impl BufferKeys {
    fn summary(self) -> [u8; 2] {
        match self {
            BufferKeys::Main => [0, 0],
            BufferKeys::Left => [0, 4],
        }
    }

    fn run_prefix(self) -> [u8; 2] {
        match self {
            BufferKeys::Main => [0, 1],
            BufferKeys::Left => [0, 5],
        }
    }

    fn chunk(self, first: SortPosition, number: usize) -> Vec<u8> {
        let mut key = self.run_prefix().to_vec();
        first.encode(&mut key);
        put_count(number, &mut key);
        key
    }
}

#[derive(Debug, Default)]
pub(crate) struct ReorderBuffer {
    keys: BufferKeys,
    in_memory: BTreeMap<SortPosition, InputRecord>,
    memory_bytes: usize,
    /// See [`ReorderBuffer::skip`].
    skipped: Vec<(SortPosition, InputRecord)>,
    /// By the position of their first records.
    runs: BTreeMap<SortPosition, StoredRun>,
    short_run: Option<SortPosition>,
    count: i64,
    latest_ms: Option<i64>,
    has_changed: bool,
}

#[derive(Debug, Default)]
struct StoredRun {
    chunks: usize,
    /// The time of its last record; `None` if the run is from before a restart.
    last_ms: Option<i64>,
}

impl ReorderBuffer {
    pub(crate) fn new(keys: BufferKeys) -> ReorderBuffer {
        ReorderBuffer {
            keys,
            ..ReorderBuffer::default()
        }
    }

    /// Restores the buffer from the store. It reads the summary and finds the runs, whose records stay in the
    /// store.
    pub(crate) fn open(keys: BufferKeys, state: &mut dyn StateStore) -> ReorderBuffer {
        let mut buffer = ReorderBuffer::new(keys);
        let Some(mut summary) = state.get(&keys.summary()).map(Bytes::from) else {
            return buffer;
        };
        buffer.count = summary.try_get_i64().unwrap_or(0);
        buffer.latest_ms = summary.try_get_i64().ok();
        let prefix = keys.run_prefix();
        state.scan(&prefix, &prefix_end(&prefix), &mut |key, _| {
            if let Some(first) = SortPosition::decode(&mut &key[prefix.len()..]) {
                buffer.runs.entry(first).or_default().chunks += 1;
            }
            true
        });
        buffer
    }

    pub(crate) fn clear(&mut self, state: &mut dyn StateStore) {
        if self.first().is_none() {
            return;
        }
        let mut keys = Vec::new();
        for prefix in [self.keys.summary(), self.keys.run_prefix(), LAST_OF_KEY_PREFIX] {
            state.scan(&prefix, &prefix_end(&prefix), &mut |key, _| {
                keys.push(key.to_vec());
                true
            });
        }
        for key in keys {
            state.put(key, None);
        }
        *self = ReorderBuffer::new(self.keys);
    }

    pub(crate) fn count(&self) -> i64 {
        self.count
    }

    pub(crate) fn is_large(&self) -> bool {
        self.runs.len() >= LARGE_RUNS
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.first().is_none() && self.skipped.is_empty()
    }

    /// The time of the first record that is not skipped.
    pub(crate) fn earliest_ms(&self) -> Option<i64> {
        self.first().map(|first| first.time_ms)
    }

    pub(crate) fn latest_ms(&self) -> Option<i64> {
        self.latest_ms
    }

    pub(crate) fn push(&mut self, position: SortPosition, record: InputRecord, state: &mut dyn StateStore) {
        self.count += 1;
        self.latest_ms = self.latest_ms.max(Some(position.time_ms));
        self.has_changed = true;
        self.keep_in_memory(position, record);
        self.bound_memory(state);
    }

    /// Removes the first record in the order of processing. If a stored run begins with it, that whole run
    /// moves to memory.
    pub(crate) fn pop(&mut self, state: &mut dyn StateStore) -> Option<(SortPosition, InputRecord)> {
        self.load_run(self.first()?, state);
        let (position, record) = self.in_memory.pop_first()?;
        self.memory_bytes -= record.memory_bytes();
        self.count -= 1;
        self.has_changed = true;
        // The count may be too high, since a record that was pushed twice is kept once.
        if self.is_empty() {
            self.count = 0;
            self.latest_ms = None;
        }
        self.bound_memory(state);
        Some((position, record))
    }

    /// Gives the time of `to` to the later records of its input that `is_moved` accepts, so that they precede it.
    pub(crate) fn move_before(
        &mut self,
        to: SortPosition,
        is_moved: impl Fn(&InputRecord) -> bool,
        state: &mut dyn StateStore,
    ) {
        self.restore_skipped();
        let later = self
            .runs
            .iter()
            .filter(|(_, run)| run.last_ms.is_none_or(|last_ms| last_ms > to.time_ms));
        for first in Vec::from_iter(later.map(|(first, _)| *first)) {
            self.load_run(first, state);
        }
        let moved = self.in_memory.extract_if(to.., |position, record| {
            position.input == to.input && is_moved(record)
        });
        for (position, record) in Vec::from_iter(moved) {
            self.in_memory.insert(
                SortPosition {
                    time_ms: to.time_ms,
                    ..position
                },
                record,
            );
        }
        self.has_changed = true;
    }

    /// Lets the later records pass the first one, until [`ReorderBuffer::restore_skipped`] or the next commit.
    pub(crate) fn skip(&mut self, state: &mut dyn StateStore) {
        let Some(first) = self.first() else { return };
        self.load_run(first, state);
        if let Some((position, record)) = self.in_memory.pop_first() {
            self.memory_bytes -= record.memory_bytes();
            self.skipped.push((position, record));
        }
    }

    pub(crate) fn has_skipped(&self) -> bool {
        !self.skipped.is_empty()
    }

    pub(crate) fn restore_skipped(&mut self) {
        for (position, record) in std::mem::take(&mut self.skipped) {
            self.has_changed = true;
            self.keep_in_memory(position, record);
        }
    }

    /// Moves the records from memory to the store. Call it before each commit.
    pub(crate) fn save(&mut self, state: &mut dyn StateStore) {
        self.restore_skipped();
        self.write_runs(state);
    }

    fn write_runs(&mut self, state: &mut dyn StateStore) {
        if !std::mem::take(&mut self.has_changed) {
            return;
        }
        if let Some(short) = self.short_run.take() {
            self.load_run(short, state);
        }
        self.memory_bytes = 0;
        let mut records = std::mem::take(&mut self.in_memory).into_iter().peekable();
        while let Some(&(first, _)) = records.peek() {
            // After a reset of the group's offsets, a run may already begin with the same record.
            let mut run = self.take_run(first, state);
            let mut last_ms = run.is_empty().then_some(first.time_ms);
            for (position, record) in records.by_ref() {
                last_ms = last_ms.map(|_| position.time_ms);
                encode_record(position, &record, &mut run);
                if run.len() >= RUN_BYTES {
                    break;
                }
            }
            for (number, chunk) in run.chunks(CHUNK_BYTES).enumerate() {
                state.put(self.keys.chunk(first, number), Some(chunk.to_vec()));
            }
            let chunks = run.len().div_ceil(CHUNK_BYTES);
            self.runs.insert(first, StoredRun { chunks, last_ms });
            self.short_run = (run.len() < SHORT_RUN_BYTES).then_some(first);
        }
        let summary = self
            .latest_ms
            .map(|latest_ms| [self.count, latest_ms].map(i64::to_be_bytes).concat());
        state.put(self.keys.summary().to_vec(), summary);
    }

    pub(crate) fn first(&self) -> Option<SortPosition> {
        let in_memory = self.in_memory.keys().next();
        in_memory
            .into_iter()
            .chain(self.runs.keys().next())
            .min()
            .copied()
    }

    fn keep_in_memory(&mut self, position: SortPosition, record: InputRecord) {
        self.memory_bytes += record.memory_bytes();
        self.in_memory.insert(position, record);
    }

    fn bound_memory(&mut self, state: &mut dyn StateStore) {
        if self.memory_bytes > MEMORY_BYTES_MAX {
            self.write_runs(state);
        }
    }

    /// Moves the run that begins at this position to memory, if there is one.
    fn load_run(&mut self, first: SortPosition, state: &mut dyn StateStore) {
        if !self.runs.contains_key(&first) {
            return;
        }
        let mut run = Bytes::from(self.take_run(first, state));
        let no_headers = Headers::from(Vec::new());
        while let Some((position, record)) = decode_record(&mut run, &no_headers) {
            self.keep_in_memory(position, record);
        }
    }

    /// Removes the run that begins at this position from the store, and returns its bytes. They are empty if
    /// there is no such run.
    fn take_run(&mut self, first: SortPosition, state: &mut dyn StateStore) -> Vec<u8> {
        let mut run = Vec::new();
        for number in 0..self.runs.remove(&first).map_or(0, |run| run.chunks) {
            let key = self.keys.chunk(first, number);
            // A store that cannot read fails the transaction.
            run.append(&mut state.get(&key).unwrap_or_default());
            state.put(key, None);
        }
        run
    }
}

/// The entry that has the position of a key's last record in the buffer.
#[derive(PartialEq, Eq)]
pub(crate) struct LastOfKey(Vec<u8>);

impl LastOfKey {
    pub(crate) fn new(input: usize, key: &[u8]) -> LastOfKey {
        let mut entry = LAST_OF_KEY_PREFIX.to_vec();
        put_count(input, &mut entry);
        entry.put_slice(&key[..key.len().min(KEY_BYTES_MAX)]);
        LastOfKey(entry)
    }

    pub(crate) fn get(&self, state: &mut dyn StateStore) -> Option<SortPosition> {
        SortPosition::decode(&mut &state.get(&self.0)?[..])
    }

    pub(crate) fn set(self, position: SortPosition, state: &mut dyn StateStore) {
        let mut value = Vec::new();
        position.encode(&mut value);
        state.put(self.0, Some(value));
    }

    /// Removes the entry if the record at this position was the key's last one.
    pub(crate) fn release(&self, position: SortPosition, state: &mut dyn StateStore) {
        if self.get(state) == Some(position) {
            state.put(self.0.clone(), None);
        }
    }
}

impl SortPosition {
    fn encode(self, out: &mut Vec<u8>) {
        out.put_i64(self.time_ms);
        put_count(self.input, out);
        out.put_i64(self.offset);
    }

    fn decode(bytes: &mut impl Buf) -> Option<SortPosition> {
        Some(SortPosition {
            time_ms: bytes.try_get_i64().ok()?,
            input: bytes.try_get_u32().ok()? as usize,
            offset: bytes.try_get_i64().ok()?,
        })
    }
}

fn put_count(count: usize, out: &mut Vec<u8>) {
    out.put_i32(i32::try_from(count).expect("Kafka's counts and lengths have 31 bits"));
}

fn put_bytes(bytes: Option<&[u8]>, out: &mut Vec<u8>) {
    let Some(bytes) = bytes else {
        return out.put_i32(-1);
    };
    put_count(bytes.len(), out);
    out.put_slice(bytes);
}

fn encode_record(position: SortPosition, record: &InputRecord, out: &mut Vec<u8>) {
    position.encode(out);
    out.put_i32(record.partition);
    out.put_i64(record.timestamp);
    put_bytes(record.key.as_deref(), out);
    put_bytes(record.value.as_deref(), out);
    put_count(record.headers.len(), out);
    for (name, value) in record.headers.iter() {
        put_bytes(Some(name.as_bytes()), out);
        put_bytes(value.as_deref(), out);
    }
}

/// Takes the next record from a run; `None` at its end, or if it is damaged. All records without headers
/// share `no_headers`, which saves an allocation for each.
fn decode_record(run: &mut Bytes, no_headers: &Headers) -> Option<(SortPosition, InputRecord)> {
    // The outer `None` means that bytes are missing, and the inner one is a null.
    let take_bytes = |run: &mut Bytes| match usize::try_from(run.try_get_i32().ok()?) {
        Ok(length) => (length <= run.len()).then(|| Some(run.split_to(length))),
        Err(_) => Some(None),
    };
    let take_header = |run: &mut Bytes| {
        let name = String::from_utf8(take_bytes(run)??.into()).ok()?;
        Some((name.into(), take_bytes(run)?))
    };
    let position = SortPosition::decode(run)?;
    let record = InputRecord {
        offset: position.offset,
        partition: run.try_get_i32().ok()?,
        timestamp: run.try_get_i64().ok()?,
        key: take_bytes(run)?,
        value: take_bytes(run)?,
        headers: match run.try_get_u32().ok()? {
            0 => no_headers.clone(),
            count => (0..count).map(|_| take_header(run)).collect::<Option<_>>()?,
        },
    };
    Some((position, record))
}
