//! The settings of `io.confluent.connect.s3.S3SinkConnector`.

use klamm_connect_runtime::names::{NameRule, USE_KAFKA_CONNECT};
use klamm_connect_runtime::settings::{Setting, Type};

pub(crate) const SINK: &[Setting] = &[
    Setting::required("s3.bucket.name", Type::Text, "The bucket."),
    Setting::new("s3.region", Type::Text, "us-west-2", "The bucket's region."),
    Setting::new(
        "store.url",
        Type::Text,
        "",
        "http://HOST:PORT or https://HOST:PORT of a store other than Amazon's.",
    ),
    Setting::new(
        "s3.path.style.access.enabled",
        Type::Boolean,
        "true",
        "Whether the bucket's name is in the path, and not in the host's name.",
    ),
    Setting::new(
        "s3.ssl.truststore.location",
        Type::Text,
        "",
        "The authorities for the store's certificate; by default those of the operating system.",
    ),
    Setting::new("s3.proxy.url", Type::Text, "", "http://HOST:PORT of a proxy for the store. It needs aws.access.key.id."),
    Setting::new("s3.proxy.user", Type::Text, "", "The user for that proxy."),
    Setting::new("s3.proxy.password", Type::Password, "", "The password for that proxy."),
    Setting::new(
        "aws.access.key.id",
        Type::Text,
        "",
        "The access key; by default the worker's variable AWS_ACCESS_KEY_ID.",
    ),
    Setting::new(
        "aws.secret.access.key",
        Type::Password,
        "",
        "Its secret; by default the worker's variable AWS_SECRET_ACCESS_KEY.",
    ),
    Setting::new(
        "s3.credentials.provider.class",
        Type::Class,
        "",
        "Which of the worker's credentials count without aws.access.key.id, or that a role is assumed.",
    )
    .one_of(&[
        "",
        "com.amazonaws.auth.DefaultAWSCredentialsProviderChain",
        "com.amazonaws.auth.EnvironmentVariableCredentialsProvider",
        "com.amazonaws.auth.WebIdentityTokenCredentialsProvider",
        "com.amazonaws.auth.ContainerCredentialsProvider",
        "com.amazonaws.auth.EC2ContainerCredentialsProviderWrapper",
        "com.amazonaws.auth.InstanceProfileCredentialsProvider",
        "software.amazon.awssdk.auth.credentials.DefaultCredentialsProvider",
        "software.amazon.awssdk.auth.credentials.EnvironmentVariableCredentialsProvider",
        "software.amazon.awssdk.auth.credentials.WebIdentityTokenFileCredentialsProvider",
        "software.amazon.awssdk.auth.credentials.ContainerCredentialsProvider",
        "software.amazon.awssdk.auth.credentials.InstanceProfileCredentialsProvider",
        "io.confluent.connect.s3.auth.AwsAssumeRoleCredentialsProvider",
    ]),
    Setting::new(
        "s3.credentials.provider.sts.role.arn",
        Type::Text,
        "",
        "The role for AwsAssumeRoleCredentialsProvider.",
    ),
    Setting::new(
        "s3.credentials.provider.sts.role.session.name",
        Type::Text,
        "",
        "The name under which the use of that role is logged.",
    ),
    Setting::new(
        "s3.credentials.provider.sts.role.external.id",
        Type::Password,
        "",
        "The external id, if that role needs one.",
    ),
    Setting::new(
        "s3.credentials.provider.sts.region",
        Type::Text,
        "",
        "The region of STS; by default the bucket's.",
    ),
    Setting::new(
        "s3.part.size",
        Type::Number,
        "26214400",
        "Larger objects are sent in parts of this many bytes, and of at least 5 MiB.",
    ),
    Setting::new(
        "s3.send.digest",
        Type::Boolean,
        "true",
        "Whether objects are sent with a checksum in SHA-256, which Object Lock needs.",
    ),
    Setting::new(
        "s3.ssea.name",
        Type::Text,
        "",
        "The store's encryption of objects.",
    )
    .one_of(&["", "AES256", "aws:kms"]),
    Setting::new("s3.sse.kms.key.id", Type::Text, "", "The key for aws:kms."),
    Setting::new(
        "s3.sse.customer.key",
        Type::Password,
        "",
        "Keys of customers are not supported.",
    )
    .one_of(&[""]),
    Setting::new("s3.acl.canned", Type::Text, "", "The canned ACL of objects."),
    Setting::required("format.class", Type::Class, "The format of objects.").one_of(&[
        "io.confluent.connect.s3.format.json.JsonFormat",
        "io.confluent.connect.s3.format.parquet.ParquetFormat",
        "io.confluent.connect.s3.format.avro.AvroFormat",
        "io.confluent.connect.s3.format.bytearray.ByteArrayFormat",
    ]),
    Setting::new(
        "avro.codec",
        Type::Text,
        "null",
        "The compression of Avro's blocks.",
    )
    .one_of(&["null", "deflate", "snappy"]),
    Setting::new(
        "format.bytearray.extension",
        Type::Text,
        ".bin",
        "The end of the names of objects with plain bytes.",
    ),
    Setting::new(
        "format.bytearray.separator",
        Type::Text,
        "",
        "The text behind each value in them; a newline by default.",
    ),
    Setting::new(
        "s3.compression.type",
        Type::Text,
        "none",
        "The compression of JSON lines.",
    )
    .one_of(&["none", "gzip"]),
    Setting::new(
        "json.decimal.format",
        Type::Text,
        "BASE64",
        "Whether decimals in JSON lines are base64 or numbers.",
    )
    .one_of(&["BASE64", "NUMERIC"]),
    Setting::new(
        "parquet.codec",
        Type::Text,
        "snappy",
        "The compression of Parquet's pages.",
    )
    .one_of(&["none", "snappy", "gzip", "zstd"]),
    Setting::required(
        "flush.size",
        Type::Number,
        "How many records of a partition are written together.",
    )
    .at_least(1),
    Setting::new(
        "rotate.schedule.interval.ms",
        Type::Number,
        "-1",
        "How long a record waits for flush.size to be reached; -1 for no limit.",
    ),
    Setting::new(
        "rotate.interval.ms",
        Type::Number,
        "-1",
        "The same; the shorter one counts.",
    ),
    Setting::new("topics.dir", Type::Text, "topics", "The prefix of all objects."),
    Setting::new(
        "directory.delim",
        Type::Text,
        "/",
        "The text between directories.",
    )
    .one_of(&["/"]),
    Setting::new(
        "file.delim",
        Type::Text,
        "+",
        "The text between topic, partition and offset in a name.",
    ),
    Setting::new(
        "filename.offset.zero.pad.width",
        Type::Number,
        "10",
        "The least number of digits of that offset.",
    )
    .at_least(0)
    .at_most(100),
    Setting::new(
        "partitioner.class",
        Type::Class,
        "io.confluent.connect.storage.partitioner.DefaultPartitioner",
        "What determines the directory of a record.",
    )
    .one_of(&[
        "io.confluent.connect.storage.partitioner.DefaultPartitioner",
        "io.confluent.connect.storage.partitioner.FieldPartitioner",
        "io.confluent.connect.storage.partitioner.TimeBasedPartitioner",
        "io.confluent.connect.storage.partitioner.DailyPartitioner",
        "io.confluent.connect.storage.partitioner.HourlyPartitioner",
    ]),
    Setting::new(
        "partition.field.name",
        Type::List,
        "",
        "The fields for FieldPartitioner.",
    ),
    Setting::new(
        "path.format",
        Type::Text,
        "",
        "The directory for TimeBasedPartitioner, such as 'day'=YYYY-MM-dd.",
    ),
    Setting::new(
        "partition.duration.ms",
        Type::Number,
        "-1",
        "TimeBasedPartitioner rounds times down to a multiple of this.",
    ),
    Setting::new("timezone", Type::Text, "UTC", "The time zone of directories."),
    Setting::new(
        "timestamp.extractor",
        Type::Text,
        "Wallclock",
        "Which time determines the directory.",
    )
    .one_of(&["Wallclock", "Record", "RecordField"]),
    Setting::new(
        "timestamp.field",
        Type::Text,
        "timestamp",
        "The field for RecordField: milliseconds since 1970, a timestamp, or text in ISO 8601.",
    ),
    Setting::new(
        "behavior.on.null.values",
        Type::Text,
        "fail",
        "What happens with a tombstone.",
    )
    .one_of(&["fail", "ignore"]),
    Setting::new(
        "schema.compatibility",
        Type::Text,
        "NONE",
        "With NONE, each schema has its own Avro or Parquet file. Otherwise a record may get the further fields of a file.",
    )
    .one_of(&["NONE", "BACKWARD", "FULL"]),
    Setting::new(
        "store.kafka.keys",
        Type::Boolean,
        "false",
        "Only values are stored.",
    )
    .one_of(&["false"]),
    Setting::new(
        "store.kafka.headers",
        Type::Boolean,
        "false",
        "Only values are stored.",
    )
    .one_of(&["false"]),
];

