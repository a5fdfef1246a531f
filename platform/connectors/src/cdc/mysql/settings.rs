//! The settings of Debezium's connectors for MySQL and MariaDB, and their other names.

use klamm_connect_runtime::names::{ConfigFinding, NameRule, SupportLevel, USE_KAFKA_CONNECT};
use klamm_connect_runtime::settings::{RawConfig, Setting, Type, items};
use klamm_protocol::CollectMap;

use crate::cdc::settings as common;
use crate::mysql::Address;

#[rustfmt::skip]
pub(crate) const SOURCE: &[Setting] = &[
    Setting::required("database.hostname", Type::Text, "Where MySQL or MariaDB is."),
    Setting::new("database.port", Type::Number, "3306", "Its port.").at_least(1).at_most(65_535),
    Setting::required("database.user", Type::Text, "The user; it needs SELECT, RELOAD, REPLICATION SLAVE and REPLICATION CLIENT."),
    Setting::new("database.password", Type::Password, "", "Its password."),
    Setting::new("database.server.id", Type::Number, "", "The id under which the log is read, which no other replica may have; by default derived from the connector's name.").at_least(1).at_most(u32::MAX as i64),
    Setting::new("database.ssl.mode", Type::Text, "", "Whether the connection has to be encrypted: disabled, preferred (the default), required, verify_ca or verify_identity."),
    Setting::new("database.ssl.truststore", Type::Text, "", "The file with the authorities for the server's certificate; by default those of the operating system."),
    Setting::new("database.ssl.truststore.password", Type::Password, "", "The password of that file."),
    Setting::new("database.ssl.keystore", Type::Text, "", "The file with the client's certificate and key."),
    Setting::new("database.ssl.keystore.password", Type::Password, "", "The password of that file."),
    Setting::new("connect.timeout.ms", Type::Number, "30000", "The time limit for connecting and logging in.").at_least(0),
    Setting::new("topic.prefix", Type::Text, "", "Required: a table's topic is PREFIX.DATABASE.TABLE."),
    Setting::new("snapshot.mode", Type::Text, "initial", "When to read the tables before their changes.")
        .one_of(&["initial", "always", "initial_only", "no_data", "schema_only", "never", "when_needed", "recovery", "schema_only_recovery"]),
    Setting::new("snapshot.locking.mode", Type::Text, "minimal", "Whether MySQL stops all writes for a moment to find the snapshot's position; with none, some changes come twice.")
        .one_of(&["minimal", "minimal_percona", "minimal_percona_no_table_locks", "extended", "none"]),
    Setting::new("snapshot.lock.timeout.ms", Type::Number, "10000", "How long a request for those locks may wait at most. The first requests wait for a second."),
    common::SNAPSHOT_INCLUDE_COLLECTION_LIST,
    Setting::new("snapshot.select.statement.overrides", Type::List, "", "Tables that the snapshot reads with the query in snapshot.select.statement.overrides.DATABASE.TABLE."),
    Setting::new("signal.data.collection", Type::Text, "", "DATABASE.TABLE with the columns id, type and data: each new row is a signal, such as execute-snapshot."),
    common::SIGNAL_ENABLED_CHANNELS,
    common::SIGNAL_KAFKA_TOPIC,
    common::INCREMENTAL_SNAPSHOT_CHUNK_SIZE,
    Setting::new("database.include.list", Type::List, "", "Patterns of the databases to read."),
    Setting::new("database.exclude.list", Type::List, "", "Patterns of databases not to read."),
    Setting::new("table.include.list", Type::List, "", "Patterns of the tables to read, matched with database.table."),
    common::TABLE_EXCLUDE_LIST,
    Setting::new("column.include.list", Type::List, "", "Patterns of the columns to read, matched with database.table.column."),
    common::COLUMN_EXCLUDE_LIST,
    Setting::new("message.key.columns", Type::Text, "", "Keys to use instead of primary keys: database.table:column,column;..."),
    Setting::new("include.schema.changes", Type::Boolean, "true", "Whether statements that define captured tables are written to the topic PREFIX."),
    Setting::new("include.query", Type::Boolean, "false", "Whether changes have the statement that made them, if the server logs it. It is refused if columns are hidden."),
    common::TOMBSTONES_ON_DELETE,
    common::SKIPPED_OPERATIONS,
    Setting::new("skip.messages.without.change", Type::Boolean, "false", "Whether to leave out updates that change no captured column."),
    Setting::new("decimal.handling.mode", Type::Text, "precise", "What DECIMAL columns become.").one_of(&["precise", "double", "string"]),
    Setting::new("bigint.unsigned.handling.mode", Type::Text, "", "What BIGINT UNSIGNED becomes: with long, values from 2^63 on are negative; precise is a decimal; by default such a value ends the task.").one_of(&["", "long", "precise"]),
    Setting::new("time.precision.mode", Type::Text, "adaptive_time_microseconds", "The types for dates and times.").one_of(&["adaptive_time_microseconds", "connect"]),
    Setting::new("enable.time.adjuster", Type::Boolean, "false", "Whether years below 100 are moved to 1970 to 2069."),
    Setting::new("binary.handling.mode", Type::Text, "bytes", "What binary columns become.").one_of(&["bytes", "base64", "base64-url-safe", "hex"]),
    Setting::new("converters", Type::List, "", "Names of converters, each with NAME.type; TinyIntOneToBooleanConverter is supported."),
    Setting::new("event.converting.failure.handling.mode", Type::Text, "fail", "Whether a value that its schema cannot hold ends the task, or becomes null with a warning.").one_of(&["fail", "warn", "skip"]),
    common::SCHEMA_NAME_ADJUSTMENT_MODE,
    common::FIELD_NAME_ADJUSTMENT_MODE,
    common::PROVIDE_TRANSACTION_METADATA,
    common::TOPIC_TRANSACTION,
    Setting::new("topic.delimiter", Type::Text, ".", "What separates prefix, database and table in the name of a topic."),
    Setting::new("heartbeat.interval.ms", Type::Number, "0", "How often a heartbeat is written; 0 for never. The position does not need it to advance.").at_least(0),
    common::HEARTBEAT_TOPICS_PREFIX,
    common::TOPIC_HEARTBEAT_PREFIX,
    common::HEARTBEAT_ACTION_QUERY,
    common::MAX_BATCH_SIZE,
];

