//! The registry's data: versions of schemas with metadata and rules, in the JSON form of clients and the topic.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

pub(crate) use klamm_formats::SchemaType;
pub(crate) use klamm_formats::rules::{Rule, RuleSet};
use md5::{Digest, Md5};
use serde::{Deserialize, Serialize};

fn is_avro(language: &SchemaType) -> bool {
    *language == SchemaType::Avro
}

/// A reference to another schema.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Reference {
    /// Its name in the schema: a full name in Avro, a path in Protobuf, a URL in JSON Schema.
    pub name: String,
    /// The subject with the other schema.
    pub subject: String,
    /// The version; -1 for the latest.
    pub version: i32,
}

/// Metadata of a schema.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Metadata {
    /// Tags, by the path of the tagged element.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tags: Option<BTreeMap<String, BTreeSet<String>>>,
    /// Any properties.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub properties: Option<BTreeMap<String, String>>,
    /// Names of properties with sensitive values.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sensitive: Option<BTreeSet<String>>,
}

/// The metadata property with a schema's own version.
pub(crate) const CONFLUENT_VERSION: &str = "confluent:version";

impl Metadata {
    /// The value of [`CONFLUENT_VERSION`].
    pub fn version(&self) -> Option<&String> {
        self.properties.as_ref()?.get(CONFLUENT_VERSION)
    }

    /// A copy without [`CONFLUENT_VERSION`].
    pub(crate) fn without_version(&self) -> Metadata {
        let mut without = self.clone();
        if let Some(properties) = &mut without.properties {
            properties.remove(CONFLUENT_VERSION);
        }
        without.properties = without.properties.filter(|properties| !properties.is_empty());
        without
    }

    /// Merges another one into it, which takes precedence.
    pub(crate) fn overridden_by(&self, other: &Metadata) -> Metadata {
        fn merged<T: Clone + Extend<I> + IntoIterator<Item = I>, I>(
            under: &Option<T>,
            over: &Option<T>,
        ) -> Option<T> {
            match (under.clone(), over.clone()) {
                (Some(mut under), Some(over)) => {
                    under.extend(over);
                    Some(under)
                }
                (under, over) => over.or(under),
            }
        }
        Metadata {
            tags: merged(&self.tags, &other.tags),
            properties: merged(&self.properties, &other.properties),
            sensitive: merged(&self.sensitive, &other.sensitive),
        }
    }

    fn hash(&self, md5: &mut Md5) {
        for (path, tags) in self.tags.iter().flatten() {
            md5.update(path);
            tags.iter().for_each(|tag| md5.update(tag));
        }
        for (name, value) in self.properties.iter().flatten() {
            md5.update(name);
            md5.update(value);
        }
        self.sensitive.iter().flatten().for_each(|name| md5.update(name));
    }
}

fn hash_rule(rule: &Rule, md5: &mut Md5) {
    let texts = [&rule.name, &rule.doc, &rule.kind, &rule.mode, &rule.r#type];
    texts.into_iter().flatten().for_each(|text| md5.update(text));
    rule.tags.iter().flatten().for_each(|tag| md5.update(tag));
    for (name, value) in rule.params.iter().flatten() {
        md5.update(name);
        md5.update(value);
    }
    let texts = [&rule.expr, &rule.on_success, &rule.on_failure];
    texts.into_iter().flatten().for_each(|text| md5.update(text));
    if rule.disabled {
        md5.update([1]);
    }
}

fn hash_rules(rule_set: &RuleSet, md5: &mut Md5) {
    let rules = [
        &rule_set.migration_rules,
        &rule_set.domain_rules,
        &rule_set.encoding_rules,
    ];
    let rules = rules.into_iter().flatten().flatten();
    rules.for_each(|rule| hash_rule(rule, md5));
    rule_set
        .enable_at
        .iter()
        .for_each(|environment| md5.update(environment));
}

/// Identifies a schema's content everywhere: the same text, references, metadata and rules have the same guid in
/// every registry.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Guid([u8; 16]);

impl From<[u8; 16]> for Guid {
    fn from(bytes: [u8; 16]) -> Guid {
        Guid(bytes)
    }
}

impl Guid {
    /// Parses the usual form with dashes.
    pub fn parse(text: &str) -> Option<Guid> {
        let digits: Vec<u8> = text.bytes().filter(|byte| *byte != b'-').collect();
        let mut bytes = [0; 16];
        if digits.len() != 32 {
            return None;
        }
        for (byte, digits) in bytes.iter_mut().zip(digits.chunks(2)) {
            *byte = u8::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()?;
        }
        Some(Guid(bytes))
    }
}

impl fmt::Display for Guid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        klamm_formats::frame::SchemaKey::Guid(self.0).fmt(f)
    }
}

