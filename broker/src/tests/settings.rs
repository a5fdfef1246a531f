//! Every setting of the table, with values at, below and above its bounds: at the start, while the broker runs, and
//! as a stored value that an older table accepted. Nothing panics, and a refused value changes nothing. Code reads
//! every setting that is served.

use std::collections::{BTreeMap, BTreeSet};

use klamm_consensus::record::{ConfigRecord, ConfigsChanged};
use klamm_consensus::{BootstrapMetadata, ConfigResource};
use klamm_protocol::ErrorCode;
use klamm_protocol::messages::describe_configs::{DescribeConfigsRequest, DescribeConfigsResource};
use klamm_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use klamm_protocol::messages::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};

use super::{Harness, batch, expect_response};
use crate::config::setting::{AllowedValues, Setting, SettingType, Support, UpdateMode};
use crate::config::{
    Assignment, BrokerConfig, CONSUMER, ClientMetricsConfig, DeadLetterRules, GroupTimes, Origin, SHARE,
    STREAMS, ShareRules, StreamsRules, TopicConfig, Values, invalid_settings, load, table,
};
use crate::coordinator::group::GroupCoordinatorConfig;

const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const CLIENT_METRICS: i8 = 16;
const GROUP: i8 = 32;

/// Values that a setting accepts, and others just beyond its bounds.
fn values_around(setting: &Setting) -> BTreeSet<String> {
    let mut values: BTreeSet<String> = ["", " ", "x", "-", "1e999", "NaN", "true", "99999999999999999999"]
        .map(str::to_owned)
        .into();
    values.extend(setting.default.map(str::to_owned));
    let (least, most) = setting.kind.whole_range().unwrap_or_default();
    let mut edges = vec![0, i128::from(least), i128::from(most)];
    match setting.allowed {
        AllowedValues::Between(low, high) => edges.extend([low, high].map(i128::from)),
        AllowedValues::Either(extra, low, high) => edges.extend([extra, low, high].map(i128::from)),
        AllowedValues::Fraction(low, high) => {
            values.extend([low, high, low - 0.01, high + 0.01].map(|number| number.to_string()));
        }
        AllowedValues::Words(words) | AllowedValues::WordsAnyCase(words) => {
            values.extend(words.iter().map(|word| (*word).to_owned()));
            values.insert(words.join(","));
        }
        AllowedValues::Anything
        | AllowedValues::NotZero
        | AllowedValues::Replicas
        | AllowedValues::NodeIds => {}
    }
    let around = edges.into_iter().flat_map(|edge| [edge - 1, edge, edge + 1]);
    values.extend(around.map(|number| number.to_string()));
    values
}

fn assignment(name: &str, value: &str) -> Assignment {
    Assignment {
        name: name.to_owned(),
        value: value.to_owned(),
        origin: Origin::CommandLine,
    }
}

fn one(name: &str, value: &str) -> BTreeMap<String, String> {
    [(name.to_owned(), value.to_owned())].into()
}

/// Reads every value that code uses from a configuration.
fn read_all(config: &BrokerConfig) {
    let _ = (
        GroupCoordinatorConfig::from(config),
        config.topic(&BTreeMap::new()),
    );
}

pub(super) fn alter(
    node: &mut Harness,
    resource_type: i8,
    resource: &str,
    name: &str,
    value: Option<&str>,
) -> ErrorCode {
    let config = AlterableConfig {
        name: name.to_owned().into(),
        config_operation: i8::from(value.is_none()),
        value: value.map(|value| value.to_owned().into()),
    };
    let request = IncrementalAlterConfigsRequest {
        resources: vec![AlterConfigsResource {
            resource_type,
            resource_name: resource.to_owned().into(),
            configs: vec![config],
        }],
        validate_only: false,
    };
    let sequence = node.send(1, &request);
    let response = node
        .take_response(sequence)
        .expect("a change of settings is answered at once");
    expect_response!(IncrementalAlterConfigs, response).responses[0].error_code
}

