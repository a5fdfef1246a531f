//! The broker's settings as code reads them. Names end with their unit; `None` means "no limit".

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use klamm_protocol::CollectMap;
use klamm_support::memory;

use super::cluster::ClusterConfig;
use super::group_config::{CONSUMER, GroupTimes, SHARE, STREAMS, ShareRules, StreamsRules};
use super::listener::{Listener, ListenerError, listeners};
use super::opt_in::NodeTimeouts;
use super::security::SecurityConfig;
use super::setting::UpdateMode;
use super::syncs::SyncConfig;
use super::tier::TierConfig;
use super::topic_config::TopicConfig;
use super::traces::TraceConfig;
use super::values::Values;
use crate::base::limits::{LIMIT_BYTES_PER_CONNECTION, RECORD_BUFFER_BYTES_MIN};

/// Most files of logs that stay open, if the process may open that many.
const OPEN_FILES_MAX: usize = 4_096;

/// Descriptors for everything but logs and accepted connections: the two runtimes, listeners, the metadata log,
/// connections that are about to be refused.
const DESCRIPTORS: usize = 64;

/// Most files that the threads of one log directory open in addition to those that stay open.
const DESCRIPTORS_OF_LOG_DIR: usize = 32;

/// All settings of one broker.
#[derive(Clone, Debug)]
pub struct BrokerConfig {
    /// The values and their sources, for DescribeConfigs and for the settings of topics.
    pub values: Values,
    /// The id of this node.
    pub node_id: i32,
    /// The rack of this node.
    pub rack: Option<String>,
    /// The cluster's id if it is configured; otherwise the first start creates one.
    pub cluster_id: Option<String>,
    /// Files of logs that stay open; others are opened when needed. Not a setting: the process lowers it to its own
    /// limit.
    pub open_files_max: usize,
    /// Connections that the process has descriptors and memory for. Not a setting either.
    pub connections_possible: usize,
    /// The number of shards. With 0, the process chooses; a broker that is opened with 0 has one shard.
    pub shards: usize,
    /// Data directories; never empty.
    pub log_dirs: Vec<PathBuf>,
    /// The data directories that get no more partitions.
    pub cordoned_log_dirs: Vec<PathBuf>,
    /// Directory of the metadata log.
    pub metadata_log_dir: PathBuf,
    /// Addresses for clients; never empty.
    pub listeners: Vec<Listener>,
    /// The cluster, as far as a node has to know it at its start.
    pub cluster: ClusterConfig,
    /// Sockets and the memory of requests.
    pub network: NetworkConfig,
    /// Logins, access rules and quotas.
    pub security: SecurityConfig,
    /// Whether a request for a missing topic creates it.
    pub auto_create_topics: bool,
    /// Whether topics can be deleted.
    pub delete_topic_enable: bool,
    /// Partitions of a topic created without a number.
    pub num_partitions: i32,
    /// Replicas of a topic created without a number.
    pub default_replication_factor: i16,
    /// Most bytes of records in one fetch response.
    pub fetch_max_bytes: usize,
    /// How fast throttled replicas copy.
    pub replication: ReplicationConfig,
    /// The syncs that no topic asks for.
    pub(crate) syncs: SyncConfig,
    /// Timeouts between nodes.
    pub(crate) timeouts: NodeTimeouts,
    /// The work on tiered partitions.
    pub tier: TierConfig,
    /// Fetch sessions that are kept.
    pub fetch_session_slots: usize,
    /// Most partitions in one response to DescribeTopicPartitions.
    pub describe_partitions_max: usize,
    /// Largest report of a client about itself.
    pub telemetry_max_bytes: usize,
    /// Spans of requests.
    pub traces: TraceConfig,
    /// Whether the broker checks every record of a compressed batch before it stores the batch.
    pub validate_compressed: bool,
    /// Whether a coordinator with followers responds to OffsetFetch only after a write.
    pub confirm_offset_fetch: bool,
    /// How long an idle idempotent producer is remembered.
    pub producer_id_expiration_ms: u64,
    /// Periodic work on logs: retention, compaction, checkpoints.
    pub log: LogConfig,
    /// The settings of a topic that has none of its own.
    pub topic_defaults: TopicConfig,
    /// Classic and consumer groups.
    pub group: GroupConfig,
    /// Committed offsets.
    pub offsets: OffsetsConfig,
    /// Transactions.
    pub transactions: TransactionConfig,
    /// The topic that stores the state of share groups.
    pub share: ShareStateConfig,
}

