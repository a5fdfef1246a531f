//! Divides a batch into objects, and names them. Pure.
//!
//! ```text
//! TOPICS_DIR/TOPIC/DIRECTORY/TOPIC+PARTITION+OFFSET
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use chrono_tz::Tz;
use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::connector::Batch;
use klamm_connect_runtime::data::{Data, Record, Value};
use klamm_connect_runtime::settings::Settings;
use klamm_formats::time::{Pattern, Zone};
use klamm_support::clock::unix_ms;

use super::projection::projected;
use super::record_time::time_ms;
use crate::sinks::row::{logical_text, offset_ns, zone};

/// S3 allows 1024 bytes; the rest is for the extension.
const NAME_BYTES_MAX: usize = 1000;

/// The values that go into one object.
pub(crate) struct Object {
    /// Its name, without an extension.
    pub name: String,
    pub values: Vec<Data>,
}

enum Partitioner {
    Partition,
    Fields(Vec<String>),
    Time {
        format: Pattern,
        step_ms: i64,
        clock: TimestampExtractor,
        zone: Tz,
    },
}

/// `timestamp.extractor`.
enum TimestampExtractor {
    Batch,
    Record,
    Field(String),
}

/// The settings for names.
pub(crate) struct ObjectLayout {
    root: String,
    delimiter: String,
    digits: usize,
    partitioner: Partitioner,
    skips_tombstones: bool,
    one_schema_each: bool,
    /// Whether a record may go into an object with a later schema.
    projects: bool,
}

impl ObjectLayout {
    /// With `one_schema_each`, values with different schemas go into different objects.
    pub(crate) fn from_settings(
        settings: &Settings,
        one_schema_each: bool,
    ) -> Result<ObjectLayout, ConnectError> {
        let root = settings.text("topics.dir").trim_matches('/');
        Ok(ObjectLayout {
            root: if root.is_empty() {
                String::new()
            } else {
                format!("{root}/")
            },
            delimiter: settings.optional("file.delim").unwrap_or("+").to_owned(),
            digits: settings.count("filename.offset.zero.pad.width"),
            partitioner: Partitioner::from_settings(settings).map_err(ConnectError::Config)?,
            skips_tombstones: settings
                .text("behavior.on.null.values")
                .eq_ignore_ascii_case("ignore"),
            one_schema_each,
            projects: one_schema_each && !settings.text("schema.compatibility").eq_ignore_ascii_case("NONE"),
        })
    }

    /// The directory of the records that arrive at this time; `None` unless the wall clock names directories.
    pub(crate) fn period(&self, now_us: i64) -> Option<String> {
        let Partitioner::Time {
            clock: TimestampExtractor::Batch,
            ..
        } = self.partitioner
        else {
            return None;
        };
        let batch = Batch {
            topic: Default::default(),
            partition: 0,
            offsets: 0..0,
            formed_us: now_us,
        };
        self.partitioner.directory(&Record::default(), &batch).ok()
    }

    /// Divides a batch into objects.
    ///
    /// # Errors
    /// Why a record cannot be assigned to an object.
    pub(crate) fn objects(&self, records: &[Record], batch: &Batch) -> Result<Vec<Object>, String> {
        let mut directories: BTreeMap<String, Vec<Object>> = BTreeMap::new();
        for record in records {
            if record.value.value.is_null() {
                if self.skips_tombstones {
                    continue;
                }
                return Err("it is a tombstone, which behavior.on.null.values=ignore leaves out".to_owned());
            }
            let directory = self.partitioner.directory(record, batch)?;
            let objects = directories.entry(directory.clone()).or_default();
            if let Some(last) = objects
                .last_mut()
                .filter(|last| self.projects && !same_schema(&last.values[0], &record.value))
                && let Some(value) = projected(&record.value, &last.values[0])
            {
                last.values.push(value);
                continue;
            }
            let fits =
                |object: &&mut Object| !self.one_schema_each || same_schema(&object.values[0], &record.value);
            if let Some(object) = objects.iter_mut().find(fits) {
                object.values.push(record.value.clone());
                continue;
            }
            // The batch's offset stays the same if compaction removes a record before the batch is repeated.
            let offset = if objects.is_empty() {
                batch.offsets.start
            } else {
                record.offset
            };
            let ObjectLayout {
                root,
                delimiter,
                digits,
                ..
            } = self;
            // The file has the name of the topic that was read: a transformation may give two topics one name.
            let name = format!(
                "{root}{}/{directory}/{}{delimiter}{}{delimiter}{offset:0digits$}",
                record.topic, batch.topic, batch.partition
            );
            if name.len() > NAME_BYTES_MAX {
                return Err(format!(
                    "the name of its object has more than {NAME_BYTES_MAX} bytes"
                ));
            }
            let values = vec![record.value.clone()];
            objects.push(Object { name, values });
        }
        Ok(directories.into_values().flatten().collect())
    }
}

