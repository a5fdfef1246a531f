//! Reads all of another registry. It needs only the routes for subjects and versions, which every compatible registry has.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde_json::{Map, Value};
use tokio::task::JoinSet;

use super::http::{RegistryConnection, RegistryEndpoint, RequestError};
use crate::config::LEVEL;
use crate::model::Version;
use crate::subject::{self, DEFAULT_CONTEXT, GLOBAL_CONTEXT};

const CONNECTIONS: usize = 8;

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

/// What a registry had when it was read.
#[derive(Clone, Debug, Default)]
pub(crate) struct RegistrySnapshot {
    /// By subject and number, with the soft-deleted ones.
    pub versions: BTreeMap<String, BTreeMap<i32, SourceVersion>>,
    /// Of the registry (`None`), its contexts and its subjects.
    pub settings: BTreeMap<Option<String>, ScopeSettings>,
    /// A line for each thing that could not be read.
    pub unread: Vec<String>,
}

#[derive(Clone, Debug)]
pub(crate) struct SourceVersion {
    pub version: Version,
    /// Records may name such a schema by the hash of its text, which then must not change.
    pub has_guid: bool,
}

/// The settings of exactly one scope, without inherited ones.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ScopeSettings {
    pub config: Option<Map<String, Value>>,
    pub mode: Option<String>,
}

#[derive(Deserialize)]
struct ModeResponse {
    mode: String,
}

pub(crate) async fn read(
    endpoint: &RegistryEndpoint,
    earlier: &Arc<RegistrySnapshot>,
) -> Result<RegistrySnapshot, String> {
    let mut connection = endpoint.connection();
    let in_words = |error| match error {
        RequestError::Denied(what) => {
            format!("{what}. Check basic.auth.user.info, and the rights of that user")
        }
        RequestError::Unusable(what) | RequestError::Failed(what) => what,
    };
    let mut subjects = list_subjects(&mut connection, "")
        .await
        .map_err(in_words)?
        .ok_or_else(|| {
            format!(
                "{}/subjects is not found. With Apicurio, the URL ends in /apis/ccompat/v7, or v6",
                endpoint.url()
            )
        })?;
    let mut snapshot = RegistrySnapshot::default();
    let mut scopes = vec![None];
    let contexts =
        snapshot.note_if_unreadable("the contexts", connection.get::<Vec<String>>("/contexts").await)?;
    if let Some(contexts) = contexts.flatten() {
        // Apicurio lists the default context as `:.:`.
        let named = contexts
            .iter()
            .filter_map(|context| subject::context(context).ok());
        for context in named.filter(|context| context != DEFAULT_CONTEXT) {
            let scope = subject::join(&context, "");
            let listed = list_subjects(&mut connection, &format!("&subjectPrefix={}", escaped(&scope))).await;
            subjects.extend(
                snapshot
                    .note_if_unreadable(&format!("context {context}"), listed)?
                    .flatten()
                    .unwrap_or_default(),
            );
            scopes.push(Some(scope));
        }
        scopes.push(Some(subject::join(GLOBAL_CONTEXT, "")));
    }
    for scope in scopes {
        let settings = read_settings(&mut connection, scope.as_deref()).await;
        if scope == Some(subject::join(GLOBAL_CONTEXT, "")) && settings.is_err() {
            // Older registries refuse that name.
            continue;
        }
        let what = format!("the settings of {}", scope.as_deref().unwrap_or("the registry"));
        let settings = snapshot.note_if_unreadable(&what, settings)?;
        snapshot
            .settings
            .extend(settings.map(|settings| (scope, settings)));
    }
    let subjects = Vec::from_iter(subjects);
    let mut readers = JoinSet::new();
    for some in subjects.chunks(subjects.len().div_ceil(CONNECTIONS).max(1)) {
        readers.spawn(read_subjects(
            endpoint.connection(),
            some.to_vec(),
            Arc::clone(earlier),
        ));
    }
    for part in readers.join_all().await {
        let part = part?;
        snapshot.versions.extend(part.versions);
        snapshot.settings.extend(part.settings);
        snapshot.unread.extend(part.unread);
    }
    snapshot.unread.sort();
    snapshot
        .drop_inherited_settings(&mut connection, endpoint.url())
        .await;
    Ok(snapshot)
}

impl RegistrySnapshot {
    /// A missing right or an unusable version leaves out one thing, which is noted. Any other failure ends the reading.
    fn note_if_unreadable<T>(
        &mut self,
        what: &str,
        result: Result<T, RequestError>,
    ) -> Result<Option<T>, String> {
        match result {
            Ok(found) => Ok(Some(found)),
            Err(RequestError::Denied(why) | RequestError::Unusable(why)) => {
                self.unread.push(format!("{what} cannot be read: {why}"));
                Ok(None)
            }
            Err(RequestError::Failed(why)) => Err(why),
        }
    }