/// How fast throttled replicas copy, in bytes per second.
#[derive(Clone, Copy, Debug)]
pub struct ReplicationConfig {
    /// From this broker.
    pub leader_rate: u64,
    /// To this broker.
    pub follower_rate: u64,
    /// To this broker, for the backlog of replicas that a reassignment adds.
    pub move_rate: u64,
    /// From one log directory of this broker to another.
    pub log_dir_rate: u64,
    /// How often the cluster checks its balance and moves replicas; `None` if only an operator does that.
    pub balance_ms: Option<u64>,
    /// The time over which the rates are kept.
    pub window_ms: u64,
}

impl ReplicationConfig {
    /// Whether there is a limit for what is copied from this broker.
    pub(crate) fn limits_leader(&self) -> bool {
        self.leader_rate < i64::MAX.unsigned_abs()
    }
}

/// Sockets and the memory of requests.
#[derive(Clone, Debug)]
pub struct NetworkConfig {
    /// Largest request.
    pub request_max_bytes: usize,
    /// Memory of all requests that are read or handled.
    pub queued_max_request_bytes: usize,
    /// Connections that may wait to be accepted.
    pub backlog: u32,
    /// Idle time after which a connection is closed; `None` for never.
    pub connections_max_idle_ms: Option<u64>,
    /// Most connections.
    pub max_connections: usize,
    /// Most connections from one address.
    pub max_connections_per_ip: usize,
    /// Exceptions from that, by address or host name.
    pub max_connections_per_ip_overrides: BTreeMap<String, usize>,
}

/// Settings for periodic work on logs: retention, compaction, checkpoints.
#[derive(Clone, Debug)]
pub struct LogConfig {
    /// How often retention runs.
    pub retention_check_interval_ms: u64,
    /// Whether logs are compacted.
    pub cleaner_enable: bool,
    /// How often compaction looks for work.
    pub cleaner_backoff_ms: u64,
    /// Memory for the keys of a log while it is compacted.
    pub cleaner_dedupe_buffer_bytes: usize,
    /// How often recovery points are written to the checkpoint.
    pub recovery_checkpoint_interval_ms: u64,
    /// `klamm.reserve.bytes`.
    pub reserve_bytes: u64,
}

/// Groups of consumers.
#[derive(Clone, Debug)]
pub struct GroupConfig {
    /// Shortest session timeout of a classic member.
    pub min_session_timeout_ms: i32,
    /// Longest session timeout of a classic member.
    pub max_session_timeout_ms: i32,
    /// How long the first rebalance of an empty classic group waits.
    pub initial_rebalance_delay_ms: i32,
    /// `klamm.group.memory.bytes`.
    pub memory_bytes: usize,
    /// Most members of a classic group.
    pub max_size: usize,
    /// Groups of the consumer protocol.
    pub consumer: ConsumerGroupConfig,
    /// Share groups.
    pub share: ShareGroupConfig,
    /// Streams groups.
    pub streams: StreamsGroupConfig,
}

/// Groups of the consumer protocol (KIP-848).
#[derive(Clone, Debug)]
pub struct ConsumerGroupConfig {
    /// Whether such groups are allowed.
    pub is_on: bool,
    /// Timeouts and intervals of a group that has no settings of its own.
    pub times: GroupTimes,
    /// Most members of a group.
    pub max_size: usize,
    /// Names of assignors, the default first.
    pub assignors: Vec<String>,
    /// Whether a classic group switches to this protocol when such a member joins.
    pub upgrades: bool,
    /// Whether the group switches back when the last such member leaves.
    pub downgrades: bool,
    /// How often regular expressions are matched again.
    pub regex_refresh_interval_ms: u64,
}

/// Share groups (KIP-932).
#[derive(Clone, Debug)]
pub struct ShareGroupConfig {
    /// Timeouts and intervals of a group that has no settings of its own.
    pub times: GroupTimes,
    /// The delivery settings of a group that has none of its own.
    pub rules: ShareRules,
    /// Whether dead letter topics are created automatically.
    pub creates_dead_letter_topics: bool,
    /// The prefix of the names of dead letter topics.
    pub dead_letter_prefix: String,
    /// Most members of a group.
    pub max_size: usize,
    /// Members that may read from this broker at a time.
    pub max_sessions: usize,
}