/// Appends a record, which may be refused, and lets time pass.
fn live(node: &mut Harness) {
    let partition = PartitionProduceData {
        index: 0,
        records: Some(batch(&["a"])),
    };
    let request = ProduceRequest {
        acks: -1,
        timeout_ms: 1_000,
        topic_data: vec![TopicProduceData {
            name: "t".into(),
            partition_data: vec![partition],
            ..Default::default()
        }],
        ..Default::default()
    };
    node.send(9, &request);
    node.pass_ms(1_500);
    assert_eq!(node.failed, None);
}

#[test]
fn a_start_takes_a_value_or_says_what_is_allowed() {
    for setting in table::broker_settings() {
        for value in values_around(setting) {
            let fits = setting.check(&value).is_ok();
            match load(&[assignment(setting.name, &value)], None) {
                Ok(loaded) => {
                    let is_unset = value.trim().is_empty() && setting.default.is_none();
                    assert!(fits || is_unset, "{} = {value:?}", setting.name);
                    read_all(&loaded.config);
                }
                Err(errors) => {
                    assert!(errors.iter().any(|error| !error.problem.is_empty()));
                }
            }
        }
    }
}

#[test]
fn a_node_runs_with_every_number_that_its_settings_take() {
    let numbers = table::broker_settings().filter(|setting| {
        let is_number = matches!(
            setting.kind,
            SettingType::Int | SettingType::Long | SettingType::Short
        );
        is_number && setting.support == Support::Served
    });
    for setting in numbers {
        // Two billion partitions are refused when the topic is created, not here.
        let wanted = values_around(setting);
        let wanted = wanted.iter().filter(|value| setting.check(value).is_ok());
        for value in wanted.filter(|value| load(&[assignment(setting.name, value)], None).is_ok()) {
            if matches!(setting.name, "node.id" | "broker.id") {
                continue;
            }
            let mut node = Harness::new(&[(setting.name, value)]);
            node.try_create_topic("t", 1, &[]);
            live(&mut node);
        }
    }
}

#[test]
fn a_running_broker_takes_a_value_or_refuses_it_and_starts_again_with_what_it_took() {
    let mut node = Harness::new(&[]);
    node.create_topic("t", 1, &[]);
    let dynamic = table::broker_settings().filter(|setting| setting.dynamic != UpdateMode::ReadOnly);
    for setting in dynamic {
        let resource = if setting.dynamic == UpdateMode::PerBroker {
            "1"
        } else {
            ""
        };
        for value in values_around(setting) {
            let names_no_dir = setting.name == "cordoned.log.dirs" && !value.trim().is_empty();
            let is_default = setting.normalize(&value).ok().as_deref() == setting.default;
            let is_refused = names_no_dir || (matches!(setting.support, Support::Refused(_)) && !is_default);
            let may_be_set = setting.check(&value).is_ok() && !is_refused;
            let code = alter(&mut node, BROKER, resource, setting.name, Some(&value));
            assert_eq!(
                code == ErrorCode::NONE,
                may_be_set,
                "{} = {value:?}: {code:?}",
                setting.name
            );
            if may_be_set {
                live(&mut node);
            }
            // The controller replaces no standby with another.
            if setting.name == "klamm.standby.peer" {
                alter(&mut node, BROKER, resource, setting.name, None);
            }
        }
        node = node.restart();
        assert_eq!(
            alter(&mut node, BROKER, resource, setting.name, None),
            ErrorCode::NONE
        );
    }
    for setting in table::TOPIC {
        for value in values_around(setting) {
            let may_be_set = setting.check(&value).is_ok() && !matches!(setting.support, Support::Refused(_));
            let code = alter(&mut node, TOPIC, "t", setting.name, Some(&value));
            assert!(code != ErrorCode::NONE || may_be_set || setting.default == Some(value.trim()));
            if may_be_set {
                live(&mut node);
            }
        }
        node = node.restart();
        assert_eq!(alter(&mut node, TOPIC, "t", setting.name, None), ErrorCode::NONE);
    }
}

