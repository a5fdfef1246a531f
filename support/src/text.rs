//! Text as people save it: with or without a byte order mark, in UTF-8, UTF-16 or Windows-1252, with any line ends.
//!
//! Every reader of a user's text goes through here, so that an ordinary file gives the same result as a clean one.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::io::{self, BufRead, Read};

use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE, WINDOWS_1252};

/// The text of these bytes, without a byte order mark, and with `\n` at the ends of its lines.
///
/// Bytes without a mark that are not UTF-8 count as Windows-1252, which includes Latin-1, the encoding of Java's
/// properties.
///
/// # Errors
/// If the bytes are not text. The error's text is meant to follow the file's name.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let text = match (decode_with_bom(bytes)?, bytes) {
        (Some(text), _) => text,
        (None, [1..=0x7F, 0, ..]) => decode_strictly(UTF_16LE, bytes)?,
        (None, [0, 1..=0x7F, ..]) => decode_strictly(UTF_16BE, bytes)?,
        (None, _) => decode_strictly(UTF_8, bytes).unwrap_or_else(|_| as_latin_1(bytes)),
    };
    if text.contains('\0') {
        return Err(invalid("it is no text in UTF-8 or UTF-16: it has a byte 0"));
    }
    Ok(match text.contains('\n') {
        true => text.replace("\r\n", "\n"),
        false => text.replace('\r', "\n"),
    })
}

/// Reads a stream to its end, and [decodes](decode) it.
///
/// # Errors
/// Those of the stream and of [`decode`].
pub fn read(mut input: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    input.read_to_end(&mut bytes)?;
    decode(&bytes)
}

/// The text that Java sees in a properties file with these bytes.
pub fn as_latin_1(bytes: &[u8]) -> Cow<'_, str> {
    WINDOWS_1252.decode_without_bom_handling(bytes).0
}

/// The variables of the environment. Bytes that are not UTF-8 become U+FFFD, where [`std::env::vars`] panics.
pub fn variables() -> impl Iterator<Item = (String, String)> {
    let text = |bytes: std::ffi::OsString| bytes.to_string_lossy().into_owned();
    std::env::vars_os().map(move |(name, value)| (text(name), text(value)))
}

/// The text after a byte order mark; `None` if there is no mark.
pub(crate) fn decode_with_bom(bytes: &[u8]) -> io::Result<Option<Cow<'_, str>>> {
    let mark = Encoding::for_bom(bytes);
    mark.map(|(encoding, length)| decode_strictly(encoding, &bytes[length..]))
        .transpose()
}

fn decode_strictly<'a>(encoding: &'static Encoding, bytes: &'a [u8]) -> io::Result<Cow<'a, str>> {
    let text = encoding.decode_without_bom_handling_and_without_replacement(bytes);
    text.ok_or_else(|| invalid(format!("it begins as {} and is damaged", encoding.name())))
}

fn invalid(problem: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, problem.into())
}

/// The lines of a stream that may never end. After a byte order mark of UTF-16 they are converted to UTF-8; any other
/// bytes stay as they are.
#[derive(Debug)]
pub struct Lines<R> {
    input: R,
    /// `None` before the first line.
    encoding: Option<&'static Encoding>,
    /// The byte that ends a line.
    end: u8,
    /// The bytes that were read ahead to find out which byte ends a line.
    read_ahead: VecDeque<u8>,
}

impl<R: BufRead> Lines<R> {
    /// Wraps `input`, without reading from it yet.
    pub fn new(input: R) -> Lines<R> {
        Lines {
            input,
            encoding: None,
            end: b'\n',
            read_ahead: VecDeque::new(),
        }
    }

    /// The next line without its `\n` or `\r\n`; `None` at the end. A line of more than `longest` bytes is cut off
    /// beyond that length, and the caller must not go on after it.
    ///
    /// As for [`decode`], `\r` alone ends lines only in a text without `\n`. Its first `longest` bytes decide that.
    ///
    /// # Errors
    /// Those of the stream, and damaged UTF-16.
    pub fn next_line(&mut self, longest: usize) -> io::Result<Option<Vec<u8>>> {
        let is_first = self.encoding.is_none();
        let encoding = match self.encoding {
            Some(encoding) => encoding,
            None => {
                let (encoding, length) = Encoding::for_bom(self.input.fill_buf()?).unwrap_or((UTF_8, 0));
                self.input.consume(length);
                *self.encoding.insert(encoding)
            }
        };
        let most = longest.saturating_add("\r\n".len());
        let mut line = Vec::new();
        self.read_ahead.read_until(self.end, &mut line)?;
        if line.last() != Some(&self.end) {
            let left = most.saturating_sub(line.len());
            if encoding == UTF_8 {
                (&mut self.input)
                    .take(left as u64)
                    .read_until(self.end, &mut line)?;
            } else {
                line.extend(self.utf16_line(encoding, left)?);
            }
        }
        if is_first && line.last() != Some(&b'\n') && line.contains(&b'\r') {
            (self.end, self.read_ahead) = (b'\r', line.into());
            return self.next_line(longest);
        }
        if line.is_empty() {
            return Ok(None);
        }
        if line.pop_if(|last| *last == self.end).is_some() {
            line.pop_if(|last| *last == b'\r');
        }
        Ok(Some(line))
    }

