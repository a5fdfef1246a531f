//! Outgoing responses: one vectored write sends parts of several responses, and `sendfile` the records that lie in a
//! file. Bytes that a client has not read yet wait in memory, which [`UnsentResponses`] bounds for all connections
//! together.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Cursor, IoSlice};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use klamm_storage::sys::MappedFile;
use klamm_support::socket;
use tokio::sync::Notify;

use super::lock::lock;
use super::socket::Socket;
use crate::ConnectionId;
use crate::base::limits::UNSENT_BYTES_MAX;
use crate::codec::Encoded;
use crate::state_memory::{MemoryLimit, MemoryShare};

/// Most parts in one write.
const PARTS: usize = 64;

/// The capacity for parts that a connection keeps between its responses.
const KEPT_PARTS: usize = 4;

/// Writing goes on after a write that the socket took whole, until this many bytes have left.
const ROUND_BYTES: usize = 256 << 10;

/// TLS gets records from a file in copies of this size.
const COPIED_BYTES: usize = 64 << 10;

/// A client that would have read its responses within this time, at its read rate so far, keeps its connection.
const DRAIN_GRACE: Duration = Duration::from_secs(1);

/// Added to the bytes that a client has read: without it, a client that has just begun would have a read rate
/// of zero.
const HEAD_START: usize = 64 << 10;

/// Bytes that are not yet in the socket.
#[derive(Default)]
pub(super) struct ResponseWriter {
    parts: VecDeque<Chunk>,
    bytes: usize,
    own_bytes: usize,
}

struct Chunk {
    content: Content,
    /// The memory that sending this part frees: that of the whole response for its last part, otherwise 0.
    frees: usize,
}

enum Content {
    Own(Cursor<Vec<u8>>),
    /// Shared bytes, with their file if they are part of a memory mapping.
    Shared(Bytes, Option<MappedFile>),
}

impl Chunk {
    fn unsent(&self) -> &[u8] {
        match &self.content {
            Content::Own(bytes) => bytes.chunk(),
            Content::Shared(bytes, _) => bytes,
        }
    }

    fn advance(&mut self, count: usize) {
        match &mut self.content {
            Content::Own(bytes) => bytes.advance(count),
            Content::Shared(bytes, _) => bytes.advance(count),
        }
    }

    fn has_file(&self) -> bool {
        matches!(self.content, Content::Shared(_, Some(_)))
    }
}

impl ResponseWriter {
    /// Adds a response. `own_bytes` is its memory without the records that are slices of a log.
    pub(super) fn push(&mut self, response: Encoded, own_bytes: usize) {
        self.bytes += response.size();
        let mut push = |content| self.parts.push_back(Chunk { content, frees: 0 });
        match response {
            Encoded::Whole(bytes) => push(Content::Own(Cursor::new(bytes))),
            Encoded::Parts(parts) => {
                for bytes in parts.into_iter().filter(|part| !part.is_empty()) {
                    let file = MappedFile::of(&bytes);
                    push(Content::Shared(bytes, file));
                }
            }
        }
        if let Some(last) = self.parts.back_mut() {
            last.frees += own_bytes;
            self.own_bytes += own_bytes;
        }
    }

    /// Bytes that are not sent yet.
    pub(super) fn waiting(&self) -> usize {
        self.bytes
    }

    /// The memory that the unsent bytes hold.
    pub(super) fn own_bytes(&self) -> usize {
        self.own_bytes
    }

