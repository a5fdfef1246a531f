//! Flipped bits in the segments and indexes of a cluster. Each has to be found and repaired, and no consumer may
//! notice.
//!
//! The offset of a batch in a compacted log is left out, as nothing can notice that in time. The tests of `klamm-storage`
//! cover the index of aborted transactions.

use std::path::PathBuf;

use bytes::Bytes;
use klamm_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use klamm_protocol::record::{BatchHeader, Batches};
use klamm_storage::sys::{self, Fs};
use klamm_storage::{Log, LogKey};

use crate::clients::Client;
use crate::host::{Host, ProcessEnd};
use crate::ids::HostId;
use crate::run::Run;

/// The flips of a run.
#[derive(Default)]
pub(crate) struct BitFlips {
    /// The logs that may not be repaired yet.
    open: Vec<(HostId, LogKey)>,
    /// One of them is compacted. Its repair may need a leader, so there are no other faults meanwhile.
    pub needs_calm: bool,
    has_any: bool,
}

impl BitFlips {
    /// Brokers may find damage, although no bit has flipped.
    #[cfg(test)]
    pub(crate) fn expect_damage(&mut self) {
        self.has_any = true;
    }

    /// A bit of this log has flipped.
    pub(crate) fn note(&mut self, host: HostId, key: LogKey, is_compacted: bool) {
        self.open.push((host, key));
        self.needs_calm |= is_compacted;
        self.has_any = true;
    }
}

impl Run {
    /// Whether every flipped bit is gone. Call it only while no host awaits a fault of its disk.
    pub(crate) fn has_healed(&mut self) -> bool {
        let counts = || self.hosts.iter().filter_map(Host::node).map(|node| node.damage());
        if !self.flips.has_any && counts().any(|counts| counts.found > 0) {
            let broken = "a broker has found damage, and no bit was flipped".to_owned();
            self.shared.borrow().checker.fail(broken);
        }
        if counts().any(|counts| counts.damaged > 0) {
            return false;
        }
        let hosts = &self.hosts;
        let is_damaged = |(host, key): &(HostId, LogKey)| {
            let replica = hosts[*host].node().and_then(|node| node.replica(key));
            replica.is_some_and(|(log, _)| !is_sound(log))
        };
        self.flips.open.retain(is_damaged);
        self.flips.needs_calm &= !self.flips.open.is_empty();
        self.flips.open.is_empty()
    }
}

fn is_sound(log: &Log) -> bool {
    let mut cursor = None;
    while let Some(job) = log.scrub(cursor, u64::MAX) {
        match job.run() {
            Ok((next, _)) => cursor = Some(next),
            Err(_) => return false,
        }
    }
    !log.is_truncating()
}

impl Run {
    /// Flips a bit on a broker of a whole cluster. Often the broker then starts again, so that recovery or a read from
    /// the disk meets the damage; or it dies during the repair; or another replica is damaged at another place.
    pub(crate) fn flip_bit(&mut self, host: HostId) {
        let Some(node) = self.hosts[host].node() else {
            return;
        };
        let image = node.image().clone();
        let keys = image.topics().flat_map(|topic| {
            let partitions = (0..).zip(&topic.partitions);
            partitions.map(|(partition, state)| {
                (
                    LogKey {
                        topic_id: topic.id,
                        partition,
                    },
                    state,
                )
            })
        });
        let has_records = |key: &LogKey| node.replica(key).is_some_and(|(log, _)| log.size_bytes() > 0);
        let logs: Vec<_> = keys.filter(|(key, _)| has_records(key)).collect();
        if logs.is_empty() {
            return;
        }
        let mut world = self.shared.borrow();
        let (key, state) = logs[world.random.below(logs.len())];
        let other = state.replicas[world.random.below(state.replicas.len())].0 as HostId;
        let (choice, calls) = (world.random.below(100), world.random.between(0, 600));
        drop(world);
        let first = flip(self, host, key, None);
        if let Some(offset) = first {
            self.spawn("damage-reader", |client| {
                Box::pin(read_at(client, host, key, offset))
            });
        }
        self.is_wounded = true;
        match choice {
            0..30 if self.hosts[host].paused.is_none() => self.hosts[host].restart(),
            30..45 => self.hosts[host].end(ProcessEnd::Kill),
            45..65 => self.hosts[host].end_at_call(ProcessEnd::Kill, calls, 30),
            65..85 if other != host && !self.flips.needs_calm => drop(flip(self, other, key, first)),
            _ => {}
        }
    }
}

