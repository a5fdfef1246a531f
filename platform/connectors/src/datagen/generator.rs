//! [`Generator`]: generates values for an Avro schema. Pure: the caller supplies the random number generator.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use klamm_connect_runtime::data::{Data, Schema};
use klamm_formats::Codec;
use klamm_formats::avro::datum::{self, Datum};
use klamm_formats::avro::{self, Kind, NodeId, Primitive};
use rand::RngExt;
use rand::rngs::StdRng;

use super::pattern::{PARSING_US_MAX, parsing_us};
use super::rules::{ARGUMENTS, SIZE_MAX, ValueRule, patterns};

/// Generates records for one schema.
pub(crate) struct Generator {
    avro: avro::Schema,
    /// Turns them into values of Connect, as `AvroConverter` would.
    codec: Codec,
    schema: Arc<Schema>,
    rules: BTreeMap<NodeId, ValueRule>,
    ignored: Vec<String>,
    /// How many values each iteration has given; `first` for one that has given none here.
    counts: BTreeMap<NodeId, i64>,
    first: i64,
}

impl Generator {
    /// Iterations go on as after `count` records.
    ///
    /// # Errors
    /// Why the text is no schema of a record, or which of its arguments is invalid.
    pub(crate) fn new(text: &str, count: i64) -> Result<Generator, String> {
        let avro =
            avro::parse(text.trim_start_matches('\u{feff}'), &[], true).map_err(|error| error.to_string())?;
        let name = avro.record_name().ok_or("a record is wanted")?;
        let codec = Codec::of_avro(avro.clone());
        // This also refuses a record that contains itself or is nested too deep, so the walks below end.
        let schema = Arc::new(codec.mapping().tree(codec.mapping().root())?);
        let (mut rules, mut ignored) = (BTreeMap::new(), Vec::new());
        let mut time_us = 0;
        let mut waiting = vec![(avro.root(), name)];
        while let Some((id, name)) = waiting.pop() {
            if rules.contains_key(&id) {
                continue;
            }
            time_us += patterns(avro.node(id)).map(parsing_us).sum::<usize>();
            if time_us > PARSING_US_MAX {
                return Err(
                    "its patterns would take too long to parse: use fewer classes of characters".to_owned(),
                );
            }
            let (rule, unused) =
                ValueRule::for_type(&avro, id).map_err(|reason| format!("{name}: {reason}"))?;
            ignored.extend(unused.iter().map(|argument| format!("{argument} of {name}")));
            rules.insert(id, rule);
            match &avro.node(id).kind {
                Kind::Array(inner) | Kind::Map(inner) => waiting.push((*inner, name)),
                Kind::Union(branches) => {
                    waiting.extend(branches.iter().map(|branch| (*branch, name.clone())))
                }
                Kind::Record { fields, .. } => {
                    for field in fields {
                        if field.properties.iter().any(|(name, _)| name == ARGUMENTS) {
                            ignored.push(format!("{ARGUMENTS} beside the type of {}", field.name));
                        }
                        waiting.push((field.schema, field.name.clone()));
                    }
                }
                _ => {}
            }
        }
        Ok(Generator {
            avro,
            codec,
            schema,
            rules,
            ignored,
            counts: BTreeMap::new(),
            first: count,
        })
    }

    /// The arguments that mean nothing where they stand.
    pub(crate) fn ignored(&self) -> &[String] {
        &self.ignored
    }

    /// # Errors
    /// If the record has no such field.
    pub(crate) fn check_key(&self, key: Option<&str>) -> Result<(), String> {
        match key.filter(|key| self.schema.position(key).is_none()) {
            Some(key) => Err(format!("the schema has no field {key}")),
            None => Ok(()),
        }
    }

    /// The next record, and its size in Avro.
    ///
    /// # Errors
    /// If it is too large, or a type has no values.
    pub(crate) fn make(&mut self, rng: &mut StdRng) -> Result<(Data, usize), String> {
        let mut builder = RecordBuilder {
            avro: &self.avro,
            rules: &self.rules,
            counts: &mut self.counts,
            first: self.first,
            rng,
            budget: SIZE_MAX,
        };
        let bytes = datum::write(&self.avro, &builder.value(self.avro.root())?)?;
        let size = bytes.len().max(SIZE_MAX - builder.budget);
        let (_, value) = self.codec.decode(&bytes.into())?;
        Ok((Data::new(Arc::clone(&self.schema), value), size))
    }
}

