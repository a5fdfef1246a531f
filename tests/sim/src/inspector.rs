//! Inspects the nodes of a cluster, to check the invariants that no client can see.
//!
//! - Leader epochs only grow, and each has one leader. No fenced broker is in an ISR.
//! - The high watermark is between the start and the end of its log.
//! - Every replica that may become leader, in the ISR or the ELR, has all records that were ever committed.
//! - The last replica that has a committed record never gives it up while its broker runs, unless a person has allowed
//!   an unclean election.
//! - When the faults have ended, all replicas get in sync, and have the same bytes. Those of a compacted partition give
//!   the same table.

pub(crate) mod table;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use klamm_broker::ControlPlane;
use klamm_consensus::{ConfigResource, MetadataImage, PartitionState, Topic};
use klamm_protocol::ids::BrokerId;
use klamm_protocol::record::{Batch, Batches};
use klamm_storage::{Log, LogKey, LogRead};
use table::Table;

use crate::host::Host;
use crate::ids::HostId;
use crate::trace::Trace;

/// The replicas are checked after this many events, and after each change of the metadata.
const EVERY: u64 = 16;

/// Checks the invariants that span the nodes of a cluster.
#[derive(Default)]
pub(crate) struct Inspector {
    events: u64,
    /// The newest metadata that any node has had, and its index.
    image: Arc<MetadataImage>,
    index: u64,
    /// The highest high watermark that a leader has had, and the leader epoch of the record before it.
    committed: BTreeMap<LogKey, (i64, Option<i32>)>,
    /// A broker that has lost records which no checkpoint knew of. It may stay eligible, but must not get into an ISR
    /// without them.
    pub doubted: Option<HostId>,
    /// The same for all brokers and their ISRs: an accident that nothing can notice has struck one of them.
    pub doubts_all: bool,
    /// A broker that had all committed records at the last check, and how often it had started.
    holders: BTreeMap<LogKey, (BrokerId, u64)>,
}

impl Inspector {
    /// Checks the nodes after an event.
    pub(crate) fn look(&mut self, hosts: &[Host], trace: &Trace) -> Result<(), String> {
        self.events += 1;
        let newest = hosts
            .iter()
            .filter_map(Host::node)
            .max_by_key(|node| node.metadata_index());
        match newest.filter(|node| node.metadata_index() > self.index) {
            Some(node) => {
                self.index = node.metadata_index();
                let before = std::mem::replace(&mut self.image, node.image().clone());
                check_change(&before, &self.image, trace)?;
            }
            None if !self.events.is_multiple_of(EVERY) => return Ok(()),
            None => {}
        }
        let image = self.image.clone();
        for (topic, key, partition) in partitions(&image) {
            let checked = self.check_replicas(hosts, key, partition);
            checked.map_err(|broken| format!("{}-{}: {broken}: {partition:?}", topic.name, key.partition))?;
        }
        Ok(())
    }

    fn check_replicas(
        &mut self,
        hosts: &[Host],
        key: LogKey,
        partition: &PartitionState,
    ) -> Result<(), String> {
        let committed = self.committed.entry(key).or_default();
        if let Some((log, high_watermark)) = replica(hosts, partition.leader, key)
            && high_watermark > committed.0
        {
            *committed = (high_watermark, epoch_before(log, high_watermark));
        }
        let (end, epoch) = *committed;
        self.check_holders(hosts, key, partition)?;
        if self.doubts_all {
            return Ok(());
        }
        let eligible = partition
            .elr()
            .iter()
            .filter(|id| Some(id.0 as HostId) != self.doubted);
        for id in partition.isr.iter().chain(eligible) {
            let Some((log, high_watermark)) = replica(hosts, *id, key) else {
                continue;
            };
            let (start, written) = (log.log_start_offset(), log.acknowledged_end());
            if !(start..=log.log_end_offset()).contains(&high_watermark) {
                return Err(format!(
                    "broker {id} has offsets {start}..{written}, and the high watermark {high_watermark}"
                ));
            }
            if written < end {
                return Err(format!(
                    "broker {id} may lead, and has written up to {written} of {end} committed records"
                ));
            }
            if let Some((epoch, own)) = epoch
                .zip(epoch_before(log, end))
                .filter(|(epoch, own)| epoch != own)
                // A replica that has copied a compacted log knows an epoch only from its first remaining batch on.
                .filter(|_| {
                    !log.config().compact || batches(log, end - 1, end).is_some_and(|has| !has.is_empty())
                })
            {
                return Err(format!(
                    "the record before {end} was committed in epoch {epoch}, and broker {id} has one of {own}"
                ));
            }
        }
        Ok(())
    }