pub(crate) const NAMES: &[NameRule] = &[
    NameRule::without_effect(
        "s3.elastic.buffer.enable s3.elastic.buffer.init.capacity s3.http.send.expect.continue \
         partitioner.max.open.files max.write.duration.ms shutdown.timeout.ms",
        "each object is sent when it is complete",
    ),
    NameRule::without_effect(
        "s3.part.retries s3.retry.backoff.ms retry.backoff.ms",
        "a request is retried for as long as errors.retry.timeout allows",
    ),
    NameRule::without_effect(
        "enable.conditional.writes max.files.scan.limit",
        "a repeated batch replaces its own objects",
    ),
    NameRule::without_effect(
        "rotate.file.on.partition.change",
        "a batch has one object for each directory",
    ),
    NameRule::without_effect("s3.compression.level", "gzip has its usual level"),
    NameRule::without_effect(
        "schemas.cache.config schema.cache.size",
        "it is the size of a cache",
    ),
    NameRule::without_effect("locale", "path.format writes numbers and English names"),
    NameRule::without_effect("schema.generator.class", "it is for Hive"),
    NameRule::without_effect(
        "keys.format.class headers.format.class tombstone.encoded.partition s3.object.tagging.key.value.pairs \
         s3.object.behavior.on.tagging.error",
        "the setting that uses it is not supported",
    ),
    NameRule::without_effect("enhanced.avro.schema.support", "enums reach the sink as text"),
    NameRule::refused("storage.class", USE_KAFKA_CONNECT)
        .unless(&["io.confluent.connect.s3.storage.S3Storage"]),
    NameRule::refused(
        "connect.meta.data",
        "Avro schemas always have Connect's properties",
    )
    .unless(&["true"]),
    NameRule::refused(
        "allow.optional.map.keys",
        "maps with optional keys are lists of pairs",
    )
    .unless(&["false"]),
    NameRule::refused(
        "report.null.values.to.dlq",
        "ignored tombstones are left out without a trace",
    )
    .unless(&["false"]),
    NameRule::refused("s3.object.tagging", "select objects by their prefix").unless(&["false"]),
    NameRule::refused("s3.wan.mode", "name the accelerated endpoint in store.url").unless(&["false"]),
    NameRule::refused(
        "s3.schema.partition.affix.type",
        "route each schema to a topic of its own",
    )
    .unless(&["NONE"]),
    NameRule::refused(
        "s3.credentials.provider.*",
        "only AwsAssumeRoleCredentialsProvider has settings, which begin with sts.",
    ),
];
