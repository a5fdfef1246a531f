//! The fields of Strimzi's resources in `v1beta2` and `v1`, and of Hikube's, each with its type or its state. A field that
//! changes where data lies, or which clients reach it, is never without effect.

use k8s_openapi::api::core::v1::{
    Affinity, EnvVar, HostAlias, PodDNSConfig, PodSecurityContext, SecurityContext, Toleration,
    TopologySpreadConstraint, Volume, VolumeMount,
};
use serde_json::Value;

use super::support::Support::{
    ByType, Depends, Has, Kubernetes, List, OneOf, Refused, Required, Supported, WithoutEffect,
};
use super::support::{FLAG, FieldRows, INTEGER, MAP, NUMBER, Support, TEXT, TEXTS, understood};
use crate::object::Kind;

/// The fields of a kind that users write.
pub(crate) fn of(kind: Kind) -> Option<FieldRows> {
    Some(match kind {
        Kind::Kafka => &[("spec", Has(KAFKA)), ("status", Has(KAFKA_STATUS))],
        Kind::NodePool => &[("spec", Has(POOL)), ("status", Has(POOL_STATUS))],
        Kind::Topic => &[("spec", Has(TOPIC)), ("status", Has(TOPIC_STATUS))],
        Kind::User => &[("spec", Has(USER)), ("status", Has(USER_STATUS))],
        Kind::Connect => &[("spec", Has(CONNECT)), ("status", Has(CONNECT_STATUS))],
        Kind::Connector => &[("spec", Has(CONNECTOR)), ("status", Has(CONNECTOR_STATUS))],
        Kind::Bridge => &[("spec", Has(BRIDGE)), ("status", Has(CONNECT_STATUS))],
        Kind::HikubeKafka => &[("spec", Has(HIKUBE))],
        _ => return None,
    })
}

fn supported_if(is_supported: bool, advice: &'static str) -> Support {
    if is_supported { Supported } else { Refused(advice) }
}

const NO_JVM: Support = WithoutEffect("there is no JVM");
const NO_OBJECT: Support = WithoutEffect("the operator makes no such object");
const NO_PLUGINS: Support = WithoutEffect("connectors are built in, no plugin is loaded");
const IMAGE: Support = WithoutEffect("pods run the image that the operator was started with");
const LOGGING: Support = WithoutEffect("logs are lines on standard error");
const NO_ENTITY_OPERATOR: Support = WithoutEffect("the operator serves topics and users itself");
const NO_INGRESS: Support = Refused(
    "use the type tlsroute, loadbalancer or nodeport, or cluster-ip with advertisedHost and an Ingress or a Route of your own",
);
const NO_ACCOUNT: Support = Refused("pods run under the ServiceAccount default: change that one");
const INIT: (&str, Support) = (
    "initContainer",
    WithoutEffect("the only init container waits for the rack, with the rights of the broker"),
);
const NOT_WRITTEN: Support = WithoutEffect("the operator does not write it");

/// Annotations on the resources, on their pods and on their Secrets.
pub(crate) const ANNOTATIONS: FieldRows = &[
    (
        "strimzi.io/managed strimzi.io/pause-reconciliation strimzi.io/manual-rolling-update strimzi.io/restart \
         strimzi.io/use-connector-resources strimzi.io/force-renew strimzi.io/force-replace strimzi.io/node-pools \
         strimzi.io/kraft",
        Supported,
    ),
    (
        "strimzi.io/next-node-ids strimzi.io/remove-node-ids",
        Refused("each pool has a hundred ids of its own, and loses its highest first"),
    ),
    (
        "strimzi.io/delete-pod-and-pvc",
        Refused("delete the claim and the pod with kubectl"),
    ),
    (
        "strimzi.io/restart-task strimzi.io/connector-offsets",
        Refused("use Connect's REST interface"),
    ),
    (
        "strimzi.io/skip-broker-scaledown-check",
        WithoutEffect("the operator empties a broker before it removes it"),
    ),
    (
        "strimzi.io/in-place-resizing strimzi.io/in-place-resizing-wait-for-deferred",
        WithoutEffect("pods restart to get other resources"),
    ),
    (
        "strimzi.io/internal-cluster-security",
        WithoutEffect("brokers always use TLS with certificates among themselves"),
    ),
    ("strimzi.io/force-rebuild", NO_PLUGINS),
];

