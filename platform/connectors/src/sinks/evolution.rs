//! The rule by which a sink's tables follow their source's schema, for the JDBC sinks and ClickHouse.
//!
//! 1. A new field gets a new column, whose old rows have the field's default.
//! 2. A column that refuses a captured row becomes wider or optional, if that loses no value.
//! 3. The column of a field that is gone stays, and needs no value. So a renamed field has both columns.
//! 4. Any other change stops the task, with the column and the remedy. [`ColumnCheck`] finds the changes that the database would
//!    not refuse.

use std::collections::BTreeSet;

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::connector::SinkTask;
use klamm_connect_runtime::data::{Data, Kind, Value};
use klamm_connect_runtime::settings::{RawConfig, Setting, Type};
use klamm_formats::json::number::lossless_double;

use super::record_origin::RecordOrigin;
use super::row::{LogicalValue, zoned_ns};
use super::type_family::TypeFamily;

pub(crate) const SETTING: &str = "klamm.widen.columns";

/// The declaration of [`SETTING`].
pub(crate) const DECLARATION: Setting = Setting::new(
    SETTING,
    Type::Text,
    "",
    "Whether to alter a column that refuses a row from CDC. By default, a sink that adds columns does so, unless errors.tolerance is all.",
)
.one_of(&["", "true", "false"]);

/// Whether the settings let a sink alter columns. By default it does so only in place of stopping: a connector that
/// tolerates errors may rely on its table to refuse rows.
pub(crate) fn may_widen(config: &RawConfig, evolves: bool) -> bool {
    let has = |name: &str, value: &str| {
        let given = config.get(name);
        given.is_some_and(|given| given.trim().eq_ignore_ascii_case(value))
    };
    has(SETTING, "true") || evolves && !has(SETTING, "false") && !has("errors.tolerance", "all")
}

/// The type that a column of numbers needs for a value. Each holds the values of those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum NumberType {
    /// A signed integer of 64 bits.
    BigInteger,
    Decimal {
        scale: usize,
    },
    Double,
}

impl NumberType {
    /// The type to which an integer column has to change for a value that it refuses; `None` if no type holds both.
    pub(crate) fn after_integer(bits: usize, data: &Data) -> Option<NumberType> {
        match &data.value {
            Value::Int(_) => (bits < 64).then_some(NumberType::BigInteger),
            // A double has 53 bits for its digits.
            Value::Float(_) => (bits <= 32).then_some(NumberType::Double),
            _ => NumberType::after_decimal(0, data),
        }
    }

    /// The same for a decimal column.
    pub(crate) fn after_decimal(scale: usize, data: &Data) -> Option<NumberType> {
        let LogicalValue::Decimal(text) = LogicalValue::from_value(data.schema.as_deref(), &data.value)?
        else {
            return None;
        };
        let digits = text.split_once('.').map_or(0, |(_, fraction)| fraction.len());
        Some(NumberType::Decimal {
            scale: digits.max(scale),
        })
    }
}

/// How many digits a column keeps of a value that it takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Precision {
    /// It takes only values that it holds exactly.
    Exact,
    Float {
        is_double: bool,
    },
    Time {
        unit_ns: i128,
    },
}

/// What [`ColumnCheck`] knows of a column, or of its items.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ColumnProfile {
    pub family: TypeFamily,
    pub precision: Precision,
}

impl ColumnProfile {
    pub(crate) fn exact(family: TypeFamily) -> ColumnProfile {
        ColumnProfile {
            family,
            precision: Precision::Exact,
        }
    }

    pub(crate) fn float(is_double: bool) -> ColumnProfile {
        ColumnProfile {
            family: TypeFamily::Number,
            precision: Precision::Float { is_double },
        }
    }

    pub(crate) fn time(family: TypeFamily, unit_ns: i128) -> ColumnProfile {
        ColumnProfile {
            family,
            precision: Precision::Time { unit_ns },
        }
    }

    fn misreads(self, data: &Data) -> bool {
        match self.family {
            TypeFamily::Boolean => is_misread_as_boolean(data),
            TypeFamily::SmallInteger | TypeFamily::Number => is_misread_as_number(data),
            TypeFamily::Timestamp | TypeFamily::TimeOfDay => false,
        }
    }

    fn rounds(self, data: &Data) -> bool {
        match (self.precision, &data.value) {
            (Precision::Exact, _) => false,
            (_, Value::Array(items)) => {
                let schema = data.schema.as_ref().and_then(|schema| match &schema.kind {
                    Kind::Array(items) => Some(items),
                    _ => None,
                });
                items.iter().any(|item| {
                    self.rounds(&Data {
                        schema: schema.cloned(),
                        value: item.clone(),
                    })
                })
            }
            (Precision::Float { is_double }, _) => rounds_as_float(is_double, data),
            (Precision::Time { unit_ns }, _) => rounds_as_time(unit_ns, data),
        }
    }
}

