//! Maps a JSON Schema to the model, as Confluent's converter does. Where a schema gives no type, the value is a string
//! with its JSON, so that nothing is left out.

use std::cmp::Ordering;
use std::sync::Arc;

use percent_encoding::percent_decode_str;

use crate::data::{Kind, Schema};
use crate::json::{Json, ONE_OF};
use crate::mapping::{Mapping, Records, mark};

/// How many references and choices may lead to one type.
const DEPTH_MAX: usize = 32;

/// How many parts are mapped: references to choices multiply them.
const PARTS_MAX: usize = 100_000;

/// The first document is the schema, the others are those that it refers to, with their names.
pub fn to_model(documents: &[(&str, Json)]) -> Mapping {
    let mut mapper = Mapper {
        documents,
        records: Records::new(),
        left: PARTS_MAX,
    };
    let root = mapper.schema(Part(0, &documents[0].1), 0);
    while let Some(part) = mapper.records.undefined() {
        let definition = mapper.record(part);
        mapper.records.define(definition);
    }
    mapper.records.finish(root)
}

/// A schema within the document with this index. Two parts are equal if they are at the same place.
#[derive(Clone, Copy)]
struct Part<'a>(usize, &'a Json);

impl<'a> Part<'a> {
    fn get(self, name: &str) -> Option<Part<'a>> {
        Some(Part(self.0, self.1.get(name)?))
    }

    fn list(self, name: &str) -> Vec<Part<'a>> {
        let elements = self.1.get(name).and_then(Json::elements).unwrap_or_default();
        elements.iter().map(|element| Part(self.0, element)).collect()
    }
}

impl Ord for Part<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        std::ptr::from_ref(self.1).cmp(&std::ptr::from_ref(other.1))
    }
}

impl PartialOrd for Part<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Part<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Part<'_> {}

struct Mapper<'a> {
    documents: &'a [(&'a str, Json)],
    records: Records<Part<'a>>,
    left: usize,
}

impl<'a> Mapper<'a> {
    fn schema(&mut self, part: Part<'a>, depth: usize) -> Schema {
        if depth > DEPTH_MAX || self.left == 0 {
            return any();
        }
        self.left -= 1;
        let json = part.1;
        if let Some(reference) = json.text_of("$ref").filter(|_| json.get("properties").is_none()) {
            return self
                .target(part, reference)
                .map_or_else(any, |target| self.schema(target, depth + 1));
        }
        let kinds = json
            .get("type")
            .map(|kinds| kinds.elements().unwrap_or(std::slice::from_ref(kinds)));
        let kinds: Vec<&str> = kinds.unwrap_or_default().iter().filter_map(Json::text).collect();
        let mut choices = part.list("oneOf");
        choices.extend(part.list("anyOf"));
        // Beside a simple type or properties, choices only narrow the values.
        let are_types =
            kinds.iter().all(|kind| ["object", "null"].contains(kind)) && json.get("properties").is_none();
        if !choices.is_empty() && are_types {
            let count = choices.len();
            choices.retain(|choice| choice.1.text_of("type") != Some("null"));
            let optional = choices.len() < count;
            return union(
                choices
                    .into_iter()
                    .map(|choice| self.schema(choice, depth + 1))
                    .collect(),
                optional,
            );
        }
        if kinds.is_empty() {
            return self.untyped(part, depth);
        }
        let others = kinds.iter().filter(|kind| **kind != "null");
        union(
            others.map(|kind| self.typed(part, kind, depth)).collect(),
            kinds.contains(&"null"),
        )
    }

    fn typed(&mut self, part: Part<'a>, kind: &str, depth: usize) -> Schema {
        let json = part.1;
        let connect = json.text_of("connect.type").unwrap_or_default();
        if kind == "object" && connect != "map" && self.has_properties(part) {
            return self.records.mention(part);
        }
        let mut inner =
            |part: Option<Part<'a>>| Arc::new(part.map_or_else(any, |part| self.schema(part, depth + 1)));
        let schema = match (kind, connect) {
            ("boolean", _) => Schema::new(Kind::Boolean),
            ("integer", "int8") => Schema::new(Kind::Int8),
            ("integer", "int16") => Schema::new(Kind::Int16),
            ("integer", "int32") => Schema::new(Kind::Int32),
            ("integer", _) => Schema::new(Kind::Int64),
            ("number", "bytes") => Schema::new(Kind::Bytes).marked(mark::NUMBER),
            ("number", "float32") => Schema::new(Kind::Float32),
            ("number", _) => Schema::new(Kind::Float64),
            ("string", "bytes") => Schema::new(Kind::Bytes),
            ("string", _) => Schema::new(Kind::String),
            ("array", "map") => {
                let of_entry = |name| part.get("items")?.get("properties")?.get(name);
                Schema::new(Kind::Map(inner(of_entry("key")), inner(of_entry("value")))).marked(mark::ENTRIES)
            }
            // The first items of a tuple have types of their own.
            ("array", _) => Schema::new(Kind::Array(inner(
                part.get("items").filter(|_| part.get("prefixItems").is_none()),
            ))),
            ("object", _) => match part.get("additionalProperties") {
                Some(values) if values.1.members().is_some() && part.get("patternProperties").is_none() => {
                    Schema::new(Kind::Map(Schema::new(Kind::String).into(), inner(Some(values))))
                }
                _ => return any(),
            },
            _ => return any(),
        };
        with_properties(schema, json)
    }

