//! An Avro value as readable JSON: without the type names of unions, and with decimals as strings.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use klamm_registry::Json;
use klamm_registry::avro::datum::Datum;
use klamm_registry::avro::{Kind, Node, NodeId, Schema};
use serde_json::Value;

/// The text, and whether it was cut at `most` bytes.
pub fn text(schema: &Schema, datum: &Datum, most: usize) -> (String, bool) {
    let mut writer = Writer {
        schema,
        out: String::new(),
        most,
    };
    writer.value(schema.root(), datum);
    let is_cut = writer.is_full();
    let end = writer.out.floor_char_boundary(most);
    writer.out.truncate(end);
    (writer.out, is_cut)
}

struct Writer<'a> {
    schema: &'a Schema,
    out: String,
    most: usize,
}

impl Writer<'_> {
    fn is_full(&self) -> bool {
        self.out.len() > self.most
    }

    fn value(&mut self, id: NodeId, datum: &Datum) {
        let node = self.schema.node(id);
        match (&node.kind, datum) {
            (Kind::Union(branches), Datum::Union(place, inner)) => self.value(branches[*place], inner),
            (Kind::Enum { symbols, .. }, Datum::Whole(place)) => {
                let symbol = usize::try_from(*place).ok().and_then(|place| symbols.get(place));
                self.quoted(symbol.map_or("", String::as_str));
            }
            (Kind::Array(items), Datum::Array(values)) => {
                self.list('[', ']', values, |writer, value| writer.value(*items, value));
            }
            (Kind::Map(items), Datum::Map(entries)) => {
                self.list('{', '}', entries, |writer, (key, value)| {
                    writer.quoted(key);
                    writer.out.push(':');
                    writer.value(*items, value);
                })
            }
            (Kind::Record { fields, .. }, Datum::Record(values)) => {
                self.list('{', '}', fields.iter().zip(values), |writer, (field, value)| {
                    writer.quoted(&field.name);
                    writer.out.push(':');
                    writer.value(field.schema, value);
                });
            }
            (_, Datum::Boolean(value)) => self.out.push_str(if *value { "true" } else { "false" }),
            (_, Datum::Whole(number)) => self.out.push_str(&number.to_string()),
            // JSON cannot express infinity.
            (_, Datum::Real(number)) if !number.is_finite() => self.quoted(&number.to_string()),
            (_, Datum::Real(number)) => self.out.push_str(&Value::from(*number).to_string()),
            (_, Datum::Text(text)) => self.quoted(text),
            (_, Datum::Bytes(bytes)) => match decimal(node, bytes) {
                Some(number) => self.quoted(&number),
                None => self.quoted(&STANDARD.encode(bytes)),
            },
            _ => self.out.push_str("null"),
        }
    }

    fn quoted(&mut self, text: &str) {
        // Only escape the part of a long text that will be shown.
        let end = text.floor_char_boundary(self.most.saturating_sub(self.out.len()).saturating_add(1));
        self.out.push_str(&Value::from(&text[..end]).to_string());
    }

    fn list<T>(
        &mut self,
        open: char,
        close: char,
        all: impl IntoIterator<Item = T>,
        each: impl Fn(&mut Self, T),
    ) {
        self.out.push(open);
        for (at, one) in all.into_iter().enumerate() {
            if self.is_full() {
                return;
            }
            if at > 0 {
                self.out.push(',');
            }
            each(self, one);
        }
        self.out.push(close);
    }
}

/// The value of the logical type `decimal`, up to 128 bits: a signed big-endian number.
fn decimal(node: &Node, bytes: &[u8]) -> Option<String> {
    let property = |name: &str| {
        node.properties
            .iter()
            .find(|(known, _)| known == name)
            .map(|(_, value)| value)
    };
    matches!(property("logicalType")?, Json::String(name) if name == "decimal").then_some(())?;
    let scale = match property("scale") {
        Some(Json::Number(scale)) => usize::try_from(scale.as_u64()?)
            .ok()
            .filter(|scale| *scale <= 1000)?,
        _ => 0,
    };
    let sign = if *bytes.first()? >= 0x80 { 0xff } else { 0 };
    let mut wide = [sign; 16];
    wide.get_mut(16usize.checked_sub(bytes.len())?..)?
        .copy_from_slice(bytes);
    let number = i128::from_be_bytes(wide);
    let digits = format!("{:0>width$}", number.unsigned_abs(), width = scale + 1);
    let (whole, part) = digits.split_at(digits.len() - scale);
    let sign = if number < 0 { "-" } else { "" };
    let point = if part.is_empty() { "" } else { "." };
    Some(format!("{sign}{whole}{point}{part}"))
}

#[cfg(test)]
mod tests {
    use klamm_registry::avro::{datum, parse};

    use super::*;

    const SCHEMA: &str = r#"{"type":"record","name":"R","fields":[
        {"name":"id","type":"long"},{"name":"name","type":["null","string"]},
        {"name":"price","type":{"type":"bytes","logicalType":"decimal","precision":9,"scale":2}},
        {"name":"kind","type":{"type":"enum","name":"E","symbols":["A","B"]}},
        {"name":"tags","type":{"type":"map","values":"double"}}]}"#;

    fn value() -> Datum {
        Datum::Record(vec![
            Datum::Whole(i64::MAX),
            Datum::Union(1, Box::new(Datum::Text("a \"b\"".into()))),
            Datum::Bytes(vec![0xff, 0x85].into()),
            Datum::Whole(1),
            Datum::Map(vec![
                ("x".into(), Datum::Real(0.5)),
                ("y".into(), Datum::Real(f64::INFINITY)),
            ]),
        ])
    }

    #[test]
    fn a_value_is_json_with_every_digit() {
        let schema = parse(SCHEMA, &[], true).unwrap();
        // The value survives encoding and decoding.
        let bytes = datum::write(&schema, &value()).unwrap();
        let read = datum::read(&schema, bytes.into()).unwrap();
        let expected = r#"{"id":9223372036854775807,"name":"a \"b\"","price":"-1.23","kind":"B","tags":{"x":0.5,"y":"inf"}}"#;
        assert_eq!(text(&schema, &read, 1000), (expected.to_owned(), false));
        assert_eq!(text(&schema, &read, 7), (expected[..7].to_owned(), true));
    }
}