fn same_schema(one: &Data, other: &Data) -> bool {
    let address = |data: &Data| data.schema.as_ref().map(Arc::as_ptr);
    address(one) == address(other) || one.schema == other.schema
}

impl Partitioner {
    fn from_settings(settings: &Settings) -> Result<Partitioner, String> {
        let class = settings.text("partitioner.class").to_ascii_lowercase();
        let (pattern, step_ms) = match class.rsplit('.').next().unwrap_or_default() {
            "fieldpartitioner" => {
                let fields = settings.list("partition.field.name");
                if fields.is_empty() {
                    return Err("FieldPartitioner needs partition.field.name".to_owned());
                }
                return Ok(Partitioner::Fields(
                    fields.into_iter().map(str::to_owned).collect(),
                ));
            }
            "dailypartitioner" => ("'year'=YYYY/'month'=MM/'day'=dd", 1),
            "hourlypartitioner" => ("'year'=YYYY/'month'=MM/'day'=dd/'hour'=HH", 1),
            "timebasedpartitioner" => (
                settings
                    .optional("path.format")
                    .ok_or("TimeBasedPartitioner needs path.format")?,
                settings.number("partition.duration.ms").max(1),
            ),
            _ => return Ok(Partitioner::Partition),
        };
        // The pattern is one of Joda-Time, where Y outside quotes is the year.
        let parts = pattern.trim_matches('/').split('\'').enumerate();
        let parts = parts.map(|(at, part)| {
            if at % 2 == 0 {
                part.replace('Y', "y")
            } else {
                part.to_owned()
            }
        });
        let pattern = parts.collect::<Vec<_>>().join("'");
        let zone = zone("timezone", settings.text("timezone")).map_err(|error| error.to_string())?;
        let letters: String = pattern.split('\'').step_by(2).collect();
        // Joda-Time's weeks are those of ISO 8601, and it lacks the other letters.
        if let Some(letter) = letters.chars().find(|letter| "wWFu".contains(*letter)) {
            return Err(format!("path.format: the letter {letter} is not supported"));
        }
        let names_zone = letters.contains(['X', 'Z', 'z']);
        if names_zone && ![Tz::UTC, Tz::Etc__UTC, Tz::GMT].contains(&zone) {
            return Err("path.format: the letters X, Z and z need timezone=UTC".to_owned());
        }
        let format = Pattern::simple(&pattern, unix_ms());
        Ok(Partitioner::Time {
            format: format.map_err(|problem| format!("path.format: {problem}"))?,
            step_ms,
            zone,
            clock: match settings.text("timestamp.extractor").to_ascii_lowercase().as_str() {
                "record" => TimestampExtractor::Record,
                "recordfield" => TimestampExtractor::Field(settings.text("timestamp.field").to_owned()),
                _ => TimestampExtractor::Batch,
            },
        })
    }

    fn directory(&self, record: &Record, batch: &Batch) -> Result<String, String> {
        match self {
            Partitioner::Partition => Ok(format!("partition={}", batch.partition)),
            Partitioner::Fields(names) => {
                let parts = names.iter().map(|name| field_directory(&record.value, name));
                Ok(parts.collect::<Result<Vec<_>, _>>()?.join("/"))
            }
            Partitioner::Time {
                format,
                step_ms,
                clock,
                zone,
            } => {
                let ms = match clock {
                    TimestampExtractor::Batch => batch.formed_us / 1000,
                    TimestampExtractor::Record => record.timestamp_ms.ok_or("it has no timestamp")?,
                    TimestampExtractor::Field(name) => time_ms(&field(&record.value, name)?)
                        .ok_or_else(|| format!("the field {name} is no time"))?,
                };
                let offset_ms = offset_ns(*zone, i128::from(ms) * 1_000_000) / 1_000_000;
                let ms = ms.saturating_add(i64::try_from(offset_ms).unwrap_or(0));
                Ok(format.format(ms.saturating_sub(ms.rem_euclid(*step_ms)), Zone::UTC))
            }
        }
    }
}

/// A field by its name, or a nested one by a path with dots.
fn field(value: &Data, path: &str) -> Result<Data, String> {
    let nested = || {
        path.split('.')
            .try_fold(value.clone(), |data, name| data.field(name))
    };
    value
        .field(path)
        .or_else(nested)
        .ok_or_else(|| format!("it has no field {path}"))
}

