//! The same figures with the names in dashboards for Kafka: those of the JMX exporter with the rules of Strimzi's
//! examples, and of kafka_exporter. Figures that this broker does not have are left out.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use klamm_broker::control_plane::metrics::{DirState, TopicMetrics};
use klamm_broker::server::BrokerMetrics;
use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;

use super::partitions::{PartitionInfo, PartitionMetrics};
use super::process::disk_bytes;
use super::{MetricWriter, encode, topics_and_lags};

/// The help text of each metric: users of these names know them from Kafka.
const HELP: &str = "As in Kafka.";

/// The metrics under Kafka's names, ready for encoding.
pub(crate) struct KafkaNames {
    pub figures: BrokerMetrics,
    pub partitions: PartitionMetrics,
    /// This broker's id, and the address that it advertises.
    pub broker: Option<(i32, String)>,
    /// The share of the processors that the broker leaves idle.
    pub idle: Option<f64>,
}

impl KafkaNames {
    /// The text for Prometheus.
    pub(crate) fn text(self) -> String {
        encode(self)
    }
}

impl fmt::Debug for KafkaNames {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KafkaNames")
    }
}

impl Collector for KafkaNames {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let figures = &self.figures;
        let mut out = MetricWriter(encoder);
        #[cfg(feature = "connect")]
        if !figures.snapshot.lacks_names {
            out.connect_tasks()?;
        }
        let (topics, _) = topics_and_lags(figures);
        let all = figures.snapshot.moved;

        // As in Kafka, the series without a topic is the sum of all.
        let moved = |all: u64, of: fn(&TopicMetrics) -> u64| {
            let each = topics
                .iter()
                .map(move |topic| (vec![("topic", &*topic.name)], of(topic)));
            std::iter::once((Vec::new(), all)).chain(each)
        };
        let name = |metric| format!("kafka_server_brokertopicmetrics_{metric}");
        let records = moved(all.produced_records, |topic| topic.moved.produced_records);
        out.counters(&name("messagesin"), HELP, records)?;
        let bytes = moved(all.produced_bytes, |topic| topic.moved.produced_bytes);
        out.counters(&name("bytesin"), HELP, bytes)?;
        let bytes = moved(all.fetched_bytes, |topic| topic.moved.fetched_bytes);
        out.counters(&name("bytesout"), HELP, bytes)?;
        let requests = |api| {
            let of_api = figures
                .latencies
                .iter()
                .filter(move |api_stats| api_stats.api == api);
            of_api.flat_map(|api_stats| api_stats.within).sum::<u64>()
        };
        let appends = moved(requests("Produce"), |topic| topic.moved.appends);
        out.counters(&name("totalproducerequests"), HELP, appends)?;
        let reads = moved(requests("Fetch"), |topic| topic.moved.reads);
        out.counters(&name("totalfetchrequests"), HELP, reads)?;
        for (metric, api) in [
            ("failedproducerequests", "Produce"),
            ("failedfetchrequests", "Fetch"),
        ] {
            let errors = figures
                .errors
                .iter()
                .filter(|errors| errors.api == api && errors.error != "NONE");
            let count = errors.map(|errors| errors.count).sum::<u64>();
            // Dashboards sum the series that have a topic, and errors are not counted by topic. No topic has this name.
            let series = [(Vec::new(), count), (vec![("topic", "(all)")], count)];
            out.counters(&name(metric), HELP, series)?;
        }
        let (produced, fetched) = figures.snapshot.converted;
        out.counter(&name("producemessageconversions"), HELP, produced.records)?;
        out.counter(&name("fetchmessageconversions"), HELP, fetched.records)?;

        let each = figures.latencies.iter();
        let each = each.map(|api_stats| ([("request", api_stats.api)], api_stats.within.iter().sum::<u64>()));
        out.counters("kafka_network_requestmetrics_requests", HELP, each)?;
        let errors = figures.errors.iter();
        let errors = errors.map(|errors| ([("request", errors.api), ("error", errors.error)], errors.count));
        out.counters("kafka_network_requestmetrics_errors", HELP, errors)?;

