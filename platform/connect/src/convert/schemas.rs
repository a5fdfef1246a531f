//! [`Schemas`]: the schemas of a converter, in a language of the schema registry and in Connect's form. Each is read or
//! registered once.
//!
//! ```text
//! record   u8 0, i32 id of the schema in big-endian, the value in the language's encoding
//! ```

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::{BufMut, Bytes};

use super::registry::Registry;
use crate::ConnectError;
use crate::data::Schema;
use crate::http::escaped;
use crate::settings::Settings;

/// How many schemas are cached, for reading and for writing.
const KNOWN_MAX: usize = 1000;

/// How many files a schema may import, directly or not.
const IMPORTS_MAX: usize = 1000;

/// The texts of imported schemas, by name.
pub type Imports = BTreeMap<String, String>;

/// A language for schemas.
pub trait Language: Debug {
    /// A schema in this language.
    type Parsed: Debug + Send + Sync;

    /// The registry's name for it.
    const NAME: &'static str;

    /// Whether it needs the schemas that one refers to as separate texts.
    const IMPORTS: bool = false;

    /// Parses a schema, and converts it to Connect's form.
    ///
    /// # Errors
    /// The part that is invalid, or has no form in Connect.
    fn read(&self, text: &str, imports: &Imports) -> Result<(Self::Parsed, Schema), String>;

    /// Converts a schema from Connect's form; returns its text too.
    ///
    /// # Errors
    /// The part that has no form in this language.
    fn write(&self, schema: &Schema) -> Result<(Self::Parsed, String), String>;
}

/// A schema in both forms, and its id in the registry.
#[derive(Debug)]
pub struct Pair<P> {
    pub id: i32,
    pub parsed: P,
    pub connect: Arc<Schema>,
}

/// Cached schemas.
#[derive(Debug)]
struct Known<P> {
    read: BTreeMap<i32, Arc<Pair<P>>>,
    /// By subject.
    written: Vec<(String, Arc<Pair<P>>)>,
}

/// The schemas of keys or values.
#[derive(Debug)]
pub struct Schemas<L: Language> {
    language: L,
    suffix: &'static str,
    registers: bool,
    registry: tokio::sync::Mutex<Registry>,
    known: Mutex<Known<L::Parsed>>,
}

impl<L: Language> Schemas<L> {
    /// The schemas in the registry that the settings name.
    ///
    /// # Errors
    /// [`ConnectError::Config`] for an invalid address.
    pub fn new(language: L, settings: &Settings, is_key: bool) -> Result<Schemas<L>, ConnectError> {
        Ok(Schemas {
            language,
            suffix: if is_key { "key" } else { "value" },
            registers: settings.flag("auto.register.schemas"),
            registry: tokio::sync::Mutex::new(Registry::of(settings)?),
            known: Mutex::new(Known {
                read: BTreeMap::new(),
                written: Vec::new(),
            }),
        })
    }

    fn known(&self) -> MutexGuard<'_, Known<L::Parsed>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The schema that encoded bytes name, and the value after its id.
    ///
    /// # Errors
    /// [`ConnectError::Record`] if there is no such schema; errors of the registry.
    pub async fn of(&self, bytes: &Bytes) -> Result<(Arc<Pair<L::Parsed>>, Bytes), ConnectError> {
        let Some((&[0, a, b, c, d], _)) = bytes.split_first_chunk() else {
            return Err(ConnectError::Record(
                "the bytes do not begin with 0 and the id of a schema".to_owned(),
            ));
        };
        let (id, value) = (i32::from_be_bytes([a, b, c, d]), bytes.slice(5..));
        if let Some(pair) = self.known().read.get(&id) {
            return Ok((Arc::clone(pair), value));
        }
        // With all referenced schemas included, where the language has a form for that.
        let path = format!("/schemas/ids/{id}?format=resolved");
        let answer = self.registry.lock().await.ask(&path, None).await?;
        let unreadable = |problem: String| ConnectError::Record(format!("schema {id}: {problem}"));
        let language = answer["schemaType"].as_str().unwrap_or("AVRO");
        if language != L::NAME {
            return Err(unreadable(format!("it is in {language}, and not in {}", L::NAME)));
        }
        let text = answer["schema"].as_str().unwrap_or_default();
        let imports = self.imports(&answer).await?;
        let (parsed, connect) = self.language.read(text, &imports).map_err(unreadable)?;
        let pair = Arc::new(Pair {
            id,
            parsed,
            connect: Arc::new(connect),
        });
        let mut known = self.known();
        if known.read.len() >= KNOWN_MAX {
            known.read.clear();
        }
        known.read.insert(id, Arc::clone(&pair));
        Ok((pair, value))
    }

