//! Finds the parts of a value that its JSON Schema has no field for. Connect, tables and SQL keep them as JSON, in a field
//! or a column named [`REST`].

use super::number::printed_double;
use super::raw;
use crate::data::{Kind, Schema};
use crate::mapping::{SchemaMapping, mark};

/// The name of the field or column with the JSON that fits no other.
pub const REST: &str = "_rest";

/// The members of a value that its schema does not declare, and the numbers of which a double loses digits, at their
/// paths. A list or a map with one is returned whole. So is any value beyond the `budget`, as unions inside unions
/// multiply the work.
pub(crate) fn undeclared(
    mapping: &SchemaMapping,
    schema: &Schema,
    text: &str,
    budget: &mut usize,
) -> Option<String> {
    *budget = budget.saturating_sub(1 + text.len() / 64);
    if *budget == 0 {
        return Some(raw::compact(text));
    }
    let schema = mapping.resolve(schema);
    let lacks_any = |schema: &Schema, texts: Vec<&str>, budget: &mut usize| {
        let lacks = texts
            .iter()
            .any(|text| undeclared(mapping, schema, text, budget).is_some());
        lacks.then(|| raw::compact(text))
    };
    match (&schema.kind, text.bytes().next()?) {
        (Kind::Struct(branches), first @ (b'{' | b'[')) if schema.has(mark::UNION) => {
            let is_alike = |branch: &&Schema| match mapping.resolve(branch).kind {
                Kind::Array(_) => first == b'[',
                Kind::Struct(_) | Kind::Map(..) => first == b'{',
                _ => false,
            };
            let alike = branches.iter().map(|branch| &*branch.schema).filter(is_alike);
            let mut rests = Vec::new();
            for branch in alike {
                rests.push(undeclared(mapping, branch, text, budget)?);
            }
            rests.into_iter().min_by_key(String::len)
        }
        (Kind::Struct(fields), b'{') => {
            let mut rest = JsonObject::default();
            // Members mostly come in the order of the fields.
            let mut next = 0;
            for (name, text) in raw::members(text)? {
                let mut positions = (next..fields.len()).chain(0..next);
                let inner = match positions.find(|at| fields[*at].name == name) {
                    Some(at) => {
                        next = at + 1;
                        undeclared(mapping, &fields[at].schema, text, budget)
                    }
                    None => Some(raw::compact(text)),
                };
                rest.add(&name, inner.as_deref());
            }
            rest.finish()
        }
        (Kind::Float64, b'-' | b'0'..=b'9') if printed_double(text).is_none() => Some(text.to_owned()),
        (Kind::Array(items), b'[') => lacks_any(items, raw::elements(text)?, budget),
        (Kind::Map(_, values), b'{') => {
            let texts = raw::members(text)?.into_iter().map(|(_, text)| text);
            lacks_any(values, texts.collect(), budget)
        }
        _ => None,
    }
}

/// The text of an object, without its closing brace.
#[derive(Default)]
pub struct JsonObject(Vec<u8>);

impl JsonObject {
    /// Adds a member, if there is a value.
    pub fn add(&mut self, name: &str, json: Option<&str>) {
        if let Some(json) = json {
            self.0.push(if self.0.is_empty() { b'{' } else { b',' });
            raw::write_string(&mut self.0, name);
            self.0.push(b':');
            self.0.extend(json.bytes());
        }
    }

    /// `None` if it has no member.
    pub fn finish(self) -> Option<String> {
        (!self.0.is_empty()).then(|| format!("{}}}", String::from_utf8_lossy(&self.0)))
    }
}
