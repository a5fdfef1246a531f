//! [`Schemas`]: the registry without HTTP, for tools. It reads and writes the topic like any node of a registry.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::http::StatusCode;
use klamm_client::Options;
use klamm_formats::frame::SchemaKey;
use klamm_formats::json::Json;
use klamm_formats::protobuf::MessageCodec;
use klamm_formats::{Codec, avro, rules};
use klamm_http::{Account, PlatformService};

use crate::error::RegistryError;
use crate::model::{SchemaContent, SchemaType, Version};
use crate::records::{CodecCache, DecodedValue, SchemaEncoder};
use crate::registry::{self, SchemaCandidate};
use crate::rest;
use crate::rest::rights::{self, Operation, Requester};
use crate::schema::ParsedSchema;
use crate::state::{DeletedFilter, State};
use crate::store::Store;
use crate::subject::{ANY_CONTEXT, DEFAULT_CONTEXT, context_of, resolve_reference};
use crate::validator::{self, SchemaValidator};

/// A summary of a subject.
#[derive(Clone, Debug)]
pub struct Subject {
    /// Its versions.
    pub versions: Vec<i32>,
    /// The latest version.
    pub latest: Arc<Version>,
    /// The required compatibility of new versions.
    pub compatibility: String,
}

/// A schema that values can be decoded with.
#[derive(Clone, Debug)]
pub enum Decoder {
    /// In Avro.
    Avro(avro::Schema),
    /// In JSON Schema: the values are JSON.
    Json(Json),
    /// In Protobuf.
    Protobuf(MessageCodec),
}

impl Decoder {
    /// The language of the schema.
    pub fn schema_type(&self) -> SchemaType {
        match self {
            Decoder::Avro(_) => SchemaType::Avro,
            Decoder::Json(_) => SchemaType::Json,
            Decoder::Protobuf(_) => SchemaType::Protobuf,
        }
    }

    /// One value, without its schema's id, as JSON. [`Schemas::read`] is faster for many.
    ///
    /// # Errors
    /// If it does not fit the schema.
    pub fn json(&self, body: &[u8]) -> Result<String, String> {
        match self {
            Decoder::Avro(schema) => Ok(Codec::of_avro(schema.clone()).to_json(&body.to_vec().into())?),
            Decoder::Json(_) => Ok(klamm_formats::json::text_of(body)?.to_owned()),
            Decoder::Protobuf(messages) => messages.json(body),
        }
    }
}

/// The schemas of a cluster.
#[derive(Clone)]
pub struct Schemas(Store, Option<Requester>, Arc<CodecCache>);

impl Schemas {
    /// The schemas in this cluster's topic.
    pub fn of(cluster: Options) -> Schemas {
        Schemas(Store::new(cluster), None, Arc::default())
    }

    /// Forgets all schemas, and reads them again when they are needed. A failover may have truncated their topic.
    pub fn reload(&self) {
        self.0.reset();
    }

    /// A handle to the same schemas that checks the ACLs of this Kafka user. For a [remote](Account::remote) one, only the
    /// methods that the REST proxy uses fetch the rights, and the others deny.
    #[must_use]
    pub fn for_account(&self, account: Account) -> Schemas {
        Schemas(self.0.clone(), Some(Requester(account)), Arc::clone(&self.2))
    }

    /// Whether these are the schemas [of a user](Schemas::for_account), whose rights each method checks.
    pub fn checks_rights(&self) -> bool {
        self.1.is_some()
    }

    /// Whether the latest failure to read the schemas' topic was for a lack of rights. The REST interface may still
    /// show this user some schemas.
    pub fn was_denied(&self) -> bool {
        self.0.was_denied()
    }

    /// Whether the topic of the schemas exists. Every method that reads them creates it.
    ///
    /// # Errors
    /// If no broker responds.
    pub async fn exist(&self) -> Result<bool, RegistryError> {
        self.0.has_topic().await
    }

    /// Checks a right of the user. Each method that names a subject begins with this.
    ///
    /// # Errors
    /// [`RegistryError::Denied`].
    pub fn require(&self, operation: Operation, subject: &str) -> Result<(), RegistryError> {
        let mut requester = self.1.iter();
        requester.try_for_each(|requester| requester.require(operation, Some(subject)))
    }

    async fn require_schema(&self, id: i32) -> Result<(), RegistryError> {
        let Some(requester) = &self.1 else { return Ok(()) };
        let id = id.to_string();
        let check = |state: &State| requester.require_schema(&id, &rights::subjects(state, &id, None));
        self.0.query(check).await
    }

