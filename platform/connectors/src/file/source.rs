//! `org.apache.kafka.connect.file.FileStreamSourceConnector`: follows a file, with a record for each line.

use std::fs::File;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::connector::{POLL_BYTES_MAX, PollResult, Source, SourceOffsets, TaskWarning};
use klamm_connect_runtime::data::{Data, Kind, Record, Schema, Value};
use klamm_connect_runtime::invalid_text::{ReplacementCounter, has_keys_in_values, replaced};
use klamm_connect_runtime::names::NameRule;
use klamm_connect_runtime::settings::{Setting, Settings, Type};
use klamm_support::clock::unix_ms;
use serde_json::{Value as Json, json};
use tokio::time::Instant;

use super::directories::AllowedDirectories;
use super::disk::{blocking, failed};

/// How long a poll waits if the file has no further line.
const PAUSE: Duration = Duration::from_millis(500);

/// How much is read at once, unless a line is longer.
const READ_BYTES: usize = 256 << 10;

/// A source task that reads lines from a file.
pub(crate) struct FileSource {
    settings: Settings,
    tail: Option<TailedFile>,
    /// The offset of the next line, in bytes.
    position: u64,
    /// Whether the last poll has reached its limit.
    is_poll_full: bool,
    replacements: ReplacementCounter,
    warnings: Vec<String>,
}

/// A line without its end, and its offset in the file.
type Line = (u64, Bytes);

impl Source for FileSource {
    const CLASS: &'static str = "org.apache.kafka.connect.file.FileStreamSourceConnector";
    const SETTINGS: &'static [Setting] = &[
        Setting::required(
            "file",
            Type::Text,
            "A file within the worker's CONNECT_FILE_DIRECTORIES.",
        ),
        Setting::required("topic", Type::Text, "The topic to write to."),
        Setting::new(
            "batch.size",
            Type::Number,
            "2000",
            "How many lines are read at once. If you set it, each such batch is committed alone.",
        )
        .at_least(1),
    ];
    const NAMES: &'static [NameRule] = &[];
    const POLL_SIZE_SETTING: Option<&'static str> = Some("batch.size");

    async fn start(settings: &Settings, positions: SourceOffsets) -> Result<FileSource, ConnectError> {
        let position = match positions.get(&partition(settings)) {
            None => Some(0),
            Some(offset) => offset["position"].as_u64(),
        };
        let wanted = "the offset needs a position that is a number of bytes";
        Ok(FileSource {
            position: position.ok_or_else(|| ConnectError::Config(wanted.to_owned()))?,
            settings: settings.clone(),
            tail: None,
            is_poll_full: false,
            replacements: ReplacementCounter::default(),
            warnings: Vec::new(),
        })
    }

    async fn poll(&mut self) -> Result<PollResult, ConnectError> {
        let (name, tail) = (self.settings.text("file").to_owned(), self.tail.take());
        let (mut position, count_max) = (self.position, self.settings.count("batch.size"));
        let read = blocking(move || {
            let allowed = AllowedDirectories::of_worker()?;
            let tail = match tail {
                None => allowed.read(&name)?.map(|file| TailedFile { name, file }),
                tail => tail,
            };
            let lines = tail
                .as_ref()
                .map(|tail| tail.follow(&allowed, &mut position, count_max))
                .transpose()?;
            Ok((tail, position, lines.unwrap_or_default()))
        });
        let start = self.position;
        let lines;
        (self.tail, self.position, lines) = read.await?;
        // A read ends within a line, which is left to the next poll.
        self.is_poll_full = lines.len() >= count_max || self.position - start >= READ_BYTES as u64 / 2;
        let lines: Vec<Value> = lines.into_iter().map(|line| self.text(line)).collect();
        self.warnings = Vec::from_iter(self.replacements.warning(Instant::now()));
        let mut polled = PollResult::default();
        if lines.is_empty() {
            // As in Kafka, the task also waits for a file that does not exist yet.
            tokio::time::sleep(PAUSE).await;
            return Ok(polled);
        }
        let schema = Arc::new(Schema::new(Kind::String));
        let blank = Record {
            topic: self.settings.text("topic").into(),
            timestamp_ms: Some(unix_ms()),
            ..Record::default()
        };
        let record = |line| Record {
            value: Data::new(Arc::clone(&schema), line),
            ..blank.clone()
        };
        polled.records = lines.into_iter().map(record).collect();
        polled
            .positions
            .set(partition(&self.settings), json!({"position": self.position}));
        Ok(polled)
    }

    fn has_backlog(&self) -> bool {
        self.is_poll_full
    }

    fn warnings(&self) -> Vec<TaskWarning> {
        self.warnings.iter().cloned().map(TaskWarning::from).collect()
    }
}

