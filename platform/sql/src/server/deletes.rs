//! Runs DELETE FROM, in three steps:
//!
//! 1. It waits until the queries that write the table have processed their present input. An older row would otherwise bring
//!    the key back.
//! 2. The table's query removes the key from its state, and writes tombstones for the rows that it had (`key_requests`).
//! 3. The statement writes tombstones for the key's other records: those of closed windows, or all if no query has the key.
//!
//! The table and the state agree after each step, so a statement that has failed can be repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use klamm_client::admin::TimeSpec;
use klamm_client::producer::ProducerRecord;
use klamm_client::{Admin, Cluster};
use klamm_http::acl::Operation;
use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;
use klamm_support::clock::unix_ms;
use tokio::time::{sleep, timeout};

use super::entities::command_id;
use super::error::ServerError;
use super::key_requests::{await_receipts, request_record};
use super::layout::changelog_name;
use super::names::{group_id, repartition_topic};
use super::node::Server;
use super::system::random_u64;
use super::topic_reads::{describe_topic, offsets_of, stable_ends};
use crate::catalog::DataSource;
use crate::delete;
use crate::engine::{DELETE_HEADER, KeyAction, KeyRequest, Topology};
use crate::language::{Expression, Statement, quoted};
use crate::metastore::{CommandFacts, Metastore, PersistentQuery};
use crate::plan::PlanNode;
use crate::settings::Settings;
use crate::value::{Row, Value};

/// The limit for each of the two waits. It outlasts the move of a dead node's tasks.
const QUERY_TIMEOUT: Duration = Duration::from_secs(30);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

type Offsets = BTreeMap<TopicPartition, i64>;

impl Server {
    pub(crate) async fn delete(
        &self,
        statement: &Statement,
        table: &str,
        filter: Option<&Expression>,
    ) -> Result<(), ServerError> {
        let change = self.begin_change(command_id(statement));
        let deleted = Box::pin(self.try_delete(table, filter)).await;
        change.finish_with(&deleted);
        deleted
    }

    async fn try_delete(&self, name: &str, filter: Option<&Expression>) -> Result<(), ServerError> {
        self.check_writable().await?;
        // Another node may just have created, paused or terminated the table's query.
        self.catch_up().await?;
        let visible = self.metastore();
        let target = || delete::target(&visible.catalog, name, filter, unix_ms());
        let (table, key) = self.run_planner(target).await??;
        self.require(Operation::Write, &table.topic)?;
        let (metastore, _) = self.full_metastore();
        let writer = delete::stateful_writer(&metastore, table)?;

        // The caller learns nothing from what the server reads on its behalf.
        let server = self.as_server_user();
        let cluster = server.cluster().await?;
        let caught_up = timeout(QUERY_TIMEOUT, await_input(&cluster, &metastore, table)).await;
        caught_up.map_err(|_| {
            format!("Cannot delete from {name} yet: a query that writes it or its sources is behind, paused or has failed. Nothing was deleted")
        })??;
        let mut later_rows_from = Offsets::new();
        if let Some(query) = writer {
            // EMIT FINAL writes a window once, and may do so until the request is carried out.
            if !matches!(query.plan.root.result_node(), PlanNode::Final(..)) {
                later_rows_from = offsets_of(
                    &Admin::new(cluster.clone()),
                    &table.topic.as_str().into(),
                    TimeSpec::Latest,
                )
                .await?;
            }
            let request = async {
                let (offset, keys) = self
                    .send_requests(query, KeyAction::Delete, std::slice::from_ref(&key))
                    .await?;
                Ok::<_, ServerError>(await_receipts(&cluster, &query.id, offset, keys).await?)
            };
            timeout(QUERY_TIMEOUT, request).await.map_err(|_| {
                format!("{} has not deleted the key yet, and may still do so when all its tasks run again. Repeat the statement then", query.id)
            })??;
        }
        self.write_tombstones(table, &key, &later_rows_from).await
    }

