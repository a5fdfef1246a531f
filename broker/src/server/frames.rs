//! Reads frames from a socket: four bytes of length, then a request. Memory is allocated only for bytes that have
//! arrived.
//!
//! Small frames are read into a per-thread buffer, and copied out one by one. So no request keeps its
//! neighbours in memory, and an idle connection has no buffer. Larger frames have a buffer that grows as
//! bytes arrive. After a long frame the next one is likely to be as long, so it is read into a buffer that it can keep.

use std::cell::RefCell;
use std::io;
use std::sync::Arc;

use bytes::{Buf, Bytes};

use super::closing::ReadError;
use super::fair::{Permit, PermitWaiter};
use super::memory::{LARGE_HEAD, MemoryCharge, RequestMemory};
use super::socket::Socket;
use crate::base::limits::{LARGE_FRAME_BYTES, SMALL_FRAME_BYTES};
use crate::base::small_list::SmallList;
use crate::connection;

/// Bytes read at a time while the length of the frame is unknown.
const SCRATCH: usize = 64 << 10;

/// Bytes of a frame's length.
const LENGTH_BYTES: usize = 4;

/// First capacity for a frame that is not complete yet.
const BEGUN_MIN: usize = 1 << 10;

/// The minimum number of bytes that a read charges to the budget.
const CHARGE_MIN: usize = 1 << 10;

/// The maximum number of bytes of a large frame that the connection reads before it does other work.
const CHUNK: usize = 256 << 10;

/// The size of a buffer for an expected frame is a multiple of this, so that the allocator can reuse the last one.
const EXPECTED_STEP: usize = 1 << 10;

/// A frame keeps a buffer whose unused part is at most its size divided by this.
const UNUSED_SHARE: usize = 16;

thread_local! {
    static BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// A complete frame without its length, and the memory charged for it.
pub(super) struct ReceivedFrame {
    pub(super) frame: Bytes,
    pub(super) charge: MemoryCharge,
}

/// The condition that the reader waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadWait {
    /// Nothing: the socket may have more.
    Again,
    /// More bytes from the client.
    Readable,
    /// Fewer requests in flight on the connection.
    FreeSlot,
    /// Memory: bytes of the budget, or the large slot. The connection is woken.
    Memory,
}

/// Reads the frames of one connection.
pub(super) struct FrameReader {
    memory: Arc<RequestMemory>,
    waiter: PermitWaiter,
    limit: usize,
    /// Bytes that were read and not yet cut into frames, and the memory charged for them.
    stash: Option<(Vec<u8>, MemoryCharge)>,
    partial: Option<PartialFrame>,
    permit: Option<Permit>,
    /// The size of the previous frame, if the next one is read into a buffer of its own.
    expected_size: Option<usize>,
}

struct PartialFrame {
    size: usize,
    /// They begin with the frame's length.
    bytes: Vec<u8>,
    charge: MemoryCharge,
}

impl PartialFrame {
    /// The part of the request that has arrived.
    fn request(&self) -> &[u8] {
        &self.bytes[LENGTH_BYTES..]
    }
}

impl ReceivedFrame {
    /// Takes a buffer with a frame's length and all of its bytes.
    fn in_place(mut bytes: Vec<u8>, charge: MemoryCharge) -> ReceivedFrame {
        // A log may keep the frame's records in memory, and counts only their size.
        if bytes.capacity() - bytes.len() > bytes.len() / UNUSED_SHARE {
            bytes.shrink_to_fit();
        }
        let mut frame = Bytes::from(bytes);
        frame.advance(LENGTH_BYTES);
        ReceivedFrame { frame, charge }
    }
}

impl FrameReader {
    /// `limit` is the size of the largest allowed frame. `waiter` is woken when memory that the reader has waited for
    /// is free.
    pub(super) fn new(memory: Arc<RequestMemory>, limit: usize, waiter: PermitWaiter) -> FrameReader {
        FrameReader {
            memory,
            waiter,
            limit,
            stash: None,
            partial: None,
            permit: None,
            expected_size: None,
        }
    }

    /// Whether part of a frame has arrived.
    pub(super) fn is_amid_frame(&self) -> bool {
        self.partial.is_some() || self.stash.is_some()
    }

    /// Bytes of the incomplete frame, including its length field.
    pub(super) fn arrived(&self) -> usize {
        match (&self.partial, &self.stash) {
            (Some(partial), _) => partial.bytes.len(),
            (None, Some((bytes, _))) => bytes.len(),
            (None, None) => 0,
        }
    }

    /// Whether part of a frame has arrived, and its length is known.
    pub(super) fn has_begun(&self) -> bool {
        self.partial.is_some()
    }

