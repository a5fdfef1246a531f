//! JSON Schema: the values that a schema allows, by type, with their bounds.
//!
//! [`parse`] interprets keywords like the library in Confluent's registry: keywords for several types are an `allOf`,
//! several types an `anyOf`. So both registries regard the same changes as compatible. References are followed inside
//! the schema and to registered ones; nothing is ever downloaded.

mod compatibility;
mod flat_copy;
mod from_model;
mod long_numbers;
mod own_checks;
mod resources;
mod string_formats;
mod to_model;
mod validator;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use klamm_protocol::CollectMap;
use percent_encoding::percent_decode_str;

use self::resources::{ResourceIndex, split_fragment};
use crate::json::Json;

pub use compatibility::incompatibilities;
pub(crate) use from_model::from_model;
pub(crate) use to_model::to_model;
pub(crate) use validator::LazyValidator;

/// How many nodes a schema may have, with its references.
const NODES_MAX: usize = 100_000;

/// The index of a node in its schema.
type NodeId = usize;

/// How the parts of a combination apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Combinator {
    All,
    Any,
    One,
}

impl Combinator {
    fn name(self) -> &'static str {
        match self {
            Combinator::All => "allOf",
            Combinator::Any => "anyOf",
            Combinator::One => "oneOf",
        }
    }
}

/// The rule for additional properties or items.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AdditionalRule {
    /// Any value is allowed.
    Open,
    /// No value is allowed.
    Closed,
    /// Values of this schema.
    Schema(NodeId),
}

#[derive(Clone, Debug, Default)]
struct StringRules {
    max_length: Option<f64>,
    min_length: Option<f64>,
    pattern: Option<String>,
}

#[derive(Clone, Debug, Default)]
struct NumberRules {
    is_integer: bool,
    maximum: Option<f64>,
    minimum: Option<f64>,
    exclusive_maximum: Option<f64>,
    exclusive_minimum: Option<f64>,
    multiple_of: Option<f64>,
}

#[derive(Clone, Debug)]
struct ObjectRules {
    properties: BTreeMap<String, NodeId>,
    required: Vec<String>,
    patterns: Vec<(String, NodeId)>,
    additional: AdditionalRule,
    unevaluated: Option<AdditionalRule>,
    max_properties: Option<f64>,
    min_properties: Option<f64>,
    dependencies: BTreeMap<String, Vec<String>>,
    schema_dependencies: BTreeMap<String, NodeId>,
}

#[derive(Clone, Debug)]
struct ArrayRules {
    all_items: Option<NodeId>,
    items: Vec<NodeId>,
    additional: AdditionalRule,
    unevaluated: Option<AdditionalRule>,
    max_items: Option<f64>,
    min_items: Option<f64>,
    max_contains: Option<f64>,
    min_contains: Option<f64>,
    is_unique: bool,
}

/// The values that a node allows.
#[derive(Clone, Debug)]
enum Kind {
    Anything,
    Nothing,
    Null,
    Boolean,
    String(StringRules),
    Number(NumberRules),
    Object(Box<ObjectRules>),
    Array(Box<ArrayRules>),
    Const(Json),
    Enum(Vec<Json>),
    Not(NodeId),
    Combined(Combinator, Vec<NodeId>),
    /// The same as another node.
    Reference(NodeId),
}

#[derive(Clone, Debug)]
struct Node {
    kind: Kind,
    has_default: bool,
    /// Whether it is Connect's type `bytes`, whose values may be written as text or number.
    is_connect_bytes: bool,
}

/// A parsed JSON Schema.
#[derive(Clone, Debug)]
pub struct Schema {
    json: Json,
    nodes: Vec<Node>,
    root: NodeId,
}

/// Parses a schema. `references` are other schemas, by the names used in references.
///
/// # Errors
/// The first error.
pub fn parse(text: &str, references: &[(&str, &str)]) -> Result<Schema, String> {
    // The stored text keeps every digit. Compatibility is decided with doubles, as in Confluent's registry.
    let json = Json::parse_exact(text).map_err(|error| error.to_string())?;
    let rounded = Json::parse(text).map_err(|error| error.to_string())?;
    let mut documents = vec![(String::new(), rounded)];
    for (name, text) in references {
        let json = Json::parse(text).map_err(|error| format!("{name}: {error}"))?;
        documents.push(((*name).to_owned(), json));
    }
    let mut loader = Loader {
        documents: &documents,
        nodes: Vec::new(),
        nodes_by_address: BTreeMap::new(),
        waiting: Vec::new(),
        members: BTreeMap::new(),
        resources: None,
    };
    let root = loader.load(0, &documents[0].1)?;
    while let Some((document, json, id)) = loader.waiting.pop() {
        loader.read(document, json, id)?;
    }
    Ok(Schema {
        nodes: loader.nodes,
        json,
        root,
    })
}