/// Finalizers on the resources.
pub(crate) const FINALIZERS: FieldRows = &[("strimzi.io/topic-operator", Supported)];

const KAFKA: FieldRows = &[
    ("kafka", Required(&Has(BROKERS))),
    ("clusterCa clientsCa", Has(AUTHORITY)),
    (
        "entityOperator",
        Has(&[
            ("topicOperator userOperator", Has(ENTITY_OPERATOR)),
            ("template tlsSidecar", NO_ENTITY_OPERATOR),
        ]),
    ),
    (
        "zookeeper",
        WithoutEffect("brokers keep the metadata themselves, no ZooKeeper is started"),
    ),
    (
        "cruiseControl",
        Depends(&Has(CRUISE_CONTROL), |_| {
            WithoutEffect(
                "the operator itself fills the brokers that are added, and empties those that leave",
            )
        }),
    ),
    (
        "kafkaExporter",
        WithoutEffect("each broker has the exporter's metrics at port 9404"),
    ),
    (
        "maintenanceTimeWindows",
        WithoutEffect("renewed certificates need no restart"),
    ),
    ("jmxTrans", NO_JVM),
];

const CRUISE_CONTROL: FieldRows = &[
    (
        "apiUsers brokerCapacity config image jvmOptions livenessProbe logging metricsConfig readinessProbe resources \
         template tlsSidecar",
        Supported,
    ),
    (
        "autoRebalance",
        List(&Has(&[
            ("mode", TEXT),
            (
                "template",
                Refused("the operator has its own goals for moves, so leave it out"),
            ),
        ])),
    ),
];

const RESOURCES: (&str, Support) = (
    "resources",
    Has(&[
        ("limits requests", MAP),
        ("claims", List(&Has(&[("name request", TEXT)]))),
    ]),
);

const BROKERS: FieldRows = &[
    ("replicas", INTEGER),
    RESOURCES,
    ("config", MAP),
    ("listeners", Required(&List(&Depends(&Has(LISTENER), routing)))),
    ("storage", STORAGE),
    ("template", Has(BROKERS_TEMPLATE)),
    ("livenessProbe readinessProbe", Has(PROBE)),
    (
        "authorization",
        ByType(&[
            ("simple", Has(&[("superUsers", TEXTS), OTHER_AUTHORIZERS])),
            ("opa keycloak custom", ONLY_SIMPLE),
        ]),
    ),
    ("version metadataVersion image brokerRackInitImage", IMAGE),
    ("jvmOptions jmxOptions", NO_JVM),
    ("logging", LOGGING),
    (
        "metricsConfig",
        WithoutEffect("port 9404 has the metrics of Strimzi's example rules, and Klamm's own"),
    ),
    (
        "rack",
        Has(&[
            ("type", OneOf("topology-label environment-variable")),
            ("topologyKey envVarName", TEXT),
        ]),
    ),
    ("quotas", Refused("give each KafkaUser its quotas")),
    (
        "tieredStorage",
        Refused("no plugin is loaded: put the bucket and its keys into the Secret NAME-kafka-storage"),
    ),
];

const ONLY_SIMPLE: Support = Refused("use the type simple");

/// The fields of the other types. Without them in the CRD, `kubectl` would call them unknown.
const OTHER_AUTHORIZERS: (&str, Support) = (
    "authorizerClass supportsAdminApi url allowOnError initialCacheCapacity maximumCacheSize expireAfterMs clientId \
     tokenEndpointUri tlsTrustedCertificates disableTlsHostnameVerification delegateToKafkaAcls grantsAlwaysLatest \
     grantsGcPeriodSeconds grantsMaxIdleTimeSeconds grantsRefreshPeriodSeconds grantsRefreshPoolSize httpRetries \
     connectTimeoutSeconds readTimeoutSeconds includeAcceptHeader enableMetrics",
    ONLY_SIMPLE,
);

