//! [`TypeFamily`]: compares the type of a field with that of its column. Pure.
//!
//! A database converts many values without an error. A `bigint` takes a timestamp as its microseconds, a `time` takes it
//! without its day, and ClickHouse's `DateTime64` takes any number. After a migration of the source, such a copy would be
//! wrong in silence. Text is in no family: a column reads it or refuses it.

use klamm_connect_runtime::data::{Data, Kind, Schema, Value, logical};

use super::record_origin::RecordOrigin;
use super::row::LogicalValue;

/// Types whose values mean the same kind of thing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TypeFamily {
    Boolean,
    /// An integer of up to 16 bits. Databases without booleans keep those in one.
    SmallInteger,
    Number,
    /// A date or a timestamp.
    Timestamp,
    TimeOfDay,
}

impl TypeFamily {
    /// The family of a field, or of its items.
    fn of_schema(schema: &Schema) -> Option<TypeFamily> {
        let Some(name) = schema.name.as_deref() else {
            return match &schema.kind {
                Kind::Array(items) => TypeFamily::of_schema(items),
                Kind::Boolean => Some(TypeFamily::Boolean),
                Kind::Int8 | Kind::Int16 => Some(TypeFamily::SmallInteger),
                Kind::Int32 | Kind::Int64 | Kind::Float32 | Kind::Float64 => Some(TypeFamily::Number),
                _ => None,
            };
        };
        match (name, LogicalValue::from_value(Some(schema), &Value::Int(0))) {
            (logical::DECIMAL | logical::VARIABLE_DECIMAL, _) => Some(TypeFamily::Number),
            ("io.debezium.time.ZonedTimestamp", _)
            | (_, Some(LogicalValue::Date(_) | LogicalValue::Instant(_))) => Some(TypeFamily::Timestamp),
            // ClickHouse's sink creates an integer column for it, as the text of a time has only microseconds.
            ("io.debezium.time.NanoTime", _) => None,
            (_, Some(LogicalValue::Time(_))) => Some(TypeFamily::TimeOfDay),
            _ => None,
        }
    }

    /// The family of a value, if a column of this family would give it another meaning.
    ///
    /// A captured field has the type of its source's column. An application may mean a time or a flag by a number, so only its
    /// times are kept from columns of numbers.
    pub(crate) fn mismatch(self, data: &Data, origin: RecordOrigin) -> Option<TypeFamily> {
        use TypeFamily::{Boolean, Number, SmallInteger, TimeOfDay, Timestamp};
        let family = TypeFamily::of_schema(data.schema.as_deref().filter(|_| !data.value.is_null())?)?;
        let fits = match (family, self) {
            (Timestamp | TimeOfDay, Boolean | SmallInteger | Number) => false,
            _ if origin == RecordOrigin::Application => true,
            (SmallInteger, Boolean | Number) | (Boolean | Number, SmallInteger) => true,
            _ => family == self,
        };
        (!fits).then_some(family)
    }

    /// Its values, for messages.
    pub(crate) fn plural(self) -> &'static str {
        match self {
            TypeFamily::Boolean => "booleans",
            TypeFamily::SmallInteger | TypeFamily::Number => "numbers",
            TypeFamily::Timestamp => "dates or timestamps",
            TypeFamily::TimeOfDay => "times of day",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_column_takes_no_value_of_another_family() {
        use RecordOrigin::{Application, Capture};
        use TypeFamily::{Boolean, Number, SmallInteger, TimeOfDay, Timestamp};
        let time = || Schema::logical(Kind::Int64, "io.debezium.time.MicroTimestamp");
        for (schema, column, origin, fits) in [
            (time(), Number, Application, false),
            (Schema::new(Kind::Array(time().into())), Number, Capture, false),
            (time(), TimeOfDay, Capture, false),
            (time(), Timestamp, Capture, true),
            (Schema::new(Kind::Int64), Timestamp, Capture, false),
            (Schema::new(Kind::Int64), Timestamp, Application, true),
            (Schema::new(Kind::Boolean), Number, Capture, false),
            (Schema::new(Kind::Boolean), SmallInteger, Capture, true),
            (Schema::new(Kind::Int16), Boolean, Capture, true),
            (Schema::new(Kind::String), Number, Capture, true),
        ] {
            let data = Data::new(schema.into(), Value::Int(1));
            assert_eq!(
                column.mismatch(&data, origin).is_none(),
                fits,
                "{data:?} {column:?}"
            );
        }
    }
}