/// Streams groups (KIP-1071).
#[derive(Clone, Debug)]
pub struct StreamsGroupConfig {
    /// Whether such groups are allowed.
    pub is_on: bool,
    /// Timeouts and intervals of a group that has no settings of its own.
    pub times: GroupTimes,
    /// The task assignment settings of a group that has none of its own.
    pub rules: StreamsRules,
    /// Most members of a group.
    pub max_size: usize,
    /// The largest lag of a state store with which its task may run there at once.
    pub acceptable_recovery_lag: i64,
    /// How often members report the offsets of their state stores.
    pub task_offset_interval_ms: i32,
}

/// The state of share groups and the topic that stores it.
#[derive(Clone, Debug)]
pub struct ShareStateConfig {
    /// The number of updates after which the coordinator writes a snapshot of a state.
    pub updates_per_snapshot: i32,
    /// How often old records are deleted.
    pub prune_interval_ms: u64,
    /// Partitions of `__share_group_state`.
    pub topic_num_partitions: i32,
    /// Replicas of `__share_group_state`.
    pub topic_replication_factor: i16,
    /// The smallest ISR for writes to `__share_group_state`.
    pub topic_min_isr: i32,
    /// Segment size of `__share_group_state`.
    pub topic_segment_bytes: u32,
}

/// Committed offsets and the topic that stores them.
#[derive(Clone, Debug)]
pub struct OffsetsConfig {
    /// Longest metadata text of an offset.
    pub metadata_max_bytes: usize,
    /// How long the offsets of an unused group are kept.
    pub retention_ms: u64,
    /// How often to look for expired offsets.
    pub retention_check_interval_ms: u64,
    /// Partitions of `__consumer_offsets`.
    pub topic_num_partitions: i32,
    /// Replicas of `__consumer_offsets`.
    pub topic_replication_factor: i16,
    /// Segment size of `__consumer_offsets`.
    pub topic_segment_bytes: u32,
}

/// Transactions and the topic that stores them.
#[derive(Clone, Debug)]
pub struct TransactionConfig {
    /// Longest timeout of a transaction.
    pub max_timeout_ms: i32,
    /// How often to look for transactions that have timed out.
    pub time_out_interval_ms: u64,
    /// How long an unused transactional id is kept.
    pub id_expiration_ms: i64,
    /// How often to look for expired ids.
    pub expire_interval_ms: u64,
    /// Whether a batch has to belong to a transaction that its coordinator knows.
    pub verify: bool,
    /// While a new transaction waits for the markers of the previous one: a leader's pause before it asks the coordinator again.
    pub marker_backoff_ms: u64,
    /// After this much of that wait, the producer gets CONCURRENT_TRANSACTIONS.
    pub marker_timeout_ms: u64,
    /// Partitions of `__transaction_state`.
    pub topic_num_partitions: i32,
    /// Replicas of `__transaction_state`.
    pub topic_replication_factor: i16,
    /// The smallest ISR for writes to `__transaction_state`.
    pub topic_min_isr: i32,
    /// Segment size of `__transaction_state`.
    pub topic_segment_bytes: u32,
}

/// Memory of requests if `queued.max.request.bytes` is -1.
const QUEUED_MAX_REQUEST_BYTES: usize = 32 << 20;

/// Least number of connections that may wait to be accepted.
const BACKLOG_MIN: u32 = 1024;

impl BrokerConfig {
    /// Reads all settings of checked values. `hostname` as in [`super::load`].
    ///
    /// # Errors
    /// The listeners contradict each other.
    pub(crate) fn from_values(values: Values, hostname: Option<&str>) -> Result<BrokerConfig, ListenerError> {
        let listeners = listeners(&values, hostname)?;
        let cluster = ClusterConfig::from_values(&values, node_id(&values), &listeners)?;
        let security = SecurityConfig::from_values(&values, &listeners.clients, &cluster)?;
        Ok(BrokerConfig::read(values, listeners.clients, cluster, security))
    }

    /// The listeners for clients. In a cluster, the listener between brokers is one only if there is no other.
    pub fn client_listeners(&self) -> impl Iterator<Item = &Listener> {
        let is_shared = self.cluster.is_alone() || self.listeners.len() == 1;
        let between = &self.cluster.between_brokers.name;
        (self.listeners.iter()).filter(move |listener| is_shared || listener.name != *between)
    }

