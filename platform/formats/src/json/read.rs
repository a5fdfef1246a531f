//! Reads JSON as the values of a schema. Numbers are parsed only once their type is known, so no digit is lost.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;

use super::dialect::{DecimalFormat, Dialect, ONE_OF};
use super::{number, raw};
use crate::data::{Field, Kind, Schema, Value};
use crate::decimal;
use crate::error::{DecodeBudget, ValueError, convert_each};
use crate::mapping::{SchemaMapping, mark};
use crate::meter::{charge_items, charged_nulls, charged_text};

/// How much of a wrong value a message quotes.
const QUOTED_MAX: usize = 100;

/// Reads valid JSON without spaces around it, as [`super::text_of`] gives it.
///
/// # Errors
/// Names the value that does not fit the schema.
pub(crate) fn read(
    dialect: Dialect,
    mapping: &SchemaMapping,
    schema: &Schema,
    text: &str,
) -> Result<Value, ValueError> {
    read_with_budget(
        &mut DecodeBudget::for_bytes(text.len()),
        dialect,
        mapping,
        schema,
        text,
    )
}

/// Like [`read`], for one of several values that share a budget.
pub(super) fn read_with_budget(
    budget: &mut DecodeBudget,
    dialect: Dialect,
    mapping: &SchemaMapping,
    schema: &Schema,
    text: &str,
) -> Result<Value, ValueError> {
    Reader {
        dialect,
        mapping,
        budget,
    }
    .value(schema, text, 0)
}

struct Reader<'a> {
    dialect: Dialect,
    mapping: &'a SchemaMapping,
    budget: &'a mut DecodeBudget,
}

