//! The responses to DescribeConfigs, taken from the table and the layers of values.

use std::collections::{BTreeMap, BTreeSet};

use klamm_protocol::Str;

use super::setting::{Setting, UpdateMode};
use super::table;
use super::topic_config::inherited;
use super::values::{Source, Values};

/// A setting, its value, and the source of the value.
#[derive(Clone, Debug)]
pub(crate) struct DescribedConfig {
    /// The name of the setting, which may be that for a single listener.
    pub name: Str,
    /// The row of the table: name, type, documentation, whether it is sensitive.
    pub setting: &'static Setting,
    /// The value in use; always `None` for a sensitive setting.
    pub value: Option<String>,
    /// Where it comes from.
    pub source: Source,
    /// Whether a change needs a restart.
    pub read_only: bool,
    /// All values of the setting and its synonyms, the strongest first.
    pub synonyms: Vec<Synonym>,
}

/// A value of a setting or of a synonym.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Synonym {
    /// The name that it was set under.
    pub name: String,
    /// The value; `None` for a sensitive one.
    pub value: Option<String>,
    /// The layer that it was set in.
    pub source: Source,
}

/// Broker settings that are synonyms. An earlier name wins over a later one.
const FAMILIES: &[&[&str]] = &[
    &["log.roll.ms", "log.roll.hours"],
    &["log.roll.jitter.ms", "log.roll.jitter.hours"],
    &["log.flush.interval.ms", "log.flush.scheduler.interval.ms"],
    &["log.retention.ms", "log.retention.minutes", "log.retention.hours"],
];

/// The cluster-wide settings only, by name. Values set for this broker do not override them here.
pub(crate) fn describe_all_brokers(values: &Values) -> Vec<DescribedConfig> {
    let of_all = Values {
        cluster: values.cluster.clone(),
        ..Values::default()
    };
    let every = |source| source == Source::BrokerDefault;
    let mut described = describe_broker(&of_all);
    described.retain(|described| every(described.source));
    for described in &mut described {
        described.synonyms.retain(|synonym| every(synonym.source));
    }
    described
}

/// The broker's settings by name, without those that Kafka only uses in its tests.
pub(crate) fn describe_broker(values: &Values) -> Vec<DescribedConfig> {
    let mut described: Vec<DescribedConfig> = table::broker_settings()
        .filter(|setting| !setting.internal && (!setting.unlisted || values.set(setting.name).is_some()))
        .map(|setting| {
            let synonyms = synonyms(setting.name, values, setting.is_sensitive());
            DescribedConfig {
                name: setting.name.into(),
                setting,
                value: values
                    .find(setting.name)
                    .0
                    .filter(|_| !setting.is_sensitive())
                    .map(str::to_owned),
                source: synonyms.first().map_or(Source::Default, |first| first.source),
                read_only: setting.dynamic == UpdateMode::ReadOnly,
                synonyms,
            }
        })
        .collect();
    let changed: BTreeSet<&String> = values.own.keys().chain(values.cluster.keys()).collect();
    described.extend(changed.into_iter().filter_map(|name| of_listener(name, values)));
    described.sort_by(|one, other| one.name.cmp(&other.name));
    described
}

/// A setting that is set, as people may see it.
#[derive(Clone, Debug)]
pub struct VisibleSetting {
    /// Its name, which may be that for a single listener.
    pub name: String,
    /// `None` for a sensitive setting, and for a name that the table lacks.
    pub value: Option<String>,
    /// The layer that it comes from.
    pub source: Source,
}

/// Every setting that is set, by name. Unlike DescribeConfigs, it has those for single listeners from the file too.
pub fn visible_settings(values: &Values) -> Vec<VisibleSetting> {
    let names = values
        .own
        .keys()
        .chain(values.cluster.keys())
        .chain(values.fixed.keys());
    let visible = |name: &String| {
        let (value, source) = values.set(name)?;
        let is_public = table::scoped_setting(name).is_some_and(|setting| !setting.is_sensitive());
        Some(VisibleSetting {
            name: name.clone(),
            value: is_public.then(|| value.to_owned()),
            source,
        })
    };
    BTreeSet::from_iter(names)
        .into_iter()
        .filter_map(visible)
        .collect()
}

/// A setting for a single listener, if that is what `name` is.
fn of_listener(name: &str, values: &Values) -> Option<DescribedConfig> {
    let setting = table::scoped_setting(name).filter(|_| name.starts_with("listener.name."))?;
    let (value, source) = values.set(name)?;
    let value = (!setting.is_sensitive()).then(|| value.to_owned());
    Some(DescribedConfig {
        name: name.to_owned().into(),
        setting,
        value: value.clone(),
        source,
        read_only: false,
        synonyms: vec![Synonym {
            name: name.to_owned(),
            value,
            source,
        }],
    })
}

