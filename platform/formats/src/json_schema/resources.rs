//! [`ResourceIndex`]: finds what the URI in a reference names. A *resource* is a document, or a subschema with an `$id`.
//! References inside it are relative to its URI, and its anchors are its own.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::json::Json;

/// The base of documents that have no absolute URI.
const DEFAULT_BASE: &str = "klamm:///";

/// A longer URI names no resource. Each nested `$id` may repeat its parent's.
const URI_BYTES_MAX: usize = 2_048;

/// How many dynamic anchors of a resource count.
const DYNAMIC_ANCHORS_MAX: usize = 64;

/// Keywords whose members are subschemas, whatever their names.
const BY_NAME: [&str; 6] = [
    "properties",
    "patternProperties",
    "definitions",
    "$defs",
    "dependencies",
    "dependentSchemas",
];

/// Keywords with values, in which `$id` means nothing.
const WITH_VALUES: [&str; 4] = ["enum", "const", "default", "examples"];

/// The registry and the validator have different trees of JSON.
pub(crate) trait JsonNode: Sized {
    /// An object's members, or an array's elements with empty names.
    fn children(&self) -> Vec<(&str, &Self)>;

    fn member_text(&self, name: &str) -> Option<&str>;

    fn is_true(&self) -> bool;
}

impl JsonNode for Json {
    fn children(&self) -> Vec<(&str, &Json)> {
        let members = self.members().unwrap_or_default().iter();
        let elements = self.elements().unwrap_or_default().iter();
        let members = members.map(|(name, member)| (name.as_str(), member));
        members.chain(elements.map(|element| ("", element))).collect()
    }

    fn member_text(&self, name: &str) -> Option<&str> {
        self.text_of(name)
    }

    fn is_true(&self) -> bool {
        *self == Json::Bool(true)
    }
}

impl JsonNode for Value {
    fn children(&self) -> Vec<(&str, &Value)> {
        let members = self.as_object().into_iter().flatten();
        let elements = self.as_array().into_iter().flatten();
        let members = members.map(|(name, member)| (name.as_str(), member));
        members.chain(elements.map(|element| ("", element))).collect()
    }

    fn member_text(&self, name: &str) -> Option<&str> {
        self.get(name)?.as_str()
    }

    fn is_true(&self) -> bool {
        *self == Value::Bool(true)
    }
}

pub(crate) struct SchemaResource<'a, T> {
    uri: String,
    /// The index of its document, which is also that of the document's own resource.
    pub document: usize,
    pub root: &'a T,
    /// Includes the dynamic ones.
    pub anchors: BTreeMap<&'a str, &'a T>,
    /// `$recursiveAnchor` has the empty name.
    pub dynamic_anchors: BTreeMap<&'a str, &'a T>,
}

pub(crate) struct ResourceIndex<'a, T> {
    pub resources: Vec<SchemaResource<'a, T>>,
    by_uri: BTreeMap<String, usize>,
    /// By the address of each subschema.
    by_subschema: BTreeMap<*const T, usize>,
}

