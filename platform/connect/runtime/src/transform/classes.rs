//! The classes of transformations and predicates, with the names of their settings.

use super::transformation::{Transform, TransformOptions};
use super::{
    cast, fields, headers, logical_table, now, outbox, read_to_insert, route, times, timezone, tombstones,
    unwrap,
};
use crate::ConnectError;
use crate::names::{self, ConfigFinding, NameRule, SupportLevel, USE_KAFKA_CONNECT};
use crate::settings::{RawConfig, below, items};

type TransformFactory = fn(&TransformOptions) -> Result<Box<dyn Transform>, ConnectError>;

/// Lists each class with its package, its supported settings, and the function that builds it.
macro_rules! classes {
    ($($package:literal $class:literal, $served:literal, $make:path;)*) => {
        &[$((
            concat!($package, ".", $class),
            NameRule::served($served),
            |options| Ok(Box::new($make(options)?)),
        )),*]
    };
}

const TRANSFORMATIONS: &[(&str, NameRule, TransformFactory)] = classes! {
    "org.apache.kafka.connect.transforms" "Cast", "spec", cast::Cast::from_options;
    "org.apache.kafka.connect.transforms" "DropHeaders", "headers", headers::DropHeaders::from_options;
    "org.apache.kafka.connect.transforms" "ExtractField", "field field.syntax.version", fields::ExtractField::from_options;
    "org.apache.kafka.connect.transforms" "Filter", "", route::Filter::from_options;
    "org.apache.kafka.connect.transforms" "Flatten", "delimiter", fields::Flatten::from_options;
    "org.apache.kafka.connect.transforms" "HeaderFrom", "fields headers operation", headers::HeaderFrom::from_options;
    "org.apache.kafka.connect.transforms" "HoistField", "field", fields::HoistField::from_options;
    "org.apache.kafka.connect.transforms" "InsertField",
        "topic.field partition.field offset.field timestamp.field static.field static.value", fields::InsertField::from_options;
    "org.apache.kafka.connect.transforms" "InsertHeader", "header value.literal", headers::InsertHeader::from_options;
    "org.apache.kafka.connect.transforms" "MaskField", "fields replacement", fields::MaskField::from_options;
    "org.apache.kafka.connect.transforms" "RegexRouter", "regex replacement", route::RegexRouter::from_options;
    "org.apache.kafka.connect.transforms" "ReplaceField",
        "include exclude whitelist blacklist renames", fields::ReplaceField::from_options;
    "org.apache.kafka.connect.transforms" "SetSchemaMetadata",
        "schema.name schema.version", fields::SetSchemaMetadata::from_options;
    "org.apache.kafka.connect.transforms" "TimestampConverter",
        "field target.type format unix.precision", times::TimestampConverter::from_options;
    "org.apache.kafka.connect.transforms" "TimestampRouter",
        "topic.format timestamp.format", route::TimestampRouter::from_options;
    "org.apache.kafka.connect.transforms" "ValueToKey", "fields", fields::ValueToKey::from_options;
    "io.confluent.connect.transforms" "TombstoneHandler", "behavior", tombstones::TombstoneHandler::from_options;
    "io.debezium.transforms" "ExtractNewRecordState",
        "delete.tombstone.handling.mode delete.handling.mode drop.tombstones route.by.field add.fields \
         add.fields.prefix add.headers add.headers.prefix", unwrap::ExtractNewRecordState::from_options;
    "io.debezium.transforms" "UnwrapFromEnvelope",
        "delete.handling.mode drop.deletes drop.tombstones operation.header add.source.fields",
        unwrap::ExtractNewRecordState::from_legacy_options;
    "io.debezium.connector.mysql.transforms" "ReadToInsertEvent", "", read_to_insert::ReadToInsertEvent::from_options;
    "io.debezium.transforms" "ByLogicalTableRouter",
        "topic.regex topic.replacement key.enforce.uniqueness key.field.name key.field.regex key.field.replacement",
        logical_table::LogicalTableRouter::from_options;
    "io.debezium.transforms" "ToLogicalTopicRouter",
        "topic.regex topic.replacement key.enforce.uniqueness key.field.name key.field.regex key.field.replacement",
        logical_table::LogicalTableRouter::from_options;
    "io.debezium.transforms" "TimezoneConverter",
        "converted.timezone include.list exclude.list", timezone::TimezoneConverter::from_options;
    "com.github.jcustenborder.kafka.connect.transform.common" "TimestampNowField",
        "fields target.type", now::TimestampNowField::from_options;
    "io.debezium.transforms.outbox" "EventRouter",
        "table.op.invalid.behavior table.field.event.id table.field.event.key table.field.event.timestamp \
         table.field.event.payload table.fields.additional.placement table.field.additional.missing \
         table.expand.json.payload table.json.payload.null.behavior table.json.payload.empty.array.behavior \
         route.by.field route.topic.regex route.topic.replacement route.tombstone.on.empty.payload",
        outbox::EventRouter::from_options;
};

