//! Transformations of a record's topic.

use regex::Regex;

use super::TOPIC_BYTES_MAX;
use super::date_format::DateFormat;
use super::transformation::{Options, Transform};
use crate::ConnectError;
use crate::data::Record;

/// Drops every record: for use with a predicate.
#[derive(Debug)]
pub struct Filter;

impl Transform for Filter {
    fn apply(&self, _: Record) -> Result<Option<Record>, ConnectError> {
        Ok(None)
    }
}

/// A pattern for names of topics. Each character may stand for a whole name.
fn checked<'a>(options: &Options, name: &str, template: &'a str) -> Result<&'a str, ConnectError> {
    if template.len() > TOPIC_BYTES_MAX {
        return Err(options.fault(name, &format!("at most {TOPIC_BYTES_MAX} characters")));
    }
    Ok(template)
}

/// Changes the topic's name by a pattern.
#[derive(Debug)]
pub struct RegexRouter {
    pattern: Regex,
    replacement: String,
}

impl RegexRouter {
    pub fn of(options: &Options) -> Result<RegexRouter, ConnectError> {
        // In Java, `$1x` is the first group and an x; in Rust, it is the group named 1x.
        let group =
            Regex::new(r"\$(\d)").map_err(|error| options.fault("replacement", &error.to_string()))?;
        let replacement = group.replace_all(
            checked(options, "replacement", options.required("replacement")?)?,
            "$${$1}",
        );
        Ok(RegexRouter {
            pattern: options.pattern("regex")?,
            replacement: replacement.into_owned(),
        })
    }
}

impl Transform for RegexRouter {
    fn apply(&self, mut record: Record) -> Result<Option<Record>, ConnectError> {
        if self.pattern.is_match(&record.topic) {
            let topic = self
                .pattern
                .replace(&record.topic, self.replacement.as_str())
                .into_owned();
            record.topic = topic.into();
        }
        Ok(Some(record))
    }
}

/// Makes the topic's name from the record's time.
#[derive(Debug)]
pub struct TimestampRouter {
    topic: String,
    format: DateFormat,
}

impl TimestampRouter {
    pub fn of(options: &Options) -> Result<TimestampRouter, ConnectError> {
        let format = options.get("timestamp.format").unwrap_or("yyyyMMdd");
        let topic = options.get("topic.format").unwrap_or("${topic}-${timestamp}");
        Ok(TimestampRouter {
            topic: checked(options, "topic.format", topic)?.to_owned(),
            format: DateFormat::of(format).map_err(|reason| options.fault("timestamp.format", &reason))?,
        })
    }
}

impl Transform for TimestampRouter {
    fn apply(&self, mut record: Record) -> Result<Option<Record>, ConnectError> {
        let Some(ms) = record.timestamp_ms else {
            return Err(ConnectError::Record("Timestamp missing on record".to_owned()));
        };
        let topic = self.topic.replace("${topic}", &record.topic);
        record.topic = topic.replace("${timestamp}", &self.format.write(ms)).into();
        Ok(Some(record))
    }
}