    /// The listeners that are not set aside for brokers by `inter.broker.listener.name`. Such a listener's port is not
    /// published, also at a single node, so it says nothing about whom an HTTP port should admit.
    pub fn public_listeners(&self) -> impl Iterator<Item = &Listener> {
        let is_set_aside =
            self.values.set("inter.broker.listener.name").is_some() && self.listeners.len() > 1;
        let between = &self.cluster.between_brokers.name;
        (self.listeners.iter()).filter(move |listener| !is_set_aside || listener.name != *between)
    }

    /// The time between two searches for idle producers. They are as frequent as those for old segments, at least.
    pub(crate) fn producer_check_interval_ms(&self) -> u64 {
        let interval_ms = self.values.span("producer.id.expiration.check.interval.ms");
        interval_ms.min(self.log.retention_check_interval_ms).max(1)
    }

    /// How long compaction in a primary spares new records.
    pub(crate) fn standby_compaction_delay_ms(&self) -> u64 {
        self.values.span("klamm.standby.compaction.delay.ms")
    }

    /// Whether the cluster has a standby, or is one.
    pub(crate) fn is_linked(&self) -> bool {
        self.values.set("klamm.standby.peer").is_some()
    }

    /// Reads the settings, at the start and after each AlterConfigs, so a dynamic setting needs no further
    /// code. `listeners` and `cluster` are read only at the start.
    fn read(
        values: Values,
        listeners: Vec<Listener>,
        cluster: ClusterConfig,
        security: SecurityConfig,
    ) -> BrokerConfig {
        let log_dirs = log_dirs(&values);
        let metadata_log_dir = values
            .text("metadata.log.dir")
            .map(PathBuf::from)
            .unwrap_or_else(|| log_dirs[0].clone());
        BrokerConfig {
            node_id: node_id(&values),
            rack: values
                .text("broker.rack")
                .filter(|rack| !rack.is_empty())
                .map(str::to_owned),
            cluster_id: None,
            open_files_max: OPEN_FILES_MAX,
            connections_possible: usize::MAX,
            shards: values.count("klamm.shards"),
            cordoned_log_dirs: cordoned_log_dirs(&values),
            log_dirs,
            metadata_log_dir,
            listeners,
            cluster,
            network: network(&values),
            security,
            auto_create_topics: values.boolean("auto.create.topics.enable"),
            delete_topic_enable: values.boolean("delete.topic.enable"),
            num_partitions: values.int("num.partitions"),
            default_replication_factor: short(&values, "default.replication.factor"),
            fetch_max_bytes: values.count("fetch.max.bytes"),
            syncs: SyncConfig::read(&values),
            timeouts: NodeTimeouts::read(&values),
            tier: TierConfig::read(&values),
            replication: ReplicationConfig {
                leader_rate: values.span("leader.replication.throttled.rate"),
                follower_rate: values.span("follower.replication.throttled.rate"),
                move_rate: values.span("klamm.move.rate"),
                log_dir_rate: values.span("replica.alter.log.dirs.io.max.bytes.per.second"),
                balance_ms: values
                    .boolean("klamm.balance.enable")
                    .then(|| values.span("klamm.balance.interval.ms")),
                window_ms: values
                    .span("replication.quota.window.num")
                    .saturating_mul(values.span("replication.quota.window.size.seconds"))
                    .saturating_mul(1_000),
            },
            fetch_session_slots: values.count("max.incremental.fetch.session.cache.slots"),
            describe_partitions_max: values.count("max.request.partition.size.limit"),
            telemetry_max_bytes: values.count("telemetry.max.bytes"),
            traces: TraceConfig::read(&values),
            validate_compressed: values.boolean("klamm.validate.compressed"),
            confirm_offset_fetch: values.boolean("klamm.offset.fetch.confirm"),
            producer_id_expiration_ms: values.span("producer.id.expiration.ms"),
            log: log(&values),
            topic_defaults: TopicConfig::resolve(&values, &BTreeMap::new()),
            group: group(&values),
            offsets: offsets(&values),
            transactions: transactions(&values),
            share: share(&values),
            values,
        }
    }

    /// The partitions and the replication factor that the broker asks for when it creates a client's topic. As in
    /// Kafka, what this broker does not set is -1, and left to the controller.
    pub fn requested_topic_size(&self) -> (i32, i16) {
        let is_set = |name| self.values.set(name).is_some();
        let partitions = is_set("num.partitions").then_some(self.num_partitions);
        let factor = is_set("default.replication.factor").then_some(self.default_replication_factor);
        (partitions.unwrap_or(-1), factor.unwrap_or(-1))
    }

