//! The lines of standard input, in chunks.
//!
//! A thread of its own reads them, because reading from a terminal cannot be cancelled. Waking the other thread costs
//! more than producing a record, so it passes on all lines of one read together.

use std::cell::RefCell;
use std::io::{self, BufReader, Read};

use bytes::Bytes;
use klamm_client::text::Lines;
use tokio::sync::mpsc;

/// The size of a read.
const READ_BYTES: usize = 128 << 10;

/// How many chunks are read ahead.
const CHUNKS_AHEAD: usize = 4;

/// Lines without their ends.
#[derive(Default)]
pub struct Chunk {
    bytes: Vec<u8>,
    ends: Vec<usize>,
    /// How many bytes of the input were read up to here.
    pub position: u64,
}

impl Chunk {
    pub fn lines(self) -> impl ExactSizeIterator<Item = Bytes> {
        let (bytes, mut start) = (Bytes::from(self.bytes), 0);
        let ends = self.ends.into_iter();
        ends.map(move |end| bytes.slice(std::mem::replace(&mut start, end)..end))
    }
}

/// These bytes as the only line.
pub fn one(bytes: Vec<u8>) -> mpsc::Receiver<io::Result<Chunk>> {
    let (sender, chunks) = mpsc::channel(1);
    let chunk = Chunk {
        ends: vec![bytes.len()],
        bytes,
        position: 0,
    };
    assert!(sender.try_send(Ok(chunk)).is_ok(), "a new channel has room");
    chunks
}

/// Starts reading. It ends after an error, and after a line of more than `longest` bytes, which is cut off beyond that.
pub fn read(longest: usize) -> mpsc::Receiver<io::Result<Chunk>> {
    let (sender, chunks) = mpsc::channel(CHUNKS_AHEAD);
    std::thread::spawn(move || {
        let pending = RefCell::new(Chunk::default());
        let input = Input {
            pending: &pending,
            sender: &sender,
        };
        let mut lines = Lines::new(BufReader::with_capacity(READ_BYTES, input));
        let failed = loop {
            let line = match lines.next_line(longest) {
                Ok(Some(line)) => line,
                other => break other.err(),
            };
            let chunk = &mut *pending.borrow_mut();
            chunk.bytes.extend_from_slice(&line);
            chunk.ends.push(chunk.bytes.len());
            if line.len() > longest {
                break None;
            }
        };
        let mut last = [Ok(pending.take())].into_iter().chain(failed.map(Err));
        last.try_for_each(|result| sender.blocking_send(result).ok())
    });
    chunks
}

/// Standard input, which passes on the lines so far before each read, as that may wait.
struct Input<'a> {
    pending: &'a RefCell<Chunk>,
    sender: &'a mpsc::Sender<io::Result<Chunk>>,
}

impl Read for Input<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let pending = &mut *self.pending.borrow_mut();
        if !pending.ends.is_empty() {
            let next = Chunk {
                bytes: Vec::with_capacity(pending.bytes.len()),
                ends: Vec::with_capacity(pending.ends.len()),
                position: pending.position,
            };
            let sent = self.sender.blocking_send(Ok(std::mem::replace(pending, next)));
            sent.map_err(|_| io::ErrorKind::BrokenPipe)?;
        }
        let count = io::stdin().read(buffer)?;
        pending.position += count as u64;
        Ok(count)
    }
}
