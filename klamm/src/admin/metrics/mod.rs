//! Metrics in Prometheus' text format. `docs/reference/metrics.md` has the list, which is generated from the descriptions here.
//!
//! The number of series is bounded: if there are more than [`SERIES_MAX`] topics, or pairs of a group and a topic,
//! only the most important have series of their own, and another metric counts the rest. Metrics of the whole broker
//! include all of them.

mod accounts;
pub(crate) mod history;
pub(crate) mod kafka_names;
pub(crate) mod partitions;
mod platform;
pub(crate) mod process;
pub(crate) mod traffic;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use klamm_broker::control_plane::metrics::{
    DirState, GroupLag, GroupMetrics, LogDirMetrics, TopicMetrics, VoterKnowledge,
};
use klamm_broker::server::{BOUNDS_US, BrokerMetrics, ClientLoad, PARTS, RequestLatencies};
use klamm_client::admin::VoterState;
use klamm_http::{WorkKind, WorkStatus};
use klamm_monitoring::health::{HealthList, Silence};
use process::Process;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{
    DescriptorEncoder, EncodeCounterValue, EncodeGaugeValue, EncodeLabelSet, NoLabelSet, prometheus_text,
};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
pub(crate) use prometheus_text::CONTENT_TYPE;

use super::accounts::TaskAccount;
use super::lag::causes::{GroupCauses, main_cause};
use super::lag::problems::{groups_behind, is_behind};
use super::standby::MirrorStatus;

/// How many topics have series of their own. The same limit applies to pairs of a group and a topic, for
/// connectors and for queries.
pub(crate) const SERIES_MAX: usize = 1_000;

/// How many client ids have series of their own.
const CLIENTS_MAX: usize = 100;

/// What the judge of health has found, for the alerts and for `klamm top`.
#[derive(Default)]
pub(crate) struct HealthMetrics {
    pub findings: HealthList,
    pub silences: Vec<Silence>,
    pub lag_causes: Arc<GroupCauses>,
}

/// All metrics, with their present values. A part that runs alone has no figures of a broker.
pub(crate) fn text(
    figures: Option<(BrokerMetrics, MirrorStatus)>,
    work: Vec<WorkStatus>,
    accounts: Vec<TaskAccount>,
    health: HealthMetrics,
) -> String {
    encode(MetricsCollector {
        figures,
        work,
        accounts,
        health,
        process: Process::read(),
    })
}

pub(crate) fn encode(collector: impl Collector) -> String {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(collector));
    let mut text = String::new();
    // Writing to a String cannot fail.
    let _ = prometheus_text::encode(&mut text, &registry);
    text
}

struct MetricsCollector {
    figures: Option<(BrokerMetrics, MirrorStatus)>,
    work: Vec<WorkStatus>,
    accounts: Vec<TaskAccount>,
    health: HealthMetrics,
    process: Process,
}

impl fmt::Debug for MetricsCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Exposed")
    }
}

impl Collector for MetricsCollector {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let MetricsCollector {
            figures,
            work,
            accounts,
            health,
            process,
        } = self;
        let mut out = MetricWriter(encoder);
        if let Some((figures, mirrors)) = figures {
            out.broker(figures)?;
            out.topics(figures)?;
            out.disks(figures)?;
            out.tier(figures)?;
            for (name, help, value) in mirrors.gauges() {
                out.gauge(name, help, value)?;
            }
            out.requests(figures)?;
            out.shards(figures)?;
            out.conversions(figures)?;
            out.memory(figures)?;
            out.state_memory(figures)?;
            out.connections(figures)?;
            out.clients(figures)?;
            out.reports(figures)?;
            out.groups(figures)?;
            out.lag_causes(figures, &health.lag_causes)?;
            super::queues::write_metrics(&figures.snapshot, &mut out)?;
            #[cfg(feature = "tables")]
            super::tables::metrics(
                !figures.snapshot.lacks_names,
                figures.now_ms,
                &mut |name, help, series| out.gauges(name, help, series),
            )?;
        }
        out.problems(health)?;
        out.identity_providers()?;
        out.work(work)?;
        out.accounts(accounts)?;
        // A broker has these in /metrics/kafka.
        #[cfg(feature = "connect")]
        if figures.is_none() {
            out.connect_tasks()?;
        }
        out.left_out(figures.as_ref().map(|(figures, _)| figures), work, accounts)?;
        out.memory_pools()?;
        out.http()?;
        super::keys::write_metrics(figures.as_ref().map(|(figures, _)| figures), &mut out)?;
        out.process(process)
    }
}

/// The topics, and the lags of groups, that have series of their own. Those without a name have none.
pub(crate) fn topics_and_lags(
    figures: &BrokerMetrics,
) -> (Vec<&TopicMetrics>, Vec<(&GroupMetrics, &GroupLag)>) {
    let mut topics: Vec<&TopicMetrics> = figures.snapshot.topics.iter().collect();
    topics.retain(|topic| !topic.name.is_empty());
    if topics.len() > SERIES_MAX {
        let weight = |topic: &&TopicMetrics| {
            let traffic = topic.moved.produced_bytes + topic.moved.fetched_bytes;
            Reverse((topic.out_of_service, traffic, topic.log_bytes))
        };
        topics.select_nth_unstable_by_key(SERIES_MAX, weight);
        topics.truncate(SERIES_MAX);
    }
    let groups = figures.snapshot.groups.iter();
    let lags = groups.flat_map(|group| group.lags.iter().map(move |lag| (group, lag)));
    let mut lags: Vec<(&GroupMetrics, &GroupLag)> = lags.filter(|(_, lag)| !lag.topic.is_empty()).collect();
    if lags.len() > SERIES_MAX {
        // Abandoned groups are the oldest, and must not take the series that an alert needs for a running one.
        let weight = |(group, lag): &(&GroupMetrics, &GroupLag)| {
            let is_alarming = is_behind(figures, group, lag);
            (
                !is_alarming,
                lag.oldest_ms.unwrap_or(i64::MAX),
                Reverse(lag.records),
            )
        };
        lags.select_nth_unstable_by_key(SERIES_MAX, weight);
        lags.truncate(SERIES_MAX);
    }
    (topics, lags)
}