    fn require_references(&self, candidate: &SchemaCandidate) -> Result<(), RegistryError> {
        let mut requester = self.1.iter();
        requester.try_for_each(|requester| requester.require_references(candidate))
    }

    async fn audited<T>(
        &self,
        what: String,
        change: impl Future<Output = Result<T, RegistryError>>,
    ) -> Result<T, RegistryError> {
        let pending = Requester::begin_change(self.1.as_ref(), what);
        let result = change.await;
        let status = result.as_ref().map_or_else(RegistryError::status, |_| 200);
        pending.finish(StatusCode::from_u16(status).unwrap_or_default());
        result
    }

    /// The registry's REST interface on the same state. It checks the permissions of each request's user; after
    /// [`Schemas::for_account`], those of that user.
    pub fn part(&self) -> PlatformService {
        let mut router = rest::router(self.0.clone());
        if let Some(Requester(account)) = &self.1 {
            // This layer must wrap the router's own layers, which read the account.
            router = axum::Router::new()
                .fallback_service(router)
                .layer(axum::Extension(account.clone()));
        }
        PlatformService {
            limits: klamm_http::Limits::for_parsed_bodies(),
            ..PlatformService::new("schema registry", router, rest::refuse)
        }
    }

    /// The interface with which a broker checks the schemas of records.
    pub fn named(&self) -> SchemaValidator {
        SchemaValidator::new(self.0.clone())
    }

    /// All subjects that are not deleted.
    ///
    /// # Errors
    /// If the topic cannot be read.
    pub async fn subjects(&self) -> Result<Vec<Subject>, RegistryError> {
        if let Some(requester) = &self.1 {
            let all = |state: &State| Vec::from_iter(state.with_prefix(ANY_CONTEXT).into_iter().cloned());
            requester.fetch_rights_of_stored(&self.0, &all).await?;
        }
        let subjects = self.0.query(|state| {
            let subjects = state.with_prefix(ANY_CONTEXT).into_iter();
            let is_shown = |subject: &str| {
                self.1
                    .iter()
                    .all(|requester| requester.may(Operation::Read, Some(subject)))
            };
            let subjects = subjects
                .filter(|subject| is_shown(subject))
                .filter_map(|subject| {
                    let versions = state.versions(subject, DeletedFilter::Present);
                    Some(Subject {
                        versions: versions.map(|version| version.version).collect(),
                        latest: Arc::clone(state.version(subject, -1, DeletedFilter::Present)?),
                        compatibility: state.config_for(Some(subject)).level_name().to_owned(),
                    })
                });
            Ok(subjects.collect())
        });
        subjects.await
    }

    /// A version of a subject, -1 for the latest.
    ///
    /// # Errors
    /// If it does not exist.
    pub async fn version(&self, subject: &str, number: i32) -> Result<Arc<Version>, RegistryError> {
        if let Some(requester) = &self.1 {
            requester.fetch_rights(&[subject]).await?;
        }
        self.require(Operation::Read, subject)?;
        let version = self.0.query(|state| {
            let version = state.version(subject, number, DeletedFilter::Present);
            version.cloned().ok_or_else(|| {
                if state.has(subject, DeletedFilter::Present) {
                    RegistryError::VersionNotFound(number)
                } else {
                    RegistryError::SubjectNotFound(subject.to_owned())
                }
            })
        });
        version.await
    }

    /// A schema by its id, which is at the beginning of each record.
    ///
    /// # Errors
    /// If it does not exist.
    pub async fn by_id(&self, id: i32) -> Result<SchemaContent, RegistryError> {
        self.require_schema(id).await?;
        let content = self.0.query(|state| {
            let content = state.content(DEFAULT_CONTEXT, id).cloned();
            content.ok_or_else(|| RegistryError::IdNotFound(id.to_string()))
        });
        content.await
    }

    /// Like [`Schemas::decoder`], for a subject's latest version.
    ///
    /// # Errors
    /// If it does not exist.
    pub async fn latest(&self, subject: &str) -> Result<Decoder, RegistryError> {
        self.require(Operation::Read, subject)?;
        let subject = subject.to_owned();
        let find = move |state: &State| {
            let version = state.version(&subject, -1, DeletedFilter::Present);
            let version = version.ok_or_else(|| RegistryError::SubjectNotFound(subject.clone()))?;
            decoder(state, &subject, &version.content)
        };
        self.0.query_blocking(find).await
    }

    /// The id of the schema that a record names, and the codec for its values.
    ///
    /// # Errors
    /// If it does not exist.
    pub async fn codec(&self, key: SchemaKey) -> Result<(i32, Arc<Codec>), RegistryError> {
        self.2.get(&self.0, self.1.as_ref(), key).await
    }

