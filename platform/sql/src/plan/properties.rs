//! Parses the properties of WITH clauses.

use std::collections::BTreeMap;

use klamm_protocol::CollectMap;

use crate::catalog::{TimestampColumn, WindowKind};
use crate::format::protobuf::NullRepresentation;
use crate::format::{Format, FormatKind};
use crate::language::{self, Expression, TimeUnit};
use crate::settings::Settings;

const PROPERTY_NAMES: [&str; 24] = [
    "FORMAT",
    "KAFKA_TOPIC",
    "KEY_DELIMITER",
    "KEY_FORMAT",
    "KEY_PROTOBUF_NULLABLE_REPRESENTATION",
    "KEY_SCHEMA_FULL_NAME",
    "KEY_SCHEMA_ID",
    "PARTITIONS",
    "QUERY_ID",
    "REPLICAS",
    "RETENTION_MS",
    "SOURCED_BY_CONNECTOR",
    "TIMESTAMP",
    "TIMESTAMP_FORMAT",
    "VALUE_DELIMITER",
    "VALUE_FORMAT",
    "VALUE_PROTOBUF_NULLABLE_REPRESENTATION",
    "VALUE_SCHEMA_FULL_NAME",
    "VALUE_SCHEMA_ID",
    "VALUE_AVRO_SCHEMA_FULL_NAME",
    "WINDOW_SIZE",
    "WINDOW_TYPE",
    "WRAP_SINGLE_VALUE",
    "CLEANUP_POLICY",
];

/// A WITH clause.
#[derive(Clone, Debug, Default)]
pub(crate) struct WithProperties(BTreeMap<String, Expression>);

impl WithProperties {
    /// # Errors
    /// For unknown names.
    pub(crate) fn new(raw: &language::Properties) -> Result<WithProperties, String> {
        let unknown: Vec<_> = raw
            .iter()
            .map(|(name, _)| name.as_str())
            .filter(|name| !PROPERTY_NAMES.contains(name))
            .collect();
        if !unknown.is_empty() {
            return Err(format!(
                "Failed to prepare statement: Invalid config variable(s) in the WITH clause: {}",
                unknown.join(",")
            ));
        }
        Ok(WithProperties(raw.iter().cloned().collect_map()))
    }

    fn text(&self, name: &str) -> Option<String> {
        match self.0.get(name)? {
            Expression::Text(text) => Some(text.clone()),
            other => Some(other.to_string()),
        }
    }

