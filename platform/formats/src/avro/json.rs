//! Avro's own JSON encoding, as the REST Proxy has it. A union's value is wrapped in an object that names its branch, as in
//! `{"string": "a"}`, unless it is null. Bytes are a string with one character for each byte. Logical types play no part.

use std::io::Write;

use bytes::Bytes;

use super::datum::{self, Datum};
use super::{Kind, NodeId, Primitive, Schema};
use crate::error::{DecodeBudget, ValueError};
use crate::json::{Json, raw};
use crate::meter::{charge_bytes, charge_items, charge_json_tree};

/// How long the text of one value may become: it repeats the names of the schema.
const TEXT_BYTES_MAX: usize = 64 << 20;

/// The binary encoding of a value in JSON. A union's value may also stand without its wrapper, and a field with a default
/// may be absent.
///
/// # Errors
/// Names the value that does not fit the schema.
pub fn encode(schema: &Schema, text: &str) -> Result<Vec<u8>, ValueError> {
    charge_json_tree(text.as_bytes())?;
    let json = Json::parse_data(text).map_err(|error| error.to_string())?;
    let datum = read(
        schema,
        schema.root(),
        &json,
        &mut DecodeBudget::for_bytes(text.len()),
        0,
    )?;
    Ok(datum::write(schema, &datum)?)
}

/// Appends the JSON for a value in the binary encoding.
///
/// # Errors
/// If the bytes do not fit the schema.
pub fn decode(schema: &Schema, body: Bytes, out: &mut Vec<u8>) -> Result<(), ValueError> {
    write(schema, schema.root(), &datum::read(schema, body)?, out)
}

fn branch_name(schema: &Schema, id: NodeId) -> String {
    let node = schema.node(id);
    node.name
        .as_ref()
        .map_or_else(|| node.kind.name().to_owned(), super::Name::full)
}

fn read(
    schema: &Schema,
    id: NodeId,
    json: &Json,
    budget: &mut DecodeBudget,
    depth: usize,
) -> Result<Datum, ValueError> {
    // Text counts too, since each absent field repeats that of its default.
    let text_bytes = match (&schema.node(id).kind, json) {
        (Kind::Union(_), _) => 0,
        (_, Json::String(text)) => text.len(),
        (Kind::Map(_), Json::Object(members)) => members.iter().map(|(name, _)| name.len()).sum(),
        _ => 0,
    };
    budget.take(1 + text_bytes, depth)?;
    // The text is copied into the datum, and from there into the encoding.
    charge_items::<u8>(size_of::<Datum>() + 2 * text_bytes)?;
    let mut inner = |id, json: &Json| read(schema, id, json, budget, depth + 1);
    Ok(match (&schema.node(id).kind, json) {
        (Kind::Union(branches), _) => {
            let (position, value) =
                branch(schema, branches, json).ok_or("the value fits no branch of its union")?;
            Datum::Union(position, Box::new(inner(branches[position], value)?))
        }
        (Kind::Array(items), Json::Array(elements)) => {
            let mut all = Vec::with_capacity(elements.len());
            for (index, element) in elements.iter().enumerate() {
                all.push(inner(*items, element).map_err(|error| error.at_index(index))?);
            }
            Datum::Array(all)
        }
        (Kind::Map(values), Json::Object(members)) => {
            let mut all = Vec::with_capacity(members.len());
            for (name, value) in members {
                let value = inner(*values, value).map_err(|error| error.at(name))?;
                all.push((name.as_str().into(), value));
            }
            Datum::Map(all)
        }
        (Kind::Record { fields, .. }, Json::Object(members)) => {
            let is_known = |name: &String| fields.iter().any(|field| field.name == *name);
            if let Some((name, _)) = members.iter().find(|(name, _)| !is_known(name)) {
                return Err(ValueError::from("the schema has no such field").at(name));
            }
            let mut all = Vec::with_capacity(fields.len());
            for field in fields {
                let value = match json.get(&field.name).or(field.default.as_ref()) {
                    Some(value) => inner(field.schema, value),
                    None => Err("the field is missing, and has no default".into()),
                };
                all.push(value.map_err(|error| error.at(&field.name))?);
            }
            Datum::Record(all)
        }
        (kind, _) => scalar(kind, json).ok_or_else(|| format!("the value is no {}", kind.name()))?,
    })
}