impl Reader<'_> {
    fn value(&mut self, schema: &Schema, text: &str, depth: usize) -> Result<Value, ValueError> {
        // Charge for long text too, because each nesting level and each branch of a union scans it again.
        self.budget.take(1 + text.len() / 64, depth)?;
        if text == "null" {
            return match self.dialect.is_strict && schema.has(mark::ABSENT) {
                true => Err("null where the schema allows none".into()),
                false => self.null(schema),
            };
        }
        let own = self.mapping.resolve(schema);
        let found = self.present(own, text, depth);
        if found.is_err()
            && self.dialect.is_typed
            && let Some((position, inner)) = self.named_branch(schema, own, text)
        {
            return match position {
                Some(position) => self.branch(own.fields(), position, inner, depth),
                None => self.value(schema, inner, depth + 1),
            };
        }
        found
    }

    fn null(&mut self, schema: &Schema) -> Result<Value, ValueError> {
        match &schema.default {
            Some(default) if self.dialect.replaces_null => self.copy(default),
            _ if schema.optional => Ok(Value::Null),
            Some(default) if !self.dialect.is_typed => self.copy(default),
            _ => Err("null where the schema allows none".into()),
        }
    }

    /// A default may be made of other defaults, so each copy counts.
    fn copy(&mut self, default: &Value) -> Result<Value, ValueError> {
        fn parts(value: &Value) -> usize {
            1 + match value {
                Value::Array(values) | Value::Struct(values) => values.iter().map(parts).sum(),
                Value::Map(entries) => entries.iter().map(|(key, value)| parts(key) + parts(value)).sum(),
                _ => 0,
            }
        }
        let count = parts(default);
        self.budget.take(count, 0)?;
        charge_items::<Value>(count - 1)?;
        Ok(default.clone())
    }

    fn present(&mut self, schema: &Schema, text: &str, depth: usize) -> Result<Value, ValueError> {
        let misfit = || type_mismatch(text, schema);
        Ok(match &schema.kind {
            Kind::Array(items) => {
                let elements = raw::elements(text).ok_or_else(misfit)?;
                charge_items::<Value>(elements.len())?;
                Value::Array(convert_each(elements, |text| self.value(items, text, depth + 1))?)
            }
            Kind::Map(keys, values) => match raw::elements(text) {
                Some(entries) => {
                    charge_items::<(Value, Value)>(entries.len())?;
                    Value::Map(convert_each(entries, |entry| {
                        self.entry(keys, values, entry, depth)
                    })?)
                }
                None => self.object(keys, values, raw::members(text).ok_or_else(misfit)?, depth)?,
            },
            Kind::Struct(fields) if self.dialect.is_plain && is_union(schema) => {
                self.union(fields, text, depth)?
            }
            Kind::Struct(fields) => self.structure(fields, raw::members(text).ok_or_else(misfit)?, depth)?,
            Kind::Bytes => self.bytes(schema, text)?,
            _ => scalar(schema, text).ok_or_else(misfit)?,
        })
    }

    fn bytes(&self, schema: &Schema, text: &str) -> Result<Value, ValueError> {
        let quoted = raw::string(text);
        let bytes = match (schema.scale(), &quoted) {
            (Some(scale), _) if quoted.is_none() || self.dialect.decimals == DecimalFormat::Text => {
                decimal::from_text(quoted.as_deref().unwrap_or(text), scale).ok_or_else(|| {
                    format!(
                        "{} is no decimal with at most {scale} digits after the point",
                        quote(text)
                    )
                })?
            }
            (_, Some(quoted)) => BASE64
                .decode(quoted.as_bytes())
                .map_err(|_| "bytes that are no base64")?
                .into(),
            (_, None) => return Err(type_mismatch(text, schema)),
        };
        charge_items::<u8>(bytes.len())?;
        Ok(Value::Bytes(bytes))
    }

    fn object(
        &mut self,
        keys: &Schema,
        values: &Schema,
        members: raw::Members,
        depth: usize,
    ) -> Result<Value, ValueError> {
        charge_items::<(Value, Value)>(members.len())?;
        let mut entries = Vec::with_capacity(members.len());
        for (name, text) in members {
            let key = match keys.kind {
                Kind::String => charged_text(&name)?,
                _ => scalar(keys, &name).ok_or_else(|| type_mismatch(&name, keys))?,
            };
            entries.push((
                key,
                self.value(values, text, depth + 1)
                    .map_err(|error| error.at(&name))?,
            ));
        }
        Ok(Value::Map(entries))
    }

    /// `[KEY, VALUE]` as Kafka's converter writes it, or `{"key": KEY, "value": VALUE}` as Confluent's do.
    fn entry(
        &mut self,
        keys: &Schema,
        values: &Schema,
        text: &str,
        depth: usize,
    ) -> Result<(Value, Value), ValueError> {
        let named = || {
            let members = raw::members(text).filter(|members| members.len() == 2)?;
            let part = |name: &str| Some(members.iter().find(|(known, _)| known == name)?.1);
            Some(vec![part("key")?, part("value")?])
        };
        match raw::elements(text).or_else(named).as_deref() {
            Some([key, value]) => Ok((
                self.value(keys, key, depth + 1)?,
                self.value(values, value, depth + 1)?,
            )),
            _ => Err(format!("{} where an entry of a map should be", quote(text)).into()),
        }
    }

    fn structure(
        &mut self,
        fields: &[Field],
        members: raw::Members,
        depth: usize,
    ) -> Result<Value, ValueError> {
        self.budget.take(fields.len(), depth)?;
        charge_items::<Value>(fields.len())?;
        let mut texts = vec![None; fields.len()];
        // Members mostly come in the order of the fields.
        let mut next = 0;
        for (name, text) in members {
            match (next..fields.len())
                .chain(0..next)
                .find(|at| fields[*at].name == name)
            {
                Some(at) => (texts[at], next) = (Some(text), at + 1),
                None if self.dialect.is_typed => {
                    return Err(ValueError::from("the schema has no such field").at(&name));
                }
                None => {}
            }
        }
        let mut values = Vec::with_capacity(fields.len());
        for (Field { name, schema }, text) in fields.iter().zip(texts) {
            let value = match (text, &schema.default) {
                (Some(text), _) => self.value(schema, text, depth + 1),
                (None, Some(default)) if self.dialect.is_typed => self.copy(default),
                (None, None) if !schema.optional => Err("it is missing, and the schema requires it".into()),
                (None, _) => self.null(schema),
            };
            values.push(value.map_err(|error| error.at(name))?);
        }
        Ok(Value::Struct(values))
    }

    /// Reads a union with the first branch that accepts the value. Among struct branches, it prefers the one that knows
    /// most of the value's members.
    fn union(&mut self, branches: &[Field], text: &str, depth: usize) -> Result<Value, ValueError> {
        let members = raw::members(text).unwrap_or_default();
        let mut positions: Vec<usize> = (0..branches.len()).collect();
        positions.sort_by_cached_key(|position| {
            let branch = self.mapping.resolve(&branches[*position].schema);
            let known = members.iter().filter(|(name, _)| branch.position(name).is_some());
            std::cmp::Reverse(known.count())
        });
        let mut deepest = ValueError::from(format!("{} fits none of the types of its union", quote(text)));
        for position in positions {
            match self.branch(branches, position, text, depth) {
                Ok(value) => return Ok(value),
                Err(error) if error.path.len() > deepest.path.len() => deepest = error,
                Err(_) => {}
            }
        }
        Err(deepest)
    }

    fn branch(
        &mut self,
        branches: &[Field],
        position: usize,
        text: &str,
        depth: usize,
    ) -> Result<Value, ValueError> {
        self.budget.take(branches.len(), depth)?;
        let mut values = charged_nulls(branches.len())?;
        values[position] = self.value(&branches[position].schema, text, depth + 1)?;
        Ok(Value::Struct(values))
    }

    /// Unwraps a union in Avro's JSON encoding, where an object names the branch: `{"string": "a"}`. Returns the
    /// branch's index, if there are several besides null, and the value.
    fn named_branch<'t>(
        &self,
        schema: &Schema,
        own: &Schema,
        text: &'t str,
    ) -> Option<(Option<usize>, &'t str)> {
        let members = raw::members(text)?;
        let [(name, inner)] = &members[..] else {
            return None;
        };
        let simple = name.rsplit('.').next()?;
        if is_union(own) {
            return Some((Some(own.position(simple)?), inner));
        }
        let is_named =
            own.name.as_deref() == Some(name) || crate::avro::from_model::type_name(&own.kind) == name;
        (schema.optional && is_named).then_some((None, inner))
    }
}