const AUTHORITY: FieldRows = &[
    ("validityDays renewalDays", INTEGER),
    ("generateSecretOwnerReference generateCertificateAuthority", FLAG),
    (
        "certificateExpirationPolicy",
        OneOf("renew-certificate replace-key"),
    ),
];

const ENTITY_OPERATOR: FieldRows = &[
    (
        "watchedNamespace",
        Depends(&TEXT, |_| {
            Refused("declare topics and users in the namespace of their Kafka")
        }),
    ),
    (
        "secretPrefix",
        Depends(&TEXT, |_| {
            Refused("a user's Secret has the name of its KafkaUser")
        }),
    ),
    (
        "image resources logging jvmOptions livenessProbe readinessProbe startupProbe reconciliationIntervalMs \
         reconciliationIntervalSeconds topicMetadataMaxAttempts zookeeperSessionTimeoutSeconds",
        NO_ENTITY_OPERATOR,
    ),
];

const LISTENER: FieldRows = &[
    ("name", Required(&TEXT)),
    ("port", Required(&INTEGER)),
    ("tls", Required(&FLAG)),
    (
        "type",
        Required(&Depends(
            &OneOf("internal cluster-ip nodeport loadbalancer tlsroute ingress route"),
            |kind| {
                if kind == "ingress" || kind == "route" {
                    NO_INGRESS
                } else {
                    Supported
                }
            },
        )),
    ),
    (
        "authentication",
        ByType(&[
            ("tls scram-sha-512", Has(&[])),
            ("oauth", Has(OAUTH)),
            ("custom", Has(CUSTOM)),
        ]),
    ),
    ("configuration", Has(CONFIGURATION)),
    ("networkPolicyPeers", List(&Has(PEER))),
];

/// Refuses the fields of the type `tlsroute` in a listener of another type.
fn routing(listener: &Value) -> Support {
    let own = &listener["configuration"];
    let services = own["brokers"]
        .as_array()
        .into_iter()
        .flatten()
        .chain([&own["bootstrap"]]);
    let mut hosts = services
        .map(|service| &service["host"])
        .chain([&own["hostTemplate"]]);
    let has_fields = hosts.any(|host| !host.is_null() && host != "") || !own["parentRefs"][0].is_null();
    supported_if(
        !has_fields || listener["type"] == "tlsroute",
        "parentRefs, host and hostTemplate need the type tlsroute",
    )
}

const CUSTOM: FieldRows = &[
    ("sasl", FLAG),
    ("listenerConfig", MAP),
    (
        "secrets",
        Depends(&List(&MAP), |_| {
            Refused("mount the Secrets below /mnt, with template.pod.volumes")
        }),
    ),
];

const PEER: FieldRows = &[
    ("podSelector namespaceSelector", Has(SELECTOR)),
    ("ipBlock", Has(&[("cidr", TEXT), ("except", TEXTS)])),
];

const SELECTOR: FieldRows = &[
    ("matchLabels", MAP),
    (
        "matchExpressions",
        List(&Has(&[("key operator", TEXT), ("values", TEXTS)])),
    ),
];

/// An entry of a Secret.
const SECRET_ENTRY: Support = Has(&[("secretName key", Required(&TEXT))]);
const CERTIFICATE_AND_KEY: Support = Has(&[("secretName certificate key", Required(&TEXT))]);
const CERTIFICATES: Support = List(&Has(&[
    ("secretName", Required(&TEXT)),
    ("certificate pattern", TEXT),
]));

const ONLY_JWT: &str = "brokers check signed tokens (JWT) themselves, with the keys from jwksEndpointUri";
const ONLY_OAUTHBEARER: &str = "clients have to send their token with SASL/OAUTHBEARER";