    /// Writes some parts. Returns how many bytes the socket took, 0 if it takes none for now.
    ///
    /// # Errors
    /// The connection is broken.
    pub(super) fn write(&mut self, stream: &mut Socket) -> io::Result<usize> {
        let mut all = 0;
        while !self.parts.is_empty() && all < ROUND_BYTES {
            let (written, offered) = match self.write_once(stream) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                result => result?,
            };
            self.note_sent(written);
            all += written;
            if written < offered {
                break;
            }
        }
        Ok(all)
    }

    /// Makes one system call. Returns how many bytes the socket took, and how many it was offered.
    fn write_once(&mut self, stream: &mut Socket) -> io::Result<(usize, usize)> {
        if !stream.sends_files() {
            self.copy_from_file()?;
        }
        if let Some(Content::Shared(bytes, file)) = self.parts.front_mut().map(|part| &mut part.content)
            && let Some(mapped) = file
        {
            match stream.try_send_file(mapped, bytes)? {
                Some(written) => return Ok((written, bytes.len())),
                None => *file = None,
            }
        }
        let mut slices = [IoSlice::new(&[]); PARTS];
        let (mut count, mut offered) = (0, 0);
        for (slice, part) in slices
            .iter_mut()
            .zip(self.parts.iter().take_while(|part| !part.has_file()))
        {
            *slice = IoSlice::new(part.unsent());
            (count, offered) = (count + 1, offered + slice.len());
        }
        let written = match self.parts.get(count).is_some_and(Chunk::has_file) {
            true => stream.try_write_before_file(&slices[..count]),
            false => stream.try_write_vectored(&slices[..count]),
        };
        Ok((written?, offered))
    }

    /// If the next bytes lie in a file, replaces some of them with a copy. Encrypting them from the file's mapping would
    /// end the process once an operator shortens the file.
    fn copy_from_file(&mut self) -> io::Result<()> {
        let Some(part) = self.parts.front_mut() else {
            return Ok(());
        };
        let Content::Shared(bytes, Some(file)) = &mut part.content else {
            return Ok(());
        };
        let copy = file.copy(&bytes[..bytes.len().min(COPIED_BYTES)])?;
        bytes.advance(copy.len());
        let (is_last, content) = (bytes.is_empty(), Content::Own(Cursor::new(copy)));
        match is_last {
            true => part.content = content,
            false => self.parts.push_front(Chunk { content, frees: 0 }),
        }
        Ok(())
    }

    fn note_sent(&mut self, mut written: usize) {
        self.bytes -= written;
        while let Some(part) = self.parts.front_mut() {
            if written < part.unsent().len() {
                return part.advance(written);
            }
            written -= part.unsent().len();
            self.own_bytes -= part.frees;
            self.parts.pop_front();
        }
        // An idle connection holds next to no memory for responses.
        self.parts.shrink_to(KEPT_PARTS);
    }
}

/// Bounds the memory of responses that clients have not read yet, over all connections.
///
/// The size of a response is known only once it exists, so a response cannot wait for memory. Over the limit,
/// the broker closes the connections that would take longest to read the rest, at their read rate so far.
pub(super) struct UnsentResponses {
    bytes_max: usize,
    /// What a connection counts for the unsent bytes in its socket.
    socket_bytes: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    bytes: usize,
    holders: BTreeMap<ConnectionId, UnsentConnection>,
}

struct UnsentConnection {
    bytes: usize,
    /// Bytes that the client has read since responses began to wait for it.
    taken: usize,
    since: Instant,
    wake: Arc<Notify>,
    /// Its connection is ending, and its memory is no longer counted.
    is_evicted: bool,
}

impl UnsentResponses {
    pub(super) fn new(limit: MemoryLimit) -> UnsentResponses {
        let bytes_max = limit.fit_bytes(MemoryShare::UnsentResponses, UNSENT_BYTES_MAX);
        // Sockets may fill the whole share, also where that is larger than the bound on responses.
        let sockets_max = limit.fit_count(MemoryShare::UnsentResponses, usize::MAX, socket::UNSENT_BYTES_MAX);
        UnsentResponses {
            bytes_max,
            socket_bytes: bytes_max / sockets_max.max(1),
            state: Mutex::default(),
        }
    }

    /// Notes that `bytes` of a connection's responses wait, and that its client has just read `taken`. Returns
    /// whether the connection may stay open; notifies `wake` once it must close.
    pub(super) fn hold(
        &self,
        id: ConnectionId,
        bytes: usize,
        taken: usize,
        wake: &Arc<Notify>,
        now: Instant,
    ) -> bool {
        let mut state = lock(&self.state);
        let holder = state.holders.entry(id).or_insert_with(|| UnsentConnection {
            bytes: 0,
            taken: 0,
            since: now,
            wake: Arc::clone(wake),
            is_evicted: false,
        });
        if holder.is_evicted {
            return false;
        }
        holder.taken += taken;
        let bytes = bytes + self.socket_bytes;
        let before = std::mem::replace(&mut holder.bytes, bytes);
        state.bytes = state.bytes - before + bytes;
        if state.bytes > self.bytes_max && bytes > before {
            state.evict_slowest(self.bytes_max, id, now);
        }
        true
    }

