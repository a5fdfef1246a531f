//! The settings of the two sinks for Redis.

use klamm_connect_runtime::names::NameRule;
use klamm_connect_runtime::settings::{Setting, Type};

pub(crate) const SETTINGS: &[Setting] = &[
    Setting::new(
        "redis.uri",
        Type::Text,
        "",
        "redis://USER:PASSWORD@HOST:PORT/DATABASE, or redis-sentinel://HOST:PORT,HOST:PORT#MASTER; rediss is encrypted.",
    ),
    Setting::new("redis.host", Type::Text, "localhost", "Where Redis is."),
    Setting::new("redis.port", Type::Number, "6379", "Its port.").at_least(1),
    Setting::new("redis.username", Type::Text, "", "The user to log in as."),
    Setting::new("redis.password", Type::Password, "", "The password."),
    Setting::new(
        "redis.sentinel.username",
        Type::Text,
        "",
        "The user to log in as at the sentinels.",
    ),
    Setting::new(
        "redis.sentinel.password",
        Type::Password,
        "",
        "The password at the sentinels; by default that of the master.",
    ),
    Setting::new(
        "redis.cluster",
        Type::Boolean,
        "false",
        "Whether the address is that of a node of a cluster.",
    ),
    Setting::new(
        "redis.tls",
        Type::Boolean,
        "false",
        "Whether the connection is encrypted.",
    ),
    Setting::new(
        "redis.cacert",
        Type::Text,
        "",
        "PEM file with the authorities for Redis' certificate; by default those of the operating system.",
    ),
    Setting::new(
        "redis.insecure",
        Type::Boolean,
        "false",
        "Whether any certificate of Redis is accepted.",
    ),
    Setting::new(
        "redis.key.cert",
        Type::Text,
        "",
        "PEM file with the client's certificate.",
    ),
    Setting::new("redis.key.file", Type::Text, "", "The file with its key."),
    Setting::new(
        "redis.key.password",
        Type::Password,
        "",
        "The password of that file.",
    ),
    Setting::new(
        "redis.multiexec",
        Type::Boolean,
        "false",
        "Whether each batch is one transaction.",
    ),
    Setting::new(
        "redis.wait.replicas",
        Type::Number,
        "0",
        "How many replicas must have a batch before its offsets are committed. Unless it is set, all connected ones with Sentinel or Cluster.",
    )
    .at_least(0),
    Setting::new(
        "redis.wait.timeout",
        Type::Number,
        "1000",
        "Milliseconds after which a batch that they lack is written again.",
    )
    .at_least(0),
    Setting::new(
        "redis.timeout",
        Type::Number,
        "60",
        "The time limit for an answer, in seconds.",
    )
    .at_least(1),
    Setting::new("redis.type", Type::Text, "STREAM", "The Redis type for records.").one_of(&[
        "STREAM",
        "STRING",
        "HASH",
        "JSON",
        "LIST",
        "SET",
        "ZSET",
        "TIMESERIES",
    ]),
    Setting::new(
        "redis.keyspace",
        Type::Text,
        "${topic}",
        "The key of a stream, list or set, or the prefix of all other keys.",
    ),
    Setting::new(
        "redis.separator",
        Type::Text,
        ":",
        "The text between that prefix and the record's key.",
    ),
    Setting::new(
        "redis.key.ttl",
        Type::Number,
        "-1",
        "Seconds after which keys expire; -1 for never.",
    )
    .at_least(-1),
    Setting::new(
        "redis.exactly.once",
        Type::Boolean,
        "false",
        "Whether a stream or list gets each record once. Needs EVAL, and writes keys below klamm:batches:.",
    ),
];

pub(crate) const CACHE_SETTINGS: &[Setting] = &[
    Setting::new(
        "redis.hosts",
        Type::List,
        "localhost:6379",
        "The addresses of Redis; without a cluster, the first one is used.",
    ),
    Setting::new(
        "redis.client.mode",
        Type::Text,
        "Standalone",
        "Whether the addresses are those of nodes of a cluster.",
    )
    .one_of(&["Standalone", "Cluster"]),
    Setting::new("redis.database", Type::Number, "0", "The database.").at_least(0),
    Setting::new("redis.username", Type::Text, "", "The user to log in as."),
    Setting::new("redis.password", Type::Password, "", "The password."),
    Setting::new(
        "redis.ssl.enabled",
        Type::Boolean,
        "false",
        "Whether the connection is encrypted.",
    ),
    Setting::new(
        "redis.ssl.truststore.path",
        Type::Text,
        "",
        "The authorities for Redis' certificate; by default those of the operating system.",
    ),
    Setting::new(
        "redis.ssl.truststore.password",
        Type::Password,
        "",
        "The password of that file.",
    ),
    Setting::new(
        "redis.ssl.keystore.path",
        Type::Text,
        "",
        "The client's certificate and key.",
    ),
    Setting::new(
        "redis.ssl.keystore.password",
        Type::Password,
        "",
        "The password of that file.",
    ),
    Setting::new(
        "redis.operation.timeout.ms",
        Type::Number,
        "10000",
        "The time limit for an answer.",
    )
    .at_least(1),
];

const CHARSET: NameRule =
    NameRule::refused("redis.charset", "text is written in UTF-8").unless(&["UTF-8", "UTF8"]);

pub(crate) const NAMES: &[NameRule] = &[
    CHARSET,
    NameRule::without_effect("redis.pool", "a task has one connection to each server"),
    // Before its version 0.9, the Java connector had these in place of redis.type and redis.keyspace.
    NameRule::refused("redis.command", "use redis.type"),
    NameRule::refused("redis.key", "use redis.keyspace"),
];

pub(crate) const CACHE_NAMES: &[NameRule] = &[
    CHARSET,
    NameRule::without_effect(
        "redis.auto.reconnect.enabled redis.connection.attempts redis.connection.retry.delay.ms",
        "connecting is retried for as long as errors.retry.timeout allows",
    ),
    NameRule::without_effect(
        "redis.socket.connect.timeout.ms",
        "redis.operation.timeout.ms limits connecting too",
    ),
    NameRule::without_effect(
        "redis.socket.tcp.no.delay.enabled redis.socket.keep.alive.enabled",
        "both are always on",
    ),
    NameRule::without_effect(
        "redis.request.queue.size redis.ssl.provider",
        "it concerns the Java client",
    ),
];