const OAUTH: FieldRows = &[
    (
        "validIssuerUri jwksEndpointUri clientId customClaimCheck userNameClaim userNamePrefix fallbackUserNameClaim \
         fallbackUserNamePrefix groupsClaim groupsClaimDelimiter serverBearerTokenLocation",
        TEXT,
    ),
    (
        "checkIssuer checkAudience checkAccessTokenType includeAcceptHeader disableTlsHostnameVerification",
        FLAG,
    ),
    (
        "jwksRefreshSeconds jwksMinRefreshPauseSeconds connectTimeoutSeconds readTimeoutSeconds \
         maxSecondsWithoutReauthentication",
        INTEGER,
    ),
    ("clientSecret", SECRET_ENTRY),
    ("tlsTrustedCertificates", CERTIFICATES),
    (
        "introspectionEndpointUri userInfoEndpointUri validTokenType",
        Depends(&TEXT, |_| Refused(ONLY_JWT)),
    ),
    (
        "accessTokenIsJwt",
        Depends(&FLAG, |value| supported_if(value == true, ONLY_JWT)),
    ),
    (
        "enablePlain",
        Depends(&FLAG, |value| supported_if(value == false, ONLY_OAUTHBEARER)),
    ),
    (
        "enableOauthBearer",
        Depends(&FLAG, |value| supported_if(value == true, ONLY_OAUTHBEARER)),
    ),
    (
        "tokenEndpointUri clientScope clientAudience clientGrantType",
        WithoutEffect("it is only for enablePlain"),
    ),
    (
        "jwksExpirySeconds",
        WithoutEffect(
            "a broker keeps the last keys while the provider is down, and reports that as a problem",
        ),
    ),
    (
        "failFast httpRetries httpRetryPauseMs",
        WithoutEffect("a broker starts while the provider is down, and keeps trying"),
    ),
    (
        "enableECDSA jwksIgnoreKeyUse",
        WithoutEffect("all of the provider's keys count, unless they are marked for encryption"),
    ),
    ("enableMetrics", NO_JVM),
];

const IP_FAMILIES: (&str, Support) = ("ipFamilies", List(&OneOf("IPv4 IPv6")));
const IP_FAMILY_POLICY: (&str, Support) = (
    "ipFamilyPolicy",
    OneOf("SingleStack PreferDualStack RequireDualStack"),
);

const CONFIGURATION: FieldRows = &[
    ("class advertisedHostTemplate hostTemplate", TEXT),
    ("externalTrafficPolicy", OneOf("Local Cluster")),
    ("loadBalancerSourceRanges finalizers", TEXTS),
    (
        "allocateLoadBalancerNodePorts publishNotReadyAddresses useServiceDnsDomain",
        FLAG,
    ),
    ("perBrokerAnnotationsTemplate perBrokerLabelsTemplate", MAP),
    IP_FAMILIES,
    IP_FAMILY_POLICY,
    (
        "bootstrap",
        Has(&[("alternativeNames", TEXTS), HOSTS, NODE_PORT, MARKS, EXTERNAL_IPS]),
    ),
    ("brokers", List(&Has(BROKER_ENDPOINT))),
    ("brokerCertChainAndKey", CERTIFICATE_AND_KEY),
    (
        "parentRefs",
        List(&Has(&[
            ("group kind name namespace sectionName", TEXT),
            ("port", INTEGER),
        ])),
    ),
    (
        "createBootstrapService",
        Depends(&FLAG, |value| {
            supported_if(value == true, "each listener has a bootstrap Service")
        }),
    ),
    (
        "preferredNodePortAddressType",
        Depends(&TEXT, |value| {
            supported_if(value == "InternalIP", "give each broker an advertisedHost")
        }),
    ),
    (
        "advertisedPortTemplate",
        Depends(&TEXT, |_| Refused("give each broker an advertisedPort")),
    ),
    (
        "maxConnections maxConnectionCreationRate",
        Refused("limit the whole broker with max.connections in spec.kafka.config"),
    ),
];

const HOSTS: (&str, Support) = ("host loadBalancerIP advertisedHost", TEXT);
const NODE_PORT: (&str, Support) = ("nodePort advertisedPort", INTEGER);
const MARKS: (&str, Support) = ("labels annotations", MAP);
const EXTERNAL_IPS: (&str, Support) = ("externalIPs", TEXTS);