fn scalar(kind: &Kind, json: &Json) -> Option<Datum> {
    let bytes = |text: &str| {
        let bytes: Option<Vec<u8>> = text.chars().map(|c| u8::try_from(c).ok()).collect();
        bytes.map(Bytes::from)
    };
    Some(match (kind, json) {
        (Kind::Primitive(Primitive::Null), Json::Null) => Datum::Null,
        (Kind::Primitive(Primitive::Boolean), Json::Bool(value)) => Datum::Boolean(*value),
        (Kind::Primitive(Primitive::Int), _) => Datum::Whole(json.whole::<i32>()?.into()),
        (Kind::Primitive(Primitive::Long), _) => Datum::Whole(json.whole()?),
        (Kind::Primitive(Primitive::Float | Primitive::Double), Json::Number(number)) => {
            Datum::Real(number.as_f64()?)
        }
        (Kind::Primitive(Primitive::Float | Primitive::Double), Json::String(word)) => {
            Datum::Real(match word.as_str() {
                "NaN" => f64::NAN,
                "Infinity" => f64::INFINITY,
                "-Infinity" => f64::NEG_INFINITY,
                _ => return None,
            })
        }
        (Kind::Primitive(Primitive::String), Json::String(text)) => Datum::Text(text.as_str().into()),
        (Kind::Primitive(Primitive::Bytes), Json::String(text)) => Datum::Bytes(bytes(text)?),
        (Kind::Fixed(size), Json::String(text)) => {
            Datum::Bytes(bytes(text).filter(|bytes| usize::try_from(*size) == Ok(bytes.len()))?)
        }
        (Kind::Enum { symbols, .. }, Json::String(text)) => Datum::Whole(
            symbols
                .iter()
                .position(|symbol| symbol == text)?
                .try_into()
                .ok()?,
        ),
        _ => return None,
    })
}

/// The branch that a wrapper names, or else the first one with the value's outer shape. Trying each branch in depth could
/// take exponential time.
fn branch<'a>(schema: &Schema, branches: &[NodeId], json: &'a Json) -> Option<(usize, &'a Json)> {
    if let Some([(name, value)]) = json.members()
        && let Some(position) = branches.iter().position(|id| branch_name(schema, *id) == *name)
    {
        return Some((position, value));
    }
    let fits = |id: &NodeId| match (&schema.node(*id).kind, json) {
        (Kind::Array(_), Json::Array(_)) | (Kind::Map(_), Json::Object(_)) => true,
        (Kind::Record { fields, .. }, Json::Object(members)) => members
            .iter()
            .all(|(name, _)| fields.iter().any(|field| field.name == *name)),
        (kind, _) => scalar(kind, json).is_some(),
    };
    Some((branches.iter().position(fits)?, json))
}

fn write(schema: &Schema, id: NodeId, datum: &Datum, out: &mut Vec<u8>) -> Result<(), ValueError> {
    if out.len() > TEXT_BYTES_MAX {
        return Err(format!("its JSON has more than {TEXT_BYTES_MAX} bytes").into());
    }
    let kind = &schema.node(id).kind;
    let start = out.len();
    match (kind, datum) {
        (Kind::Union(branches), Datum::Union(position, value)) if **value != Datum::Null => {
            let name = branch_name(schema, branches[*position]);
            object(
                schema,
                &mut std::iter::once((&*name, branches[*position], &**value)),
                out,
            )?;
        }
        (Kind::Record { fields, .. }, Datum::Record(values)) => {
            let members = fields.iter().zip(values);
            let mut members = members.map(|(field, value)| (&*field.name, field.schema, value));
            object(schema, &mut members, out)?;
        }
        (Kind::Map(items), Datum::Map(entries)) => {
            let mut members = entries.iter().map(|(key, value)| (key.as_str(), *items, value));
            object(schema, &mut members, out)?;
        }
        (Kind::Array(items), Datum::Array(values)) => {
            out.push(b'[');
            for (index, value) in values.iter().enumerate() {
                out.extend((index > 0).then_some(b','));
                write(schema, *items, value, out)?;
            }
            out.push(b']');
        }
        (Kind::Enum { symbols, .. }, Datum::Whole(position)) => {
            let symbol = usize::try_from(*position)
                .ok()
                .and_then(|position| symbols.get(position));
            raw::write_string(out, symbol.ok_or("the enum has no such symbol")?);
        }
        (_, Datum::Real(number)) if !number.is_finite() => {
            raw::write_string(out, &number.to_string().replace("inf", "Infinity"));
        }
        #[allow(clippy::cast_possible_truncation, reason = "a float has no more digits")]
        (Kind::Primitive(Primitive::Float), Datum::Real(number)) => drop(write!(out, "{:?}", *number as f32)),
        (_, Datum::Real(number)) => drop(write!(out, "{number:?}")),
        (_, Datum::Whole(number)) => drop(write!(out, "{number}")),
        (_, Datum::Boolean(value)) => drop(write!(out, "{value}")),
        (_, Datum::Text(text)) => raw::write_string(out, text),
        (_, Datum::Bytes(bytes)) => {
            raw::write_string(out, &String::from_iter(bytes.iter().copied().map(char::from)))
        }
        _ => out.extend(b"null"),
    }
    // The parts of other values have charged their own text.
    if !matches!(
        datum,
        Datum::Union(..) | Datum::Record(_) | Datum::Map(_) | Datum::Array(_)
    ) {
        charge_bytes(out.len() - start)?;
    }
    Ok(())
}

fn object(
    schema: &Schema,
    members: &mut dyn Iterator<Item = (&str, NodeId, &Datum)>,
    out: &mut Vec<u8>,
) -> Result<(), ValueError> {
    out.push(b'{');
    for (index, (name, id, value)) in members.enumerate() {
        out.extend((index > 0).then_some(b','));
        charge_bytes(name.len())?;
        raw::write_string(out, name);
        out.push(b':');
        write(schema, id, value, out)?;
    }
    out.push(b'}');
    Ok(())
}