/// Writes metrics, one after the other.
pub(crate) struct MetricWriter<'a>(pub DescriptorEncoder<'a>);

/// No labels.
const NONE: [(&str, &str); 0] = [];

impl MetricWriter<'_> {
    pub(crate) fn gauges<L: EncodeLabelSet, V: EncodeGaugeValue>(
        &mut self,
        name: &str,
        help: &str,
        rows: impl IntoIterator<Item = (L, V)>,
    ) -> fmt::Result {
        let mut encoder = self.0.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for (labels, value) in rows {
            encoder.encode_family(&labels)?.encode_gauge(&value)?;
        }
        Ok(())
    }

    pub(crate) fn gauge(&mut self, name: &str, help: &str, value: impl EncodeGaugeValue) -> fmt::Result {
        self.gauges(name, help, [(NONE, value)])
    }

    /// `name` has no `_total`; the encoder adds it.
    pub(crate) fn counters<L: EncodeLabelSet, V: EncodeCounterValue>(
        &mut self,
        name: &str,
        help: &str,
        rows: impl IntoIterator<Item = (L, V)>,
    ) -> fmt::Result {
        let mut encoder = self.0.encode_descriptor(name, help, None, MetricType::Counter)?;
        for (labels, value) in rows {
            let mut encoder = encoder.encode_family(&labels)?;
            encoder.encode_counter::<NoLabelSet, V, f64>(&value, None)?;
        }
        Ok(())
    }

    pub(crate) fn counter(&mut self, name: &str, help: &str, value: impl EncodeCounterValue) -> fmt::Result {
        self.counters(name, help, [(NONE, value)])
    }

    fn broker(&mut self, figures: &BrokerMetrics) -> fmt::Result {
        let snapshot = &figures.snapshot;
        let version = [("version", env!("CARGO_PKG_VERSION"))];
        self.gauges(
            "klamm_build_info",
            "Always 1; the label is the version.",
            [(version, 1)],
        )?;
        let registered = i64::from(snapshot.is_registered);
        self.gauge("klamm_registered", "1 once clients may connect.", registered)?;
        let help = "1 on the active controller.";
        self.gauge("klamm_controller_active", help, i64::from(snapshot.is_controller))?;
        let help =
            "1 if this broker knows an active controller. Without one, topics and leaders cannot change.";
        self.gauge("klamm_controller_known", help, i64::from(snapshot.has_controller))?;
        self.gauge("klamm_brokers", "Brokers of the cluster.", snapshot.brokers)?;
        let help = "Brokers of the cluster that are not fenced.";
        self.gauge("klamm_brokers_active", help, snapshot.active_brokers)?;
        if let VoterKnowledge::Seen(voters) = &snapshot.voters {
            let help = "Voters of the controller quorum that are down or behind. It is missing while the active controller does not respond.";
            let gone = voters.values().filter(|state| **state != VoterState::Up);
            self.gauge("klamm_voters_gone", help, gone.count())?;
        }
        let help = "Folders in the log directories whose names end in -stray.";
        self.gauge(
            "klamm_stray_logs",
            help,
            snapshot.strays.iter().map(|dir| dir.logs).sum::<usize>(),
        )?;
        let help = "Seconds by which the clock has jumped ahead, or is ahead of the controller's. Retention goes by the earlier time.";
        self.gauge("klamm_clock_ahead_seconds", help, snapshot.clock_ahead_ms / 1000)?;
        let help = "Logs that are being opened; after a crash, this takes as long as checking them.";
        self.gauge("klamm_logs_opening", help, snapshot.opening)?;
        let help = "Open transactions, and those whose markers are not in all partitions yet.";
        self.gauge("klamm_transactions_open", help, snapshot.transactions.count)?;
        let oldest = snapshot
            .oldest_transaction_ms()
            .map_or(0.0, |began_ms| age(figures, began_ms));
        let help = "Age of the oldest open transaction that this broker coordinates, or that holds back a partition that it \
            leads. Consumers of committed records wait for it.";
        self.gauge("klamm_transaction_oldest_seconds", help, oldest)?;
        let help = "The setting transaction.max.timeout.ms. A transaction that is open much longer hangs.";
        self.gauge(
            "klamm_transaction_timeout_max_seconds",
            help,
            seconds(figures.transaction_ms_max),
        )
    }

    fn topics(&mut self, figures: &BrokerMetrics) -> fmt::Result {
        let (snapshot, topics) = (&figures.snapshot, &figures.snapshot.topics);
        let help = "Topics with a replica on this broker.";
        self.gauge("klamm_topics", help, topics.len())?;
        let partitions: usize = topics.iter().map(|topic| topic.partitions).sum();
        self.gauge(
            "klamm_partitions",
            "Partitions with a replica on this broker.",
            partitions,
        )?;
        let out: usize = topics.iter().map(|topic| topic.out_of_service).sum();
        let help = "Partitions that stay offline until their fault is repaired: a failed disk, a damaged log, or no \
            room to open it.";
        self.gauge("klamm_partitions_out_of_service", help, out)?;
        let help =
            "Logs with known damage that are being repaired, or wait for another replica to be in sync.";
        self.gauge("klamm_logs_damaged", help, snapshot.damage.damaged)?;
        let help = "Times that the scrubber, a read, a compaction or recovery found damage in a log.";
        self.counter("klamm_log_damage_found", help, snapshot.damage.found)?;
        let help = "Times that a damaged log was repaired.";
        self.counter("klamm_log_repairs", help, snapshot.damage.repaired)?;
        let fault = &snapshot.storage_health;
        let help = "Logs that lacked files when they were opened, and had other replicas to copy them from.";
        self.counter("klamm_logs_found_incomplete", help, fault.incomplete_found)?;
        let help = "Times that a follower refused to truncate committed records that its leader lacked.";
        self.counter("klamm_truncation_refusals", help, fault.refusals)?;
        let help =
            "Followers that stay out of the ISR because their leaders lack committed records that they have.";
        self.gauge("klamm_replicas_refusing_truncation", help, fault.refusing.0)?;
        let help = "Followers that are out of sync, and have not got closer to their leaders for twice replica.lag.time.max.ms.";
        let stuck: usize = snapshot.stuck_replicas.values().sum();
        self.gauge("klamm_replicas_not_catching_up", help, stuck)?;
        let help = "Losses of committed records in the last week, each a folder in klamm-lost: files were missing, or a \
            follower has truncated its log after an unclean election. `klamm lost` lists them.";
        self.gauge("klamm_record_losses", help, fault.losses.len())?;
        let help = "Topics in which a power cut of all replicas may have torn transactions, in the last day.";
        self.gauge(
            "klamm_topics_with_torn_transactions",
            help,
            snapshot.topics_with_torn_transactions,
        )?;
        let help = "Topics in which new records may have taken offsets that were lost in the last day, so that running \
            consumers may have skipped them.";
        let reused = snapshot.topics_with_reused_offsets.len();
        self.gauge("klamm_topics_with_reused_offsets", help, reused)?;
        let help = "Age of the oldest record that waits for a background sync.";
        let age = snapshot
            .unsynced_age_ms
            .map(|age_ms| (NONE, age_ms as f64 / 1000.0));
        self.gauges("klamm_unsynced_age_seconds", help, age)?;
        let help = "Directories whose disk has finished no write or sync for 8 seconds.";
        self.gauge("klamm_log_dirs_stalled", help, fault.stalled.len())?;
        let help = "1 if this broker has handed its partitions over because no follower could fetch from it.";
        self.gauge(
            "klamm_unreachable_for_followers",
            help,
            usize::from(fault.is_unreachable),
        )?;
        let help = "Bytes of batches that the scrubber has read from the disks and checked.";
        self.counter("klamm_scrubbed_bytes", help, snapshot.damage.scrubbed_bytes)?;
        let sum = |of: fn(&TopicMetrics) -> usize| topics.iter().map(of).sum::<usize>();
        let help = "Partitions that this broker leads.";
        self.gauge("klamm_partitions_leading", help, sum(|topic| topic.leading))?;
        let help = "Partitions of the cluster without a leader: they can be neither read nor written.";
        self.gauge("klamm_partitions_without_leader", help, snapshot.leaderless)?;
        let help = "Partitions that this broker leads with a replica that is not in sync.";
        self.gauge(
            "klamm_partitions_under_replicated",
            help,
            sum(|topic| topic.under_replicated),
        )?;
        let help = "Partitions that this broker leads with fewer in-sync replicas than min.insync.replicas: \
            producers with acks=all are refused.";
        self.gauge(
            "klamm_partitions_under_min_isr",
            help,
            sum(|topic| topic.under_min_isr),
        )?;
        let help = "Topics with a partition whose only replica is on this broker, in a cluster of three or more brokers.";
        self.gauge("klamm_topics_with_one_replica", help, snapshot.unreplicated.len())?;
        let help = "Partitions of the cluster with several replicas in one rack, and none in another rack that has an active broker.";
        self.gauge("klamm_partitions_lacking_rack", help, snapshot.lacking_rack)?;
        let help =
            "Entries of the Helm chart's Secrets, and passwords of klamm.users, that are not in effect.";
        self.gauge(
            "klamm_secrets_not_applied",
            help,
            super::health::unapplied_secrets::count(),
        )?;
        let help = "Topics of the registry, Connect or SQL that may lose their state, and that a person has to mend.";
        let at_risk = snapshot.image().map(klamm_consensus::state_topics::at_risk);
        self.gauge(
            "klamm_state_topics_at_risk",
            help,
            at_risk.unwrap_or_default().len(),
        )?;
        let help = "Times that a partition that this broker leads lost in-sync replicas.";
        self.counter("klamm_isr_shrinks", help, snapshot.changes.isr_shrinks)?;
        let help = "Times that a replica of a partition that this broker leads was in sync again.";
        self.counter("klamm_isr_expansions", help, snapshot.changes.isr_expansions)?;
        let help = "Times that this broker took over a partition from another leader.";
        self.counter("klamm_leader_elections", help, snapshot.changes.elections)?;
        let moved = snapshot.moved;
        let help = "Records that producers wrote.";
        self.counter("klamm_produced_records", help, moved.produced_records)?;
        let help = "Bytes of record batches that producers wrote.";
        self.counter("klamm_produced_bytes", help, moved.produced_bytes)?;
        let help = "Bytes of record batches that consumers fetched.";
        self.counter("klamm_fetched_bytes", help, moved.fetched_bytes)?;

        let (reported, _) = topics_and_lags(figures);
        let help =
            "Topics without series of their own: only those with the most traffic since the start have them.";
        self.gauge("klamm_topics_left_out", help, topics.len() - reported.len())?;
        let help = "Whether this scrape lacks the series of topics, groups, clients, connectors and queries: it has no right to their names.";
        self.gauge(
            "klamm_names_hidden",
            help,
            usize::from(figures.snapshot.lacks_names),
        )?;
        let rows = || reported.iter().map(|topic| ([("topic", &*topic.name)], *topic));
        let help = "Partitions of a topic with a replica on this broker.";
        self.gauges(
            "klamm_topic_partitions",
            help,
            rows().map(|(l, topic)| (l, topic.partitions)),
        )?;
        let help = "Bytes of those of a topic's logs that are open.";
        self.gauges(
            "klamm_topic_log_bytes",
            help,
            rows().map(|(l, topic)| (l, topic.log_bytes)),
        )?;
        let help = "Records that producers wrote to a topic.";
        let rows_in = rows().map(|(l, topic)| (l, topic.moved.produced_records));
        self.counters("klamm_topic_produced_records", help, rows_in)?;
        let help = "Bytes of record batches that producers wrote to a topic.";
        let rows_in = rows().map(|(l, topic)| (l, topic.moved.produced_bytes));
        self.counters("klamm_topic_produced_bytes", help, rows_in)?;
        let help = "Bytes of record batches that consumers fetched from a topic.";
        let rows_out = rows().map(|(l, topic)| (l, topic.moved.fetched_bytes));
        self.counters("klamm_topic_fetched_bytes", help, rows_out)
    }

    fn disks(&mut self, figures: &BrokerMetrics) -> fmt::Result {
        let dirs = figures.snapshot.dirs.iter();
        let dirs: Vec<_> = dirs.map(|dir| (dir.path.display().to_string(), dir)).collect();
        let rows = || dirs.iter().map(|(path, dir)| ([("dir", path.as_str())], *dir));
        let is = |state| move |(l, dir): (_, &LogDirMetrics)| (l, i64::from(dir.state == state));
        let help = "1 once the disk of a log directory has failed: its partitions are offline.";
        self.gauges("klamm_log_dir_failed", help, rows().map(is(DirState::Failed)))?;
        let help = "1 while the disk of a log directory is full: producers are refused there.";
        self.gauges("klamm_log_dir_full", help, rows().map(is(DirState::Full)))?;
        let help = "Partitions in a log directory.";
        self.gauges(
            "klamm_log_dir_partitions",
            help,
            rows().map(|(l, dir)| (l, dir.partitions)),
        )?;
        let space = || rows().filter_map(|(l, dir)| Some((l, dir.space?)));
        let help = "Size of the file system of a log directory, in bytes.";
        self.gauges(
            "klamm_log_dir_size_bytes",
            help,
            space().map(|(l, (size, _))| (l, size)),
        )?;
        let help = "Free bytes in the file system of a log directory.";
        self.gauges(
            "klamm_log_dir_free_bytes",
            help,
            space().map(|(l, (_, free))| (l, free)),
        )?;

        let disks: Vec<_> = (figures.disks.iter())
            .map(|disk| {
                let path = disk.path.as_ref().map(|path| path.display().to_string());
                (path.unwrap_or_else(|| "metadata".to_owned()), disk)
            })
            .collect();
        let rows = || disks.iter().map(|(path, disk)| ([("dir", path.as_str())], *disk));
        let help =
            "Bytes of records that wait to be written, by log directory; `metadata` is the metadata log.";
        self.gauges(
            "klamm_disk_queued_bytes",
            help,
            rows().map(|(l, disk)| (l, disk.queued_bytes)),
        )?;
        let help = "Writes; each one writes everything that is queued for its logs.";
        self.counters(
            "klamm_disk_writes",
            help,
            rows().map(|(l, disk)| (l, disk.writes.0)),
        )?;
        let help = "Seconds that writing took.";
        let took = rows().map(|(l, disk)| (l, seconds_of_us(disk.writes.1)));
        self.counters("klamm_disk_write_seconds", help, took)?;
        let help = "Logs that were synced.";
        self.counters(
            "klamm_disk_syncs",
            help,
            rows().map(|(l, disk)| (l, disk.syncs.0)),
        )?;
        let help = "Seconds that syncs took, added up where several logs are synced at the same time.";
        let took = rows().map(|(l, disk)| (l, seconds_of_us(disk.syncs.1)));
        self.counters("klamm_disk_sync_seconds", help, took)
    }

    fn requests(&mut self, figures: &BrokerMetrics) -> fmt::Result {
        let help = "Time from the arrival of a request until its answer leaves, by API. A Fetch waits for records, \
            and a JoinGroup for other members.";
        let histogram = MetricType::Histogram;
        let mut encoder = self
            .0
            .encode_descriptor("klamm_request_seconds", help, None, histogram)?;
        for api_stats in &figures.latencies {
            let bounds = BOUNDS_US
                .iter()
                .map(|bound| seconds_of_us(*bound))
                .chain([f64::INFINITY]);
            let buckets: Vec<(f64, u64)> = bounds.zip(api_stats.within).collect();
            let sum_us = api_stats.parts_us.iter().sum();
            let count = api_stats.within.iter().sum();
            let labels = [("api", api_stats.api)];
            let mut encoder = encoder.encode_family(&labels)?;
            encoder.encode_histogram::<NoLabelSet>(seconds_of_us(sum_us), count, &buckets, None)?;
        }
        let parts = |api_stats: &RequestLatencies| {
            let (api, parts) = (api_stats.api, PARTS.into_iter().zip(api_stats.parts_us));
            parts.map(move |(part, us)| ([("api", api), ("part", part)], seconds_of_us(us)))
        };
        let help = "The time of klamm_request_seconds by part: `waiting` for its turn on the connection, `handling` \
            in the broker, for a Produce then `disk` until the leader has written it and `replicas` until the in-sync \
            followers have it, `leaving` behind earlier answers.";
        let rows = figures.latencies.iter().flat_map(parts);
        self.counters("klamm_request_part_seconds", help, rows)?;
        let errors = figures.errors.iter();
        let errors = errors.map(|errors| ([("api", errors.api), ("error", errors.error)], errors.count));
        let help = "Error codes in answers, by Kafka's names. Some are part of normal operation, such as \
            REBALANCE_IN_PROGRESS.";
        self.counters("klamm_errors", help, errors)?;
        let refused = figures
            .refused
            .iter()
            .map(|(api, count)| ([("api", *api)], *count));
        let help = "Requests that are not supported, in their version or at all; each ended its connection.";
        self.counters("klamm_refused_requests", help, refused)?;
        let help = "Requests in versions that Kafka 4 would refuse; `klamm cluster` lists the clients.";
        self.counter("klamm_old_requests", help, figures.snapshot.old_requests)?;
        let throttled = || figures.snapshot.throttled.iter();
        let help = "Times that clients were throttled for a quota, by its name.";
        let rows = throttled().map(|(key, throttled)| ([("quota", key.name())], throttled.count));
        self.counters("klamm_quota_waits", help, rows)?;
        let help = "Seconds that clients were throttled for a quota, by its name.";
        let rows =
            throttled().map(|(key, throttled)| ([("quota", key.name())], throttled.wait_ms as f64 / 1e3));
        self.counters("klamm_quota_wait_seconds", help, rows)?;
        let (traced, lost) = figures.traced;
        self.counter("klamm_traced_requests", "Requests that were traced.", traced)?;
        let help = "Traced requests whose spans were lost: the collector failed, or they came too fast.";
        self.counter("klamm_traced_requests_lost", help, lost)
    }

    fn tier(&mut self, figures: &BrokerMetrics) -> fmt::Result {
        let tier = figures.snapshot.tier.clone().unwrap_or_default();
        let help = "Bytes in the bucket, of the partitions that this broker leads.";
        self.gauge("klamm_tier_bytes", help, tier.bytes)?;
        let help = "Bytes of closed segments that wait for an upload.";
        self.gauge("klamm_tier_lag_bytes", help, tier.lag_bytes)?;
        let help = "The longest time for which a partition has waited for the upload of its next segment.";
        self.gauge("klamm_tier_lag_seconds", help, tier.lag_ms as f64 / 1000.0)?;
        let help = "Bytes of memory for records from the bucket.";
        self.gauge("klamm_tier_cache_bytes", help, tier.cache_bytes)?;
        self.counter(
            "klamm_tier_uploaded_bytes",
            "Bytes of batches written to the bucket.",
            tier.uploaded_bytes,
        )?;
        self.counter(
            "klamm_tier_downloaded_bytes",
            "Bytes read from the bucket for consumers.",
            tier.downloaded_bytes,
        )?;
        let help = "Uploads, downloads and deletions that have failed.";
        self.counter("klamm_tier_failures", help, tier.failures)?;
        let backup = figures.snapshot.backup.clone().unwrap_or_default();
        let help = "How far the cluster's backup is behind; 0 without klamm.storage.backup.";
        self.gauge("klamm_backup_lag_seconds", help, backup.lag_ms as f64 / 1000.0)?;
        let help = "How far it may be behind.";
        self.gauge(
            "klamm_backup_interval_seconds",
            help,
            backup.interval_ms as f64 / 1000.0,
        )?;
        let help = "Bytes of batches in the latest backup of the cluster.";
        self.gauge("klamm_backup_bytes", help, backup.bytes)?;
        let help = "The time since a check has found a backup whole; 0 unless this broker makes the backups.";
        let unchecked_ms = backup.unchecked_ms.unwrap_or(0);
        self.gauge(
            "klamm_backup_unchecked_seconds",
            help,
            unchecked_ms as f64 / 1000.0,
        )?;
        let help = "1 if backups keep failing, if the latest lacks a partition or an object, or if old ones cannot be deleted.";
        self.gauge(
            "klamm_backup_failing",
            help,
            i64::from(backup.problem.or(backup.failure).is_some()),
        )?;
        let help = "1 if the latest call to the bucket has failed.";
        self.gauge("klamm_tier_failing", help, i64::from(tier.failure.is_some()))
    }

    fn conversions(&mut self, figures: &BrokerMetrics) -> fmt::Result {
        let (produced, fetched) = figures.snapshot.converted;
        let rows = [([("api", "Produce")], produced), ([("api", "Fetch")], fetched)];
        let help = "Records that were converted from or to the formats of before Kafka 0.11.";
        self.counters(
            "klamm_converted_records",
            help,
            rows.map(|(l, done)| (l, done.records)),
        )?;
        let help = "Seconds that jobs took to convert records for old clients.";
        self.counters(
            "klamm_conversion_seconds",
            help,
            rows.map(|(l, done)| (l, seconds_of_us(done.us))),
        )
    }

    fn shards(&mut self, figures: &BrokerMetrics) -> fmt::Result {
        let help = "CPU seconds under the lock of each shard, estimated from samples. The shard `node` has groups, \
                    transactions, metadata and upkeep. At a rate near 1, requests wait for that lock.";
        let shards = figures.shards_busy.iter().enumerate();
        let shards = shards.map(|(shard, busy)| (shard.to_string(), busy));
        let shards = shards.chain([("node".to_owned(), &figures.node_busy)]);
        let rows = shards.map(|(shard, busy)| ([("shard", shard)], busy.as_secs_f64()));
        self.counters("klamm_shard_busy_seconds", help, rows)?;
        let help = "Seconds that the `control_plane` has waited to borrow a shard, and that the shard's `events` have \
                    waited for its return.";
        let waits = figures.snapshot.shard_waits.iter().enumerate();
        let rows = waits.flat_map(|(shard, waits)| {
            [("control_plane", waits.control_plane), ("events", waits.events)].map(|(waiter, waited)| {
                let labels = [("shard", shard.to_string()), ("waiter", waiter.to_owned())];
                (labels, waited.as_secs_f64())
            })
        });
        self.counters("klamm_shard_wait_seconds", help, rows)
    }

    fn memory(&mut self, figures: &BrokerMetrics) -> fmt::Result {
        let (used, most) = figures.request_bytes;
        let purposes = [
            ("requests", used),
            ("node_requests", figures.node_request_bytes),
            ("answers", figures.unsent_bytes),
            (
                "unwritten",
                figures.disks.iter().map(|disk| disk.queued_bytes).sum(),
            ),
            ("tail", figures.snapshot.tail_bytes),
        ];
        let help = "Bytes of buffers by purpose: `requests` that are read or handled, `node_requests` for the same on \
            a controller's listeners, `answers` that clients have not read, `unwritten` records, and the `tail` of all \
            logs. A batch can be in both of the last two.";
        let rows = purposes.map(|(purpose, bytes)| ([("purpose", purpose)], bytes));
        self.gauges("klamm_memory_bytes", help, rows)?;
        let help = "Bytes of requests that are being read or handled.";
        self.gauge("klamm_request_memory_bytes", help, used)?;
        let help =
            "Bytes that requests may take (queued.max.request.bytes). At this limit, requests are not read.";
        self.gauge("klamm_request_memory_max_bytes", help, most)
    }

    fn connections(&mut self, figures: &BrokerMetrics) -> fmt::Result {
        self.gauge("klamm_connections", "Open connections.", figures.connections)?;
        let (left, most) = figures.places;
        self.gauge(
            "klamm_connections_left",
            "Further connections that the broker would accept.",
            left,
        )?;
        let help =
            "Most connections of clients: max.connections, or fewer if the process has too few descriptors.";
        self.gauge("klamm_connections_max", help, most)?;
        let ended = figures
            .ended
            .iter()
            .map(|(reason, count)| ([("reason", *reason)], *count));
        self.counters(
            "klamm_connections_ended",
            "Connections that ended, by reason. `tls` and `login` count failed handshakes and logins.",
            ended,
        )?;
        let help = "Bytes of requests that were received.";
        self.counter("klamm_received_bytes", help, figures.received_bytes)?;
        let help = "Bytes of responses that were sent.";
        self.counter("klamm_sent_bytes", help, figures.sent_bytes)
    }

    fn clients(&mut self, figures: &BrokerMetrics) -> fmt::Result {
        let mut reported: Vec<&ClientLoad> = figures.clients.iter().collect();
        if reported.len() > CLIENTS_MAX {
            let weight = |client: &&ClientLoad| {
                let bytes = client.received_bytes + client.sent_bytes;
                Reverse((client.connections, bytes))
            };
            reported.select_nth_unstable_by_key(CLIENTS_MAX, weight);
            reported.truncate(CLIENTS_MAX);
        }
        let rows = || {
            let ids = reported
                .iter()
                .map(|client| client.id.as_deref().unwrap_or("others"));
            ids.map(|id| [("client_id", id)]).zip(&reported)
        };
        let help = "Open connections of a client, by client id. `others` are those beyond a thousand ids; only the \
            busiest have series.";
        self.gauges(
            "klamm_client_connections",
            help,
            rows().map(|(l, client)| (l, client.connections)),
        )?;
        let help = "Requests of a client.";
        self.counters(
            "klamm_client_requests",
            help,
            rows().map(|(l, client)| (l, client.requests)),
        )?;
        let help = "Bytes of a client's requests.";
        let received = rows().map(|(l, client)| (l, client.received_bytes));
        self.counters("klamm_client_received_bytes", help, received)?;
        let help = "Bytes of responses to a client.";
        self.counters(
            "klamm_client_sent_bytes",
            help,
            rows().map(|(l, client)| (l, client.sent_bytes)),
        )
    }

    /// The metrics that clients report (KIP-714). Their metric names become labels, so that they cannot
    /// collide with other metrics.
    fn reports(&mut self, figures: &BrokerMetrics) -> fmt::Result {
        let snapshot = &figures.snapshot;
        let instances = snapshot.reports.iter().map(|report| report.instance.to_string());
        let reports: Vec<_> = snapshot
            .reports
            .iter()
            .zip(instances.collect::<Vec<_>>())
            .collect();
        let rows = |is_counter| {
            reports.iter().flat_map(move |(report, instance)| {
                let samples = report.samples.iter();
                let samples = samples.filter(move |(_, sample)| sample.is_counter == is_counter);
                samples.map(move |((metric, attributes), sample)| {
                    let labels = [
                        ("client_id", &*report.client_id),
                        ("client_instance_id", instance.as_str()),
                        ("metric", &**metric),
                        ("attributes", &**attributes),
                    ];
                    (labels, sample.value)
                })
            })
        };
        let help = "A value that a client reports about itself (KIP-714).";
        self.gauges("klamm_client_reported_value", help, rows(false))?;
        let help = "A sum that a client reports about itself (KIP-714).";
        self.counters("klamm_client_reported", help, rows(true))?;
        let help = "Clients whose reports about themselves have no series: the first hundred have.";
        self.gauge("klamm_client_reports_left_out", help, snapshot.reports_left_out)
    }

    fn groups(&mut self, figures: &BrokerMetrics) -> fmt::Result {
        let groups = &figures.snapshot.groups;
        let help = "Groups that this broker coordinates.";
        self.gauge("klamm_groups", help, groups.len())?;
        let all: usize = groups.iter().map(|group| group.lags.len()).sum();
        let (_, reported) = topics_and_lags(figures);
        let help = "Pairs of a group and a topic without series of their own: only those with the largest lag have \
            them.";
        self.gauge("klamm_group_lags_left_out", help, all - reported.len())?;
        let all_lags = groups.iter().flat_map(|group| &group.lags);
        let all_records: u64 = all_lags.map(|lag| lag.records).sum();
        let reported_records: u64 = reported.iter().map(|(_, lag)| lag.records).sum();
        let help = "The lag of the pairs that klamm_group_lags_left_out counts, in records.";
        self.gauge(
            "klamm_group_lags_left_out_records",
            help,
            all_records - reported_records,
        )?;
        let help =
            "Groups with members that are over five minutes behind, with or without series of their own.";
        self.gauge("klamm_groups_behind", help, groups_behind(figures))?;
        let help = "Members of a group; 0 if all its consumers have stopped.";
        let members: BTreeMap<&str, usize> = reported
            .iter()
            .map(|(group, _)| (&*group.id, group.members))
            .collect();
        let members = members.into_iter();
        let members = members.map(|(id, members)| ([("group", id)], members));
        self.gauges("klamm_group_members", help, members)?;
        let help = "Records of a topic that a group has not committed yet, up to the high watermark. A partition \
            without a commit counts from its first record.";
        let records = reported
            .iter()
            .map(|(group, lag)| (labels(group, lag), lag.records));
        self.gauges("klamm_group_lag_records", help, records)?;
        let details = || {
            let all = reported.iter();
            all.map(|(group, lag)| (labels(group, lag), figures.snapshot.lag_details(group, lag)))
        };
        let help =
            "The part of klamm_group_lag_records that is in partitions without a commit. No series means 0.";
        let uncommitted = details().map(|(labels, details)| (labels, details.records_without_commit));
        let uncommitted = uncommitted.filter(|(_, records)| *records > 0);
        self.gauges("klamm_group_lag_records_without_commit", help, uncommitted)?;
        let help = "Partitions that a group's lag leaves out, as no leader has reported their end. The lag is then a \
            lower bound. No series means 0.";
        let unknown = details().map(|(labels, details)| (labels, details.unknown_partitions));
        let unknown = unknown.filter(|(_, partitions)| *partitions > 0);
        self.gauges("klamm_group_lag_unknown_partitions", help, unknown)?;
        let help = "Partitions that klamm_group_lag_seconds leaves out, as their oldest record was not read for this \
            scrape. It is then a lower bound. No series means 0.";
        let undated = details().map(|(labels, details)| (labels, details.undated_partitions));
        let undated = undated.filter(|(_, partitions)| *partitions > 0);
        self.gauges("klamm_group_lag_undated_partitions", help, undated)?;
        let help = "Age of the oldest record that a group has not committed, by its timestamp; 0 if there is none. \
            It also grows while no producer writes.";
        let ages = reported
            .iter()
            .filter(|(_, lag)| lag.records == 0 || lag.oldest_ms.is_some());
        let ages = ages.map(|(group, lag)| {
            let age = lag.oldest_ms.map_or(0.0, |written_ms| age(figures, written_ms));
            (labels(group, lag), age)
        });
        self.gauges("klamm_group_lag_seconds", help, ages)
    }

    fn lag_causes(&mut self, figures: &BrokerMetrics, causes: &GroupCauses) -> fmt::Result {
        let (_, reported) = topics_and_lags(figures);
        let rows = reported.into_iter().filter_map(|(group, lag)| {
            let cause = main_cause(causes, &group.id, &lag.topic)?.cause.name();
            let [group, topic] = labels(group, lag);
            Some(([group, topic, ("cause", cause)], 1))
        });
        let help = "1 for the main `cause` of a group's lag in a topic. There is no series while the group keeps up.";
        self.gauges("klamm_group_lag_cause", help, rows)
    }

    fn problems(&mut self, health: &HealthMetrics) -> fmt::Result {
        let mut subjects: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for finding in health.findings.problems.iter().chain(&health.findings.notes) {
            let of_name = subjects.entry(&finding.name).or_default();
            if of_name.len() < SERIES_MAX {
                of_name.insert(finding.subject.as_deref().unwrap_or_default());
            }
        }
        let rows = subjects.iter().flat_map(|(name, all)| {
            all.iter()
                .map(move |subject| ([("problem", *name), ("subject", *subject)], 1))
        });
        let help = "1 for each `problem` and `subject` that this node reports, and that is not silenced. The alerts read it.";
        self.gauges("klamm_problem", help, rows)?;
        let ends = health.silences.iter().map(|silence| {
            let labels = [
                ("problem", &*silence.problem),
                ("subject", silence.subject.as_deref().unwrap_or_default()),
            ];
            (labels, seconds(silence.until_ms))
        });
        let help = "The end of each silence, in seconds since 1970.";
        self.gauges(
            "klamm_silence_end_timestamp_seconds",
            help,
            BTreeMap::from_iter(ends),
        )
    }

    fn left_out(
        &mut self,
        figures: Option<&BrokerMetrics>,
        work: &[WorkStatus],
        accounts: &[TaskAccount],
    ) -> fmt::Result {
        let beyond_limit = |count: usize| count.saturating_sub(SERIES_MAX);
        let of_kind = |kind: WorkKind| work.iter().filter(|one| one.kind == kind).count();
        let mut rows = vec![
            ("connectors", beyond_limit(of_kind(WorkKind::Connector))),
            ("queries", beyond_limit(of_kind(WorkKind::Query))),
            (
                "accounts",
                beyond_limit(accounts.iter().filter(|one| one.records.total() > 0).count()),
            ),
        ];
        if let Some(figures) = figures {
            rows.push(("clients", figures.clients.len().saturating_sub(CLIENTS_MAX)));
            rows.push(("queues", beyond_limit(figures.snapshot.queues.len())));
            rows.push((
                "unknown_queues",
                beyond_limit(figures.snapshot.unknown_queues.len()),
            ));
            #[cfg(feature = "tables")]
            rows.push(("tables", super::tables::left_out(!figures.snapshot.lacks_names)));
        }
        let help = "Accounts, clients, connectors, queries, queues and tables without series of their own, by `kind`.";
        let rows = rows.into_iter().map(|(kind, count)| ([("kind", kind)], count));
        self.gauges("klamm_series_left_out", help, rows)
    }

    fn state_memory(&mut self, figures: &BrokerMetrics) -> fmt::Result {
        let snapshot = &figures.snapshot;
        let all = || super::health::state_memory::all_usage(snapshot);
        let used = all().map(|usage| ([("state", usage.state)], usage.used_bytes));
        let help = "Estimated bytes of what clients make the node remember, by `state`.";
        self.gauges("klamm_memory_state_bytes", help, used)?;
        let capacities = all().filter_map(|usage| Some(([("state", usage.state)], usage.capacity_bytes?)));
        let help = "Bytes at which a `state` takes no new entries, with what it can borrow or forget. Absent without a memory limit.";
        self.gauges("klamm_memory_state_capacity_bytes", help, capacities)?;
        let help = "Transactional ids that were forgotten for lack of memory within a day of their last use.";
        self.counter(
            "klamm_memory_state_forgotten_transactional_ids",
            help,
            snapshot.forgotten_recent_transactional_ids,
        )?;
        let help = "Producers that a log forgot for lack of memory within five minutes of their last write.";
        self.counter(
            "klamm_memory_state_forgotten_producers",
            help,
            snapshot.forgotten_recent_producers,
        )
    }

    fn identity_providers(&mut self) -> fmt::Result {
        let failing = klamm_support::oauth::failures(klamm_support::clock::unix_ms()).len();
        let help = "URLs of identity providers whose latest request for keys or a token has failed.";
        self.gauges("klamm_identity_providers_down", help, [(NONE, failing as u64)])
    }

    /// Names and meanings are those of Prometheus' own libraries, so common dashboards work.
    fn process(&mut self, process: &Process) -> fmt::Result {
        let help = "Seconds of processor time that the process has used.";
        self.counters(
            "process_cpu_seconds",
            help,
            process.cpu_seconds.map(|value| (NONE, value)),
        )?;
        let help = "Bytes of memory that the process uses.";
        let resident = process.resident_bytes.map(|value| (NONE, value));
        self.gauges("process_resident_memory_bytes", help, resident)?;
        let open = process.open_files.map(|value| (NONE, value));
        self.gauges("process_open_fds", "Open files and connections.", open)?;
        let most = process.open_files_max.map(|value| (NONE, value));
        self.gauges("process_max_fds", "Limit of open files and connections.", most)
    }
}