const BROKER_ENDPOINT: FieldRows = &[
    ("broker", Required(&INTEGER)),
    ("alternativeNames", TEXTS),
    HOSTS,
    NODE_PORT,
    MARKS,
    EXTERNAL_IPS,
];

const STORAGE: Support = ByType(&[
    ("ephemeral persistent-claim", Has(VOLUME)),
    (
        "jbod",
        Has(&[(
            "volumes",
            List(&ByType(&[("ephemeral persistent-claim", Has(VOLUME))])),
        )]),
    ),
]);

const BY_CLASS: Support = Refused("choose the disks by a StorageClass, in class");

const VOLUME: FieldRows = &[
    ("id", INTEGER),
    ("size sizeLimit class", TEXT),
    ("deleteClaim", FLAG),
    ("kraftMetadata", OneOf("shared")),
    ("selector", BY_CLASS),
    ("volumeAttributesClass", Depends(&TEXT, |_| BY_CLASS)),
    (
        "overrides",
        Depends(&List(&MAP), |_| Refused("give each class a KafkaNodePool")),
    ),
];

const PROBE: FieldRows = &[(
    "initialDelaySeconds periodSeconds timeoutSeconds successThreshold failureThreshold",
    INTEGER,
)];

const METADATA: (&str, Support) = ("metadata", Has(&[MARKS]));
const RESOURCE: Support = Has(&[METADATA]);
const SERVICE: Support = Has(&[METADATA, IP_FAMILIES, IP_FAMILY_POLICY]);
const BUDGET: Support = Has(&[METADATA, ("maxUnavailable", INTEGER)]);
const VARIABLES: (&str, Support) = ("env", List(&Kubernetes(understood::<EnvVar>)));
const VOLUMES: (&str, Support) = ("volumes", List(&Kubernetes(understood::<Volume>)));

const CONTAINER: Support = Has(&[
    VARIABLES,
    ("securityContext", Kubernetes(understood::<SecurityContext>)),
    ("volumeMounts", List(&Kubernetes(understood::<VolumeMount>))),
]);

const POD: Support = Has(&[
    METADATA,
    ("affinity", Kubernetes(understood::<Affinity>)),
    ("tolerations", List(&Kubernetes(understood::<Toleration>))),
    (
        "topologySpreadConstraints",
        List(&Kubernetes(understood::<TopologySpreadConstraint>)),
    ),
    ("securityContext", Kubernetes(understood::<PodSecurityContext>)),
    ("dnsConfig", Kubernetes(understood::<PodDNSConfig>)),
    ("hostAliases", List(&Kubernetes(understood::<HostAlias>))),
    VOLUMES,
    ("imagePullSecrets", List(&Has(&[("name", TEXT)]))),
    ("priorityClassName schedulerName", TEXT),
    (
        "dnsPolicy",
        OneOf("ClusterFirst ClusterFirstWithHostNet Default None"),
    ),
    ("terminationGracePeriodSeconds", INTEGER),
    ("hostUsers enableServiceLinks", FLAG),
    ("tmpDirSizeLimit", WithoutEffect("pods have no volume for /tmp")),
    (
        "templatedVolumes",
        Depends(&List(&MAP), |_| Refused("mount the same volumes into all pods")),
    ),
]);

const BROKERS_TEMPLATE: FieldRows = &[
    ("pod", POD),
    ("kafkaContainer", CONTAINER),
    ("podDisruptionBudget", BUDGET),
    ("bootstrapService brokersService", SERVICE),
    (
        "podSet persistentVolumeClaim perPodService externalBootstrapService perPodRoute externalBootstrapRoute \
         clusterCaCert",
        RESOURCE,
    ),
    (
        "statefulset",
        Has(&[
            METADATA,
            (
                "podManagementPolicy",
                WithoutEffect("controllers have to start together"),
            ),
        ]),
    ),
    ("serviceAccount", NO_ACCOUNT),
    INIT,
    (
        "clusterRoleBinding jmxSecret perPodIngress externalBootstrapIngress",
        NO_OBJECT,
    ),
];