    /// Some registries respond with a default, and not with 404, for a subject without settings of its own.
    async fn drop_inherited_settings(&mut self, connection: &mut RegistryConnection, url: &str) {
        let mut defaults = read_settings(connection, Some("klamm-mirror-probe"))
            .await
            .unwrap_or_default();
        // Apicurio responds with NONE for a subject that follows its global rule, and with 404 for the probe.
        if url.contains("/ccompat") {
            defaults.config = Some(Map::from_iter([(LEVEL.to_owned(), "NONE".into())]));
        }
        for (_, own) in self.settings.iter_mut().filter(|(scope, _)| scope.is_some()) {
            own.config
                .take_if(|config| defaults.config.as_ref() == Some(&*config));
            own.mode.take_if(|mode| defaults.mode.as_ref() == Some(&*mode));
        }
    }
}

fn escaped(name: &str) -> String {
    utf8_percent_encode(name, ESCAPED).to_string()
}

/// A registry may end its list after some thousand names, or ignore `offset`.
async fn list_subjects(
    connection: &mut RegistryConnection,
    more_parameters: &str,
) -> Result<Option<BTreeSet<String>>, RequestError> {
    let mut subjects = BTreeSet::new();
    loop {
        let known = subjects.len();
        let offset = if known == 0 {
            String::new()
        } else {
            format!("&offset={known}")
        };
        let path = format!("/subjects?deleted=true{more_parameters}{offset}");
        let Some(page) = connection.get::<Vec<String>>(&path).await? else {
            return Ok((known > 0).then_some(subjects));
        };
        subjects.extend(page);
        if subjects.len() == known {
            return Ok(Some(subjects));
        }
    }
}

async fn read_subjects(
    mut connection: RegistryConnection,
    subjects: Vec<String>,
    earlier: Arc<RegistrySnapshot>,
) -> Result<RegistrySnapshot, String> {
    let mut part = RegistrySnapshot::default();
    for listed in subjects {
        let name = subject::normalise(&listed);
        let settings = read_settings(&mut connection, Some(&listed)).await;
        let settings = part.note_if_unreadable(&format!("the settings of subject {name}"), settings)?;
        part.settings
            .extend(settings.map(|settings| (Some(name.clone()), settings)));
        let versions = read_versions(&mut connection, &listed, earlier.versions.get(&name)).await;
        let versions = part.note_if_unreadable(&format!("subject {name}"), versions)?;
        part.versions.extend(versions.map(|versions| (name, versions)));
    }
    Ok(part)
}

async fn read_settings(
    connection: &mut RegistryConnection,
    scope: Option<&str>,
) -> Result<ScopeSettings, RequestError> {
    let suffix = scope
        .map(|scope| format!("/{}", escaped(scope)))
        .unwrap_or_default();
    let mode = connection.get::<ModeResponse>(&format!("/mode{suffix}")).await?;
    Ok(ScopeSettings {
        config: connection.get(&format!("/config{suffix}")).await?,
        mode: mode.map(|response| response.mode),
    })
}

async fn read_versions(
    connection: &mut RegistryConnection,
    subject: &str,
    mut earlier: Option<&BTreeMap<i32, SourceVersion>>,
) -> Result<BTreeMap<i32, SourceVersion>, RequestError> {
    let path = format!("/subjects/{}/versions", escaped(subject));
    // In this order, a version that is registered in between does not look deleted.
    let all = connection
        .get::<BTreeSet<i32>>(&format!("{path}?deleted=true"))
        .await?;
    let present = connection.get::<BTreeSet<i32>>(&path).await?.unwrap_or_default();
    let mut versions = BTreeMap::new();
    // A version changes only if its subject is deleted permanently and begins again. The newest known one shows that.
    let mut is_unchanged = false;
    for &number in (&all.unwrap_or_default() | &present).iter().rev() {
        let known = earlier.and_then(|earlier| earlier.get(&number));
        let mut found = match known {
            Some(known) if is_unchanged => known.clone(),
            _ => read_version(connection, &format!("{path}/{number}?deleted=true")).await?,
        };
        if let Some(known) = known {
            is_unchanged = known.version.id == found.version.id;
            earlier = earlier.filter(|_| is_unchanged);
        }
        found.version.subject = subject::normalise(subject).into();
        found.version.version = number;
        found.version.deleted = !present.contains(&number);
        versions.insert(number, found);
    }
    Ok(versions)
}

async fn read_version(
    connection: &mut RegistryConnection,
    path: &str,
) -> Result<SourceVersion, RequestError> {
    let described = connection.get::<Map<String, Value>>(path).await?;
    let mut described =
        described.ok_or_else(|| RequestError::Unusable(format!("{path} is listed, but not found")))?;
    described.retain(|_, value| !value.is_null());
    let has_guid = described.contains_key("guid");
    let version = serde_json::from_value(Value::Object(described));
    let version = version.map_err(|error| RequestError::Unusable(format!("{path}: {error}")))?;
    Ok(SourceVersion { version, has_guid })
}