    /// A line of UTF-16 with its end, in UTF-8. It is cut off after `most` units, each of which gives a byte or more.
    fn utf16_line(&mut self, encoding: &'static Encoding, most: usize) -> io::Result<Vec<u8>> {
        let end = if encoding == UTF_16LE {
            [self.end, 0]
        } else {
            [0, self.end]
        };
        let mut units = Vec::new();
        while !units.ends_with(&end) {
            if units.len() / 2 >= most {
                return Ok(encoding.decode_without_bom_handling(&units).0.as_bytes().to_vec());
            }
            if (&mut self.input).take(2).read_to_end(&mut units)? < 2 {
                break;
            }
        }
        Ok(decode_strictly(encoding, &units)?.into_owned().into_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLEAN: &str = "a=caf\u{e9}\n\nb=\u{20ac}\n";

    fn wide(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(unit).collect()
    }

    /// `CLEAN` as editors and PowerShell save it.
    fn saved() -> Vec<Vec<u8>> {
        let windows = CLEAN.replace('\n', "\r\n");
        let decode_with_bom = format!("\u{feff}{windows}");
        vec![
            CLEAN.into(),
            windows.into(),
            wide(&decode_with_bom, u16::to_le_bytes),
            wide(&decode_with_bom, u16::to_be_bytes),
            decode_with_bom.into(),
            CLEAN.replace('\n', "\r").into(),
            wide(&format!("\u{feff}{CLEAN}").replace('\n', "\r"), u16::to_le_bytes),
        ]
    }

    fn lines(bytes: &[u8], longest: usize) -> io::Result<Vec<Vec<u8>>> {
        let mut lines = Lines::new(bytes);
        std::iter::from_fn(|| lines.next_line(longest).transpose()).collect()
    }

    #[test]
    fn an_ordinary_file_gives_the_same_text_as_a_clean_one() {
        let more = [
            b"a=caf\xe9\n\nb=\x80\n".to_vec(),
            wide(CLEAN, u16::to_le_bytes),
            wide(CLEAN, u16::to_be_bytes),
        ];
        for bytes in saved().into_iter().chain(more) {
            assert_eq!(decode(&bytes).unwrap(), CLEAN, "{bytes:?}");
        }
        assert_eq!(decode(b"").unwrap(), "");
    }

    #[test]
    fn bytes_that_are_no_text_are_refused_with_the_cause() {
        let problem = |bytes: &[u8]| decode(bytes).unwrap_err().to_string();
        assert_eq!(problem(b"\xff\xfea\0b"), "it begins as UTF-16LE and is damaged");
        assert_eq!(problem(b"\xef\xbb\xbf\xe9"), "it begins as UTF-8 and is damaged");
        assert!(problem(b"PK\x03\x04\0\0").contains("no text"));
        assert!(problem(b"\xff\xfe\0\0a\0\0\0").contains("no text"), "UTF-32");
    }

    #[test]
    fn an_ordinary_stream_gives_the_same_lines_as_a_clean_one() {
        let clean: Vec<&[u8]> = CLEAN.lines().map(str::as_bytes).collect();
        for bytes in saved() {
            assert_eq!(lines(&bytes, 7).unwrap(), clean, "{bytes:?}");
            assert!(lines(&bytes, 3).unwrap()[0].len() > 3, "{bytes:?}");
        }
        assert_eq!(lines(b"\xe9\r\0\nlast", 9).unwrap(), [&b"\xe9\r\0"[..], b"last"]);
        // The bytes of these two characters contain those of a line end.
        let tricky = wide("\u{feff}\u{a05}\u{100}", u16::to_le_bytes);
        assert_eq!(lines(&tricky, 9).unwrap(), ["\u{a05}\u{100}".as_bytes()]);
        assert!(lines(b"\xff\xfea\0b", 9).is_err());
    }
}