    /// `klamm.memory.bytes`, or else the limit of the process's cgroup.
    pub(crate) fn memory_limit_bytes(&self) -> Option<usize> {
        let configured = Some(self.values.count(memory::SETTING)).filter(|bytes| *bytes > 0);
        configured.or_else(memory::limit_bytes)
    }

    /// The bytes of records that may be on their way from all leaders, and that may wait for one disk: each an eighth of
    /// the process's memory limit. That limit is fixed at the start.
    pub(crate) fn record_buffer_bytes(&self) -> usize {
        let limit_bytes = self.memory_limit_bytes();
        limit_bytes.map_or(usize::MAX, |bytes| (bytes / 8).max(RECORD_BUFFER_BYTES_MIN))
    }

    /// The directories that are cordoned unless AlterConfigs overrides the setting.
    pub(crate) fn cordoned_at_start(&self) -> Vec<PathBuf> {
        cordoned_log_dirs(&Values {
            fixed: self.values.fixed.clone(),
            ..Values::default()
        })
    }

    /// Divides the descriptors of the process. The broker's own needs come first, then a few files of logs. Connections
    /// share the rest: HTTP ports, which want `http_wanted`, get a quarter at most, and Kafka clients all others.
    /// Returns the limit for all HTTP ports together.
    pub fn share_descriptors(&mut self, descriptors: u64, http_wanted: usize) -> usize {
        let own = DESCRIPTORS + DESCRIPTORS_OF_LOG_DIR * self.log_dirs.len();
        let left = usize::try_from(descriptors)
            .unwrap_or(usize::MAX)
            .saturating_sub(own);
        self.open_files_max = self.open_files_max.min(left / 2);
        let connections = left - self.open_files_max;
        let http = http_wanted.min(connections / 4);
        let in_memory = self
            .memory_limit_bytes()
            .map_or(usize::MAX, |bytes| bytes / LIMIT_BYTES_PER_CONNECTION);
        self.connections_possible = (connections - http).min(in_memory);
        http
    }

    /// Adds topics to `klamm.internal.topics.extra`, for a part in this process that takes their names from elsewhere.
    pub fn reserve_topics(&mut self, names: Vec<String>) {
        if names.is_empty() {
            return;
        }
        let setting = super::values::EXTRA_TOPICS;
        let all = [self.values.list(setting), names].concat().join(",");
        std::sync::Arc::make_mut(&mut self.values.fixed).insert(setting.to_owned(), all);
        if let Some(authorizer) = &mut self.security.authorizer {
            authorizer.reserved_topics = self.values.reserved_topics();
        }
    }

    /// The configuration after AlterConfigs: `cluster` has the settings for all brokers, `own` those for this one.
    /// Values that are invalid or need a restart are left out; AlterConfigs refuses them.
    pub(crate) fn with_dynamic(
        &self,
        cluster: &BTreeMap<String, String>,
        own: &BTreeMap<String, String>,
    ) -> BrokerConfig {
        let values = Values {
            fixed: self.values.fixed.clone(),
            cluster: dynamic_layer(cluster),
            own: dynamic_layer(own),
            providers: self.values.providers.clone(),
        };
        // If the new keys do not fit, a listener keeps the old ones.
        let security = SecurityConfig::from_values(&values, &self.listeners, &self.cluster);
        if let Err(error) = &security {
            tracing::error!(
                "the changed security settings are not used, the earlier ones stay: {}: {}",
                error.property,
                error.problem
            );
        }
        BrokerConfig {
            // The process determines these at its start.
            cluster_id: self.cluster_id.clone(),
            open_files_max: self.open_files_max,
            connections_possible: self.connections_possible,
            shards: self.shards,
            ..BrokerConfig::read(
                values,
                self.listeners.clone(),
                self.cluster.clone(),
                security.unwrap_or_else(|_| self.security.clone()),
            )
        }
    }

    /// Checks the settings that AlterConfigs wants for this broker, as a whole. `changed` names those that differ.
    ///
    /// # Errors
    /// One sentence for the client, if the settings contradict each other and did not before.
    pub(crate) fn check_own(&self, own: &BTreeMap<String, String>, changed: &[&str]) -> Result<(), String> {
        let check = |own: &BTreeMap<String, String>| {
            let values = Values {
                own: dynamic_layer(own),
                ..self.values.clone()
            };
            SecurityConfig::from_values(&values, &self.listeners, &self.cluster)
        };
        let Err(error) = check(own) else {
            return Ok(());
        };
        let mut before = own.clone();
        for name in changed {
            before.remove(*name);
        }
        match check(&before) {
            Ok(_) => Err(format!("{}: {}", error.property, error.problem)),
            Err(_) => Ok(()),
        }
    }