/// Finds the values that their columns would take, and change.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ColumnCheck {
    pub origin: RecordOrigin,
    /// Whether the sink creates or alters its tables. Otherwise a column that rounds may be narrow on purpose, so the status
    /// only warns of it.
    pub manages_tables: bool,
}

impl ColumnCheck {
    /// Checks fields, each with its name and its column.
    ///
    /// # Errors
    /// [`ConnectError::Record`], with the column and the remedy.
    pub(crate) fn run<'a>(
        self,
        task: &mut dyn SinkTask,
        table: &str,
        fields: impl Iterator<Item = (&'a str, &'a Data, ColumnProfile)>,
    ) -> Result<(), ConnectError> {
        let is_captured = self.origin != RecordOrigin::Application;
        let mut rounding = BTreeSet::new();
        for (name, data, column) in fields {
            // The sink has chosen a double for JSON's numbers, which have no type.
            let is_guessed = self.manages_tables
                && data.schema.is_none()
                && column.precision == Precision::Float { is_double: true };
            // ExtractNewRecordState adds the times of an event as plain numbers, which come from no column.
            let origin = if name.ends_with("ts_ms") || name.starts_with("__") {
                RecordOrigin::Application
            } else {
                self.origin
            };
            let problem = if let Some(family) = column.family.mismatch(data, origin) {
                format!(
                    "has {}, and its column {}",
                    family.plural(),
                    column.family.plural()
                )
            } else if is_captured && column.misreads(data) {
                "has a text that its column would change".to_owned()
            } else if !((is_captured || is_guessed) && column.rounds(data)) {
                continue;
            } else if self.manages_tables {
                "has more digits than its column keeps".to_owned()
            } else {
                rounding.insert(name);
                continue;
            };
            let remedy = WideningFailure::OtherType.describe(table, name);
            return Err(refusal(task, format!("the field {name} {problem}"), &[remedy]));
        }
        for column in rounding {
            task.warn_of_difference(&format!(
                "the column {column} of {table} keeps fewer digits than the source sends. Give it the source's type"
            ));
        }
        Ok(())
    }
}

/// Whether a column of floats would round this number.
fn rounds_as_float(is_double: bool, data: &Data) -> bool {
    let printed = |number: f64| {
        if is_double {
            number.to_string()
        } else {
            (number as f32).to_string()
        }
    };
    match (&data.schema, &data.value) {
        (_, Value::Int(number)) if is_double => *number as f64 as i128 != i128::from(*number),
        (_, Value::Int(number)) => *number as f32 as i128 != i128::from(*number),
        (None, Value::BigNumber(number)) => lossless_double(number).is_none(),
        (Some(schema), Value::Float(number)) if schema.kind == Kind::Float64 && !is_double => {
            number.is_finite()
                && f64::from(*number as f32) != *number
                && printed(*number) != number.to_string()
        }
        (Some(schema), value)
            if let Some(LogicalValue::Decimal(text)) = LogicalValue::from_value(Some(schema), value) =>
        {
            let digits = match text.contains('.') {
                true => text.trim_end_matches('0').trim_end_matches('.'),
                false => &text,
            };
            text.parse().is_ok_and(|number| printed(number) != digits)
        }
        _ => false,
    }
}

/// Whether a column of numbers would read this text as a number that is written otherwise, as it does with `007`. The source's
/// column holds text then, and two of its keys may become one.
fn is_misread_as_number(data: &Data) -> bool {
    let Value::String(text) = &data.value else {
        return false;
    };
    let mut digits = text.trim_start_matches('-').bytes();
    let has_leading_zero =
        digits.next() == Some(b'0') && digits.next().is_some_and(|next| next.is_ascii_digit());
    let has_exponent = text.contains(['e', 'E']) && text.ends_with(|last: char| last.is_ascii_digit());
    has_leading_zero || has_exponent || text.starts_with('+') || text.trim().len() != text.len()
}

/// The same for a column of booleans, and a text such as `no`.
fn is_misread_as_boolean(data: &Data) -> bool {
    matches!(&data.value, Value::String(text) if !matches!(&**text, "true" | "false" | "t" | "f" | "1" | "0"))
}

/// Whether a column of times with this unit would cut a value off.
fn rounds_as_time(unit_ns: i128, data: &Data) -> bool {
    let ns = match (
        LogicalValue::from_value(data.schema.as_deref(), &data.value),
        &data.value,
    ) {
        (Some(LogicalValue::Instant(ns) | LogicalValue::Time(ns)), _) => ns,
        (None, Value::String(text)) => zoned_ns(text).unwrap_or(0),
        _ => 0,
    };
    ns % unit_ns != 0
}

