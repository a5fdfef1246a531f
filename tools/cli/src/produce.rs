//! `klamm produce`: makes records from the lines of standard input. `topic_producer` sends them.

mod topic_producer;

use std::io::{self, IsTerminal, Read};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::ValueEnum;
use clap::builder::{NonEmptyStringValueParser, TypedValueParser};
use klamm_client::Cluster;
use klamm_client::producer::ProducerRecord;
use klamm_protocol::Str;
use klamm_protocol::record::Compression;
use klamm_support::clock::unix_ms;
use klamm_support::text;
use tokio::sync::mpsc;

pub(crate) use self::topic_producer::{SendError, SentRecord, TopicProducer, batch_bytes};
use super::{ClusterArgs, Failure, assignment};
use crate::binary::Encoding;
use crate::codec::{Codec, Field, SchemaChoice};
use crate::input::{self, Chunk};
use crate::json_record::{Content, JsonRecord};
use crate::progress::{ProgressBar, file_size};
use crate::signals::StopSignals;

/// How many times longer than its record a line in JSON, hex or base64 may be. In JSON, a byte may take six.
const ENCODING_FACTOR_MAX: usize = 8;

/// Such a line may always have this length: with a schema, a small record can stand for long names of fields.
const ENCODED_LINE_BYTES_MIN: usize = 8 << 20;

/// The chunks of lines that may wait for their acknowledgement.
const UNACKNOWLEDGED_CHUNKS_MAX: usize = 1000;

/// Arguments of `klamm produce`.
#[derive(Debug, clap::Args)]
pub struct Produce {
    #[command(flatten)]
    connection: ClusterArgs,
    #[command(flatten)]
    records: Records,
}

/// How lines become records.
#[derive(Debug, Default, clap::Args)]
#[group(skip)]
struct Records {
    /// Name of the topic; it is created if the broker allows that.
    topic: String,
    /// The input format.
    #[arg(long, value_name = "FORMAT", value_enum, default_value_t = InputFormat::Plain)]
    format: InputFormat,
    /// The separator between key and value, such as : or '\t'. Without it, keys are null.
    #[arg(long, value_name = "TEXT",
          value_parser = NonEmptyStringValueParser::new().try_map(|text| crate::template::separator(&text)))]
    key_separator: Option<String>,
    /// The default key, for records without one.
    #[arg(long, value_name = "TEXT")]
    key: Option<String>,
    /// A header to add to every record; may be repeated.
    #[arg(long = "header", value_name = "NAME=VALUE", value_parser = assignment)]
    headers: Vec<(String, String)>,
    /// The null marker: a key or value with this text is produced as null. With '', an empty value is a tombstone.
    #[arg(long, value_name = "TEXT")]
    null: Option<String>,
    /// The encoding of keys.
    #[arg(long, value_name = "ENCODING", value_enum, default_value_t = Encoding::Plain)]
    key_encoding: Encoding,
    /// The encoding of values.
    #[arg(long, value_name = "ENCODING", value_enum, default_value_t = Encoding::Plain)]
    value_encoding: Encoding,
    /// Serialize JSON values with the latest schema of the subject TOPIC-value.
    #[arg(long, conflicts_with = "value_encoding")]
    encode: bool,
    /// Serialize JSON keys with the latest schema of the subject TOPIC-key.
    #[arg(long, conflicts_with_all = ["key_encoding", "key"])]
    encode_key: bool,
    /// The subject for values, instead of TOPIC-value.
    #[arg(long, value_name = "SUBJECT", requires = "encode")]
    subject: Option<String>,
    /// The schema version for values, instead of the latest.
    #[arg(long, value_name = "NUMBER", requires = "encode", value_parser = clap::value_parser!(i32).range(1..))]
    schema_version: Option<i32>,
    /// The Protobuf message of the values, such as shop.Order; by default, the schema's first one.
    #[arg(long, value_name = "NAME", requires = "encode")]
    message: Option<String>,
    /// The Protobuf message of the keys.
    #[arg(long, value_name = "NAME", requires = "encode_key")]
    key_message: Option<String>,
    /// Produce this whole file as one value, instead of reading lines.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["key_separator", "null"])]
    file: Option<PathBuf>,
    /// The compression codec: none, gzip, snappy, lz4, zstd.
    #[arg(long, value_name = "CODEC", default_value = "none", value_parser = codec)]
    compression: Compression,
    /// The partition to produce to; by default, the key's hash chooses it, or round-robin without a key.
    #[arg(long, value_name = "NUMBER")]
    partition: Option<i32>,
    /// With --format json: partition by key, and ignore the partitions in the input.
    #[arg(long, conflicts_with = "partition")]
    repartition: bool,
    /// With --format json: write the schema ids of another cluster's export as they are, because both have the same schemas.
    #[arg(long)]
    keep_schema_ids: bool,
}