    /// The settings of a topic whose own settings are `overrides`.
    pub fn topic(&self, overrides: &BTreeMap<String, String>) -> TopicConfig {
        TopicConfig::resolve(&self.values, overrides)
    }

    /// Whether the topic or the brokers have a value for `min.insync.replicas`. Without one, a partition needs
    /// its [`safe_min_isr`](klamm_consensus::PartitionState::safe_min_isr).
    pub fn is_min_isr_set(
        &self,
        image: &klamm_consensus::MetadataImage,
        topic: &klamm_protocol::Str,
    ) -> bool {
        const NAME: &str = "min.insync.replicas";
        let own = image.configs(&klamm_consensus::ConfigResource::Topic(topic.clone()));
        own.is_some_and(|own| own.contains_key(NAME)) || self.values.set(NAME).is_some()
    }

    /// The `min.insync.replicas` that this broker was started with. It holds whenever no dynamic setting has a value.
    pub(crate) fn static_min_isr(&self) -> Option<i16> {
        let value = self.values.fixed.get("min.insync.replicas")?;
        Some(value.trim().parse().unwrap_or(i16::MAX))
    }

    /// The listener of this name.
    pub fn listener(&self, name: &str) -> Option<&Listener> {
        self.listeners.iter().find(|listener| listener.name == name)
    }
}

impl Default for BrokerConfig {
    /// The configuration of `klamm` without arguments.
    fn default() -> BrokerConfig {
        BrokerConfig::from_values(Values::default(), None).expect("the default listeners fit together")
    }
}

/// `broker.id` is the older name, and is used if `node.id` is not set.
fn node_id(values: &Values) -> i32 {
    let own = values.set("node.id").is_none() && values.set("broker.id").is_some();
    values.int(if own { "broker.id" } else { "node.id" })
}

fn log_dirs(values: &Values) -> Vec<PathBuf> {
    let several = values.list("log.dirs");
    let names = if several.is_empty() {
        values.list("log.dir")
    } else {
        several
    };
    let mut dirs: Vec<PathBuf> = Vec::new();
    for dir in names.into_iter().map(PathBuf::from) {
        if !dirs.contains(&dir) {
            dirs.push(dir);
        }
    }
    if dirs.is_empty() {
        vec![PathBuf::from("./klamm-data")]
    } else {
        dirs
    }
}

/// Entries that name no log directory do not count: a directory that was emptied is taken out of `log.dirs`.
fn cordoned_log_dirs(values: &Values) -> Vec<PathBuf> {
    let entries = values.list("cordoned.log.dirs");
    let mut dirs = log_dirs(values);
    dirs.retain(|dir| {
        entries
            .iter()
            .any(|entry| *entry == "*" || dir == Path::new(entry))
    });
    dirs
}

fn short(values: &Values, name: &str) -> i16 {
    i16::try_from(values.int(name)).unwrap_or(i16::MAX)
}

fn network(values: &Values) -> NetworkConfig {
    let overrides = values.list("max.connections.per.ip.overrides");
    NetworkConfig {
        request_max_bytes: values.count("socket.request.max.bytes"),
        queued_max_request_bytes: usize::try_from(values.long("queued.max.request.bytes"))
            .ok()
            .filter(|bytes| *bytes > 0)
            .unwrap_or(QUEUED_MAX_REQUEST_BYTES),
        backlog: u32::try_from(values.int("socket.listen.backlog.size"))
            .unwrap_or(0)
            .max(BACKLOG_MIN),
        connections_max_idle_ms: u64::try_from(values.long("connections.max.idle.ms")).ok(),
        max_connections: values.count("max.connections"),
        max_connections_per_ip: values.count("max.connections.per.ip"),
        max_connections_per_ip_overrides: overrides
            .iter()
            .filter_map(|entry| entry.rsplit_once(':'))
            .filter_map(|(host, count)| Some((host.trim().to_owned(), count.trim().parse().ok()?)))
            .collect_map(),
    }
}

