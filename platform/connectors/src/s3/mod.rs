//! `io.confluent.connect.s3.S3SinkConnector`: writes JSON lines, Avro, Parquet or plain bytes to a store with S3's interface.
//!
//! The names and the contents of objects follow from their batch alone. A repeated batch overwrites its own objects,
//! so the store has each record once. `layout` divides a batch into objects, `avro` or `parquet` encodes one, `bucket` sends it.

mod avro;
mod bucket;
mod codec;
mod layout;
mod origin;
mod parquet;
mod projection;
mod proxy;
mod record_time;
mod settings;

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::connector::{Batch, BatchPolicy, RetryHint, Sink, SinkTask, TruncateHandling};
use klamm_connect_runtime::convert::json::JsonConverter;
use klamm_connect_runtime::data::{Data, Record, Value};
use klamm_connect_runtime::names::{ConfigFinding, NameRule};
use klamm_connect_runtime::placeholder::PlaceholderHandling;
use klamm_connect_runtime::settings::{RawConfig, Setting, Settings};
use klamm_object_store::Endpoint;
use object_store::path::Path;

use self::bucket::Bucket;
use self::codec::Codec;
use self::layout::ObjectLayout;
use self::origin::ObjectOrigin;
use crate::sinks::standalone::StandaloneTask;

/// A sink task that writes objects to a bucket.
pub(crate) struct S3 {
    bucket: Bucket,
    layout: ObjectLayout,
    format: Format,
    batching: BatchPolicy,
    retry_hint: RetryHint,
}

impl Sink for S3 {
    const CLASS: &'static str = "io.confluent.connect.s3.S3SinkConnector";
    const SETTINGS: &'static [Setting] = settings::SINK;
    const NAMES: &'static [NameRule] = settings::NAMES;
    const PLACEHOLDERS: PlaceholderHandling = PlaceholderHandling::Rejects;

    fn review(raw_config: &RawConfig) -> Vec<ConfigFinding> {
        let zone = crate::sinks::review_value(raw_config, "timezone", |name| {
            crate::sinks::row::zone("timezone", name)
        });
        let url = crate::sinks::review_value(raw_config, "store.url", |url| {
            Endpoint::parse(url).map_err(ConnectError::Config)
        });
        let proxy = crate::sinks::review_value(raw_config, "s3.proxy.url", |url| {
            proxy::Proxy::place(url, raw_config)
        });
        zone.into_iter()
            .chain(url)
            .chain(proxy)
            .chain(bucket::review(raw_config))
            .collect()
    }

    async fn start(settings: &Settings) -> Result<S3, ConnectError> {
        let format = Format::from_settings(settings);
        let lingers = ["rotate.schedule.interval.ms", "rotate.interval.ms"].map(|name| settings.millis(name));
        let sink = S3 {
            bucket: Bucket::from_settings(settings, &|name| {
                std::env::var(name).ok().filter(|value| !value.is_empty())
            })?,
            layout: ObjectLayout::from_settings(
                settings,
                matches!(format, Format::Parquet(_) | Format::Avro(_)),
            )?,
            format,
            retry_hint: RetryHint::Unchanged,
            batching: BatchPolicy {
                records_max: settings.count("flush.size").max(1),
                linger: lingers.into_iter().filter(|linger| !linger.is_zero()).min(),
            },
        };
        sink.bucket.check().await?;
        Ok(sink)
    }

    fn ignores_tombstones(&self) -> bool {
        true
    }

    fn batching(&self) -> Option<BatchPolicy> {
        Some(self.batching)
    }

    /// `flush.size` is the size of an object.
    fn write_records_max(&self, _: Option<usize>) -> Option<usize> {
        None
    }

    fn truncate_handling(&self) -> TruncateHandling {
        TruncateHandling::Stores
    }

    fn retry_hint(&self) -> RetryHint {
        self.retry_hint
    }

    fn period(&self, now_us: i64) -> Option<String> {
        self.layout.period(now_us)
    }

    async fn put(&mut self, records: &[Record], batch: Option<&Batch>) -> Result<(), ConnectError> {
        self.put_for(&mut StandaloneTask, records, batch).await
    }

