//! Tells the broker which schemas the registry in the same process has (`confluent.value.schema.validation`).

use klamm_broker::config::SubjectNames;
use klamm_broker::server::{SchemaCheck, SchemaName, SchemaRegistry, SchemaUse};
use klamm_registry::{RegistryError, SchemaKey, SchemaValidator};

/// The schemas that the registry knows.
pub(crate) struct RegisteredSchemas(pub SchemaValidator);

impl SchemaRegistry for RegisteredSchemas {
    fn validate(&self, uses: Vec<SchemaUse>) -> SchemaCheck<'_> {
        Box::pin(async move {
            let mut verdicts = Vec::with_capacity(uses.len());
            for used in uses {
                let verdict = self.refusal(&used).await;
                verdicts.push(verdict.map_err(|error| format!("the schema registry fails: {error}"))?);
            }
            Ok(verdicts)
        })
    }
}

impl RegisteredSchemas {
    /// Why records with a schema are refused; `None` if they are not.
    async fn refusal(&self, used: &SchemaUse) -> Result<Option<String>, RegistryError> {
        let schema = match used.schema {
            SchemaName::Id(id) => SchemaKey::Id(id),
            SchemaName::Guid(guid) => SchemaKey::Guid(guid),
        };
        let part = if used.is_key { "key" } else { "value" };
        let subjects = if used.names == SubjectNames::Topic {
            vec![format!("{}-{part}", used.topic)]
        } else {
            let names = self.0.record_names(schema).await?;
            let subject = |name: &String| match used.names {
                SubjectNames::TopicAndRecord => format!("{}-{name}", used.topic),
                _ => name.clone(),
            };
            names.iter().flat_map(|names| names.iter()).map(subject).collect()
        };
        if self.0.is_under(schema, &subjects).await? {
            return Ok(None);
        }
        let schema = match used.schema {
            SchemaName::Id(id) => format!("schema {id}"),
            SchemaName::Guid(_) => "its schema".to_owned(),
        };
        let location = match &subjects[..] {
            [] => "under the name of its record".to_owned(),
            [subject] => format!("under the subject {subject}"),
            [first, ..] => format!("under the subject {first} or that of another of its messages"),
        };
        Ok(Some(format!(
            "a record's {part} is refused: {schema} is not registered {location}"
        )))
    }
}
