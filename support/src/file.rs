//! Reads files named in settings: keys, certificates, secrets.
//!
//! Any client that may change a setting can choose the file. `/dev/zero` never ends, and a named pipe may never send
//! anything: neither may cause more than an error.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use crate::text;

/// The largest accepted file, in bytes.
pub(crate) const FILE_BYTES_MAX: u64 = 1 << 20;

/// Reads a file that a setting names, which may be binary. One with a byte order mark is converted to UTF-8 without a
/// mark.
///
/// # Errors
/// If the file does not exist, is not a regular file, or is larger than [`FILE_BYTES_MAX`]. The error's text
/// is meant to follow the file's name.
pub fn read_setting_file(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    let bytes = read(path.as_ref()).map_err(explain_error)?;
    let converted = text::decode_with_bom(&bytes)?.map(|text| text.into_owned().into_bytes());
    Ok(converted.unwrap_or(bytes))
}

/// Reads a text file that a setting names, and decodes it with [`text::decode`].
///
/// # Errors
/// Those of [`read_setting_file`], and bytes that are not text.
pub fn read_setting_text(path: impl AsRef<Path>) -> io::Result<String> {
    text::decode(&read(path.as_ref()).map_err(explain_error)?)
}

fn explain_error(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::NotFound => io::Error::new(error.kind(), "there is no such file"),
        io::ErrorKind::PermissionDenied => {
            io::Error::new(error.kind(), "the user of this process may not read it")
        }
        _ => error,
    }
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    // Check before opening: opening a pipe waits for its writer, and opening a device may have effects.
    let metadata = fs::metadata(path)?;
    if !metadata.is_file() {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            "it is no regular file",
        ));
    }
    let mut content = Vec::new();
    // Files in /proc report a length of 0, and some of them block when they are read.
    if metadata.len() > 0 {
        File::open(path)?
            .take(FILE_BYTES_MAX + 1)
            .read_to_end(&mut content)?;
    }
    if content.len() as u64 > FILE_BYTES_MAX {
        return Err(io::Error::new(
            io::ErrorKind::FileTooLarge,
            "it is larger than 1 MiB",
        ));
    }
    Ok(content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_regular_files_of_some_size_are_read() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("file");
        let problem = |path: &Path| read_setting_file(path).unwrap_err().to_string();
        assert_eq!(problem(&file), "there is no such file");
        assert_eq!(problem(folder.path()), "it is no regular file");
        assert_eq!(problem(Path::new("/dev/zero")), "it is no regular file");
        let pipe = folder.path().join("pipe");
        let made = std::process::Command::new("mkfifo").arg(&pipe).status();
        assert!(made.unwrap().success());
        assert_eq!(problem(&pipe), "it is no regular file");
        fs::write(&file, vec![b'x'; 1 << 20]).unwrap();
        assert_eq!(read_setting_text(&file).unwrap().len(), 1 << 20);
        fs::write(&file, vec![b'x'; (1 << 20) + 1]).unwrap();
        assert_eq!(problem(&file), "it is larger than 1 MiB");
    }

    #[test]
    fn a_file_with_a_byte_order_mark_is_text_and_any_other_stays_as_it_is() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (saved, read) in [
            (&b"\xff\xfe-\0B\0"[..], &b"-B"[..]),
            (b"0\0\r\n\xe9", b"0\0\r\n\xe9"),
        ] {
            fs::write(&file, saved).unwrap();
            assert_eq!(read_setting_file(&file).unwrap(), read);
        }
    }
}