fn field_directory(value: &Data, name: &str) -> Result<String, String> {
    let data = field(value, name)?;
    let text = match (logical_text(data.schema.as_deref(), &data.value), &data.value) {
        (Some(text), _) => text,
        (_, Value::String(text)) => text.to_string(),
        (_, Value::Int(number)) => number.to_string(),
        (_, Value::Boolean(value)) => value.to_string(),
        (_, Value::Null) => "null".to_owned(),
        (_, other) => {
            return Err(format!(
                "the field {name} is {}, which names no directory",
                other.kind()
            ));
        }
    };
    // Hive's escapes keep a value from leaving its directory.
    let mut directory = format!("{name}=");
    for letter in text.chars() {
        if letter.is_ascii_control() || "%/\\".contains(letter) {
            directory.push_str(&format!("%{:02X}", u32::from(letter)));
        } else {
            directory.push(letter);
        }
    }
    Ok(directory)
}

#[cfg(test)]
mod tests {
    use klamm_connect_runtime::convert::json::free_value;
    use klamm_connect_runtime::data::{Kind, Schema};
    use serde_json::json;

    use super::*;
    use crate::s3::settings::SINK;

    fn names(
        partitioner: &str,
        more: &[(&str, &str)],
        values: &[serde_json::Value],
    ) -> Result<Vec<String>, String> {
        let class = format!("io.confluent.connect.storage.partitioner.{partitioner}Partitioner");
        let raw_config = [
            ("s3.bucket.name", "b"),
            ("flush.size", "9"),
            ("format.class", "io.confluent.connect.s3.format.json.JsonFormat"),
            ("partitioner.class", &class),
        ];
        let raw_config = raw_config
            .iter()
            .chain(more)
            .map(|&(name, value)| (name.to_owned(), value.to_owned()));
        let layout =
            ObjectLayout::from_settings(&Settings::check(&[SINK], &raw_config.collect()).unwrap(), false)
                .unwrap();
        let record = |value: &serde_json::Value| Record {
            topic: "t".into(),
            value: Data::bare(free_value(value.clone())),
            ..Record::default()
        };
        let batch = Batch {
            topic: "t".into(),
            partition: 2,
            offsets: 7..9,
            formed_us: 3_600_000_000,
        };
        let objects = layout.objects(&values.iter().map(record).collect::<Vec<_>>(), &batch)?;
        Ok(objects.into_iter().map(|object| object.name).collect())
    }

    #[test]
    fn names_follow_from_the_batch_alone() {
        let values = [json!({"at": {"time": "2024-02-29T23:30:00-01:00"}})];
        let by_field = [
            ("timestamp.extractor", "RecordField"),
            ("timestamp.field", "at.time"),
            ("path.format", "'Y'YYYY/MM"),
        ];
        for (partitioner, more, directory) in [
            ("Default", &[][..], "partition=2"),
            ("Hourly", &[], "year=1970/month=01/day=01/hour=01"),
            (
                "Hourly",
                &[("timezone", "America/New_York")],
                "year=1969/month=12/day=31/hour=20",
            ),
            ("TimeBased", &by_field, "Y2024/03"),
        ] {
            let expected = format!("topics/t/{directory}/t+2+0000000007");
            assert_eq!(names(partitioner, more, &values).unwrap(), [expected]);
        }
    }

    #[test]
    fn an_earlier_schema_joins_a_later_one_only_if_the_settings_say_so() {
        let record = |(offset, names): (i64, &str)| {
            let field = |name: char| {
                (
                    name.to_string(),
                    Arc::new(Schema::new(Kind::Int32).optional(true)),
                )
            };
            let values = Value::Struct(vec![Value::Int(offset); names.len()]);
            let value = Data::new(Schema::of_fields(names.chars().map(field)).into(), values);
            Record {
                topic: "t".into(),
                offset,
                value,
                ..Record::default()
            }
        };
        let records: Vec<Record> = (0..).zip(["a", "ab", "a", "ab"]).map(record).collect();
        let batch = Batch {
            topic: "t".into(),
            partition: 0,
            offsets: 0..4,
            formed_us: 0,
        };
        for (compatibility, expected) in [("NONE", [2, 2]), ("BACKWARD", [1, 3])] {
            let raw_config = format!(
                "s3.bucket.name=b flush.size=9 format.class=io.confluent.connect.s3.format.avro.AvroFormat schema.compatibility={compatibility}"
            );
            let layout =
                ObjectLayout::from_settings(&crate::sinks::settings_of(&[SINK], &raw_config), true).unwrap();
            let objects = layout.objects(&records, &batch).unwrap();
            assert_eq!(
                Vec::from_iter(objects.iter().map(|object| object.values.len())),
                expected
            );
        }
    }

    #[test]
    fn a_value_stays_in_its_directory_or_is_refused() {
        let named = |value| names("Field", &[("partition.field.name", "a")], &[value]);
        assert_eq!(
            named(json!({"a": "/../x"})).unwrap(),
            ["topics/t/a=%2F..%2Fx/t+2+0000000007"]
        );
        for bad in [
            json!(null),
            json!({}),
            json!({"a": []}),
            json!({"a": "x".repeat(1000)}),
        ] {
            assert!(named(bad).is_err());
        }
    }
}
