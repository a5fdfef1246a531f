//! PRINT: the records of a topic as text. No format is declared, so PRINT infers it from the records.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use klamm_client::admin::TimeSpec;
use klamm_client::consumer::{ConsumedRecord, StartPosition};
use klamm_client::{Admin, Cluster};
use klamm_formats::json::raw as json;
use klamm_formats::{frame, time};
use klamm_protocol::Str;
use tokio::sync::mpsc;

use super::entities::RestError;
use super::error::ServerError;
use super::node::Server;
use super::partition_group::consumer;
use super::schemas::SchemaCache;
use super::services::QueryServices;
use super::statements::Session;
use super::system::spawn_thread;
use super::transient::{partitions, thread_memory};
use crate::catalog::WindowKind;
use crate::engine::split_window;
use crate::language::{PrintTopic, Statement};

/// The formats of keys and values, in the order of preference where several fit.
const FORMATS: [&str; 8] = [
    "AVRO",
    "PROTOBUF",
    "JSON_SR",
    "JSON",
    "KAFKA_STRING",
    "KAFKA_INT",
    "KAFKA_BIGINT",
    "KAFKA_DOUBLE",
];

/// The windows that a key may end in, in the order of preference. A key does not tell the size of its window.
const WINDOWS: [WindowKind; 3] = [
    WindowKind::Session,
    WindowKind::Hopping { size_ms: 0 },
    WindowKind::Tumbling { size_ms: 0 },
];

/// About the year 10,000. The last bytes of a text would be a later time, so they are not taken for a window.
const WINDOW_END_MAX_MS: i64 = 1 << 48;

/// A format that fits some bytes, and their text in that format.
struct Candidate {
    format: String,
    text: String,
    /// The index in [`FORMATS`] of the format without its window.
    rank: Option<usize>,
}

/// Infers the common format of a topic's keys or of its values.
struct FormatDetector {
    name: &'static str,
    windows: &'static [WindowKind],
    /// The formats that fit all of them so far; `None` before the first one.
    formats: Option<Vec<String>>,
    printed_count: usize,
}

impl FormatDetector {
    fn new(name: &'static str, windows: &'static [WindowKind]) -> FormatDetector {
        FormatDetector {
            name,
            windows,
            formats: None,
            printed_count: usize::MAX,
        }
    }

    async fn text(
        &mut self,
        schemas: &mut SchemaCache,
        bytes: Option<&Bytes>,
        header: Option<&[u8]>,
    ) -> Result<String, ServerError> {
        let Some(bytes) = bytes else {
            return Ok("<null>".to_owned());
        };
        let mut fitting = Vec::new();
        for window in self.windows {
            let Some((key, bounds)) = window_text(bytes, *window) else {
                continue;
            };
            let keys = candidates(schemas, &bytes.slice_ref(key), header).await?;
            fitting.extend(keys.into_iter().map(|key| Candidate {
                format: format!("{}({})", window.name(), key.format),
                text: format!("[{}@{bounds}]", key.text),
                rank: key.rank,
            }));
        }
        fitting.extend(candidates(schemas, bytes, header).await?);
        fitting.sort_by_key(|fit| fit.rank);
        let formats = self
            .formats
            .get_or_insert_with(|| fitting.iter().map(|fit| fit.format.clone()).collect());
        formats.retain(|format| fitting.iter().any(|fit| fit.format == *format));
        let best = fitting
            .into_iter()
            .min_by_key(|fit| !formats.contains(&fit.format));
        Ok(best.map_or_else(|| bytes.escape_ascii().to_string(), |fit| fit.text))
    }

    /// Returns a line that lists the possible formats, if they have changed since the last such line.
    fn line(&mut self) -> String {
        let formats = match &self.formats {
            Some(formats) if formats.len() != self.printed_count => formats,
            _ => return String::new(),
        };
        self.printed_count = formats.len();
        let formats = match &formats[..] {
            [] => "unknown or mixed".to_owned(),
            formats => formats.join(" or "),
        };
        format!("{} format: {formats}\n", self.name)
    }
}

/// The key before a window, and the window as `START/END`, or `START/-` if only its size would tell the end.
fn window_text(bytes: &[u8], window: WindowKind) -> Option<(&[u8], String)> {
    let (key, (start_ms, end_ms)) = split_window(bytes, window).ok()?;
    if key.is_empty() || start_ms < 0 || !(start_ms..WINDOW_END_MAX_MS).contains(&end_ms) {
        return None;
    }
    Some(match window {
        WindowKind::Session => (key, format!("{start_ms}/{end_ms}")),
        WindowKind::Hopping { .. } | WindowKind::Tumbling { .. } => (key, format!("{start_ms}/-")),
    })
}

/// The formats that fit, with or without a schema.
async fn candidates(
    schemas: &mut SchemaCache,
    bytes: &Bytes,
    header: Option<&[u8]>,
) -> Result<Vec<Candidate>, ServerError> {
    let mut texts = schemaless_candidates(bytes);
    texts.extend(schemas.text(bytes, header).await?);
    let candidate = |(format, text): (&str, String)| Candidate {
        format: format.to_owned(),
        text,
        rank: FORMATS.iter().position(|known| *known == format),
    };
    Ok(texts.into_iter().map(candidate).collect())
}