impl FileSource {
    /// The text of a line, with replacement characters for invalid bytes.
    fn text(&self, (position, bytes): Line) -> Value {
        Value::from_utf8(bytes.clone()).unwrap_or_else(|| {
            let name = self.settings.text("file");
            self.replacements
                .add(format!("the line at byte {position} of {name}"));
            Value::String(replaced(&bytes, has_keys_in_values(self.settings.given())).into())
        })
    }
}

fn partition(settings: &Settings) -> Json {
    json!({"filename": settings.text("file")})
}

/// An open file that may grow.
struct TailedFile {
    name: String,
    file: File,
}

impl TailedFile {
    /// As [`TailedFile::lines`], but fails behind the last line of a file that has been deleted or replaced.
    fn follow(
        &self,
        allowed: &AllowedDirectories,
        position: &mut u64,
        count_max: usize,
    ) -> Result<Vec<Line>, ConnectError> {
        let lines = self.lines(position, count_max)?;
        if !lines.is_empty() || !self.is_gone(allowed)? {
            return Ok(lines);
        }
        // The writer may have added its last lines since the first read.
        let lines = self.lines(position, count_max)?;
        if lines.is_empty() {
            return Err(ConnectError::Refused(format!(
                "{} has been deleted or replaced. A restart goes on at byte {position} of the new file; to read all of \
                 it, delete the connector's offsets",
                self.name
            )));
        }
        Ok(lines)
    }

    fn is_gone(&self, allowed: &AllowedDirectories) -> Result<bool, ConnectError> {
        let metadata = |file: &File| file.metadata().map_err(|error| failed(&self.name, error));
        let own = metadata(&self.file)?;
        let named = allowed.read(&self.name)?.as_ref().map(metadata).transpose()?;
        Ok(own.nlink() == 0
            || named.is_some_and(|named| (named.dev(), named.ino()) != (own.dev(), own.ino())))
    }

    /// The complete lines from `position`, which moves past them.
    fn lines(&self, position: &mut u64, count_max: usize) -> Result<Vec<Line>, ConnectError> {
        let mut rest = self.read(*position)?;
        if *position == 0 && (rest.starts_with(b"\xff\xfe") || rest.starts_with(b"\xfe\xff")) {
            return Err(self.fault(0, "is in UTF-16, and only UTF-8 is supported"));
        }
        let mut lines = Vec::new();
        while let Some((length, next)) = line_end(&rest).filter(|_| lines.len() < count_max) {
            let has_mark = *position == 0 && rest.starts_with("\u{feff}".as_bytes());
            lines.push((*position, rest.slice(if has_mark { 3 } else { 0 }..length)));
            rest = rest.slice(next..);
            *position += next as u64;
        }
        Ok(lines)
    }