impl Schema {
    /// The text that registries store: without spaces.
    pub fn canonical(&self) -> String {
        self.json.to_string()
    }

    /// Returns the schema's `title`.
    pub fn title(&self) -> Option<&str> {
        self.json.text_of("title")
    }

    /// A text that is equal for all schemas that differ only in the order of members.
    pub fn normalised(&self) -> String {
        self.json.sorted().to_string()
    }

    /// The node with this index, or the one that it refers to.
    fn node(&self, mut id: NodeId) -> (NodeId, &Node) {
        // References in a circle end at some node of it.
        for _ in 0..self.nodes.len() {
            match self.nodes[id].kind {
                Kind::Reference(to) => id = to,
                _ => break,
            }
        }
        (id, &self.nodes[id])
    }
}

struct Loader<'a> {
    /// The schema itself, then those that it may refer to.
    documents: &'a [(String, Json)],
    nodes: Vec<Node>,
    /// The parsed nodes by the address of their JSON, because schemas may refer to themselves.
    nodes_by_address: BTreeMap<*const Json, NodeId>,
    /// Targets of references, which are parsed last: each may lead to the next one, and recursion would use up the
    /// stack.
    waiting: Vec<(usize, &'a Json, NodeId)>,
    /// The members of objects on the paths of references, by name, as there may be many definitions and many
    /// references.
    members: BTreeMap<*const Json, BTreeMap<&'a str, &'a Json>>,
    /// Built for the first reference that needs it.
    resources: Option<ResourceIndex<'a, Json>>,
}

/// Keywords that determine the type if there is no `type`.
const TYPE_IMPLYING_KEYWORDS: [(&str, &[&str]); 4] = [
    (
        "array",
        &[
            "items",
            "additionalItems",
            "minItems",
            "maxItems",
            "uniqueItems",
            "prefixItems",
            "contains",
        ],
    ),
    (
        "object",
        &[
            "properties",
            "required",
            "minProperties",
            "maxProperties",
            "dependencies",
            "patternProperties",
            "additionalProperties",
            "propertyNames",
            "dependentRequired",
            "dependentSchemas",
        ],
    ),
    (
        "number",
        &[
            "minimum",
            "maximum",
            "exclusiveMinimum",
            "exclusiveMaximum",
            "multipleOf",
        ],
    ),
    ("string", &["minLength", "maxLength", "pattern"]),
];

impl<'a> Loader<'a> {
    fn add(&mut self, kind: Kind, json: Option<&Json>) -> NodeId {
        let is_connect_bytes = json.and_then(|json| json.text_of("connect.type")) == Some("bytes");
        self.nodes.push(Node {
            kind,
            has_default: json.is_some_and(|json| json.get("default").is_some()),
            is_connect_bytes,
        });
        self.nodes.len() - 1
    }

    /// The node for a schema, and whether it is new and still has to be parsed.
    fn node_for(&mut self, json: &'a Json) -> Result<(NodeId, bool), String> {
        if let Some(known) = self.nodes_by_address.get(&std::ptr::from_ref(json)) {
            return Ok((*known, false));
        }
        if self.nodes.len() >= NODES_MAX {
            return Err(format!("it has more than {NODES_MAX} parts"));
        }
        let id = self.add(Kind::Anything, Some(json));
        self.nodes_by_address.insert(std::ptr::from_ref(json), id);
        Ok((id, true))
    }

    fn load(&mut self, document: usize, json: &'a Json) -> Result<NodeId, String> {
        let (id, is_new) = self.node_for(json)?;
        if is_new {
            self.read(document, json, id)?;
        }
        Ok(id)
    }

    fn read(&mut self, document: usize, json: &'a Json, id: NodeId) -> Result<(), String> {
        let kind = match json {
            Json::Bool(true) => Kind::Anything,
            Json::Bool(false) => Kind::Nothing,
            Json::Object(_) => self.object(document, json)?,
            _ => return Err(format!("expected an object or a truth value, found: {json}")),
        };
        self.nodes[id].kind = kind;
        Ok(())
    }

