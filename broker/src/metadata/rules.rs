//! The rules for settings that the controller applies, from the one table of settings.

use klamm_consensus::image::Configs;
use klamm_consensus::{ApiError, ConfigResource, ConfigRules, MIRROR_SOURCE};
use klamm_protocol::{CollectMap, ErrorCode, Str};

use crate::config::features::Feature;
use crate::config::setting::{Setting, SettingType};
use crate::config::{
    BrokerConfig, ClientMetricsConfig, check_broker_config, check_group_configs, check_topic_configs,
    inherited, table,
};
use crate::job::pattern::Pattern;
use crate::metadata::fixed_configs::{self, FixedConfigs};
use crate::metadata::internal_topics::{CONSUMER_OFFSETS, SHARE_STATE, TRANSACTION_STATE, is_internal};
use crate::state_memory::{MemoryLedger, MemoryShare, StateMeter, partitions_in_memory_max};

/// The rules of a broker with these settings.
pub(crate) struct SettingRules {
    config: BrokerConfig,
    partition_memory: StateMeter,
}

impl SettingRules {
    pub(crate) fn new(config: &BrokerConfig, memory: &MemoryLedger) -> SettingRules {
        SettingRules {
            config: config.clone(),
            partition_memory: memory.meter_of(MemoryShare::Partitions),
        }
    }
}

fn setting(resource: &ConfigResource, name: &str) -> Option<&'static Setting> {
    match resource {
        ConfigResource::Topic(_) => table::topic_setting(name),
        ConfigResource::Broker(_) => table::scoped_setting(name),
        ConfigResource::Group(_) => table::group_setting(name),
        ConfigResource::ClientMetrics(_) => table::client_metrics_setting(name),
    }
}

impl ConfigRules for SettingRules {
    fn is_list(&self, resource: &ConfigResource, name: &str) -> bool {
        setting(resource, name).is_some_and(|setting| setting.kind == SettingType::List)
    }

    fn normalize(&self, resource: &ConfigResource, name: &str, value: &Str) -> Str {
        let normalized = setting(resource, name).and_then(|setting| setting.normalize(value).ok());
        normalized.map_or_else(|| value.detached(), Str::from)
    }

    fn is_managed(&self, resource: &ConfigResource, name: &str) -> bool {
        setting(resource, name).is_some_and(|setting| setting.is_managed)
    }

    fn default_value(&self, resource: &ConfigResource, name: &str) -> Option<String> {
        let setting = setting(resource, name)?;
        match resource {
            ConfigResource::Topic(_) => inherited(setting, &self.config.values).0,
            ConfigResource::Broker(_) => self.config.values.find(name).0.map(str::to_owned),
            // Groups have no settings that are lists.
            ConfigResource::Group(_) => None,
            ConfigResource::ClientMetrics(_) => setting.default.map(str::to_owned),
        }
    }

    fn check(&self, resource: &ConfigResource, configs: &Configs, changed: &[&str]) -> Result<(), ApiError> {
        let overrides = || {
            let pairs = configs.iter();
            pairs
                .map(|(name, value)| (name.to_string(), value.to_string()))
                .collect_map()
        };
        match resource {
            ConfigResource::Topic(name)
                if is_internal(name)
                    && changed.contains(&MIRROR_SOURCE)
                    && configs.contains_key(MIRROR_SOURCE) =>
            {
                let message = "An internal topic cannot be a mirror: only its coordinator writes there.";
                Err(ApiError::new(ErrorCode::INVALID_CONFIG, message))
            }
            ConfigResource::Topic(name)
                if is_internal(name)
                    && configs
                        .get("remote.storage.enable")
                        .is_some_and(|on| on.trim().eq_ignore_ascii_case("true")) =>
            {
                Err(ApiError::new(
                    ErrorCode::INVALID_CONFIG,
                    "An internal topic cannot be tiered.",
                ))
            }
            ConfigResource::Topic(_) => check_topic_configs(&self.config.values, &overrides())
                .map_err(|message| ApiError::new(ErrorCode::INVALID_CONFIG, message)),
            ConfigResource::Group(_) => check_group_configs(&self.config.values, &overrides())
                .map_err(|message| ApiError::new(ErrorCode::INVALID_CONFIG, message)),
            ConfigResource::ClientMetrics(_) => {
                let config = ClientMetricsConfig::read(&overrides())
                    .map_err(|(code, message)| ApiError::new(code, message))?;
                for expression in config.matches.values() {
                    Pattern::small(expression).map_err(|error| {
                        let message = format!("Illegal client matching pattern: {expression}: {error}");
                        ApiError::new(ErrorCode::INVALID_CONFIG, message)
                    })?;
                }
                Ok(())
            }
            ConfigResource::Broker(broker) => {
                let refuse = |message| ApiError::new(ErrorCode::INVALID_REQUEST, message);
                for (name, value) in configs.iter().filter(|(name, _)| changed.contains(&&***name)) {
                    check_broker_config(name, value, broker.is_some()).map_err(refuse)?;
                }
                Ok(())
            }
        }
    }

    fn is_set(&self, name: &str) -> bool {
        self.config.values.set(name).is_some()
    }

    fn unrecorded_level(&self, feature: &str) -> i16 {
        Feature::named(feature).map_or(0, |feature| feature.unrecorded)
    }

    fn step_partitions(&self) -> usize {
        self.config.values.count("klamm.controller.step.partitions")
    }

    fn is_broker(&self) -> bool {
        self.config.cluster.is_broker
    }

    fn fixed_configs(&self, topic: &str) -> FixedConfigs {
        match self.config.values.boolean("klamm.internal.topics.protected") {
            true => fixed_configs::of(topic),
            false => &[],
        }
    }

    fn is_reserved(&self, topic: &str) -> bool {
        let values = &self.config.values;
        // SQL deletes the copy of a table's topic when the table is dropped.
        let is_copy = topic.starts_with("_confluent-ksql-default_query_copy-");
        values.boolean("klamm.internal.topics.protected")
            && values.reserved_topics().contains(topic)
            && !is_copy
    }

    fn partitions_max(&self) -> usize {
        self.config.cluster.partitions_max
    }

    fn partitions_in_memory_max(&self, brokers: usize) -> usize {
        partitions_in_memory_max(&self.config, &self.partition_memory, brokers)
    }

    fn quorum_fetch_timeout_ms(&self) -> Option<u64> {
        self.config.timeouts.quorum_fetch_ms
    }

    fn quorum_election_timeout_ms(&self) -> Option<u64> {
        self.config.timeouts.quorum_election_ms
    }

    fn leader_balance_ms(&self) -> Option<u64> {
        self.config.cluster.leader_balance_ms
    }

    fn internal_topics(&self) -> Vec<(&'static str, i16)> {
        let offsets = self.config.offsets.topic_replication_factor;
        let transactions = self.config.transactions.topic_replication_factor;
        let share = self.config.share.topic_replication_factor;
        vec![
            (CONSUMER_OFFSETS, offsets),
            (TRANSACTION_STATE, transactions),
            (SHARE_STATE, share),
        ]
    }
}