    /// Restarts the measurement of a client's read rate. A connection that was evicted stays evicted.
    pub(super) fn restart(&self, id: ConnectionId, now: Instant) {
        if let Some(holder) = lock(&self.state).holders.get_mut(&id) {
            (holder.taken, holder.since) = (0, now);
        }
    }

    /// Bytes of all responses that wait.
    pub(super) fn bytes(&self) -> usize {
        lock(&self.state).bytes
    }

    /// Stops counting a connection whose responses have all been sent.
    pub(super) fn release(&self, id: ConnectionId) {
        let mut state = lock(&self.state);
        if let Some(holder) = state.holders.remove(&id).filter(|holder| !holder.is_evicted) {
            state.bytes -= holder.bytes;
        }
    }
}

impl State {
    /// Closes the slowest connections until the rest fit; never the one that has just got a response.
    fn evict_slowest(&mut self, bytes_max: usize, newest: ConnectionId, now: Instant) {
        let holders = self.holders.iter_mut();
        let mut slow: Vec<(Duration, &mut UnsentConnection)> = holders
            .filter(|(id, holder)| **id != newest && !holder.is_evicted)
            .map(|(_, holder)| (holder.time_to_drain(now), holder))
            .filter(|(time_to_drain, _)| *time_to_drain > DRAIN_GRACE)
            .collect();
        // Sort by memory times time: a chunked response that waits to be continued is slow too, but small.
        slow.sort_unstable_by_key(|(time, holder)| {
            std::cmp::Reverse(time.as_millis() * holder.bytes as u128)
        });
        for (_, holder) in slow {
            if self.bytes <= bytes_max {
                return;
            }
            holder.is_evicted = true;
            self.bytes -= holder.bytes;
            holder.wake.notify_one();
        }
    }
}

