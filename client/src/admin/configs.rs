//! Configurations of topics, brokers and groups.

use std::collections::BTreeMap;

use klamm_protocol::Str;
use klamm_protocol::messages::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResourceResult,
};
use klamm_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};

use super::Admin;
use crate::Error;
use crate::step::CallFuture;

/// The Klamm setting that makes a topic a mirror. Its value names the source: the ids of the other cluster
/// and of its topic.
pub const MIRROR_SOURCE: Str = Str::from_static("klamm.mirror.source");

/// Topics in one DescribeConfigs request: the response has some kilobytes for each.
const TOPICS_PER_REQUEST: usize = 200;

/// A resource that has configurations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigResource {
    /// A topic.
    Topic(Str),
    /// One broker.
    Broker(i32),
    /// The default for all brokers.
    AllBrokers,
    /// A group.
    Group(Str),
    /// One broker's logger levels.
    Loggers(i32),
    /// A subscription to client metrics (KIP-714).
    ClientMetrics(Str),
}

impl ConfigResource {
    /// Type and name in requests (Kafka: `ConfigResource.Type`).
    fn type_and_name(&self) -> (i8, Str) {
        match self {
            ConfigResource::Topic(name) => (2, name.clone()),
            ConfigResource::Broker(id) => (4, id.to_string().into()),
            ConfigResource::AllBrokers => (4, Str::EMPTY),
            ConfigResource::Group(name) => (32, name.clone()),
            ConfigResource::Loggers(id) => (8, id.to_string().into()),
            ConfigResource::ClientMetrics(name) => (16, name.clone()),
        }
    }

    /// The broker that must receive the request; `None` if any broker can handle it.
    fn broker(&self) -> Option<i32> {
        match self {
            // Only the broker itself knows its file, its command line and its logger levels.
            ConfigResource::Broker(id) | ConfigResource::Loggers(id) => Some(*id),
            _ => None,
        }
    }

    fn description(&self) -> String {
        match self {
            ConfigResource::Topic(name) => format!("configurations of topic {name}"),
            ConfigResource::Broker(id) => format!("configurations of broker {id}"),
            ConfigResource::AllBrokers => "configurations of all brokers".to_owned(),
            ConfigResource::Group(name) => format!("configurations of group {name}"),
            ConfigResource::Loggers(id) => format!("log levels of broker {id}"),
            ConfigResource::ClientMetrics(name) => format!("configurations of client metrics {name}"),
        }
    }
}

/// Where a value comes from (Kafka: `ConfigEntry.ConfigSource`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfigSource {
    /// Set on this topic.
    Topic,
    /// Set on this broker while it was running.
    Broker,
    /// Set for all brokers while they were running.
    AllBrokers,
    /// From the broker's file or command line.
    File,
    /// The built-in default.
    Default,
    /// Set on this group.
    Group,
    /// The level that a logger has while the broker runs.
    Logger,
    /// Set on this subscription to clients' metrics.
    ClientMetrics,
    /// A source that this client does not know.
    Other,
}

impl ConfigSource {
    /// A short name for users.
    pub fn name(self) -> &'static str {
        match self {
            ConfigSource::Topic => "topic",
            ConfigSource::Broker => "broker",
            ConfigSource::AllBrokers => "all brokers",
            ConfigSource::File => "file",
            ConfigSource::Default => "default",
            ConfigSource::Group => "group",
            ConfigSource::Logger => "logger",
            ConfigSource::ClientMetrics => "client metrics",
            ConfigSource::Other => "other",
        }
    }

    /// Whether a client has set the value for this resource. A topic only inherits what is set for brokers.
    pub fn is_set_for(self, resource: &ConfigResource) -> bool {
        match resource {
            ConfigResource::Topic(_) => self == ConfigSource::Topic,
            _ => self.is_own(),
        }
    }

    /// Whether a client has set the value, so that it can be unset.
    pub fn is_own(self) -> bool {
        !matches!(
            self,
            ConfigSource::File | ConfigSource::Default | ConfigSource::Other
        )
    }
}

