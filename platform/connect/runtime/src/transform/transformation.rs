//! The trait of transformations, and their options.

use crate::ConnectError;
use crate::data::{Data, Record};
use crate::pattern::Regex;
use crate::settings::{RawConfig, below, items};

/// A transformation of a record.
pub(crate) trait Transform: Send + Sync + std::fmt::Debug {
    /// Returns the changed record; `None` to drop it.
    fn apply(&self, record: Record) -> Result<Option<Record>, ConnectError>;

    /// Whether its results may have [times without a schema](crate::data::Value::Time).
    fn makes_times(&self) -> bool {
        false
    }
}

/// The part of a record that a transformation changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecordSide {
    Key,
    Value,
}

impl RecordSide {
    pub(crate) fn select(self, record: &mut Record) -> &mut Data {
        match self {
            RecordSide::Key => &mut record.key,
            RecordSide::Value => &mut record.value,
        }
    }
}

/// The settings of one transformation or predicate.
pub(crate) struct TransformOptions {
    pub prefix: String,
    pub given: RawConfig,
}

impl TransformOptions {
    pub(crate) fn below(raw_config: &RawConfig, prefix: &str) -> TransformOptions {
        TransformOptions {
            prefix: prefix.to_owned(),
            given: below(raw_config, prefix),
        }
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        let value = self.given.get(name).map(|value| value.trim());
        value.filter(|value| !value.is_empty())
    }

    pub(crate) fn flag(&self, name: &str) -> bool {
        self.get(name)
            .is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    pub(crate) fn list(&self, name: &str) -> Vec<String> {
        items(self.get(name).unwrap_or("")).map(str::to_owned).collect()
    }

    /// One of `choices`, in any case; by default the first.
    pub(crate) fn choice(&self, name: &str, choices: &[&'static str]) -> Result<&'static str, ConnectError> {
        let is_given = |choice: &&str| {
            self.get(name)
                .is_none_or(|value| value.eq_ignore_ascii_case(choice))
        };
        let found = choices.iter().copied().find(is_given);
        found.ok_or_else(|| self.fault(name, &format!("one of {} is wanted", choices.join(", "))))
    }

    pub(crate) fn required(&self, name: &str) -> Result<&str, ConnectError> {
        self.get(name)
            .ok_or_else(|| self.fault(name, "a value is wanted"))
    }

    pub(crate) fn pattern(&self, name: &str) -> Result<Regex, ConnectError> {
        // As in Java, the pattern must match the whole text.
        let pattern = crate::pattern::whole(self.required(name)?);
        pattern.map_err(|error| self.fault(name, &error))
    }

    /// The class name without its package, and without `$Key` or `$Value`.
    pub(crate) fn class(&self) -> Result<&str, ConnectError> {
        let class = self.required("type")?;
        let class = class.rsplit('.').next().unwrap_or(class);
        Ok(class.split('$').next().unwrap_or(class))
    }

    pub(crate) fn side(&self) -> Result<RecordSide, ConnectError> {
        match self.required("type")?.split('$').nth(1) {
            Some("Key") => Ok(RecordSide::Key),
            Some("Value") => Ok(RecordSide::Value),
            _ => Err(self.fault("type", "it ends in $Key or $Value")),
        }
    }

    pub(crate) fn fault(&self, name: &str, reason: &str) -> ConnectError {
        ConnectError::Config(format!("{}{name}: {reason}", self.prefix))
    }
}