impl<'a, T: JsonNode> ResourceIndex<'a, T> {
    /// `documents` has the schema, and then those that it may refer to, each with its name.
    pub(crate) fn new(documents: &[(&str, &'a T)]) -> ResourceIndex<'a, T> {
        let dialect = documents[0].1.member_text("$schema").unwrap_or_default();
        let mut index = ResourceIndex {
            resources: Vec::new(),
            by_uri: BTreeMap::new(),
            by_subschema: BTreeMap::new(),
        };
        for (document, &(name, root)) in documents.iter().enumerate() {
            let base = index.resources.first().map_or(DEFAULT_BASE, |first| &first.uri);
            let location = join(base, name);
            let id = root.member_text("$id").or(root.member_text("id"));
            let uri = join(&location, split_fragment(id.unwrap_or_default()).0);
            index.by_uri.entry(location).or_insert(document);
            index.add(
                if uri.len() <= URI_BYTES_MAX {
                    uri
                } else {
                    String::new()
                },
                document,
                root,
            );
        }
        let mut unvisited = Vec::from_iter(documents.iter().map(|(_, root)| *root).enumerate());
        while let Some((parent, subschema)) = unvisited.pop() {
            let resource = index.visit(parent, subschema, dialect);
            for (keyword, child) in subschema.children() {
                if BY_NAME.contains(&keyword) {
                    unvisited.extend(child.children().into_iter().map(|(_, named)| (resource, named)));
                } else if !WITH_VALUES.contains(&keyword) {
                    unvisited.push((resource, child));
                }
            }
        }
        index
    }

    /// The index of the resource that a subschema is in.
    pub(crate) fn resource_of(&self, subschema: &T) -> Option<usize> {
        self.by_subschema.get(&std::ptr::from_ref(subschema)).copied()
    }

    /// The resource that a URI without a fragment names, if it stands in this subschema.
    pub(crate) fn find(&self, from: &T, uri: &str) -> Option<&SchemaResource<'a, T>> {
        let own = &self.resources[self.resource_of(from)?];
        match uri {
            "" => Some(own),
            _ => Some(&self.resources[*self.by_uri.get(&join(&own.uri, uri))?]),
        }
    }

    fn add(&mut self, uri: String, document: usize, root: &'a T) -> usize {
        let resource = self.resources.len();
        self.by_uri.entry(uri.clone()).or_insert(resource);
        self.resources.push(SchemaResource {
            uri,
            document,
            root,
            anchors: BTreeMap::new(),
            dynamic_anchors: BTreeMap::new(),
        });
        resource
    }

    /// Notes a subschema's id and anchors, and returns its resource.
    fn visit(&mut self, parent: usize, subschema: &'a T, dialect: &str) -> usize {
        let old_id = || {
            subschema
                .member_text("id")
                .filter(|_| dialect.contains("draft-04"))
        };
        // Before draft 2019-09, nothing counts beside `$ref`.
        let is_ignored = !dialect.contains("/draft/20") && subschema.member_text("$ref").is_some();
        let id = subschema.member_text("$id").or_else(old_id);
        let (name, fragment) = split_fragment(id.filter(|_| !is_ignored).unwrap_or_default());
        let mut at = parent;
        if !name.is_empty() && !std::ptr::eq(subschema, self.resources[parent].root) {
            let uri = join(&self.resources[parent].uri, name);
            if uri.len() <= URI_BYTES_MAX && uri != self.resources[parent].uri {
                at = self.add(uri, self.resources[parent].document, subschema);
            }
        }
        self.by_subschema.insert(std::ptr::from_ref(subschema), at);
        let resource = &mut self.resources[at];
        let dynamic = subschema.member_text("$dynamicAnchor");
        let names = [Some(fragment), subschema.member_text("$anchor"), dynamic];
        let names = names.into_iter().flatten().filter(|name| !name.is_empty());
        resource.anchors.extend(names.map(|name| (name, subschema)));
        let is_recursive = std::ptr::eq(subschema, resource.root)
            && (subschema.children().iter())
                .any(|(name, flag)| *name == "$recursiveAnchor" && flag.is_true());
        if let Some(name) = dynamic.or(is_recursive.then_some(""))
            && resource.dynamic_anchors.len() < DYNAMIC_ANCHORS_MAX
        {
            resource.dynamic_anchors.insert(name, subschema);
        }
        at
    }
}

/// A URI without its fragment, and the fragment.
pub(crate) fn split_fragment(uri: &str) -> (&str, &str) {
    uri.split_once('#').unwrap_or((uri, ""))
}

/// Resolves a reference without a fragment against a base (RFC 3986, section 5.2).
fn join(base: &str, reference: &str) -> String {
    let has_scheme = (reference.split('/').next()).is_some_and(|first| first.contains(':'));
    if reference.is_empty() || has_scheme {
        return if has_scheme { reference } else { base }.to_owned();
    }
    let (scheme, rest) = base.split_once(':').unwrap_or(("", base));
    if reference.starts_with("//") {
        return format!("{scheme}:{reference}");
    }
    let rest = rest.split('?').next().unwrap_or_default();
    let (authority, path) = match rest.strip_prefix("//") {
        Some(after) => rest.split_at(2 + after.find('/').unwrap_or(after.len())),
        None => ("", rest),
    };
    let folder = path.rsplit_once('/').filter(|_| !reference.starts_with('/'));
    let folder = folder.map_or("", |(folder, _)| folder);
    let mut segments = Vec::from_iter(folder.split('/').filter(|segment| !segment.is_empty()));
    for segment in reference.trim_start_matches('/').split('/') {
        match segment {
            "." => {}
            ".." => segments.truncate(segments.len().saturating_sub(1)),
            name => segments.push(name),
        }
    }
    format!("{scheme}:{authority}/{}", segments.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reference_is_relative_to_the_folder_of_its_base() {
        for (reference, expected) in [
            ("", "https://shop.example/v1/orders/order.json?x"),
            ("item.json", "https://shop.example/v1/orders/item.json"),
            ("./parts/", "https://shop.example/v1/orders/parts/"),
            ("../../../money.json", "https://shop.example/money.json"),
            ("/money", "https://shop.example/money"),
            ("//bank.example/money", "https://bank.example/money"),
            ("urn:shop:money", "urn:shop:money"),
        ] {
            assert_eq!(
                join("https://shop.example/v1/orders/order.json?x", reference),
                expected
            );
        }
    }
}