    async fn imports(&self, schema: &serde_json::Value) -> Result<Imports, ConnectError> {
        let references =
            |schema: &serde_json::Value| schema["references"].as_array().cloned().unwrap_or_default();
        let text = |value: &serde_json::Value| value.as_str().unwrap_or_default().to_owned();
        let mut waiting = if L::IMPORTS {
            references(schema)
        } else {
            Vec::new()
        };
        let mut imports = Imports::new();
        while let Some(reference) = waiting.pop() {
            let name = text(&reference["name"]);
            if imports.contains_key(&name) {
                continue;
            }
            if imports.len() == IMPORTS_MAX {
                return Err(ConnectError::Record(format!(
                    "the schema imports more than {IMPORTS_MAX} files"
                )));
            }
            let (subject, version) = (escaped(&text(&reference["subject"])), &reference["version"]);
            let path = format!("/subjects/{subject}/versions/{version}?deleted=true");
            let answer = self.registry.lock().await.ask(&path, None).await?;
            waiting.extend(references(&answer));
            imports.insert(name, text(&answer["schema"]));
        }
        Ok(imports)
    }

    /// The schema for writing to a topic. Registers it first, or looks it up if the converter may not register any.
    ///
    /// # Errors
    /// [`ConnectError::Record`] if it has no form in this language, or the registry refuses it; errors of the registry.
    pub async fn for_topic(
        &self,
        topic: &str,
        schema: &Arc<Schema>,
    ) -> Result<Arc<Pair<L::Parsed>>, ConnectError> {
        let subject = format!("{topic}-{}", self.suffix);
        let is_it = |(of, pair): &&(String, Arc<Pair<L::Parsed>>)| {
            *of == subject && (Arc::ptr_eq(&pair.connect, schema) || pair.connect == *schema)
        };
        if let Some((_, pair)) = self.known().written.iter().find(is_it) {
            return Ok(Arc::clone(pair));
        }
        let (parsed, text) = self.language.write(schema).map_err(ConnectError::Record)?;
        let body = serde_json::json!({ "schema": text, "schemaType": L::NAME }).to_string();
        let versions = if self.registers { "/versions" } else { "" };
        let path = format!("/subjects/{}{versions}", escaped(&subject));
        let answer = self.registry.lock().await.ask(&path, Some(body.into())).await?;
        let id = answer["id"].as_i64().and_then(|id| i32::try_from(id).ok());
        let pair = Arc::new(Pair {
            id: id.ok_or_else(|| ConnectError::Refused("the schema registry gives no id".to_owned()))?,
            parsed,
            connect: Arc::clone(schema),
        });
        let mut known = self.known();
        if known.written.len() >= KNOWN_MAX {
            known.written.clear();
        }
        known.written.push((subject, Arc::clone(&pair)));
        Ok(pair)
    }
}

/// Puts the schema's id before a value.
pub fn framed(id: i32, value: &[u8]) -> Bytes {
    let mut bytes = Vec::with_capacity(5 + value.len());
    bytes.push(0);
    bytes.put_i32(id);
    bytes.extend(value);
    bytes.into()
}
