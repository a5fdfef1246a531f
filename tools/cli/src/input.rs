//! The lines of standard input, in chunks.
//!
//! A thread of its own reads them, because reading from a terminal cannot be cancelled. Waking the other thread costs
//! more than producing a record, so it passes on all lines of one read together.

use std::cell::RefCell;
use std::io::{self, BufRead, BufReader, Read};

use bytes::Bytes;
use klamm_support::text::Lines;
use tokio::sync::mpsc;

use crate::json_record;

/// The size of a read.
const READ_BYTES: usize = 128 << 10;

/// How many chunks are read ahead.
const CHUNKS_AHEAD: usize = 4;

/// The largest JSON array, which is read as a whole.
const ARRAY_BYTES_MAX: usize = 512 << 20;

/// Lines without their ends.
#[derive(Default)]
pub(crate) struct Chunk {
    bytes: Vec<u8>,
    ends: Vec<usize>,
    /// How many bytes of the input were read up to here.
    pub position: u64,
    /// Whether they are the elements of a JSON array.
    pub is_array: bool,
}

impl Chunk {
    pub(crate) fn lines(self) -> impl ExactSizeIterator<Item = Bytes> {
        let (bytes, mut start) = (Bytes::from(self.bytes), 0);
        let ends = self.ends.into_iter();
        ends.map(move |end| bytes.slice(std::mem::replace(&mut start, end)..end))
    }
}

/// These bytes as the only line.
pub(crate) fn one(bytes: Vec<u8>) -> mpsc::Receiver<io::Result<Chunk>> {
    let (sender, chunks) = mpsc::channel(1);
    let chunk = Chunk {
        ends: vec![bytes.len()],
        bytes,
        ..Chunk::default()
    };
    assert!(sender.try_send(Ok(chunk)).is_ok(), "a new channel has room");
    chunks
}

/// Starts reading. It ends after an error, and after a line of more than `longest` bytes, which is cut off beyond that.
/// With `is_json`, the elements of an array count as lines.
pub(crate) fn read(longest: usize, is_json: bool) -> mpsc::Receiver<io::Result<Chunk>> {
    let (sender, chunks) = mpsc::channel(CHUNKS_AHEAD);
    std::thread::spawn(move || {
        let pending = RefCell::new(Chunk::default());
        let input = Input {
            pending: &pending,
            sender: &sender,
        };
        let mut lines = Lines::new(BufReader::with_capacity(READ_BYTES, input));
        let mut may_be_array = is_json;
        let failed = loop {
            // A whole array may be on one line.
            let bytes_max = if may_be_array {
                longest.max(ARRAY_BYTES_MAX)
            } else {
                longest
            };
            let line = match lines.next_line(bytes_max) {
                Ok(Some(line)) => line,
                other => break other.err(),
            };
            if may_be_array && line.trim_ascii_start().starts_with(b"[") {
                break array(line, &mut lines).map(|all| pending.replace(all)).err();
            }
            may_be_array &= line.trim_ascii().is_empty();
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

/// Reads the rest of a JSON array behind its first line.
fn array(mut text: Vec<u8>, lines: &mut Lines<impl BufRead>) -> io::Result<Chunk> {
    let wrong =
        |problem: String| io::Error::other(format!("the input is not an array of records: {problem}"));
    while text.len() <= ARRAY_BYTES_MAX
        && let Some(line) = lines.next_line(ARRAY_BYTES_MAX)?
    {
        text.push(b'\n');
        text.extend(line);
    }
    if text.len() > ARRAY_BYTES_MAX {
        return Err(wrong(format!("it has more than {ARRAY_BYTES_MAX} bytes")));
    }
    let mut all = Chunk {
        is_array: true,
        ..Chunk::default()
    };
    for element in json_record::elements(&text).map_err(wrong)? {
        all.bytes.extend_from_slice(element.as_bytes());
        all.ends.push(all.bytes.len());
    }
    Ok(all)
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
                is_array: false,
            };
            let sent = self.sender.blocking_send(Ok(std::mem::replace(pending, next)));
            sent.map_err(|_| io::ErrorKind::BrokenPipe)?;
        }
        let count = io::stdin().read(buffer)?;
        pending.position += count as u64;
        Ok(count)
    }
}