/// The other names of all transformations.
const OTHERS: &[NameRule] = &[
    NameRule::served("type predicate negate"),
    NameRule::refused("replace.null.with.default", "null stays null").unless(&["false"]),
    NameRule::unsafe_to_ignore(
        "field.syntax.version",
        "apply Flatten first, or one transformation for each level",
    )
    .unless(&["V1"]),
    NameRule::unsafe_to_ignore("drop.fields.header.name", "use ReplaceField"),
    NameRule::without_effect(
        "drop.fields.from.key drop.fields.keep.schema.compatible",
        "it only counts with drop.fields.header.name",
    ),
    NameRule::without_effect(
        "logical.table.cache.size logical.destination.cache.size",
        "the cache has a fixed size",
    ),
    NameRule::without_effect(
        "table.field.event.type table.field.event.payload.id",
        "Debezium does not read it either; use table.fields.additional.placement or table.field.event.key",
    ),
    NameRule::refused("add.amount", "the field gets the present time").unless(&["0"]),
    NameRule::without_effect("add.chronounit", "it only counts with add.amount"),
    NameRule::without_effect("tracing.*", "there are no traces"),
    NameRule::refused("table.field.event.schema.version", "use SetSchemaMetadata"),
    NameRule::refused(
        "schema.name.adjustment.mode field.name.adjustment.mode",
        "use SetSchemaMetadata or ReplaceField",
    )
    .unless(&["none"]),
];

const PREDICATES: &[(&str, NameRule)] = &[
    (
        "org.apache.kafka.connect.transforms.predicates.HasHeaderKey",
        NameRule::served("type name"),
    ),
    (
        "org.apache.kafka.connect.transforms.predicates.RecordIsTombstone",
        NameRule::served("type"),
    ),
    (
        "org.apache.kafka.connect.transforms.predicates.TopicNameMatches",
        NameRule::served("type pattern"),
    ),
];

/// Builds a transformation. The package does not count here: [`review`] refuses a class from another package in new
/// settings, and lets a stored connector go on with it if that is safe.
pub(crate) fn transform(options: &TransformOptions) -> Result<Box<dyn Transform>, ConnectError> {
    let class = options.class()?;
    match TRANSFORMATIONS
        .iter()
        .find(|(known, ..)| names::is_class(class, known))
    {
        Some((_, _, make)) => make(options),
        None => Err(options.fault(
            "type",
            &format!("there is no transformation {class}. {USE_KAFKA_CONNECT}"),
        )),
    }
}

/// The names that are not supported below `transforms.` and `predicates.`.
pub fn review(raw_config: &RawConfig) -> Vec<ConfigFinding> {
    let transformations: Vec<_> = TRANSFORMATIONS
        .iter()
        .map(|(class, served, _)| (*class, *served))
        .collect();
    let mut findings = review_list(raw_config, "transforms", &transformations, OTHERS);
    findings.extend(review_list(raw_config, "predicates", PREDICATES, &[]));
    findings
}

fn review_list(
    raw_config: &RawConfig,
    list: &str,
    classes: &[(&str, NameRule)],
    others: &[NameRule],
) -> Vec<ConfigFinding> {
    let mut findings = Vec::new();
    let mut unlisted = below(raw_config, &format!("{list}."));
    for alias in items(raw_config.get(list).map_or("", String::as_str)) {
        let prefix = format!("{list}.{alias}.");
        let options = below(raw_config, &prefix);
        for name in options.keys() {
            unlisted.remove(&format!("{alias}.{name}"));
        }
        let Some(class) = options.get("type").filter(|class| !class.contains("${")) else {
            continue;
        };
        let class = class.trim().split('$').next().unwrap_or_default();
        let found = match classes.iter().find(|(known, _)| names::is_class(class, known)) {
            Some((_, served)) => names::review(&[], &[&[*served], others], &options),
            None => {
                // Kafka's classes of these names would drop all records, or hide other fields.
                let verdict = match class.rsplit('.').next() {
                    Some("Filter" | "MaskField" | "ReplaceField") => SupportLevel::Unsafe,
                    _ => SupportLevel::Refused,
                };
                vec![ConfigFinding::new(
                    "type",
                    verdict,
                    format!("{class}: {USE_KAFKA_CONNECT}"),
                )]
            }
        };
        findings.extend(found.into_iter().map(|found| found.below(&prefix)));
    }
    let ignored = |(name, value): (String, String)| {
        // Its fields would be published.
        let is_mask = name.rsplit('.').next() == Some("type") && value.contains("MaskField");
        let verdict = if is_mask {
            SupportLevel::Refused
        } else {
            SupportLevel::Unknown
        };
        ConfigFinding::new(
            format!("{list}.{name}"),
            verdict,
            format!("{list} does not list it"),
        )
    };
    findings.extend(unlisted.into_iter().map(ignored));
    findings
}