/// One configuration.
#[derive(Clone, Debug, PartialEq)]
pub struct ConfigEntry {
    /// Its name.
    pub name: Str,
    /// `None` if it is not set, or secret.
    pub value: Option<Str>,
    /// Where the value comes from.
    pub source: ConfigSource,
    /// It cannot be changed while the broker is running.
    pub is_read_only: bool,
    /// Its value is secret.
    pub is_sensitive: bool,
    /// Its documentation, if requested.
    pub documentation: Option<Str>,
}

/// A change of one configuration (KIP-339).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigChange {
    /// Set this value.
    Set(Str, Str),
    /// Return to the default.
    Unset(Str),
    /// Add an element to a list.
    Append(Str, Str),
    /// Remove an element from a list.
    Subtract(Str, Str),
}

/// The cleanup policy of a topic that stores a platform service's state. A client may have created the topic first,
/// with the brokers' default retention.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CleanupPolicy {
    /// The last record of each key stays.
    Compact,
    /// Every record stays.
    Never,
}

impl CleanupPolicy {
    /// The settings of such a topic.
    pub fn configs(self) -> Vec<(Str, Str)> {
        let configs: &[(&str, &str)] = match self {
            CleanupPolicy::Compact => &[("cleanup.policy", "compact")],
            CleanupPolicy::Never => &[
                ("cleanup.policy", "delete"),
                ("retention.bytes", "-1"),
                ("retention.ms", "-1"),
            ],
        };
        let pair =
            |&(name, value): &(&'static str, &'static str)| (Str::from_static(name), Str::from_static(value));
        configs.iter().map(pair).collect()
    }
}

impl Admin {
    /// The resource's configurations: those with these names, or all. `document` requests their documentation
    /// too.
    ///
    /// # Errors
    /// [`Error::Refused`], for instance for an unknown topic; those of `Cluster::call`.
    pub async fn configs(
        &self,
        resource: &ConfigResource,
        names: Option<&[Str]>,
        document: bool,
    ) -> Result<Vec<ConfigEntry>, Error> {
        let request = describe(std::slice::from_ref(resource), names, document);
        Ok(self
            .describe_resource(resource, request)
            .await?
            .into_iter()
            .map(entry)
            .collect())
    }

    /// All configurations of the resource, each with its synonyms in order of precedence.
    ///
    /// # Errors
    /// Those of [`Admin::configs`].
    pub async fn configs_with_synonyms(
        &self,
        resource: &ConfigResource,
    ) -> Result<Vec<(ConfigEntry, Vec<ConfigEntry>)>, Error> {
        let mut request = describe(std::slice::from_ref(resource), None, false);
        request.include_synonyms = true;
        let with_synonyms = |mut config: DescribeConfigsResourceResult| {
            let synonyms = std::mem::take(&mut config.synonyms).into_iter();
            let synonyms = synonyms.map(|synonym| DescribeConfigsResourceResult {
                name: synonym.name,
                value: synonym.value,
                config_source: synonym.source,
                ..config.clone()
            });
            let synonyms = synonyms.map(entry).collect();
            (entry(config), synonyms)
        };
        Ok(self
            .describe_resource(resource, request)
            .await?
            .into_iter()
            .map(with_synonyms)
            .collect())
    }