/// The state while one record is generated.
struct RecordBuilder<'a> {
    avro: &'a avro::Schema,
    rules: &'a BTreeMap<NodeId, ValueRule>,
    counts: &'a mut BTreeMap<NodeId, i64>,
    first: i64,
    rng: &'a mut StdRng,
    /// How many more values and bytes it may have.
    budget: usize,
}

impl RecordBuilder<'_> {
    fn value(&mut self, id: NodeId) -> Result<Datum, String> {
        let rules = self.rules;
        self.by(&rules[&id], id)
    }

    fn by(&mut self, rule: &ValueRule, id: NodeId) -> Result<Datum, String> {
        let avro = self.avro;
        let made = match (rule, &avro.node(id).kind) {
            (ValueRule::OneOf(options), _) => options[self.index(options.len())?].clone(),
            (ValueRule::Odds(odds), _) => Datum::Boolean(self.rng.random_bool(*odds)),
            (ValueRule::Whole(range), _) => Datum::Whole(self.rng.random_range(range.clone())),
            (ValueRule::Real(range), _) => Datum::Real(self.rng.random_range(range.clone())),
            (ValueRule::Unscaled(range), kind) => {
                let number: i128 = self.rng.random_range(range.clone());
                let length = match kind {
                    Kind::Fixed(size) => size.unsigned_abs() as usize,
                    _ => (128 - (number ^ (number >> 127)).leading_zeros() as usize) / 8 + 1,
                };
                let mut bytes =
                    vec![if number < 0 { 0xff } else { 0 }; length.min(SIZE_MAX).saturating_sub(16)];
                bytes.extend(&number.to_be_bytes()[16 - length.min(16)..]);
                Datum::Bytes(bytes.into())
            }
            (ValueRule::Counting(steps, [prefix, suffix]), kind) => {
                let distance = steps.initial - steps.start + i128::from(self.count(id)) * steps.step;
                let number = steps.start + distance % (steps.restart - steps.start);
                match kind {
                    Kind::Primitive(Primitive::Boolean) => Datum::Boolean(number == 1),
                    Kind::Primitive(Primitive::String) => {
                        Datum::Text(format!("{prefix}{number}{suffix}").into())
                    }
                    _ => Datum::Whole(number as i64),
                }
            }
            (ValueRule::Stepping(steps), _) => {
                let distance = steps.initial - steps.start + self.count(id) as f64 * steps.step;
                let width = steps.restart - steps.start;
                let rest = rounded(distance) - rounded(rounded(distance / width).trunc() * width);
                Datum::Real(rounded(steps.start + rest))
            }
            (ValueRule::Text(pattern, [prefix, suffix]), _) => {
                Datum::Text(format!("{prefix}{}{suffix}", pattern.text(self.rng, &mut self.budget)?).into())
            }
            (ValueRule::Length(length), kind) => {
                let length = self.rng.random_range(length.clone());
                return match kind {
                    Kind::Array(items) => (0..length)
                        .map(|_| self.value(*items))
                        .collect::<Result<_, _>>()
                        .map(Datum::Array),
                    _ => self.bytes(length),
                }
                .and_then(|made| self.spend(1).map(|()| made));
            }
            (ValueRule::Entries(length, keys), Kind::Map(values)) => {
                let (mut entries, mut seen) = (Vec::new(), BTreeSet::new());
                for _ in 0..self.rng.random_range(length.clone()) {
                    if let (Datum::Text(key), value) = (self.by(keys, id)?, self.value(*values)?)
                        && seen.insert(key.clone())
                    {
                        entries.push((key, value));
                    }
                }
                return self.spend(1).map(|()| Datum::Map(entries));
            }
            (_, Kind::Record { fields, .. }) => {
                let values = fields
                    .iter()
                    .map(|field| self.value(field.schema))
                    .collect::<Result<_, _>>()?;
                return self.spend(1).map(|()| Datum::Record(values));
            }
            (_, Kind::Union(branches)) => {
                let at = self.index(branches.len())?;
                return Ok(Datum::Union(at, Box::new(self.value(branches[at])?)));
            }
            (_, Kind::Fixed(size)) => {
                return self
                    .spend(1)
                    .and_then(|()| self.bytes(size.unsigned_abs() as usize));
            }
            (_, Kind::Enum { symbols, .. }) => Datum::Whole(self.index(symbols.len())? as i64),
            _ => Datum::Null,
        };
        self.spend(size(&made)).map(|()| made)
    }

    fn index(&mut self, count: usize) -> Result<usize, String> {
        match count {
            0 => Err("an enum or a union of the schema is empty".to_owned()),
            _ => Ok(self.rng.random_range(0..count)),
        }
    }

    fn bytes(&mut self, length: usize) -> Result<Datum, String> {
        self.spend(length)?;
        let mut bytes = vec![0u8; length];
        self.rng.fill(&mut bytes[..]);
        Ok(Datum::Bytes(bytes.into()))
    }

    fn count(&mut self, id: NodeId) -> i64 {
        let count = self.counts.entry(id).or_insert(self.first);
        std::mem::replace(count, count.saturating_add(1))
    }

    fn spend(&mut self, size: usize) -> Result<(), String> {
        let too_large = || format!("the schema asks for a record with more than {SIZE_MAX} values and bytes");
        self.budget = self.budget.checked_sub(size).ok_or_else(too_large)?;
        Ok(())
    }
}

