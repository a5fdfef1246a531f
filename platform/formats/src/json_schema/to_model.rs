//! Maps a JSON Schema to the model, as Confluent's converter does. Where a schema gives no type, the value is a string
//! with its JSON, so that nothing is left out.

use std::cmp::Ordering;
use std::sync::Arc;

use percent_encoding::percent_decode_str;

use crate::data::{Kind, Schema};
use crate::json::{Json, ONE_OF};
use crate::mapping::{RecordDefinitions, SchemaMapping, mark};

/// How many references and choices may lead to one type.
const DEPTH_MAX: usize = 32;

/// The maximum number of subschemas that are mapped. References to `oneOf` and `anyOf` multiply them.
const SUBSCHEMAS_MAX: usize = 100_000;

/// Maps a JSON Schema to the model. The first document is the schema, and the others are its named references. Also
/// returns whether the values are plain JSON, with no decimal in base64, no time in microseconds, and no map stored as
/// an array.
pub(crate) fn to_model(documents: &[(&str, Json)]) -> (SchemaMapping, bool) {
    let mut mapper = Mapper {
        documents,
        records: RecordDefinitions::new(),
        left: SUBSCHEMAS_MAX,
        is_plain: true,
    };
    let root = mapper.schema(Subschema(0, &documents[0].1), 0);
    while let Some(subschema) = mapper.records.undefined() {
        let definition = mapper.record(subschema);
        mapper.records.define(definition);
    }
    (mapper.records.finish(root), mapper.is_plain)
}

/// A subschema within the document with this index. Two subschemas are equal if they have the same address.
#[derive(Clone, Copy)]
struct Subschema<'a>(usize, &'a Json);

impl<'a> Subschema<'a> {
    fn get(self, name: &str) -> Option<Subschema<'a>> {
        Some(Subschema(self.0, self.1.get(name)?))
    }

    fn list(self, name: &str) -> Vec<Subschema<'a>> {
        let elements = self.1.get(name).and_then(Json::elements).unwrap_or_default();
        elements
            .iter()
            .map(|element| Subschema(self.0, element))
            .collect()
    }
}

impl Ord for Subschema<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        std::ptr::from_ref(self.1).cmp(&std::ptr::from_ref(other.1))
    }
}

impl PartialOrd for Subschema<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Subschema<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Subschema<'_> {}

struct Mapper<'a> {
    documents: &'a [(&'a str, Json)],
    records: RecordDefinitions<Subschema<'a>>,
    left: usize,
    is_plain: bool,
}

