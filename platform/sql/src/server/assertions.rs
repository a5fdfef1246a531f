//! ASSERT: checks whether a topic or schema exists. It retries until a timeout, because another client may still be
//! creating it.

use std::time::{Duration, Instant};

use klamm_client::Admin;
use klamm_protocol::Str;
use klamm_registry::{Operation, SchemaKey};
use tokio::time::sleep;

use super::node::Server;
use crate::language::{Expression, Statement};

/// How long ASSERT waits without TIMEOUT.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(1);

/// The time between two checks.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Server {
    /// Waits until a topic or schema satisfies an ASSERT statement.
    ///
    /// # Errors
    /// Describes the mismatch that remains when the timeout expires.
    pub(crate) async fn assert(&self, statement: &Statement) -> Result<(), String> {
        let since = Instant::now();
        loop {
            let (seen, timeout) = match statement {
                Statement::AssertTopic {
                    name,
                    exists,
                    properties,
                    timeout,
                } => (self.topic_is(name, *exists, properties).await, timeout),
                Statement::AssertSchema {
                    subject,
                    id,
                    exists,
                    timeout,
                } => (self.schema_is(subject.as_deref(), *id, *exists).await, timeout),
                _ => return Ok(()),
            };
            if seen.is_ok() || since.elapsed() >= timeout.unwrap_or(DEFAULT_TIMEOUT) {
                return seen;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn topic_is(
        &self,
        name: &str,
        exists: bool,
        properties: &[(String, Expression)],
    ) -> Result<(), String> {
        let cluster = self.cluster().await.map_err(|failure| failure.to_string())?;
        let topics = Admin::new(cluster).topics().await;
        let topics = topics.map_err(|error| format!("Cannot check that topic exists: {error}"))?;
        let topic = match (topics.get(&Str::from(name)), exists) {
            (Some(topic), true) => topic,
            (None, false) => return Ok(()),
            (Some(_), false) => return Err(format!("Topic {name} exists")),
            (None, true) => return Err(format!("Topic {name} does not exist")),
        };
        let mut differences = Vec::new();
        for (property, requested) in properties {
            let (property, found) = match property.as_str() {
                "PARTITIONS" => ("partitions", topic.partitions.len()),
                "REPLICAS" => {
                    let first = topic.partitions.get(&0);
                    ("replicas", first.map_or(0, |first| first.replicas.len()))
                }
                _ => {
                    differences.push(format!("Cannot assert unknown topic property: {property}"));
                    continue;
                }
            };
            if requested.to_string() != found.to_string() {
                differences.push(format!(
                    "Mismatched configuration for topic {name}: For config {property}, expected {requested} got {found}"
                ));
            }
        }
        match differences.is_empty() {
            true => Ok(()),
            false => Err(differences.join("\n")),
        }
    }

    async fn schema_is(&self, subject: Option<&str>, id: Option<i32>, exists: bool) -> Result<(), String> {
        let named = subject.map(ToOwned::to_owned);
        let found = self.services.registry.call(async move |all| match (named, id) {
            (Some(subject), Some(id)) => {
                all.require(Operation::Read, &subject)?;
                all.named().is_under(SchemaKey::Id(id), &[subject]).await
            }
            (Some(subject), None) => all.version(&subject, -1).await.map(|_| true),
            (None, Some(id)) => all.by_id(id).await.map(|_| true),
            (None, None) => Ok(true),
        });
        let found = match found.await {
            Err(refusal) if refusal.status() == 404 => false,
            found => found.map_err(|refusal| format!("Cannot check schema existence: {refusal}"))?,
        };
        if found == exists {
            return Ok(());
        }
        let subject = subject.map_or_else(String::new, |subject| format!(" subject name {subject}"));
        let id = id.map_or_else(String::new, |id| format!(" id {id}"));
        let differs = if found { "exists" } else { "does not exist" };
        Err(format!("Schema with{subject}{id} {differs}"))
    }
}