const POOL: FieldRows = &[
    ("replicas", Required(&INTEGER)),
    ("roles", Required(&List(&OneOf("controller broker")))),
    RESOURCES,
    ("storage", Required(&STORAGE)),
    ("jvmOptions", NO_JVM),
    (
        "template",
        Has(&[
            ("pod", POD),
            ("kafkaContainer", CONTAINER),
            ("podSet persistentVolumeClaim perPodService perPodRoute", RESOURCE),
            INIT,
            ("perPodIngress", NO_OBJECT),
        ]),
    ),
];

const TOPIC: FieldRows = &[
    ("topicName", TEXT),
    ("partitions replicas", INTEGER),
    ("config", MAP),
];

const USER: FieldRows = &[
    (
        "authentication",
        ByType(&[(
            "tls tls-external scram-sha-512",
            Has(&[("validityDays renewalDays", INTEGER), ("password", PASSWORD)]),
        )]),
    ),
    (
        "authorization",
        ByType(&[("simple", Has(&[("acls", Required(&List(&ACL)))]))]),
    ),
    (
        "quotas",
        Has(&[(
            "producerByteRate consumerByteRate requestPercentage controllerMutationRate",
            NUMBER,
        )]),
    ),
    ("template", Has(&[("secret", RESOURCE)])),
];

const PASSWORD: Support = Has(&[(
    "valueFrom",
    Required(&Has(&[("secretKeyRef", Required(&KEY_REFERENCE))])),
)]);
const KEY_REFERENCE: Support = Has(&[("name key", Required(&TEXT)), ("optional", FLAG)]);

const ACL: Support = Has(&[
    ("type", OneOf("allow deny")),
    ("host operation", TEXT),
    ("operations", TEXTS),
    (
        "resource",
        Required(&Has(&[
            ("type", Required(&TEXT)),
            ("name", TEXT),
            ("patternType", OneOf("literal prefix")),
        ])),
    ),
]);

const TRUSTED: (&str, Support) = ("tls", Has(&[("trustedCertificates", CERTIFICATES)]));

const USER_NAME: (&str, Support) = ("username", TEXT);
const PASSWORD_SECRET: (&str, Support) = ("passwordSecret", Has(&[("secretName password", Required(&TEXT))]));

const LOGIN: (&str, Support) = (
    "authentication",
    ByType(&[
        ("tls", Has(&[("certificateAndKey", CERTIFICATE_AND_KEY)])),
        (
            "plain scram-sha-256 scram-sha-512",
            Has(&[USER_NAME, PASSWORD_SECRET]),
        ),
        ("oauth", Has(OAUTH_LOGIN)),
        ("custom", Has(&[("sasl", FLAG), ("config", MAP)])),
    ]),
);

const OAUTH_LOGIN: FieldRows = &[
    (
        "tokenEndpointUri clientId scope audience grantType accessTokenLocation clientAssertionLocation \
         clientAssertionType",
        TEXT,
    ),
    (
        "clientSecret accessToken refreshToken clientAssertion",
        SECRET_ENTRY,
    ),
    USER_NAME,
    PASSWORD_SECRET,
    (
        "connectTimeoutSeconds readTimeoutSeconds maxTokenExpirySeconds",
        INTEGER,
    ),
    ("includeAcceptHeader disableTlsHostnameVerification", FLAG),
    ("saslExtensions", MAP),
    ("tlsTrustedCertificates", CERTIFICATES),
    ("accessTokenIsJwt", WithoutEffect("the client takes any token")),
    (
        "httpRetries httpRetryPauseMs",
        WithoutEffect("the client keeps trying"),
    ),
    ("enableMetrics", NO_JVM),
];