    async fn put_for(
        &mut self,
        task: &mut dyn SinkTask,
        records: &[Record],
        batch: Option<&Batch>,
    ) -> Result<(), ConnectError> {
        self.retry_hint = RetryHint::NotSent;
        task.confirm().await?;
        let batch =
            batch.ok_or_else(|| ConnectError::Config("objects are named after a batch".to_owned()))?;
        let generations = task.generations().await?;
        let origin = task.topic_id(&batch.topic).map(|topic_id| ObjectOrigin {
            topic_id: generations.first_id(&batch.topic, topic_id),
            generation: generations.of_cluster(),
            batch_id: batch.id(),
        });
        // All objects are encoded before one is sent: a batch with a bad record must leave nothing behind.
        let mut encoded = Vec::new();
        for object in self
            .layout
            .objects(records, batch)
            .map_err(ConnectError::Record)?
        {
            let path = self.path_of(&object.name, origin.as_ref()).await?;
            let format = self.format.clone();
            let body = tokio::task::spawn_blocking(move || format.encode(&object.values)).await;
            let body = body.map_err(|error| ConnectError::Unavailable(error.to_string()))?;
            encoded.push((path, body.map_err(ConnectError::Record)?));
        }
        // The first half of a single object has the name of the whole.
        let too_large = if encoded.len() == 1 {
            RetryHint::TooLargeAndReplaceable
        } else {
            RetryHint::TooLarge
        };
        self.retry_hint = RetryHint::Unchanged;
        for (written, (path, body)) in encoded.into_iter().enumerate() {
            let attributes = origin
                .as_ref()
                .map(ObjectOrigin::to_attributes)
                .unwrap_or_default();
            if let Err(failure) = self.bucket.put(&path, body.into(), attributes).await {
                // The objects of the halves could overlap with one that is written already.
                if failure.is_too_large && written == 0 {
                    self.retry_hint = too_large;
                }
                return Err(failure.error);
            }
        }
        Ok(())
    }
}

impl S3 {
    /// The path for an object. It includes its origin if the usual path has an object of another one.
    async fn path_of(&self, name: &str, origin: Option<&ObjectOrigin>) -> Result<Path, ConnectError> {
        // The settings are at fault, so errors.tolerance must not leave the records out.
        let invalid = |error: object_store::path::Error| {
            ConnectError::Config(format!("the name of an object is invalid: {error}"))
        };
        let extension = self.format.extension();
        let usual = Path::parse(format!("{name}{extension}")).map_err(invalid)?;
        if let Some(origin) = origin
            && !origin.may_replace(&self.bucket.head_object(&usual).await?)
        {
            return Path::parse(format!("{name}{}{extension}", origin.name_suffix())).map_err(invalid);
        }
        Ok(usual)
    }
}

#[derive(Clone)]
enum Format {
    Lines {
        codec: Codec,
        decimals_as_numbers: bool,
    },
    Bytes {
        codec: Codec,
        separator: String,
        extension: String,
    },
    Avro(avro::Codec),
    Parquet(Codec),
}

impl Format {
    fn from_settings(settings: &Settings) -> Format {
        let codec = Codec::named(settings.text("s3.compression.type"));
        match settings
            .text("format.class")
            .to_ascii_lowercase()
            .rsplit('.')
            .next()
        {
            Some("parquetformat") => Format::Parquet(Codec::named(settings.text("parquet.codec"))),
            Some("avroformat") => Format::Avro(avro::Codec::named(settings.text("avro.codec"))),
            Some("bytearrayformat") => Format::Bytes {
                codec,
                // White space counts here.
                separator: settings
                    .given()
                    .get("format.bytearray.separator")
                    .map_or("\n", String::as_str)
                    .to_owned(),
                extension: settings.text("format.bytearray.extension").to_owned(),
            },
            _ => Format::Lines {
                codec,
                decimals_as_numbers: settings
                    .text("json.decimal.format")
                    .eq_ignore_ascii_case("NUMERIC"),
            },
        }
    }

    fn extension(&self) -> String {
        let (extension, codec) = match self {
            Format::Lines { codec, .. } => (".json", *codec),
            Format::Bytes { codec, extension, .. } => (extension.as_str(), *codec),
            Format::Avro(_) => (".avro", Codec::None),
            Format::Parquet(Codec::None) => (".parquet", Codec::None),
            Format::Parquet(Codec::Snappy) => (".snappy.parquet", Codec::None),
            Format::Parquet(Codec::Gzip) => (".gz.parquet", Codec::None),
            Format::Parquet(Codec::Zstd) => (".zstd.parquet", Codec::None),
        };
        format!("{extension}{}", if codec == Codec::Gzip { ".gz" } else { "" })
    }

    fn encode(self, values: &[Data]) -> Result<Vec<u8>, String> {
        let mut lines = Vec::new();
        match self {
            Format::Parquet(codec) => parquet::file(values, codec),
            Format::Avro(codec) => avro::file(values, codec),
            Format::Lines {
                codec,
                decimals_as_numbers,
            } => {
                let json = JsonConverter::new(false).with(decimals_as_numbers, false);
                for value in values {
                    lines.extend_from_slice(&json.write(value)?.unwrap_or_default());
                    lines.push(b'\n');
                }
                codec.finish(lines)
            }
            Format::Bytes { codec, separator, .. } => {
                for data in values {
                    let Value::Bytes(bytes) = &data.value else {
                        return Err(format!(
                            "ByteArrayFormat takes bytes, and this is {}",
                            data.value.kind()
                        ));
                    };
                    lines.extend_from_slice(bytes);
                    lines.extend_from_slice(separator.as_bytes());
                }
                codec.finish(lines)
            }
        }
    }
}