    /// The subjects that have a schema and that the user may read, also soft-deleted ones.
    ///
    /// # Errors
    /// If the schema does not exist.
    pub async fn subjects_of(&self, key: SchemaKey) -> Result<Vec<String>, RegistryError> {
        let find = |state: &State| {
            let (id, _) = validator::find(key, state).ok_or(RegistryError::SchemaNotFound)?;
            let subjects = state
                .versions_of(DEFAULT_CONTEXT, id)
                .map(|version| &*version.subject);
            let readable = subjects.filter(|subject| {
                (self.1.iter()).all(|requester| requester.may(Operation::Read, Some(*subject)))
            });
            Ok(readable.map(str::to_owned).collect())
        };
        self.0.query(find).await
    }

    /// Whether a schema is under one of these subjects, or under a subject that their schemas refer to at any depth.
    ///
    /// # Errors
    /// If the topic cannot be read.
    pub async fn is_reachable(&self, key: SchemaKey, subjects: &[String]) -> Result<bool, RegistryError> {
        (subjects.iter()).try_for_each(|subject| self.require(Operation::Read, subject))?;
        // An error makes the store read to the end of its topic, where another node may have just added the version.
        let search = |state: &State| {
            let (id, _) = validator::find(key, state).ok_or(RegistryError::SchemaNotFound)?;
            let mut seen = BTreeSet::new();
            let mut waiting = Vec::from_iter(subjects.iter().map(|subject| (subject.clone(), None)));
            while let Some((subject, number)) = waiting.pop() {
                if (state.versions_of(DEFAULT_CONTEXT, id)).any(|version| *version.subject == *subject) {
                    return Ok(());
                }
                // Other versions of a referenced subject may refer to schemas that this one does not show.
                let versions = state.versions(&subject, DeletedFilter::WithDeleted);
                let versions =
                    versions.filter(|version| number.is_none_or(|number| version.version == number));
                for reference in versions.flat_map(|version| &version.content.references) {
                    let target = resolve_reference(&subject, &reference.subject);
                    if seen.insert((target.clone(), reference.version)) {
                        waiting.push((target, Some(reference.version).filter(|number| *number > 0)));
                    }
                }
            }
            Err(RegistryError::SchemaNotFound)
        };
        match self.0.query(search).await {
            Err(RegistryError::SchemaNotFound) => Ok(false),
            result => result.map(|()| true),
        }
    }

    /// A key or value as JSON; `None` if it names no schema. `header` is the value of the record's `__key_schema_id` or
    /// `__value_schema_id`.
    ///
    /// # Errors
    /// If the schema does not exist, or the bytes do not fit it.
    pub async fn read(&self, bytes: &[u8], header: Option<&[u8]>) -> Result<Option<DecodedValue>, String> {
        self.2.read(&self.0, self.1.as_ref(), bytes, header).await
    }

    /// Checks that Klamm may write a subject's records with the schema of this id. Without an id, it checks the rules that
    /// a new version would inherit. It requires no right: the caller checks the right to the schema.
    ///
    /// # Errors
    /// [`RegistryError::NotPermitted`] with the refusal of [`rules::check_writable`], or if there is no such id.
    pub async fn check_writable(&self, subject: &str, id: Option<i32>) -> Result<(), RegistryError> {
        let check = |state: &State| {
            let content = match id {
                Some(id) => {
                    let content = state.content(context_of(subject), id);
                    Some(content.ok_or_else(|| RegistryError::IdNotFound(id.to_string()))?)
                }
                None => state
                    .version(subject, -1, DeletedFilter::Present)
                    .map(|latest| &latest.content),
            };
            let own = content.and_then(|content| content.rule_set.as_deref());
            let configured = state.config_for(Some(subject)).rules();
            rules::check_writable(subject, own, configured).map_err(RegistryError::NotPermitted)
        };
        self.0.query(check).await
    }

    /// An encoder for a version of a subject, -1 for the latest.
    ///
    /// # Errors
    /// If it does not exist, or [has a rule for writing](Schemas::check_writable).
    pub async fn writer(&self, subject: &str, version: i32) -> Result<SchemaEncoder, RegistryError> {
        let version = self.version(subject, version).await?;
        let id = version.id;
        self.check_writable(&version.subject, Some(id)).await?;
        // The subject may be in a context, which has ids of its own.
        let parse = move |state: &State| {
            let content = &version.content;
            let codec = registry::with_references(state, &version.subject, content, |references| {
                Codec::parse(
                    content.schema_type,
                    &content.schema,
                    references,
                    Default::default(),
                )
            });
            codec.map(Arc::new).map_err(RegistryError::InvalidSchema)
        };
        let codec = self.0.query_blocking(parse).await?;
        Ok(SchemaEncoder { id, codec })
    }