    fn object(&mut self, document: usize, json: &'a Json) -> Result<Kind, String> {
        if let Some(reference) = json.get("$ref") {
            let reference = reference.text().ok_or("$ref: expected a text")?;
            return self.refer(document, json, reference);
        }
        let mut kinds = Vec::new();
        if let Some(values) = json.get("enum") {
            let values = values.elements().ok_or("enum: expected an array")?;
            kinds.push(Kind::Enum(values.to_vec()));
        }
        for criterion in [Combinator::All, Combinator::Any, Combinator::One] {
            if let Some(parts) = json.get(criterion.name()) {
                let parts = parts
                    .elements()
                    .ok_or(format!("{}: expected an array", criterion.name()))?;
                // Equal subschemas share one node.
                let mut loaded = BTreeMap::new();
                let mut ids = Vec::with_capacity(parts.len());
                for part in parts {
                    ids.push(match loaded.entry(part.to_string()) {
                        Entry::Occupied(known) => *known.get(),
                        Entry::Vacant(position) => *position.insert(self.load(document, part)?),
                    });
                }
                kinds.push(Kind::Combined(criterion, ids));
            }
        }
        if let Some(not) = json.get("not") {
            kinds.push(Kind::Not(self.load(document, not)?));
        }
        if let Some(value) = json.get("const") {
            kinds.push(Kind::Const(value.clone()));
        }
        match json.get("type") {
            Some(Json::String(name)) => kinds.push(self.typed(document, json, name)?),
            Some(Json::Array(names)) => {
                let mut types = Vec::new();
                for name in names {
                    let name = name.text().ok_or("type: expected texts")?;
                    let kind = self.typed(document, json, name)?;
                    types.push(self.add(kind, Some(json)));
                }
                kinds.push(Kind::Combined(Combinator::Any, types));
            }
            Some(other) => return Err(format!("type: expected a text or an array, found: {other}")),
            None => {
                for (name, keywords) in TYPE_IMPLYING_KEYWORDS {
                    if keywords.iter().any(|keyword| json.get(keyword).is_some()) {
                        kinds.push(self.typed(document, json, name)?);
                    }
                }
            }
        }
        // Definitions must be valid even if nothing refers to them.
        for definitions in ["definitions", "$defs"] {
            for (_, definition) in json.get(definitions).and_then(Json::members).unwrap_or_default() {
                self.load(document, definition)?;
            }
        }
        Ok(match kinds.len() {
            0 => Kind::Anything,
            1 => kinds.swap_remove(0),
            _ => {
                let parts = kinds.into_iter().map(|kind| self.add(kind, None));
                let parts: Vec<NodeId> = parts.collect();
                Kind::Combined(Combinator::All, parts)
            }
        })
    }

    fn refer(&mut self, document: usize, from: &'a Json, reference: &str) -> Result<Kind, String> {
        let (name, fragment) = split_fragment(reference);
        let documents: &'a [(String, Json)] = self.documents;
        let own = &documents[document].1;
        let is_own = name.is_empty() || own.text_of("$id").or(own.text_of("id")) == Some(name);
        let is_meant = |(known, json): &(String, Json)| {
            *known == name || known.rsplit('/').next() == Some(name) || json.text_of("$id") == Some(name)
        };
        // Documents come first, as stored schemas were compared by them.
        let named = is_own
            .then_some(document)
            .or_else(|| documents.iter().position(is_meant));
        let found = named.and_then(|named| Some((named, self.follow(&documents[named].1, fragment)?)));
        let Some((found, target)) = found.or_else(|| self.find_by_uri(from, name, fragment)) else {
            let advice = match named {
                Some(_) => "",
                None => ": register it, and name it in the references of this schema",
            };
            return Err(format!("the reference {reference} leads nowhere{advice}"));
        };
        let (id, is_new) = self.node_for(target)?;
        if is_new {
            self.waiting.push((found, target, id));
        }
        Ok(Kind::Reference(id))
    }

    /// The target of a reference that is relative to an `$id`, with its document.
    fn find_by_uri(&mut self, from: &Json, uri: &str, fragment: &str) -> Option<(usize, &'a Json)> {
        let documents: &'a [(String, Json)] = self.documents;
        let resources = self.resources.get_or_insert_with(|| {
            ResourceIndex::new(&Vec::from_iter(
                documents.iter().map(|(name, json)| (name.as_str(), json)),
            ))
        });
        let resource = resources.find(from, uri)?;
        let (document, root) = (resource.document, resource.root);
        match fragment.is_empty() || fragment.starts_with('/') {
            true => Some((document, self.follow(root, fragment)?)),
            false => Some((document, *resource.anchors.get(fragment)?)),
        }
    }

