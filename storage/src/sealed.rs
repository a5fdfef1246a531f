//! Klamm's own file `sealed-segments.deleted` in a compacted log: the sealed segments that are durable, with their sizes.
//!
//! Gaps between offsets are normal in such a log, so only this list shows that a segment in its middle is missing or
//! shortened. It may lack segments, and may name some before the log's start. It is durably removed before a compaction or a
//! truncation changes any other, and written again afterwards. It is never synced: a damaged list counts as an empty one.
//!
//! ```text
//! 0            version
//! 0 52311      base offset and bytes, one line for each segment
//! 4711 1048210
//! 0e4f3a9c     the CRC-32C of the lines before
//! ```

use std::fmt::Write;
use std::io;
use std::path::Path;

use crate::segment::ignore_not_found;
use crate::sys::{self, Fs};

/// Kafka and earlier releases compact a log without changing the list, which would then name segments that are rightly gone.
/// Both remove files with this suffix when they open a log.
pub(crate) const SEALED_FILE: &str = "sealed-segments.deleted";

/// Enough for a million segments.
const BYTES_MAX: usize = 32 << 20;

/// The base offset and the size of each segment, oldest first.
pub(crate) type SealedSegments = Vec<(i64, u64)>;

fn text(segments: &[(i64, u64)]) -> String {
    let mut text = "0\n".to_owned();
    for (base_offset, size) in segments {
        let _ = writeln!(text, "{base_offset} {size}");
    }
    let crc = crc_fast::crc32_iscsi(text.as_bytes());
    format!("{text}{crc:08x}\n")
}

/// Replaces the file in a log's directory. A full disk keeps the earlier list.
pub(crate) fn put(fs: &dyn Fs, directory: &Path, segments: &[(i64, u64)]) -> io::Result<()> {
    match sys::put(fs, &directory.join(SEALED_FILE), text(segments).into(), false) {
        Err(error) if sys::shortage(&error).is_some() => Ok(()),
        put => put,
    }
}

/// The caller syncs the directory.
pub(crate) fn remove(fs: &dyn Fs, directory: &Path) -> io::Result<()> {
    ignore_not_found(fs.remove(&directory.join(SEALED_FILE)))
}

pub(crate) fn read(fs: &dyn Fs, directory: &Path) -> io::Result<SealedSegments> {
    let content = match sys::read_all(fs, &directory.join(SEALED_FILE), BYTES_MAX) {
        Ok(content) => String::from_utf8(content).unwrap_or_default(),
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidData) => {
            String::new()
        }
        Err(error) => return Err(error),
    };
    let entry = |line: &str| {
        let (base_offset, size) = line.split_once(' ')?;
        Some((base_offset.parse().ok()?, size.parse().ok()?))
    };
    let segments: SealedSegments = content.lines().filter_map(entry).collect();
    Ok(if text(&segments) == content {
        segments
    } else {
        Vec::new()
    })
}