/// Fills a record from a line. An error names the defect, as the end of a sentence that begins with "the line has".
type LineParser<'a> = &'a dyn Fn(Bytes, &mut ProducerRecord) -> Result<(), String>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
enum InputFormat {
    /// A value, or a key and a value.
    #[default]
    Plain,
    /// One JSON object per line, as from `klamm consume --format json` or `kcat -J`; or one JSON array, such as the console's export.
    Json,
}

/// Runs `klamm produce` until the end of standard input or Ctrl-C; waits for all acknowledgements.
///
/// # Errors
/// The first line that cannot be written. The lines before it are written.
pub(crate) async fn run(arguments: Produce) -> Result<(), Failure> {
    let (at, arguments) = (arguments.connection, arguments.records);
    let is_binary = [arguments.key_encoding, arguments.value_encoding] != [Encoding::Plain; 2];
    let is_plain = is_binary || arguments.key_separator.is_some() || arguments.null.is_some();
    if arguments.format == InputFormat::Json && (is_plain || arguments.file.is_some()) {
        let message = "--format json cannot be combined with --key-separator, --null, --file, --key-encoding or --value-encoding";
        return Err(Failure::Message(message.to_owned()));
    }
    let count = write(&at.cluster().await?, &arguments, None).await?;
    println!("{count} {} written to {}", plural(count), arguments.topic);
    Ok(())
}

/// Writes lines of another format, which `split` parses. Prints no summary at the end.
pub(crate) async fn write_split(
    cluster: &Cluster,
    topic: String,
    compression: Compression,
    split: LineParser<'_>,
) -> Result<(), Failure> {
    let records = Records {
        topic,
        compression,
        ..Default::default()
    };
    write(cluster, &records, Some(split)).await.map(drop)
}

/// Writes all lines of the input. Returns the number of records.
async fn write(
    cluster: &Cluster,
    arguments: &Records,
    split: Option<LineParser<'_>>,
) -> Result<u64, Failure> {
    let mut signals = StopSignals::listen()?;
    let mut writer = Writer::start(cluster, arguments, split).await?;
    let mut chunks = match &arguments.file {
        Some(file) => input::one(whole(file, writer.longest)?),
        None => input::read(writer.longest, arguments.format == InputFormat::Json),
    };
    let (deliveries, received) = mpsc::channel(UNACKNOWLEDGED_CHUNKS_MAX);
    let mut acknowledged = tokio::spawn(acknowledge(received));
    let (mut bar, size) = (
        ProgressBar::new(!io::stdin().is_terminal()),
        file_size(io::stdin()),
    );
    let ended = loop {
        let chunk = tokio::select! {
            chunk = chunks.recv() => chunk,
            () = signals.next() => None,
            // This branch only ends early after an error.
            result = &mut acknowledged => return finished(result),
        };
        let chunk = match chunk {
            Some(Ok(chunk)) => chunk,
            Some(Err(error)) => break Err(error.into()),
            None => break Ok(()),
        };
        bar.show(chunk.position, size, || format!("{} records", writer.lines));
        let mut sent = Vec::new();
        let result = tokio::select! {
            result = writer.send(chunk, &mut sent) => result,
            () = signals.next() => Err(stopped()),
        };
        // The receiver is gone after an error, which the next turn returns.
        drop(deliveries.send(sent).await);
        if result.is_err() {
            break result;
        }
    };
    drop((deliveries, bar));
    tokio::select! {
        flushed = writer.producer.flush() => flushed?,
        () = signals.next() => return Err(stopped()),
    }
    let count = finished(acknowledged.await)?;
    ended.map(|()| count)
}