/// The number of values and bytes.
fn size(datum: &Datum) -> usize {
    1 + match datum {
        Datum::Bytes(bytes) => bytes.len(),
        Datum::Text(text) => text.len(),
        Datum::Array(all) | Datum::Record(all) => all.iter().map(size).sum(),
        Datum::Map(all) => all.iter().map(|(key, value)| key.len() + size(value)).sum(),
        Datum::Union(_, value) => size(value),
        _ => 0,
    }
}

/// To 15 digits. The Java connector steps in decimals, where three times 0.1 is 0.3.
fn rounded(number: f64) -> f64 {
    format!("{number:.14e}").parse().unwrap_or(number)
}

#[cfg(test)]
mod tests {
    use klamm_connect_runtime::convert::json::JsonConverter;
    use rand::SeedableRng;
    use serde_json::{Value as Json, json};

    use super::*;

    /// Values of a type, with `count` records before them.
    fn made(mut kind: Json, arguments: Json, count: i64, more: usize) -> Result<Vec<Json>, String> {
        if kind.is_string() {
            kind = json!({"type": kind});
        }
        kind[ARGUMENTS] = arguments;
        let schema = json!({"type": "record", "name": "R", "fields": [{"name": "f", "type": kind}]});
        let mut generator = Generator::new(&schema.to_string(), count)?;
        if let [ignored] = generator.ignored() {
            return Err(format!("ignored: {ignored}"));
        }
        let (json, mut rng) = (
            JsonConverter::new(false).with(true, false),
            StdRng::seed_from_u64(1),
        );
        let one = |_| {
            let text = json.write(&generator.make(&mut rng)?.0)?.unwrap();
            Ok(serde_json::from_slice::<Json>(&text).unwrap()["f"].take())
        };
        (0..more).map(one).collect()
    }

    #[test]
    fn iterations_wrap_around_and_go_on_after_a_restart() {
        for (kind, iteration, expected) in [
            (
                "int",
                json!({"start": 1, "step": 3, "restart": 8}),
                json!([1, 4, 7, 3]),
            ),
            (
                "long",
                json!({"start": 0, "restart": -3, "initial": -1}),
                json!([-1, -2, 0, -1]),
            ),
            (
                "double",
                json!({"start": 0, "step": 0.1, "restart": 0.4, "initial": 0.1}),
                json!([0.1, 0.2, 0.3, 0.0]),
            ),
            (
                "boolean",
                json!({"start": true}),
                json!([true, false, true, false]),
            ),
            ("string", json!({"start": 9}), json!(["9", "10", "11", "12"])),
        ] {
            let from = |count, more| made(kind.into(), json!({"iteration": iteration}), count, more).unwrap();
            assert_eq!(Json::from([from(0, 2), from(2, 2)].concat()), expected);
        }
    }