#[test]
fn an_invalid_stored_value_is_reported_and_the_default_applies() {
    let config = BrokerConfig::default();
    for setting in table::broker_settings() {
        for value in values_around(setting) {
            let layer = one(setting.name, &value);
            let changed = config.with_dynamic(&layer, &BTreeMap::new());
            read_all(&changed);
            let told = invalid_settings(&layer, table::broker_setting);
            assert_eq!(told.is_empty(), setting.check(&value).is_ok());
            let is_left_out = !told.is_empty() || setting.dynamic == UpdateMode::ReadOnly;
            assert_eq!(changed.values.set(setting.name).is_none(), is_left_out);
        }
    }
    for setting in table::TOPIC {
        for value in values_around(setting) {
            let layer = one(setting.name, &value);
            let changed = config.topic(&layer);
            if !invalid_settings(&layer, table::topic_setting).is_empty() {
                assert_eq!(changed, config.topic_defaults, "{} = {value:?}", setting.name);
            }
        }
    }
    let told = invalid_settings(&one("log.roll.ms", "-1"), table::broker_setting);
    assert_eq!(
        told,
        [
            "log.roll.ms: -1 is not a value of it any more, the default is in force; \
          allowed: a whole number of at least 1"
        ]
    );
}

/// A node with the topic `t`, whose metadata has these values without any check. Each has the type and the name of its
/// resource, and the name of its setting.
fn with_stored(values: &[(i8, &str, &str, &str)]) -> Harness {
    let mut node = Harness::new(&[]);
    node.create_topic("t", 1, &[]);
    let image = node.state_machines.node.image().clone();
    let stored = values
        .iter()
        .map(|&(resource_type, resource, name, value)| ConfigsChanged {
            resource_type,
            resource_name: resource.into(),
            configs: vec![ConfigRecord {
                name: name.into(),
                value: Some(value.into()),
            }],
        });
    // The first record forms the cluster.
    let records = image.records().skip(1).chain(stored.map(Into::into));
    let beginning = BootstrapMetadata {
        node_id: image.voters[0].node_id,
        directory_id: image.voters[0].directory_id,
        cluster_id: image.cluster_id.clone(),
        features: crate::api::api_versions::first_features(),
        records: records.collect(),
        index: 1_000,
        term: 10,
    };
    let path = std::path::Path::new("/a/klamm-metadata");
    node.fs.remove_dir_all(path).unwrap();
    beginning.write(&*node.fs, path).unwrap();
    node.restart()
}

fn described(node: &mut Harness, resource_type: i8, resource: &str, name: &str) -> String {
    let request = DescribeConfigsRequest {
        resources: vec![DescribeConfigsResource {
            resource_type,
            resource_name: resource.into(),
            configuration_keys: Some(vec![name.into()]),
        }],
        ..Default::default()
    };
    let response = expect_response!(DescribeConfigs, node.call(4, &request));
    response.results[0].configs[0]
        .value
        .as_deref()
        .unwrap()
        .to_owned()
}

/// The type and the name of a resource, a setting, a value as it is typed, and that value as Kafka describes it.
const TYPED: [(i8, &str, &str, &str, &str); 8] = [
    (TOPIC, "t", "retention.ms", "-1 ", "-1"),
    (TOPIC, "t", "cleanup.policy", "compact, delete", "compact,delete"),
    (TOPIC, "t", "unclean.leader.election.enable", "TRUE", "true"),
    (TOPIC, "t", "min.cleanable.dirty.ratio", "1", "1.0"),
    (BROKER, "", "log.retention.bytes", " +01000", "1000"),
    (BROKER, "1", "message.max.bytes", "5000\n", "5000"),
    (GROUP, "g", "share.renew.acknowledge.enable", "False", "false"),
    (CLIENT_METRICS, "m", "metrics", "a. , b.", "a.,b."),
];

#[test]
fn a_setting_is_stored_and_described_as_it_is_parsed() {
    let stored = |node: &Harness, kind, resource: &str, name: &str| {
        let resource = ConfigResource::from_parts(kind, &resource.into()).unwrap();
        let configs = node.state_machines.node.image().configs(&resource).unwrap();
        configs.get(name).unwrap().to_string()
    };
    let mut node = Harness::new(&[("auto.create.topics.enable", "FALSE ")]);
    assert_eq!(
        described(&mut node, BROKER, "1", "auto.create.topics.enable"),
        "false"
    );
    node.create_topic("t", 1, &[("segment.ms", " 060000")]);
    assert_eq!(stored(&node, TOPIC, "t", "segment.ms"), "60000");
    for (kind, resource, name, typed, parsed) in TYPED {
        assert_eq!(
            alter(&mut node, kind, resource, name, Some(typed)),
            ErrorCode::NONE
        );
        assert_eq!(stored(&node, kind, resource, name), parsed);
        assert_eq!(described(&mut node, kind, resource, name), parsed);
    }
}

