//! The classes of converters, with the names of their settings.

use super::json::JSON;
use super::{apicurio, cloud_events, registry, registry_converter};
use crate::names::{self, ConfigFinding, NameRule, SupportLevel, USE_KAFKA_CONNECT};
use crate::settings::{RawConfig, SettingTables, below};

pub(crate) const CLOUD_EVENTS: &str = "io.debezium.converters.CloudEventsConverter";

/// Debezium's converters for the payloads of an outbox. The second is the later name of the first.
pub(crate) const BINARY: [&str; 2] = [
    "io.debezium.converters.BinaryDataConverter",
    "io.debezium.converters.ByteArrayConverter",
];

/// Their setting for the converter of all that is not bytes. Its own settings stand below this name.
pub(crate) const DELEGATE: &str = "delegate.converter.type";

/// A class, its settings, and its other names.
type Class = (&'static str, SettingTables, &'static [&'static [NameRule]]);

const CLASSES: &[Class] = &[
    (
        "org.apache.kafka.connect.json.JsonConverter",
        &[JSON],
        &[PLAIN, JSON_NAMES],
    ),
    (
        "io.confluent.connect.avro.AvroConverter",
        &[registry::SETTINGS, registry_converter::AVRO],
        &[REGISTRY, AVRO],
    ),
    (
        "io.confluent.connect.json.JsonSchemaConverter",
        &[registry::SETTINGS, registry_converter::JSON_SCHEMA],
        &[REGISTRY, JSON_SCHEMA],
    ),
    (
        "io.confluent.connect.protobuf.ProtobufConverter",
        &[registry::SETTINGS, registry_converter::PROTOBUF],
        &[REGISTRY, PROTOBUF],
    ),
    (
        apicurio::AVRO,
        &[apicurio::settings::REGISTRY, apicurio::settings::AVRO],
        &[apicurio::settings::NAMES],
    ),
    (
        apicurio::JSON,
        &[apicurio::settings::REGISTRY, JSON],
        &[apicurio::settings::NOT_IN_JSON, apicurio::settings::NAMES],
    ),
    (CLOUD_EVENTS, &[cloud_events::SETTINGS], &[cloud_events::NAMES]),
    (
        "org.apache.kafka.connect.storage.StringConverter",
        &[],
        &[PLAIN, SCHEMALESS, TEXT],
    ),
    (
        "org.apache.kafka.connect.converters.ByteArrayConverter",
        &[],
        &[PLAIN, SCHEMALESS],
    ),
    (
        "org.apache.kafka.connect.converters.ShortConverter",
        &[],
        &[PLAIN, SCHEMALESS],
    ),
    (
        "org.apache.kafka.connect.converters.IntegerConverter",
        &[],
        &[PLAIN, SCHEMALESS],
    ),
    (
        "org.apache.kafka.connect.converters.LongConverter",
        &[],
        &[PLAIN, SCHEMALESS],
    ),
    (
        "org.apache.kafka.connect.converters.FloatConverter",
        &[],
        &[PLAIN, SCHEMALESS],
    ),
    (
        "org.apache.kafka.connect.converters.DoubleConverter",
        &[],
        &[PLAIN, SCHEMALESS],
    ),
    (BINARY[0], &[], &[PLAIN, SCHEMALESS, DELEGATING]),
    (BINARY[1], &[], &[PLAIN, SCHEMALESS, DELEGATING]),
];

const DELEGATING: &[NameRule] = &[NameRule::served(
    "delegate.converter.type delegate.converter.type.*",
)];

const PLAIN: &[NameRule] = &[
    NameRule::without_effect(
        "schema.registry.* basic.auth.*",
        "this converter uses no registry",
    ),
    NameRule::without_effect("converter.type", "the converter's place decides that"),
];

const SCHEMALESS: &[NameRule] = &[NameRule::without_effect(
    "schemas.enable",
    "this converter writes no schemas",
)];

const TEXT: &[NameRule] =
    &[NameRule::refused("converter.encoding", "text is UTF-8").unless(&["UTF-8", "UTF8"])];

const JSON_NAMES: &[NameRule] = &[
    NameRule::without_effect("schemas.cache.size", "the cache has a fixed size"),
    NameRule::served("schema.content"),
];

const REGISTRY: &[NameRule] = &[
    NameRule::served("schema.registry.basic.auth.user.info"),
    NameRule::without_effect("schemas.enable", "the schemas are always in the registry"),
    NameRule::without_effect(
        "schemas.cache.config schemas.cache.size max.schemas.per.subject latest.cache.size latest.cache.ttl.sec",
        "the cache has a fixed size",
    ),
    NameRule::without_effect(
        "http.connect.timeout.ms http.read.timeout.ms max.retries retries.wait.ms retries.max.wait.ms",
        "a registry that does not answer is asked again, as errors.retry.timeout says",
    ),
    NameRule::without_effect(
        "latest.compatibility.strict id.compatibility.strict",
        "each record is checked against the registered schema",
    ),
    NameRule::without_effect(
        "schema.registry.ssl.truststore.type schema.registry.ssl.keystore.type",
        "the file shows its type",
    ),
    NameRule::unsafe_to_ignore(
        "rule.*",
        "rules, such as the encryption of fields, are not applied",
    ),
    NameRule::refused(
        "normalize.schemas scrub.invalid.names generalized.sum.type.support schema.reflection",
        "schemas are registered as the records have them",
    )
    .unless(&["false"]),
    NameRule::refused("connect.meta.data", "schemas keep Connect's names and parameters").unless(&["true"]),
    NameRule::refused("ignore.default.for.nullables", "null stays null").unless(&["true"]),
    NameRule::refused(
        "use.schema.id use.latest.with.metadata",
        "a schema comes from the records, or with use.latest.version from their subject",
    )
    .unless(&["-1"]),
    NameRule::refused(
        "context.name.strategy reference.subject.name.strategy schema.format",
        "subjects are named after their topics",
    ),
    NameRule::refused(
        "bearer.auth.* proxy.* schema.registry.ssl.*",
        "the registry is reached directly, with a password or a keystore",
    ),
];

const AVRO: &[NameRule] = &[
    NameRule::without_effect("specific.avro.reader avro.use.logical.type.converters", "there are no Java classes"),
    NameRule::refused(
        "discard.type.doc.default allow.optional.map.keys flatten.singleton.unions avro.remove.java.properties",
        "the mapping to Avro is the default one",
    )
    .unless(&["false"]),
];

const JSON_SCHEMA: &[NameRule] = &[
    NameRule::refused("object.additional.properties", "the mapping to JSON Schema is the default one").unless(&["true"]),
    NameRule::refused(
        "use.optional.for.nonrequired flatten.singleton.unions json.fail.invalid.schema json.write.dates.iso8601",
        "the mapping to JSON Schema is the default one",
    )
    .unless(&["false"]),
];

const PROTOBUF: &[NameRule] = &[NameRule::refused(
    "enhanced.protobuf.schema.support int.for.enums wrapper.for.raw.primitives generate.struct.for.nulls \
     generate.index.for.unions",
    "the mapping to Protobuf is the default one",
)
.unless(&["false"])];

/// The names that are not supported below `key.converter` or `value.converter`.
pub fn review(raw_config: &RawConfig, role: &str) -> Vec<ConfigFinding> {
    let prefix = format!("{role}.");
    let options = below(raw_config, &prefix);
    let class = raw_config.get(role).map_or("", |class| class.trim());
    let findings = match CLASSES.iter().find(|(known, ..)| names::is_class(class, known)) {
        Some((CLOUD_EVENTS, ..)) if cloud_events::is_avro(&options, "data.serializer.type") => {
            review_avro_events(&options)
        }
        // Without a Codec of its own, it would be taken for Confluent's class.
        Some((apicurio::AVRO, ..)) if role.ends_with(DELEGATE) || has_only_confluents_url(&options) => {
            let reason = "Apicurio's AvroConverter needs apicurio.registry.url, and cannot be a delegate; with \
                          schema.registry.url, use io.confluent.connect.avro.AvroConverter";
            return vec![ConfigFinding::new(role, SupportLevel::Refused, reason)];
        }
        Some((_, tables, rows)) => names::review(tables, rows, &options),
        None if class.is_empty() => {
            let reason =
                format!("set {role} too, as the worker's converter takes no settings from a connector");
            let set = options.into_iter().filter(|(_, value)| !value.trim().is_empty());
            set.map(|(name, _)| ConfigFinding::new(name, SupportLevel::Refused, reason.clone()))
                .collect()
        }
        None if class.contains("${") => Vec::new(),
        None => {
            return vec![ConfigFinding::new(
                role,
                SupportLevel::Refused,
                format!("{class}: {USE_KAFKA_CONNECT}"),
            )];
        }
    };
    let mut findings: Vec<ConfigFinding> = findings.into_iter().map(|found| found.below(&prefix)).collect();
    if is_binary(class) && !role.ends_with(DELEGATE) {
        findings.extend(review(raw_config, &format!("{prefix}{DELEGATE}")));
    }
    findings
}

/// The names of `CloudEventsConverter` with data in Avro.
fn review_avro_events(options: &RawConfig) -> Vec<ConfigFinding> {
    const APICURIO: &[NameRule] = &[NameRule::refused("apicurio.*", USE_KAFKA_CONNECT)];
    let events = match cloud_events::is_avro(options, "serializer.type") {
        true => cloud_events::AVRO_EVENTS,
        false => &[],
    };
    let rows = [events, cloud_events::AVRO_DATA, cloud_events::NAMES];
    let mut findings = names::review(&[cloud_events::SETTINGS], &rows, options);
    let avro = names::review(
        &[registry::SETTINGS, registry_converter::AVRO],
        &[REGISTRY, AVRO, APICURIO],
        &below(options, "avro."),
    );
    findings.extend(avro.into_iter().map(|found| found.below("avro.")));
    findings
}

/// Whether the settings of a converter name a registry for Confluent's classes, and none for Apicurio's.
pub(crate) fn has_only_confluents_url(options: &RawConfig) -> bool {
    options.contains_key("schema.registry.url") && !options.contains_key("apicurio.registry.url")
}

/// Whether a class is one of [`BINARY`]. Without a package, `ByteArrayConverter` is Kafka's.
pub(crate) fn is_binary(class: &str) -> bool {
    names::is_class(class, BINARY[0]) || class == BINARY[1]
}
