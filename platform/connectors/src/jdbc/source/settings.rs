//! The settings of `io.confluent.connect.jdbc.JdbcSourceConnector`.

use klamm_connect_runtime::names::NameRule;
use klamm_connect_runtime::settings::{Setting, Type};

use crate::jdbc::dialect::DIALECT_NAMES;

pub(crate) const SOURCE: &[Setting] = &[
    Setting::required("connection.url", Type::Text, "The database: jdbc:postgresql://HOST:PORT/DATABASE, or the same with mysql or mariadb."),
    Setting::new("connection.user", Type::Text, "", "The role to log in as."),
    Setting::new("connection.password", Type::Password, "", "Its password."),
    Setting::new(
        "connection.attempts",
        Type::Number,
        "3",
        "After how many failed attempts to reach the database the task's state is FAILED. The attempts go on.",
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
        "mode",
        Type::Text,
        "",
        "How new rows are found: all of them each time, by a number that grows, by a time of the last change, or both.",
    )
    .one_of(&["", "bulk", "timestamp", "incrementing", "timestamp+incrementing"]),
    Setting::new(
        "incrementing.column.name",
        Type::Text,
        "",
        "The column with an increasing number; by default the table's identity, serial or AUTO_INCREMENT column.",
    ),
    Setting::new("timestamp.column.name", Type::List, "", "The columns with the time of the last change; the first that is not null counts."),
    Setting::new("incrementing.column.mapping", Type::List, "", "That column for single tables: PATTERN:COLUMN, matched with schema.table."),
    Setting::new("timestamp.columns.mapping", Type::List, "", "Those columns for single tables: PATTERN:[COLUMN|COLUMN], matched with schema.table."),
    Setting::new("timestamp.initial", Type::Number, "", "Where to begin, in milliseconds since 1970; -1 for now.").at_least(-1),
    Setting::new(
        "timestamp.delay.interval.ms",
        Type::Number,
        "0",
        "How long to wait before reading a new row, so that transactions which began earlier can end. A negative number says how far a column without a time zone is ahead of UTC.",
    ),
    Setting::new("timestamp.granularity", Type::Text, "connect_logical", "The type for timestamps.")
        .one_of(&["connect_logical", "micros_long", "nanos_long"]),
    Setting::new("validate.non.null", Type::Boolean, "true", "Whether the columns by which new rows are found must be NOT NULL."),
    Setting::new("table.whitelist", Type::List, "", "The tables to read, and no others."),
    Setting::new("table.blacklist", Type::List, "", "Tables not to read."),
    Setting::new("table.include.list", Type::List, "", "Patterns of the tables to read, matched with schema.table."),
    Setting::new("table.exclude.list", Type::List, "", "Patterns of tables not to read."),
    Setting::new("schema.pattern", Type::Text, "", "The schema to look for tables in; % and _ are wildcards."),
    Setting::new("catalog.pattern", Type::Text, "", "In MySQL, the database to look for tables in; % and _ are wildcards. By default that of connection.url."),
    Setting::new("table.types", Type::List, "TABLE", "What counts as a table: TABLE, VIEW, MATERIALIZED VIEW, PARTITIONED TABLE, FOREIGN TABLE."),
    Setting::new("table.poll.interval.ms", Type::Number, "60000", "How often new tables are looked for.").at_least(1),
    Setting::new("query", Type::Text, "", "Read the rows of this query instead of tables; topic.prefix is then the whole topic."),
    Setting::new("query.masked", Type::Password, "", "The same as query, but never shown."),
    Setting::new("query.suffix", Type::Text, "", "Text to append to each query."),
    Setting::new("quote.sql.identifiers", Type::Text, "ALWAYS", "Whether names are quoted.").one_of(&["ALWAYS"]),
    Setting::required("topic.prefix", Type::Text, "A table's topic is this and the table's name."),
    Setting::new("poll.interval.ms", Type::Number, "5000", "How often each table is asked for new rows.").at_least(1),
    Setting::new("batch.max.rows", Type::Number, "1000", "How many rows are read at once. If you set it, each such batch is committed alone.").at_least(1),
    Setting::new("numeric.mapping", Type::Text, "none", "Whether NUMERIC columns become Decimal, or plain numbers if these are large enough.")
        .one_of(&["none", "precision_only", "best_fit", "best_fit_eager_double"]),
    Setting::new("numeric.precision.mapping", Type::Boolean, "false", "The older name of numeric.mapping=precision_only."),
    Setting::new("db.timezone", Type::Text, "UTC", "The time zone of columns that have none."),
    Setting::new(
        "klamm.extra.types",
        Type::Text,
        "",
        "Whether records have PostgreSQL's arrays, and other types such as inet as text. By default they do, unless the mode is bulk or the table was read without them before.",
    )
    .one_of(&["", "true", "false"]),
    Setting::new("dialect.name", Type::Text, "", "The kind of database; by default that of connection.url.").one_of(DIALECT_NAMES),
    Setting::new("tables", Type::Text, "", "The tables of a task; set by the connector."),
    Setting::new("klamm.missing.tables", Type::Text, "", "The listed tables that were not found; set by the connector."),
];

/// The other names of the Java connector.
pub(crate) const NAMES: &[NameRule] = &[
    NameRule::without_effect(
        "max.buffer.size poll.linger.ms",
        "rows are written as they are read",
    ),
    NameRule::without_effect(
        "query.retry.attempts table.monitoring.startup.polling.limit.ms",
        "the task is tried again, as errors.retry.timeout says",
    ),
    NameRule::without_effect(
        "transaction.isolation.mode",
        "each query reads one view of committed rows",
    ),
    NameRule::refused("date.calendar.system", "dates are Gregorian, as in the databases")
        .unless(&["PROLEPTIC_GREGORIAN"]),
    NameRule::refused(
        "jdbc.credentials.provider.*",
        "use a placeholder in connection.password",
    )
    .unless(&["io.confluent.connect.jdbc.util.DefaultJdbcCredentialsProvider"]),
    NameRule::unsafe_to_ignore(
        "connection.ssl*",
        "put the driver's parameter into connection.url",
    )
    .unless(&["false", "disable", "allow", "prefer"]),
    NameRule::without_effect("connection.username", "the user is in connection.user"),
    NameRule::refused("connection.*", "put the driver's parameter into connection.url"),
];