    fn check_holders(
        &mut self,
        hosts: &[Host],
        key: LogKey,
        partition: &PartitionState,
    ) -> Result<(), String> {
        let (end, epoch) = self.committed[&key];
        let log_of = |id: &BrokerId| replica(hosts, *id, key).map(|(log, _)| log);
        // Compaction may take the epoch away with its records.
        let holds = |log: &Log| {
            log.log_end_offset() >= end
                && (log.config().compact
                    || epoch
                        .zip(epoch_before(log, end))
                        .is_none_or(|(epoch, own)| epoch == own))
        };
        let boots = |id: BrokerId| hosts[id.0 as HostId].boots();
        let mut replicas = partition.replicas.iter();
        if let Some(id) = replicas.clone().find(|id| log_of(id).is_some_and(holds)) {
            self.holders.insert(key, (*id, boots(*id)));
        } else if let Some((id, _)) = self.holders.remove(&key).filter(|(id, then)| boots(*id) == *then)
            && partition.unclean_epoch().is_none()
            // A log that is not open may still have them.
            && replicas.all(|id| log_of(id).is_some())
        {
            return Err(format!(
                "broker {id} was the last with the committed records below {end}, and has given them up"
            ));
        }
        Ok(())
    }

    /// The end of the records that were ever committed in a partition.
    pub(crate) fn committed_end(&self, key: LogKey) -> i64 {
        self.committed.get(&key).map_or(0, |(end, _)| *end)
    }

    /// Whether a broker has a replica of a partition, according to the newest metadata.
    pub(crate) fn is_replica(&self, key: LogKey, id: BrokerId) -> bool {
        let topic = self.image.topic(key.topic_id);
        topic.is_some_and(|topic| topic.partitions[key.partition as usize].replicas.contains(&id))
    }

    /// Whether every node serves, and every partition has several replicas, all of them in sync.
    pub(crate) fn is_whole(&self, hosts: &[Host]) -> bool {
        hosts.iter().all(Host::is_sound) && self.unsettled().is_none()
    }

    /// A partition with a replica that is missing or not in sync.
    pub(crate) fn unsettled(&self) -> Option<String> {
        let is_settled =
            |one: &PartitionState| one.isr.len() == one.replicas.len().max(2) && !one.is_reassigning();
        let (topic, key, partition) = partitions(&self.image).find(|(_, _, one)| !is_settled(one))?;
        Some(format!("{}-{}: {partition:?}", topic.name, key.partition))
    }

    /// Compares the committed batches of all replicas, byte by byte.
    pub(crate) fn compare(&self, hosts: &[Host]) -> Result<(), String> {
        for (topic, key, partition) in partitions(&self.image) {
            let configs = self.image.configs(&ConfigResource::Topic(topic.name.clone()));
            let policy = configs.and_then(|configs| configs.get("cleanup.policy"));
            let has_gaps = policy.is_some_and(|policy| policy.contains("compact"));
            let open = partition.isr.iter().filter_map(|id| replica(hosts, *id, key));
            let logs: Vec<&Log> = open.map(|(log, _)| log).collect();
            let start = logs.iter().map(|log| log.log_start_offset()).max().unwrap_or(0);
            let end = self.committed.get(&key).map_or(0, |(end, _)| *end);
            // A read fails if a compaction has just replaced its segment.
            let copies: Vec<_> = logs.iter().filter_map(|log| batches(log, start, end)).collect();
            let differ = |pair: &[BTreeMap<i64, Bytes>]| match has_gaps {
                true => pair[0].iter().any(|(offset, batch)| {
                    let other = pair[1].get(offset).filter(|other| *other != batch);
                    other.is_some_and(|other| !is_rebuilt(batch) && !is_rebuilt(other))
                }),
                false => pair[0] != pair[1],
            };
            if copies.windows(2).any(differ) || (!has_gaps && copies.len() < logs.len()) {
                return Err(format!(
                    "the replicas of {}-{} differ in {start}..{end}",
                    topic.name, key.partition
                ));
            }
            if has_gaps {
                let compared = compare_tables(hosts, key, partition, start);
                compared.map_err(|broken| format!("{}-{}: {broken}", topic.name, key.partition))?;
            }
        }
        Ok(())
    }
}

