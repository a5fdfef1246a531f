//! Settings of all connectors, and of the worker.

use crate::names::NameRule;
use crate::settings::{Setting, Type};

/// The maximum number of tasks of one connector: the settings of each are a record that every worker keeps.
const TASKS_MAX: i64 = 1000;

/// Settings of every connector.
pub const CONNECTOR: &[Setting] = &[
    Setting::required("name", Type::Text, "The connector's name."),
    Setting::required("connector.class", Type::Class, "Which connector it is."),
    Setting::new(
        "tasks.max",
        Type::Number,
        "1",
        "The maximum number of tasks.",
    )
    .at_least(1)
    .at_most(TASKS_MAX),
    Setting::new(
        "tasks.max.enforce",
        Type::Boolean,
        "true",
        "A connector never has more tasks than allowed.",
    ),
    Setting::new(
        "key.converter",
        Type::Class,
        "",
        "The converter for keys; by default the worker's.",
    ),
    Setting::new(
        "value.converter",
        Type::Class,
        "",
        "The converter for values; by default the worker's.",
    ),
    Setting::new(
        "header.converter",
        Type::Class,
        "",
        "The only header converter: text is written unchanged, everything else as JSON.",
    )
    .one_of(&[
        "",
        "org.apache.kafka.connect.storage.SimpleHeaderConverter",
        "org.apache.kafka.connect.storage.StringConverter",
    ]),
    Setting::new(
        "transforms",
        Type::List,
        "",
        "Names of transformations, in order; transforms.NAME.type says which.",
    ),
    Setting::new(
        "predicates",
        Type::List,
        "",
        "Names of predicates, which are conditions for transformations.",
    ),
    Setting::new(
        "config.action.reload",
        Type::Text,
        "restart",
        "Secrets are read when a task starts.",
    )
    .one_of(&["none", "restart"]),
    Setting::new(
        "errors.retry.timeout",
        Type::Number,
        "-1",
        "How long a task is tried again while a system that it needs is away, in milliseconds; -1 for ever. After that \
         it stays FAILED.",
    )
    .at_least(-1),
    Setting::new(
        "errors.retry.delay.max.ms",
        Type::Number,
        "60000",
        "The longest pause between two attempts, in milliseconds.",
    )
    .at_least(1),
    Setting::new(
        "errors.tolerance",
        Type::Text,
        "none",
        "Whether a record that cannot be converted, transformed or written ends the task, or is left out.",
    )
    .one_of(&["none", "all"]),
    Setting::new(
        "errors.log.enable",
        Type::Boolean,
        "false",
        "Whether records that are left out are logged.",
    ),
    Setting::new(
        "errors.log.include.messages",
        Type::Boolean,
        "false",
        "Whether the log includes the topic, partition and offset of such a record.",
    ),
];

/// The other names that Kafka Connect takes for every connector.
pub const CONNECTOR_NAMES: &[NameRule] = &[
    // Their classes know these names.
    NameRule::served("key.converter.* value.converter.* transforms.* predicates.*"),
    NameRule::without_effect(
        "header.converter.* connector.plugin.version",
        "Klamm has only one of its kind",
    ),
    NameRule::without_effect(
        "config.providers config.providers.* offset.flush.* offset.storage.* bootstrap.servers internal.*.converter*",
        "it is a setting of the worker",
    ),
];

/// Settings of every source.
pub const SOURCE: &[Setting] = &[
    Setting::new(
        "topic.creation.groups",
        Type::List,
        "",
        "Groups of topics; topic.creation.GROUP.include has the patterns, topic.creation.GROUP.NAME a topic's setting.",
    ),
    Setting::new(
        "topic.creation.default.partitions",
        Type::Number,
        "-1",
        "Partitions of topics that the connector creates; -1 for the broker's default.",
    )
    .at_least(-1),
    Setting::new(
        "topic.creation.default.replication.factor",
        Type::Number,
        "-1",
        "Replicas of each partition; -1 for the broker's default.",
    )
    .at_least(-1),
    Setting::new(
        "klamm.standby.wait.ms",
        Type::Number,
        "3600000",
        "How long after a standby's last cut the other system keeps what that cut lacks, in milliseconds.",
    )
    .at_least(0),
    Setting::new(
        "producer.override.max.request.size",
        Type::Number,
        "",
        "The largest record, in bytes; by default the topic's limit, up to 32 MiB.",
    )
    .at_least(1)
    .at_most(i32::MAX as i64),
    Setting::new(
        "producer.override.batch.size",
        Type::Number,
        "",
        "The size of batches, in bytes; it is kept between 16 and 256 KiB.",
    )
    .at_least(0),
    Setting::new(
        "producer.override.compression.type",
        Type::Text,
        "none",
        "The codec of batches.",
    )
    .one_of(&["none", "gzip", "snappy", "lz4", "zstd"]),
    Setting::new(
        "producer.override.transaction.timeout.ms",
        Type::Number,
        "",
        "How long a transaction may stay open.",
    )
    .at_least(1),
    Setting::new(
        "exactly.once.support",
        Type::Text,
        "requested",
        "Every source writes in transactions.",
    )
    .one_of(&["requested", "required"]),
    Setting::new(
        "transaction.boundary",
        Type::Text,
        "poll",
        "If you set it, each poll is committed alone. Otherwise, the polls of a backlog share transactions.",
    )
    .one_of(&["poll"]),
];

/// Settings of every sink.
pub const SINK: &[Setting] = &[
    Setting::new("topics", Type::List, "", "The topics to read."),
    Setting::new(
        "topics.regex",
        Type::Text,
        "",
        "A pattern for the topics to read, instead of topics.",
    ),
    Setting::new(
        "consumer.override.group.id",
        Type::Text,
        "",
        "The consumer group; connect-NAME by default.",
    ),
    Setting::new(
        "consumer.override.auto.offset.reset",
        Type::Text,
        "earliest",
        "Where a new group begins to read.",
    )
    .one_of(&["earliest", "latest"]),
    Setting::new(
        "consumer.override.max.poll.records",
        Type::Number,
        "",
        "How many records a task writes at once at most; by default 500 for a program, and otherwise all that it has read.",
    )
    .at_least(1),
    Setting::new(
        "max.poll.records",
        Type::Number,
        "",
        "Another name of consumer.override.max.poll.records.",
    )
    .at_least(1),
    Setting::new(
        "klamm.stale.rows.accepted",
        Type::List,
        "",
        "Where to go on although a captured table has lost rows without delete records: the entries that the task's error names, whole topics, or * for all.",
    ),
    Setting::new(
        "errors.deadletterqueue.topic.name",
        Type::Text,
        "",
        "The topic for records that are left out.",
    ),
    Setting::new(
        "errors.deadletterqueue.topic.replication.factor",
        Type::Number,
        "-1",
        "Replicas of that topic, if it has to be created.",
    ),
    Setting::new(
        "errors.deadletterqueue.context.headers.enable",
        Type::Boolean,
        "false",
        "Whether the headers of such a record describe the error.",
    ),
];
