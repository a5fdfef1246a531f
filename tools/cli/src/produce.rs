//! `klamm produce`: makes records from the lines of standard input.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use klamm_client::admin::Resource;
use klamm_client::producer::{Delivery, ProducerOptions, ProducerRecord};
use klamm_client::text::Lines;
use klamm_client::{Admin, Cluster, Producer};
use klamm_protocol::record::{BatchHeader, Compression};
use klamm_protocol::{ErrorCode, Str};
use tokio::sync::mpsc;

use super::{At, Failure, assignment};
use crate::signals::Stops;

/// The largest batch. By default, topics accept it.
const BATCH_BYTES_MAX: usize = 1 << 20;

/// The longest line, in bytes, unless the topic accepts only smaller batches.
const LINE_BYTES_MAX: usize = 1_000_000;

/// How many lines are read ahead of the producer.
const LINES_AHEAD: usize = 64;

/// How many records may wait for their acknowledgement.
const UNACKNOWLEDGED_MAX: usize = 10_000;

/// Arguments of `klamm produce`.
#[derive(Debug, clap::Args)]
pub struct Produce {
    #[command(flatten)]
    at: At,
    /// Name of the topic; it is created if the broker allows that.
    topic: String,
    /// The text between key and value in every line; without it, records have no key.
    #[arg(long, value_name = "TEXT", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    key_separator: Option<String>,
    /// A header of every record; may be given several times.
    #[arg(long = "header", value_name = "NAME=VALUE", value_parser = assignment)]
    headers: Vec<(String, String)>,
    /// The compression codec: none, gzip, snappy, lz4, zstd.
    #[arg(long, value_name = "CODEC", default_value = "none", value_parser = codec)]
    compression: Compression,
    /// The partition; by default, it is chosen by the key, or one after another.
    #[arg(long, value_name = "NUMBER")]
    partition: Option<i32>,
}

/// Runs `klamm produce` until the end of standard input or Ctrl-C; waits for all acknowledgements.
///
/// # Errors
/// The first line that cannot be written. The lines before it are written.
pub async fn run(arguments: Produce) -> Result<(), Failure> {
    let mut stops = Stops::listen()?;
    let cluster = arguments.at.cluster().await?;
    let batch_bytes = batch_bytes(&cluster, &arguments.topic, arguments.compression).await;
    let longest = longest_line(&arguments, batch_bytes);
    let options = ProducerOptions {
        compression: arguments.compression,
        batch_bytes,
        delivery_timeout: Duration::from_secs(30),
        ..Default::default()
    };
    let producer = Producer::start(cluster.patient(), options);
    let mut lines = read_lines(longest);
    let (deliveries, received) = mpsc::channel(UNACKNOWLEDGED_MAX);
    let mut acknowledged = tokio::spawn(acknowledge(received));
    let mut number = 0;
    let ended = loop {
        let line = tokio::select! {
            line = lines.recv() => line,
            () = stops.next() => None,
            // This branch only ends early after an error.
            result = &mut acknowledged => return finished(result).map(drop),
        };
        let Some(line) = line else { break Ok(()) };
        number += 1;
        let sent = async {
            let line = line?;
            if line.len() > longest {
                return Err(too_long(number, longest));
            }
            let record = record(&arguments, Bytes::from(line), number)?;
            Ok::<_, Failure>(producer.send(record).await?)
        };
        tokio::select! {
            sent = sent => match sent {
                // The receiver is gone after an error, which the next turn returns.
                Ok(delivery) => drop(deliveries.send(delivery).await),
                Err(failure) => break Err(failure),
            },
            () = stops.next() => break Err(stopped()),
        }
    };
    drop(deliveries);
    tokio::select! {
        flushed = producer.flush() => flushed?,
        () = stops.next() => return Err(stopped()),
    }
    let count = finished(acknowledged.await)?;
    ended?;
    println!("{count} {} written to {}", plural(count), arguments.topic);
    Ok(())
}

