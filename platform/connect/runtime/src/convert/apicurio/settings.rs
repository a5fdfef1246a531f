//! The settings of Apicurio's converters, in its versions 2 and 3.

use crate::names::NameRule;
use crate::settings::{Setting, Type};

/// Those of both converters.
pub(crate) const REGISTRY: &[Setting] = &[
    Setting::required(
        "apicurio.registry.url",
        Type::Text,
        "The registry's API: http(s)://HOST:PORT/apis/registry/v2 or /v3.",
    ),
    Setting::new(
        "apicurio.registry.auto-register",
        Type::Boolean,
        "false",
        "Whether to register schemas that the registry does not have.",
    ),
    Setting::new(
        "apicurio.registry.artifact.group-id",
        Type::Text,
        "default",
        "The group of the artifacts.",
    ),
    Setting::new(
        "apicurio.registry.artifact.artifact-id",
        Type::Text,
        "",
        "One artifact for all topics, in place of TOPIC-key or TOPIC-value.",
    ),
    Setting::new(
        "apicurio.registry.auth.username",
        Type::Text,
        "",
        "The user for the registry.",
    ),
    Setting::new(
        "apicurio.registry.auth.password",
        Type::Password,
        "",
        "The password of that user.",
    ),
    Setting::new(
        "apicurio.auth.username",
        Type::Text,
        "",
        "The user, by its name in version 2.",
    ),
    Setting::new(
        "apicurio.auth.password",
        Type::Password,
        "",
        "The password, by its name in version 2.",
    ),
    Setting::new(
        "apicurio.registry.tls.truststore.location",
        Type::Text,
        "",
        "The authorities for the registry's certificate; by default those of the operating system.",
    ),
    Setting::new(
        "apicurio.registry.tls.truststore.password",
        Type::Password,
        "",
        "The password of that file.",
    ),
];

/// The own settings of `AvroConverter`. Where one is empty, the version of the API decides.
pub(crate) const AVRO: &[Setting] = &[
    Setting::new(
        "apicurio.registry.headers.enabled",
        Type::Text,
        "",
        "Whether the schema's id is in a header.",
    )
    .one_of(&["", "true", "false"]),
    Setting::new("apicurio.registry.use-id", Type::Text, "", "The kind of that id.").one_of(&[
        "",
        "globalId",
        "contentId",
    ]),
    Setting::new(
        "apicurio.registry.as-confluent",
        Type::Boolean,
        "false",
        "Whether an id before the value has 4 bytes, in version 2.",
    ),
    Setting::new(
        "apicurio.registry.id-handler",
        Type::Class,
        "",
        "Whether an id before the value has 4 bytes or 8.",
    )
    .one_of(&[
        "",
        "io.apicurio.registry.serde.DefaultIdHandler",
        "io.apicurio.registry.serde.Legacy4ByteIdHandler",
        "io.apicurio.registry.serde.Default4ByteIdHandler",
        "io.apicurio.registry.serde.Legacy8ByteIdHandler",
    ]),
];

/// The names that `ExtJsonConverter` shares with `AvroConverter`, and does not read.
pub(crate) const NOT_IN_JSON: &[NameRule] = &[NameRule::without_effect(
    "apicurio.registry.headers.* apicurio.registry.use-id apicurio.registry.as-confluent apicurio.registry.id-handler",
    "this converter always writes schemaId",
)];

/// The other names of both converters.
pub(crate) const NAMES: &[NameRule] = &[
    NameRule::without_effect("schemas.enable", "the schemas are always in the registry"),
    NameRule::without_effect(
        "apicurio.registry.find-latest apicurio.registry.canonicalize",
        "each record names the version that has its own schema",
    ),
    NameRule::without_effect(
        "apicurio.registry.*dereference-schema",
        "schemas are registered whole, and read with their references",
    ),
    NameRule::without_effect(
        "schemas.cache.* apicurio.registry.avro.schema-cache-size apicurio.registry.cache-latest \
         apicurio.registry.check-period-ms apicurio.registry.*-refresh*",
        "the schema of an id never changes, and the cache has a fixed size",
    ),
    NameRule::without_effect(
        "apicurio.registry.retry-*",
        "a registry that does not answer is asked again, as errors.retry.timeout says",
    ),
    NameRule::without_effect(
        "apicurio.registry.use-specific-avro-reader apicurio.registry.avro-datum-provider apicurio.registry.http.adapter \
         apicurio.registry.vertx.instance apicurio.registry.is-key",
        "there are no Java classes",
    ),
    NameRule::without_effect(
        "apicurio.registry.otel.enabled apicurio.registry.usage-telemetry.*",
        "there are no traces",
    ),
    NameRule::without_effect("apicurio.registry.tls.truststore.type", "the file shows its type"),
    NameRule::unsafe_to_ignore(
        "apicurio.registry.serde.contract-rules.*",
        "rules are not applied",
    )
    .unless(&["false"]),
    NameRule::refused(
        "apicurio.registry.url.version",
        "end the URL with /apis/registry/v2 or /v3",
    ),
    NameRule::refused(
        "apicurio.registry.auto-register.if-exists",
        "a schema that its artifact lacks becomes its next version",
    )
    .unless(&["RETURN_OR_UPDATE", "FIND_OR_CREATE_VERSION"]),
    NameRule::refused(
        "apicurio.registry.artifact-resolver-strategy",
        "artifacts are named after their topics",
    )
    .unless(&["io.apicurio.registry.serde.strategy.TopicIdStrategy"]),
    NameRule::refused(
        "apicurio.registry.artifact.* apicurio.registry.fallback.* apicurio.registry.schema-resolver",
        "schemas always come from the records",
    ),
    NameRule::refused(
        "apicurio.registry.use-schema-from-headers",
        "schemas always come from the records",
    )
    .unless(&["false"]),
    NameRule::refused("apicurio.registry.headers.*", "headers have their usual names"),
    NameRule::refused("apicurio.registry.avro.encoding", "Avro is binary").unless(&["BINARY"]),
    NameRule::refused(
        "apicurio.registry.converter.*",
        "there are no Java classes; leave it out",
    )
    .unless(&[
        "io.apicurio.registry.serde.avro.AvroKafkaSerializer",
        "io.apicurio.registry.serde.avro.AvroKafkaDeserializer",
    ]),
    NameRule::refused(
        "apicurio.auth.* apicurio.registry.auth.* apicurio.registry.proxy.* apicurio.registry.tls.* \
         apicurio.registry.request.*",
        "the registry is reached directly, with a password and a truststore",
    ),
    NameRule::refused("connect.meta.data", "schemas keep Connect's names and parameters").unless(&["true"]),
    NameRule::refused(
        "enhanced.avro.schema.support scrub.invalid.names generalized.sum.type.support",
        "the mapping to Avro is the default one",
    )
    .unless(&["false"]),
];
