//! The audit log: a line of JSON for each login, for each change by a client, and for each denied request, in a file, a topic, or both.
//!
//! A thread writes the file, and a task the topic, so clients wait for neither. `docs/operate/security.md` describes the content.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;

use klamm_client::producer::{ProducerOptions, ProducerRecord};
use klamm_client::{Cluster, Error, Options, Producer};
use klamm_protocol::Str;
use klamm_support::sync::lock;
use tokio::sync::mpsc;
use tracing_subscriber::fmt::MakeWriter;

/// How many lines may wait for the disk, and how many for the topic. Further ones are dropped and counted.
const WAITING_MAX: usize = 10_000;

/// How many lines are written to the topic at once.
const BATCH_MAX: usize = 1_000;

/// How long the remaining lines may take to be written when the broker stops.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// The channel to the writing thread; `None` without an audit log.
static LINES: Mutex<Option<SyncSender<Vec<u8>>>> = Mutex::new(None);

/// How many lines were dropped since the last written one.
static DROPPED_LINES: AtomicU64 = AtomicU64::new(0);

/// The channel to the task that writes the topic; `None` without one.
static RECORDS: Mutex<Option<mpsc::Sender<Vec<u8>>>> = Mutex::new(None);

/// How many lines were not written to the topic.
static NOT_SENT: AtomicU64 = AtomicU64::new(0);

/// The audit log. Dropping it writes all waiting lines.
pub(crate) struct AuditLog {
    thread: Option<JoinHandle<()>>,
}

impl AuditLog {
    /// Writes to this file from now on. When it exceeds `bytes_max` bytes, it is renamed to end in `.1`, and a new
    /// one begins.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub(crate) fn open(path: &Path, bytes_max: u64) -> io::Result<AuditLog> {
        let pages = RotatingFile::open(path, bytes_max)?;
        let (sender, lines) = sync_channel(WAITING_MAX);
        let thread = std::thread::Builder::new()
            .name("klamm-audit".into())
            .spawn(move || write_all(pages, &lines))?;
        *lock(&LINES) = Some(sender);
        Ok(AuditLog { thread: Some(thread) })
    }
}