const CONNECT: FieldRows = &[
    ("replicas", INTEGER),
    ("bootstrapServers", Required(&TEXT)),
    (
        "groupId configStorageTopic offsetStorageTopic statusStorageTopic",
        TEXT,
    ),
    ("config", MAP),
    RESOURCES,
    TRUSTED,
    LOGIN,
    ("externalConfiguration", Has(&[VARIABLES, VOLUMES])),
    ("readinessProbe", Has(PROBE)),
    ("livenessProbe", WithoutEffect("workers have no liveness probe")),
    (
        "template",
        Has(&[
            ("pod", POD),
            ("connectContainer", CONTAINER),
            ("podDisruptionBudget", BUDGET),
            ("apiService headlessService", SERVICE),
            ("podSet", RESOURCE),
            ("serviceAccount", NO_ACCOUNT),
            (
                "deployment initContainer clusterRoleBinding jmxSecret buildConfig buildContainer buildPod \
                 buildServiceAccount",
                NO_OBJECT,
            ),
        ]),
    ),
    ("version image", IMAGE),
    ("build plugins", NO_PLUGINS),
    ("jvmOptions jmxOptions", NO_JVM),
    ("logging", LOGGING),
    (
        "metricsConfig",
        WithoutEffect("port 8083 has Klamm's metrics at /metrics"),
    ),
    (
        "rack clientRackInitImage",
        WithoutEffect("workers read the same records from the leaders"),
    ),
    ("tracing", Refused("workers send no traces, so leave it out")),
];

const BRIDGE: FieldRows = &[
    ("replicas", INTEGER),
    ("bootstrapServers", Required(&TEXT)),
    RESOURCES,
    TRUSTED,
    LOGIN,
    (
        "http",
        Has(&[
            ("port", INTEGER),
            ("tls", Refused("end TLS at an Ingress or a Gateway")),
            (
                "cors",
                Has(&[
                    ("allowedOrigins", Required(&Depends(&TEXTS, origins))),
                    ("allowedMethods", Required(&Depends(&TEXTS, methods))),
                ]),
            ),
        ]),
    ),
    (
        "consumer",
        Has(&[
            ("timeoutSeconds", INTEGER),
            BOTH_WAYS,
            ("config", Depends(&MAP, consumer_config)),
        ]),
    ),
    (
        "producer",
        Has(&[BOTH_WAYS, ("config", Depends(&MAP, producer_config))]),
    ),
    (
        "adminClient config",
        WithoutEffect("all clients of the bridge have its tls and authentication"),
    ),
    ("readinessProbe livenessProbe", Has(PROBE)),
    (
        "template",
        Has(&[
            ("pod", POD),
            ("bridgeContainer", CONTAINER),
            ("podDisruptionBudget", BUDGET),
            ("apiService", SERVICE),
            ("serviceAccount", NO_ACCOUNT),
            ("deployment initContainer clusterRoleBinding", NO_OBJECT),
        ]),
    ),
    ("image", IMAGE),
    ("jvmOptions", NO_JVM),
    ("logging", LOGGING),
    (
        "enableMetrics metricsConfig",
        WithoutEffect("the bridge's port has Klamm's metrics at /metrics"),
    ),
    (
        "rack clientRackInitImage",
        WithoutEffect("the bridge reads the same records from the leaders"),
    ),
    ("tracing", Refused("the bridge sends no traces, so leave it out")),
];

const BOTH_WAYS: (&str, Support) = (
    "enabled",
    Depends(&FLAG, |enabled| {
        supported_if(
            enabled != false,
            "take the right to read or write from the bridge's KafkaUser",
        )
    }),
);

fn origins(origins: &Value) -> Support {
    let is_literal = |origin: &str| {
        ["*", ".*"].contains(&origin) || !origin.contains(['*', '+', '?', '\\', '(', '|', ','])
    };
    let mut all = origins.as_array().into_iter().flatten();
    supported_if(
        all.all(|origin| origin.as_str().is_some_and(is_literal)),
        "name each origin without a pattern, or *",
    )
}

fn methods(methods: &Value) -> Support {
    let has = |method: &&str| {
        methods
            .as_array()
            .is_some_and(|all| all.iter().any(|one| one == method))
    };
    supported_if(
        ["GET", "POST"].iter().all(has),
        "an allowed page may use all methods, so list at least GET and POST",
    )
}