    /// Registers a schema, or finds the existing version.
    ///
    /// # Errors
    /// Why it cannot be registered.
    pub async fn register(
        &self,
        subject: &str,
        candidate: SchemaCandidate,
    ) -> Result<Arc<Version>, RegistryError> {
        if let Some(requester) = &self.1 {
            requester.fetch_rights(&[subject]).await?;
            requester.fetch_rights_of_references(&candidate).await?;
        }
        self.require(Operation::Write, subject)?;
        self.require_references(&candidate)?;
        let what = format!("POST /subjects/{subject}/versions");
        let subject = subject.to_owned();
        let register = move |state: &_| registry::register(state, &subject, candidate.clone(), false, false);
        self.audited(what, self.0.change(register)).await
    }

    /// The incompatibilities that would prevent registering a schema now.
    ///
    /// # Errors
    /// If the schema is invalid.
    pub async fn check(
        &self,
        subject: &str,
        candidate: SchemaCandidate,
    ) -> Result<Vec<String>, RegistryError> {
        self.require(Operation::Read, subject)?;
        self.require_references(&candidate)?;
        let subject = subject.to_owned();
        let check = move |state: &State| {
            let versions: Vec<_> = state
                .versions(&subject, DeletedFilter::Present)
                .cloned()
                .collect();
            registry::check(state, &subject, &candidate, false, &versions)
        };
        self.0.query_blocking(check).await
    }

    /// Deletes a subject, permanently if it was deleted before; returns its versions.
    ///
    /// # Errors
    /// Why it cannot be deleted.
    pub async fn delete(&self, subject: &str, permanent: bool) -> Result<Vec<i32>, RegistryError> {
        self.require(Operation::Delete, subject)?;
        let what = format!("DELETE /subjects/{subject}");
        let subject = subject.to_owned();
        let delete = move |state: &_| registry::delete_subject(state, &subject, permanent);
        self.audited(what, self.0.change(delete)).await
    }

    /// The compatibility level of a subject; for `None`, the default.
    ///
    /// # Errors
    /// If the topic cannot be read.
    pub async fn level(&self, subject: Option<&str>) -> Result<String, RegistryError> {
        subject
            .iter()
            .try_for_each(|subject| self.require(Operation::Read, subject))?;
        let scope = subject
            .map(crate::subject::normalise)
            .filter(|scope| !scope.is_empty());
        self.0
            .query(|state| Ok(state.config_for(scope.as_deref()).level_name().to_owned()))
            .await
    }

    /// Sets the compatibility level, or removes it. The other members of the configuration stay.
    ///
    /// # Errors
    /// If there is no such level, or the subject is read-only.
    pub async fn change_level(
        &self,
        subject: Option<&str>,
        level: Option<&str>,
    ) -> Result<(), RegistryError> {
        self.1
            .iter()
            .try_for_each(|requester| requester.require(Operation::Write, subject))?;
        let scope = subject
            .map(crate::subject::normalise)
            .filter(|scope| !scope.is_empty());
        let level = level.map_or(Json::Null, |level| Json::String(level.to_owned()));
        let change = Json::Object(vec![("compatibility".to_owned(), level)]);
        let change = move |state: &State| {
            let (config, records) = registry::change_config(state, scope.as_deref(), &change)?;
            match state.config(scope.as_deref()) {
                // A configuration without members is removed, as by `DELETE /config`.
                Some(_) if config.0.is_empty() => registry::delete_config(state, scope.as_deref()),
                None if config.0.is_empty() => Ok((config, Vec::new())),
                _ => Ok((config, records)),
            }
        };
        self.0.change(change).await.map(drop)
    }
}

fn decoder(state: &State, subject: &str, content: &SchemaContent) -> Result<Decoder, RegistryError> {
    let parsed = registry::parse_stored(state, subject, content).map_err(RegistryError::InvalidSchema)?;
    Ok(match parsed {
        ParsedSchema::Avro(schema) => Decoder::Avro(schema),
        ParsedSchema::Json(_) => {
            let schema = Json::parse(&content.schema);
            Decoder::Json(schema.map_err(|error| RegistryError::InvalidSchema(error.to_string()))?)
        }
        ParsedSchema::Protobuf(schema) => {
            Decoder::Protobuf(schema.messages().map_err(RegistryError::InvalidSchema)?)
        }
    })
}