impl Drop for AuditLog {
    fn drop(&mut self) {
        lock(&LINES).take();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

fn write_all(mut pages: RotatingFile, lines: &Receiver<Vec<u8>>) {
    for line in lines {
        let left_out = DROPPED_LINES.swap(0, Ordering::Relaxed);
        let written = match left_out {
            0 => pages.write(&line),
            _ => pages
                .write(format!("{{\"left_out\":{left_out}}}\n").as_bytes())
                .and_then(|()| pages.write(&line)),
        };
        if let Err(error) = written {
            DROPPED_LINES.fetch_add(left_out + 1, Ordering::Relaxed);
            tracing::error!(
                "the audit log {} cannot be written: {error}",
                pages.path.display()
            );
        }
    }
}

/// The task that writes the topic.
pub(crate) struct AuditTopic(tokio::task::JoinHandle<()>);

impl AuditTopic {
    /// Writes to this topic from now on. `options` connect to the cluster.
    pub(crate) fn start(topic: Str, options: Options) -> AuditTopic {
        let (sender, lines) = mpsc::channel(WAITING_MAX);
        *lock(&RECORDS) = Some(sender);
        AuditTopic(tokio::spawn(send_all(topic, options, lines)))
    }

    /// Writes the waiting lines, if that does not take long. Call it before the broker stops.
    pub(crate) async fn stop(self) {
        lock(&RECORDS).take();
        let _ = tokio::time::timeout(FLUSH_TIMEOUT, self.0).await;
    }
}

async fn send_all(topic: Str, options: Options, mut lines: mpsc::Receiver<Vec<u8>>) {
    let (mut producer, mut batch) = (None, Vec::new());
    while lines.recv_many(&mut batch, BATCH_MAX).await > 0 {
        let count = batch.len() as u64;
        let sent = send(&mut producer, &topic, &options, batch.drain(..)).await;
        let failure = sent.err().inspect(|_| {
            NOT_SENT.fetch_add(count, Ordering::Relaxed);
        });
        let lacking = NOT_SENT.swap(0, Ordering::Relaxed);
        if lacking > 0 {
            let why = failure.map_or("the topic cannot keep up".to_owned(), |error| error.to_string());
            tracing::error!("the audit topic {topic} lacks up to {lacking} lines: {why}");
        }
    }
}

async fn send(
    producer: &mut Option<Producer>,
    topic: &Str,
    options: &Options,
    lines: impl Iterator<Item = Vec<u8>>,
) -> Result<(), Error> {
    let producer = match producer {
        Some(producer) => producer,
        None => {
            let cluster = Cluster::connect(options.clone()).await?;
            producer.insert(Producer::start(cluster, ProducerOptions::default()))
        }
    };
    let mut deliveries = Vec::new();
    for line in lines {
        let record = ProducerRecord {
            topic: topic.clone(),
            value: Some(line.trim_ascii_end().to_vec().into()),
            ..ProducerRecord::default()
        };
        deliveries.push(producer.send(record).await?);
    }
    for delivery in deliveries {
        delivery.written().await?;
    }
    Ok(())
}

/// The audit log's file, which is rotated at a size limit. One older file is kept.
struct RotatingFile {
    path: PathBuf,
    file: File,
    bytes: u64,
    bytes_max: u64,
}

impl RotatingFile {
    fn open(path: &Path, bytes_max: u64) -> io::Result<RotatingFile> {
        let file = OpenOptions::new()
            .create(true)
            .append(true)
            .mode(0o600)
            .open(path)?;
        Ok(RotatingFile {
            path: path.to_owned(),
            bytes: file.metadata()?.len(),
            file,
            bytes_max,
        })
    }

    /// Whether another program, such as logrotate, has moved or removed the open file.
    fn is_moved(&self) -> io::Result<bool> {
        let open = self.file.metadata()?;
        Ok(match std::fs::metadata(&self.path) {
            Ok(named) => (named.dev(), named.ino()) != (open.dev(), open.ino()),
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        })
    }

    fn write(&mut self, line: &[u8]) -> io::Result<()> {
        if self.is_moved()? {
            *self = RotatingFile::open(&self.path, self.bytes_max)?;
        }
        if self.bytes > 0 && self.bytes + line.len() as u64 > self.bytes_max {
            let mut before = self.path.clone().into_os_string();
            before.push(".1");
            match std::fs::rename(&self.path, before) {
                // The file was moved or removed: begin a new one anyway.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                renamed => renamed?,
            }
            *self = RotatingFile::open(&self.path, self.bytes_max)?;
        }
        self.file.write_all(line)?;
        self.bytes += line.len() as u64;
        Ok(())
    }
}

/// Whether there is an audit log.
pub(crate) fn is_open() -> bool {
    let has_file = || lock(&LINES).is_some();
    let has_topic = || lock(&RECORDS).is_some();
    has_file() || has_topic()
}

/// Sends lines to the audit log's file and topic.
pub(crate) struct Lines;

impl<'a> MakeWriter<'a> for Lines {
    type Writer = Lines;

    fn make_writer(&'a self) -> Lines {
        Lines
    }
}

impl Write for Lines {
    /// Receives a whole formatted event.
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let lines = lock(&LINES);
        if let Some(lines) = &*lines
            && lines.try_send(event.to_vec()).is_err()
        {
            DROPPED_LINES.fetch_add(1, Ordering::Relaxed);
        }
        drop(lines);
        let records = lock(&RECORDS);
        if let Some(records) = &*records
            && records.try_send(event.to_vec()).is_err()
        {
            NOT_SENT.fetch_add(1, Ordering::Relaxed);
        }
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_and_the_one_before_it_are_all_that_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.json");
        std::fs::write(&path, "old\n").unwrap();
        let mut pages = RotatingFile::open(&path, 10).unwrap();
        for line in [
            "first\n",
            "second\n",
            "third\n",
            "a line that is longer than a file\n",
            "last\n",
        ] {
            pages.write(line.as_bytes()).unwrap();
        }
        let read = |name| std::fs::read_to_string(dir.path().join(name)).unwrap();
        assert_eq!(read("audit.json"), "last\n");
        assert_eq!(read("audit.json.1"), "a line that is longer than a file\n");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 2);
    }

    #[test]
    fn lines_follow_the_name_when_another_program_rotates_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.json");
        let mut pages = RotatingFile::open(&path, 1_000).unwrap();
        for is_created in [false, true] {
            std::fs::rename(&path, dir.path().join("rotated")).unwrap();
            if is_created {
                std::fs::write(&path, "").unwrap();
            }
            pages.write(b"line\n").unwrap();
            assert_eq!(std::fs::read_to_string(&path).unwrap(), "line\n");
        }
    }
}
