//! Settings of topics, brokers, groups and client metrics: replace, set, delete, append, subtract.

use std::collections::BTreeSet;

use klamm_protocol::{ErrorCode, Str};
use klamm_storage::LogKey;

use super::cordon::CORDONED;
use super::rewind::StandbyChange;
use super::topics::check_topic_name;
use super::{DecisionBuilder, MAX_CONFIG_VALUE_BYTES, MIN_ISR, invalid_request};
use crate::api_error::ApiError;
use crate::image::{ConfigResource, Configs};
use crate::record::{ConfigRecord, ConfigsChanged};
use crate::replay::apply_edits;
use crate::request::{ConfigEdit, ConfigEdits, ConfigOp, ControllerResponse, repeated};
use crate::state_topics::{self, StateTopic};

/// A setting's name, the operation, and the value.
type ConfigStep<'a> = (&'a Str, ConfigOp, Option<&'a Str>);

/// APPEND and SUBTRACT rewrite a whole list, however short their own value is. One request may rewrite this many bytes,
/// the size of the longest possible list. The first [`SHORT_LIST_BYTES`] of each list do not count.
const REWRITTEN_BYTES_MAX: usize = MAX_CONFIG_VALUE_BYTES;
const SHORT_LIST_BYTES: usize = 256;

/// The maximum number of client metrics subscriptions. A broker compares each client with all of them, while other
/// requests wait.
const CLIENT_METRICS_MAX: usize = 50;

/// The maximum number of settings of a resource. A broker has settings for listeners of any name, and reads them all
/// after each change.
const SETTINGS_MAX: usize = 1_000;

fn too_many_settings() -> ApiError {
    let message = format!("A resource may have at most {SETTINGS_MAX} settings.");
    ApiError::new(ErrorCode::POLICY_VIOLATION, message)
}

