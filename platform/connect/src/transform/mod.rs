//! Transformations of single records, by the Java class names in settings.
//!
//! [`Transforms`] is the chain with its predicates. `fields` changes keys and values, `route` topics, `headers`
//! headers, `times` the type of a time, and `unwrap` extracts rows from change events.

pub mod date_format;
mod fields;
mod headers;
mod route;
mod shape;
mod times;
mod transformation;
mod unwrap;

use regex::Regex;

use self::transformation::{Options, Transform};
use crate::ConnectError;
use crate::data::Record;
use crate::settings::Given;

/// The longest name of a topic. It is checked after each step, since each may multiply the length.
const TOPIC_BYTES_MAX: usize = 249;

/// A condition for a transformation.
#[derive(Debug)]
enum Predicate {
    HasHeaderKey(String),
    IsTombstone,
    TopicMatches(Regex),
}

impl Predicate {
    fn of(name: &str, given: &Given) -> Result<Predicate, ConnectError> {
        let options = Options::below(given, &format!("predicates.{name}."));
        Ok(match options.class()? {
            "HasHeaderKey" => Predicate::HasHeaderKey(options.required("name")?.to_owned()),
            "RecordIsTombstone" => Predicate::IsTombstone,
            "TopicNameMatches" => Predicate::TopicMatches(options.pattern("pattern")?),
            other => return Err(options.fault("type", &format!("there is no predicate {other}"))),
        })
    }

    fn holds(&self, record: &Record) -> bool {
        match self {
            Predicate::HasHeaderKey(name) => record.headers.iter().any(|(header, _)| **header == **name),
            Predicate::IsTombstone => record.value.value.is_null(),
            Predicate::TopicMatches(pattern) => pattern.is_match(&record.topic),
        }
    }
}

#[derive(Debug)]
struct Step {
    /// The condition, and whether it must be true or false.
    predicate: Option<(Predicate, bool)>,
    transform: Box<dyn Transform>,
}

/// Transformations in order.
#[derive(Debug, Default)]
pub struct Transforms(Vec<Step>);

impl Transforms {
    /// The transformations in a connector's settings.
    ///
    /// # Errors
    /// [`ConnectError::Config`].
    pub fn of(given: &Given) -> Result<Transforms, ConnectError> {
        let names = given.get("transforms").map_or("", String::as_str);
        let names = names.split(',').map(str::trim).filter(|name| !name.is_empty());
        let step = |name: &str| {
            let options = Options::below(given, &format!("transforms.{name}."));
            let predicate = match options.get("predicate") {
                Some(predicate) => Some((Predicate::of(predicate, given)?, !options.flag("negate"))),
                None => None,
            };
            Ok(Step {
                predicate,
                transform: transform(&options)?,
            })
        };
        names.map(step).collect::<Result<_, _>>().map(Transforms)
    }

    /// Applies all transformations; `None` if one of them drops the record.
    ///
    /// # Errors
    /// [`ConnectError::Record`].
    pub fn apply(&self, record: Record) -> Result<Option<Record>, ConnectError> {
        let mut record = record;
        for step in &self.0 {
            let applies = step
                .predicate
                .as_ref()
                .is_none_or(|(predicate, wanted)| predicate.holds(&record) == *wanted);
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
        Ok(Some(record))
    }
}

fn transform(options: &Options) -> Result<Box<dyn Transform>, ConnectError> {
    Ok(match options.class()? {
        "Cast" => Box::new(fields::Cast::of(options)?),
        "DropHeaders" => Box::new(headers::DropHeaders::of(options)),
        "ExtractField" => Box::new(fields::ExtractField::of(options)?),
        "ExtractNewRecordState" => Box::new(unwrap::ExtractNewRecordState::of(options)?),
        "Filter" => Box::new(route::Filter),
        "Flatten" => Box::new(fields::Flatten::of(options)?),
        "HeaderFrom" => Box::new(headers::HeaderFrom::of(options)?),
        "HoistField" => Box::new(fields::HoistField::of(options)?),
        "InsertField" => Box::new(fields::InsertField::of(options)?),
        "InsertHeader" => Box::new(headers::InsertHeader::of(options)?),
        "MaskField" => Box::new(fields::MaskField::of(options)?),
        "RegexRouter" => Box::new(route::RegexRouter::of(options)?),
        "ReplaceField" => Box::new(fields::ReplaceField::of(options)?),
        "SetSchemaMetadata" => Box::new(fields::SetSchemaMetadata::of(options)?),
        "TimestampConverter" => Box::new(times::TimestampConverter::of(options)?),
        "TimestampRouter" => Box::new(route::TimestampRouter::of(options)?),
        "ValueToKey" => Box::new(fields::ValueToKey::of(options)?),
        other => return Err(options.fault("type", &format!("there is no transformation {other}"))),
    })
}

#[cfg(test)]
mod tests;