/// The largest batch for a topic, in bytes before compression. A user who may not read the topic's configuration gets
/// the default.
pub(super) async fn batch_bytes(cluster: &Cluster, topic: &str, compression: Compression) -> usize {
    let admin = Admin::new(cluster.clone());
    let ask = async |resource, name| {
        let names = [Str::from_static(name)];
        admin.configs(&resource, Some(&names), false).await
    };
    let mut entries = ask(Resource::Topic(topic.into()), "max.message.bytes").await;
    // A topic that the first record creates gets the broker's limit.
    if let Err(error) = &entries
        && error.code() == Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
        && let Some(broker) = cluster.metadata().brokers.keys().next()
    {
        entries = ask(Resource::Broker(*broker), "message.max.bytes").await;
    }
    let value = entries.ok().and_then(|mut entries| entries.pop()?.value);
    let most = value.and_then(|value| value.parse().ok());
    let most = most.unwrap_or(BATCH_BYTES_MAX).min(BATCH_BYTES_MAX);
    match compression {
        Compression::None => most,
        // Records that cannot be compressed grow a little.
        _ => most.saturating_sub(most / 64 + 64),
    }
}

/// The longest line whose record fits into a batch.
fn longest_line(arguments: &Produce, batch_bytes: usize) -> usize {
    // In a batch, the lengths of key and value take up to three bytes each, and one if they are empty.
    let around = BatchHeader::SIZE + empty_record(arguments).size_bytes() + 4;
    batch_bytes.saturating_sub(around).min(LINE_BYTES_MAX)
}

fn too_long(number: u64, longest: usize) -> Failure {
    let why = match longest {
        LINE_BYTES_MAX => "",
        _ => ", the most that fits into a batch of this topic (max.message.bytes)",
    };
    Failure::Said(format!(
        "line {number} is longer than {longest} bytes{why}\nthe lines before it were written"
    ))
}

fn finished(result: Result<Result<u64, Failure>, tokio::task::JoinError>) -> Result<u64, Failure> {
    result.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}

fn stopped() -> Failure {
    Failure::Said("stopped before everything was acknowledged".to_owned())
}

fn plural(count: u64) -> &'static str {
    if count == 1 { "record" } else { "records" }
}

/// Counts acknowledged records, up to the first failed one.
async fn acknowledge(mut deliveries: mpsc::Receiver<Delivery>) -> Result<u64, Failure> {
    let mut count = 0;
    while let Some(delivery) = deliveries.recv().await {
        delivery.written().await?;
        count += 1;
    }
    Ok(count)
}

fn record(arguments: &Produce, line: Bytes, number: u64) -> Result<ProducerRecord, Failure> {
    let (key, value) = match &arguments.key_separator {
        None => (None, line),
        Some(separator) => {
            let separator = separator.as_bytes();
            let at = line
                .windows(separator.len())
                .position(|window| window == separator);
            let at = at.ok_or_else(|| {
                let separator = String::from_utf8_lossy(separator).escape_debug().to_string();
                Failure::Said(format!(
                    "line {number} has no \"{separator}\" between key and value\nthe lines before it were written"
                ))
            })?;
            (Some(line.slice(..at)), line.slice(at + separator.len()..))
        }
    };
    Ok(ProducerRecord {
        key,
        value: Some(value),
        ..empty_record(arguments)
    })
}

/// What all records have in common.
fn empty_record(arguments: &Produce) -> ProducerRecord {
    let header = |(name, value): &(String, String)| {
        let value = Bytes::copy_from_slice(value.as_bytes());
        (Str::from(name.as_str()), Some(value))
    };
    ProducerRecord {
        topic: arguments.topic.as_str().into(),
        partition: arguments.partition,
        headers: arguments.headers.iter().map(header).collect(),
        ..Default::default()
    }
}

/// Lines without their ends, read on a separate thread, because reading from a terminal cannot be cancelled.
fn read_lines(longest: usize) -> mpsc::Receiver<io::Result<Vec<u8>>> {
    let (sender, lines) = mpsc::channel(LINES_AHEAD);
    std::thread::spawn(move || {
        let mut input = Lines::new(io::stdin().lock());
        loop {
            let line = match input.next_line(longest) {
                Ok(None) => return,
                Ok(Some(line)) => Ok(line),
                Err(error) => Err(error),
            };
            let failed = !line.as_ref().is_ok_and(|line| line.len() <= longest);
            if sender.blocking_send(line).is_err() || failed {
                return;
            }
        }
    });
    lines
}

pub(super) fn codec(name: &str) -> Result<Compression, String> {
    Compression::from_name(name).ok_or_else(|| "one of none, gzip, snappy, lz4, zstd is expected".to_owned())
}