    /// Bytes that have a complete line, if the file has one.
    fn read(&self, position: u64) -> Result<Bytes, ConnectError> {
        let size = self
            .file
            .metadata()
            .map_err(|error| failed(&self.name, error))?
            .len();
        let left = size.checked_sub(position);
        let left = left.ok_or_else(|| self.fault(position, "is gone: the file has become shorter"))?;
        for bytes_max in [READ_BYTES, POLL_BYTES_MAX] {
            let mut bytes = vec![0; usize::try_from(left).unwrap_or(usize::MAX).min(bytes_max)];
            self.file
                .read_exact_at(&mut bytes, position)
                .map_err(|error| failed(&self.name, error))?;
            if bytes.len() < bytes_max || line_end(&bytes).is_some() {
                return Ok(bytes.into());
            }
        }
        Err(self.fault(position, &format!("has more than {POLL_BYTES_MAX} bytes")))
    }

    fn fault(&self, position: u64, what: &str) -> ConnectError {
        ConnectError::Refused(format!(
            "the line at byte {position} of {} {what}. Mend the file, or change the connector's offset",
            self.name
        ))
    }
}

/// The length of the first line without and with its end: LF, CR LF or CR. A CR at the very end may yet get its LF.
fn line_end(bytes: &[u8]) -> Option<(usize, usize)> {
    let length = bytes.iter().position(|byte| b"\r\n".contains(byte))?;
    match &bytes[length..] {
        [b'\r'] => None,
        [b'\r', b'\n', ..] => Some((length, length + 2)),
        _ => Some((length, length + 1)),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn a_line_is_read_when_it_has_its_end_and_a_file_in_utf_16_is_rejected() {
        let tail = TailedFile {
            name: "f".to_owned(),
            file: tempfile::tempfile().unwrap(),
        };
        let mut position = 0;
        let mut after = |more: &[u8]| {
            (&tail.file).write_all(more).unwrap();
            let lines = tail.lines(&mut position, 3).map_err(|error| error.to_string())?;
            Ok::<_, String>(Vec::from_iter(
                lines.iter().map(|(_, bytes)| replaced(bytes, false)),
            ))
        };
        let lines = |lines: &[&str]| Ok(lines.iter().copied().map(str::to_owned).collect());
        assert_eq!(
            after("\u{feff}é\r\n\nb\rc\nd\r".as_bytes()),
            lines(&["é", "", "b"])
        );
        assert_eq!(after(b""), lines(&["c"]));
        let long = "x".repeat(READ_BYTES + 1);
        assert_eq!(after(format!("\n{long}").as_bytes()), lines(&["d"]));
        assert_eq!(after(b"\n\xe9\n"), lines(&[&long, "\u{fffd}"]));
        tail.file.set_len(1).unwrap();
        assert!(after(b"").unwrap_err().contains("shorter"));
        tail.file.write_all_at(b"\xff\xfea\0\n\0", 0).unwrap();
        assert!(tail.lines(&mut 0, 3).unwrap_err().to_string().contains("UTF-16"));
    }

    #[test]
    fn a_rotated_or_deleted_file_is_read_to_its_end_and_then_fails() {
        let directory = tempfile::tempdir().unwrap();
        let allowed = AllowedDirectories::from_list(directory.path().to_str().unwrap()).unwrap();
        let at = |name| directory.path().join(name);
        let open = || TailedFile {
            name: "f".to_owned(),
            file: allowed.read("f").unwrap().unwrap(),
        };
        let count = |tail: &TailedFile, mut position: u64| {
            tail.follow(&allowed, &mut position, 9).map(|lines| lines.len())
        };
        std::fs::write(at("f"), "a\n").unwrap();
        let old = open();
        assert_eq!(count(&old, 2).unwrap(), 0);
        std::fs::rename(at("f"), at("f.1")).unwrap();
        assert_eq!(count(&old, 2).unwrap(), 0);
        std::fs::write(at("f"), "b\n").unwrap();
        assert!(count(&old, 2).is_err());
        let new = open();
        std::fs::remove_file(at("f")).unwrap();
        assert_eq!(count(&new, 0).unwrap(), 1);
        assert!(
            count(&new, 2)
                .unwrap_err()
                .to_string()
                .contains("deleted or replaced")
        );
    }
}
