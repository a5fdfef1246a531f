//! [`CopyOrder`]: keeps outdated records out of the copy of a topic that several tasks have written.
//!
//! Compaction keeps a key's last offset. But in the result of a rekey or a filter, an older row may follow a newer one, and
//! readers of a table [ignore it](TableReadOrder). So the copier has to leave it out.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use klamm_client::consumer::StartPosition;
use klamm_client::{Admin, Error};
use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;
use klamm_support::clock::unix_ms;

use super::copy_topic::{OriginalRecord, to_original};
use crate::catalog::DataSource;
use crate::engine::{InputRecord, MemoryStore, TaskResult, Topology, table_change};
use crate::plan::{PlanNode, SourceNode};
use crate::server::error::ServerError;
use crate::server::names::copy_topic;
use crate::server::partition_group;
use crate::server::schemas::SchemaCache;
use crate::server::services::QueryServices;
use crate::server::topic_reads::{find_topic, stable_ends};
use crate::server::transient_store::TransientStore;
use crate::server::watermark::{Stage, TableReadOrder, UpstreamObserver};
use crate::settings::Settings;

const POLL_TIMEOUT: Duration = Duration::from_millis(10);

/// Compaction compares only the records of one partition.
const PARTITIONS: usize = 1;

pub(super) struct CopyOrder<'a> {
    services: &'a QueryServices,
    table: &'a DataSource,
    topology: Topology,
    upstream: UpstreamObserver,
    /// `None` if a key's last offset is its latest change.
    order: Option<TableReadOrder>,
    store: TransientStore,
    schemas: SchemaCache,
    /// The id of the copy that was read, and how far.
    copy_id: Option<String>,
    positions: BTreeMap<TopicPartition, i64>,
}

impl<'a> CopyOrder<'a> {
    pub(super) async fn new(
        services: &'a QueryServices,
        table: &'a DataSource,
    ) -> Result<CopyOrder<'a>, Error> {
        let topology = Topology::new(&PlanNode::Read(Box::new(SourceNode {
            source: table.clone(),
        })));
        let stage = Stage::of_push_query(&topology, &Settings::default());
        let upstream = UpstreamObserver::start(services, vec![stage]).await?;
        Ok(CopyOrder {
            order: TableReadOrder::new(&upstream.plan(0).inputs[0], PARTITIONS),
            store: TransientStore::Memory(MemoryStore::default()),
            schemas: SchemaCache::new(&services.registry),
            copy_id: None,
            positions: BTreeMap::new(),
            services,
            table,
            topology,
            upstream,
        })
    }

    /// Whether a statement has changed the queries that write the topic.
    pub(super) async fn is_outdated(&mut self) -> Result<bool, Error> {
        let before = Arc::clone(self.upstream.plan(0));
        self.upstream.update_plans().await?;
        Ok(before.inputs != self.upstream.plan(0).inputs)
    }

    /// Learns the committed records of the copy that the last call has not read.
    pub(super) async fn catch_up(&mut self, admin: &Admin) -> Result<(), ServerError> {
        if self.order.is_none() {
            return Ok(());
        }
        let topic = Str::from(self.table.topic.as_str());
        let copy = copy_topic(&topic);
        let Some((partitions, id)) = find_topic(admin, &copy).await? else {
            return Ok(());
        };
        if self.copy_id.replace(id.clone()).is_some_and(|known| known != id) {
            return Err(Error::NoTopic { topic: copy }.into());
        }
        let ends = stable_ends(admin.cluster(), &copy, partitions).await?;
        let starts = ends.keys().map(|partition| {
            let offset = self.positions.get(partition).copied().unwrap_or(0);
            (partition.clone(), StartPosition::Offset(offset))
        });
        let mut consumer = partition_group::consumer(admin.cluster(), starts.collect());
        while ends
            .iter()
            .any(|(partition, end)| self.positions.get(partition).unwrap_or(&0) < end)
        {
            for record in consumer.poll(POLL_TIMEOUT).await? {
                if let Some(original) = to_original(record, &topic) {
                    self.admit(&original).await?;
                }
            }
            self.maintain()?;
            self.positions.extend(consumer.positions());
        }
        Ok(())
    }

    /// Whether a record belongs into the copy. If so, later ones are compared with it.
    pub(super) async fn admit(&mut self, original: &OriginalRecord) -> Result<bool, ServerError> {
        let Some(order) = &mut self.order else {
            return Ok(true);
        };
        let OriginalRecord { record, generation } = original;
        let record = InputRecord {
            partition: record.partition,
            offset: record.offset,
            timestamp: record.timestamp_ms,
            key: record.key.clone(),
            value: record.value.clone(),
            headers: record.headers.clone().into(),
        };
        let mut time_ms = Some(record.timestamp);
        if self.table.timestamp.is_some() && record.value.is_some() {
            time_ms = None;
            let read = self
                .schemas
                .process(Some(self.table), &record, |record, decoded| {
                    time_ms = self.topology.event_time(0, record, decoded);
                    TaskResult::default()
                });
            Box::pin(read).await?;
        }
        // Readers skip a record without a time, so it must not replace a row.
        let Some(time_ms) = time_ms else { return Ok(false) };
        let Some(mut change) = table_change(&record, false, time_ms) else {
            return Ok(true);
        };
        // A record that the topic has lost must not keep later ones out.
        change.key.extend(generation.to_be_bytes());
        change.key.extend(record.partition.to_be_bytes());
        Ok(order.admit(&change, &record, unix_ms(), &mut self.store))
    }

    /// Call it after the records of each poll.
    pub(super) fn maintain(&mut self) -> std::io::Result<()> {
        if let Some(order) = &mut self.order {
            order.changes.sweep(unix_ms(), &mut self.store);
        }
        self.store.keep_small(&self.services.state)
    }
}