        let all = &figures.snapshot.topics;
        let partitions: usize = all.iter().map(|topic| topic.partitions).sum();
        out.gauge("kafka_server_replicamanager_partitioncount", HELP, partitions)?;
        let offline: usize = all.iter().map(|topic| topic.out_of_service).sum();
        out.gauge("kafka_server_replicamanager_offlinereplicacount", HELP, offline)?;
        let sum = |of: fn(&TopicMetrics) -> usize| all.iter().map(of).sum::<usize>();
        let name = |metric| format!("kafka_server_replicamanager_{metric}");
        out.gauge(&name("leadercount"), HELP, sum(|topic| topic.leading))?;
        out.gauge(
            &name("underreplicatedpartitions"),
            HELP,
            sum(|topic| topic.under_replicated),
        )?;
        out.gauge(
            &name("underminisrpartitioncount"),
            HELP,
            sum(|topic| topic.under_min_isr),
        )?;
        out.counter(&name("isrshrinks"), HELP, figures.snapshot.changes.isr_shrinks)?;
        out.counter(&name("isrexpands"), HELP, figures.snapshot.changes.isr_expansions)?;
        out.counter(
            &name("failedisrupdates"),
            HELP,
            figures.snapshot.failed_isr_updates,
        )?;
        let active = i64::from(figures.snapshot.is_controller);
        out.gauge(
            "kafka_controller_kafkacontroller_activecontrollercount",
            HELP,
            active,
        )?;
        let brokers = figures
            .snapshot
            .image()
            .into_iter()
            .flat_map(|image| image.brokers());
        out.gauge(
            "kafka_controller_kafkacontroller_fencedbrokercount",
            HELP,
            brokers.filter(|broker| broker.fenced).count(),
        )?;
        let leaderless = figures.snapshot.leaderless;
        out.gauge(
            "kafka_controller_kafkacontroller_offlinepartitionscount",
            HELP,
            // As in Kafka, only the active controller counts them.
            if figures.snapshot.is_controller {
                leaderless
            } else {
                0
            },
        )?;
        self.node(&mut out)?;
        self.partitions(&mut out)?;
        self.groups(&mut out)
    }
}

/// Computes a gauge from a partition's metadata.
type PartitionGauge = fn(&PartitionInfo) -> i64;

const PARTITION_GAUGES: [(&str, PartitionGauge); 8] = [
    ("kafka_cluster_partition_atminisr", |one| {
        i64::from(one.state.isr.len() == one.min_isr)
    }),
    ("kafka_cluster_partition_replicascount", |one| {
        count(&one.state.replicas)
    }),
    ("kafka_cluster_partition_underminisr", |one| {
        i64::from(one.state.isr.len() < one.min_isr)
    }),
    ("kafka_topic_partition_in_sync_replica", |one| {
        count(&one.state.isr)
    }),
    ("kafka_topic_partition_leader", |one| one.state.leader.0.into()),
    ("kafka_topic_partition_leader_is_preferred", |one| {
        i64::from(one.state.replicas.first() == Some(&one.state.leader))
    }),
    ("kafka_topic_partition_replicas", |one| count(&one.state.replicas)),
    ("kafka_topic_partition_under_replicated_partition", |one| {
        i64::from(one.state.isr.len() < one.state.replicas.len())
    }),
];

fn count<T>(list: &[T]) -> i64 {
    i64::try_from(list.len()).unwrap_or(i64::MAX)
}