/// Whether a client's settings name a class of Java, which would change records or their partitions.
fn has_class(config: &Value) -> bool {
    let mut names = config.as_object().into_iter().flat_map(|config| config.keys());
    names.any(|name| {
        name.ends_with(".class") || name.ends_with(".classes") || name.starts_with("partitioner.")
    })
}

fn consumer_config(config: &Value) -> Support {
    let mut names = config.as_object().into_iter().flat_map(|config| config.keys());
    match names.all(|name| CONSUMER_DEFAULTS.contains(&name.as_str())) {
        true => Supported,
        false if has_class(config) => Refused("no class of Java is loaded, so leave it out"),
        false => WithoutEffect("except for auto.offset.reset, enable.auto.commit and isolation.level"),
    }
}

fn producer_config(config: &Value) -> Support {
    match has_class(config) {
        true => Refused("records are partitioned as by Java's default, and no class of Java is loaded"),
        false => WithoutEffect("records are written idempotently, with acks=all"),
    }
}

/// The settings in a bridge's `consumer.config` that decide which records an instance gets.
pub(crate) const CONSUMER_DEFAULTS: [&str; 3] =
    ["auto.offset.reset", "enable.auto.commit", "isolation.level"];

const CONNECTOR: FieldRows = &[
    ("class", TEXT),
    ("tasksMax", INTEGER),
    ("config", MAP),
    ("state", OneOf("running paused stopped")),
    ("pause", FLAG),
    ("autoRestart", Has(&[("enabled", FLAG), ("maxRestarts", INTEGER)])),
    ("version", NO_PLUGINS),
    (
        "listOffsets alterOffsets",
        WithoutEffect("it acts only with the annotation strimzi.io/connector-offsets"),
    ),
];

const HIKUBE: FieldRows = &[
    ("external", FLAG),
    ("tls", Has(&[("enabled", FLAG)])),
    (
        "topics",
        List(&Has(&[
            ("name", Required(&TEXT)),
            ("partitions replicas", INTEGER),
            ("config", MAP),
        ])),
    ),
    (
        "kafka",
        Has(&[
            ("replicas", INTEGER),
            ("resources", Has(&[("cpu memory", Supported)])),
            ("resourcesPreset size storageClass", TEXT),
        ]),
    ),
    // The status of the `Kafka` that it expands to says that this has no effect.
    ("zookeeper", MAP),
];

const CONDITIONS: (&str, Support) = (
    "conditions",
    Has(&[("type status reason message lastTransitionTime", Supported)]),
);

const KAFKA_STATUS: FieldRows = &[
    CONDITIONS,
    (
        "observedGeneration clusterId kafkaMetadataState operatorLastSuccessfulVersion",
        Supported,
    ),
    ("kafkaNodePools", Has(&[("name", Supported)])),
    (
        "listeners",
        Has(&[
            ("name bootstrapServers certificates", Supported),
            ("addresses", Has(&[("host port", Supported)])),
            ("type", NOT_WRITTEN),
        ]),
    ),
    (
        "kafkaVersion kafkaMetadataVersion registeredNodeIds autoRebalance clusterSecurity",
        NOT_WRITTEN,
    ),
];

const POOL_STATUS: FieldRows = &[
    CONDITIONS,
    (
        "observedGeneration clusterId nodeIds replicas roles labelSelector",
        Supported,
    ),
];

const TOPIC_STATUS: FieldRows = &[
    CONDITIONS,
    ("observedGeneration topicName topicId", Supported),
    ("replicasChange", NOT_WRITTEN),
];

const USER_STATUS: FieldRows = &[CONDITIONS, ("observedGeneration username secret", Supported)];

const CONNECT_STATUS: FieldRows = &[
    CONDITIONS,
    ("observedGeneration url replicas labelSelector", Supported),
    ("connectorPlugins", NOT_WRITTEN),
];

const CONNECTOR_STATUS: FieldRows = &[
    CONDITIONS,
    ("observedGeneration connectorStatus tasksMax", Supported),
    (
        "autoRestart",
        Has(&[("count connectorName lastRestartTimestamp", Supported)]),
    ),
    ("topics", NOT_WRITTEN),
];