/// The formats without a schema that fit, and the text in each.
fn schemaless_candidates(bytes: &[u8]) -> Vec<(&'static str, String)> {
    let mut texts = Vec::new();
    if let Ok(text) = std::str::from_utf8(bytes)
        && !text.is_empty()
    {
        if json::is_valid(text) {
            texts.push(("JSON", text.to_owned()));
        }
        if !text.contains(|letter: char| letter.is_control() && !letter.is_whitespace()) {
            texts.push(("KAFKA_STRING", text.to_owned()));
        }
    }
    if let Ok(number) = bytes.try_into() {
        texts.push(("KAFKA_INT", i32::from_be_bytes(number).to_string()));
    }
    if let Ok(number) = bytes.try_into() {
        texts.push(("KAFKA_BIGINT", i64::from_be_bytes(number).to_string()));
        texts.push(("KAFKA_DOUBLE", format!("{:?}", f64::from_be_bytes(number))));
    }
    texts
}

/// `2026/01/02 03:04:05.678 Z`.
fn format_timestamp(timestamp_ms: i64) -> String {
    match timestamp_ms {
        -1 => "N/A".to_owned(),
        ms => time::timestamp_text(ms).replace('-', "/").replace('T', " ") + " Z",
    }
}

/// The records of one PRINT.
struct Printer {
    schemas: SchemaCache,
    key: FormatDetector,
    value: FormatDetector,
}

impl Printer {
    async fn line(&mut self, record: &ConsumedRecord) -> Result<String, ServerError> {
        let named = |name| frame::header(&record.headers, name);
        let key = self
            .key
            .text(&mut self.schemas, record.key.as_ref(), named(frame::KEY_HEADER))
            .await?;
        let value = self
            .value
            .text(
                &mut self.schemas,
                record.value.as_ref(),
                named(frame::VALUE_HEADER),
            )
            .await?;
        Ok(format!(
            "{}{}rowtime: {}, key: {key}, value: {value}, partition: {}\n",
            self.key.line(),
            self.value.line(),
            format_timestamp(record.timestamp_ms),
            record.partition
        ))
    }
}

async fn print(
    services: &QueryServices,
    print: &PrintTopic,
    ended: &AtomicBool,
    lines: &mpsc::Sender<String>,
) -> Result<(), ServerError> {
    let cluster = Cluster::connect(services.options.clone()).await?;
    let start = if print.from_beginning {
        TimeSpec::Earliest
    } else {
        TimeSpec::Latest
    };
    let topic_partitions = partitions(&Admin::new(cluster.clone()), &print.topic).await?;
    let topic_partitions = topic_partitions
        .into_iter()
        .map(|topic_partition| (topic_partition, StartPosition::Time(start)))
        .collect();
    let mut consumer = consumer(&cluster, topic_partitions);
    let mut printer = Printer {
        schemas: SchemaCache::new(&services.registry),
        key: FormatDetector::new("Key", &WINDOWS),
        value: FormatDetector::new("Value", &[]),
    };
    let (mut read, mut left) = (0, print.limit.unwrap_or(u64::MAX));
    while left > 0 && !ended.load(Ordering::Relaxed) && !lines.is_closed() {
        for record in consumer.poll(Duration::from_millis(250)).await? {
            read += 1;
            if left == 0 || (read - 1) % print.interval.max(1) != 0 {
                continue;
            }
            left -= 1;
            let line = printer.line(&record).await?;
            if lines.send(line).await.is_err() {
                return Ok(());
            }
        }
    }
    Ok(())
}

impl Server {
    /// Starts a PRINT statement; `None` if the text is another one.
    ///
    /// # Errors
    /// If the topic does not exist.
    pub(crate) async fn print(
        &self,
        text: &str,
        session: &Session,
    ) -> Result<Option<mpsc::Receiver<String>>, RestError> {
        let parsed = self.parse(text, session).await?;
        let [one] = &parsed[..] else { return Ok(None) };
        let Statement::Print(statement) = &one.statement else {
            return Ok(None);
        };
        let refused = |failure: ServerError| RestError::statement(failure.to_string(), &one.text);
        let topics = Admin::new(self.cluster().await.map_err(refused)?).topics().await;
        let topics = topics.map_err(|error| refused(error.into()))?;
        if !topics.contains_key(&Str::from(statement.topic.as_str())) {
            let message = format!(
                "Could not find topic '{}', or the KSQL user does not have permissions to list the topic. Topic names are case-sensitive.",
                statement.topic
            );
            return Err(RestError::statement(message, &one.text));
        }
        let (_, ended) = self.admit()?;
        let memory = thread_memory()?;
        let (lines, received) = mpsc::channel(16);
        let (services, statement) = (self.services.clone(), statement.clone());
        let started = spawn_thread("sql-client", async move || {
            let printing = print(&services, &statement, &ended, &lines);
            if let Err(failure) = services.while_logged_in(printing).await {
                let _ = lines.send(format!("{failure}\n")).await;
            }
            drop(memory);
        });
        started.map_err(|error| refused(ServerError::Message(error.to_string())))?;
        Ok(Some(received))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_shown_in_every_format_that_fits() {
        let of = |bytes: &[u8]| {
            let texts = schemaless_candidates(bytes).into_iter();
            texts
                .map(|(format, text)| format!("{format} {text}"))
                .collect::<Vec<_>>()
        };
        assert_eq!(
            of(b"{\"a\": 1}"),
            [
                "JSON {\"a\": 1}",
                "KAFKA_STRING {\"a\": 1}",
                &format!("KAFKA_BIGINT {}", i64::from_be_bytes(*b"{\"a\": 1}")),
                &format!("KAFKA_DOUBLE {:?}", f64::from_be_bytes(*b"{\"a\": 1}")),
            ]
        );
        assert_eq!(of(&7_i32.to_be_bytes()), ["KAFKA_INT 7"]);
        assert_eq!(of(b"ann"), ["KAFKA_STRING ann"]);
        assert!(of(b"").is_empty() && of(b"\xff").is_empty());
        assert_eq!(format_timestamp(1_500), "1970/01/01 00:00:01.500 Z");
    }
}
