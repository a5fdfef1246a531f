//! Reports the topics that cannot afford the stop of a broker.

use std::collections::BTreeSet;

use klamm_broker::config::BrokerConfig;
use klamm_broker::control_plane::metrics::MetricsSnapshot;
use klamm_consensus::{ConfigResource, MetadataImage, PartitionState};
use klamm_monitoring::health::{Findings, Problem, Silence};
use klamm_protocol::Str;

/// How many topics a finding names.
const TOPICS_MAX: usize = 10;

/// After this time without progress, a topic no longer counts as growing: no broker has room for it.
const GROWTH_PAUSE_MS_MAX: i64 = 60_000;

/// Topics that clients cannot use in full while one broker is down.
#[derive(Default)]
pub(crate) struct FragileTopics {
    /// Those with a partition whose only replica is on this broker.
    pub single_replica: Vec<Str>,
    /// See [`topics_without_spare`].
    pub without_spare: Vec<Str>,
}

impl FragileTopics {
    pub(crate) fn report_problems(&self, silences: &[Silence], with_names: bool, found: &mut Findings) {
        let checks = [
            (
                Problem::SingleReplica,
                &self.single_replica,
                "have partitions whose only replica is on this broker",
            ),
            (
                Problem::NoReplicaToSpare,
                &self.without_spare,
                "need all their replicas for min.insync.replicas, so they refuse producers with acks=all while one is down",
            ),
        ];
        for (problem, topics, predicate) in checks {
            // A topic with a silence of its own gets a finding of its own.
            let has_silence = |topic: &&Str| {
                let mut all = silences.iter().filter(|silence| silence.subject.is_some());
                all.any(|silence| silence.covers(problem.name(), Some(topic)))
            };
            let (silenced, others): (Vec<&Str>, Vec<&Str>) = topics.iter().partition(has_silence);
            let describe = |topics: &[&Str]| {
                let names = Vec::from_iter(topics.iter().take(TOPICS_MAX).map(|name| &***name)).join(", ");
                let named = match (with_names, topics.len() > TOPICS_MAX) {
                    (false, _) => String::new(),
                    (true, false) => format!(": {names}"),
                    (true, true) => format!(": {names} and others"),
                };
                format!("{} topics {predicate}{named}.", topics.len())
            };
            if !others.is_empty() {
                found.add(problem, describe(&others));
            }
            for topic in silenced.into_iter().filter(|_| with_names) {
                found.add_about(problem, topic, describe(&[topic]));
            }
        }
    }
}

/// The topics with a partition that has several replicas, and needs all of them for `acks=all`.
///
/// With two brokers, the topics of the coordinators are like that by Kafka's defaults, and nothing could help them.
pub(crate) fn topics_without_spare(config: &BrokerConfig, image: &MetadataImage) -> Vec<Str> {
    const NAME: &str = "min.insync.replicas";
    let of_brokers: Option<usize> = config
        .values
        .set(NAME)
        .and_then(|(value, _)| value.trim().parse().ok());
    let has_three_brokers = image.brokers().nth(2).is_some();
    let topics = image
        .topics()
        .filter(|topic| has_three_brokers || !topic.name.starts_with("__"));
    let topics = topics.filter(|topic| {
        let own = image.configs(&ConfigResource::Topic(topic.name.clone()));
        let own = own.and_then(|own| own.get(NAME)?.trim().parse().ok());
        // Without a setting, the minimum follows the replicas, and leaves one to spare.
        own.or(of_brokers).is_some_and(|min_isr| {
            let needs_all = |state: &PartitionState| {
                (2..=min_isr).contains(&(state.replicas.len() - state.adding().len()))
            };
            topic.partitions.iter().any(needs_all)
        })
    });
    topics.map(|topic| topic.name.clone()).collect()
}

/// Notices whether the controller is still adding replicas to the topics that follow the size of the cluster.
#[derive(Default)]
pub(crate) struct GrowthWatch {
    /// How many partitions lacked replicas at the last look.
    partitions: usize,
    progress_ms: i64,
}

impl GrowthWatch {
    /// The topics with a single replica on this broker, without those that are about to get more.
    pub(crate) fn single_replica_topics(
        &mut self,
        snapshot: &MetricsSnapshot,
        config: &BrokerConfig,
        now_ms: i64,
    ) -> Vec<Str> {
        let mut topics = snapshot.unreplicated.clone();
        let Some(image) = snapshot.image().filter(|_| !topics.is_empty()) else {
            self.partitions = 0;
            return topics;
        };
        let factor_max = usize::try_from(config.requested_topic_size().1).unwrap_or(usize::MAX);
        let growing = Vec::from_iter(image.growing_partitions(factor_max));
        if growing.len() != self.partitions || growing.iter().any(|(_, state)| !state.adding().is_empty()) {
            self.partitions = growing.len();
            self.progress_ms = now_ms;
        }
        if now_ms - self.progress_ms < GROWTH_PAUSE_MS_MAX {
            let growing = BTreeSet::from_iter(growing.iter().map(|(key, _)| key.topic_id));
            // The coordinators' topics grow as soon as a second broker is active.
            let grows = |name: &Str| {
                image
                    .topic_by_name(name)
                    .is_some_and(|topic| growing.contains(&topic.id))
                    || (snapshot.active_brokers < 2 && name.starts_with("__"))
            };
            topics.retain(|name| !grows(name));
        }
        topics
    }
}
