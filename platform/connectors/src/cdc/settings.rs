//! The settings and other names that mean the same in all of Debezium's connectors.

use klamm_connect_runtime::names::{ConfigFinding, NameRule, SupportLevel, USE_KAFKA_CONNECT};
use klamm_connect_runtime::settings::{RawConfig, Setting, Type, items};

use super::hiding_check::{WHOLE_NAME, is_incomplete};
use super::masks::Mask;

pub(crate) const SIGNAL_ENABLED_CHANNELS: Setting = Setting::new(
    "signal.enabled.channels",
    Type::List,
    "source",
    "Where signals come from, besides the REST interface: source for that table, kafka for a topic.",
);
pub(crate) const SIGNAL_KAFKA_TOPIC: Setting = Setting::new(
    "signal.kafka.topic",
    Type::Text,
    "",
    "The topic with signals, whose key is topic.prefix; PREFIX-signal by default.",
);
pub(crate) const INCREMENTAL_SNAPSHOT_CHUNK_SIZE: Setting = Setting::new(
    "incremental.snapshot.chunk.size",
    Type::Number,
    "1024",
    "How many rows an incremental snapshot reads at a time.",
)
.at_least(1)
.at_most(100_000);
pub(crate) const TABLE_EXCLUDE_LIST: Setting = Setting::new(
    "table.exclude.list",
    Type::List,
    "",
    "Patterns of tables not to read.",
);
pub(crate) const COLUMN_EXCLUDE_LIST: Setting = Setting::new(
    "column.exclude.list",
    Type::List,
    "",
    "Patterns of columns not to read.",
);
pub(crate) const TOMBSTONES_ON_DELETE: Setting = Setting::new(
    "tombstones.on.delete",
    Type::Boolean,
    "true",
    "Whether a deletion is followed by a tombstone, so that compaction removes the row.",
);
pub(crate) const SKIPPED_OPERATIONS: Setting = Setting::new(
    "skipped.operations",
    Type::List,
    "t",
    "Operations to leave out: c, u, d, t; or none.",
);
pub(crate) const HEARTBEAT_TOPICS_PREFIX: Setting = Setting::new(
    "heartbeat.topics.prefix",
    Type::Text,
    "__debezium-heartbeat",
    "Where to.",
);
pub(crate) const MAX_BATCH_SIZE: Setting = Setting::new(
    "max.batch.size",
    Type::Number,
    "2048",
    "How many changes are read at once. If you set it, each such batch is committed alone.",
)
.at_least(1);
pub(crate) const SNAPSHOT_INCLUDE_COLLECTION_LIST: Setting = Setting::new(
    "snapshot.include.collection.list",
    Type::List,
    "",
    "Patterns of the tables that the snapshot reads; by default all captured ones.",
);
pub(crate) const SCHEMA_NAME_ADJUSTMENT_MODE: Setting = Setting::new(
    "schema.name.adjustment.mode",
    Type::Text,
    "none",
    "Whether the names of schemas are made valid for Avro.",
)
.one_of(&["none", "avro", "avro_unicode"]);
pub(crate) const FIELD_NAME_ADJUSTMENT_MODE: Setting = Setting::new(
    "field.name.adjustment.mode",
    Type::Text,
    "none",
    "Whether the names of fields are made valid for Avro.",
)
.one_of(&["none", "avro", "avro_unicode"]);
pub(crate) const PROVIDE_TRANSACTION_METADATA: Setting = Setting::new(
    "provide.transaction.metadata",
    Type::Boolean,
    "false",
    "Whether transactions get records for their begin and end, and changes their place in them.",
);
pub(crate) const TOPIC_TRANSACTION: Setting = Setting::new(
    "topic.transaction",
    Type::Text,
    "transaction",
    "The topic of those records, after the prefix.",
);
pub(crate) const TOPIC_HEARTBEAT_PREFIX: Setting = Setting::new(
    "topic.heartbeat.prefix",
    Type::Text,
    "",
    "The newer name of heartbeat.topics.prefix.",
);
pub(crate) const HEARTBEAT_ACTION_QUERY: Setting = Setting::new(
    "heartbeat.action.query",
    Type::Text,
    "",
    "A statement to run with each heartbeat.",
);

pub(crate) const PATTERNS: NameRule =
    NameRule::served("column.mask.* column.truncate.* snapshot.select.statement.overrides.*");