    /// Gives each task of a query a request for each key, and tells all nodes. Returns the first offset and the keys of
    /// their records.
    async fn send_requests(
        &self,
        query: &PersistentQuery,
        action: KeyAction,
        keys: &[Row],
    ) -> Result<(i64, BTreeSet<Bytes>), ServerError> {
        let server = self.as_server_user();
        let changelog = changelog_name(&query.id, Topology::new(&query.plan.root).sink_part());
        let (tasks, _) = describe_topic(&Admin::new(server.cluster().await?), &changelog.into()).await?;
        let mut record_keys = BTreeSet::new();
        let mut deliveries = Vec::new();
        let id = random_u64();
        for (number, key) in keys.iter().enumerate() {
            let request = KeyRequest::new(action, &query.sink, key);
            for partition in 0..tasks {
                let record = request_record(&query.id, id, number, partition, &request);
                record_keys.extend(record.key.clone());
                deliveries.push(server.send(record).await?);
            }
        }
        let mut first_offset = i64::MAX;
        for delivery in deliveries {
            first_offset = first_offset.min(delivery.written().await?.offset);
        }
        let command = format!("DELETE FROM {};", quoted(&query.into));
        let facts = CommandFacts {
            key_request: Some(id),
            ..CommandFacts::default()
        };
        self.submit(&command, &Settings::default(), &facts).await?;
        Ok((first_offset, record_keys))
    }

    /// Deletes the key's records in the table's topic, except those from these offsets on.
    async fn write_tombstones(
        &self,
        table: &DataSource,
        key: &[Value],
        later_rows_from: &Offsets,
    ) -> Result<(), ServerError> {
        let topic: Str = table.topic.as_str().into();
        let locations = self
            .tables
            .locate(&self.as_server_user().services, table, key)
            .await?;
        let is_result = table.query.is_some();
        let mut deliveries = Vec::new();
        for location in locations {
            let end = later_rows_from.get(&(topic.clone(), location.partition));
            if end.is_some_and(|end| location.offset >= *end) {
                continue;
            }
            let tombstone = ProducerRecord {
                topic: topic.clone(),
                partition: Some(location.partition),
                key: Some(location.key.into()),
                value: None,
                headers: vec![(DELETE_HEADER, None)],
                // A query's next rows have the times of their events, which may be far behind the clock.
                timestamp_ms: is_result.then_some(location.timestamp_ms),
            };
            deliveries.push(self.send(tombstone).await?);
        }
        for delivery in deliveries {
            delivery.written().await?;
        }
        Ok(())
    }

    /// Asks aggregates to write the rows again that [foreign tombstones](super::foreign_tombstones) hide in their topics.
    pub(crate) async fn rewrite_hidden_rows(&self) -> Infallible {
        loop {
            for (table, keys) in self.tables.hidden_keys.take().await {
                let (metastore, _) = self.full_metastore();
                let Some(query) = metastore
                    .catalog
                    .get(&table)
                    .and_then(|table| metastore.aggregate_of(table))
                else {
                    continue;
                };
                let id = &query.id;
                tracing::warn!(
                    "a producer has written tombstones to the result of {id}, which keeps those rows: use DELETE FROM"
                );
                if let Err(failure) = self.send_requests(query, KeyAction::Rewrite, &keys).await {
                    tracing::warn!("{id} cannot be asked to write them again: {failure}");
                }
            }
        }
    }
}

/// Waits until the records that exist now have passed all queries on their way to a table.
async fn await_input(
    cluster: &Cluster,
    metastore: &Metastore,
    table: &DataSource,
) -> Result<(), ServerError> {
    let admin = Admin::new(cluster.clone());
    for query in metastore.queries_upstream_of(table, |_, _| true) {
        let topology = Topology::new(&query.plan.root);
        let sources = topology.inputs.iter().filter_map(|input| input.from.source());
        let mut inputs = Vec::from_iter(sources.map(|source| {
            let is_result = metastore
                .queries
                .values()
                .any(|writer| writer.sink.topic == source.topic);
            (Str::from(source.topic.as_str()), is_result)
        }));
        // A repartition topic comes after those that its rows reach.
        let repartitions = topology.repartitions.iter().rev();
        inputs
            .extend(repartitions.map(|repartition| (repartition_topic(&query.id, &repartition.name), true)));
        for (input, is_result) in inputs {
            let starts = offsets_of(&admin, &input, TimeSpec::Earliest).await?;
            // A query's committed output may lie behind the open transaction of another task.
            let mut ends = if is_result {
                offsets_of(&admin, &input, TimeSpec::Latest).await?
            } else {
                stable_ends(cluster, &input, i32::try_from(starts.len()).unwrap_or(i32::MAX)).await?
            };
            ends.retain(|partition, end| starts.get(partition) < Some(&*end));
            while !ends.is_empty() {
                let committed = admin.committed(&group_id(&query.id)).await?;
                ends.retain(|partition, end| {
                    committed
                        .get(partition)
                        .is_none_or(|committed| committed.offset < *end)
                });
                if !ends.is_empty() {
                    sleep(POLL_INTERVAL).await;
                }
            }
        }
    }
    Ok(())
}