fn labels<'a>(group: &'a GroupMetrics, lag: &'a GroupLag) -> [(&'static str, &'a str); 2] {
    [("group", &*group.id), ("topic", &*lag.topic)]
}

/// Seconds since a time; 0 for a time in the future, as clients' clocks may be wrong.
fn age(figures: &BrokerMetrics, since_ms: i64) -> f64 {
    seconds((figures.now_ms - since_ms).max(0))
}

fn seconds(ms: i64) -> f64 {
    ms as f64 / 1e3
}

fn seconds_of_us(us: u64) -> f64 {
    us as f64 / 1e6
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(id: String, members: usize, oldest_ms: i64) -> GroupMetrics {
        let lag = GroupLag {
            topic: "t".into(),
            records: 3,
            oldest_ms: Some(oldest_ms),
        };
        GroupMetrics {
            id: id.into(),
            state: "Stable",
            kind: "classic",
            members,
            lags: vec![lag],
        }
    }

    #[test]
    fn abandoned_groups_do_not_hide_a_running_one_that_is_behind() {
        let mut figures = BrokerMetrics {
            now_ms: 86_400_000,
            ..BrokerMetrics::default()
        };
        let abandoned = (0..1_999).map(|number| group(format!("old-{number}"), 0, 0));
        figures.snapshot.groups.extend(abandoned);
        let running = group("billing".to_owned(), 1, figures.now_ms - 600_000);
        figures.snapshot.groups.push(running);
        let text = text(
            Some((figures, MirrorStatus::default())),
            Vec::new(),
            Vec::new(),
            HealthMetrics::default(),
        );
        for series in [
            r#"klamm_group_lag_seconds{group="billing",topic="t"} 600"#,
            "klamm_groups_behind 1\n",
            "klamm_group_lags_left_out 1000\n",
            "klamm_group_lags_left_out_records 3000\n",
        ] {
            assert!(text.replace("{}", "").contains(series), "{series}");
        }
    }
}