#[test]
fn a_setting_that_was_stored_as_it_was_typed_is_described_and_read_as_it_is_parsed() {
    let mut node = with_stored(&TYPED.map(|(kind, resource, name, typed, _)| (kind, resource, name, typed)));
    for (kind, resource, name, _, parsed) in TYPED {
        assert_eq!(described(&mut node, kind, resource, name), parsed);
    }
    assert_eq!(described(&mut node, TOPIC, "t", "retention.bytes"), "1000");
    let config = BrokerConfig::default();
    assert!(
        config
            .topic(&one("unclean.leader.election.enable", "TRUE"))
            .allows_unclean
    );
    assert!(!ShareRules::resolve(&config.values, &one("share.renew.acknowledge.enable", "False")).renews);
}

#[test]
fn a_broker_starts_with_a_stored_value_that_an_older_one_has_accepted() {
    let mut node = with_stored(&[
        (BROKER, "", "log.roll.ms", "-1"),
        (TOPIC, "t", "segment.ms", "-1"),
    ]);
    assert!(
        node.state_machines
            .node
            .image()
            .records()
            .any(|record| format!("{record:?}").contains("log.roll.ms"))
    );
    live(&mut node);
    assert_eq!(node.failed, None);
}

/// A topic inherits a broker's setting, so the topic's bounds have to allow every value of the broker's.
#[test]
fn every_valid_broker_value_is_valid_for_topics_that_inherit_it() {
    for topic in table::TOPIC {
        for name in topic.broker_names {
            let broker = table::broker_setting(name).unwrap();
            for value in values_around(broker)
                .into_iter()
                .filter(|value| broker.check(value).is_ok())
            {
                let Ok(loaded) = load(&[assignment(name, &value)], None) else {
                    continue;
                };
                let described = crate::config::describe_topic(&loaded.config.values, &BTreeMap::new());
                let inherited = described
                    .into_iter()
                    .find(|described| described.setting.name == topic.name);
                let inherited = inherited.and_then(|described| described.value);
                assert!(
                    inherited.is_none_or(|value| topic.check(&value).is_ok()),
                    "{name} = {value} gives a {} that it does not take",
                    topic.name
                );
                let _ = TopicConfig::resolve(&loaded.config.values, &BTreeMap::new());
            }
        }
    }
}

