//! Gives a value a later schema, for `schema.compatibility`. Pure.
//!
//! Kafka's `SchemaProjector` goes by the versions of schemas, and drops the fields that a later one lacks. Here a schema
//! counts as later if it can hold all of the value's schema, so nothing is lost.

use klamm_connect_runtime::data::{Data, Kind, Schema, Value};

/// The value with the schema of `like`; `None` if that one lacks a part of it, or needs a field that it has not.
pub(crate) fn projected(data: &Data, like: &Data) -> Option<Data> {
    let schema = like.schema.clone()?;
    let value = project(&data.value, data.schema.as_deref()?, &schema)?;
    Some(Data::new(schema, value))
}

fn project(value: &Value, from: &Schema, to: &Schema) -> Option<Value> {
    // The parameters have the scale and the precision of a decimal.
    if from.name != to.name || from.parameters != to.parameters || from.optional && !to.optional {
        return None;
    }
    Some(match (&from.kind, &to.kind, value) {
        (Kind::Struct(old), Kind::Struct(new), _)
            if old.iter().all(|field| to.position(&field.name).is_some()) =>
        {
            let Value::Struct(values) = value else {
                return value.is_null().then_some(Value::Null);
            };
            let values = new.iter().map(|field| match from.position(&field.name) {
                Some(at) => project(values.get(at)?, &old[at].schema, &field.schema),
                None => field
                    .schema
                    .default
                    .clone()
                    .or(field.schema.optional.then_some(Value::Null)),
            });
            Value::Struct(values.collect::<Option<_>>()?)
        }
        (Kind::Array(old), Kind::Array(new), Value::Array(items)) => Value::Array(
            items
                .iter()
                .map(|item| project(item, old, new))
                .collect::<Option<_>>()?,
        ),
        (Kind::Int8 | Kind::Int16 | Kind::Int32, Kind::Int64, _)
        | (Kind::Int8 | Kind::Int16, Kind::Int32, _)
        | (Kind::Float32, Kind::Float64, _) => value.clone(),
        (old, new, _) if old == new => value.clone(),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use klamm_connect_runtime::data::logical;

    use super::*;

    fn row(fields: &[(&str, Schema)]) -> Data {
        let schemas = fields
            .iter()
            .map(|(name, schema)| ((*name).to_owned(), Arc::new(schema.clone())));
        Data::new(
            Schema::of_fields(schemas).into(),
            Value::Struct(vec![Value::Int(1); fields.len()]),
        )
    }

    #[test]
    fn a_value_gains_fields_and_width_and_loses_none() {
        let (int, long) = (Schema::new(Kind::Int32), Schema::new(Kind::Int64));
        let seven = Schema {
            default: Some(Value::Int(7)),
            ..int.clone()
        };
        let old = row(&[("a", int.clone())]);
        let new = row(&[
            ("b", seven),
            ("a", long.clone()),
            ("c", int.clone().optional(true)),
        ]);
        let expected = Value::Struct(vec![Value::Int(7), Value::Int(1), Value::Null]);
        assert_eq!(projected(&old, &new).unwrap().value, expected);
        assert_eq!(projected(&new, &old), None);
        assert_eq!(projected(&row(&[("a", long)]), &old), None);
        assert_eq!(projected(&old, &row(&[("a", int.clone()), ("b", int)])), None);
    }

    #[test]
    fn a_decimal_keeps_its_precision_and_scale() {
        let price =
            |precision, scale| row(&[("a", Schema::decimal(scale).with(logical::PRECISION, precision))]);
        assert!(projected(&price("10", 2), &price("10", 2)).is_some());
        assert_eq!(projected(&price("20", 2), &price("10", 2)), None);
        assert_eq!(projected(&price("10", 3), &price("10", 2)), None);
    }
}