/// Makes records from lines, and sends them.
struct Writer<'a> {
    arguments: &'a Records,
    split: Option<LineParser<'a>>,
    producer: TopicProducer,
    /// What all records have in common.
    empty: ProducerRecord,
    codec: Option<Codec>,
    cluster_id: Option<Str>,
    /// The longest line that can become a record of the topic, in bytes.
    longest: usize,
    /// The number of the present line.
    lines: u64,
    /// Whether the lines are the elements of a JSON array.
    is_array: bool,
}

impl<'a> Writer<'a> {
    async fn start(
        cluster: &Cluster,
        arguments: &'a Records,
        split: Option<LineParser<'a>>,
    ) -> Result<Writer<'a>, Failure> {
        let producer = TopicProducer::start(cluster, &arguments.topic, arguments.compression).await;
        let header =
            |(name, value): &(String, String)| (Str::from(name.as_str()), Some(value.clone().into()));
        let key = arguments
            .key
            .as_ref()
            .map(|key| arguments.key_encoding.read(key.as_bytes()));
        let key = key
            .transpose()
            .map_err(|problem| Failure::Message(format!("--key {problem}")))?;
        let empty = ProducerRecord {
            topic: arguments.topic.as_str().into(),
            partition: arguments.partition,
            key: key.map(Bytes::from),
            headers: arguments.headers.iter().map(header).collect(),
            ..Default::default()
        };
        let codec = (arguments.encode || arguments.encode_key)
            .then(|| Codec::open(cluster))
            .transpose()?;
        let is_spelt = arguments.format == InputFormat::Json
            || codec.is_some()
            || [arguments.key_encoding, arguments.value_encoding] != [Encoding::Plain; 2];
        let longest = match producer.record_bytes_max() {
            bytes if is_spelt => bytes
                .saturating_mul(ENCODING_FACTOR_MAX)
                .max(ENCODED_LINE_BYTES_MIN),
            bytes => bytes.saturating_add(arguments.key_separator.as_ref().map_or(0, String::len)),
        };
        Ok(Writer {
            arguments,
            split,
            producer,
            empty,
            codec,
            cluster_id: cluster.metadata().cluster_id.clone(),
            longest,
            lines: 0,
            is_array: false,
        })
    }

    /// Sends the lines up to the first wrong one.
    async fn send(&mut self, chunk: Chunk, sent: &mut Vec<SentRecord>) -> Result<(), Failure> {
        if chunk.is_array {
            // Blank lines may have come before it.
            (self.is_array, self.lines) = (true, 0);
        }
        let (lines, now_ms) = (chunk.lines(), unix_ms());
        sent.reserve(lines.len());
        for line in lines {
            self.lines += 1;
            if line.len() > self.longest {
                return Err(self.wrong(&self.producer.size_problem()));
            }
            let arguments = self.arguments;
            let is_json =
                arguments.format == InputFormat::Json || (arguments.encode && arguments.null.is_none());
            // A blank line is skipped if the format does not allow it as a record.
            let lacks_key = |separator: &String| take_until(&mut line.clone(), separator).is_none();
            let is_blank = line.trim_ascii().is_empty()
                && (is_json || arguments.key_separator.as_ref().is_some_and(lacks_key));
            let mut record = match arguments.format {
                _ if is_blank => continue,
                InputFormat::Plain if self.codec.is_none() => self.plain(line)?,
                InputFormat::Plain => self.encoded(line).await?,
                InputFormat::Json => self.json(&line).await?,
            };
            record.timestamp_ms.get_or_insert(now_ms);
            // A line's partition is only a preference, as this topic may have fewer partitions than the one that was
            // read.
            let anywhere = (record.partition != self.empty.partition).then(|| ProducerRecord {
                partition: None,
                ..record.clone()
            });
            let delivery = match (self.producer.send(record).await, anywhere) {
                (Err(SendError::NoPartition(_)), Some(record)) => self.producer.send(record).await,
                (delivery, _) => delivery,
            };
            sent.push(delivery.map_err(|error| match error {
                SendError::TooLarge => self.wrong(&self.producer.size_problem()),
                SendError::NoPartition(error) => error.into(),
                SendError::Failed(failure) => failure,
            })?);
        }
        Ok(())
    }

    fn plain(&self, mut value: Bytes) -> Result<ProducerRecord, Failure> {
        let mut record = self.empty.clone();
        if let Some(split) = self.split {
            split(value, &mut record).map_err(|problem| self.wrong(&problem))?;
            return Ok(record);
        }
        if let Some(separator) = &self.arguments.key_separator {
            let missing = || format!("has no \"{}\" between key and value", separator.escape_debug());
            let key = take_until(&mut value, separator).ok_or_else(|| self.wrong(&missing()))?;
            record.key = self
                .bytes(key, "key", self.arguments.key_encoding)?
                .or(record.key);
        }
        record.value = self.bytes(value, "value", self.arguments.value_encoding)?;
        Ok(record)
    }

    fn bytes(&self, text: Bytes, name: &str, encoding: Encoding) -> Result<Option<Bytes>, Failure> {
        if self.arguments.null.as_ref().is_some_and(|null| *null == text) {
            return Ok(None);
        }
        if encoding == Encoding::Plain {
            return Ok(Some(text));
        }
        let bytes = encoding.read(&text).map(|bytes| Some(bytes.into()));
        bytes.map_err(|problem| self.wrong(&format!("has a {name} that {problem}")))
    }

    /// A plain line whose key or value is JSON for a schema.
    async fn encoded(&mut self, line: Bytes) -> Result<ProducerRecord, Failure> {
        let mut record = self.plain(line)?;
        for field in [Field::Key, Field::Value] {
            if self.has_schema(field)
                && let Some(bytes) = field.of(&mut record).take()
            {
                let json = text::decode(&bytes)
                    .map_err(|error| self.wrong(&format!("is not valid JSON: {error}")))?;
                self.encode(&mut record, field, &json).await?;
            }
        }
        Ok(record)
    }

    async fn json(&mut self, line: &[u8]) -> Result<ProducerRecord, Failure> {
        let wrong = |writer: &Writer, problem| writer.wrong(&format!("is not a valid record: {problem}"));
        let JsonRecord {
            mut record,
            key,
            value,
            cluster,
        } = JsonRecord::parse(line).map_err(|problem| wrong(self, problem))?;
        let other_cluster = cluster
            .filter(|id| !self.arguments.keep_schema_ids && self.cluster_id.as_deref() != Some(id.as_str()));
        let common = self.empty.clone();
        record.topic = common.topic;
        record.partition = common
            .partition
            .or(record.partition.filter(|_| !self.arguments.repartition));
        record.headers.extend(common.headers);
        for (field, content) in [(Field::Key, key), (Field::Value, value)] {
            match content {
                Some(Content::Decoded(json)) if self.codec.is_some() => {
                    self.encode(&mut record, field, &json).await?
                }
                Some(Content::Exported(json, _)) if self.has_schema(field) => {
                    self.encode(&mut record, field, &json).await?
                }
                Some(Content::Json(json)) if self.has_schema(field) => {
                    // Encoded bytes begin with a zero and are often UTF-8. A schema for strings would take them again.
                    if json.starts_with(r#""\u0000"#) {
                        return Err(self.wrong(&format!(
                            "has a {} that is encoded already: copy it as it is, or read it with --decode",
                            field.name()
                        )));
                    }
                    self.encode(&mut record, field, &json).await?
                }
                content => {
                    let bytes =
                        Content::plain(content, field.name()).map_err(|problem| wrong(self, problem))?;
                    if let Some(other) = &other_cluster
                        && field.has_schema_id(bytes.as_deref(), &record.headers)
                    {
                        return Err(self.wrong(&foreign_schema_id(field, other)));
                    }
                    *field.of(&mut record) = bytes;
                }
            }
        }
        record.key = record.key.or(common.key);
        Ok(record)
    }

    fn has_schema(&self, field: Field) -> bool {
        match field {
            Field::Key => self.arguments.encode_key,
            Field::Value => self.arguments.encode,
        }
    }

    async fn encode(&mut self, record: &mut ProducerRecord, field: Field, json: &str) -> Result<(), Failure> {
        let arguments = self.arguments;
        let latest = SchemaChoice::latest(field.subject(&arguments.topic));
        let schema = match field {
            Field::Key => SchemaChoice {
                message: arguments.key_message.clone(),
                ..latest
            },
            Field::Value => SchemaChoice {
                subject: arguments.subject.clone().unwrap_or(latest.subject),
                version: arguments.schema_version,
                message: arguments.message.clone(),
            },
        };
        let codec = self
            .codec
            .as_mut()
            .expect("it is opened for --encode and --encode-key");
        let encoded = codec.encode(record, field, &schema, json).await;
        encoded.map_err(|problem| self.wrong(&format!("has {problem}")))
    }

    fn wrong(&self, problem: &str) -> Failure {
        let number = self.lines;
        Failure::Message(match &self.arguments.file {
            Some(file) => format!("{} {problem}", file.display()),
            None if self.is_array => {
                format!("element {number}, counted from the oldest, {problem}\nthe older ones were written")
            }
            None => format!("line {number} {problem}\nthe lines before it were written"),
        })
    }
}