    /// A schema without `type`, which its other keywords may imply.
    fn untyped(&mut self, part: Part<'a>, depth: usize) -> Schema {
        let mut symbols = part.list("enum");
        symbols.extend(part.get("const"));
        let all = part.list("allOf");
        if !symbols.is_empty()
            && symbols
                .iter()
                .all(|symbol| matches!(symbol.1, Json::String(_) | Json::Null))
        {
            let optional = symbols.iter().any(|symbol| *symbol.1 == Json::Null);
            self.typed(part, "string", depth).optional(optional)
        } else if self.has_properties(part) {
            self.records.mention(part)
        } else if part.get("items").is_some() {
            self.typed(part, "array", depth)
        } else {
            let mut schemas = all.into_iter().map(|part| self.schema(part, depth + 1));
            schemas.find(|schema| !schema.has(mark::JSON)).unwrap_or_else(any)
        }
    }

    fn has_properties(&mut self, part: Part<'a>) -> bool {
        self.conjunction(part)
            .iter()
            .any(|part| part.get("properties").is_some())
    }

    /// A schema, and all that apply with it through `allOf` and `$ref`.
    fn conjunction(&mut self, part: Part<'a>) -> Vec<Part<'a>> {
        let (mut found, mut waiting) = (Vec::new(), vec![part]);
        while let Some(part) = waiting.pop().filter(|_| found.len() < 100) {
            if !found.contains(&part) {
                found.push(part);
                waiting.extend(part.list("allOf").into_iter().rev());
                waiting.extend(
                    part.1
                        .text_of("$ref")
                        .and_then(|reference| self.target(part, reference)),
                );
            }
        }
        found
    }

    /// The fields of an object, in the order that Connect gave them. In a schema that others wrote, fields that are not
    /// required may be absent.
    fn record(&mut self, part: Part<'a>) -> Schema {
        let all = self.conjunction(part);
        let required: Vec<&str> = all
            .iter()
            .flat_map(|part| part.list("required"))
            .filter_map(|name| name.1.text())
            .collect();
        let mut fields = Vec::new();
        let mut names = std::collections::BTreeSet::new();
        for Part(document, json) in all {
            for (name, property) in json.get("properties").and_then(Json::members).unwrap_or_default() {
                if !names.insert(name) {
                    continue;
                }
                let index = property.get("connect.index").and_then(Json::whole::<usize>);
                let mut schema = self.schema(Part(document, property), 0);
                if !schema.optional && index.is_none() && !required.contains(&name.as_str()) {
                    schema = schema.optional(true).marked(mark::ABSENT);
                }
                fields.push((index.unwrap_or(usize::MAX), (name.clone(), Arc::new(schema))));
            }
        }
        fields.sort_by_key(|(index, _)| *index);
        with_properties(
            Schema::of_fields(fields.into_iter().map(|(_, field)| field)),
            part.1,
        )
    }

    /// The schema that a reference leads to: a pointer into this document, or into one that the registry has given.
    fn target(&self, from: Part<'a>, reference: &str) -> Option<Part<'a>> {
        let (name, pointer) = reference.split_once('#').unwrap_or((reference, ""));
        let is_named = |(known, json): &(&str, Json)| *known == name || json.text_of("$id") == Some(name);
        let is_beside = |(known, _): &(&str, Json)| known.rsplit('/').next() == name.rsplit('/').next();
        let place = |is_it: &dyn Fn(&(&str, Json)) -> bool| self.documents.iter().position(is_it);
        let document = match name {
            "" => from.0,
            _ => place(&is_named).or_else(|| place(&is_beside))?,
        };
        let pointer = percent_decode_str(pointer).decode_utf8().ok()?;
        let mut steps = pointer.split('/');
        steps.next().filter(|anchor| anchor.is_empty())?;
        let json = steps.try_fold(&self.documents[document].1, |json, step| match json {
            Json::Array(elements) => elements.get(step.parse::<usize>().ok()?),
            _ => json.get(&step.replace("~1", "/").replace("~0", "~")),
        })?;
        Some(Part(document, json))
    }
}

fn any() -> Schema {
    Schema::new(Kind::String).optional(true).marked(mark::JSON)
}

/// One type is itself. Several are a struct with a field for each.
fn union(mut branches: Vec<Schema>, optional: bool) -> Schema {
    let optional = optional || branches.iter().any(|branch| branch.optional);
    if branches.len() < 2 {
        return branches.pop().unwrap_or_else(any).optional(optional);
    }
    let fields = branches.into_iter().enumerate();
    let fields = fields.map(|(at, branch)| (format!("{ONE_OF}.field.{at}"), Arc::new(branch.optional(true))));
    Schema::of_fields(fields)
        .named(ONE_OF)
        .marked(mark::UNION)
        .optional(optional)
}

/// Adds what [`super::from_model`] has put into properties.
fn with_properties(mut schema: Schema, json: &Json) -> Schema {
    schema.name = json.text_of("title").map(str::to_owned);
    schema.doc = json.text_of("description").map(str::to_owned);
    schema.version = json.get("connect.version").and_then(Json::whole);
    for (name, value) in json
        .get("connect.parameters")
        .and_then(Json::members)
        .unwrap_or_default()
    {
        schema
            .parameters
            .extend(value.text().map(|value| (name.clone(), value.to_owned())));
    }
    schema
}
