//! Finds out which sources a new query has to repartition. The answer depends on the cluster, so the query's command
//! stores it in its [`CommandFacts`].

use klamm_client::Admin;
use klamm_client::admin::TimeSpec;
use klamm_protocol::Str;

use super::error::ServerError;
use super::layout;
use super::node::Server;
use super::table_history::check_table_history;
use super::topic_reads::offsets_of;
use crate::catalog::DataSource;
use crate::engine::Topology;
use crate::language::SourceKind;
use crate::metastore::{CommandFacts, PersistentQuery};
use crate::settings::JOIN_REPARTITION;

impl Server {
    /// Returns the facts that decide the plan of a query, which was planned without them.
    ///
    /// # Errors
    /// Fails if joined topics have different numbers of partitions, or a joined table lacks versions.
    pub(crate) async fn plan_facts(
        &self,
        query: &PersistentQuery,
        topology: &Topology,
    ) -> Result<CommandFacts, ServerError> {
        let partitions = layout::partition_counts(&Admin::new(self.cluster().await?), topology).await?;
        let (metastore, _) = self.full_metastore();
        let mut facts = CommandFacts::default();
        // A replacement has the plan of the query that it replaces.
        if let Some(replaced) = metastore.queries.get(&query.id) {
            facts.keep_plan_of(&replaced.facts);
            return Ok(facts);
        }
        if query.settings.starts_at_earliest() {
            check_table_history(&self.services, topology).await?;
        }
        let keyed = || {
            let inputs = topology.inputs.iter().enumerate();
            let inputs = inputs.filter(|(at, _)| topology.reads_by_key(*at));
            inputs.filter_map(|(_, input)| Some((input.from.source()?, partitions[input.part])))
        };
        facts.reads_one_partition = keyed().map(|(_, count)| count).max() == Some(1);
        let joins = topology.traits(None).joins;
        // One partition is enough to mix the changes of a key, if several tasks write a stream to it.
        let is_over_stream = |source: &DataSource| {
            let mut streams = metastore
                .queries
                .values()
                .filter(|writer| writer.plan.kind == SourceKind::Stream);
            source.kind == SourceKind::Table
                && !joins
                && streams.any(|writer| writer.sink.topic == source.topic)
        };
        for (source, count) in keyed().filter(|(source, count)| *count > 1 || is_over_stream(source)) {
            let creator = source.query.as_ref().and_then(|id| metastore.queries.get(id));
            let is_placed = creator.is_some_and(|creator| creator.facts.result_partitions == Some(count));
            if is_placed || !query.settings.is_on(JOIN_REPARTITION) {
                continue;
            }
            if joins && source.query.is_none() {
                facts.repartitions_joins = true;
            } else {
                facts.unplaced_sources.insert(source.name.clone());
            }
        }
        if query.settings.is_on(JOIN_REPARTITION) {
            for source in topology.foreign_key_sides_in_one_topic() {
                if !facts.repartitions_joins || source.query.is_some() {
                    facts.unplaced_sources.insert(source.name.clone());
                }
            }
        }
        Ok(facts)
    }
}

/// Returns the partition count of a topic if it has no records, whose partitioner would be unknown.
pub(crate) async fn partitions_if_empty(admin: &Admin, topic: &Str) -> Result<Option<i32>, ServerError> {
    let starts = offsets_of(admin, topic, TimeSpec::Earliest).await?;
    let ends = offsets_of(admin, topic, TimeSpec::Latest).await?;
    Ok(i32::try_from(starts.len()).ok().filter(|_| starts == ends))
}
