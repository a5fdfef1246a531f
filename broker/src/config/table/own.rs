//! Settings that only Klamm has.

use crate::config::setting::{Setting, boolean, double, list, long, password, string, string_or_null};

pub(super) const SETTINGS: &[Setting] = &[
    long("klamm.reserve.bytes", "8388608").between(0, 1 << 40).doc(
        "Bytes of its disk that each log directory keeps in reserve. When the disk is full, producers are refused, and \
         the reserve keeps metadata, deletions and the offsets of groups going until there is room again.",
    ),
    long("klamm.shards", "0").between(0, 64).doc(
        "How many shards share the partitions of this broker. Each has its own lock and its own writer for each log \
         directory. 0 gives one for every two processors that the process may use. Files do not depend on it.",
    ),
    long("klamm.scrub.rate", "8388608").at_least(0).doc(
        "Bytes a second at which a broker reads its logs from the disks to find damage. 0 switches this scrubber off.",
    ),
    long("klamm.scrub.interval.ms", "86400000").at_least(1).doc(
        "Time from the beginning of one pass of the scrubber over all logs to that of the next, unless a pass takes longer.",
    ),
    boolean("klamm.sync.enable", "true").doc(
        "Whether the broker syncs a record that no second replica has before it commits it, and other records within about a \
         second. With false, as in Kafka, only flush.messages and flush.ms protect records from a power cut.",
    ),
    long("klamm.sync.rate", "200").at_least(1).doc(
        "Most background syncs a second in each log directory. With more busy partitions, their records stay unsynced for longer. \
         Unless it is set, these syncs also take at most a quarter of the disk's time.",
    ),
    boolean("klamm.validate.compressed", "true").doc(
        "Whether every record of a compressed batch is looked at before it is stored, as Kafka does. Where all producers \
         can be trusted, false saves the inflating: a batch is then checked from its head alone, and one that no consumer \
         can read stops those of its partition.",
    ),
    long("klamm.max.partitions", "1000000").at_least(1).doc(
        "Most partitions of all topics in the cluster. Beyond it, the controller refuses new topics and partitions, \
         except for internal topics. Even an idle partition takes memory on every node.",
    ),
    long("klamm.controller.step.partitions", "1000").at_least(1).doc(
        "Most partitions that the controller changes in one step. It commits a larger change, such as the failover of a rack, \
         in several steps, and handles heartbeats in between.",
    ),
    boolean("klamm.acls.ignore", "false").doc(
        "Lets a node without an authorizer serve data that an authorizer has protected. Every client may then do everything.",
    ),
    list("klamm.internal.topics.extra", "").doc(
        "Further topics that only an ACL with their name opens, and that cannot be deleted, such as those of separate Connect workers.",
    ),
    boolean("klamm.internal.topics.protected", "true").cluster_wide().doc(
        "Whether the controller refuses to delete an internal topic such as __consumer_offsets, to add partitions to it, \
         or to change how its records are cleaned up.",
    ),
    long("klamm.memory.bytes", "0").at_least(0).doc(
        "Bytes of memory that the process may use. SQL, Connect, tables, the proxy and the console size their buffers by \
         it, and it bounds the broker's state and connections. 0 takes the limit of the process's cgroup, if it has one.",
    ),
    long("klamm.group.memory.bytes", "268435456").at_least(0).doc(
        "Most bytes of memory that a broker uses for the subscriptions and assignments of consumer groups (KIP-848), \
         share groups and streams groups. An assigned partition takes some 150 bytes. Beyond it, only small groups can \
         grow. Members of classic groups that are larger than 64 KiB may use another quarter of it.",
    ),
    boolean("klamm.offset.fetch.confirm", "true").cluster_wide().doc(
        "Whether a coordinator with followers commits a small record before it answers OffsetFetch. That proves that it has \
         no successor. With false, as in Kafka, a coordinator that was paused or cut off can return old offsets.",
    ),
    boolean("klamm.cluster.grow", "false").doc(
        "Lets a broker that has run alone start as the first node of the cluster that controller.quorum.voters names. The \
         other nodes have to start with empty directories.",
    ),
    boolean("klamm.cluster.safe.defaults", "true").managed().cluster_wide().refused(
        "the defaults always follow the number of brokers. For Kafka's, set default.replication.factor=1 and min.insync.replicas=1",
    ).doc("Whether the defaults of replication follow the number of brokers."),
    list("klamm.retired.directories", "").managed().cluster_wide().doc(
        "Ids of the log directories of voters that `klamm cluster recover` has given up. A node with one of them is refused. \
         Only the value that is set for all brokers while they run counts.",
    ),
    boolean("klamm.standby", "false").managed().cluster_wide().doc(
        "Set by klamm standby: whether the cluster is read-only, and its groups, connectors, queries and tables are paused. \
         Only the value that is set for all brokers while they run counts.",
    ),
    boolean("klamm.standby.assumed", "false").managed().cluster_wide().doc("Set by a primary whose wait for klamm.standby.confirmed has timed out."),
    long("klamm.standby.compaction.delay.ms", "3000").at_least(0).cluster_wide().doc("In a primary with a standby, compaction spares the records of this last time, so that the standby can copy them first."),
    boolean("klamm.standby.confirmed", "true").managed().cluster_wide().doc("A primary with a standby sets this to false when it starts. Its connectors and tables wait until the standby, a running broker or you set it to true for all brokers."),
    string_or_null("klamm.standby.drill").managed().words(&["preparing", "open", "discarding"]).cluster_wide().doc("Set by klamm standby: whether a drill has opened the standby for test clients, or discards their writes."),
    long("klamm.standby.generation", "0").managed().at_least(0).cluster_wide().doc("Set by klamm standby: a number that rises with each failover and drill."),
    password("klamm.standby.link").managed().cluster_wide().doc("Set by klamm standby: the addresses and logins of both clusters."),
    password("klamm.standby.link.probe").managed().cluster_wide().doc("Set by klamm standby: a request to try the way from the primary to its standby."),
    string_or_null("klamm.standby.link.probe.result").managed().cluster_wide().doc("Set by klamm standby: whether the primary has reached its standby."),
    string_or_null("klamm.standby.peer").managed().cluster_wide().doc("Set by klamm standby: the id of the other cluster."),
    long("klamm.standby.short.outage.ms", "300000").at_least(0).doc("After an outage shorter than this, a primary waits at most this long for klamm.standby.confirmed. After a longer one, it waits without a limit."),
    long("klamm.standby.switch.step", "0").managed().at_least(0).cluster_wide().doc("Set by klamm standby: the last step of the link in its primary. A late step has no effect, and a primary without the last one is not followed."),
    boolean("klamm.balance.enable", "false").cluster_wide().doc(
        "Whether the cluster moves replicas by itself, so that racks, bytes and leaders are balanced. `klamm cluster \
         balance` shows what would move.",
    ),
    long("klamm.balance.interval.ms", "300000")
        .between(1_000, 86_400_000)
        .cluster_wide()
        .doc("How often the balance is checked, in milliseconds."),
    list("klamm.drained.brokers", "").managed().node_ids().cluster_wide().doc(
        "Ids of brokers that get no new replicas, and that balancing empties. `klamm cluster drain` adds to it. Only the \
         value that is set for all brokers while they run counts.",
    ),
    list("klamm.health.silences", "").managed().cluster_wide().doc(
        "Set by klamm cluster silence: the problems that are accepted for a time. Only the value that is set for all brokers \
         while they run counts.",
    ),
    long("klamm.move.rate", "52428800").at_least(1_024).cluster_wide().doc(
        "Bytes a second at which a broker copies the backlog of replicas that move to it, unless their topic names them as \
         throttled. Records that are written during the move have no limit.",
    ),
    long("klamm.quota.burst.ms", "400").between(0, 3_600_000).doc(
        "How much a client may have at once beyond its quota of bytes or of request time before it is held up: as much as \
         the quota gives in so many milliseconds. 10000 is Kafka's way: twice the quota in the first ten seconds.",
    ),
    list("klamm.relay.listener.names", "").doc(
        "Listeners whose clients on the loopback address come through a tunnel, such as kubectl port-forward. These \
         clients see all brokers at localhost, and this broker relays their requests. Set it on all brokers.",
    ),
    string_or_null("klamm.node.address").doc(
        "The host of the entries in advertised.listeners that have none. It is for an address that is known only at the \
         start, such as that of a Kubernetes node.",
    ),
    string_or_null("klamm.audit.file").doc(
        "File for the audit log: a line of JSON for each change that clients ask for, and for each right that they lacked.",
    ),
    long("klamm.audit.file.bytes", "104857600").at_least(1 << 20).doc(
        "Size of that file, in bytes. Beyond it, it is renamed to end in .1, in place of the one before, and another begins.",
    ),
    string_or_null("klamm.audit.topic").doc(
        "Topic for the audit log: it gets the lines that klamm.audit.file gets. It is created like any other that a client \
         names.",
    ),
    string_or_null("klamm.traces.endpoint").doc(
        "Address of a collector that takes OTLP over HTTP, such as http://localhost:4318. It gets spans of requests.",
    ),
    password("klamm.traces.headers").doc("HTTP headers for the collector of traces: name=value, comma-separated."),
    double("klamm.traces.ratio", "0.001").fraction(0.0, 1.0).cluster_wide().doc("Share of all requests that is traced."),
    long("klamm.traces.slow.ms", "1000").at_least(-1).cluster_wide().doc(
        "A request that takes this long is always traced, unless it waits for records or for other members. -1 turns this off.",
    ),
    list("klamm.admin.peers", "").doc(
        "URLs of the admin ports of all nodes, for the cluster's list of problems. By default, the hosts of the other \
         brokers at this node's port.",
    ),
    list("klamm.registry.listeners", "http://localhost:8081").doc(
        "Where the schema registry listens: http://:8081 opens it to other machines, an empty value turns it off.",
    ),
    list("klamm.sql.listeners", "http://localhost:8088").doc(
        "Where streaming SQL listens: http://:8088 opens it to other machines, an empty value turns it off.",
    ),
    list("klamm.connect.listeners", "http://localhost:8083").doc(
        "Where Connect listens: http://:8083 opens it to other machines, an empty value turns it off.",
    ),
    list("klamm.proxy.listeners", "http://localhost:8082").doc(
        "Where the REST proxy listens: http://:8082 opens it to other machines, an empty value turns it off. With a data \
         directory of an earlier release, it listens only if this is set.",
    ),
    list("klamm.proxy.strimzi.listeners", "").doc(
        "Where the REST proxy listens with the interface of Strimzi's bridge, as in http://:8080.",
    ),
    list("klamm.proxy.peers", "").doc(
        "URLs of the REST proxies that may hold a consumer instance that this node lacks. By default, the hosts of the other \
         brokers at this node's port.",
    ),
    string("klamm.proxy.protobuf.json", "fields").words_any_case(&["fields", "standard"]).doc(
        "The JSON in which the REST proxy returns Protobuf: with the fields as the schema declares them, or in Protobuf's \
         standard form, as Confluent's proxy does.",
    ),
    list("klamm.proxy.cors.origins", "").doc(
        "Web pages that may use the REST proxy (CORS), as in https://shop.example; * allows all.",
    ),
    long("klamm.proxy.instance.timeout.ms", "300000").at_least(1).doc(
        "How long a consumer instance of the REST proxy lives without a request.",
    ),
    string_or_null("klamm.table.url").doc(
        "Where Iceberg tables are kept, written like klamm.storage.url, whose endpoint and keys apply. Without it, a single \
         node uses the folder klamm-tables in its first log directory.",
    ),
    list("klamm.table.listeners", "http://localhost:8181").doc(
        "Where the Iceberg REST catalog listens while there is a table: http://:8181 opens it to other machines, an empty \
         value turns it off.",
    ),
    long("klamm.table.commit.interval.ms", "60000")
        .between(10, 86_400_000)
        .doc("How far an Iceberg table may be behind its topic, in milliseconds."),
    long("klamm.table.snapshot.retention.ms", "3600000").at_least(0).doc(
        "How long the files of an Iceberg snapshot stay after the next commit, in milliseconds. No query may take longer.",
    ),
    list("klamm.table.shared.subjects", "").doc(
        "With ACLs, the subjects whose schemas every table may use, beside those of its own topic. A * at the end stands for any rest.",
    ),
    string_or_null("klamm.table.catalog.url")
        .doc("An outside Iceberg REST catalog that gets every commit, as in https://polaris:8181/api/catalog."),
    string_or_null("klamm.table.catalog.warehouse").doc("The warehouse in the outside catalog."),
    string("klamm.table.catalog.namespace", "klamm").doc("The namespace in the outside catalog. Each cluster needs its own."),
    password("klamm.table.catalog.token").doc("A bearer token for the outside catalog."),
    password("klamm.table.catalog.credential").doc("ID:SECRET of an OAuth client, to get tokens for the outside catalog."),
    string_or_null("klamm.table.catalog.token.url")
        .doc("Where that client gets its tokens; by default, at v1/oauth/tokens of the outside catalog."),
    string("klamm.table.catalog.scope", "catalog").doc("The scope that this client asks for."),
    list("klamm.admin.listeners", "http://localhost:9644").doc(
        "Where the admin port listens, with metrics for Prometheus and the broker's health: http://:9644 opens it to other \
         machines, an empty value turns it off.",
    ),
    password("klamm.admin.users").doc(
        "Users of the admin port and the console alone, written like klamm.http.users. The other HTTP ports stay as they are.",
    ),
    password("klamm.metrics.users").doc(
        "Users who only read metrics and health at the admin port, written like klamm.http.users. With them, that port \
         requires a login.",
    ),
    boolean("klamm.console.open", "false").doc(
        "Whether all visitors of the console may change things without a login, as a forwarded port needs. It has no effect \
         on a broker with logins or ACLs.",
    ),
    string_or_null("klamm.console.url").doc(
        "The console's address in the browser, as in https://klamm.example.com. Single sign-on needs it.",
    ),
    string_or_null("klamm.console.oidc.issuer").doc(
        "URL of the OpenID Connect provider at which users sign in to the console. With it, the console admits nobody \
         without a login.",
    ),
    string_or_null("klamm.console.oidc.client.id").doc(
        "The console's client id at that provider.",
    ),
    password("klamm.console.oidc.client.secret").doc(
        "The secret of that client. A public client has none.",
    ),
    list("klamm.console.oidc.scopes", "openid,profile,email").doc(
        "The scopes that the console requests from the provider.",
    ),
    string_or_null("klamm.console.oidc.name.claim").doc(
        "Claim with the name of a user of the console; by default, sasl.oauthbearer.sub.claim.name.",
    ),
    string_or_null("klamm.console.oidc.groups.claim").doc(
        "Claim with the groups of a user of the console; by default, klamm.oauthbearer.groups.claim.name.",
    ),
    string_or_null("klamm.console.oidc.claim.check").doc(
        "A condition that the claims of a user of the console have to meet; by default, klamm.oauthbearer.claim.check.",
    ),
    string_or_null("klamm.console.oidc.truststore.location").doc(
        "PEM file with the authorities of that provider's certificate; by default, those of the operating system.",
    ),
    password("klamm.console.session.key").doc(
        "Encrypts the console's sessions; by default, the client's secret. It needs at least 32 characters, \
         and has to be the same on all brokers.",
    ),
    long("klamm.console.session.max.age.ms", "28800000").between(1000, 604_800_000).doc(
        "How long a session of the console lasts, in milliseconds.",
    ),
    list("klamm.features", "").doc(
        "Feature levels that a new cluster begins with in place of the highest, as kafka-storage format --feature has them: \
         share.version=0,transaction.version=1. Later changes are made with kafka-features.",
    ),
    password("klamm.users").doc(
        "Users that the cluster begins with, where it does not know them yet, as kafka-storage --add-scram has them: \
         SCRAM-SHA-256=[name=alice,password=secret];... Later changes are made with klamm user or kafka-configs.",
    ),
    password("klamm.jaas.file.content")
        .doc("A JAAS file with the section KafkaServer, as the Java broker is given by java.security.auth.login.config."),
    string("klamm.oauthbearer.groups.claim.name", "groups").doc(
        "Claim of a token that names the groups of its user. ACLs can be for Group:name.",
    ),
    boolean("klamm.oauthbearer.groups.optional", "false").doc(
        "Whether a token without the claim for groups means a user in no group. Otherwise every ACL that denies a group \
         applies to that user.",
    ),
    boolean("klamm.oauthbearer.addresses.verified", "false").doc(
        "Whether the identity provider verifies all addresses. Otherwise a user whose name is the token's email address \
         or phone number needs a claim such as email_verified.",
    ),
    string_or_null("klamm.oauthbearer.claim.check").doc(
        "A condition that each token has to meet, as in @.groups && @.hd == 'example.com'.",
    ),
    boolean("klamm.oauthbearer.unsigned", "false").doc(
        "Takes tokens that nobody signed, as Kafka does where no key is configured. Only for trying out: whoever reaches \
         the listener can log in as anybody.",
    ),
    password("klamm.http.users").doc(
        "Users of the HTTP ports, by basic authentication: name:password, comma-separated. Each has the ACLs of its name. \
         With them, these ports require a login.",
    ),
    boolean("klamm.http.acls", "false").doc(
        "Whether every request at an HTTP port needs a login, also for metrics and health. It needs an authorizer.",
    ),
    string_or_null("klamm.http.keystore.location").doc(
        "PEM file with the private key and the certificates of HTTP listeners with https. Unset, they use the key store \
         of the listeners for clients.",
    ),
    string_or_null("klamm.http.truststore.location").doc(
        "PEM file with the authorities of clients' certificates. With it, HTTP listeners with https require one.",
    ),
];