/// The names from before Debezium 2, and their successors.
const RENAMED: &[(&str, &str)] = &[
    ("database.server.name", "topic.prefix"),
    ("database.whitelist", "database.include.list"),
    ("database.blacklist", "database.exclude.list"),
    ("table.whitelist", "table.include.list"),
    ("table.blacklist", "table.exclude.list"),
    ("column.whitelist", "column.include.list"),
    ("column.blacklist", "column.exclude.list"),
];

pub(crate) const NAMES: &[NameRule] = &[
    common::PATTERNS,
    NameRule::served(
        "database.server.name database.whitelist database.blacklist table.whitelist table.blacklist column.whitelist \
         column.blacklist sanitize.field.names database.query.timeout.ms",
    ),
    NameRule::without_effect(
        "schema.history.* database.history database.history.* ddl.parser.type resolve.create.table.like.schema \
         database.schema.history.*",
        "there is no history topic: the columns of tables are kept with the offsets",
    ),
    common::QUEUES,
    NameRule::without_effect(
        "min.row.count.to.stream.results binlog.buffer.size snapshot.delay.ms streaming.delay.ms \
         snapshot.isolation.mode snapshot.tables.order.by.row.count",
        "the snapshot is one consistent view, rows are streamed, and those that were rolled back are left out",
    ),
    NameRule::without_effect(
        "retriable.restart.connector.wait.ms errors.max.retries connection.validation.timeout.ms connect.keep.alive \
         connect.keep.alive.* use.nongraceful.disconnect binlog.net.write.timeout binlog.net.read.timeout",
        "a silent connection is noticed, and the task is tried again, as errors.retry.timeout says",
    ),
    NameRule::without_effect(
        "database.jdbc.driver database.protocol database.server.id.offset connector.adapter \
         database.connection.factory.class",
        "no JDBC driver is used, and the kind of server is recognised",
    ),
    NameRule::without_effect(
        "database.dbname database.schema schema.include.list schema.exclude.list schema.whitelist plugin.name \
         include.unknown.datatypes",
        "Debezium's connectors for MySQL and MariaDB do not use it either",
    ),
    NameRule::without_effect(
        "unavailable.value.placeholder",
        "a row that lacks a column ends the task",
    ),
    NameRule::without_effect(
        "snapshot.new.tables",
        "a table that is added to the lists always gets a snapshot",
    ),
    NameRule::without_effect(
        "event.deserialization.failure.handling.mode inconsistent.schema.handling.mode",
        "a change that cannot be read ends the task unless a snapshot makes up for it",
    ),
    common::WATERMARKS,
    common::CUSTOM_MODES,
    common::INTERNALS,
    common::SIGNAL_CONSUMER,
    NameRule::unsafe_to_ignore(
        "gtid.source.includes gtid.source.excludes",
        "the changes of all servers are captured",
    ),
    NameRule::without_effect(
        "gtid.source.filter.dml.events",
        "it only counts with gtid.source.includes or .excludes",
    ),
    NameRule::refused("gtid.ignore.on.recovery", "store an offset without gtids").unless(&["false"]),
    NameRule::refused(
        "table.ignore.builtin",
        "the server's own databases are not captured",
    )
    .unless(&["true"]),
    common::FAILURE_MODE,
    common::QUERY_MODE,
    common::GUARDRAIL,
    common::GUARDRAIL_ACTION,
    common::ESCAPES,
    NameRule::refused("topic.naming.strategy", "use topic.delimiter or RegexRouter")
        .unless(&["io.debezium.schema.DefaultTopicNamingStrategy"]),
    common::METADATA_FACTORY,
    NameRule::refused("sourceinfo.struct.maker", USE_KAFKA_CONNECT).unless(&[
        "io.debezium.connector.mysql.MySqlSourceInfoStructMaker",
        "io.debezium.connector.mariadb.MariaDbSourceInfoStructMaker",
    ]),
    common::EXTRAS,
    common::OPENLINEAGE,
    NameRule::refused(
        "post.processors notification.* column.propagate.source.type datatype.propagate.source.type \
         topic.heartbeat.name",
        USE_KAFKA_CONNECT,
    ),
    NameRule::refused("database.initial.statements", "use database.sessionVariables"),
    // `review` knows the driver's parameters, and the names of converters.
    NameRule::served("database.* driver.* *.type *.selector *.length.checker"),
];

