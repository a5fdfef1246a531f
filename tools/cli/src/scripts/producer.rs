//! `kafka-console-producer`: `klamm produce` with Kafka's format of lines.

use std::path::PathBuf;

use bytes::Bytes;
use klamm_client::producer::ProducerRecord;
use klamm_protocol::record::Compression;
use regex::bytes::Regex;

use super::server::{Properties, Server};
use crate::{Failure, assignment, produce};

/// Arguments of `kafka-console-producer`.
#[derive(Debug, clap::Args)]
pub(crate) struct ConsoleProducer {
    #[command(flatten)]
    server: Server,
    /// A client property; may be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = assignment)]
    command_property: Vec<(String, String)>,
    /// Name of the topic.
    #[arg(long)]
    topic: String,
    /// none, gzip, snappy, lz4 or zstd; gzip without a value.
    #[arg(long, value_name = "CODEC", num_args = 0..=1, default_missing_value = "gzip", value_parser = produce::codec)]
    compression_codec: Option<Compression>,
    /// How a line is split: parse.key, key.separator, parse.headers, headers.delimiter, headers.separator,
    /// headers.key.separator, null.marker, ignore.error.
    #[arg(long, value_name = "NAME=VALUE", value_parser = assignment)]
    reader_property: Vec<(String, String)>,
    /// A file with such properties.
    #[arg(long, value_name = "FILE")]
    reader_config: Option<PathBuf>,
}

impl ConsoleProducer {
    /// Runs `kafka-console-producer`.
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let reader = Reader::new(&Properties::read(
            self.reader_config.as_deref(),
            &self.reader_property,
        )?)?;
        let mut settings = self.server.settings(&self.command_property)?;
        let set = settings.text("compression.type").map(produce::codec).transpose();
        let set = set.map_err(|problem| Failure::Message(format!("compression.type: {problem}")))?;
        let compression = self.compression_codec.or(set).unwrap_or_default();
        let admin = self.server.client("console-producer", &mut settings).await?;
        let split = |line, record: &mut ProducerRecord| reader.split(line, record);
        produce::write_split(admin.cluster(), self.topic, compression, &split).await
    }
}

/// Splits lines of the form `HEADERS KEY VALUE` (Kafka: `LineMessageReader`).
struct Reader {
    /// The text after the headers, if lines have them.
    after_headers: Option<String>,
    between_headers: Regex,
    after_header_name: String,
    /// The text after the key, if lines have one.
    after_key: Option<String>,
    null: Option<String>,
    /// Whether a line may lack a part.
    is_lenient: bool,
}

impl Reader {
    fn new(properties: &Properties) -> Result<Reader, Failure> {
        properties.warn_of_others(&[
            "parse.key",
            "key.separator",
            "parse.headers",
            "headers.delimiter",
            "headers.separator",
            "headers.key.separator",
            "null.marker",
            "ignore.error",
        ]);
        let separator = |name: &str, usual: &str| match properties.text(name).unwrap_or(usual) {
            "" => Err(Failure::Message(format!("{name} is empty"))),
            text => Ok(text.to_owned()),
        };
        let is_on = |name| properties.flag(name) == Some(true);
        let between_headers = Regex::new(&separator("headers.separator", ",")?);
        Ok(Reader {
            after_headers: is_on("parse.headers")
                .then(|| separator("headers.delimiter", "\t"))
                .transpose()?,
            between_headers: between_headers
                .map_err(|error| Failure::Message(format!("headers.separator: {error}")))?,
            after_header_name: separator("headers.key.separator", ":")?,
            after_key: is_on("parse.key")
                .then(|| separator("key.separator", "\t"))
                .transpose()?,
            null: properties.text("null.marker").map(str::to_owned),
            is_lenient: is_on("ignore.error"),
        })
    }

    fn split(&self, mut line: Bytes, record: &mut ProducerRecord) -> Result<(), String> {
        if let Some(separator) = &self.after_headers
            && let Some(headers) = self.take(&mut line, separator, "headers")?
            && let Some(headers) = self.unless_null(headers)
        {
            for pair in self
                .between_headers
                .split(&headers)
                .filter(|pair| !pair.is_empty())
            {
                let mut rest = headers.slice_ref(pair);
                let (name, value) = match self.take(&mut rest, &self.after_header_name, "header's name")? {
                    Some(name) => (name, self.unless_null(rest)),
                    None => (rest, None),
                };
                record
                    .headers
                    .push((String::from_utf8_lossy(&name).into_owned().into(), value));
            }
        }
        if let Some(separator) = &self.after_key {
            record.key = self
                .take(&mut line, separator, "key")?
                .and_then(|key| self.unless_null(key));
        }
        record.value = self.unless_null(line);
        Ok(())
    }

    fn take(&self, rest: &mut Bytes, separator: &str, part: &str) -> Result<Option<Bytes>, String> {
        match produce::take_until(rest, separator) {
            None if !self.is_lenient => Err(format!(
                "has no \"{}\" after its {part}",
                separator.escape_debug()
            )),
            taken => Ok(taken),
        }
    }

    fn unless_null(&self, text: Bytes) -> Option<Bytes> {
        self.null
            .as_ref()
            .is_none_or(|null| *null != text)
            .then_some(text)
    }
}