/// The settings of a topic whose own settings are `overrides`, by name.
pub(crate) fn describe_topic(values: &Values, overrides: &BTreeMap<String, String>) -> Vec<DescribedConfig> {
    describe_overridden(table::TOPIC, Source::Topic, values, overrides)
}

/// The settings of a group whose own settings are `overrides`, by name.
pub(crate) fn describe_group(values: &Values, overrides: &BTreeMap<String, String>) -> Vec<DescribedConfig> {
    let mut described = describe_overridden(table::GROUP, Source::Group, values, overrides);
    described.sort_by_key(|described| described.setting.name);
    described
}

/// The settings of client metrics whose own settings are `overrides`, by name.
pub(crate) fn describe_client_metrics(overrides: &BTreeMap<String, String>) -> Vec<DescribedConfig> {
    // No broker setting affects them.
    let values = Values::default();
    let mut described = describe_overridden(table::CLIENT_METRICS, Source::ClientMetrics, &values, overrides);
    described.sort_by_key(|described| described.setting.name);
    described
}

fn describe_overridden(
    settings: &'static [Setting],
    source: Source,
    values: &Values,
    overrides: &BTreeMap<String, String>,
) -> Vec<DescribedConfig> {
    settings
        .iter()
        // Kafka hides these or does not have them, so they are described only where they are set.
        .filter(|setting| {
            let is_hidden = setting.internal || setting.foreign || setting.name.starts_with("klamm.");
            !is_hidden || overrides.contains_key(setting.name)
        })
        .map(|setting| {
            let named = setting.broker_names.first();
            let mut considered = named.map_or_else(Vec::new, |name| synonyms(name, values, false));
            if source == Source::Group && named.is_none() {
                considered.extend(setting.default.map(|default| Synonym {
                    name: setting.name.to_owned(),
                    value: Some(default.to_owned()),
                    source: Source::Default,
                }));
            }
            // Kafka stores this default for all brokers when a cluster is formed, and tools expect it among the
            // settings that are not defaults. Here it is only described so: a stored one would override the brokers'
            // files.
            if let [default] = &considered[..]
                && (setting.name, default.source) == ("min.insync.replicas", Source::Default)
            {
                let mut of_all = default.clone();
                of_all.source = Source::BrokerDefault;
                considered.insert(0, of_all);
            }
            let value = match setting.value_in(overrides) {
                Some(value) => {
                    let own = Synonym {
                        name: setting.name.to_owned(),
                        value: Some(value.clone()),
                        source,
                    };
                    considered.insert(0, own);
                    Some(value)
                }
                None => inherited(setting, values).0,
            };
            DescribedConfig {
                name: setting.name.into(),
                setting,
                value,
                source: considered.first().map_or(Source::Default, |first| first.source),
                read_only: false,
                synonyms: considered,
            }
        })
        .collect()
}

