//! Records of the registry's topic, in the format of Confluent's registry: JSON with a `keytype`. Either registry can
//! continue with the other's topic.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::model::Version;

/// A record's key. The order of members matters, since compaction compares bytes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(tag = "keytype", rename_all = "SCREAMING_SNAKE_CASE")]
pub(crate) enum Key {
    /// A version of a subject; its value is a [`Version`].
    Schema {
        /// The subject.
        subject: String,
        /// Its version.
        version: i32,
        /// Always 1.
        magic: i32,
    },
    /// The [`Config`] of a subject, of a context, or of all.
    Config {
        /// `None` for the global one.
        subject: Option<String>,
        /// Always 0.
        magic: i32,
    },
    /// The [`Mode`] of a subject, of a context, or of all.
    Mode {
        /// `None` for the global one.
        subject: Option<String>,
        /// Always 0.
        magic: i32,
    },
    /// Soft-deletes all versions of a subject up to one.
    DeleteSubject {
        /// The subject.
        subject: String,
        /// Always 0.
        magic: i32,
    },
    /// Removes soft-deleted versions.
    ClearSubject {
        /// The subject or context; `None` for all.
        subject: Option<String>,
        /// Always 0.
        magic: i32,
    },
    /// A context exists.
    Context {
        /// Always `default`.
        tenant: String,
        /// Its name.
        context: String,
        /// Always 0.
        magic: i32,
    },
    /// Ignored by Confluent's registry. Here its value has the highest ids ever given ([`HighestIds`]).
    Noop {
        /// Always 0.
        magic: i32,
    },
}

/// Compatibility and other settings of a subject, a context, or all. Members without an effect in this registry are
/// kept and returned.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Config(pub BTreeMap<String, Value>);

/// Which operations are allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub(crate) enum Mode {
    /// Everything except choosing ids.
    #[serde(rename = "READWRITE")]
    ReadWrite,
    /// Only reading.
    #[serde(rename = "READONLY")]
    ReadOnly,
    /// Only reading, even if a subject's own mode allows writing.
    #[serde(rename = "READONLY_OVERRIDE")]
    ReadOnlyOverride,
    /// Registering with given ids and versions, without checks.
    Import,
    /// The same, for a registry that replicates another one.
    Forward,
}

/// The value of a DELETE_SUBJECT record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DeletedSubject {
    /// The subject.
    pub subject: String,
    /// The last version to delete.
    pub version: i32,
}

/// The highest id of each context. Without it, the id of a permanently deleted schema could be reused after
/// compaction has removed its record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HighestIds {
    /// The ids, by context.
    pub ids: BTreeMap<String, i32>,
}

/// A record in decoded form.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Record {
    /// A version; `None` after a permanent deletion.
    Schema(String, i32, Option<Box<Version>>),
    /// A configuration; `None` after its removal.
    Config(Option<String>, Option<Config>),
    /// A mode; `None` after its removal.
    Mode(Option<String>, Option<Mode>),
    /// All versions up to this one are soft-deleted.
    DeleteSubject(DeletedSubject),
    /// Soft-deleted versions are removed.
    ClearSubject(Option<String>),
    /// Whether a context exists.
    Context(String, bool),
    /// The highest ids.
    Ids(HighestIds),
}

/// A value with its subject, as Confluent's registry writes it.
#[derive(Serialize, Deserialize)]
struct WithSubject<T> {
    #[serde(default)]
    subject: Option<String>,
    #[serde(flatten)]
    value: T,
}

#[derive(Serialize, Deserialize)]
struct ModeValue {
    mode: Mode,
}

impl Record {
    /// Decodes a record; `None` if its kind is unknown, or it is damaged.
    pub(crate) fn read(key: &[u8], value: Option<&[u8]>) -> Option<Record> {
        fn parsed<'a, T: Deserialize<'a>>(value: Option<&'a [u8]>) -> Option<Option<T>> {
            match value {
                None => Some(None),
                Some(value) => serde_json::from_slice(value).ok().map(Some),
            }
        }
        Some(match serde_json::from_slice(key).ok()? {
            Key::Schema { subject, version, .. } => Record::Schema(subject, version, parsed(value)?),
            Key::Config { subject, .. } => {
                let mut config: Option<Config> = parsed(value)?;
                if let Some(config) = &mut config {
                    config.0.remove("subject");
                    config.0.retain(|_, value| !value.is_null());
                }
                Record::Config(subject, config)
            }
            Key::Mode { subject, .. } => {
                Record::Mode(subject, parsed::<ModeValue>(value)?.map(|value| value.mode))
            }
            Key::DeleteSubject { .. } => Record::DeleteSubject(parsed(value)??),
            Key::ClearSubject { subject, .. } if value.is_some() => Record::ClearSubject(subject),
            Key::ClearSubject { .. } => return None,
            Key::Context { context, .. } => Record::Context(context, value.is_some()),
            Key::Noop { .. } => Record::Ids(parsed(value)??),
        })
    }