/// Why a sink has not altered a column that refuses a captured row.
#[derive(Clone, Debug)]
pub(crate) enum WideningFailure {
    /// The settings forbid it.
    Settings,
    /// No wider type holds the old values and the new one.
    OtherType,
    /// The database has refused the statement, with this error.
    Database(String),
}

impl WideningFailure {
    /// The column and the remedy.
    pub(crate) fn describe(&self, table: &str, column: &str) -> String {
        match self {
            WideningFailure::Settings => format!(
                "the column {column} of {table} has refused a row of its source. Alter it, or set {SETTING}=true"
            ),
            WideningFailure::OtherType => format!(
                "the column {column} of {table} cannot follow its source. Give it a type that holds the source's \
                 values, and restart the task"
            ),
            WideningFailure::Database(error) => format!(
                "the column {column} of {table} cannot follow its source. Alter it or replace the table, and restart the \
                 task. {error}"
            ),
        }
    }
}

/// The error for a captured row that its table refuses. The `remedies` are also warnings, since `errors.tolerance` may let
/// the task go on.
pub(crate) fn refusal(task: &mut dyn SinkTask, mut reason: String, remedies: &[String]) -> ConnectError {
    for remedy in remedies {
        task.warn_of_difference(remedy);
        reason = format!("{reason}; {remedy}");
    }
    ConnectError::Record(reason)
}

#[cfg(test)]
mod tests {
    use klamm_connect_runtime::convert::json::read_schemaless;
    use klamm_connect_runtime::data::Schema;

    use super::*;

    #[test]
    fn by_default_columns_are_altered_only_in_place_of_stopping() {
        for (name, value, evolves, expected) in [
            ("errors.tolerance", "none", true, true),
            ("errors.tolerance", "none", false, false),
            ("errors.tolerance", "all", true, false),
            (SETTING, "false", true, false),
            (SETTING, "true", false, true),
        ] {
            let config = RawConfig::from([(name.to_owned(), value.to_owned())]);
            assert_eq!(may_widen(&config, evolves), expected, "{name}={value}");
        }
    }

    #[test]
    fn a_value_that_its_column_would_change_is_noticed() {
        let text = |text| Data::bare(Value::text(text));
        for (value, expected) in [
            ("007", true),
            ("+49", true),
            (" 1", true),
            ("1e2", true),
            ("-0.5", false),
            ("10", false),
            ("true", false),
        ] {
            assert_eq!(is_misread_as_number(&text(value)), expected, "{value}");
        }
        assert!(is_misread_as_boolean(&text("no")) && !is_misread_as_boolean(&text("false")));
        let cents = |cents: i64| {
            Data::new(
                Schema::decimal(2).into(),
                Value::Bytes(cents.to_be_bytes().to_vec().into()),
            )
        };
        assert!(
            rounds_as_float(false, &cents(12_345_678_912)) && !rounds_as_float(true, &cents(12_345_678_912))
        );
        assert!(!rounds_as_float(false, &cents(1990)) && !rounds_as_float(false, &cents(1000)));
        let plain = |json: &str| Data::bare(read_schemaless(json.as_bytes()).unwrap());
        for (json, expected) in [
            ("1.123456789012345678", true),
            ("9007199254740993", true),
            ("[19.99, 9007199254740993]", true),
            ("0.10000000000000001", false),
            ("19.99", false),
        ] {
            assert_eq!(
                ColumnProfile::float(true).rounds(&plain(json)),
                expected,
                "{json}"
            );
        }
        let time = text("2024-02-29T12:00:00.125Z");
        assert!(rounds_as_time(10_000_000, &time) && !rounds_as_time(1_000_000, &time));
    }

    #[test]
    fn a_wider_type_holds_every_old_value() {
        let price = Data::new(Schema::decimal(2).into(), Value::Bytes(vec![7, 207].into()));
        for (bits, data, expected) in [
            (32, Data::bare(Value::Int(1 << 40)), Some(NumberType::BigInteger)),
            (32, Data::bare(Value::Float(0.5)), Some(NumberType::Double)),
            (64, Data::bare(Value::Float(0.5)), None),
            (64, price.clone(), Some(NumberType::Decimal { scale: 2 })),
            (32, Data::bare(Value::text("seven")), None),
        ] {
            assert_eq!(NumberType::after_integer(bits, &data), expected, "{data:?}");
        }
        assert_eq!(
            NumberType::after_decimal(3, &price),
            Some(NumberType::Decimal { scale: 3 })
        );
    }
}