/// The refusal of a key or value from another cluster, as the end of a sentence about its line.
fn foreign_schema_id(field: Field, cluster: &str) -> String {
    let option = match field {
        Field::Key => "--encode-key",
        Field::Value => "--encode",
    };
    format!(
        "has a {} with a schema id of cluster {cluster}, which may stand for another schema here\n\
         register the schema here, and add {option}; an export by `klamm consume` needs --decode for that\n\
         if both clusters have the same schema ids, or these bytes have no schema, add --keep-schema-ids",
        field.name()
    )
}

/// Takes the bytes before the first `separator`, which is not empty, and leaves those after it.
pub(crate) fn take_until(rest: &mut Bytes, separator: &str) -> Option<Bytes> {
    let at = rest
        .windows(separator.len())
        .position(|window| window == separator.as_bytes())?;
    let taken = rest.split_to(at);
    *rest = rest.split_off(separator.len());
    Some(taken)
}

/// The bytes of a file. One of more than `longest` bytes is cut off beyond that, like a line.
fn whole(file: &Path, longest: usize) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    let read =
        std::fs::File::open(file).and_then(|file| file.take(longest as u64 + 1).read_to_end(&mut bytes));
    read.map_err(|error| Failure::Message(format!("cannot read {}: {error}", file.display())))?;
    Ok(bytes)
}

fn finished(result: Result<Result<u64, Failure>, tokio::task::JoinError>) -> Result<u64, Failure> {
    result.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}

fn stopped() -> Failure {
    Failure::Message("stopped before everything was acknowledged".to_owned())
}

fn plural(count: u64) -> &'static str {
    if count == 1 { "record" } else { "records" }
}

/// Counts acknowledged records, up to the first failed one.
async fn acknowledge(mut chunks: mpsc::Receiver<Vec<SentRecord>>) -> Result<u64, Failure> {
    let mut count = 0;
    while let Some(deliveries) = chunks.recv().await {
        for delivery in deliveries {
            delivery.written().await?;
            count += 1;
        }
    }
    Ok(count)
}

pub(super) fn codec(name: &str) -> Result<Compression, String> {
    Compression::from_name(name).ok_or_else(|| "one of none, gzip, snappy, lz4, zstd is expected".to_owned())
}