impl fmt::Debug for Guid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A schema's text, with references, metadata and rules.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SchemaContent {
    /// The language.
    pub schema_type: SchemaType,
    /// Its references.
    pub references: Vec<Reference>,
    /// Its metadata.
    pub metadata: Option<Box<Metadata>>,
    /// Its rules.
    pub rule_set: Option<Box<RuleSet>>,
    /// The text.
    pub schema: Arc<str>,
}

impl SchemaContent {
    /// The hash of text, references, metadata and rules.
    pub(crate) fn guid(&self) -> Guid {
        let mut md5 = Md5::new();
        md5.update(self.schema.as_bytes());
        for reference in &self.references {
            md5.update(&reference.name);
            md5.update(&reference.subject);
            md5.update(reference.version.to_be_bytes());
        }
        if let Some(metadata) = &self.metadata {
            md5.update([1]);
            metadata.hash(&mut md5);
        }
        if let Some(rules) = &self.rule_set {
            md5.update([1]);
            hash_rules(rules, &mut md5);
        }
        Guid(md5.finalize().into())
    }
}

/// A version of a subject.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredVersion", into = "StoredVersion")]
pub struct Version {
    /// The subject.
    pub subject: Arc<str>,
    /// Its number in the subject, from 1.
    pub version: i32,
    /// The schema's id in the subject's context, which is at the beginning of each record.
    pub id: i32,
    /// The schema.
    pub content: SchemaContent,
    /// The schema's guid.
    pub guid: Guid,
    /// Whether it is soft-deleted.
    pub deleted: bool,
}

/// A [`Version`] as stored in the topic.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct StoredVersion {
    subject: Arc<str>,
    version: i32,
    id: i32,
    #[serde(default, skip_serializing_if = "is_avro")]
    schema_type: SchemaType,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    references: Option<Vec<Reference>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    metadata: Option<Box<Metadata>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    rule_set: Option<Box<RuleSet>>,
    schema: Arc<str>,
    #[serde(default)]
    deleted: bool,
}

impl From<StoredVersion> for Version {
    fn from(stored: StoredVersion) -> Version {
        let content = SchemaContent {
            schema_type: stored.schema_type,
            references: stored.references.unwrap_or_default(),
            metadata: stored.metadata,
            rule_set: stored.rule_set,
            schema: stored.schema,
        };
        Version {
            subject: stored.subject,
            version: stored.version,
            id: stored.id,
            guid: content.guid(),
            content,
            deleted: stored.deleted,
        }
    }
}

impl From<Version> for StoredVersion {
    fn from(version: Version) -> StoredVersion {
        let content = version.content;
        StoredVersion {
            subject: version.subject,
            version: version.version,
            id: version.id,
            schema_type: content.schema_type,
            references: Some(content.references).filter(|references| !references.is_empty()),
            metadata: content.metadata,
            rule_set: content.rule_set,
            schema: content.schema,
            deleted: version.deleted,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_is_read_and_written_as_in_the_topic_of_other_registries() {
        let avro = r#"{"subject":"a-value","version":1,"id":7,"schema":"\"int\"","deleted":false}"#;
        let version: Version = serde_json::from_str(avro).unwrap();
        assert_eq!((version.id, version.content.schema_type), (7, SchemaType::Avro));
        assert_eq!(serde_json::to_string(&version).unwrap(), avro);
        let protobuf = r#"{"subject":"b","version":2,"id":1,"md5":"x","schemaType":"PROTOBUF","references":[{"name":"c.proto","subject":"c","version":1}],"metadata":{"properties":{"owner":"me"}},"ruleSet":null,"schema":"","deleted":true}"#;
        let version: Version = serde_json::from_str(protobuf).unwrap();
        assert_eq!(version.content.references[0].subject, "c");
        assert!(version.deleted && version.content.rule_set.is_none());
    }

    #[test]
    fn a_guid_is_the_md5_of_all_that_makes_a_schema() {
        let mut content = SchemaContent {
            schema: "\"string\"".into(),
            ..Default::default()
        };
        let plain = content.guid();
        assert_eq!(plain.to_string(), "095d71cf-1255-6b9d-5e33-0ad575b3df5d");
        assert_eq!(Guid::parse(&plain.to_string()), Some(plain));
        content.metadata = Some(Box::default());
        assert_ne!(content.guid(), plain);
    }
}