/// Served settings that [`BrokerConfig`] does not read.
const NOT_IN_BROKER_CONFIG: &[&str] = &[
    // Topics read these only if they are tiered.
    "log.local.retention.bytes",
    "log.local.retention.ms",
    "log.remote.copy.lag.bytes",
    "log.remote.copy.lag.ms",
    // The compaction sweep reads this.
    "klamm.standby.compaction.delay.ms",
    // The sweep of idle producers reads this when it begins.
    "producer.id.expiration.check.interval.ms",
    // The controller reads these from the metadata.
    "klamm.drained.brokers",
    "klamm.retired.directories",
    "klamm.standby",
    "klamm.standby.drill",
    "klamm.standby.generation",
    "klamm.standby.link",
    "klamm.standby.link.probe",
    "klamm.standby.link.probe.result",
    "klamm.standby.peer",
    "klamm.standby.switch.step",
    // The server reads these for each connection and each chunk of a compaction.
    "log.cleaner.io.max.bytes.per.second",
    "max.connection.creation.rate",
    // The controller's rules read these.
    "klamm.controller.step.partitions",
    "klamm.internal.topics.protected",
    // Only a node that forms the cluster reads this.
    "klamm.features",
    // The binary reads these at its start.
    "config.providers",
    "controller.quorum.bootstrap.servers",
    "klamm.admin.listeners",
    "klamm.admin.peers",
    "klamm.admin.users",
    "klamm.audit.file",
    "klamm.audit.file.bytes",
    "klamm.audit.topic",
    "klamm.connect.listeners",
    "klamm.console.oidc.claim.check",
    "klamm.console.oidc.client.id",
    "klamm.console.oidc.client.secret",
    "klamm.console.oidc.groups.claim",
    "klamm.console.oidc.issuer",
    "klamm.console.oidc.name.claim",
    "klamm.console.oidc.scopes",
    "klamm.console.oidc.truststore.location",
    "klamm.console.open",
    "klamm.console.session.key",
    "klamm.console.session.max.age.ms",
    "klamm.console.url",
    "klamm.health.silences",
    "klamm.http.acls",
    "klamm.http.keystore.location",
    "klamm.http.truststore.location",
    "klamm.http.users",
    "klamm.memory.bytes",
    "klamm.metrics.users",
    "klamm.proxy.cors.origins",
    "klamm.proxy.instance.timeout.ms",
    "klamm.proxy.listeners",
    "klamm.proxy.peers",
    "klamm.proxy.protobuf.json",
    "klamm.proxy.strimzi.listeners",
    "klamm.registry.listeners",
    "klamm.sql.listeners",
    "klamm.standby.assumed",
    "klamm.standby.confirmed",
    "klamm.standby.short.outage.ms",
    "klamm.storage.access.key.id",
    "klamm.storage.endpoint",
    "klamm.storage.instance.credentials",
    "klamm.storage.kms.key.id",
    "klamm.storage.path.style.access",
    "klamm.storage.region",
    "klamm.storage.secret.access.key",
    "klamm.storage.url",
    "klamm.table.catalog.credential",
    "klamm.table.catalog.namespace",
    "klamm.table.catalog.scope",
    "klamm.table.catalog.token",
    "klamm.table.catalog.token.url",
    "klamm.table.catalog.url",
    "klamm.table.catalog.warehouse",
    "klamm.table.commit.interval.ms",
    "klamm.table.listeners",
    "klamm.table.shared.subjects",
    "klamm.table.snapshot.retention.ms",
    "klamm.table.url",
    "klamm.traces.headers",
    // Their rows allow only what the broker does anyway.
    "group.share.assignors",
    "group.streams.assignors",
    "principal.builder.class",
    "sasl.login.callback.handler.class",
    "sasl.oauthbearer.jwt.validator.class",
    // The content of the file shows its format.
    "ssl.keystore.type",
    "ssl.truststore.type",
];

/// Settings without which the broker does not look at some others.
const EVERYTHING_ON: &[(&str, &str)] = &[
    ("listeners", "SASL_SSL://:9092,SSL://:9093,CONTROLLER://:9094"),
    ("advertised.listeners", "SASL_SSL://:9092"),
    (
        "listener.security.protocol.map",
        "SASL_SSL:SASL_SSL,SSL:SSL,CONTROLLER:SASL_SSL",
    ),
    ("controller.listener.names", "CONTROLLER"),
    ("controller.quorum.voters", "1@one:9094,2@two:9094"),
    ("ssl.keystore.location", "/key.pem"),
    ("ssl.truststore.location", "/trusted.pem"),
    ("sasl.enabled.mechanisms", "OAUTHBEARER"),
    ("sasl.mechanism.controller.protocol", "OAUTHBEARER"),
    ("sasl.mechanism.inter.broker.protocol", "OAUTHBEARER"),
    ("sasl.oauthbearer.jwks.endpoint.url", "https://provider/keys"),
    ("sasl.oauthbearer.allow.unverified.audience", "true"),
    ("sasl.oauthbearer.allow.unverified.issuer", "true"),
    (
        "authorizer.class.name",
        "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    ),
    ("delegation.token.secret.key", "secret"),
    ("klamm.balance.enable", "true"),
];

#[test]
fn a_served_setting_of_the_broker_is_read_at_the_start_and_a_dynamic_one_after_each_change() {
    let assignments = EVERYTHING_ON.iter().map(|(name, value)| assignment(name, value));
    let config = load(&assignments.collect::<Vec<_>>(), None).unwrap().config;
    let at_start = Values::names_read_by(|| BrokerConfig::from_values(config.values.clone(), None));
    let after_change = Values::names_read_by(|| config.with_dynamic(&BTreeMap::new(), &BTreeMap::new()));
    let is_read = |setting: &Setting| match setting.dynamic {
        UpdateMode::ReadOnly => at_start.contains(setting.name),
        UpdateMode::PerBroker | UpdateMode::ClusterWide => after_change.contains(setting.name),
    };
    let unread: BTreeSet<&str> = table::broker_settings()
        .filter(|setting| setting.support == Support::Served && !is_read(setting))
        .map(|setting| setting.name)
        .collect();
    let known: BTreeSet<&str> = NOT_IN_BROKER_CONFIG.iter().copied().collect();
    let (forgotten, outdated) = (&unread - &known, &known - &unread);
    assert!(forgotten.is_empty(), "BrokerConfig does not read {forgotten:?}");
    assert!(
        outdated.is_empty(),
        "remove from NOT_IN_BROKER_CONFIG: {outdated:?}"
    );
}

/// The served settings of a table for which no value changes what `resolve` makes of `others`.
fn without_effect<T: PartialEq>(
    settings: &[Setting],
    others: &[(&str, &str)],
    resolve: impl Fn(&BTreeMap<String, String>) -> T,
) -> Vec<&'static str> {
    let others: BTreeMap<_, _> = others.iter().flat_map(|(name, value)| one(name, value)).collect();
    let before = resolve(&others);
    let has_effect = |setting: &Setting| {
        let mut values = values_around(setting);
        values.extend(["false", "*", "earliest"].map(str::to_owned));
        values.retain(|value| setting.check(value).is_ok());
        values.into_iter().any(|value| {
            let mut changed = others.clone();
            changed.insert(setting.name.to_owned(), value);
            resolve(&changed) != before
        })
    };
    let served = settings
        .iter()
        .filter(|setting| setting.support == Support::Served);
    served
        .filter(|setting| !has_effect(setting))
        .map(|setting| setting.name)
        .collect()
}