    /// Encodes the record as key and value.
    pub(crate) fn write(&self) -> (Vec<u8>, Option<Vec<u8>>) {
        fn json(value: &impl Serialize) -> Vec<u8> {
            serde_json::to_vec(value).expect("texts, numbers and maps by text can always be written")
        }
        let magic = 0;
        let (key, value) = match self {
            Record::Schema(subject, version, value) => {
                let (subject, version) = (subject.clone(), *version);
                let key = Key::Schema {
                    subject,
                    version,
                    magic: 1,
                };
                (key, value.as_ref().map(json))
            }
            Record::Config(subject, value) => {
                let value = value.clone().map(|value| {
                    let subject = subject.clone();
                    json(&WithSubject { subject, value })
                });
                (
                    Key::Config {
                        subject: subject.clone(),
                        magic,
                    },
                    value,
                )
            }
            Record::Mode(subject, value) => {
                let value = value.map(|mode| {
                    let (subject, value) = (subject.clone(), ModeValue { mode });
                    json(&WithSubject { subject, value })
                });
                (
                    Key::Mode {
                        subject: subject.clone(),
                        magic,
                    },
                    value,
                )
            }
            Record::DeleteSubject(deleted) => {
                let subject = deleted.subject.clone();
                (Key::DeleteSubject { subject, magic }, Some(json(deleted)))
            }
            Record::ClearSubject(subject) => {
                let value = json(&BTreeMap::from([("subject", subject)]));
                (
                    Key::ClearSubject {
                        subject: subject.clone(),
                        magic,
                    },
                    Some(value),
                )
            }
            Record::Context(context, exists) => {
                let tenant = "default".to_owned();
                let value = BTreeMap::from([("tenant", tenant.as_str()), ("context", context)]);
                let value = exists.then(|| json(&value));
                let context = context.clone();
                (
                    Key::Context {
                        tenant,
                        context,
                        magic,
                    },
                    value,
                )
            }
            Record::Ids(ids) => (Key::Noop { magic }, Some(json(ids))),
        };
        (json(&key), value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_those_of_other_registries_to_the_byte() {
        let key = |record: Record| String::from_utf8(record.write().0).unwrap();
        assert_eq!(
            key(Record::Schema("a".into(), 2, None)),
            r#"{"keytype":"SCHEMA","subject":"a","version":2,"magic":1}"#
        );
        assert_eq!(
            key(Record::Config(None, None)),
            r#"{"keytype":"CONFIG","subject":null,"magic":0}"#
        );
        assert_eq!(
            key(Record::Context(".x".into(), true)),
            r#"{"keytype":"CONTEXT","tenant":"default","context":".x","magic":0}"#
        );
        assert_eq!(
            key(Record::Ids(HighestIds::default())),
            r#"{"keytype":"NOOP","magic":0}"#
        );
    }

    #[test]
    fn what_is_written_is_read_again() {
        let config = Config([("compatibilityLevel".to_owned(), "FULL".into())].into());
        let records = [
            Record::Config(Some("a".into()), Some(config)),
            Record::Mode(None, Some(Mode::ReadOnlyOverride)),
            Record::Mode(Some("a".into()), None),
            Record::DeleteSubject(DeletedSubject {
                subject: "a".into(),
                version: 3,
            }),
            Record::ClearSubject(None),
            Record::Context(".x".into(), false),
            Record::Ids(HighestIds {
                ids: [(".".to_owned(), 7)].into(),
            }),
            Record::Schema("a".into(), 1, None),
        ];
        for record in records {
            let (key, value) = record.write();
            assert_eq!(Record::read(&key, value.as_deref()), Some(record));
        }
        assert_eq!(Record::read(br#"{"keytype":"NOOP","magic":0}"#, None), None);
        assert_eq!(
            Record::read(br#"{"keytype":"ASSOC","magic":0}"#, Some(b"{}")),
            None
        );
        assert_eq!(Record::read(b"x", Some(b"{}")), None);
    }
}