    fn number<T: std::str::FromStr>(&self, name: &str) -> Result<Option<T>, String> {
        let invalid = |text: String| format!("Invalid value '{text}' for configuration {name}: Not a number");
        self.text(name)
            .map(|text| text.parse().map_err(|_| invalid(text)))
            .transpose()
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    pub(crate) fn topic(&self) -> Option<String> {
        self.text("KAFKA_TOPIC")
    }

    pub(crate) fn query_id(&self) -> Option<String> {
        self.text("QUERY_ID").map(|id| id.to_uppercase())
    }

    pub(crate) fn partitions(&self) -> Result<Option<i32>, String> {
        self.number("PARTITIONS")
    }

    pub(crate) fn replicas(&self) -> Result<Option<i16>, String> {
        self.number("REPLICAS")
    }

    pub(crate) fn retention_ms(&self) -> Result<Option<i64>, String> {
        self.number("RETENTION_MS")
    }

    pub(crate) fn cleanup_policy(&self) -> Option<String> {
        self.text("CLEANUP_POLICY")
    }

    /// `side` is `KEY` or `VALUE`.
    pub(crate) fn schema_id(&self, side: &str) -> Result<Option<i32>, String> {
        self.number(&format!("{side}_SCHEMA_ID"))
    }

    /// The formats of key and value; `None` if not given.
    ///
    /// # Errors
    /// With ksqlDB's messages.
    pub(crate) fn formats(&self) -> Result<(Option<FormatKind>, Option<FormatKind>), String> {
        let kind = |name| self.text(name).map(|text| FormatKind::parse(&text)).transpose();
        let (both, key, value) = (kind("FORMAT")?, kind("KEY_FORMAT")?, kind("VALUE_FORMAT")?);
        for (name, raw) in [("KEY_FORMAT", key), ("VALUE_FORMAT", value)] {
            if both.is_some() && raw.is_some() {
                return Err(format!(
                    "Cannot supply both '{name}' and 'FORMAT' properties, as 'FORMAT' sets both key and value formats. Either use just 'FORMAT', or use 'KEY_FORMAT' and 'VALUE_FORMAT'."
                ));
            }
        }
        Ok((key.or(both), value.or(both)))
    }

    /// Adds the options of a format.
    ///
    /// # Errors
    /// For an invalid delimiter, or an option that the format does not have.
    pub(crate) fn complete(&self, mut format: Format, side: &str) -> Result<Format, String> {
        let name = format!("{side}_DELIMITER");
        if let Some(text) = self.text(&name) {
            let invalid = |what: &str| {
                let head = format!("Failed to prepare statement: Configuration {name} is invalid");
                format!("{head}: {what}\nExample valid value: ';'")
            };
            let mut chars = text.chars();
            let delimiter = match (text.as_str(), chars.next(), chars.next()) {
                ("TAB", ..) => '\t',
                ("SPACE", ..) => ' ',
                (_, Some(one), None) if !one.is_whitespace() => one,
                (text, ..) if text.trim().is_empty() => {
                    return Err(invalid(
                        "Delimiter cannot be empty, if you meant to have a tab or space for delimiter, please use the special values 'TAB' or 'SPACE'",
                    ));
                }
                _ => {
                    return Err(invalid(&format!(
                        "Invalid delimiter value: '{text}'. Delimiter must be a single character or TAB,SPACE"
                    )));
                }
            };
            if format.kind != FormatKind::Delimited {
                return Err(format!(
                    "{} does not support the following configs: [delimiter]",
                    format.kind.name()
                ));
            }
            format.delimiter = Some(delimiter);
        }
        for name in [
            format!("{side}_AVRO_SCHEMA_FULL_NAME"),
            format!("{side}_SCHEMA_FULL_NAME"),
        ] {
            match self.text(&name) {
                Some(_)
                    if format.kind != FormatKind::Avro
                        && (format.kind != FormatKind::Protobuf || name.contains("AVRO")) =>
                {
                    return Err(format!("{name} is not supported for {}", format.kind.name()));
                }
                Some(full_name) => format.full_name = Some(full_name),
                None => {}
            }
        }
        let name = format!("{side}_PROTOBUF_NULLABLE_REPRESENTATION");
        if let Some(text) = self.text(&name) {
            if !format.kind.is_protobuf() {
                return Err(format!("{name} is not supported for {}", format.kind.name()));
            }
            format.nulls = match text.to_uppercase().as_str() {
                "OPTIONAL" => NullRepresentation::Optional,
                "WRAPPER" => NullRepresentation::Wrapper,
                _ => {
                    return Err(format!(
                        "Invalid value '{text}' for {name}: use OPTIONAL or WRAPPER"
                    ));
                }
            };
        }
        format.schema_id = self.schema_id(side)?;
        if format.schema_id.is_some() && !format.kind.has_schema() {
            return Err(format!(
                "{side}_FORMAT should support schema inference when {side}_SCHEMA_ID is provided. Current format is {}.",
                format.kind.name()
            ));
        }
        Ok(format)
    }

    /// Whether a single column of the value has no object around it.
    ///
    /// # Errors
    /// If the format or the columns do not allow this choice.
    pub(crate) fn unwrapped(
        &self,
        kind: FormatKind,
        columns: usize,
        settings: &Settings,
    ) -> Result<Option<bool>, String> {
        let Some(text) = self.text("WRAP_SINGLE_VALUE") else {
            let standard = settings.get("ksql.persistence.wrap.single.values");
            let unwrapped = standard.map(|wrap| wrap.eq_ignore_ascii_case("false"));
            return Ok(unwrapped.filter(|_| columns == 1 && kind.wrapping() == (true, true)));
        };
        let wrapped = text.eq_ignore_ascii_case("true");
        let (can_wrap, can_stand_alone) = kind.wrapping();
        if (wrapped && !can_wrap) || (!wrapped && !can_stand_alone) {
            return Err(format!(
                "Format '{}' does not support 'WRAP_SINGLE_VALUE' set to '{wrapped}'.",
                kind.name()
            ));
        }
        if columns != 1 {
            return Err("'WRAP_SINGLE_VALUE' is only valid for single-field value schemas".to_owned());
        }
        Ok(Some(!wrapped))
    }

    pub(crate) fn timestamp(&self) -> Option<TimestampColumn> {
        let name = self.text("TIMESTAMP")?;
        let plain = name.strip_prefix('`').and_then(|name| name.strip_suffix('`'));
        Some(TimestampColumn {
            name: plain.map_or_else(|| name.to_uppercase(), ToOwned::to_owned),
            pattern: self.text("TIMESTAMP_FORMAT"),
        })
    }

    /// # Errors
    /// With ksqlDB's messages.
    pub(crate) fn window(&self) -> Result<Option<WindowKind>, String> {
        let size = self.text("WINDOW_SIZE");
        let size_ms = size.as_deref().map(parse_duration).transpose().map_err(|error| {
            format!("Configuration WINDOW_SIZE is invalid: {error}. Example valid value: '10 SECONDS'")
        })?;
        let Some(kind) = self.text("WINDOW_TYPE") else {
            return Ok(None);
        };
        let needs_size = || {
            format!(
                "{} windows require 'WINDOW_SIZE' to be provided in the WITH clause. For example: 'WINDOW_SIZE'='10 SECONDS'",
                kind.to_uppercase()
            )
        };
        match kind.to_uppercase().as_str() {
            "SESSION" if size_ms.is_some() => {
                Err("'WINDOW_SIZE' should not be set for SESSION windows.".to_owned())
            }
            "SESSION" => Ok(Some(WindowKind::Session)),
            "TUMBLING" => Ok(Some(WindowKind::Tumbling {
                size_ms: size_ms.ok_or_else(needs_size)?,
            })),
            "HOPPING" => Ok(Some(WindowKind::Hopping {
                size_ms: size_ms.ok_or_else(needs_size)?,
            })),
            _ => Err(format!(
                "Configuration WINDOW_TYPE is invalid: Unknown window type: '{kind}'\nAvailable values: SESSION, HOPPING, TUMBLING"
            )),
        }
    }
}

/// Parses `10 SECONDS`; returns milliseconds.
///
/// # Errors
/// A description of the error.
pub(crate) fn parse_duration(text: &str) -> Result<i64, String> {
    let invalid = |what: String| format!("Invalid duration: '{text}'. {what}");
    let (count, unit) = text
        .trim()
        .split_once(' ')
        .ok_or_else(|| invalid("Expected 2 tokens, got: 1".to_owned()))?;
    let count: i64 = count
        .parse()
        .map_err(|_| invalid(format!("Size must be numeric, '{count}'")))?;
    let known = TimeUnit::parse(unit.trim());
    let unit = known.ok_or_else(|| invalid(format!("Unknown time unit: '{}'", unit.to_uppercase())))?;
    count
        .checked_mul(unit.milliseconds())
        .ok_or_else(|| invalid("It is too long".to_owned()))
}