    /// The value at a JSON pointer.
    fn follow(&mut self, mut target: &'a Json, pointer: &str) -> Option<&'a Json> {
        for part in pointer.split('/').skip(1) {
            let unescaped = |part: &str| part.replace("~1", "/").replace("~0", "~");
            // A pointer is part of a URI and should be percent-encoded, but many schemas use a name with a literal `%`.
            let literal = unescaped(part).replace("%24", "$").replace("%25", "%");
            let part = unescaped(&percent_decode_str(part).decode_utf8_lossy());
            let next = match target {
                Json::Array(elements) => part.parse().ok().and_then(|index: usize| elements.get(index)),
                other => {
                    let members = other.members().unwrap_or_default().iter();
                    let by_name = self.members.entry(std::ptr::from_ref(other));
                    let by_name = by_name
                        .or_insert_with(|| members.map(|(name, json)| (name.as_str(), json)).collect());
                    by_name
                        .get(literal.as_str())
                        .or(by_name.get(part.as_str()))
                        .copied()
                }
            };
            target = next?;
        }
        Some(target)
    }

    fn typed(&mut self, document: usize, json: &'a Json, name: &str) -> Result<Kind, String> {
        let number = |keyword: &str| match json.get(keyword) {
            None => Ok(None),
            Some(Json::Number(number)) => Ok(number.as_f64()),
            // Before draft 6, these were booleans beside `minimum` and `maximum`.
            Some(Json::Bool(_)) if keyword.starts_with("exclusive") => Ok(None),
            Some(other) => Err(format!("{keyword}: expected a number, found: {other}")),
        };
        Ok(match name {
            "null" => Kind::Null,
            "boolean" => Kind::Boolean,
            "string" => Kind::String(StringRules {
                max_length: number("maxLength")?,
                min_length: number("minLength")?,
                pattern: json.text_of("pattern").map(str::to_owned),
            }),
            "number" | "integer" => Kind::Number(NumberRules {
                is_integer: name == "integer",
                maximum: number("maximum")?,
                minimum: number("minimum")?,
                exclusive_maximum: number("exclusiveMaximum")?,
                exclusive_minimum: number("exclusiveMinimum")?,
                multiple_of: number("multipleOf")?,
            }),
            "object" => {
                let mut rules = self.object_rules(document, json)?;
                rules.max_properties = number("maxProperties")?;
                rules.min_properties = number("minProperties")?;
                Kind::Object(Box::new(rules))
            }
            "array" => {
                let mut rules = self.array_rules(document, json)?;
                rules.max_items = number("maxItems")?;
                rules.min_items = number("minItems")?;
                rules.max_contains = number("maxContains")?;
                rules.min_contains = number("minContains")?;
                Kind::Array(Box::new(rules))
            }
            other => return Err(format!("unknown type: [{other}]")),
        })
    }

    fn additional_rule(&mut self, document: usize, json: Option<&'a Json>) -> Result<AdditionalRule, String> {
        Ok(match json {
            None | Some(Json::Bool(true)) => AdditionalRule::Open,
            Some(Json::Bool(false)) => AdditionalRule::Closed,
            Some(schema) => AdditionalRule::Schema(self.load(document, schema)?),
        })
    }

    fn object_rules(&mut self, document: usize, json: &'a Json) -> Result<ObjectRules, String> {
        let mut rules = ObjectRules {
            properties: self
                .schemas(document, json, "properties")?
                .into_iter()
                .collect_map(),
            required: texts(json.get("required"), "required")?,
            patterns: self.schemas(document, json, "patternProperties")?,
            additional: self.additional_rule(document, json.get("additionalProperties"))?,
            unevaluated: None,
            max_properties: None,
            min_properties: None,
            dependencies: BTreeMap::new(),
            schema_dependencies: self
                .schemas(document, json, "dependentSchemas")?
                .into_iter()
                .collect_map(),
        };
        if let Some(unevaluated) = json.get("unevaluatedProperties") {
            rules.unevaluated = Some(self.additional_rule(document, Some(unevaluated))?);
        }
        for keyword in ["dependencies", "dependentRequired"] {
            for (name, dependency) in json.get(keyword).and_then(Json::members).unwrap_or_default() {
                if dependency.elements().is_some() {
                    rules
                        .dependencies
                        .insert(name.clone(), texts(Some(dependency), keyword)?);
                } else {
                    let schema = self.load(document, dependency)?;
                    rules.schema_dependencies.insert(name.clone(), schema);
                }
            }
        }
        Ok(rules)
    }

    fn schemas(
        &mut self,
        document: usize,
        json: &'a Json,
        keyword: &str,
    ) -> Result<Vec<(String, NodeId)>, String> {
        let Some(schemas) = json.get(keyword) else {
            return Ok(Vec::new());
        };
        let Some(schemas) = schemas.members() else {
            return Err(format!("{keyword}: expected an object, found: {schemas}"));
        };
        let schemas = schemas
            .iter()
            .map(|(name, schema)| Ok((name.clone(), self.load(document, schema)?)));
        schemas.collect()
    }

    fn array_rules(&mut self, document: usize, json: &'a Json) -> Result<ArrayRules, String> {
        let (mut all_items, mut items) = (None, Vec::new());
        let mut additional = json.get("additionalItems");
        if let Some(prefix) = json.get("prefixItems").and_then(Json::elements) {
            for item in prefix {
                items.push(self.load(document, item)?);
            }
            additional = json.get("items");
        } else {
            match json.get("items") {
                Some(Json::Array(listed)) => {
                    for item in listed {
                        items.push(self.load(document, item)?);
                    }
                }
                Some(schema) => all_items = Some(self.load(document, schema)?),
                None => {}
            }
        }
        let unevaluated = match json.get("unevaluatedItems") {
            Some(unevaluated) => Some(self.additional_rule(document, Some(unevaluated))?),
            None => None,
        };
        Ok(ArrayRules {
            all_items,
            items,
            additional: self.additional_rule(document, additional)?,
            unevaluated,
            max_items: None,
            min_items: None,
            max_contains: None,
            min_contains: None,
            is_unique: json.get("uniqueItems") == Some(&Json::Bool(true)),
        })
    }
}

fn texts(json: Option<&Json>, keyword: &str) -> Result<Vec<String>, String> {
    let Some(json) = json else {
        return Ok(Vec::new());
    };
    // Before draft 4, `required` was a boolean of each property.
    if matches!(json, Json::Bool(_)) {
        return Ok(Vec::new());
    }
    let texts = json.elements().map(|elements| {
        let texts = elements.iter().map(|element| element.text().map(str::to_owned));
        texts.collect::<Option<Vec<_>>>()
    });
    texts
        .flatten()
        .ok_or_else(|| format!("{keyword}: expected an array of texts, found: {json}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_no_schema_is_refused() {
        let cases = [
            (r#"{"type":"objekt"}"#, "unknown type: [objekt]"),
            (r#"{"properties":3}"#, "properties: expected an object"),
            (r##"{"$ref":"#/definitions/a"}"##, "leads nowhere"),
            (r#"{"$ref":"https://example.com/a.json"}"#, "register it"),
            (r#"{"minimum":"1"}"#, "minimum: expected a number"),
            ("3", "expected an object"),
        ];
        for (text, expected) in cases {
            let problem = parse(text, &[]).unwrap_err();
            assert!(problem.contains(expected), "{text}: {problem}");
        }
    }

    #[test]
    fn references_are_followed_also_in_circles() {
        let text = r##"{"$ref":"#/definitions/a","definitions":{"a":{"$ref":"#/definitions/a"},
                        "b":{"properties":{"next":{"$ref":"#/definitions/b"}}}}}"##;
        parse(text, &[]).unwrap();
        let other = r##"{"properties":{"a":{"$ref":"b.json#/definitions/x"}}}"##;
        parse(other, &[("b.json", r#"{"definitions":{"x":{"type":"string"}}}"#)]).unwrap();
    }

    #[test]
    fn a_chain_of_references_needs_no_stack_however_long_it_is() {
        let link = |n: usize| {
            format!(
                r##""{n}":{{"properties":{{"a":{{"$ref":"#/definitions/{}"}}}}}}"##,
                n + 1
            )
        };
        let links: Vec<String> = (0..20_000).map(link).collect();
        let text = format!(
            r#"{{"definitions":{{{},"20000":{{"type":"string"}}}}}}"#,
            links.join(",")
        );
        assert_eq!(parse(&text, &[]).unwrap().nodes.len(), 40_002);
    }
}
