//! The same figures with the names in dashboards for Kafka: those of the JMX exporter with its most common rules, and
//! of kafka_exporter. Figures that this broker does not have are left out.

use std::fmt;

use klamm_broker::node::survey::Topic;
use klamm_broker::server::Figures;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;

use super::metrics::{Out, topics_and_lags};

/// The help text of each metric: users of these names know them from Kafka.
const HELP: &str = "As in Kafka.";

/// The figures, for encoding.
pub struct KafkaNames(pub Figures);

impl fmt::Debug for KafkaNames {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KafkaNames")
    }
}

impl Collector for KafkaNames {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let KafkaNames(figures) = self;
        let mut out = Out(encoder);
        let (topics, lags) = topics_and_lags(figures);
        let all = figures.survey.moved;

        // As in Kafka, the series without a topic is the sum of all.
        let moved = |all: u64, of: fn(&Topic) -> u64| {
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
                .answered
                .iter()
                .filter(move |answered| answered.api == api);
            of_api.flat_map(|answered| answered.within).sum::<u64>()
        };
        out.counter(&name("totalproducerequests"), HELP, requests("Produce"))?;
        out.counter(&name("totalfetchrequests"), HELP, requests("Fetch"))?;
        let (produced, fetched) = figures.survey.converted;
        out.counter(&name("producemessageconversions"), HELP, produced.records)?;
        out.counter(&name("fetchmessageconversions"), HELP, fetched.records)?;

        let each = figures.answered.iter();
        let each = each.map(|answered| ([("request", answered.api)], answered.within.iter().sum::<u64>()));
        out.counters("kafka_network_requestmetrics_requests", HELP, each)?;
        let errors = figures.errors.iter();
        let errors = errors.map(|errors| ([("request", errors.api), ("error", errors.error)], errors.count));
        out.counters("kafka_network_requestmetrics_errors", HELP, errors)?;

        let all = &figures.survey.topics;
        let partitions: usize = all.iter().map(|topic| topic.partitions).sum();
        out.gauge("kafka_server_replicamanager_partitioncount", HELP, partitions)?;
        let offline: usize = all.iter().map(|topic| topic.out_of_service).sum();
        out.gauge("kafka_server_replicamanager_offlinereplicacount", HELP, offline)?;
        let sum = |of: fn(&Topic) -> usize| all.iter().map(of).sum::<usize>();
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
        out.counter(&name("isrshrinks"), HELP, figures.survey.changes.isr_shrinks)?;
        out.counter(&name("isrexpands"), HELP, figures.survey.changes.isr_expansions)?;
        let active = i64::from(figures.survey.is_controller);
        out.gauge(
            "kafka_controller_kafkacontroller_activecontrollercount",
            HELP,
            active,
        )?;
        let leaderless = figures.survey.leaderless;
        out.gauge(
            "kafka_controller_kafkacontroller_offlinepartitionscount",
            HELP,
            // As in Kafka, only the active controller counts them.
            if figures.survey.is_controller {
                leaderless
            } else {
                0
            },
        )?;
        let sizes = topics
            .iter()
            .map(|topic| ([("topic", &*topic.name)], topic.log_bytes));
        out.gauges("kafka_log_log_size", HELP, sizes)?;

        let lags = || {
            lags.iter().map(|(group, lag)| {
                (
                    [("consumergroup", &*group.id), ("topic", &*lag.topic)],
                    lag.records,
                )
            })
        };
        out.gauges("kafka_consumergroup_lag", HELP, lags())?;
        out.gauges("kafka_consumergroup_lag_sum", HELP, lags())
    }
}