pub(crate) const QUEUES: NameRule = NameRule::without_effect(
    "max.queue.size max.queue.size.in.bytes queue.provider.type poll.interval.ms poll.dispatch.interval.ms \
         query.fetch.size snapshot.fetch.size snapshot.max.threads snapshot.max.threads.multiplier \
         legacy.snapshot.max.threads executor.shutdown.timeout.ms signal.poll.interval.ms signal.emit.failure.* \
         signal.kafka.poll.timeout.ms memory.management.*",
    "one task streams the rows, without queues",
);
pub(crate) const WATERMARKS: NameRule = NameRule::without_effect(
    "read.only incremental.snapshot.watermarking.strategy incremental.snapshot.allow.schema.changes",
    "incremental snapshots write nothing, and follow changes of columns",
);
pub(crate) const CUSTOM_MODES: NameRule = NameRule::without_effect(
    "snapshot.mode.custom.name snapshot.mode.configuration.based.* snapshot.locking.mode.custom.name \
         snapshot.query.mode.custom.name",
    "it only counts with a mode that is refused",
);
pub(crate) const INTERNALS: NameRule = NameRule::without_effect(
    "custom.metric.tags statistics.metrics.enabled custom.sanitize.pattern internal.* database.ApplicationName \
         topic.cache.size",
    "it concerns Debezium's own metrics, logs and caches",
);
pub(crate) const SIGNAL_CONSUMER: NameRule = NameRule::without_effect(
    "signal.kafka.bootstrap.servers signal.kafka.groupId signal.consumer.*",
    "signals are read from the worker's cluster, with its login",
);
pub(crate) const FAILURE_MODE: NameRule =
    NameRule::refused("event.processing.failure.handling.mode", "use errors.tolerance").unless(&["fail"]);
pub(crate) const QUERY_MODE: NameRule =
    NameRule::refused("snapshot.query.mode", "use snapshot.select.statement.overrides")
        .unless(&["select_all"]);
pub(crate) const GUARDRAIL: NameRule =
    NameRule::refused("guardrail.collections.max", "use table.include.list").unless(&["0"]);
pub(crate) const GUARDRAIL_ACTION: NameRule = NameRule::without_effect(
    "guardrail.collections.limit.action",
    "it only counts with guardrail.collections.max",
);
pub(crate) const ESCAPES: NameRule = NameRule::refused(
    "schema.name.adjustment.mode field.name.adjustment.mode",
    "names get no escapes",
)
.unless(&["none", "avro"]);
pub(crate) const SANITIZE: NameRule =
    NameRule::refused("sanitize.field.names", "use field.name.adjustment.mode").unless(&["false"]);
pub(crate) const METADATA_FACTORY: NameRule =
    NameRule::refused("transaction.metadata.factory", USE_KAFKA_CONNECT)
        .unless(&["io.debezium.pipeline.txmetadata.DefaultTransactionMetadataFactory"]);
pub(crate) const EXTRAS: NameRule = NameRule::refused(
    "include.schema.comments extended.headers.enabled openlineage.integration.enabled",
    USE_KAFKA_CONNECT,
)
.unless(&["false"]);
pub(crate) const OPENLINEAGE: NameRule = NameRule::without_effect(
    "openlineage.*",
    "it only counts with openlineage.integration.enabled",
);
pub(crate) const DRIVER: NameRule = NameRule::refused(
    "database.* driver.*",
    "the connection takes no further parameters of the JDBC driver",
);

/// Reports invalid masks, and masks and exclusions that can match no column.
pub(crate) fn review_masks(raw_config: &RawConfig) -> Vec<ConfigFinding> {
    let mut findings = Vec::new();
    for (name, patterns) in raw_config {
        let reason = match Mask::parse(name) {
            Some(Err(reason)) => Some(reason),
            None if name != "column.exclude.list" => None,
            _ => items(patterns)
                .find(|pattern| is_incomplete(pattern))
                .map(|pattern| format!("{pattern:.200} hides nothing. {WHOLE_NAME}")),
        };
        findings.extend(reason.map(|reason| ConfigFinding::new(name, SupportLevel::Unsafe, reason)));
    }
    findings
}

pub(crate) fn review_channels(raw_config: &RawConfig) -> Option<ConfigFinding> {
    let reason = "the channels are source and kafka; the REST interface always takes signals";
    items(raw_config.get("signal.enabled.channels")?)
        .any(|channel| !["source", "kafka"].contains(&channel))
        .then(|| ConfigFinding::new("signal.enabled.channels", SupportLevel::Refused, reason))
}