/// The values of a setting and its synonyms, from the strongest layer to the defaults (Kafka:
/// `ConfigHelper.configSynonyms`). The list starts with the first value that was set under the setting's own name.
fn synonyms(name: &str, values: &Values, sensitive: bool) -> Vec<Synonym> {
    let family = FAMILIES.iter().find(|family| family.contains(&name));
    let names = family.map_or(std::slice::from_ref(&name), |family| family);
    let layers: Vec<_> = names.iter().map(|name| (*name, values.layers(name))).collect();
    let strongest_first = [
        Source::Broker,
        Source::BrokerDefault,
        Source::Static,
        Source::Default,
    ];
    let all = strongest_first.into_iter().flat_map(|requested| {
        layers.iter().flat_map(move |(name, values)| {
            let of_layer = values.iter().filter(move |(_, source)| *source == requested);
            of_layer.map(move |(value, source)| (*name, value, *source))
        })
    });
    all.skip_while(|(written_under, _, _)| *written_under != name)
        .map(|(name, value, source)| Synonym {
            name: name.to_owned(),
            value: (!sensitive).then(|| value.clone()),
            source,
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn a_topic_setting_names_every_place_it_could_come_from() {
        let fixed = BTreeMap::from([("log.retention.hours".to_owned(), "24".to_owned())]);
        let mut values = Values {
            fixed: Arc::new(fixed),
            own: BTreeMap::from([("log.retention.ms".to_owned(), "7000".to_owned())]),
            ..Values::default()
        };
        let overrides = BTreeMap::from([("retention.ms".to_owned(), "1000".to_owned())]);
        let described = describe_topic(&values, &overrides);
        let retention = described
            .iter()
            .find(|described| described.setting.name == "retention.ms")
            .unwrap();
        assert_eq!(
            (retention.value.as_deref(), retention.source),
            (Some("1000"), Source::Topic)
        );
        let synonyms: Vec<_> = retention
            .synonyms
            .iter()
            .map(|synonym| {
                (
                    synonym.name.as_str(),
                    synonym.value.as_deref().unwrap(),
                    synonym.source,
                )
            })
            .collect();
        assert_eq!(
            synonyms,
            [
                ("retention.ms", "1000", Source::Topic),
                ("log.retention.ms", "7000", Source::Broker),
                ("log.retention.hours", "24", Source::Static),
                ("log.retention.hours", "168", Source::Default),
            ]
        );
        // As in Kafka, a value that was set under a synonym only shows as the value itself.
        values.own.clear();
        let inherited = describe_topic(&values, &BTreeMap::new());
        let retention = inherited
            .iter()
            .find(|described| described.setting.name == "retention.ms")
            .unwrap();
        assert_eq!(
            (retention.value.as_deref(), retention.source),
            (Some("86400000"), Source::Default)
        );
        assert_eq!(retention.synonyms, []);
    }

    #[test]
    fn the_description_of_all_brokers_has_only_cluster_wide_settings() {
        let fixed = BTreeMap::from([("log.retention.ms".to_owned(), "5".to_owned())]);
        let cluster = BTreeMap::from([("log.retention.ms".to_owned(), "6".to_owned())]);
        let own = BTreeMap::from([("log.retention.ms".to_owned(), "7".to_owned())]);
        let values = Values {
            fixed: Arc::new(fixed),
            cluster,
            own,
            ..Values::default()
        };
        let described = describe_all_brokers(&values);
        let only = Synonym {
            name: "log.retention.ms".to_owned(),
            value: Some("6".to_owned()),
            source: Source::BrokerDefault,
        };
        let synonyms: Vec<_> = described
            .into_iter()
            .map(|described| described.synonyms)
            .collect();
        assert_eq!(synonyms, [[only]]);
    }

    #[test]
    fn a_setting_that_only_groups_have_names_its_default() {
        let name = "share.auto.offset.reset";
        let overrides = BTreeMap::from([(name.to_owned(), "earliest".to_owned())]);
        let described = describe_group(&Values::default(), &overrides);
        let reset = described.iter().find(|one| one.setting.name == name).unwrap();
        let synonyms = reset
            .synonyms
            .iter()
            .map(|one| (one.value.as_deref(), one.source));
        let expected = [
            (Some("earliest"), Source::Group),
            (Some("latest"), Source::Default),
        ];
        assert_eq!(synonyms.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn a_topics_least_isr_is_never_a_mere_default_and_an_internal_setting_shows_once_it_is_set() {
        let source = |values: &Values, overrides: &BTreeMap<String, String>, name: &str| {
            let described = describe_topic(values, overrides);
            let found = described.iter().find(|one| one.setting.name == name);
            found.map(|one| one.source)
        };
        let (mut values, none) = (Values::default(), BTreeMap::new());
        let (least, internal) = ("min.insync.replicas", "internal.segment.bytes");
        assert_eq!(source(&values, &none, least), Some(Source::BrokerDefault));
        values.fixed = Arc::new([(least.to_owned(), "2".to_owned())].into());
        assert_eq!(source(&values, &none, least), Some(Source::Static));
        assert_eq!(source(&values, &none, internal), None);
        let own = [(internal.to_owned(), "1000".to_owned())].into();
        assert_eq!(source(&values, &own, internal), Some(Source::Topic));
    }

    #[test]
    fn a_throttle_is_shown_once_it_is_set() {
        for name in [
            "leader.replication.throttled.rate",
            "replica.alter.log.dirs.io.max.bytes.per.second",
        ] {
            let shown = |values: &Values| {
                let found = describe_broker(values)
                    .into_iter()
                    .find(|one| one.setting.name == name);
                found.map(|one| one.value)
            };
            let mut values = Values::default();
            assert_eq!(shown(&values), None);
            values.own.insert(name.to_owned(), "1000".to_owned());
            assert_eq!(shown(&values), Some(Some("1000".to_owned())));
        }
    }

    #[test]
    fn a_password_is_never_shown() {
        let fixed = BTreeMap::from([("ssl.key.password".to_owned(), "hush".to_owned())]);
        let values = Values {
            fixed: Arc::new(fixed),
            ..Values::default()
        };
        let described = describe_broker(&values);
        let key = described
            .iter()
            .find(|described| described.setting.name == "ssl.key.password")
            .unwrap();
        assert_eq!(key.value, None);
        assert_eq!(key.synonyms[0].value, None);
        assert!(described.is_sorted_by_key(|described| described.setting.name));
    }
}