    /// Whether the incomplete frame is too long to count as small.
    pub(super) fn is_amid_large(&self) -> bool {
        self.partial
            .as_ref()
            .is_some_and(|partial| partial.size > SMALL_FRAME_BYTES)
    }

    /// Whether the incomplete frame may be a Fetch, and does not need the large slot.
    pub(super) fn is_amid_fetch(&self) -> bool {
        self.partial.as_ref().is_some_and(|partial| {
            partial.size <= LARGE_FRAME_BYTES
                && (partial.request().len() < 2 || connection::is_fetch(partial.request()))
        })
    }

    /// Whether other connections wait for memory that the incomplete frame holds: the large slot, or part of the
    /// budget.
    #[inline]
    pub(super) fn delays_others(&self) -> bool {
        self.partial
            .as_ref()
            .is_some_and(|partial| match partial.charge.slot() {
                Some(slot) => slot.is_contended(),
                None => self.memory.is_short(),
            })
    }

    /// Reads once, and adds up to `free_slots` whole frames to `frames`.
    ///
    /// # Errors
    /// No further frame can come. After [`ReadError::Closed`], pending requests still get their responses; after any
    /// other error the connection is closed at once.
    pub(super) fn read(
        &mut self,
        stream: &mut Socket,
        free_slots: usize,
        frames: &mut SmallList<ReceivedFrame>,
    ) -> Result<ReadWait, ReadError> {
        if free_slots == 0 {
            return Ok(ReadWait::FreeSlot);
        }
        if self.partial.is_some() {
            return self.read_partial(stream, frames);
        }
        match self.stash.take() {
            // Fewer than four bytes are an incomplete length: read on.
            Some((bytes, charge)) if bytes.len() >= 4 => {
                self.take_frames(&bytes, charge, free_slots, frames)?;
                Ok(ReadWait::Again)
            }
            stash if !stream.may_have_bytes() => {
                self.stash = stash;
                Ok(ReadWait::Readable)
            }
            None if let Some(size) = self.expected_size => {
                self.read_expected(stream, size, free_slots, frames)
            }
            stash => self.read_scratch(stream, stash, free_slots, frames),
        }
    }

    /// Reads into a new buffer for a frame of about this size. If such a frame comes, it keeps the buffer.
    fn read_expected(
        &mut self,
        stream: &mut Socket,
        expected_size: usize,
        free_slots: usize,
        frames: &mut SmallList<ReceivedFrame>,
    ) -> Result<ReadWait, ReadError> {
        // The buffer is larger than the frame, so a read of just that frame shows that the socket is empty.
        let most = (LENGTH_BYTES + expected_size + 1).next_multiple_of(EXPECTED_STEP);
        let Some(mut charge) = self.memory.charge(most, most, false, &self.waiter) else {
            // The failed charge has asked for a wake-up, which the end of the next charge causes. Another attempt would spin.
            self.expected_size = None;
            return self.read_scratch(stream, None, free_slots, frames);
        };
        let mut bytes = Vec::with_capacity(most);
        match stream.try_append(&mut bytes, most) {
            Ok(0) => return Err(ReadError::Closed),
            Ok(read) => charge.shrink(read),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(ReadWait::Readable),
            Err(error) => return Err(error.into()),
        }
        let length = bytes.first_chunk().map(|length| i32::from_be_bytes(*length));
        match length.map(|length| self.check(length)).transpose()? {
            Some(size) if size > SMALL_FRAME_BYTES && LENGTH_BYTES + size <= bytes.len() => {
                let end = LENGTH_BYTES + size;
                let mut later = SmallList::new();
                let own_charge = charge.split(end);
                self.expect_after(size);
                self.take_frames(&bytes[end..], charge, free_slots - 1, &mut later)?;
                bytes.truncate(end);
                frames.push(ReceivedFrame::in_place(bytes, own_charge));
                frames.extend(later);
            }
            Some(size) if size > bytes.len() && most <= 2 * bytes.len() => {
                self.expect_after(size);
                self.partial = Some(PartialFrame { size, bytes, charge });
            }
            _ => self.take_frames(&bytes, charge, free_slots, frames)?,
        }
        Ok(ReadWait::Again)
    }

    /// Notes the size of a frame that has begun.
    fn expect_after(&mut self, size: usize) {
        self.expected_size = (SMALL_FRAME_BYTES < size && size < CHUNK).then_some(size);
    }