    #[test]
    fn all_values_that_the_arguments_allow_are_made_and_no_others() {
        let decimal = json!({"type": "bytes", "logicalType": "decimal", "precision": 4, "scale": 2});
        let fixed = json!({"type": "fixed", "name": "F", "size": 20, "logicalType": "decimal", "precision": 4, "scale": 2});
        let pair = json!({"type": "record", "name": "P", "fields": [{"name": "a", "type": ["null", "int"]}, {"name": "b", "type": "int", "default": 2}]});
        for (kind, arguments, expected) in [
            (json!("int"), json!({"range": {"min": -1, "max": 2}}), "-1 0 1"),
            (json!("boolean"), json!({"odds": 1}), "true"),
            (
                json!("string"),
                json!({"regex": "^(a|ß)[1-2]?$", "prefix": "<"}),
                r#""<a" "<a1" "<a2" "<ß" "<ß1" "<ß2""#,
            ),
            (
                json!("string"),
                json!({"regex": "x+y", "length": {"min": 3, "max": 5}}),
                r#""xxxy" "xxy""#,
            ),
            (decimal, json!({"range": {"min": 1.27, "max": 1.29}}), "1.27 1.28"),
            (
                fixed,
                json!({"range": {"min": -1.29, "max": -1.27}}),
                "-1.28 -1.29",
            ),
            (
                pair,
                json!({"options": [{"a": null}, {"a": 1, "b": 3}]}),
                r#"{"a":1,"b":3} {"a":null,"b":2}"#,
            ),
            (
                json!({"type": "enum", "name": "E", "symbols": ["A", "B"]}),
                json!({}),
                r#""A" "B""#,
            ),
            (
                json!({"type": "array", "items": "null"}),
                json!({"length": 0}),
                "[]",
            ),
            (
                json!({"type": "map", "values": {"type": "int", ARGUMENTS: {"options": [1]}}}),
                json!({"length": 3, "keys": {"options": ["k"]}}),
                r#"{"k":1}"#,
            ),
        ] {
            let all: BTreeSet<String> = made(kind, arguments, 0, 200)
                .unwrap()
                .iter()
                .map(Json::to_string)
                .collect();
            assert_eq!(Vec::from_iter(all).join(" "), expected);
        }
    }

    #[test]
    fn arguments_beside_the_type_of_a_field_are_named_as_ignored() {
        let field = json!({"name": "f", "type": "int", ARGUMENTS: {"options": [1]}});
        let schema = json!({"type": "record", "name": "R", "fields": [field]});
        let generator = Generator::new(&schema.to_string(), 0).unwrap();
        assert_eq!(generator.ignored(), ["arg.properties beside the type of f"]);
    }

    #[test]
    fn a_wrong_or_unused_argument_is_named_and_no_record_is_endless() {
        let lists = json!({"type": "array", "items": {"type": "bytes", ARGUMENTS: {"length": 100_000}}});
        for (kind, arguments, words) in [
            (
                json!("int"),
                json!({"range": {"min": 2, "max": 2}}),
                "f: arg.properties.range.min",
            ),
            (json!("int"), json!({"options": ["a"]}), "options"),
            (json!("int"), json!({"options": {"file": "x"}}), "options"),
            (
                json!("int"),
                json!({"iteration": {"start": 1, "step": 0}}),
                "iteration.step",
            ),
            (
                json!("int"),
                json!({"range": {"mni": 1}}),
                "ignored: arg.properties.range.mni of f",
            ),
            (
                json!("int"),
                json!({"regex": "1"}),
                "ignored: arg.properties.regex",
            ),
            (json!("string"), json!({"regex": "("}), "regex"),
            (
                json!("string"),
                json!({"regex": "((a{9999}){9999}){9999}"}),
                "too long",
            ),
            (
                json!({"type": "array", "items": "R"}),
                json!({}),
                "contains itself",
            ),
            (
                json!("string"),
                json!({"regex": r"(?i)[\s\S]".repeat(400)}),
                "too long to parse",
            ),
            (lists, json!({"length": 100_000}), "more than"),
        ] {
            let error = made(kind, arguments, 0, 1).unwrap_err();
            assert!(error.contains(words), "{error}");
        }
    }
}