type Labels = Vec<(&'static str, String)>;

fn labels((topic, partition): &TopicPartition) -> Labels {
    vec![("topic", topic.to_string()), ("partition", partition.to_string())]
}

impl KafkaNames {
    fn node(&self, out: &mut MetricWriter<'_>) -> fmt::Result {
        let snapshot = &self.figures.snapshot;
        let unclean = snapshot.changes.unclean_elections;
        out.counter(
            "kafka_controller_controllerstats_uncleanleaderelections",
            HELP,
            unclean,
        )?;
        let failed = snapshot.dirs.iter().filter(|dir| dir.state == DirState::Failed);
        out.gauge(
            "kafka_log_logmanager_offlinelogdirectorycount",
            HELP,
            failed.count(),
        )?;
        out.gauge(
            "kafka_server_socket_server_metrics_connection_count",
            HELP,
            self.figures.connections,
        )?;
        if let Some((read, written)) = disk_bytes() {
            out.gauge(
                "kafka_server_kafkaserver_linux_disk_read_bytes",
                HELP,
                read as f64,
            )?;
            out.gauge(
                "kafka_server_kafkaserver_linux_disk_write_bytes",
                HELP,
                written as f64,
            )?;
        }
        if let Some(idle) = self.idle {
            // The same threads read sockets and handle requests.
            let help = "The share of its processors that the broker leaves idle.";
            out.gauge(
                "kafka_network_socketserver_networkprocessoravgidle_percent",
                help,
                idle,
            )?;
            out.gauge(
                "kafka_server_kafkarequesthandlerpool_requesthandleravgidle_percent",
                help,
                idle,
            )?;
        }
        let Some((id, address)) = &self.broker else {
            return Ok(());
        };
        out.gauge("kafka_brokers", HELP, snapshot.active_brokers)?;
        let info = [("address", address.clone()), ("id", id.to_string())];
        out.gauges("kafka_broker_info", HELP, [(info, 1)])
    }

    fn partitions(&self, out: &mut MetricWriter<'_>) -> fmt::Result {
        let all = &self.partitions;
        let counts = all
            .counts
            .iter()
            .map(|(topic, count)| ([("topic", &**topic)], *count));
        out.gauges("kafka_topic_partitions", HELP, counts)?;
        let reported = || all.infos.iter().filter(|(_, infos)| infos.is_reported);
        for (name, of) in PARTITION_GAUGES {
            out.gauges(
                name,
                HELP,
                reported().map(|(topic_partition, infos)| (labels(topic_partition), of(infos))),
            )?;
        }
        for (name, offsets) in [
            ("kafka_topic_partition_oldest_offset", &all.starts),
            ("kafka_topic_partition_current_offset", &all.ends),
        ] {
            let rows = reported().filter_map(|(topic_partition, _)| {
                Some((labels(topic_partition), *offsets.get(topic_partition)?))
            });
            out.gauges(name, HELP, rows)?;
        }
        // A topic without series for its partitions has one for all of them, so that sums stay right.
        let detailed = BTreeSet::from_iter(all.sizes.keys().map(|(topic, _)| topic));
        let (mut others, _) = topics_and_lags(&self.figures);
        others.retain(|topic| !detailed.contains(&topic.name));
        let others = others.iter().map(|topic| {
            let bytes = i64::try_from(topic.log_bytes).unwrap_or(i64::MAX);
            (vec![("topic", topic.name.to_string())], bytes)
        });
        let sizes = all
            .sizes
            .iter()
            .map(|(topic_partition, bytes)| (labels(topic_partition), *bytes));
        out.gauges("kafka_log_log_size", HELP, sizes.chain(others))
    }

    fn groups(&self, out: &mut MetricWriter<'_>) -> fmt::Result {
        let all = &self.partitions;
        let of_group = |group: &str, more: Labels| [vec![("consumergroup", group.to_owned())], more].concat();
        let mut offsets = Vec::new();
        let mut lags = Vec::new();
        // By group and topic: the sum of the partitions' series, and whether a committed partition lacks one.
        let mut detailed: BTreeMap<(&Str, &Str), i64> = BTreeMap::new();
        let mut lacks_partitions = BTreeSet::new();
        for (group, committed) in &all.committed {
            for (topic_partition, offset) in committed {
                offsets.push((of_group(group, labels(topic_partition)), *offset));
                let Some(end) = all.ends.get(topic_partition) else {
                    lacks_partitions.insert((group, &topic_partition.0));
                    continue;
                };
                let records = end.saturating_sub(*offset).max(0);
                lags.push((of_group(group, labels(topic_partition)), records));
                let sum = detailed.entry((group, &topic_partition.0)).or_default();
                *sum = sum.saturating_add(records);
            }
        }
        out.gauges("kafka_consumergroup_current_offset", HELP, offsets)?;
        let snapshot = &self.figures.snapshot;
        let (_, reported) = topics_and_lags(&self.figures);
        let mut sums = Vec::new();
        for &(group, lag) in &reported {
            let records = i64::try_from(lag.records).unwrap_or(i64::MAX);
            let of_topic = of_group(&group.id, vec![("topic", lag.topic.to_string())]);
            let pair = (&group.id, &lag.topic);
            // Partitions without a series of their own share one, so that sums stay right.
            let rest = match detailed.get(&pair) {
                None => records,
                Some(sum) if lacks_partitions.contains(&pair) => records.saturating_sub(*sum),
                Some(_) => {
                    i64::try_from(snapshot.lag_details(group, lag).records_without_commit).unwrap_or(i64::MAX)
                }
            };
            if rest > 0 || !detailed.contains_key(&pair) {
                lags.push((of_topic.clone(), rest));
            }
            sums.push((of_topic, records));
        }
        out.gauges("kafka_consumergroup_lag", HELP, lags)?;
        out.gauges("kafka_consumergroup_lag_sum", HELP, sums)?;
        let mut with_series = BTreeSet::from_iter(all.committed.keys());
        with_series.extend(reported.iter().map(|(group, _)| &group.id));
        let groups = snapshot
            .groups
            .iter()
            .filter(|group| with_series.contains(&group.id));
        let members = groups.map(|group| ([("consumergroup", &*group.id)], group.members));
        out.gauges("kafka_consumergroup_members", HELP, members)?;
        let pairs: usize = snapshot.groups.iter().map(|group| group.lags.len()).sum();
        let left_out = [
            ([("kind", "group_lags")], pairs - reported.len()),
            ([("kind", "partitions")], all.left_out),
        ];
        let help = "Pairs of a group and a topic, and partitions, that have no series under Kafka's names.";
        out.gauges("klamm_kafka_series_left_out", help, left_out)
    }
}
