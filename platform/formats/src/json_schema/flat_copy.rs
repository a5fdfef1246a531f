//! Makes the copy of a JSON Schema that the `validator` compiles: a list of subschemas with all references resolved.
//!
//! In it, `own_checks` take the place of the constraints that the library cannot check. The target of a `$dynamicRef`
//! depends on the resources that lead to it, its *scope*. So the list has a subschema once for each of its scopes.

use std::collections::BTreeMap;
use std::sync::Arc;

use boon::{Compiler, Draft, Schemas};
use percent_encoding::percent_decode_str;
use regex::RegexBuilder;
use serde_json::{Map, Value, json};

use super::long_numbers::LongNumbers;
use super::own_checks::{OWN_CHECKS_MAX, OwnCheck, format_of, number_limits};
use super::resources::{ResourceIndex, SchemaResource, split_fragment};
use super::string_formats::{FormatRule, rule_of};
use crate::java_regex::{JavaRegex, StepLimit};

/// The steps for compiling all of a schema's patterns that need Java's engine.
const COMPILING_STEPS_MAX: usize = 50_000_000;

/// The steps of exact arithmetic with one number.
const NUMBER_STEPS: usize = 4;

/// The memory for all compiled patterns of a schema, in bytes.
const PATTERN_BYTES_MAX: usize = 32 << 20;

/// How many resources with dynamic anchors count in a scope.
const SCOPE_DEPTH_MAX: usize = 32;

/// The name of the copy in the library.
pub(crate) const URL: &str = "klamm:///schema.json";

/// Keywords without subschemas that constrain a value.
const ASSERTIONS: &str = "type enum const format multipleOf maximum exclusiveMaximum minimum exclusiveMinimum maxLength \
    minLength pattern maxItems minItems uniqueItems maxContains minContains maxProperties minProperties required \
    dependentRequired";

/// The values to which the subschemas of a keyword apply.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Target {
    SameValue,
    Items,
    NamedMember,
    Members,
    MemberNames,
}

/// The target of a keyword with subschemas, and whether it has them by name.
fn applicator(keyword: &str) -> Option<(Target, bool)> {
    Some(match keyword {
        "allOf" | "anyOf" | "oneOf" | "not" | "if" | "then" | "else" => (Target::SameValue, false),
        "dependencies" | "dependentSchemas" => (Target::SameValue, true),
        "items" | "prefixItems" | "additionalItems" | "unevaluatedItems" | "contains" => {
            (Target::Items, false)
        }
        "properties" => (Target::NamedMember, true),
        "patternProperties" => (Target::Members, true),
        "additionalProperties" | "unevaluatedProperties" => (Target::Members, false),
        "propertyNames" => (Target::MemberNames, false),
        _ => return None,
    })
}

/// What the count of steps needs to know of a subschema.
#[derive(Default)]
pub(crate) struct SubschemaCost {
    /// The steps of its own keywords.
    pub steps: usize,
    /// How often it reads a whole string, or each name or item.
    pub scans: usize,
    /// The stack that an own check takes to apply a subschema, as a number of subschemas.
    pub extra_depth: usize,
    pub properties: BTreeMap<String, usize>,
    /// The indexes of its other subschemas.
    pub children: Vec<(Target, usize)>,
}

/// Whether the library's own engine, which takes linear time, has all that a pattern uses.
fn is_linear(pattern: &str) -> bool {
    let mut compiler = Compiler::new();
    compiler.add_resource(URL, json!({ "pattern": pattern })).is_ok()
        && compiler.compile(URL, &mut Schemas::new()).is_ok()
}

/// A subschema that refers to the definition with this index.
pub(crate) fn reference(index: usize) -> Value {
    json!({ "$ref": format!("#/definitions/{index}") })
}

/// Makes the flat copy.
pub(crate) struct SchemaFlattener<'a> {
    documents: &'a [(&'a str, Value)],
    draft: Draft,
    index: ResourceIndex<'a, Value>,
    /// The resources that have brought a new dynamic anchor, the outermost first. The first scope is empty.
    scopes: Vec<Vec<usize>>,
    /// The scope inside a resource, by the scope around it and the resource.
    inner_scopes: BTreeMap<(usize, usize), usize>,
    /// The subschemas in the order of their indexes, each with its scope.
    pub found: Vec<(usize, &'a Value)>,
    indexes: BTreeMap<(usize, *const Value), usize>,
    pattern_bytes: usize,
    compiling_steps: StepLimit,
    pub checks: Vec<OwnCheck>,
    /// The index of each check, by a text that only equal checks have.
    check_indexes: BTreeMap<String, usize>,
    pub skipped: Option<String>,
    /// Those of the documents. The caller adds them.
    pub long_numbers: LongNumbers,
}

