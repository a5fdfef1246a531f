//! The names of Debezium's connector that are not in the table of settings.

use klamm_connect_runtime::names::{ConfigFinding, NameRule, SupportLevel, USE_KAFKA_CONNECT};
use klamm_connect_runtime::settings::RawConfig;

use crate::cdc::settings as common;

pub(crate) const NAMES: &[NameRule] = &[
    common::PATTERNS,
    common::QUEUES,
    NameRule::without_effect(
        "slot.max.retries slot.retry.delay.ms retriable.restart.connector.wait.ms errors.max.retries \
         connection.validation.timeout.ms database.query.timeout.ms database.connectTimeout database.loginTimeout \
         database.socketTimeout database.tcpKeepAlive lsn.flush.timeout.*",
        "the task is tried again, as errors.retry.timeout says",
    ),
    NameRule::without_effect(
        "snapshot.delay.ms streaming.delay.ms snapshot.isolation.mode snapshot.tables.order.by.row.count",
        "the snapshot is one consistent view, and the log continues exactly behind it",
    ),
    common::WATERMARKS,
    NameRule::without_effect("schema.refresh.mode", "the schema follows each change of a table"),
    NameRule::without_effect(
        "offset.mismatch.strategy",
        "a slot that does not fit the offset always ends the task",
    ),
    common::CUSTOM_MODES,
    common::INTERNALS,
    common::SIGNAL_CONSUMER,
    NameRule::without_effect(
        "database.server.name database.server.id database.history database.history.* schema.history.* \
         include.schema.changes database.include.list database.exclude.list database.whitelist table.ignore.builtin",
        "Debezium's connector for PostgreSQL does not use it either",
    ),
    NameRule::without_effect(
        "schema.whitelist schema.blacklist table.whitelist table.blacklist column.whitelist column.blacklist",
        "Debezium no longer reads it",
    ),
    NameRule::unsafe_to_ignore("flush.lsn.source", "the slot always moves on").unless(&["true"]),
    NameRule::unsafe_to_ignore("lsn.flush.mode", "the slot always moves on")
        .unless(&["connector", "connector_and_driver"]),
    NameRule::unsafe_to_ignore(
        "message.prefix.include.list",
        "logical messages are not captured; use an outbox table",
    ),
    NameRule::refused("message.prefix.exclude.list", "logical messages are not captured").unless(&[".*"]),
    common::FAILURE_MODE,
    NameRule::refused("snapshot.locking.mode", "a class of your own cannot be loaded")
        .unless(&["none", "shared"]),
    common::QUERY_MODE,
    NameRule::refused(
        "money.fraction.digits",
        "money has the digits of the server's lc_monetary",
    )
    .unless(&["2"]),
    NameRule::refused("xmin.fetch.interval.ms", "source.xmin is null").unless(&["0"]),
    common::GUARDRAIL,
    common::GUARDRAIL_ACTION,
    common::ESCAPES,
    common::SANITIZE,
    NameRule::refused("topic.naming.strategy", "use topic.delimiter or RegexRouter")
        .unless(&["io.debezium.schema.SchemaTopicNamingStrategy"]),
    common::METADATA_FACTORY,
    NameRule::refused("sourceinfo.struct.maker", USE_KAFKA_CONNECT)
        .unless(&["io.debezium.connector.postgresql.PostgresSourceInfoStructMaker"]),
    common::EXTRAS,
    common::OPENLINEAGE,
    NameRule::refused(
        "converters notification.* slot.stream.params column.propagate.source.type \
         datatype.propagate.source.type topic.heartbeat.name",
        USE_KAFKA_CONNECT,
    ),
    NameRule::refused("database.initial.statements", "use ALTER ROLE ... SET"),
    common::DRIVER,
];

/// Finds unsupported settings that the tables of settings and names cannot express.
pub(crate) fn review(raw_config: &RawConfig) -> Vec<ConfigFinding> {
    let text = |name: &str| raw_config.get(name).map_or("", |value| value.trim());
    let mut findings = common::review_masks(raw_config);
    // Without its successor, Debezium ignores such a list and captures everything.
    for what in ["schema", "table", "column"] {
        for (old, new) in [("whitelist", "include.list"), ("blacklist", "exclude.list")] {
            let (old, new) = (format!("{what}.{old}"), format!("{what}.{new}"));
            if !text(&old).is_empty() && text(&new).is_empty() {
                findings.push(ConfigFinding::new(
                    old,
                    SupportLevel::Unsafe,
                    format!("its name is {new}"),
                ));
            }
        }
    }
    findings.extend(common::review_channels(raw_config));
    findings.extend(super::post_processors::review(raw_config));
    findings
}