fn log(values: &Values) -> LogConfig {
    LogConfig {
        retention_check_interval_ms: values.span("log.retention.check.interval.ms"),
        cleaner_enable: values.boolean("log.cleaner.enable"),
        cleaner_backoff_ms: values.span("log.cleaner.backoff.ms"),
        cleaner_dedupe_buffer_bytes: usize::try_from(values.long("log.cleaner.dedupe.buffer.size"))
            .unwrap_or(0),
        reserve_bytes: values.span("klamm.reserve.bytes"),
        recovery_checkpoint_interval_ms: values.span("log.flush.offset.checkpoint.interval.ms"),
    }
}

fn group(values: &Values) -> GroupConfig {
    let protocols = values.list("group.coordinator.rebalance.protocols");
    let policy = values.text("group.consumer.migration.policy").unwrap_or_default();
    let policy_is =
        |name: &str| policy.eq_ignore_ascii_case("bidirectional") || policy.eq_ignore_ascii_case(name);
    GroupConfig {
        min_session_timeout_ms: values.int("group.min.session.timeout.ms"),
        max_session_timeout_ms: values.int("group.max.session.timeout.ms"),
        initial_rebalance_delay_ms: values.int("group.initial.rebalance.delay.ms"),
        memory_bytes: values.count("klamm.group.memory.bytes"),
        max_size: values.count("group.max.size"),
        consumer: ConsumerGroupConfig {
            is_on: protocols.contains(&"consumer".to_owned()),
            times: GroupTimes::resolve(CONSUMER, values, &BTreeMap::new()),
            max_size: values.count("group.consumer.max.size"),
            assignors: values.list("group.consumer.assignors"),
            upgrades: policy_is("upgrade"),
            downgrades: policy_is("downgrade"),
            regex_refresh_interval_ms: values.span("group.consumer.regex.refresh.interval.ms"),
        },
        share: ShareGroupConfig {
            times: GroupTimes::resolve(SHARE, values, &BTreeMap::new()),
            rules: ShareRules::resolve(values, &BTreeMap::new()),
            creates_dead_letter_topics: values.boolean("errors.deadletterqueue.auto.create.topics.enable"),
            dead_letter_prefix: values
                .text("errors.deadletterqueue.topic.name.prefix")
                .unwrap_or_default()
                .to_owned(),
            max_size: values.count("group.share.max.size"),
            max_sessions: values.count("group.share.max.share.sessions"),
        },
        streams: StreamsGroupConfig {
            is_on: protocols.contains(&"streams".to_owned()),
            times: GroupTimes::resolve(STREAMS, values, &BTreeMap::new()),
            rules: StreamsRules::resolve(values, &BTreeMap::new()),
            max_size: values.count("group.streams.max.size"),
            acceptable_recovery_lag: values.long("group.streams.acceptable.recovery.lag"),
            task_offset_interval_ms: values.int("group.streams.task.offset.interval.ms"),
        },
    }
}

fn share(values: &Values) -> ShareStateConfig {
    ShareStateConfig {
        updates_per_snapshot: values.int("share.coordinator.snapshot.update.records.per.snapshot"),
        prune_interval_ms: values.span("share.coordinator.state.topic.prune.interval.ms"),
        topic_num_partitions: values.int("share.coordinator.state.topic.num.partitions"),
        topic_replication_factor: short(values, "share.coordinator.state.topic.replication.factor"),
        topic_min_isr: values.int("share.coordinator.state.topic.min.isr"),
        topic_segment_bytes: u32::try_from(values.int("share.coordinator.state.topic.segment.bytes"))
            .unwrap_or(u32::MAX),
    }
}

fn offsets(values: &Values) -> OffsetsConfig {
    OffsetsConfig {
        metadata_max_bytes: usize::try_from(values.int("offset.metadata.max.bytes")).unwrap_or(0),
        retention_ms: values.span("offsets.retention.minutes") * 60_000,
        retention_check_interval_ms: values.span("offsets.retention.check.interval.ms"),
        topic_num_partitions: values.int("offsets.topic.num.partitions"),
        topic_replication_factor: short(values, "offsets.topic.replication.factor"),
        topic_segment_bytes: u32::try_from(values.int("offsets.topic.segment.bytes")).unwrap_or(u32::MAX),
    }
}

