//! Transformations of single records, by the Java class names in settings.
//!
//! [`Transforms`] is the chain with its predicates. `fields` changes keys and values, `route` topics, `headers`
//! headers, `cast` types, and `times` the type of a time. `now` adds the current time. `tombstones` is Confluent's.
//! `unwrap`, `outbox`, `logical_table` and `timezone` are Debezium's. `classes` lists all.
//! `hidden_fields` checks the names of the fields that are to be hidden.

mod cast;
mod cast_value;
mod classes;
mod fields;
mod headers;
mod hidden_fields;
mod json_expander;
mod logical_table;
mod now;
mod outbox;
mod read_to_insert;
mod route;
mod struct_mapping;
mod times;
mod timezone;
mod tombstones;
mod transformation;
mod unwrap;

pub use self::classes::review;
use self::classes::transform;
use self::route::TOPIC_BYTES_MAX;
use self::transformation::{Transform, TransformOptions};
pub use self::unwrap::is_change;
use crate::ConnectError;
use crate::data::{Record, settle_times};
use crate::pattern::Regex;
use crate::settings::RawConfig;

/// A condition for a transformation.
#[derive(Debug)]
enum Predicate {
    HasHeaderKey(String),
    IsTombstone,
    TopicMatches(Regex),
}

impl Predicate {
    fn from_config(name: &str, raw_config: &RawConfig) -> Result<Predicate, ConnectError> {
        let options = TransformOptions::below(raw_config, &format!("predicates.{name}."));
        Ok(match options.class()? {
            "HasHeaderKey" => Predicate::HasHeaderKey(options.required("name")?.to_owned()),
            "RecordIsTombstone" => Predicate::IsTombstone,
            "TopicNameMatches" => Predicate::TopicMatches(options.pattern("pattern")?),
            other => return Err(options.fault("type", &format!("there is no predicate {other}"))),
        })
    }

    fn holds(&self, record: &Record) -> Result<bool, ConnectError> {
        Ok(match self {
            Predicate::HasHeaderKey(name) => record.headers.iter().any(|(header, _)| **header == **name),
            Predicate::IsTombstone => record.value.value.is_null(),
            Predicate::TopicMatches(pattern) => pattern.try_match(&record.topic)?,
        })
    }
}

#[derive(Debug)]
struct ChainStep {
    /// The condition, and whether it must be true or false.
    predicate: Option<(Predicate, bool)>,
    transform: Box<dyn Transform>,
}

/// Transformations in order.
#[derive(Debug, Default)]
pub(crate) struct Transforms {
    steps: Vec<ChainStep>,
    /// Whether the reader of the results handles [times without a schema](crate::data::Value::Time).
    pub keeps_bare_times: bool,
}

impl Transforms {
    /// The transformations in a connector's settings.
    ///
    /// # Errors
    /// [`ConnectError::Config`].
    pub(crate) fn from_config(raw_config: &RawConfig) -> Result<Transforms, ConnectError> {
        let names = raw_config.get("transforms").map_or("", String::as_str);
        let names = crate::settings::items(names);
        let step = |name: &str| {
            let options = TransformOptions::below(raw_config, &format!("transforms.{name}."));
            let predicate = match options.get("predicate") {
                Some(predicate) => Some((
                    Predicate::from_config(predicate, raw_config)?,
                    !options.flag("negate"),
                )),
                None => None,
            };
            Ok(ChainStep {
                predicate,
                transform: transform(&options)?,
            })
        };
        Ok(Transforms {
            steps: names.map(step).collect::<Result<_, ConnectError>>()?,
            keeps_bare_times: false,
        })
    }

    /// Applies all transformations; `None` if one of them drops the record.
    ///
    /// # Errors
    /// [`ConnectError::Record`].
    pub(crate) fn apply(&self, record: Record) -> Result<Option<Record>, ConnectError> {
        let mut record = record;
        for step in &self.steps {
            let applies = match &step.predicate {
                Some((predicate, expected)) => predicate.holds(&record)? == *expected,
                None => true,
            };
            if applies {
                match step.transform.apply(record)? {
                    Some(changed) => record = changed,
                    None => return Ok(None),
                }
                if record.topic.len() > TOPIC_BYTES_MAX {
                    let length = record.topic.len();
                    return Err(ConnectError::Record(format!(
                        "a topic's name of {length} characters; Kafka allows {TOPIC_BYTES_MAX}"
                    )));
                }
            }
        }
        if self.steps.iter().any(|step| step.transform.makes_times()) {
            settle_times(&mut record, self.keeps_bare_times);
        }
        Ok(Some(record))
    }

    /// Whether a record is a truncate event, which a transformation could drop.
    pub(crate) fn may_drop_truncation(&self, record: &Record) -> bool {
        !self.steps.is_empty() && is_change(&record.value).as_deref() == Some("t")
    }

    /// Gives a record the topic to which it is routed. Transformations that would drop or reject it are left out.
    pub(crate) fn route(&self, mut record: Record) -> Record {
        for step in &self.steps {
            let mut predicate = step.predicate.iter();
            if predicate
                .all(|(predicate, expected)| predicate.holds(&record).is_ok_and(|holds| holds == *expected))
                && let Ok(Some(changed)) = step.transform.apply(record.clone())
                && changed.topic.len() <= TOPIC_BYTES_MAX
            {
                record.topic = changed.topic;
            }
        }
        record
    }
}

#[cfg(test)]
mod kafka_tests;
#[cfg(test)]
mod tests;