/// Whether compaction has taken records out of a batch, or has noted when its tombstones go. Each replica does so in
/// its own time.
fn is_rebuilt(bytes: &Bytes) -> bool {
    Batch::parse(bytes.clone()).is_ok_and(|batch| {
        let header = batch.header();
        let offsets = header.last_offset() - header.base_offset + 1;
        header.delete_horizon_ms().is_some() || i64::from(header.record_count) < offsets
    })
}

/// Compares up to the highest high watermark: every replica has those records, and none has compacted with later ones.
fn compare_tables(hosts: &[Host], key: LogKey, partition: &PartitionState, start: i64) -> Result<(), String> {
    let open = partition
        .isr
        .iter()
        .filter_map(|id| Some((*id, replica(hosts, *id, key)?)));
    let open: Vec<_> = open.collect();
    let end = open.iter().map(|(_, (_, high_watermark))| *high_watermark).max();
    let mut tables = Vec::new();
    for (id, (log, _)) in open {
        if let Some(batches) = batches(log, start, end.unwrap_or(0)) {
            let table = Table::of(&batches, start).ok_or(format!("broker {id} has a damaged batch"))?;
            tables.push((id, table));
        }
    }
    let mut pairs = tables.iter().zip(tables.iter().skip(1));
    match pairs.find(|((_, one), (_, other))| one != other) {
        Some(((first, one), (second, other))) => Err(format!(
            "the tables differ: only broker {first} counts the offsets {:?}, and only broker {second} {:?}",
            one.beyond(other),
            other.beyond(one)
        )),
        None => Ok(()),
    }
}

fn check_change(before: &MetadataImage, after: &MetadataImage, trace: &Trace) -> Result<(), String> {
    for (topic, key, now) in partitions(after) {
        let was = before
            .topic(topic.id)
            .and_then(|topic| topic.partitions.get(key.partition as usize));
        let told = || format!("{}-{} is {now:?}", topic.name, key.partition);
        if was != Some(now) {
            trace.explain(told);
        }
        if let Some(was) = was
            && now.leader_epoch < was.leader_epoch + i32::from(now.leader != was.leader)
        {
            return Err(format!("{}, and was {was:?}", told()));
        }
        if let Some(id) = now
            .isr
            .iter()
            .find(|id| after.broker(**id).is_none_or(|broker| broker.fenced))
        {
            return Err(format!("{}, and broker {id} is fenced", told()));
        }
    }
    Ok(())
}

fn partitions(image: &MetadataImage) -> impl Iterator<Item = (&Topic, LogKey, &PartitionState)> {
    image.topics().flat_map(|topic| {
        let key = |partition| LogKey {
            topic_id: topic.id,
            partition,
        };
        (0..)
            .zip(&topic.partitions)
            .map(move |(index, partition)| (&**topic, key(index), partition))
    })
}

/// A broker's log of a partition, and its high watermark. A broker opens no log before it has registered, and the
/// registration takes it out of the ISRs.
pub(crate) fn replica(hosts: &[Host], id: BrokerId, key: LogKey) -> Option<(&Log, i64)> {
    let node: &ControlPlane = hosts.get(usize::try_from(id.0).ok()?)?.node()?;
    node.replica(&key)
}

fn epoch_before(log: &Log, end: i64) -> Option<i32> {
    log.leader_epochs()
        .epoch_of(end - 1)
        .filter(|_| end > log.log_start_offset())
}

/// The batches of a log from `from` up to `end`, by base offset.
pub(crate) fn batches(log: &Log, mut from: i64, end: i64) -> Option<BTreeMap<i64, Bytes>> {
    let mut found = BTreeMap::new();
    while from < end {
        let extents = match log.read(from, end, 1 << 20, true).ok()? {
            LogRead::Ready(extents) => extents,
            LogRead::Job(job) => job.run().ok()?,
        };
        if extents.records.is_empty() {
            break;
        }
        for batch in Batches::new(extents.records.to_bytes()) {
            let batch = batch.ok()?;
            found.insert(batch.header().base_offset, batch.to_bytes());
        }
        from = extents.next_offset;
    }
    Some(found)
}