    fn describe_resource<'a>(
        &'a self,
        resource: &'a ConfigResource,
        request: DescribeConfigsRequest,
    ) -> CallFuture<'a, Vec<DescribeConfigsResourceResult>> {
        Box::pin(async move {
            let response = match resource.broker() {
                Some(id) => {
                    self.cluster.refresh(Some(&[]), false).await?;
                    self.cluster.call(id, &request).await?
                }
                None => self.cluster.call_any(&request).await?,
            };
            let mut entries = Vec::new();
            for result in response.results {
                Error::check(
                    || resource.description(),
                    result.error_code,
                    result.error_message.as_ref(),
                )?;
                entries.extend(result.configs);
            }
            Ok(entries)
        })
    }

    /// All configurations of several topics, by the topic's name.
    ///
    /// # Errors
    /// Those of `Cluster::call`. A topic that cannot be described has an error of its own.
    pub async fn topic_configs<'a>(
        &self,
        topics: impl Iterator<Item = &'a Str>,
    ) -> Result<BTreeMap<Str, Result<Vec<ConfigEntry>, Error>>, Error> {
        let topics: Vec<ConfigResource> = topics.cloned().map(ConfigResource::Topic).collect();
        let mut found = BTreeMap::new();
        for some in topics.chunks(TOPICS_PER_REQUEST) {
            let response = self.cluster.call_any(&describe(some, None, false)).await?;
            for result in response.results {
                let name = result.resource_name;
                let what = || ConfigResource::Topic(name.clone()).description();
                let checked = Error::check(what, result.error_code, result.error_message.as_ref());
                let entries = checked.map(|()| result.configs.into_iter().map(entry).collect());
                found.insert(name, entries);
            }
        }
        Ok(found)
    }

    /// Whether a topic is a mirror, which `klamm mirror` writes. `false` if it does not exist.
    ///
    /// # Errors
    /// Those of `Cluster::call`.
    pub async fn is_mirror(&self, topic: &Str) -> Result<bool, Error> {
        let describe_resource = self.topic_configs(std::iter::once(topic)).await?;
        Ok(describe_resource
            .values()
            .flatten()
            .any(|entries| marks_mirror(entries)))
    }

    /// Configures an existing topic with this cleanup policy, so that retention does not delete its state. A mirror
    /// keeps those of its source, and a topic whose settings the client may not see stays as it is.
    ///
    /// # Errors
    /// If the topic has other settings, and the cluster does not change them; those of `Cluster::call`.
    pub async fn keep_state(&self, topic: &Str, cleanup: CleanupPolicy) -> Result<(), Error> {
        let Some(Ok(entries)) = self.topic_configs(std::iter::once(topic)).await?.remove(topic) else {
            return Ok(());
        };
        let value = |name: &Str| entries.iter().find(|entry| entry.name == *name)?.value.clone();
        let mut mismatched = cleanup.configs();
        mismatched.retain(|(name, requested)| value(name).is_some_and(|value| value != *requested));
        if mismatched.is_empty() || value(&MIRROR_SOURCE).is_some_and(|source| !source.is_empty()) {
            return Ok(());
        }
        let settings_text =
            Vec::from_iter(mismatched.iter().map(|(name, value)| format!("{name}={value}"))).join(", ");
        tracing::warn!("topic {topic} holds state that its settings would delete: setting {settings_text}");
        let changes = mismatched
            .into_iter()
            .map(|(name, value)| ConfigChange::Set(name, value));
        self.alter_configs(&ConfigResource::Topic(topic.clone()), &Vec::from_iter(changes))
            .await
    }

    /// Changes configurations: all of them or none.
    ///
    /// # Errors
    /// [`Error::Refused`], for instance for a value that is not allowed; those of `Cluster::call`.
    pub fn alter_configs<'a>(
        &'a self,
        resource: &'a ConfigResource,
        changes: &'a [ConfigChange],
    ) -> CallFuture<'a, ()> {
        self.send_config_changes(resource, changes, false)
    }

    /// Checks whether [`Admin::alter_configs`] would succeed, and changes nothing.
    ///
    /// # Errors
    /// Those of that method.
    pub fn validate_configs<'a>(
        &'a self,
        resource: &'a ConfigResource,
        changes: &'a [ConfigChange],
    ) -> CallFuture<'a, ()> {
        self.send_config_changes(resource, changes, true)
    }

    fn send_config_changes<'a>(
        &'a self,
        resource: &'a ConfigResource,
        changes: &'a [ConfigChange],
        validate_only: bool,
    ) -> CallFuture<'a, ()> {
        Box::pin(async move {
            let (resource_type, resource_name) = resource.type_and_name();
            let request = IncrementalAlterConfigsRequest {
                resources: vec![AlterConfigsResource {
                    resource_type,
                    resource_name,
                    configs: changes.iter().map(alterable).collect(),
                }],
                validate_only,
            };
            let response = match resource.broker() {
                Some(id) => {
                    self.cluster.refresh(Some(&[]), false).await?;
                    self.cluster.call(id, &request).await?
                }
                None => self.cluster.call_any(&request).await?,
            };
            for result in response.responses {
                Error::check(
                    || resource.description(),
                    result.error_code,
                    result.error_message.as_ref(),
                )?;
            }
            Ok(())
        })
    }
}