fn transactions(values: &Values) -> TransactionConfig {
    TransactionConfig {
        max_timeout_ms: values.int("transaction.max.timeout.ms"),
        time_out_interval_ms: values.span("transaction.abort.timed.out.transaction.cleanup.interval.ms"),
        id_expiration_ms: i64::from(values.int("transactional.id.expiration.ms")),
        expire_interval_ms: values.span("transaction.remove.expired.transaction.cleanup.interval.ms"),
        verify: values.boolean("transaction.partition.verification.enable"),
        marker_backoff_ms: values.span("add.partitions.to.txn.retry.backoff.ms"),
        marker_timeout_ms: values.span("add.partitions.to.txn.retry.backoff.max.ms"),
        topic_num_partitions: values.int("transaction.state.log.num.partitions"),
        topic_replication_factor: short(values, "transaction.state.log.replication.factor"),
        topic_min_isr: values.int("transaction.state.log.min.isr"),
        topic_segment_bytes: u32::try_from(values.int("transaction.state.log.segment.bytes"))
            .unwrap_or(u32::MAX),
    }
}

/// The settings from AlterConfigs that a running broker can use. Kafka and earlier releases have stored them as they were typed.
fn dynamic_layer(stored: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let usable = |(name, value): (&String, &String)| {
        let setting = super::table::scoped_setting(name)?;
        let value = setting.normalize(value).ok()?;
        (setting.dynamic != UpdateMode::ReadOnly).then(|| (name.clone(), value))
    };
    stored.iter().filter_map(usable).collect_map()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect()
    }

    #[test]
    fn without_settings_it_is_a_broker_on_9092_that_creates_topics() {
        let config = BrokerConfig::default();
        assert_eq!(config.node_id, 1);
        assert_eq!(config.listeners[0].port, 9092);
        assert_eq!(config.log_dirs, [PathBuf::from("./klamm-data")]);
        assert_eq!(config.metadata_log_dir, config.log_dirs[0]);
        assert!(config.auto_create_topics);
        assert_eq!(config.network.queued_max_request_bytes, 32 << 20);
        assert_eq!(config.network.request_max_bytes, 100 << 20);
    }

    #[test]
    fn connections_leave_the_broker_the_descriptors_that_it_needs() {
        let shares = [1_000, 65_536, 1_048_576].map(|descriptors| {
            let mut config = BrokerConfig::default();
            let http = config.share_descriptors(descriptors, 4_096);
            (config.open_files_max, config.connections_possible, http)
        });
        assert_eq!(
            shares,
            [(452, 339, 113), (4_096, 57_248, 4_096), (4_096, 1_040_288, 4_096)]
        );
    }

    #[test]
    fn a_broker_s_own_dynamic_value_wins_over_the_cluster_s() {
        let config = BrokerConfig::default();
        let changed = config.with_dynamic(
            &map(&[
                ("message.max.bytes", "2000"),
                ("log.retention.ms", "7"),
                ("max.connections", "many"),
            ]),
            &map(&[("message.max.bytes", "3000")]),
        );
        assert_eq!(changed.topic_defaults.max_message_bytes, 3000);
        assert_eq!(changed.topic_defaults.retention_ms, Some(7));
        assert_eq!(changed.network.max_connections, config.network.max_connections);
    }

    #[test]
    fn a_dynamic_setting_does_not_change_the_descriptor_limits() {
        let mut config = BrokerConfig::default();
        config.share_descriptors(1_000, 0);
        let changed = config.with_dynamic(&map(&[("log.retention.ms", "7")]), &BTreeMap::new());
        let share = |config: &BrokerConfig| (config.open_files_max, config.connections_possible);
        assert_eq!(share(&changed), share(&config));
    }

    #[test]
    fn security_settings_that_do_not_fit_together_are_refused_and_old_misfits_do_not_stand_in_the_way() {
        let fixed = map(&[
            ("listeners", "SSL://:9093"),
            ("ssl.keystore.location", "/key.pem"),
        ]);
        let values = Values {
            fixed: fixed.into(),
            ..Values::default()
        };
        let config = BrokerConfig::from_values(values, None).unwrap();
        let check = |layer: &[(&str, &str)], changed: &[&str]| config.check_own(&map(layer), changed);
        let checks_clients = ("ssl.client.auth", "required");
        let wrong = check(&[checks_clients], &["ssl.client.auth"]).unwrap_err();
        assert!(wrong.contains("ssl.truststore.location"), "{wrong}");
        let trusted = ("ssl.truststore.location", "/trusted.pem");
        assert_eq!(check(&[checks_clients, trusted], &["ssl.client.auth"]), Ok(()));
        let other = ("log.retention.ms", "7");
        assert_eq!(check(&[checks_clients, other], &["log.retention.ms"]), Ok(()));
    }
}