impl UnsentConnection {
    /// How long the client needs to read the waiting bytes, at its read rate so far.
    fn time_to_drain(&self, now: Instant) -> Duration {
        let share = self.bytes as f64 / (self.taken + HEAD_START) as f64;
        now.duration_since(self.since).mul_f64(share)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn a_response_holds_its_memory_until_its_last_byte_is_sent_and_none_for_slices_of_a_log() {
        let mut writer = ResponseWriter::default();
        let part = |length| Bytes::from(vec![0; length]);
        writer.push(Encoded::Parts(vec![part(4), part(10), part(0)]), 14);
        writer.push(Encoded::Parts(vec![part(4), part(1000)]), 4);
        assert_eq!((writer.waiting(), writer.own_bytes()), (1018, 18));
        writer.note_sent(13);
        assert_eq!((writer.waiting(), writer.own_bytes()), (1005, 18));
        writer.note_sent(2);
        assert_eq!((writer.waiting(), writer.own_bytes()), (1003, 4));
        writer.note_sent(1003);
        assert_eq!((writer.waiting(), writer.own_bytes()), (0, 0));
    }

    #[tokio::test]
    async fn records_from_a_file_leave_between_the_other_parts_however_little_the_socket_takes() {
        use klamm_storage::sys::{Fs, Mode, RealFs};
        use tokio::io::{AsyncReadExt, Interest};
        use tokio::net::{TcpListener, TcpStream};

        let dir = tempfile::tempdir().unwrap();
        let open = |name| RealFs.open(&dir.path().join(name), Mode::Create).unwrap();
        let (file, closed) = (open("open"), open("closed"));
        let content = Bytes::from_iter((0..2 * MIB as u32).flat_map(u32::to_be_bytes));
        let [sent, written] = [&file, &closed].map(|file| {
            file.write_at(0, std::slice::from_ref(&content)).unwrap();
            file.map_for_sendfile(7, content.len() - 10).unwrap()
        });
        drop(closed);
        let parts = vec![Bytes::from("head"), sent.clone(), sent, "middle".into(), written];
        let expected = [&parts.concat()[..], b"next"].concat();
        let mut writer = ResponseWriter::default();
        writer.push(Encoded::Parts(parts), 0);
        writer.push(Encoded::Whole(b"next".to_vec()), 4);
        assert_eq!(writer.parts.iter().filter(|part| part.has_file()).count(), 3);

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let mut stream = Socket::Tcp(listener.accept().await.unwrap().0);
        let send = async move {
            while writer.waiting() > 0 {
                stream.ready(Interest::WRITABLE).await.unwrap();
                writer.write(&mut stream).unwrap();
            }
            drop(stream);
        };
        let mut received = Vec::new();
        tokio::join!(send, client.read_to_end(&mut received)).1.unwrap();
        assert!(received == expected);
    }

    #[test]
    fn tls_gets_copies_of_records_from_a_file_and_an_error_once_that_is_emptied() {
        use klamm_storage::sys::{Fs, Mode, RealFs};

        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("segment");
        let content = Vec::from_iter((0..50_000_u32).flat_map(u32::to_be_bytes));
        std::fs::write(&path, &content).unwrap();
        let file = RealFs.open(&path, Mode::Read).unwrap();
        let records = file.map_for_sendfile(0, content.len()).unwrap();
        let mut writer = ResponseWriter::default();
        writer.push(Encoded::Parts(vec![records.clone(), records]), 0);
        let mut sent = Vec::new();
        while sent.len() < content.len() {
            writer.copy_from_file().unwrap();
            assert!(!writer.parts[0].has_file());
            sent.extend_from_slice(writer.parts[0].unsent());
            writer.note_sent(writer.parts[0].unsent().len());
        }
        assert!(sent == content);
        std::fs::write(&path, "").unwrap();
        assert!(writer.copy_from_file().is_err());
    }

    #[test]
    fn full_sockets_count_under_a_memory_limit_although_their_records_are_in_files() {
        let wake = Arc::new(Notify::new());
        let start = Instant::now();
        let survivors = |limit| {
            let unsent = UnsentResponses::new(MemoryLimit(limit));
            let hold =
                |id: &u64| unsent.hold(ConnectionId(*id), 0, 0, &wake, start + Duration::from_secs(*id));
            assert_eq!((0..1100).filter(hold).count(), 1100);
            (0..1100).filter(hold).count()
        };
        assert_eq!(
            [Some(256 * MIB), Some(1024 * MIB), None].map(survivors),
            [256, 1024, 1100]
        );
    }

    #[test]
    fn unread_responses_are_evicted_when_responses_take_too_much_memory() {
        let (unsent, wake, start) = (
            UnsentResponses::new(MemoryLimit::default()),
            Arc::new(Notify::new()),
            Instant::now(),
        );
        let hold = |id, bytes, taken, ms| {
            let now = start + Duration::from_millis(ms);
            unsent.hold(ConnectionId(id), bytes, taken, &wake, now)
        };
        // One client reads slowly but steadily; the others do not read.
        assert!(hold(0, 20 * MIB, 0, 0));
        for id in 1..=11 {
            assert!(hold(id, 4 * MIB, 0, 0));
        }
        assert!(hold(0, 10 * MIB, 10 * MIB, 500), "all of it has room");
        assert!(hold(12, 10 * MIB, 0, 500) && hold(13, 4 * MIB, 0, 500));
        (1..=11).for_each(|id| unsent.restart(ConnectionId(id), start));
        let left: Vec<u64> = (0..=13).filter(|id| hold(*id, 0, 0, 500)).collect();
        assert_eq!(left.len(), 13, "{left:?}: one has made room");
        assert!([0, 12, 13].iter().all(|id| left.contains(id)));
        (0..=13).for_each(|id| unsent.release(ConnectionId(id)));
        assert_eq!(lock(&unsent.state).bytes, 0);
    }
}
