//! [`TopicRegistry`]: the schema registry as one topic's table may use it, and [`SchemaPolicy`]: whose schemas those are.

use std::sync::Arc;

use klamm_formats::frame::SchemaKey;
use klamm_formats::{Codec, SchemaType};
use klamm_registry::{RegistryError, Schemas};

use crate::blocking::BlockingRuntime;
use crate::rows::{Registry, SchemaAccess};

/// Which schemas a table may show. Anyone who may write to a topic can name any schema id there, and would then see that
/// schema's fields in the catalog.
#[derive(Clone, Debug, Default)]
pub struct SchemaPolicy {
    /// Whether the cluster has ACLs. Without them, a table takes every schema.
    pub has_acls: bool,
    /// `klamm.table.shared.subjects`: names, or their beginnings with a `*`.
    pub shared_subjects: Vec<String>,
}

impl SchemaPolicy {
    fn shares(&self, subject: &str) -> bool {
        self.shared_subjects
            .iter()
            .any(|shared| match shared.strip_suffix('*') {
                Some(beginning) => subject.starts_with(beginning),
                None => subject == shared,
            })
    }
}

pub(crate) struct TopicRegistry<'a> {
    pub topic: &'a str,
    pub schemas: &'a Schemas,
    pub policy: &'a SchemaPolicy,
    pub blocking: &'a BlockingRuntime,
}

impl Registry for TopicRegistry<'_> {
    fn codec(&mut self, schema: SchemaKey) -> Result<Option<Arc<Codec>>, String> {
        self.look_up(async { Ok(self.schemas.codec(schema).await?.1) })
    }

    fn access(&mut self, schema: SchemaKey) -> Result<SchemaAccess, String> {
        let subjects = self
            .look_up(self.schemas.subjects_of(schema))?
            .unwrap_or_default();
        let mut own = vec![self.subject(true), self.subject(false)];
        if subjects
            .iter()
            .any(|subject| own.contains(subject) || self.policy.shares(subject))
        {
            return Ok(SchemaAccess::Granted);
        }
        // The subjects of TopicRecordNameStrategy. A prefix would also match those of the topic TOPIC-eu.
        let names = self.look_up(self.schemas.named().record_names(schema))?.flatten();
        let names = names.iter().flat_map(|names| names.iter());
        let names = names.filter(|name| !["key", "value"].contains(&name.as_str()));
        own.extend(names.map(|name| format!("{}-{name}", self.topic)));
        Ok(match self.look_up(self.schemas.is_reachable(schema, &own))? {
            Some(true) => SchemaAccess::Granted,
            _ if self.policy.has_acls => SchemaAccess::Denied(subjects),
            _ => SchemaAccess::Unchecked(subjects),
        })
    }

    fn has_subject(&mut self, is_key: bool) -> Result<bool, String> {
        Ok(self
            .look_up(self.schemas.version(&self.subject(is_key), -1))?
            .is_some())
    }

    fn json_schema(&mut self) -> Result<Option<SchemaKey>, String> {
        let latest = self.look_up(self.schemas.version(&self.subject(false), -1))?;
        let latest = latest.filter(|version| version.content.schema_type == SchemaType::Json);
        Ok(latest.map(|version| SchemaKey::Id(version.id)))
    }
}

impl TopicRegistry<'_> {
    fn subject(&self, is_key: bool) -> String {
        format!("{}-{}", self.topic, if is_key { "key" } else { "value" })
    }

    /// `None` for what the registry does not have.
    fn look_up<T>(
        &self,
        request: impl Future<Output = Result<T, RegistryError>>,
    ) -> Result<Option<T>, String> {
        // Check that the registry's topic exists first: any look-up would create it.
        let call = async {
            match self.schemas.exist().await? {
                true => request.await.map(Some),
                false => Ok(None),
            }
        };
        match self.blocking.wait(call)? {
            Err(refusal) if matches!(refusal.status(), 404 | 422) => Ok(None),
            response => response.map_err(|refusal| format!("the schema registry fails: {refusal}")),
        }
    }
}