impl<'a> Mapper<'a> {
    fn schema(&mut self, subschema: Subschema<'a>, depth: usize) -> Schema {
        if depth > DEPTH_MAX || self.left == 0 {
            return any_json_schema();
        }
        self.left -= 1;
        let json = subschema.1;
        if let Some(reference) = json.text_of("$ref").filter(|_| json.get("properties").is_none()) {
            return self
                .target(subschema, reference)
                .map_or_else(any_json_schema, |target| self.schema(target, depth + 1));
        }
        let kinds = json
            .get("type")
            .map(|kinds| kinds.elements().unwrap_or(std::slice::from_ref(kinds)));
        let kinds: Vec<&str> = kinds.unwrap_or_default().iter().filter_map(Json::text).collect();
        let mut choices = subschema.list("oneOf");
        choices.extend(subschema.list("anyOf"));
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
            return self.untyped(subschema, depth);
        }
        let others = kinds.iter().filter(|kind| **kind != "null");
        union(
            others.map(|kind| self.typed(subschema, kind, depth)).collect(),
            kinds.contains(&"null"),
        )
    }

    fn typed(&mut self, subschema: Subschema<'a>, kind: &str, depth: usize) -> Schema {
        let json = subschema.1;
        let connect = json.text_of("connect.type").unwrap_or_default();
        if kind == "object" && connect != "map" && self.has_properties(subschema) {
            return self.records.type_ref(subschema);
        }
        let mut inner = |subschema: Option<Subschema<'a>>| {
            Arc::new(subschema.map_or_else(any_json_schema, |subschema| self.schema(subschema, depth + 1)))
        };
        let schema = match (kind, connect) {
            ("boolean", _) => Schema::new(Kind::Boolean),
            ("integer", "int8") => Schema::new(Kind::Int8),
            ("integer", "int16") => Schema::new(Kind::Int16),
            ("integer", "int32") => Schema::new(Kind::Int32),
            ("integer", _) => Schema::new(Kind::Int64).marked(mark::UNBOUNDED),
            ("number", "bytes") => Schema::new(Kind::Bytes).marked(mark::NUMBER),
            ("number", "float32") => Schema::new(Kind::Float32),
            ("number", _) => Schema::new(Kind::Float64),
            ("string", "bytes") => Schema::new(Kind::Bytes),
            ("string", _) => match json.text_of("format") {
                Some(format @ ("date-time" | "date")) => {
                    Schema::new(Kind::String).with(mark::TIME_FORMAT, format)
                }
                _ => Schema::new(Kind::String),
            },
            ("array", "map") => {
                let of_entry = |name| subschema.get("items")?.get("properties")?.get(name);
                Schema::new(Kind::Map(inner(of_entry("key")), inner(of_entry("value")))).marked(mark::ENTRIES)
            }
            // The first items of a tuple have types of their own.
            ("array", _) => Schema::new(Kind::Array(inner(
                subschema
                    .get("items")
                    .filter(|_| subschema.get("prefixItems").is_none()),
            ))),
            ("object", _) => match subschema.get("additionalProperties") {
                Some(values)
                    if values.1.members().is_some() && subschema.get("patternProperties").is_none() =>
                {
                    Schema::new(Kind::Map(Schema::new(Kind::String).into(), inner(Some(values))))
                }
                _ => return any_json_schema(),
            },
            _ => return any_json_schema(),
        };
        let schema = with_properties(schema, json);
        let is_base64 = schema.scale().is_some() && !schema.has(mark::NUMBER);
        self.is_plain &= !is_base64 && schema.units_per_ms() == 1 && !schema.has(mark::ENTRIES);
        schema
    }

    /// A schema without `type`, which its other keywords may imply.
    fn untyped(&mut self, subschema: Subschema<'a>, depth: usize) -> Schema {
        let mut symbols = subschema.list("enum");
        symbols.extend(subschema.get("const"));
        let all = subschema.list("allOf");
        if !symbols.is_empty()
            && symbols
                .iter()
                .all(|symbol| matches!(symbol.1, Json::String(_) | Json::Null))
        {
            let optional = symbols.iter().any(|symbol| *symbol.1 == Json::Null);
            self.typed(subschema, "string", depth).optional(optional)
        } else if self.has_properties(subschema) {
            self.records.type_ref(subschema)
        } else if subschema.get("items").is_some() {
            self.typed(subschema, "array", depth)
        } else {
            let mut schemas = all.into_iter().map(|subschema| self.schema(subschema, depth + 1));
            schemas
                .find(|schema| !schema.has(mark::JSON))
                .unwrap_or_else(any_json_schema)
        }
    }

    /// Whether an object is a record. Some generators write `"properties": {}` for a map, whose members a record would lose.
    fn has_properties(&mut self, subschema: Subschema<'a>) -> bool {
        let all = self.conjunction(subschema);
        let names_members = |part: &Subschema| {
            let properties = part.1.get("properties").and_then(Json::members);
            !properties.unwrap_or_default().is_empty()
                || ["oneOf", "anyOf", "then", "else"]
                    .iter()
                    .any(|name| part.get(name).is_some())
        };
        let allows_others = |part: &Subschema| {
            let others = part.1.get("additionalProperties");
            others.is_some_and(|others| *others != Json::Bool(false))
                || part.get("patternProperties").is_some()
        };
        all.iter().any(|part| part.get("properties").is_some())
            && (all.iter().any(names_members) || !all.iter().any(allows_others))
    }

    /// A schema, and all that apply with it through `allOf` and `$ref`.
    fn conjunction(&mut self, subschema: Subschema<'a>) -> Vec<Subschema<'a>> {
        let (mut found, mut waiting) = (Vec::new(), vec![subschema]);
        while let Some(subschema) = waiting.pop().filter(|_| found.len() < 100 && self.left > 0) {
            if !found.contains(&subschema) {
                found.push(subschema);
                let all = subschema.list("allOf");
                self.left = self.left.saturating_sub(all.len());
                waiting.extend(all.into_iter().rev());
                waiting.extend(
                    subschema
                        .1
                        .text_of("$ref")
                        .and_then(|reference| self.target(subschema, reference)),
                );
            }
        }
        found
    }

    /// The fields of an object, in the order that Connect gave them. In a schema that others wrote, fields that are not
    /// required may be absent.
    fn record(&mut self, subschema: Subschema<'a>) -> Schema {
        let all = self.conjunction(subschema);
        if self.left == 0 {
            return any_json_schema();
        }
        let required: std::collections::BTreeSet<&str> = all
            .iter()
            .flat_map(|subschema| subschema.list("required"))
            .filter_map(|name| name.1.text())
            .collect();
        self.left = self.left.saturating_sub(required.len());
        // Properties that only some values have are fields too.
        let mut conditional = Vec::new();
        for subschema in &all {
            let choices = ["oneOf", "anyOf"]
                .into_iter()
                .flat_map(|name| subschema.list(name));
            for choice in choices.chain(
                ["then", "else"]
                    .into_iter()
                    .filter_map(|name| subschema.get(name)),
            ) {
                self.left = self.left.saturating_sub(1);
                conditional.extend(self.conjunction(choice));
            }
        }
        let mut fields: Vec<(usize, (String, Arc<Schema>))> = Vec::new();
        let mut positions = std::collections::BTreeMap::new();
        let parts = all
            .into_iter()
            .map(|subschema| (subschema, false))
            .chain(conditional.into_iter().map(|subschema| (subschema, true)));
        for (Subschema(document, json), is_conditional) in parts {
            for (name, property) in json.get("properties").and_then(Json::members).unwrap_or_default() {
                if self.left == 0 {
                    return any_json_schema();
                }
                let index = property.get("connect.index").and_then(Json::whole::<usize>);
                let mut schema = self.schema(Subschema(document, property), 0);
                let (position, first, was_conditional) =
                    *positions
                        .entry(name)
                        .or_insert((fields.len(), property, is_conditional));
                if let Some((_, (_, known))) = fields.get_mut(position) {
                    // A second definition of a property usually narrows the first. If it may extend it, only JSON text
                    // can hold the whole value.
                    let is_simple = !matches!(schema.kind, Kind::Struct(_) | Kind::Array(_) | Kind::Map(..));
                    if first != property && (!is_simple || (was_conditional && schema.kind != known.kind)) {
                        *known = Arc::new(any_json_schema());
                    }
                    continue;
                }
                if !schema.optional && index.is_none() && !required.contains(name.as_str()) {
                    schema = schema.optional(true).marked(mark::ABSENT);
                }
                fields.push((index.unwrap_or(usize::MAX), (name.clone(), Arc::new(schema))));
            }
        }
        fields.sort_by_key(|(index, _)| *index);
        with_properties(
            Schema::of_fields(fields.into_iter().map(|(_, field)| field)),
            subschema.1,
        )
    }

    /// The schema that a reference leads to: a pointer into this document, or into one that the registry has given.
    fn target(&self, from: Subschema<'a>, reference: &str) -> Option<Subschema<'a>> {
        let (name, pointer) = reference.split_once('#').unwrap_or((reference, ""));
        let is_named = |(known, json): &(&str, Json)| *known == name || json.text_of("$id") == Some(name);
        let is_beside = |(known, _): &(&str, Json)| known.rsplit('/').next() == name.rsplit('/').next();
        let position = |is_it: &dyn Fn(&(&str, Json)) -> bool| self.documents.iter().position(is_it);
        let document = match name {
            "" => from.0,
            _ => position(&is_named).or_else(|| position(&is_beside))?,
        };
        let pointer = percent_decode_str(pointer).decode_utf8().ok()?;
        let mut steps = pointer.split('/');
        steps.next().filter(|anchor| anchor.is_empty())?;
        let json = steps.try_fold(&self.documents[document].1, |json, step| match json {
            Json::Array(elements) => elements.get(step.parse::<usize>().ok()?),
            _ => json.get(&step.replace("~1", "/").replace("~0", "~")),
        })?;
        Some(Subschema(document, json))
    }
}

fn any_json_schema() -> Schema {
    Schema::new(Kind::String).optional(true).marked(mark::JSON)
}

/// Returns a single branch unchanged, and several branches as a struct with a field for each.
fn union(mut branches: Vec<Schema>, optional: bool) -> Schema {
    let optional = optional || branches.iter().any(|branch| branch.optional);
    if branches.len() < 2 {
        return branches.pop().unwrap_or_else(any_json_schema).optional(optional);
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
        schema.parameters.extend(
            value
                .text()
                .filter(|_| !name.starts_with(mark::PREFIX))
                .map(|value| (name.clone(), value.to_owned())),
        );
    }
    schema
}