/// Asks the damaged replica for the damaged batch, for some seconds.
async fn read_at(mut client: Client, host: HostId, key: LogKey, offset: i64) {
    let wanted = FetchPartition {
        partition: key.partition,
        fetch_offset: offset,
        partition_max_bytes: 1_000,
        ..Default::default()
    };
    let request = FetchRequest {
        session_epoch: -1,
        topics: vec![FetchTopic {
            topic_id: key.topic_id.0,
            partitions: vec![wanted],
            ..Default::default()
        }],
        ..Default::default()
    };
    for _ in 0..20 {
        client.pause(100, 400).await;
        client.go_to(host);
        let Ok(response) = client.call::<_, FetchResponse>(17, &request).await else {
            continue;
        };
        let partitions = response.responses.into_iter().flat_map(|topic| topic.partitions);
        let mut batches =
            (partitions.filter_map(|data| data.records)).flat_map(|records| Batches::new(records.to_bytes()));
        if let Some(error) = batches.find_map(Result::err) {
            client.expect(Err(format!("broker {host} serves a damaged batch: {error}")));
        }
    }
}

/// Flips a bit in a log, but not in the batch at the offset `spared`. Returns the offset of the batch, if it was in
/// one.
pub(crate) fn flip(run: &mut Run, host: HostId, key: LogKey, spared: Option<i64>) -> Option<i64> {
    let node = run.hosts[host].node()?;
    let is_compacted = node.replica(&key)?.0.config().compact;
    let name = format!("{}-{}", node.image().topic(key.topic_id)?.name, key.partition);
    let directories = node.config().log_dirs.iter().map(|dir| dir.join(&name));
    let directories: Vec<PathBuf> = directories.collect();
    let (mut world, fs) = (run.shared.borrow(), run.hosts[host].disk().clone());
    let suffix = [".log", ".log", ".log", ".log", ".index", ".timeindex"][world.random.below(6)];
    let mut files = Vec::new();
    for directory in directories {
        let entries = fs.list_dir(&directory).unwrap_or_default().into_iter();
        let entries = entries.filter(|entry| entry.name.ends_with(suffix) && entry.len > 0);
        files.extend(entries.map(|entry| directory.join(entry.name)));
    }
    let path = files.get(world.random.below(files.len().max(1)))?;
    let content = Bytes::from(sys::read_all(&fs, path, usize::MAX).ok()?);
    let (mut bytes, mut offset) = (0..content.len(), None);
    if suffix == ".log" {
        let (mut batches, mut position) = (Vec::new(), 0);
        for batch in Batches::new(content).map_while(Result::ok) {
            batches.push((position..position + batch.size(), batch.header().base_offset));
            position += batch.size();
        }
        batches.retain(|(_, offset)| Some(*offset) != spared);
        let (range, base_offset) = batches.get(world.random.below(batches.len().max(1)))?;
        let end = if world.random.chance(50) {
            range.start + BatchHeader::SIZE
        } else {
            range.end
        };
        (bytes, offset) = (
            range.start + 8 * usize::from(is_compacted)..end,
            Some(*base_offset),
        );
    }
    let bit = bytes.start * 8 + world.random.below(bytes.len() * 8);
    world.note(format_args!(
        "broker {host}: bit {bit} of {} flips, at {offset:?}",
        path.display()
    ));
    fs.flip_bit(path, bit).ok()?;
    run.flips.note(host, key, is_compacted);
    offset
}