impl<'a> SchemaFlattener<'a> {
    pub(crate) fn new(documents: &'a [(&'a str, Value)], draft: Draft) -> SchemaFlattener<'a> {
        SchemaFlattener {
            documents,
            draft,
            index: ResourceIndex::new(&Vec::from_iter(
                documents.iter().map(|(name, root)| (*name, root)),
            )),
            scopes: vec![Vec::new()],
            inner_scopes: BTreeMap::new(),
            found: Vec::new(),
            indexes: BTreeMap::new(),
            pattern_bytes: 0,
            compiling_steps: StepLimit::new(COMPILING_STEPS_MAX),
            checks: Vec::new(),
            check_indexes: BTreeMap::new(),
            skipped: None,
            long_numbers: LongNumbers::default(),
        }
    }

    /// The index of a subschema that one in this scope applies.
    pub(crate) fn index_of(&mut self, scope: usize, subschema: &'a Value) -> usize {
        let resource = self.index.resource_of(subschema);
        let scope = resource.map_or(scope, |resource| self.enter(scope, resource));
        *self
            .indexes
            .entry((scope, std::ptr::from_ref(subschema)))
            .or_insert_with(|| {
                self.found.push((scope, subschema));
                self.found.len() - 1
            })
    }

    fn enter(&mut self, scope: usize, resource: usize) -> usize {
        if let Some(inner) = self.inner_scopes.get(&(scope, resource)) {
            return *inner;
        }
        let mut names = self.index.resources[resource].dynamic_anchors.keys();
        let mut inner = scope;
        if self.scopes[scope].len() < SCOPE_DEPTH_MAX
            && names.any(|name| self.dynamic_anchor(scope, name).is_none())
        {
            inner = self.scopes.len();
            self.scopes.push([&self.scopes[scope][..], &[resource]].concat());
        }
        self.inner_scopes.insert((scope, resource), inner);
        inner
    }

    fn dynamic_anchor(&self, scope: usize, name: &str) -> Option<&'a Value> {
        let mut resources = self.scopes[scope].iter().map(|at| &self.index.resources[*at]);
        resources.find_map(|resource| resource.dynamic_anchors.get(name).copied())
    }

    /// The target of a reference. A dynamic one has a `scope`.
    fn resolve(&self, from: &Value, reference: &str, scope: Option<usize>) -> Option<&'a Value> {
        let (uri, fragment) = split_fragment(reference);
        let fragment = percent_decode_str(fragment).decode_utf8().ok()?;
        let target_in = |resource: &SchemaResource<'a, Value>| {
            let scope = scope.filter(|_| resource.dynamic_anchors.contains_key(&*fragment));
            let dynamic = scope.and_then(|scope| self.dynamic_anchor(scope, &fragment));
            let by_anchor = || resource.anchors.get(&*fragment).copied();
            dynamic
                .or_else(|| resource.root.pointer(&fragment))
                .or_else(by_anchor)
        };
        // The registry also takes a pointer into the whole document, and a document by the name of its file.
        let document = || {
            let is_beside = |known: &str| known.rsplit('/').next() == uri.rsplit('/').next();
            let has_file = |(known, root): &(&str, Value)| {
                is_beside(known) || is_beside(root["$id"].as_str().unwrap_or_default())
            };
            let mut documents = self.documents.iter();
            match uri {
                "" => Some(self.index.resources[self.index.resource_of(from).unwrap_or(0)].document),
                _ => (documents.clone().position(|(known, _)| *known == uri))
                    .or_else(|| documents.position(has_file)),
            }
        };
        let standard = self.index.find(from, uri).and_then(&target_in);
        standard.or_else(|| target_in(&self.index.resources[document()?]))
    }

    /// A subschema's constraints, with references in place of its own subschemas.
    pub(crate) fn copy(
        &mut self,
        scope: usize,
        subschema: &'a Value,
    ) -> Result<(Value, SubschemaCost), String> {
        let mut cost = SubschemaCost {
            steps: 1,
            scans: 1,
            ..SubschemaCost::default()
        };
        let Some(keywords) = subschema.as_object() else {
            // Draft 4 has no boolean schemas.
            let copy = match (*subschema == false, self.draft) {
                (true, Draft::V4) => json!({ "not": {} }),
                (true, _) => json!(false),
                (false, _) => json!({}),
            };
            return Ok((copy, cost));
        };
        let (mut copy, mut all_of) = (Map::new(), Vec::new());
        for keyword in ["$ref", "$dynamicRef", "$recursiveRef"] {
            let Some(uri) = subschema[keyword].as_str() else {
                continue;
            };
            let target = self.resolve(subschema, uri, (keyword != "$ref").then_some(scope));
            let target =
                target.ok_or_else(|| format!("{keyword} {uri} is neither in it nor among its references"))?;
            let index = self.index_of(scope, target);
            cost.children.push((Target::SameValue, index));
            if matches!(self.draft, Draft::V4 | Draft::V6 | Draft::V7) {
                return Ok((reference(index), cost));
            }
            if let Some(earlier) = copy.insert("$ref".to_owned(), reference(index)["$ref"].take()) {
                all_of.push(json!({ "$ref": earlier }));
            }
        }
        let (formats, replaced_keywords) = self.add_own_checks(scope, subschema, &mut cost)?;
        all_of.extend(formats);
        let keywords = keywords
            .iter()
            .filter(|(keyword, _)| !replaced_keywords.contains(&keyword.as_str()));
        for (keyword, value) in keywords {
            let Some((target, is_by_name)) = applicator(keyword) else {
                if ASSERTIONS.split(' ').any(|known| known == keyword) {
                    cost.steps += value.to_string().len() / 64;
                    copy.extend(
                        self.assertion(keyword, value)
                            .map(|value| (keyword.clone(), value)),
                    );
                }
                continue;
            };
            let mut replace = |name: &str, child: &'a Value| {
                if !child.is_object() {
                    cost.steps += child.as_array().map_or(0, Vec::len);
                    return child.clone();
                }
                let index = self.index_of(scope, child);
                match target {
                    Target::NamedMember => cost.properties.extend([(name.to_owned(), index)]),
                    _ => cost.children.push((target, index)),
                }
                reference(index)
            };
            let replaced: Value = match value {
                Value::Object(children) if is_by_name => children
                    .iter()
                    .map(|(name, child)| (name.clone(), replace(name, child)))
                    .collect(),
                Value::Array(children) => children.iter().map(|child| replace("", child)).collect(),
                child => replace("", child),
            };
            cost.steps += replaced.as_array().map_or(0, Vec::len);
            copy.insert(keyword.clone(), replaced);
        }
        if !all_of.is_empty()
            && let Value::Array(all) = copy.entry("allOf").or_insert_with(|| json!([]))
        {
            all.extend(all_of);
        }
        Ok((copy.into(), cost))
    }

    /// The value of a keyword without subschemas as the library takes it; `None` if it constrains nothing.
    fn assertion(&mut self, keyword: &str, value: &Value) -> Option<Value> {
        match (keyword, value) {
            ("format", Value::String(name)) => {
                matches!(rule_of(name, self.draft), Some(FormatRule::Library)).then(|| value.clone())
            }
            // The metaschemas forbid repeated entries, and that of draft 4 an empty list. Confluent's validator takes both.
            ("required" | "enum", Value::Array(entries)) if keyword == "required" || !entries.is_empty() => {
                let distinct = BTreeMap::from_iter(entries.iter().map(|entry| (entry.to_string(), entry)));
                let is_unchanged = distinct.len() == entries.len();
                let list = if is_unchanged {
                    value.clone()
                } else {
                    distinct.into_values().cloned().collect()
                };
                (!entries.is_empty()).then_some(list)
            }
            ("required", _) => {
                self.skipped = Some(format!("required must be a list of names, and is {value}"));
                None
            }
            _ => Some(value.clone()),
        }
    }

    /// Makes the own checks of a subschema. Returns their subschemas for the library, and the keywords that they replace.
    fn add_own_checks(
        &mut self,
        scope: usize,
        subschema: &'a Value,
        cost: &mut SubschemaCost,
    ) -> Result<(Vec<Value>, Vec<&'static str>), String> {
        let (mut checks, mut replaced) = (Vec::new(), Vec::new());
        let is_draft_4 = matches!(self.draft, Draft::V4);
        if let Some(limits) = subschema
            .as_object()
            .and_then(|keywords| number_limits(keywords, &self.long_numbers, is_draft_4))
        {
            cost.steps += NUMBER_STEPS;
            replaced.extend([
                "multipleOf",
                "minimum",
                "maximum",
                "exclusiveMinimum",
                "exclusiveMaximum",
            ]);
            checks.push((format!("number {limits:?}"), OwnCheck::Number(limits)));
        }
        let format = subschema["format"].as_str().unwrap_or_default();
        let check = match rule_of(format, self.draft) {
            Some(FormatRule::Own(is_valid)) => Some(OwnCheck::Format(format.to_owned(), is_valid)),
            Some(FormatRule::JavaPattern) => Some(OwnCheck::PatternSyntax),
            Some(FormatRule::Library) | None => None,
        };
        checks.extend(check.map(|check| (format!("format {format}"), check)));
        if let Some(pattern) = subschema["pattern"].as_str() {
            cost.scans += 1;
            self.charge_pattern(pattern)?;
            if !is_linear(pattern) {
                replaced.push("pattern");
                match self.compile_java(pattern) {
                    Ok(regex) => checks.push((
                        format!("pattern {pattern}"),
                        OwnCheck::Pattern(pattern.to_owned(), regex),
                    )),
                    Err(problem) => self.skipped = Some(problem),
                }
            }
        }
        let by_pattern = subschema["patternProperties"].as_object().into_iter().flatten();
        for (pattern, _) in by_pattern.clone() {
            cost.scans += 1;
            self.charge_pattern(pattern)?;
        }
        if !by_pattern.clone().all(|(pattern, _)| is_linear(pattern)) {
            replaced.extend(["patternProperties", "additionalProperties"]);
            let mut patterns = Vec::new();
            for (pattern, child) in by_pattern {
                patterns.push((self.compile_java(pattern)?, self.index_of(scope, child)));
            }
            let additional = subschema
                .get("additionalProperties")
                .map(|child| self.index_of(scope, child));
            let children = patterns.iter().map(|(_, index)| *index).chain(additional);
            cost.children
                .extend(children.map(|index| (Target::Members, index)));
            cost.extra_depth = 2;
            let declared = subschema["properties"]
                .as_object()
                .into_iter()
                .flat_map(Map::keys);
            let declared = declared.cloned().collect();
            checks.push((
                format!("members {scope} {subschema:p}"),
                OwnCheck::Members {
                    patterns,
                    declared,
                    additional,
                },
            ));
        }
        let mut formats = Vec::new();
        for (key, check) in checks {
            let index = *self.check_indexes.entry(key).or_insert_with(|| {
                self.checks.push(check);
                self.checks.len() - 1
            });
            if index >= OWN_CHECKS_MAX {
                return Err(format!(
                    "it has more than {OWN_CHECKS_MAX} different patterns with look-around and limits with multipleOf"
                ));
            }
            cost.steps += 1;
            formats.push(json!({ "format": format_of(index).name }));
        }
        Ok((formats, replaced))
    }

    fn compile_java(&self, pattern: &str) -> Result<Arc<JavaRegex>, String> {
        JavaRegex::new(pattern, &|steps| self.compiling_steps.charge(steps)).map(Arc::new)
    }

    /// Estimates the memory that the library will take for a pattern.
    fn charge_pattern(&mut self, pattern: &str) -> Result<(), String> {
        // In JSON Schema these classes have only ASCII.
        let ascii = pattern.replace(r"\w", "[a-z]").replace(r"\d", "[0-9]");
        let fits = |limit: &usize| {
            let built = RegexBuilder::new(&ascii).size_limit(*limit).build();
            !matches!(built, Err(regex::Error::CompiledTooBig(_)))
        };
        let size = [16 << 10, 256 << 10, 2 << 20].into_iter().find(fits);
        self.pattern_bytes += size.unwrap_or(10 << 20);
        match self.pattern_bytes <= PATTERN_BYTES_MAX {
            true => Ok(()),
            false => Err(format!(
                "its patterns take more than {} MiB",
                PATTERN_BYTES_MAX >> 20
            )),
        }
    }
}
