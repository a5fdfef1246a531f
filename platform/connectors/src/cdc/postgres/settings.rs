//! The settings of `io.debezium.connector.postgresql.PostgresConnector`.

use klamm_connect_runtime::settings::{Setting, Type};

use crate::cdc::settings as common;

pub(crate) const SOURCE: &[Setting] = &[
    Setting::required("database.hostname", Type::Text, "Where PostgreSQL is."),
    Setting::new("database.port", Type::Number, "5432", "Its port.").at_least(1),
    Setting::required(
        "database.user",
        Type::Text,
        "The role to log in as; it needs REPLICATION.",
    ),
    Setting::new("database.password", Type::Password, "", "Its password."),
    Setting::required("database.dbname", Type::Text, "The database."),
    Setting::new(
        "database.sslmode",
        Type::Text,
        "prefer",
        "Whether the connection has to be encrypted: require, verify-ca and verify-full, as for PostgreSQL's own clients.",
    ),
    Setting::new(
        "database.sslcert",
        Type::Text,
        "",
        "PEM file with the client's certificate.",
    ),
    Setting::new("database.sslkey", Type::Text, "", "The file with its key."),
    Setting::new(
        "database.sslpassword",
        Type::Password,
        "",
        "The password of that file.",
    ),
    Setting::new(
        "database.sslrootcert",
        Type::Text,
        "",
        "PEM file with the authorities for PostgreSQL's certificate; by default those of the operating system.",
    ),
    Setting::required(
        "topic.prefix",
        Type::Text,
        "A table's topic is PREFIX.SCHEMA.TABLE.",
    ),
    Setting::new(
        "plugin.name",
        Type::Text,
        "pgoutput",
        "What decodes the write-ahead log; pgoutput comes with PostgreSQL.",
    )
    .one_of(&["pgoutput"]),
    Setting::new(
        "slot.name",
        Type::Text,
        "debezium",
        "The replication slot: PostgreSQL keeps what it has not confirmed.",
    ),
    Setting::new(
        "slot.failover",
        Type::Boolean,
        "false",
        "Whether standbys may copy a new slot. It counts on a primary of PostgreSQL 17 or newer.",
    ),
    Setting::new(
        "slot.drop.on.stop",
        Type::Boolean,
        "false",
        "The slot is always kept: without it, changes would be lost.",
    )
    .one_of(&["false"]),
    Setting::new(
        "publication.name",
        Type::Text,
        "dbz_publication",
        "The publication, which determines the tables whose changes are sent.",
    ),
    Setting::new(
        "publication.autocreate.mode",
        Type::Text,
        "all_tables",
        "For which tables a missing publication is created; with filtered, for those in the settings.",
    )
    .one_of(&["all_tables", "filtered", "disabled"]),
    Setting::new(
        "snapshot.mode",
        Type::Text,
        "initial",
        "When to read the tables before their changes.",
    )
    .one_of(&[
        "initial",
        "always",
        "initial_only",
        "no_data",
        "never",
        "when_needed",
    ]),
    Setting::new(
        "snapshot.locking.mode",
        Type::Text,
        "none",
        "With shared, migrations of the tables wait until the snapshot has ended. Writes go on.",
    ),
    Setting::new(
        "snapshot.lock.timeout.ms",
        Type::Number,
        "10000",
        "How long the snapshot waits for those locks before the task is tried again.",
    ),
    Setting::new(
        "signal.data.collection",
        Type::Text,
        "",
        "SCHEMA.TABLE with the columns id, type and data: each new row is a signal, such as execute-snapshot.",
    ),
    common::SIGNAL_ENABLED_CHANNELS,
    common::SIGNAL_KAFKA_TOPIC,
    common::INCREMENTAL_SNAPSHOT_CHUNK_SIZE,
    Setting::new(
        "schema.include.list",
        Type::List,
        "",
        "Patterns of the schemas to read.",
    ),
    Setting::new(
        "schema.exclude.list",
        Type::List,
        "",
        "Patterns of schemas not to read.",
    ),
    Setting::new(
        "table.include.list",
        Type::List,
        "",
        "Patterns of the tables to read, matched with schema.table.",
    ),
    common::TABLE_EXCLUDE_LIST,
    Setting::new(
        "column.include.list",
        Type::List,
        "",
        "Patterns of the columns to read, matched with schema.table.column.",
    ),
    common::COLUMN_EXCLUDE_LIST,
    Setting::new(
        "message.key.columns",
        Type::Text,
        "",
        "Keys to use instead of primary keys: schema.table:column,column;...",
    ),
    common::TOMBSTONES_ON_DELETE,
    Setting::new(
        "decimal.handling.mode",
        Type::Text,
        "precise",
        "What NUMERIC columns become.",
    )
    .one_of(&["precise", "double", "string"]),
    Setting::new(
        "time.precision.mode",
        Type::Text,
        "adaptive",
        "The types for dates and times.",
    )
    .one_of(&["adaptive", "adaptive_time_microseconds", "connect"]),
    common::SKIPPED_OPERATIONS,
    Setting::new(
        "unavailable.value.placeholder",
        Type::Text,
        "__debezium_unavailable_value",
        "The placeholder for a large value that did not change.",
    ),
    Setting::new(
        "heartbeat.interval.ms",
        Type::Number,
        "0",
        "How often a heartbeat is written; 0 for never. The slot does not need it to advance.",
    )
    .at_least(0),
    common::HEARTBEAT_TOPICS_PREFIX,
    common::MAX_BATCH_SIZE,
    Setting::new(
        "status.update.interval.ms",
        Type::Number,
        "10000",
        "How often PostgreSQL is sent the position up to which it may delete its log.",
    )
    .at_least(1),
    Setting::new("publish.via.partition.root", Type::Boolean, "false", "Whether a new publication sends the changes of partitions under the name of their table."),
    Setting::new("replica.identity.autoset.values", Type::List, "", "Replica identities to set when the task starts: PATTERN:FULL, DEFAULT, NOTHING or INDEX NAME."),
    common::SNAPSHOT_INCLUDE_COLLECTION_LIST,
    Setting::new("snapshot.select.statement.overrides", Type::List, "", "Tables that the snapshot reads with the query in snapshot.select.statement.overrides.SCHEMA.TABLE."),
    Setting::new("binary.handling.mode", Type::Text, "bytes", "What BYTEA columns become.").one_of(&["bytes", "base64", "base64-url-safe", "hex"]),
    Setting::new("hstore.handling.mode", Type::Text, "json", "What HSTORE columns become.").one_of(&["json", "map"]),
    Setting::new("interval.handling.mode", Type::Text, "numeric", "What INTERVAL columns become.").one_of(&["numeric", "string"]),
    Setting::new("include.unknown.datatypes", Type::Text, "", "What columns of unknown types become: by default their text, with true the bytes of that text; false leaves them out.").one_of(&["", "true", "false"]),
    Setting::new("event.converting.failure.handling.mode", Type::Text, "fail", "Whether a value that its schema cannot hold, such as a decimal NaN, ends the task, or becomes null with a warning.").one_of(&["fail", "warn", "skip"]),
    common::SCHEMA_NAME_ADJUSTMENT_MODE,
    common::FIELD_NAME_ADJUSTMENT_MODE,
    Setting::new("skip.messages.without.change", Type::Boolean, "false", "Whether to leave out updates that change no captured column; needs REPLICA IDENTITY FULL."),
    common::PROVIDE_TRANSACTION_METADATA,
    common::TOPIC_TRANSACTION,
    Setting::new("topic.delimiter", Type::Text, ".", "What separates prefix, schema and table in the name of a topic."),
    common::TOPIC_HEARTBEAT_PREFIX,
    common::HEARTBEAT_ACTION_QUERY,
    Setting::new("post.processors", Type::List, "", "Names of processors that read unchanged large values from their tables; each has its class in post.processors.NAME.type."),
];