#[test]
fn a_served_setting_of_a_topic_a_group_or_client_metrics_has_an_effect() {
    let values = Values::default();
    let schemas = [
        ("confluent.key.schema.validation", "true"),
        ("confluent.value.schema.validation", "true"),
    ];
    let of_topic = |others| without_effect(table::TOPIC, others, |own| TopicConfig::resolve(&values, own));
    let (mut of_topic, of_tiered) = (of_topic(&schemas), of_topic(&[("remote.storage.enable", "true")]));
    of_topic.retain(|name| of_tiered.contains(name));
    // The binary and the controller read these from the metadata.
    assert_eq!(
        of_topic,
        [
            "klamm.mirror.rewind",
            "klamm.mirror.settled",
            "klamm.mirror.table",
            "klamm.table",
            "klamm.table.infer.columns",
            "klamm.table.version",
            "remote.log.delete.on.disable"
        ]
    );

    let dead_letters = [("errors.deadletterqueue.topic.name", "dlq.orders")];
    let of_group = without_effect(table::GROUP, &dead_letters, |own| {
        (
            [CONSUMER, SHARE, STREAMS].map(|kind| GroupTimes::resolve(kind, &values, own)),
            ShareRules::resolve(&values, own),
            StreamsRules::resolve(&values, own),
            DeadLetterRules::resolve(own),
        )
    });
    assert!(of_group.is_empty(), "{of_group:?}");

    let of_metrics = without_effect(table::CLIENT_METRICS, &[], ClientMetricsConfig::read);
    assert!(of_metrics.is_empty(), "{of_metrics:?}");
}

#[test]
fn a_broker_has_a_bounded_number_of_settings() {
    let mut node = Harness::new(&[]);
    let mut set = |numbers: std::ops::Range<usize>| {
        let configs = numbers.map(|number| AlterableConfig {
            name: format!("listener.name.l{number}.ssl.provider").into(),
            config_operation: 0,
            value: Some("any".into()),
        });
        let request = IncrementalAlterConfigsRequest {
            resources: vec![AlterConfigsResource {
                resource_type: BROKER,
                resource_name: "1".into(),
                configs: configs.collect(),
            }],
            validate_only: false,
        };
        expect_response!(IncrementalAlterConfigs, node.call(1, &request)).responses[0].error_code
    };
    let (taken, refused) = (ErrorCode::NONE, ErrorCode::POLICY_VIOLATION);
    assert_eq!(
        [0..1_001, 0..600, 600..1_001, 600..1_000].map(&mut set),
        [refused, taken, refused, taken]
    );
}