    fn read_scratch(
        &mut self,
        stream: &mut Socket,
        stash: Option<(Vec<u8>, MemoryCharge)>,
        free_slots: usize,
        frames: &mut SmallList<ReceivedFrame>,
    ) -> Result<ReadWait, ReadError> {
        let Some(mut charge) = self.memory.charge(SCRATCH, CHARGE_MIN, true, &self.waiter) else {
            self.stash = stash;
            return Ok(ReadWait::Memory);
        };
        BUFFER.with_borrow_mut(|buffer| {
            buffer.resize(SCRATCH, 0);
            let kept = stash.as_ref().map_or(0, |(bytes, _)| bytes.len());
            if let Some((bytes, _)) = &stash {
                buffer[..kept].copy_from_slice(bytes);
            }
            let end = SCRATCH.min(kept + charge.bytes());
            let read = match stream.try_read(&mut buffer[kept..end]) {
                Ok(0) if kept == 0 => return Err(ReadError::Closed),
                Ok(0) => return Err(ReadError::Truncated),
                Ok(read) => read,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.stash = stash;
                    return Ok(ReadWait::Readable);
                }
                Err(error) => return Err(error.into()),
            };
            charge.shrink(read);
            if let Some((_, kept)) = stash {
                charge.add(kept);
            }
            self.take_frames(&buffer[..kept + read], charge, free_slots, frames)?;
            // A read that did not fill the buffer has most likely emptied the socket.
            Ok(if kept + read < end {
                ReadWait::Readable
            } else {
                ReadWait::Again
            })
        })
    }

    /// Cuts complete frames out of the bytes. The rest becomes the stash or the partial frame.
    fn take_frames(
        &mut self,
        mut bytes: &[u8],
        mut charge: MemoryCharge,
        free_slots: usize,
        frames: &mut SmallList<ReceivedFrame>,
    ) -> Result<(), ReadError> {
        let most = frames.len() + free_slots;
        while let Some((length, rest)) = bytes.split_first_chunk::<4>() {
            if frames.len() == most {
                break;
            }
            let size = self.check(i32::from_be_bytes(*length))?;
            self.expect_after(size);
            if rest.len() < size {
                let mut begun = Vec::with_capacity(LENGTH_BYTES + size.min(BEGUN_MIN.max(2 * rest.len())));
                begun.extend_from_slice(bytes);
                self.partial = Some(PartialFrame {
                    size,
                    bytes: begun,
                    charge,
                });
                return Ok(());
            }
            let (frame, rest) = rest.split_at(size);
            frames.push(ReceivedFrame {
                frame: Bytes::copy_from_slice(frame),
                charge: charge.split(size + 4),
            });
            bytes = rest;
        }
        if !bytes.is_empty() {
            self.stash = Some((bytes.to_vec(), charge));
        }
        Ok(())
    }

    fn check(&self, length: i32) -> Result<usize, ReadError> {
        let size = usize::try_from(length).map_err(|_| ReadError::Length(length))?;
        if size > self.limit {
            return Err(ReadError::TooLarge {
                size: length,
                limit: self.limit,
            });
        }
        Ok(size)
    }

    fn read_partial(
        &mut self,
        stream: &mut Socket,
        frames: &mut SmallList<ReceivedFrame>,
    ) -> Result<ReadWait, ReadError> {
        let Some(partial) = &mut self.partial else {
            return Ok(ReadWait::Again);
        };
        let arrived = partial.request().len();
        let mut chunk = (partial.size - arrived).min(CHUNK);
        if partial.charge.slot().is_none() {
            let needs_slot = partial.size > LARGE_FRAME_BYTES && arrived >= LARGE_HEAD;
            let charge = if needs_slot {
                None
            } else {
                let small = partial.size <= SMALL_FRAME_BYTES;
                self.memory
                    .charge(chunk, CHARGE_MIN.min(chunk), small, &self.waiter)
            };
            match charge {
                Some(charge) => {
                    chunk = charge.bytes();
                    partial.charge.add(charge);
                }
                None => {
                    let permit = self.permit.get_or_insert_with(|| {
                        match partial.size > LARGE_FRAME_BYTES && connection::is_produce(partial.request()) {
                            true => self.memory.share_slot(partial.size, self.limit, &self.waiter),
                            false => self.memory.claim_slot(&self.waiter),
                        }
                    });
                    if !permit.is_granted() {
                        return Ok(ReadWait::Memory);
                    }
                }
            }
            // If this connection has been granted the large slot, the frame keeps it. A permit that is still queued is
            // cancelled.
            if let Some(permit) = self.permit.take()
                && permit.is_granted()
            {
                partial.charge.use_slot(permit);
            }
        }
        if partial.bytes.capacity() - partial.bytes.len() < chunk {
            let wanted = partial.size.min((2 * arrived).max(arrived + chunk));
            partial.bytes.reserve_exact(wanted - arrived);
        }
        let read = stream.try_append(&mut partial.bytes, chunk);
        partial.charge.shrink(partial.bytes.len());
        match read {
            Ok(0) => Err(ReadError::Truncated),
            Ok(_) if partial.request().len() < partial.size => Ok(ReadWait::Again),
            Ok(_) => {
                if let Some(PartialFrame { bytes, charge, .. }) = self.partial.take() {
                    frames.push(ReceivedFrame::in_place(bytes, charge));
                }
                Ok(ReadWait::Again)
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(ReadWait::Readable),
            Err(error) => Err(error.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;
    use tokio::net::UnixStream;

    use super::*;
    use crate::base::random::Random;

    /// Once the length has arrived, the time limit for the rest of the frame runs.
    #[tokio::test]
    async fn each_byte_of_a_frame_and_of_its_length_is_progress() {
        let memory = RequestMemory::new(1 << 20);
        let mut reader = FrameReader::new(Arc::clone(&memory), 1000, PermitWaiter::default());
        let (mut client, stream) = UnixStream::pair().unwrap();
        let mut stream = Socket::Pipe(stream);
        let mut frames = SmallList::new();
        let mut arrived = Vec::new();
        for bytes in [&[0, 0][..], &[0, 3], b"ab", b"c"] {
            client.write_all(bytes).await.unwrap();
            stream.ready(tokio::io::Interest::READABLE).await.unwrap();
            while reader.read(&mut stream, 9, &mut frames).unwrap() == ReadWait::Again {}
            arrived.push(reader.arrived());
        }
        assert_eq!(arrived, [2, 4, 6, 0]);
        assert_eq!(frames[0].frame, b"abc"[..]);
        frames.clear();
        assert_eq!(memory.used(), 0);
    }

    #[tokio::test]
    async fn a_frame_arrives_although_the_budget_has_no_buffer_of_the_expected_size() {
        let memory = RequestMemory::new(1 << 20);
        let waiter = PermitWaiter::default();
        let mut reader = FrameReader::new(Arc::clone(&memory), 1 << 20, waiter.clone());
        reader.expect_after(100_000);
        let _others = memory.charge(1 << 20, 1, false, &waiter);
        let (mut client, stream) = UnixStream::pair().unwrap();
        let mut stream = Socket::Pipe(stream);
        let mut frames = SmallList::new();
        for bytes in [&[0, 0][..], &[0, 1, 7]] {
            client.write_all(bytes).await.unwrap();
            stream.ready(tokio::io::Interest::READABLE).await.unwrap();
            while reader.read(&mut stream, 9, &mut frames).unwrap() == ReadWait::Again {}
            assert_eq!(
                reader.expected_size, None,
                "each further attempt would wake the connection"
            );
        }
        assert_eq!(frames[0].frame, [7][..]);
    }

    /// Sizes repeat and change, and writes end anywhere.
    #[tokio::test]
    async fn frames_arrive_whole_and_in_order_whatever_size_was_expected() {
        for seed in 0..40 {
            println!("seed {seed}");
            let mut random = Random::new(seed);
            let mut below = |end: usize| random.next() as usize % end;
            let mut size = 0;
            let requests: Vec<Vec<u8>> = (0..12_u8)
                .map(|number| {
                    size = [
                        size,
                        size,
                        size + below(2_000),
                        below(100),
                        below(90_000),
                        below(300_000),
                    ][below(6)];
                    (0..size).map(|at| (at as u8).wrapping_add(number)).collect()
                })
                .collect();
            let memory = RequestMemory::new([1 << 19, 1 << 22][below(2)]);
            let mut reader = FrameReader::new(Arc::clone(&memory), 1 << 20, PermitWaiter::default());
            let (mut client, stream) = UnixStream::pair().unwrap();
            let mut stream = Socket::Pipe(stream);
            let (mut unsent, mut received) = (Vec::new(), Vec::new());
            for (number, request) in requests.iter().enumerate() {
                unsent.extend_from_slice(&(request.len() as i32).to_be_bytes());
                unsent.extend_from_slice(request);
                let is_whole = number + 1 == requests.len() || below(2) == 0;
                let count = if is_whole {
                    unsent.len()
                } else {
                    below(unsent.len())
                };
                for part in unsent[..count].chunks(100_000) {
                    let (mut part, free_slots) = (part, 1 + below(3));
                    while !part.is_empty() {
                        part = &part[client.write(part).await.unwrap()..];
                        stream.ready(tokio::io::Interest::READABLE).await.unwrap();
                        let mut frames = SmallList::new();
                        while reader.read(&mut stream, free_slots, &mut frames).unwrap() == ReadWait::Again
                            || stream.may_have_bytes()
                        {
                            assert!(frames.len() <= free_slots);
                            received.extend(frames.drain(..).map(|received| received.frame));
                        }
                        received.extend(frames.drain(..).map(|received| received.frame));
                        assert_eq!(memory.used(), reader.arrived());
                    }
                }
                unsent.drain(..count);
            }
            assert!(received == requests);
        }
    }
}