pub(crate) fn is_union(schema: &Schema) -> bool {
    schema.has(mark::UNION) || schema.is(ONE_OF)
}

fn scalar(schema: &Schema, text: &str) -> Option<Value> {
    Some(match schema.kind {
        Kind::Boolean => Value::Boolean(text.parse().ok()?),
        Kind::Int64 if schema.has(mark::UNSIGNED) => Value::Int(text.parse::<u64>().ok()?.cast_signed()),
        Kind::Int8 | Kind::Int16 | Kind::Int32 | Kind::Int64 => match parse_integer(text) {
            Some(number) => Value::Int(number),
            None if schema.has(mark::UNBOUNDED) => unbounded_integer(text)?,
            None => return None,
        },
        Kind::Float32 | Kind::Float64 => Value::Float(match text {
            "\"NaN\"" => f64::NAN,
            "\"Infinity\"" => f64::INFINITY,
            "\"-Infinity\"" => f64::NEG_INFINITY,
            _ if schema.kind == Kind::Float32 => text
                .parse()
                .ok()
                .filter(|number: &f32| number.is_finite())?
                .into(),
            _ => text.parse().ok().filter(|number: &f64| number.is_finite())?,
        }),
        Kind::String if schema.has(mark::JSON) => {
            charge_items::<u8>(text.len()).ok()?;
            Value::String(raw::compact(text).into())
        }
        Kind::String => charged_text(&raw::string(text)?).ok()?,
        _ => return None,
    })
}

/// Parses an integer, and also accepts forms such as `1.0`.
fn parse_integer(text: &str) -> Option<i64> {
    let digits = text
        .split_once('.')
        .filter(|(_, zeros)| zeros.bytes().all(|digit| digit == b'0'));
    digits.map_or(text, |(digits, _)| digits).parse().ok()
}

/// Parses an integer of any size, and also accepts forms such as `1e3`.
fn unbounded_integer(text: &str) -> Option<Value> {
    // A few bytes with an exponent could stand for any number of digits.
    let is_finite = || text.parse().is_ok_and(f64::is_finite);
    if !number::is_number(text) || (text.contains(['e', 'E']) && !is_finite()) {
        return None;
    }
    let digits = decimal::to_text(&decimal::from_text(text, 0)?, 0);
    charge_items::<u8>(digits.len()).ok()?;
    Some(match digits.parse() {
        Ok(number) => Value::Int(number),
        Err(_) => Value::BigNumber(digits.into()),
    })
}

fn quote(text: &str) -> String {
    let end = text.floor_char_boundary(QUOTED_MAX);
    format!("{}{}", &text[..end], if end < text.len() { "..." } else { "" })
}

fn type_mismatch(text: &str, schema: &Schema) -> ValueError {
    format!("{} where the schema wants {}", quote(text), schema.kind.name()).into()
}
