//! Notes the topics in which a power cut may have torn transactions, for the health check.
//!
//! A replicated topic that does not sync relies on one replica keeping its page cache. If none has, some partitions may
//! have a committed transaction that others lack. Nothing is left that could tell.

use std::collections::BTreeSet;

use klamm_protocol::Str;
use klamm_storage::{LogKey, ProducerState};

use crate::context::Context;
use crate::metadata::internal_topics::is_internal;
use crate::replica::durability::syncs_each_record;
use crate::replica::{Replicas, is_replicated};

/// How long the topics are reported.
const REPORT_MS: u64 = 24 * 3_600_000;

#[derive(Default)]
pub(super) struct TornTransactions {
    topics: BTreeSet<Str>,
    until_ms: u64,
}

impl TornTransactions {
    /// Notes the topic if this broker was elected after a possible loss of records, and the log has had transactions.
    pub(crate) fn on_leads(&mut self, cx: &Context, replicas: &Replicas, key: LogKey) {
        // A producer has a coordinator epoch only after a marker.
        let is_transactional =
            |producer: ProducerState| producer.coordinator_epoch >= 0 || producer.transaction_start.is_some();
        if let Ok(partition) = replicas.leader(&key)
            && partition.leads_after_loss
            && partition.log.producers().any(is_transactional)
        {
            self.add(cx, &partition.topic);
        }
    }

    /// Notes a topic that had transactions before a loss, unless it syncs them or is internal. Each call renews the
    /// report of all noted topics, and an expired report is cleared first.
    pub(crate) fn add(&mut self, cx: &Context, name: &str) {
        let Some(topic) = cx.image.topic_by_name(name) else {
            return;
        };
        let has_synced = cx.config.syncs.is_enabled
            && (syncs_each_record(cx, topic) || !topic.partitions.iter().any(is_replicated));
        if has_synced || is_internal(name) {
            return;
        }
        if self.until_ms <= cx.now.elapsed_ms {
            self.topics.clear();
        }
        self.until_ms = cx.now.elapsed_ms + REPORT_MS;
        if self.topics.insert(topic.name.clone()) {
            tracing::warn!(
                topic = name,
                "all replicas may have lost records, so the latest transactions may be torn"
            );
        }
    }

    /// The number of noted topics; 0 once their report has expired.
    pub(crate) fn topic_count(&self, cx: &Context) -> usize {
        if cx.now.elapsed_ms < self.until_ms {
            self.topics.len()
        } else {
            0
        }
    }
}
