//! Refuses requests that would destroy a coordinator's state in its internal topic. Kafka allows such requests.
//! The topics of the platform's parts are protected from deletion too.
//!
//! Replicas, leaders and all other settings of these topics can be changed as for any topic.

use klamm_protocol::{ErrorCode, Str};
use klamm_storage::bug::PlantedBug;

use super::{DecisionBuilder, MIRROR_SOURCE};
use crate::api_error::ApiError;
use crate::image::{ConfigResource, Configs, metric_name};
use crate::standby;

const PROTECTED: &str = "klamm.internal.topics.protected";

const OVERRIDE_HINT: &str =
    "To allow it, run `klamm config set --all-brokers klamm.internal.topics.protected=false`.";

impl DecisionBuilder<'_> {
    /// # Errors
    /// INVALID_TOPIC_EXCEPTION for a protected topic.
    pub(super) fn check_deletable(&self, topic: &str) -> Result<(), ApiError> {
        if self.rules.is_reserved(topic) && self.is_in_use(topic) && !self.is_protection_lifted() {
            let message = format!(
                "The internal topic {topic} cannot be deleted: it holds state, such as schemas, connectors or sessions. {OVERRIDE_HINT}"
            );
            return Err(ApiError::new(ErrorCode::INVALID_TOPIC_EXCEPTION, message));
        }
        self.refuse_protected(topic, "be deleted: its coordinators would lose all their state")
    }

    /// Whether a reserved topic has state that this cluster needs, and cannot get again.
    fn is_in_use(&self, topic: &str) -> bool {
        match topic {
            // `klamm standby remove` deletes these, after it has removed the link.
            "__klamm_standby" | "__klamm_standby_receipts" | "__klamm_generations" => {
                standby::peer(&self.image).is_some()
            }
            // The notes of `klamm mirror` have no use after a migration.
            "__klamm_mirror" => false,
            // A mirror is copied again. A standby's link also deletes the topics that a drill has created.
            _ => {
                let configs = self.image.configs(&ConfigResource::Topic(topic.into()));
                let source = configs.and_then(|configs| configs.get(MIRROR_SOURCE));
                source.is_none_or(|source| source.is_empty()) && !standby::is_following(&self.image)
            }
        }
    }

    /// Whether a dynamic setting has lifted the protection. The rules know only the controller's own settings.
    fn is_protection_lifted(&self) -> bool {
        let of_all = self.image.configs(&ConfigResource::Broker(None));
        let value = of_all.and_then(|configs| configs.get(PROTECTED));
        value.is_some_and(|value| value.trim().eq_ignore_ascii_case("false"))
    }

    /// Checks that a topic may get more partitions. A key's partition follows from the number of partitions, so
    /// coordinators would look for existing keys in the wrong one.
    ///
    /// # Errors
    /// INVALID_TOPIC_EXCEPTION for a protected topic.
    pub(super) fn check_growable(&self, topic: &str) -> Result<(), ApiError> {
        self.refuse_protected(
            topic,
            "get more partitions: its coordinators would not find their state again",
        )
    }

    fn refuse_protected(&self, topic: &str, change: &str) -> Result<(), ApiError> {
        if self.rules.fixed_configs(topic).is_empty()
            || self.is_protection_lifted()
            || PlantedBug::UnprotectedTopics.is_on()
        {
            return Ok(());
        }
        let message = format!("The internal topic {topic} cannot {change}. {OVERRIDE_HINT}");
        Err(ApiError::new(ErrorCode::INVALID_TOPIC_EXCEPTION, message))
    }

    /// Adds the fixed settings to those of a new topic.
    ///
    /// # Errors
    /// INVALID_TOPIC_EXCEPTION if the name collides with that of an internal topic, which could then never be created.
    pub(super) fn protect_new(&self, topic: &str, configs: &mut Configs) -> Result<(), ApiError> {
        for (internal, _) in self.rules.internal_topics() {
            if internal != topic && metric_name(topic).as_deref() == Some(internal) {
                let message = format!("Topic '{topic}' collides with the internal topic {internal}.");
                return Err(ApiError::new(ErrorCode::INVALID_TOPIC_EXCEPTION, message));
            }
        }
        for (name, value) in self.rules.fixed_configs(topic) {
            configs.extend(value.map(|value| (Str::from(*name), Str::from(value))));
        }
        Ok(())
    }

    /// # Errors
    /// INVALID_CONFIG if a fixed setting is among the `changed` ones, and gets another value or is removed.
    pub(super) fn check_fixed(
        &self,
        resource: &ConfigResource,
        configs: &Configs,
        changed: &[&str],
    ) -> Result<(), ApiError> {
        let ConfigResource::Topic(topic) = resource else {
            return Ok(());
        };
        if self.is_protection_lifted() {
            return Ok(());
        }
        for (name, fixed) in self.rules.fixed_configs(topic) {
            if changed.contains(name) && configs.get(*name).map(|value| &**value) != *fixed {
                let rule = match fixed {
                    Some(value) => format!("has to keep {name}={value}"),
                    None => format!("cannot have {name}"),
                };
                let message = format!(
                    "The internal topic {topic} {rule}: otherwise its coordinators could lose their state. {OVERRIDE_HINT}"
                );
                return Err(ApiError::new(ErrorCode::INVALID_CONFIG, message));
            }
        }
        Ok(())
    }
}
