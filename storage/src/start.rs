//! Klamm's own file `log-start`: the log start offset after a DeleteRecords.
//!
//! The log directory's checkpoint has that offset too, but some seconds later: writing it walks over all logs. This
//! file lets one log make its start durable before the broker responds. It is written only after the records below the
//! offset are synced, so no crash leaves it beyond the log's end.
//!
//! ```text
//! 0                version
//! 4711 0e4f3a9c    offset, and the CRC-32C of its digits
//! ```

use std::io;
use std::path::Path;

use crate::sys::{self, Fs};

pub(crate) const START_FILE: &str = "log-start";

fn text(offset: i64) -> String {
    let crc = crc_fast::crc32_iscsi(offset.to_string().as_bytes());
    format!("0\n{offset} {crc:08x}\n")
}

/// Replaces the file in a log's directory. The caller syncs the directory.
pub(crate) fn put(fs: &dyn Fs, directory: &Path, offset: i64) -> io::Result<()> {
    sys::put(fs, &directory.join(START_FILE), text(offset).into(), true)
}

/// The offset in the file; `None` if the file is missing or damaged.
pub(crate) fn read(fs: &dyn Fs, directory: &Path) -> io::Result<Option<i64>> {
    let content = match sys::read_all(fs, &directory.join(START_FILE), 100) {
        Ok(content) => String::from_utf8(content).unwrap_or_default(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => String::new(),
        Err(error) => return Err(error),
    };
    let digits = content.split_whitespace().nth(1).unwrap_or_default();
    let offset = digits.parse().ok().filter(|offset| text(*offset) == content);
    if offset.is_none() {
        tracing::warn!(path = %directory.display(), "{START_FILE} is damaged: the log starts where the checkpoint says");
    }
    Ok(offset)
}