/// Whether these are the configurations of a mirror topic.
pub(super) fn marks_mirror(entries: &[ConfigEntry]) -> bool {
    let mark = entries.iter().filter(|entry| entry.name == MIRROR_SOURCE);
    mark.flat_map(|entry| &entry.value)
        .any(|source| !source.is_empty())
}

fn describe(resources: &[ConfigResource], names: Option<&[Str]>, document: bool) -> DescribeConfigsRequest {
    let resources = resources.iter().map(|resource| {
        let (resource_type, resource_name) = resource.type_and_name();
        DescribeConfigsResource {
            resource_type,
            resource_name,
            configuration_keys: names.map(<[Str]>::to_vec),
        }
    });
    DescribeConfigsRequest {
        resources: resources.collect(),
        include_synonyms: false,
        include_documentation: document,
    }
}

fn entry(config: DescribeConfigsResourceResult) -> ConfigEntry {
    let source = match config.config_source {
        1 => ConfigSource::Topic,
        2 => ConfigSource::Broker,
        3 => ConfigSource::AllBrokers,
        4 => ConfigSource::File,
        5 => ConfigSource::Default,
        6 => ConfigSource::Logger,
        7 => ConfigSource::ClientMetrics,
        8 => ConfigSource::Group,
        _ => ConfigSource::Other,
    };
    ConfigEntry {
        name: config.name,
        value: config.value,
        source,
        is_read_only: config.read_only,
        is_sensitive: config.is_sensitive,
        documentation: config.documentation,
    }
}

fn alterable(change: &ConfigChange) -> AlterableConfig {
    let (config_operation, name, value) = match change {
        ConfigChange::Set(name, value) => (0, name, Some(value)),
        ConfigChange::Unset(name) => (1, name, None),
        ConfigChange::Append(name, value) => (2, name, Some(value)),
        ConfigChange::Subtract(name, value) => (3, name, Some(value)),
    };
    AlterableConfig {
        name: name.clone(),
        config_operation,
        value: value.cloned(),
    }
}

/// Whether two texts are the same value of a setting. A broker describes a value as it has parsed it: `1.0` for a ratio of `1`,
/// `true` for `TRUE`, and `a,b` for `a, b`.
pub fn is_same_config_value(left: &str, right: &str) -> bool {
    let items = |value: &str| -> Vec<String> {
        let items = value.split(',').map(str::trim).filter(|item| !item.is_empty());
        items.map(plain_item).collect()
    };
    items(left) == items(right)
}

fn plain_item(item: &str) -> String {
    if ["true", "false"]
        .iter()
        .any(|word| word.eq_ignore_ascii_case(item))
    {
        return item.to_ascii_lowercase();
    }
    // As a decimal number, a large whole one would lose its last digits.
    match (item.parse::<i64>(), item.parse::<f64>()) {
        (Ok(whole), _) => whole.to_string(),
        (_, Ok(decimal)) => decimal.to_string(),
        _ => item.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_equals_the_form_in_which_a_broker_describes_it() {
        for (typed, described) in [
            ("1", "1.0"),
            ("0.0001", "1.0E-4"),
            ("-1 ", "-1"),
            ("TRUE", "true"),
            ("a, b", "a,b"),
        ] {
            assert!(is_same_config_value(typed, described), "{typed}");
        }
        for (one, other) in [
            ("9223372036854775807", "9223372036854775806"),
            ("a", "A"),
            ("a", "a,b"),
            ("", "0"),
        ] {
            assert!(!is_same_config_value(one, other), "{one}");
        }
    }
}
