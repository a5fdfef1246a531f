//! The list of the built-in connectors.

use klamm_connect_runtime::connector::Sink;
use klamm_connect_runtime::plugins::{NameTables, PluginList};
use klamm_connect_runtime::settings::SettingTables;
use klamm_connect_runtime::worker::{common_settings, sink};

use crate::search::{Search, settings as own};

const CONFLUENT: (SettingTables, NameTables) = (
    &[
        common_settings::CONNECTOR,
        common_settings::SINK,
        own::COMMON,
        own::CONFLUENT,
    ],
    &[
        common_settings::CONNECTOR_NAMES,
        sink::NAMES,
        own::COMMON_NAMES,
        own::CONFLUENT_NAMES,
    ],
);
const AIVEN: (SettingTables, NameTables) = (
    &[
        common_settings::CONNECTOR,
        common_settings::SINK,
        own::COMMON,
        own::AIVEN,
    ],
    &[
        common_settings::CONNECTOR_NAMES,
        sink::NAMES,
        own::COMMON_NAMES,
        own::AIVEN_NAMES,
    ],
);
const AIVEN_ELASTICSEARCH: (SettingTables, NameTables) = (
    &[
        common_settings::CONNECTOR,
        common_settings::SINK,
        own::COMMON,
        own::AIVEN_ELASTICSEARCH,
    ],
    &[
        common_settings::CONNECTOR_NAMES,
        sink::NAMES,
        own::COMMON_NAMES,
        own::AIVEN_ELASTICSEARCH_NAMES,
    ],
);

/// The classes of the sink for Elasticsearch and OpenSearch.
const SEARCH_CLASSES: &[(&str, (SettingTables, NameTables))] = &[
    (Search::CLASS, CONFLUENT),
    ("io.aiven.kafka.connect.opensearch.OpenSearchSinkConnector", AIVEN),
    // Aiven's spelling before its version 4.
    ("io.aiven.kafka.connect.opensearch.OpensearchSinkConnector", AIVEN),
    (
        "io.aiven.connect.elasticsearch.ElasticsearchSinkConnector",
        AIVEN_ELASTICSEARCH,
    ),
];

/// The connectors that are part of Klamm.
pub fn built_in() -> PluginList {
    PluginList::default()
        .source::<crate::jdbc::source::JdbcSource>()
        .source::<crate::cdc::PostgresSource>()
        .source::<crate::cdc::MySqlSource>()
        .source::<crate::cdc::MariaDbSource>()
        .sink::<crate::jdbc::sink::JdbcSink>()
        .sink::<crate::jdbc::sink::DebeziumSink>()
        .sink::<crate::redis::Redis>()
        .sink::<crate::redis::RedisCache>()
        .sink::<crate::clickhouse::ClickHouse>()
        .sink_as::<Search>(SEARCH_CLASSES)
        .sink::<crate::s3::S3>()
        .source::<crate::file::FileSource>()
        .sink::<crate::file::FileSink>()
        .source::<crate::datagen::Datagen>()
        .source::<crate::program::ProgramSource>()
        .sink::<crate::program::ProgramSink>()
}

#[cfg(test)]
mod tests {
    use klamm_connect_runtime::names::SupportLevel::{self, Refused, Unknown, Unsafe, WithoutEffect};

    use super::*;

    fn verdicts(class: &str, settings: &str) -> Vec<SupportLevel> {
        let pairs = settings
            .split_whitespace()
            .filter_map(|pair| pair.split_once('='));
        let raw_config = pairs
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect();
        let findings = built_in().find(class).unwrap().review(&raw_config);
        findings.iter().map(|found| found.verdict).collect()
    }

    #[test]
    fn a_class_counts_with_its_whole_name_and_a_setting_with_its_class() {
        let cases: &[(&str, &[SupportLevel])] = &[
            (
                "transforms=t transforms.t.type=org.apache.kafka.connect.transforms.Filter",
                &[],
            ),
            (
                "transforms=t transforms.t.type=io.debezium.transforms.Filter transforms.t.condition=x",
                &[Unsafe],
            ),
            (
                "transforms=t transforms.t.type=com.example.Flatten$Value",
                &[Refused],
            ),
            (
                "transforms=t transforms.t.type=Cast$Key transforms.t.spek=x transforms.u.type=x",
                &[Unknown, Unknown],
            ),
            (
                "predicates=p predicates.p.type=com.example.HasHeaderKey",
                &[Refused],
            ),
            ("value.converter=com.example.AvroConverter", &[Refused]),
            (
                "value.converter=io.apicurio.registry.utils.converter.AvroConverter value.converter.schema.registry.url=x",
                &[Refused],
            ),
            (
                "key.converter=ExtJsonConverter key.converter.apicurio.auth.client.id=x key.converter.apicurio.auth.username=x \
                 key.converter.apicurio.registry.find-latest=true key.converter.apicurio.use-id=contentId",
                &[Refused, WithoutEffect, Unknown],
            ),
            (
                "key.converter=StringConverter key.converter.schemas.enable=false",
                &[WithoutEffect],
            ),
            (
                "key.converter=AvroConverter key.converter.rule.executors=x",
                &[Unsafe],
            ),
            ("key.converter.schemas.enable=false", &[Refused]),
            (
                "producer.override.max.request.size=9 topic.creation.default.cleanup.policy=compact",
                &[],
            ),
            (
                "producer.override.bootstrap.servers=x producer.override.partitioner.class=x",
                &[Unsafe, Refused],
            ),
            (
                "column.mask.with.4.chars=s.t.a column.mask.hash.MD2.with.salt.x=s.t.b",
                &[Unsafe],
            ),
            (
                "column.mask.with.4.chars=t.a column.exclude.list=b",
                &[Unsafe, Unsafe],
            ),
            (
                "topic.creation.groups=a topic.creation.a.include=x topic.creation.b.include=x topic.creation.enable=true",
                &[WithoutEffect, Unknown],
            ),
            (
                "value.converter=BinaryDataConverter value.converter.delegate.converter.type=JsonConverter \
                 value.converter.delegate.converter.type.schemas.enable=false value.converter.delegate.converter.type.x=y",
                &[Unknown],
            ),
            ("table.whitelist=a", &[WithoutEffect, Unsafe]),
            ("table.whitelist=a table.include.list=a", &[WithoutEffect]),
        ];
        for (settings, expected) in cases {
            assert_eq!(verdicts("PostgresConnector", settings), *expected, "{settings}");
        }
        assert_eq!(
            verdicts("JdbcSourceConnector", "connection.url=jdbc:db2://h/d"),
            [Refused]
        );
    }

    #[test]
    fn every_name_of_the_original_sources_is_known() {
        for (class, names) in [
            ("PostgresConnector", include_str!("cdc/postgres/debezium-3.7.txt")),
            ("MySqlConnector", include_str!("cdc/mysql/debezium-3.7.txt")),
            (
                "JdbcSourceConnector",
                include_str!("jdbc/source/confluent-10.txt"),
            ),
        ] {
            for name in names.lines() {
                assert!(
                    !verdicts(class, &format!("{name}=x")).contains(&Unknown),
                    "{name}"
                );
            }
        }
    }
}
