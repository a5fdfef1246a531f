//! The settings of `io.confluent.connect.jdbc.JdbcSinkConnector`.

use klamm_connect_runtime::names::{NameRule, USE_KAFKA_CONNECT};
use klamm_connect_runtime::settings::{Setting, Type};

use crate::jdbc::DIALECT_NAMES;

pub(crate) const SETTINGS: &[Setting] = &[
    Setting::required(
        "connection.url",
        Type::Text,
        "The database: jdbc:postgresql://HOST:PORT/DATABASE, or the same with mysql or mariadb.",
    ),
    Setting::new("connection.user", Type::Text, "", "The role to log in as."),
    Setting::new("connection.password", Type::Password, "", "Its password."),
    Setting::new(
        "connection.attempts",
        Type::Number,
        "3",
        "After how many failed attempts the task's state is FAILED. The attempts go on.",
    )
    .at_least(1),
    Setting::new(
        "connection.backoff.ms",
        Type::Number,
        "1000",
        "The first pause between two attempts, in milliseconds; it doubles each time.",
    )
    .at_least(1),
    Setting::new(
        "table.name.format",
        Type::Text,
        "${topic}",
        "The table of a topic, with or without a schema.",
    ),
    Setting::new(
        "insert.mode",
        Type::Text,
        "insert",
        "Whether rows are only inserted, also replace those with the same key, or only change existing ones.",
    )
    .one_of(&["insert", "upsert", "update"]),
    Setting::new("pk.mode", Type::Text, "none", "Where the key is.").one_of(&[
        "none",
        "kafka",
        "record_key",
        "record_value",
    ]),
    Setting::new(
        "pk.fields",
        Type::List,
        "",
        "The key's fields; by default the whole key of the record.",
    ),
    Setting::new(
        "delete.enabled",
        Type::Boolean,
        "false",
        "Whether a tombstone deletes the row; requires pk.mode=record_key.",
    ),
    Setting::new(
        "auto.create",
        Type::Boolean,
        "false",
        "Whether to create missing tables.",
    ),
    Setting::new(
        "auto.evolve",
        Type::Boolean,
        "false",
        "Whether to add missing columns.",
    ),
    crate::sinks::evolution::DECLARATION,
    Setting::new(
        "fields.whitelist",
        Type::List,
        "",
        "The fields to write; all by default.",
    ),
    Setting::new(
        "batch.size",
        Type::Number,
        "3000",
        "How many rows one statement writes.",
    )
    .at_least(1),
    Setting::new(
        "quote.sql.identifiers",
        Type::Text,
        "always",
        "With never, names of tables and columns are in lower case in PostgreSQL.",
    )
    .one_of(&["always", "never"]),
    Setting::new(
        "replace.null.with.default",
        Type::Boolean,
        "false",
        "Whether null is replaced by the schema's default, where the schema allows both.",
    ),
    Setting::new(
        "string.output.value.column.name",
        Type::Text,
        "record_value",
        "The column for a value that is a text, and no row.",
    ),
    Setting::new(
        "db.timezone",
        Type::Text,
        "UTC",
        "The time zone of columns that have none.",
    ),
    Setting::new(
        "date.timezone",
        Type::Text,
        "DB_TIMEZONE",
        "Whether dates are moved into that time zone too.",
    )
    .one_of(&["DB_TIMEZONE", "UTC"]),
    Setting::new(
        "timestamp.fields.list",
        Type::List,
        "",
        "Fields whose numbers or texts are timestamps.",
    ),
    Setting::new(
        "timestamp.precision.mode",
        Type::Text,
        "microseconds",
        "The unit of those numbers.",
    )
    .one_of(&["microseconds", "nanoseconds"]),
    Setting::new(
        "dialect.name",
        Type::Text,
        "",
        "The kind of database; by default that of connection.url.",
    )
    .one_of(DIALECT_NAMES),
];

pub(crate) const NAMES: &[NameRule] = &[
    NameRule::without_effect(
        "max.retries retry.backoff.ms",
        "a write is retried for as long as errors.retry.timeout allows, and a refused row is not retried",
    ),
    NameRule::without_effect(
        "table.types",
        "tables, partitioned tables and views are all written",
    ),
    NameRule::without_effect("mssql.use.merge.holdlock", "it is for SQL Server"),
    NameRule::refused(
        "date.calendar.system",
        "dates before 1582 are Gregorian, as in the databases",
    )
    .unless(&["PROLEPTIC_GREGORIAN"]),
    NameRule::refused(
        "trim.sensitive.log",
        "the database's errors are shown whole, and may quote a row",
    )
    .unless(&["false"]),
    NameRule::refused("jdbc.credentials.provider.*", USE_KAFKA_CONNECT)
        .unless(&["io.confluent.connect.jdbc.util.DefaultJdbcCredentialsProvider"]),
    NameRule::without_effect("connection.ds.pool.size", "each task has one connection"),
    NameRule::without_effect("connection.username", "the user is in connection.user"),
    NameRule::refused("connection.*", "put the driver's parameters into connection.url"),
];