/// The settings under their present names.
pub(crate) fn renamed(raw_config: &RawConfig) -> RawConfig {
    let mut raw_config = raw_config.clone();
    for (old, new) in RENAMED {
        if let Some(value) = raw_config
            .remove(*old)
            .filter(|_| raw_config.get(*new).is_none_or(|value| value.trim().is_empty()))
        {
            raw_config.insert((*new).to_owned(), value);
        }
    }
    if raw_config
        .remove("sanitize.field.names")
        .is_some_and(|flag| flag.trim().eq_ignore_ascii_case("true"))
    {
        let mode = raw_config.entry("field.name.adjustment.mode".to_owned());
        mode.or_insert_with(|| "avro".to_owned());
    }
    raw_config
}

/// Finds unsupported settings that the tables of settings and names cannot express.
pub(crate) fn review(raw_config: &RawConfig) -> Vec<ConfigFinding> {
    let raw_config = &renamed(raw_config);
    let text = |name: &str| raw_config.get(name).map_or("", |value| value.trim());
    let mut findings = common::review_masks(raw_config);
    findings.extend(common::review_channels(raw_config));
    if text("topic.prefix").is_empty() {
        findings.push(ConfigFinding::new(
            "topic.prefix",
            SupportLevel::Refused,
            "it needs a value, which the names of topics begin with",
        ));
    }
    for name in items(text("converters")).map(|converter| format!("{converter}.type")) {
        if !text(&name).ends_with(".converters.TinyIntOneToBooleanConverter") {
            let reason =
                format!("of the converters, only TinyIntOneToBooleanConverter is. {USE_KAFKA_CONNECT}");
            findings.push(ConfigFinding::new(name, SupportLevel::Refused, reason));
        }
    }
    // Secrets may still be placeholders, and a port or a mode may be one too.
    let plain: RawConfig = raw_config
        .clone()
        .into_iter()
        .filter(|(_, value)| !value.contains("${"))
        .collect_map();
    for (name, value) in plain {
        let Some(parameter) = name.strip_prefix("database.").or(name.strip_prefix("driver.")) else {
            continue;
        };
        let is_listed = SOURCE.iter().any(|setting| setting.name == name)
            || NAMES.iter().flat_map(NameRule::names).any(|known| known == name)
            || parameter.contains("history");
        if !is_listed && !Address::knows(parameter) {
            findings.push(ConfigFinding::new(
                name,
                SupportLevel::Unknown,
                "it is no parameter of the drivers, and is ignored",
            ));
        } else if let Err(error) = Address::from_settings(&[(name.clone(), value)].into()) {
            findings.push(ConfigFinding::new(name, SupportLevel::Refused, error.to_string()));
        }
    }
    findings
}
