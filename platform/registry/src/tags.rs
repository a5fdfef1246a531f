//! Inline schema tags such as `PII`: `confluent:tags` in Avro and JSON Schema, and an option in Protobuf. Rules use them
//! to choose fields. Clients name a record or a field by its path, in the syntax of Confluent's registry.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use klamm_formats::json::Json;
use serde::{Deserialize, Serialize};

use crate::schema::ParsedSchema;

const MEMBER: &str = "confluent:tags";

/// The longest path of a record or field that can have tags, in bytes. Each path repeats the names around it.
const PATH_BYTES: usize = 1000;

/// A callback for each record and field. It gets the path, whether that names a field, and the tags, which it may
/// change.
type TagVisitor<'a> = dyn FnMut(&str, bool, &mut Vec<String>) + 'a;

/// How a path names a branch of `oneOf`, `anyOf` or `allOf`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum BranchNaming {
    /// As clients do. The number changes when other branches come or go.
    ByNumber,
    ByContent,
    LeftOut,
}

/// A record or a field, with tags.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Tagged {
    schema_entity: Entity,
    #[serde(default)]
    pub tags: Vec<String>,
}

impl Tagged {
    /// Whether it is a field, and its path.
    fn key(&self) -> (bool, String) {
        let entity = &self.schema_entity;
        let path = entity.entity_path.trim_start_matches('.');
        (entity.entity_type == EntityType::Field, path.to_owned())
    }
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct Entity {
    entity_path: String,
    entity_type: EntityType,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
enum EntityType {
    #[serde(rename = "sr_record", alias = "SR_RECORD")]
    Record,
    #[serde(rename = "sr_field", alias = "SR_FIELD")]
    Field,
}

/// The records and fields that have tags.
///
/// # Errors
/// If the path of one is too long.
pub(crate) fn find(schema: &ParsedSchema) -> Result<Vec<Tagged>, String> {
    let (mut found, mut is_whole) = (Vec::new(), true);
    walk(schema, BranchNaming::ByNumber, &mut |path, is_field, tags| {
        if tags.is_empty() {
            return;
        }
        is_whole &= path.len() <= PATH_BYTES;
        if is_whole {
            let schema_entity = Entity {
                entity_path: path.to_owned(),
                entity_type: if is_field {
                    EntityType::Field
                } else {
                    EntityType::Record
                },
            };
            found.push(Tagged {
                schema_entity,
                tags: tags.clone(),
            });
        }
    })?;
    is_whole
        .then_some(found)
        .ok_or_else(|| format!("The path of a tagged field has more than {PATH_BYTES} bytes"))
}

/// A schema after a change of its tags.
pub(crate) struct RetaggedSchema {
    pub text: String,
    /// A path that the schema does not have.
    pub unmatched: Option<String>,
}

/// Adds tags, and then removes tags.
///
/// # Errors
/// If a path without a namespace fits several records.
pub(crate) fn change(
    schema: &ParsedSchema,
    added: &[Tagged],
    removed: &[Tagged],
) -> Result<RetaggedSchema, String> {
    let lists = [added, removed];
    // The full paths that each path of the request may stand for.
    let mut full_paths: BTreeMap<(bool, String), BTreeSet<String>> = BTreeMap::new();
    full_paths.extend(
        lists
            .into_iter()
            .flatten()
            .map(|one| (one.key(), BTreeSet::new())),
    );
    let is_avro = matches!(schema, ParsedSchema::Avro(_));
    walk(schema, BranchNaming::ByNumber, &mut |path, is_field, _| {
        if path.len() > PATH_BYTES {
            return;
        }
        // In Avro, the namespace may be left out.
        let dot = path
            .rmatch_indices('.')
            .nth(usize::from(is_field))
            .filter(|_| is_avro);
        for name in [path, dot.map_or(path, |(at, _)| &path[at + 1..])] {
            if let Some(paths) = full_paths.get_mut(&(is_field, name.to_owned())) {
                paths.insert(path.to_owned());
            }
        }
    })?;
    // The tags to add and to remove, by full path.
    let mut changes_by_path: BTreeMap<(bool, String), [Vec<String>; 2]> = BTreeMap::new();
    let mut unmatched = None;
    for (side, list) in lists.into_iter().enumerate() {
        for one in list {
            let key = one.key();
            let (paths, (is_field, name)) = (&full_paths[&key], key);
            if paths.len() > 1 && !paths.contains(&name) {
                let some = Vec::from_iter(paths.iter().take(2).map(String::as_str)).join("' and '");
                return Err(format!("The path '{name}' fits both '{some}': add the namespace"));
            }
            match paths.get(&name).or(paths.first()) {
                Some(path) => changes_by_path.entry((is_field, path.clone())).or_default()[side]
                    .extend_from_slice(&one.tags),
                None => unmatched = unmatched.or(Some(name)),
            }
        }
    }
    let text = walk(schema, BranchNaming::ByNumber, &mut |path, is_field, tags| {
        if let Some([added, removed]) = changes_by_path.get(&(is_field, path.to_owned())) {
            amend(tags, added, removed);
        }
    })?;
    Ok(RetaggedSchema { text, unmatched })
}

fn amend(tags: &mut Vec<String>, added: &[String], removed: &[String]) {
    tags.extend_from_slice(added);
    let mut unwanted = BTreeSet::from_iter(removed.iter().cloned());
    // Of equal tags, the first one stays.
    tags.retain(|tag| unwanted.insert(tag.clone()));
}

/// The text of `new` with the tags of `old`. A field keeps them under another name if it has an alias in Avro, or its
/// number in Protobuf. The tags of a field that `new` lacks go with the field.
///
/// # Errors
/// If it is unclear which field a tag belongs to.
pub(crate) fn propagate(old: &ParsedSchema, new: &ParsedSchema) -> Result<String, String> {
    if !matches!((old, new), (ParsedSchema::Json(_), ParsedSchema::Json(_))) {
        let mut tagged = find(old)?;
        tagged.extend(renamed_tags(&tagged, old, new));
        return Ok(change(new, &tagged, &[])?.text);
    }
    // Each walk of a schema has the same order, so a number stands for a record or field.
    let mut had = Vec::new();
    walk(old, BranchNaming::ByNumber, &mut |path, _, tags| {
        had.push((if tags.is_empty() { "" } else { path }.to_owned(), tags.clone()));
    })?;
    let (mut heirs, mut bequeathed) = (BTreeMap::new(), BTreeSet::new());
    // Match unchanged branches first. In the other branches, match fields by name.
    for branches in [BranchNaming::ByContent, BranchNaming::LeftOut] {
        let mut namesakes: BTreeMap<u64, [Vec<usize>; 2]> = BTreeMap::new();
        for (side, schema) in [old, new].into_iter().enumerate() {
            let mut at = 0;
            walk(schema, branches, &mut |path, is_field, _| {
                if ![bequeathed.contains(&at), heirs.contains_key(&at)][side] {
                    namesakes.entry(digest(&(path, is_field))).or_default()[side].push(at);
                }
                at += 1;
            })?;
        }
        for [before, after] in namesakes
            .into_values()
            .filter(|sides| !sides.iter().any(Vec::is_empty))
        {
            if branches == BranchNaming::ByContent {
                if before.len() == after.len() {
                    heirs.extend(after.into_iter().zip(before.iter().copied()));
                    bequeathed.extend(before);
                }
            } else if before.iter().all(|at| had[*at].1 == had[before[0]].1) {
                heirs.extend(after.into_iter().map(|at| (at, before[0])));
            } else {
                let path = before
                    .iter()
                    .map(|at| had[*at].0.as_str())
                    .max()
                    .unwrap_or_default();
                return Err(format!(
                    "The tags of '{path}' cannot be propagated, as several changed branches could have them: \
                     use schemaTagsToAdd instead of propagateSchemaTags"
                ));
            }
        }
    }
    let mut at = 0;
    walk(new, BranchNaming::ByNumber, &mut |_, _, tags| {
        if let Some(from) = heirs.get(&at) {
            amend(tags, &had[*from].1, &[]);
        }
        at += 1;
    })
}

/// The tags of `old` once more, for the records and fields that `new` has under another name.
fn renamed_tags(tagged: &[Tagged], old: &ParsedSchema, new: &ParsedSchema) -> Vec<Tagged> {
    let mut renamed = Vec::new();
    for one in tagged {
        let (is_field, path) = one.key();
        let new_paths = match (old, new) {
            (ParsedSchema::Avro(_), ParsedSchema::Avro(new)) => new.paths_with_alias(&path, is_field),
            (ParsedSchema::Protobuf(old), ParsedSchema::Protobuf(new)) if is_field => {
                Vec::from_iter(old.renamed_field(&path, new))
            }
            _ => Vec::new(),
        };
        renamed.extend(new_paths.into_iter().map(|entity_path| Tagged {
            schema_entity: Entity {
                entity_path,
                entity_type: one.schema_entity.entity_type,
            },
            tags: one.tags.clone(),
        }));
    }
    renamed
}

fn digest(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Visits the schema's own records and fields, not those of its references. Returns its text afterwards.
fn walk(schema: &ParsedSchema, branches: BranchNaming, visit: &mut TagVisitor) -> Result<String, String> {
    if let ParsedSchema::Protobuf(file) = schema {
        return Ok(file.with_tags(visit));
    }
    let mut tree = Json::parse_exact(&schema.canonical()).map_err(|error| error.to_string())?;
    match schema {
        ParsedSchema::Avro(_) => walk_avro(&mut tree, "", visit),
        _ => walk_json_schema(&mut tree, "", false, branches, visit),
    }
    Ok(tree.to_string())
}

/// A path that is too long is cut just behind the limit, so that a walk takes time in proportion to the schema.
fn join_path(outer: &str, inner: &str) -> String {
    let mut path = String::new();
    for part in [outer, if outer.is_empty() { "" } else { "." }, inner] {
        path.push_str(&part[..part.ceil_char_boundary((PATH_BYTES + 1).saturating_sub(path.len()))]);
    }
    path
}

fn members(node: &mut Json) -> &mut [(String, Json)] {
    match node {
        Json::Object(members) => members,
        _ => &mut [],
    }
}

fn elements(node: &mut Json) -> &mut [Json] {
    match node {
        Json::Array(elements) => elements,
        _ => &mut [],
    }
}

fn visit_node(node: &mut Json, path: &str, is_field: bool, visit: &mut TagVisitor) {
    let raw = node.get(MEMBER).and_then(Json::elements).unwrap_or_default();
    let before: Vec<String> = raw.iter().filter_map(Json::text).map(str::to_owned).collect();
    // `true` is a JSON Schema too, and cannot have tags.
    let Json::Object(members) = node else { return };
    let mut tags = before.clone();
    visit(path, is_field, &mut tags);
    if tags != before {
        members.retain(|(name, _)| name != MEMBER);
        if !tags.is_empty() {
            members.push((
                MEMBER.to_owned(),
                Json::Array(tags.into_iter().map(Json::String).collect()),
            ));
        }
    }
}

/// Paths are `shop.Order` and `shop.Order.email`.
fn walk_avro(node: &mut Json, namespace: &str, visit: &mut TagVisitor) {
    for branch in elements(node) {
        walk_avro(branch, namespace, visit);
    }
    if !matches!(node.text_of("type"), Some("record" | "error")) {
        for (name, inner) in members(node) {
            if matches!(name.as_str(), "type" | "items" | "values") {
                walk_avro(inner, namespace, visit);
            }
        }
        return;
    }
    let name = node.text_of("name").unwrap_or_default();
    let (namespace, name) = name
        .rsplit_once('.')
        .unwrap_or((node.text_of("namespace").unwrap_or(namespace), name));
    let (namespace, record) = (join_path("", namespace), join_path(namespace, name));
    visit_node(node, &record, false, visit);
    for (_, fields) in members(node).iter_mut().filter(|(name, _)| name == "fields") {
        for field in elements(fields) {
            let path = join_path(&record, field.text_of("name").unwrap_or_default());
            visit_node(field, &path, true, visit);
            for (_, kind) in members(field).iter_mut().filter(|(name, _)| name == "type") {
                walk_avro(kind, &namespace, visit);
            }
        }
    }
}

/// Paths name each schema on the way: `object.lines.array.object.price`, `object.payer.oneof.1.object.email`.
fn walk_json_schema(
    node: &mut Json,
    scope: &str,
    is_field: bool,
    branches: BranchNaming,
    visit: &mut TagVisitor,
) {
    // Several types count as an `anyOf` of them.
    let mut types: Vec<&str> = node
        .get("type")
        .and_then(Json::elements)
        .unwrap_or_default()
        .iter()
        .filter_map(Json::text)
        .collect();
    types.sort_by_key(|name| type_rank(name));
    let [object, array] = ["object", "array"].map(|name| match types.iter().position(|one| *one == name) {
        Some(at) if types.len() > 1 && branches == BranchNaming::ByNumber => {
            join_path(scope, &format!("anyof.{at}.{name}"))
        }
        _ => join_path(scope, name),
    });
    if !is_field {
        let path = match rank(node) {
            kind if kind == "object" || types.contains(&"object") => object.clone(),
            kind => join_path(scope, kind),
        };
        visit_node(node, &path, false, visit);
    }
    let mut enter = |inner: &mut Json, path: String, is_field: bool| {
        if is_field {
            visit_node(inner, &path, true, visit);
        }
        walk_json_schema(inner, &path, is_field, branches, visit);
    };
    for (keyword, inner) in members(node) {
        match keyword.as_str() {
            "properties" => {
                for (name, property) in members(inner) {
                    enter(property, join_path(&object, name), true);
                }
            }
            "definitions" | "$defs" | "dependencies" | "dependentSchemas" | "patternProperties" => {
                for (name, schema) in members(inner) {
                    enter(
                        schema,
                        join_path(&join_path(&object, keyword), name),
                        keyword == "patternProperties",
                    );
                }
            }
            "additionalProperties" | "unevaluatedProperties" | "propertyNames" => {
                enter(inner, join_path(&object, keyword), true);
            }
            "items" if inner.elements().is_none() => enter(inner, array.clone(), false),
            "items" | "prefixItems" => {
                for (at, item) in elements(inner).iter_mut().enumerate() {
                    enter(item, join_path(&array, &at.to_string()), true);
                }
            }
            "additionalItems" | "unevaluatedItems" | "contains" => {
                enter(inner, join_path(&array, keyword), true)
            }
            "not" => enter(inner, join_path(scope, keyword), false),
            "if" | "then" | "else" => {
                enter(inner, join_path(scope, &format!("conditional.{keyword}")), false)
            }
            "allOf" | "anyOf" | "oneOf" => {
                let mut sorted: Vec<&mut Json> = elements(inner).iter_mut().collect();
                sorted.sort_by_cached_key(|branch| order(branch));
                for (at, branch) in sorted.into_iter().enumerate() {
                    let path = match branches {
                        BranchNaming::ByNumber => {
                            join_path(scope, &format!("{}.{at}", keyword.to_lowercase()))
                        }
                        BranchNaming::ByContent => join_path(scope, &content(branch).to_string()),
                        BranchNaming::LeftOut => scope.to_owned(),
                    };
                    enter(branch, path, false);
                }
            }
            _ => {}
        }
    }
}

/// A hash that distinguishes a branch from its siblings, also from those that differ only in a constant, such as
/// `"kind": {"const": "card"}`.
fn content(branch: &Json) -> u64 {
    let properties = branch
        .get("properties")
        .and_then(Json::members)
        .unwrap_or_default();
    let constants = properties.iter().filter_map(|(name, property)| {
        Some(format!(
            "{name}={}",
            property.get("const").or(property.get("enum"))?
        ))
    });
    digest(&(order(branch), BTreeSet::from_iter(constants)))
}

/// Branches are numbered in a sorted order, so that a path stays valid when a schema is normalised.
fn order(branch: &Json) -> (String, [Option<String>; 2], usize, Vec<String>) {
    let properties = branch
        .get("properties")
        .and_then(Json::members)
        .unwrap_or_default();
    let mut names = Vec::from_iter(properties.iter().map(|(name, _)| name.clone()));
    names.sort();
    let texts = ["title", "description"].map(|name| branch.text_of(name).map(str::to_owned));
    (rank(branch).to_owned(), texts, names.len(), names)
}

/// The kind of a schema. Kinds are sorted by these names.
fn rank(schema: &Json) -> &str {
    let has = |keywords: &[&str]| keywords.iter().any(|keyword| schema.get(keyword).is_some());
    match schema.text_of("type") {
        _ if has(&["$ref"]) => "reference",
        _ if has(&["allOf", "anyOf", "oneOf"]) => "combined",
        None if has(&["type"]) => "combined",
        Some(name) => type_rank(name),
        None if has(&["properties"]) => "object",
        None if has(&["items"]) => "array",
        None if has(&["not"]) => "not",
        None => "empty",
    }
}

fn type_rank(name: &str) -> &str {
    if name == "integer" { "number" } else { name }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::SchemaType;
    use crate::schema::parse;

    fn tagged(path: &str, entity_type: EntityType, tags: &[&str]) -> Tagged {
        let entity_path = path.to_owned();
        Tagged {
            schema_entity: Entity {
                entity_path,
                entity_type,
            },
            tags: tags.iter().map(|tag| (*tag).to_owned()).collect(),
        }
    }

    fn listed(schema: &ParsedSchema) -> Vec<String> {
        let found = find(schema).unwrap().into_iter();
        found
            .map(|one| format!("{} {}", one.schema_entity.entity_path, one.tags.join(",")))
            .collect()
    }

    #[test]
    fn tags_are_added_found_and_removed_in_each_language() {
        let cases = [
            (
                SchemaType::Avro,
                r#"{"type":"record","name":"Order","namespace":"shop","fields":[{"name":"payers","type":["null",{"type":"array",
                    "items":{"type":"record","name":"Payer","fields":[{"name":"email","type":"string","doc":"kept"}]}}]}]}"#,
                ["shop.Order", "shop.Payer.email"],
            ),
            (
                SchemaType::Json,
                r#"{"type":"object","properties":{"payers":{"oneOf":[{"type":["object","null"],"properties":{"email":
                    {"type":"string","description":"kept"}}},{"type":"array"}]}}}"#,
                ["object", "object.payers.oneof.1.anyof.1.object.email"],
            ),
            (
                SchemaType::Protobuf,
                r#"syntax = "proto3"; package shop; message Order { map<string, Payer> payers = 1;
                    message Payer { string email = 1 [(confluent.field_meta) = { doc: "kept" }]; } }"#,
                ["Order", "Order.Payer.email"],
            ),
        ];
        for (language, text, [record, field]) in cases {
            let parsed = |text: &str| parse(language, text, &[], true).unwrap();
            let tags = [
                tagged(record, EntityType::Record, &["CORE"]),
                tagged(field, EntityType::Field, &["PII", "a \"é\"", "PII"]),
            ];
            let added = change(&parsed(text), &tags, &[]).unwrap();
            assert_eq!(added.unmatched, None);
            let added = parsed(&added.text);
            assert_eq!(
                listed(&added),
                [format!("{record} CORE"), format!("{field} PII,a \"é\"")]
            );
            let removed = parsed(&change(&added, &[], &tags).unwrap().text);
            assert!(listed(&removed).is_empty() && removed.canonical().contains("kept"));
            let wrong = [tagged(record, EntityType::Field, &["PII"])];
            assert_eq!(
                change(&added, &wrong, &[]).unwrap().unmatched.as_deref(),
                Some(record)
            );
        }
    }

    #[test]
    fn a_renamed_field_keeps_its_tags() {
        let record = |name: &str, field: &str| {
            format!(
                r#"{{"type":"record","namespace":"shop",{name},"fields":[{{{field},"type":"string"}},{{"name":"city","type":"string"}}]}}"#
            )
        };
        let avro = record(r#""name":"User""#, r#""name":"email","confluent:tags":["PII"]"#);
        let message = |field: &str| {
            format!("syntax = 'proto3'; message User {{ message Card {{ {field}; string city = 2; }} }}")
        };
        let protobuf = message(r#"string email = 1 [(confluent.field_meta).tags = "PII"]"#);
        let aliased = r#""name":"mail","aliases":["email"]"#;
        for (language, old, new, expected) in [
            (
                SchemaType::Avro,
                &avro,
                record(r#""name":"User""#, aliased),
                "shop.User.mail PII",
            ),
            (
                SchemaType::Avro,
                &avro,
                record(r#""name":"Person","aliases":["User"]"#, aliased),
                "shop.Person.mail PII",
            ),
            (
                SchemaType::Avro,
                &avro,
                record(r#""name":"User""#, r#""name":"zip""#),
                "",
            ),
            (
                SchemaType::Protobuf,
                &protobuf,
                message("string mail = 1"),
                "User.Card.mail PII",
            ),
            (SchemaType::Protobuf, &protobuf, message("string zip = 3"), ""),
        ] {
            let parsed = |text: &str| parse(language, text, &[], true).unwrap();
            let text = propagate(&parsed(old), &parsed(&new)).unwrap();
            assert_eq!(listed(&parsed(&text)).concat(), expected);
        }
    }

    #[test]
    fn protobuf_has_several_ways_to_write_tags() {
        let text = r#"syntax = "proto3"; message M {
            string a = 1 [(confluent.field_meta).tags = "A", (confluent.field_meta).tags = "B"];
            string b = 2 [(confluent.field_meta) = { params: [{ key: "tags", value: "x" }], tags: 'C', doc: "d" tags: ["D"] }]; }"#;
        let schema = parse(SchemaType::Protobuf, text, &[], true).unwrap();
        assert_eq!(listed(&schema), ["M.a A,B", "M.b C,D"]);
        let removed = ["M.a", "M.b"].map(|path| tagged(path, EntityType::Field, &["A", "C"]));
        let text = change(&schema, &[], &removed).unwrap().text;
        assert_eq!(
            listed(&parse(SchemaType::Protobuf, &text, &[], true).unwrap()),
            ["M.a B", "M.b D"]
        );
        assert!(text.contains("\"x\"") && text.contains("\"d\""), "{text}");
    }
}
