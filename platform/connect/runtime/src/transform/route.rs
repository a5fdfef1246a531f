//! Transformations of a record's topic.

use klamm_formats::java_regex::ReplacementToken;
use klamm_formats::time::{Pattern, Zone};
use klamm_support::clock::unix_ms;

use super::transformation::{Transform, TransformOptions};
use crate::ConnectError;
use crate::data::Record;
use crate::pattern::Regex;

/// The longest name of a topic. It is checked after each step, since each may multiply the length.
pub(crate) const TOPIC_BYTES_MAX: usize = 249;

/// Drops every record: for use with a predicate.
#[derive(Debug)]
pub(crate) struct Filter;

impl Filter {
    pub(crate) fn from_options(_: &TransformOptions) -> Result<Filter, ConnectError> {
        Ok(Filter)
    }
}

impl Transform for Filter {
    fn apply(&self, _: Record) -> Result<Option<Record>, ConnectError> {
        Ok(None)
    }
}

/// Checks the length of a template for topic names. Each character may expand to a whole name.
fn checked<'a>(options: &TransformOptions, name: &str, template: &'a str) -> Result<&'a str, ConnectError> {
    if template.len() > TOPIC_BYTES_MAX {
        return Err(options.fault(name, &format!("at most {TOPIC_BYTES_MAX} characters")));
    }
    Ok(template)
}

/// A pattern, and the text that replaces a name that it matches.
#[derive(Debug)]
pub(crate) struct Replacement {
    pattern: Regex,
    replacement: Vec<ReplacementToken>,
}

/// The name of an option, and its default.
type OptionWithDefault = (&'static str, Option<&'static str>);

impl Replacement {
    pub(crate) fn from_options(
        options: &TransformOptions,
        pattern: OptionWithDefault,
        replacement: OptionWithDefault,
    ) -> Result<Replacement, ConnectError> {
        let text = |(name, default): OptionWithDefault| match options.get(name).or(default) {
            Some(text) => Ok(text),
            None => options.required(name),
        };
        let template = checked(options, replacement.0, text(replacement)?)?;
        let pattern =
            crate::pattern::whole(text(pattern)?).map_err(|error| options.fault(pattern.0, &error))?;
        Ok(Replacement {
            replacement: pattern
                .replacement(template)
                .map_err(|error| options.fault(replacement.0, &error))?,
            pattern,
        })
    }

    /// The new name; `None` if the pattern does not match.
    pub(crate) fn apply(&self, name: &str) -> Result<Option<String>, ConnectError> {
        self.pattern.rename(name, &self.replacement)
    }
}

/// Changes the topic's name by a pattern.
#[derive(Debug)]
pub(crate) struct RegexRouter(Replacement);

impl RegexRouter {
    pub(crate) fn from_options(options: &TransformOptions) -> Result<RegexRouter, ConnectError> {
        Replacement::from_options(options, ("regex", None), ("replacement", None)).map(RegexRouter)
    }
}

impl Transform for RegexRouter {
    fn apply(&self, mut record: Record) -> Result<Option<Record>, ConnectError> {
        if let Some(topic) = self.0.apply(&record.topic)? {
            record.topic = topic.into();
        }
        Ok(Some(record))
    }
}

/// Makes the topic's name from the record's time.
#[derive(Debug)]
pub(crate) struct TimestampRouter {
    topic: String,
    format: Pattern,
}

impl TimestampRouter {
    pub(crate) fn from_options(options: &TransformOptions) -> Result<TimestampRouter, ConnectError> {
        let format = options.get("timestamp.format").unwrap_or("yyyyMMdd");
        let topic = options.get("topic.format").unwrap_or("${topic}-${timestamp}");
        Ok(TimestampRouter {
            topic: checked(options, "topic.format", topic)?.to_owned(),
            format: Pattern::simple(format, unix_ms())
                .map_err(|reason| options.fault("timestamp.format", &reason))?,
        })
    }
}

impl Transform for TimestampRouter {
    fn apply(&self, mut record: Record) -> Result<Option<Record>, ConnectError> {
        let Some(ms) = record.timestamp_ms else {
            return Err(ConnectError::Record("Timestamp missing on record".to_owned()));
        };
        let topic = self.topic.replace("${topic}", &record.topic);
        record.topic = topic
            .replace("${timestamp}", &self.format.format(ms, Zone::UTC))
            .into();
        Ok(Some(record))
    }
}
