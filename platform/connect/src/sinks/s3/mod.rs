//! `io.confluent.connect.s3.S3SinkConnector`: writes JSON lines or Parquet files to a store with S3's interface.
//!
//! The names and the contents of objects follow from their batch alone. A repeated batch overwrites its own objects,
//! so the store has each record once. `layout` divides a batch into objects, `parquet` encodes one, `bucket` sends it.

mod bucket;
mod codec;
mod layout;
mod parquet;
mod settings;
mod thrift;

use self::bucket::Bucket;
use self::codec::Codec;
use self::layout::Layout;
use crate::ConnectError;
use crate::connector::{Batch, Batching, Sink};
use crate::convert::json::JsonConverter;
use crate::data::{Data, Record};
use crate::settings::{Setting, Settings};

/// Writes objects.
pub struct S3 {
    bucket: Bucket,
    layout: Layout,
    format: Format,
    batching: Batching,
}

impl Sink for S3 {
    const CLASS: &'static str = "io.confluent.connect.s3.S3SinkConnector";
    const SETTINGS: &'static [Setting] = settings::SINK;

    async fn start(settings: &Settings) -> Result<S3, ConnectError> {
        let format = Format::of(settings);
        let lingers = ["rotate.schedule.interval.ms", "rotate.interval.ms"].map(|name| settings.millis(name));
        let mut sink = S3 {
            bucket: Bucket::of(settings)?,
            layout: Layout::of(settings, matches!(format, Format::Parquet(_)))?,
            format,
            batching: Batching {
                records_max: settings.count("flush.size").max(1),
                linger: lingers.into_iter().filter(|linger| !linger.is_zero()).min(),
            },
        };
        sink.bucket.check().await?;
        Ok(sink)
    }

    fn batching(&self) -> Option<Batching> {
        Some(self.batching)
    }

    async fn put(&mut self, records: &[Record], batch: Option<&Batch>) -> Result<(), ConnectError> {
        let batch =
            batch.ok_or_else(|| ConnectError::Config("objects are named after a batch".to_owned()))?;
        let format = self.format;
        // All objects are encoded before one is sent: a batch with a bad record must leave nothing behind.
        let mut encoded = Vec::new();
        for object in self
            .layout
            .objects(records, batch)
            .map_err(ConnectError::Record)?
        {
            let body = tokio::task::spawn_blocking(move || format.encode(&object.values)).await;
            let body = body.map_err(|error| ConnectError::Unavailable(error.to_string()))?;
            encoded.push((
                object.name + format.extension(),
                body.map_err(ConnectError::Record)?,
            ));
        }
        for (name, body) in encoded {
            self.bucket.put(&name, body.into()).await?;
        }
        Ok(())
    }
}

#[derive(Clone, Copy)]
enum Format {
    Lines { codec: Codec, decimals_as_numbers: bool },
    Parquet(Codec),
}

impl Format {
    fn of(settings: &Settings) -> Format {
        if settings
            .text("format.class")
            .to_ascii_lowercase()
            .contains("parquet")
        {
            return Format::Parquet(Codec::named(settings.text("parquet.codec")));
        }
        Format::Lines {
            codec: Codec::named(settings.text("s3.compression.type")),
            decimals_as_numbers: settings
                .text("json.decimal.format")
                .eq_ignore_ascii_case("NUMERIC"),
        }
    }

    fn extension(self) -> &'static str {
        match self {
            Format::Lines {
                codec: Codec::Gzip, ..
            } => ".json.gz",
            Format::Lines { .. } => ".json",
            Format::Parquet(Codec::None) => ".parquet",
            Format::Parquet(Codec::Snappy) => ".snappy.parquet",
            Format::Parquet(Codec::Gzip) => ".gz.parquet",
            Format::Parquet(Codec::Zstd) => ".zstd.parquet",
        }
    }

    fn encode(self, values: &[Data]) -> Result<Vec<u8>, String> {
        match self {
            Format::Parquet(codec) => parquet::file(values, codec),
            Format::Lines {
                codec,
                decimals_as_numbers,
            } => {
                let json = JsonConverter::new(false).with(decimals_as_numbers, false);
                let mut lines = Vec::new();
                for value in values {
                    lines.extend_from_slice(&json.write(value)?.unwrap_or_default());
                    lines.push(b'\n');
                }
                codec.compress(lines)
            }
        }
    }
}