impl DecisionBuilder<'_> {
    pub(super) fn alter_configs(&mut self, edits: Vec<ConfigEdits>) -> ControllerResponse {
        let twice = repeated(edits.iter().map(|e| e.resource.clone()));
        let mut results = Vec::with_capacity(edits.len());
        let mut rewritten = 0;
        for ConfigEdits { resource, edit } in edits {
            let bytes = self.rewritten_bytes(&resource, &edit);
            let result = if twice.contains(&resource) {
                Err(invalid_request("Each resource must appear at most once."))
            } else if bytes > 0 && rewritten > 0 && rewritten + bytes > REWRITTEN_BYTES_MAX {
                let message = "The request changes too many long lists. Change fewer at once, or SET them.";
                Err(ApiError::new(ErrorCode::POLICY_VIOLATION, message))
            } else {
                rewritten += bytes;
                self.alter_config(&resource, &edit)
            };
            results.push((resource, result));
        }
        ControllerResponse::AlterConfigs(results)
    }

    /// Turns retention off in the state topics (see [`crate::state_topics`]) that were created without the settings
    /// that they need.
    pub(super) fn repair_state_topics(&mut self) {
        for (topic, settings) in state_topics::repairs(&self.image) {
            tracing::warn!(
                topic,
                ?settings,
                "retention would delete the state in this topic: changing its settings"
            );
            let resource = ConfigResource::Topic(topic.into());
            let set = |(name, value): (&str, &str)| ConfigRecord {
                name: name.into(),
                value: Some(value.into()),
            };
            self.record(ConfigsChanged {
                resource_type: resource.resource_type(),
                resource_name: resource.name().detached(),
                configs: settings.into_iter().map(set).collect(),
            });
        }
    }

    /// How many bytes of long lists an edit rewrites, although the request does not contain them.
    fn rewritten_bytes(&self, resource: &ConfigResource, edit: &ConfigEdit) -> usize {
        let (ConfigEdit::Incremental(steps), Some(configs)) = (edit, self.image.configs(resource)) else {
            return 0;
        };
        let lists = steps
            .iter()
            .filter(|(_, op, _)| matches!(op, ConfigOp::Append | ConfigOp::Subtract))
            .filter_map(|(name, _, _)| configs.get(name));
        lists
            .map(|list| list.len().saturating_sub(SHORT_LIST_BYTES))
            .sum()
    }

    fn alter_config(&mut self, resource: &ConfigResource, edit: &ConfigEdit) -> Result<(), ApiError> {
        let steps: Vec<ConfigStep<'_>> = match edit {
            ConfigEdit::Replace(all) => all.iter().map(|(n, v)| (n, ConfigOp::Set, v.as_ref())).collect(),
            ConfigEdit::Incremental(steps) => steps.iter().map(|(n, op, v)| (n, *op, v.as_ref())).collect(),
        };
        if steps.len() > SETTINGS_MAX {
            return Err(too_many_settings());
        }
        if !repeated(steps.iter().map(|(name, _, _)| *name)).is_empty() {
            return Err(invalid_request("Error due to duplicate config keys"));
        }
        let without: Vec<&str> = steps
            .iter()
            .filter(|(_, op, value)| *op != ConfigOp::Delete && value.is_none())
            .map(|(name, _, _)| &***name)
            .collect();
        if !without.is_empty() {
            let message = format!("Null value not supported for : {}", without.join(","));
            return Err(invalid_request(message));
        }
        self.check_resource(resource)?;

        let before: Configs = self
            .image
            .configs(resource)
            .map(|c| Configs::clone(c))
            .unwrap_or_default();
        let mut changes = Vec::new();
        for (name, op, value) in &steps {
            let value = self.step(resource, &before, name, *op, *value)?;
            changes.push(ConfigRecord {
                name: name.detached(),
                value,
            });
        }
        if matches!(edit, ConfigEdit::Replace(_)) {
            let kept: BTreeSet<&Str> = steps.iter().map(|(name, _, _)| *name).collect();
            changes.extend(
                before
                    .keys()
                    .filter(|name| !kept.contains(name) && !self.rules.is_managed(resource, name))
                    .map(|name| ConfigRecord {
                        name: name.clone(),
                        value: None,
                    }),
            );
        }
        changes.retain(|change| change.value.as_ref() != before.get(&change.name));
        let most = before.len().max(SETTINGS_MAX);
        let mut after = before;
        apply_edits(&mut after, &changes);
        if after.len() > most {
            return Err(too_many_settings());
        }
        let changed: Vec<&str> = changes.iter().map(|change| &*change.name).collect();
        if matches!(resource, ConfigResource::ClientMetrics(_))
            && !after.is_empty()
            && self.image.configs(resource).is_none()
            && self.image.client_metrics().count() >= CLIENT_METRICS_MAX
        {
            let message =
                format!("There may be at most {CLIENT_METRICS_MAX} subscriptions to metrics of clients.");
            return Err(ApiError::new(ErrorCode::POLICY_VIOLATION, message));
        }
        self.check_configs(resource, &after, &changed)?;
        if let ConfigResource::Broker(Some(id)) = resource
            && changed.contains(&CORDONED)
        {
            self.check_cordon(*id, &after)?;
        }
        let sets_min_isr = changed.contains(&MIN_ISR) || steps.iter().any(|(name, _, _)| ***name == *MIN_ISR);
        let is_of_one = matches!(resource, ConfigResource::Broker(Some(_)));
        if is_of_one && after.contains_key(MIN_ISR) {
            // The high watermark must not depend on which broker leads (KIP-966).
            let message = "Broker-level min.insync.replicas cannot be altered while ELR is enabled.";
            return Err(ApiError::new(ErrorCode::INVALID_CONFIG, message));
        }
        let rewound = match self.plan_standby_change(resource, &mut changes)? {
            StandbyChange::Apply(rewound) => rewound,
            StandbyChange::Repeated(rewound) => {
                self.record_partitions(&rewound);
                return Ok(());
            }
        };
        // The setting changes in one step with the last eligible replicas, so that none outlives the old value.
        if sets_min_isr && self.clear_excess_eligible(resource) {
            self.is_unfinished = true;
            return Ok(());
        }
        if !changes.is_empty() {
            self.record(ConfigsChanged {
                resource_type: resource.resource_type(),
                resource_name: resource.name().detached(),
                configs: changes,
            });
            self.record_partitions(&rewound);
            self.switch_producer_id_region(&after);
        }
        if sets_min_isr {
            self.clear_eligible(&self.with_eligible(resource, usize::MAX));
        }
        Ok(())
    }

    /// The first `most` partitions of a resource that have eligible leader replicas.
    fn with_eligible(&self, resource: &ConfigResource, most: usize) -> Vec<LogKey> {
        let topics: Vec<_> = match resource {
            ConfigResource::Topic(name) => self.image.topic_by_name(name).into_iter().collect(),
            ConfigResource::Broker(_) => self.image.topics().collect(),
            ConfigResource::Group(_) | ConfigResource::ClientMetrics(_) => Vec::new(),
        };
        let keys = topics.into_iter().flat_map(|topic| {
            let found = (0..)
                .zip(&topic.partitions)
                .filter(|(_, state)| !state.elr().is_empty());
            found.map(move |(partition, _)| LogKey {
                topic_id: topic.id,
                partition,
            })
        });
        keys.take(most).collect()
    }

    /// If the budget does not cover all eligible leader replicas of a resource, clears some and returns true.
    fn clear_excess_eligible(&mut self, resource: &ConfigResource) -> bool {
        let most = self.budget.changes();
        let keys = self.with_eligible(resource, most + 1);
        let is_excess = keys.len() > most;
        if is_excess {
            self.clear_eligible(&keys[..most]);
        }
        is_excess
    }

    /// Clears the eligible leader replicas, which were chosen under the old `min.insync.replicas`. Under the new value,
    /// they may lack acknowledged records.
    fn clear_eligible(&mut self, keys: &[LogKey]) {
        let cleared = keys.iter().filter_map(|key| {
            let mut cleared = self.image.partition(*key)?.clone();
            let mut rare_fields = cleared.rare_fields();
            rare_fields.elr.clear();
            cleared.set_rare_fields(rare_fields);
            cleared.partition_epoch += 1;
            Some((key.topic_id, key.partition, cleared))
        });
        let changed: Vec<_> = cleared.collect();
        self.budget.charge_changes(changed.len());
        self.record_partitions(&changed);
    }

    /// The setting's value after one step: `None` for its default.
    fn step(
        &self,
        resource: &ConfigResource,
        before: &Configs,
        name: &Str,
        op: ConfigOp,
        value: Option<&Str>,
    ) -> Result<Option<Str>, ApiError> {
        let (verb, value) = match (op, value) {
            (ConfigOp::Delete, _) | (_, None) => return Ok(None),
            (ConfigOp::Set, Some(value)) => return Ok(Some(self.rules.normalize(resource, name, value))),
            (ConfigOp::Append, Some(value)) => ("APPEND", value),
            (ConfigOp::Subtract, Some(value)) => ("SUBTRACT", value),
        };
        if !self.rules.is_list(resource, name) {
            let message = format!("Can't {verb} to key {name} because its type is not LIST.");
            return Err(ApiError::new(ErrorCode::INVALID_CONFIG, message));
        }
        let present = match before.get(name) {
            Some(value) => value.to_string(),
            None => self.rules.default_value(resource, name).unwrap_or_default(),
        };
        let mut elements: Vec<&str> = present
            .split(',')
            .map(str::trim)
            .filter(|e| !e.is_empty())
            .collect();
        let named = value.split(',').map(str::trim).filter(|e| !e.is_empty());
        if op == ConfigOp::Append {
            let mut known: BTreeSet<&str> = elements.iter().copied().collect();
            elements.extend(named.filter(|element| known.insert(element)));
        } else {
            let named: BTreeSet<&str> = named.collect();
            elements.retain(|element| !named.contains(element));
        }
        Ok(Some(Str::from(elements.join(","))))
    }

    fn check_resource(&self, resource: &ConfigResource) -> Result<(), ApiError> {
        match resource {
            ConfigResource::Topic(name) if name.is_empty() => {
                Err(invalid_request("Default topic resources are not allowed."))
            }
            ConfigResource::Topic(name) => {
                check_topic_name(name)?;
                if self.image.topic_by_name(name).is_none() {
                    let message = format!("The topic '{name}' does not exist.");
                    return Err(ApiError::new(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, message));
                }
                Ok(())
            }
            ConfigResource::Broker(Some(id)) if id.0 < 0 => {
                Err(invalid_request("Invalid negative broker ID."))
            }
            ConfigResource::Broker(Some(id)) if self.image.broker(*id).is_none() => {
                let message = format!("No node with id {id} found.");
                Err(ApiError::new(ErrorCode::BROKER_ID_NOT_REGISTERED, message))
            }
            ConfigResource::Group(name) if name.is_empty() => {
                Err(invalid_request("Default group resources are not allowed."))
            }
            ConfigResource::ClientMetrics(name) if name.is_empty() => {
                Err(invalid_request("Subscription name can't be empty"))
            }
            ConfigResource::Broker(_) | ConfigResource::Group(_) | ConfigResource::ClientMetrics(_) => Ok(()),
        }
    }

    /// Checks whether the resource may have these settings.
    pub(super) fn check_configs(
        &self,
        resource: &ConfigResource,
        configs: &Configs,
        changed: &[&str],
    ) -> Result<(), ApiError> {
        if changed.iter().any(|name| {
            configs
                .get(*name)
                .is_some_and(|v| v.len() > MAX_CONFIG_VALUE_BYTES)
        }) {
            let message = format!(
                "The configuration value cannot be added because it exceeds the maximum value size of \
                 {MAX_CONFIG_VALUE_BYTES} bytes."
            );
            return Err(ApiError::new(ErrorCode::INVALID_CONFIG, message));
        }
        self.check_fixed(resource, configs, changed)?;
        self.rules.check(resource, configs, changed)?;
        if let ConfigResource::Topic(name) = resource
            && let Some(state) = StateTopic::of(name, configs)
        {
            state.check(name, configs, changed)?;
        }
        self.check_tiering(resource, configs)
    }
}
