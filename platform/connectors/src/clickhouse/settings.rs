//! The settings of `com.clickhouse.kafka.connect.ClickHouseSinkConnector`.

use klamm_connect_runtime::names::NameRule;
use klamm_connect_runtime::settings::{Setting, Type};

pub(crate) const SETTINGS: &[Setting] = &[
    Setting::required("hostname", Type::Text, "Where ClickHouse is."),
    Setting::new("port", Type::Number, "8123", "The port of its HTTP interface.").at_least(1),
    Setting::new(
        "ssl",
        Type::Boolean,
        "false",
        "Whether the connection is encrypted. The operating system has to trust ClickHouse's certificate.",
    ),
    Setting::new("database", Type::Text, "default", "The database."),
    Setting::new("username", Type::Text, "default", "The user to log in as."),
    Setting::new("password", Type::Password, "", "The password."),
    Setting::new(
        "timeoutSeconds",
        Type::Number,
        "30",
        "The time limit for an answer.",
    )
    .at_least(1),
    Setting::new(
        "topic2TableMap",
        Type::List,
        "",
        "TOPIC=TABLE for tables that are not named like their topic.",
    ),
    Setting::new(
        "enableDbTopicSplit",
        Type::Boolean,
        "false",
        "Whether a topic's name is that of a database and a table.",
    ),
    Setting::new(
        "dbTopicSplitChar",
        Type::Text,
        "",
        "The text between these two names.",
    ),
    Setting::new(
        "clickhouseSettings",
        Type::List,
        "",
        "NAME=VALUE: settings of ClickHouse for each insert.",
    ),
    Setting::new(
        "auto.create",
        Type::Boolean,
        "false",
        "Whether to create missing tables. They sort by nothing, or with debeziumCDCEnabled by the records' key.",
    ),
    Setting::new(
        "auto.evolve",
        Type::Boolean,
        "false",
        "Whether to add missing columns.",
    ),
    crate::sinks::evolution::DECLARATION,
    Setting::new(
        "debeziumCDCEnabled",
        Type::Boolean,
        "false",
        "Whether a change event of PostgreSQL is written as its row, with the columns _version and is_deleted.",
    ),
    Setting::new(
        "bufferCount",
        Type::Number,
        "0",
        "How many records are gathered for an insert; with 0, those of one second.",
    )
    .at_least(0),
    Setting::new(
        "bufferFlushTime",
        Type::Number,
        "0",
        "How long a record waits for that number, in milliseconds; 0 for no limit.",
    )
    .at_least(0),
    Setting::new(
        "exactlyOnce",
        Type::Boolean,
        "false",
        "Whether each record is inserted once, also after timeouts and crashes. Tables have to deduplicate inserts.",
    ),
];

pub(crate) const NAMES: &[NameRule] = &[
    NameRule::without_effect(
        "retryCount auto.evolve.ddl.refresh.retries",
        "a request is retried for as long as errors.retry.timeout allows",
    ),
    NameRule::without_effect(
        "clickhouseClientInsertTimeoutMs",
        "timeoutSeconds limits every request",
    ),
    NameRule::without_effect("tableRefreshInterval", "the columns are read for each batch"),
    NameRule::without_effect(
        "zkPath zkDatabase keeperOnCluster tolerateStateMismatch",
        "the state of exactlyOnce is stored with the offsets",
    ),
    NameRule::without_effect(
        "client_version bypassRowBinary bypassSchemaValidation bypassFieldCleanup customInsertFormat",
        "there is one way to insert, which checks each value against its column",
    ),
    NameRule::without_effect(
        "ignorePartitionsWhenBatching reportInsertedOffsets",
        "the records of all partitions share an insert unless exactlyOnce is set, and then their offsets are committed",
    ),
    NameRule::without_effect("proxyHost proxyPort", "the setting that uses it is not supported"),
    NameRule::refused("insertFormat", "texts are read as JSON objects").unless(&["none", "json"]),
    NameRule::refused("proxyType", "name the proxy in the worker's variable KLAMM_PROXY")
        .unless(&["ignore", "direct", "none"]),
    NameRule::refused("ssl_socket_sni", "name the server in hostname"),
    NameRule::refused("jdbcConnectionProperties", "use ssl and clickhouseSettings").unless(&[
        "?ssl=true",
        "?sslmode=strict",
        "sslmode=strict",
        "?ssl=true&sslmode=strict",
    ]),
    NameRule::refused(
        "dateTimeFormats",
        "convert such fields with the transformation TimestampConverter",
    ),
    NameRule::refused(
        "suppressTableExistenceException",
        "drop such records with the transformation Filter",
    )
    .unless(&["false"]),
    NameRule::refused(
        "auto.evolve.struct.to.json",
        "structs get columns of the type String",
    )
    .unless(&["false"]),
    NameRule::refused("clusterName", "add columns to the tables of a cluster by hand"),
];
