//! The metrics of the platform's parts: connectors, queries, HTTP ports, and their memory pools.

use std::fmt;

use klamm_http::{WorkKind, WorkStatus};
use klamm_support::memory;
use klamm_support::memory::MemoryPool;

use super::{MetricWriter, NONE, SERIES_MAX};

impl MetricWriter<'_> {
    pub(super) fn work(&mut self, work: &[WorkStatus]) -> fmt::Result {
        let mut work: Vec<&WorkStatus> = work.iter().collect();
        work.sort_by_key(|one| !one.has_failed);
        let rows = |kind, label: &'static str, value: fn(&WorkStatus) -> usize| {
            let reported = work.iter().filter(move |one| one.kind == kind).take(SERIES_MAX);
            reported.map(move |one| ([(label, one.name.as_str())], value(one)))
        };
        let connectors = |value| rows(WorkKind::Connector, "connector", value);
        let help = "1 while a connector or one of its tasks has failed.";
        self.gauges(
            "klamm_connector_failed",
            help,
            connectors(|one| one.has_failed.into()),
        )?;
        let help = "Running tasks of a connector, on all workers.";
        self.gauges(
            "klamm_connector_tasks_running",
            help,
            connectors(|one| one.running),
        )?;
        #[cfg(feature = "connect")]
        {
            use klamm_connect::connector::DataWarning::RejectedUpdates;
            use klamm_connect::worker::data_warnings;

            let help = "1 while a connector warns that its copy has placeholders or lacks changes.";
            let warns = |one: &WorkStatus| {
                usize::from(
                    data_warnings(&one.name)
                        .iter()
                        .any(|warning| warning.kind != Some(RejectedUpdates)),
                )
            };
            self.gauges(
                "klamm_connector_incomplete",
                help,
                rows(WorkKind::Connector, "connector", warns),
            )?;
            let help =
                "1 while PostgreSQL rejects the updates of a table because of a connector's publication.";
            let blocks = |one: &WorkStatus| {
                usize::from(
                    data_warnings(&one.name)
                        .iter()
                        .any(|warning| warning.kind == Some(RejectedUpdates)),
                )
            };
            self.gauges(
                "klamm_connector_blocks_updates",
                help,
                rows(WorkKind::Connector, "connector", blocks),
            )?;
        }
        let queries = |value| rows(WorkKind::Query, "query", value);
        let help = "1 while a persistent query has an error on this node.";
        self.gauges("klamm_query_failed", help, queries(|one| one.has_failed.into()))?;
        let help = "1 while a persistent query runs on this node; 0 if it is paused or has failed.";
        self.gauges("klamm_query_running", help, queries(|one| one.running))?;
        #[cfg(feature = "sql")]
        {
            let queries = work.iter().filter(|one| one.kind == WorkKind::Query);
            let faults = queries.clone().flat_map(|one| {
                let counts = klamm_sql::fault_counts(&one.name).into_iter();
                counts.map(|(reason, count)| ([("query", one.name.as_str()), ("reason", reason)], count))
            });
            let help =
                "Records that a persistent query skipped or could not use in full on this node, by reason.";
            self.counters("klamm_query_faults", help, faults)?;
            let progress: Vec<_> = queries
                .map(|one| (one.name.as_str(), klamm_sql::query_progress(&one.name)))
                .collect();
            let watermarks = progress.iter().filter_map(|(query, progress)| {
                Some(([("query", *query)], progress.watermark_ms? as f64 / 1000.0))
            });
            let help = "The event time up to which a persistent query has processed its input on this node, since 1970.";
            self.gauges("klamm_query_watermark_seconds", help, watermarks)?;
            let waits = progress.iter().flat_map(|(query, progress)| {
                progress
                    .waits_for
                    .iter()
                    .map(|topic| ([("query", *query), ("topic", topic.as_str())], 1))
            });
            let help = "1 for each input topic that a persistent query waits for on this node.";
            self.gauges("klamm_query_waiting", help, waits)?;
            let stalls = progress
                .iter()
                .map(|(query, progress)| ([("query", *query)], i64::from(progress.stalled_by.is_some())));
            let help =
                "1 if a task of a persistent query has waited for an input for over a minute on this node.";
            self.gauges("klamm_query_stalled", help, stalls)?;
            let drops = progress
                .iter()
                .map(|(query, progress)| ([("query", *query)], i64::from(!progress.drop_reasons.is_empty())));
            let help = "1 if a persistent query has dropped rows on this node in the last five minutes, or has met misplaced keys.";
            self.gauges("klamm_query_dropping", help, drops)?;
        }
        Ok(())
    }

    pub(super) fn http(&mut self) -> fmt::Result {
        let responses = klamm_http::response_counts().into_iter();
        let rows = responses.map(|((service, status), count)| {
            (
                [("service", service.to_owned()), ("status", status.to_string())],
                count,
            )
        });
        let help = "Requests that the HTTP ports have handled, by service and by the status of the response.";
        self.counters("klamm_http_requests", help, rows)?;
        #[cfg(feature = "proxy")]
        {
            let proxy = klamm_proxy::metrics();
            let help = "Records that the REST proxy has written.";
            self.counter("klamm_proxy_written_records", help, proxy.written_records)?;
            let help = "Records that the REST proxy reported as failed one by one, which the status of a response does not show.";
            self.counter("klamm_proxy_failed_records", help, proxy.failed_records)?;
            let help = "Records that clients have read through the REST proxy.";
            self.counter("klamm_proxy_delivered_records", help, proxy.delivered_records)?;
            let instances = i64::try_from(proxy.instances).unwrap_or(i64::MAX);
            self.gauge(
                "klamm_proxy_instances",
                "Consumer instances of the REST proxy.",
                instances,
            )?;
        }
        Ok(())
    }

    pub(super) fn memory_pools(&mut self) -> fmt::Result {
        let help = "Bytes of memory that the process may use, by klamm.memory.bytes or its cgroup. Absent without a limit.";
        let limit = memory::limit_bytes().map(|bytes| (NONE, bytes as u64));
        self.gauges("klamm_memory_limit_bytes", help, limit)?;
        let help = "1 while the process is close to that limit and its services slow down, 2 while they stop; otherwise 0.";
        self.gauges("klamm_memory_pressure", help, [(NONE, memory::pressure() as u64)])?;
        let rows = |value: fn(&MemoryPool) -> u64| {
            let pools = memory::POOLS.iter();
            pools.map(move |pool| ([("service", pool.service()), ("pool", pool.name())], value(pool)))
        };
        let help = "Bytes of the memory budget that a service has for one purpose.";
        self.gauges(
            "klamm_memory_pool_capacity_bytes",
            help,
            rows(|pool| pool.capacity() as u64),
        )?;
        let help = "Bytes that a service holds in a memory pool, after decompression.";
        self.gauges(
            "klamm_memory_pool_used_bytes",
            help,
            rows(|pool| pool.used_bytes() as u64),
        )?;
        let help = "Fetches that have found their memory pool full.";
        self.counters("klamm_memory_pool_waits", help, rows(MemoryPool::waits))
    }
}
