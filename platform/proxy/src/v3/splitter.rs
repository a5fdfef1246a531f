//! [`JsonSplitter`]: finds the JSON objects that follow each other in a stream, wherever its chunks end.

use bytes::{Buf, Bytes, BytesMut};

use crate::failure::{BAD_REQUEST, ProxyError, TOO_LARGE};
use crate::limits;

#[derive(Default)]
pub(crate) struct JsonSplitter {
    bytes: BytesMut,
    /// How many of the bytes belong to the current object. The other fields are the scanner's state at that position.
    scanned: usize,
    depth: usize,
    is_quoted: bool,
    is_escaped: bool,
}

impl JsonSplitter {
    pub(crate) fn push(&mut self, chunk: &[u8]) {
        self.bytes.extend_from_slice(chunk);
    }

    /// The bytes that [`JsonSplitter::next_object`] has not returned.
    pub(crate) fn pending_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// The next object, if it is complete. Only its brackets are checked. After an error, the stream cannot go on.
    pub(crate) fn next_object(&mut self) -> Result<Option<Bytes>, ProxyError> {
        if self.scanned == 0 {
            // Spaces, or the bytes of a byte order mark.
            let is_gap = |byte: &&u8| byte.is_ascii_whitespace() || "\u{feff}".as_bytes().contains(byte);
            self.bytes.advance(self.bytes.iter().take_while(is_gap).count());
            if self.bytes.first().is_some_and(|first| *first != b'{') {
                return Err(ProxyError::new(
                    BAD_REQUEST,
                    "the body must have JSON objects, one for each record",
                ));
            }
        }
        while let Some(&byte) = self.bytes.get(self.scanned) {
            self.scanned += 1;
            if self.scanned > limits::BODY_BYTES {
                return Err(ProxyError::new(
                    TOO_LARGE,
                    format!("a record has more than {} bytes", limits::BODY_BYTES),
                ));
            }
            match byte {
                _ if self.is_escaped => self.is_escaped = false,
                b'\\' => self.is_escaped = self.is_quoted,
                b'"' => self.is_quoted = !self.is_quoted,
                b'{' if !self.is_quoted => self.depth += 1,
                b'}' if !self.is_quoted => self.depth -= 1,
                _ => {}
            }
            if self.depth == 0 {
                return Ok(Some(
                    self.bytes.split_to(std::mem::take(&mut self.scanned)).freeze(),
                ));
            }
        }
        if self.bytes.is_empty() {
            // An idle stream keeps no buffer.
            self.bytes = BytesMut::new();
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_are_found_wherever_the_chunks_end() {
        let objects = [r#"{"a":{"b":"}\"{"}}"#, "{}", r#"{"c":["\\",{}]}"#];
        let stream = format!("\u{feff}{}\r\n{}{} ", objects[0], objects[1], objects[2]);
        for size in 1..=stream.len() {
            let (mut splitter, mut found) = (JsonSplitter::default(), Vec::new());
            for chunk in stream.as_bytes().chunks(size) {
                splitter.push(chunk);
                found.extend(std::iter::from_fn(|| splitter.next_object().unwrap()));
            }
            assert_eq!(found, objects, "chunks of {size}");
            assert_eq!(splitter.pending_bytes(), 0);
        }
    }

    #[test]
    fn a_stream_ends_at_what_is_no_object_or_too_large() {
        let endless = format!("{{\"{}", "a".repeat(limits::BODY_BYTES));
        for (stream, code) in [("[{}]", BAD_REQUEST), ("}", BAD_REQUEST), (&endless, TOO_LARGE)] {
            let mut splitter = JsonSplitter::default();
            splitter.push(stream.as_bytes());
            assert_eq!(splitter.next_object().unwrap_err().code, code);
        }
    }
}
