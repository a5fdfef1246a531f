//! The objects that the store loses, and the checks of what it has. These read a copy of the bucket, whose calls do not
//! fail.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use klamm_consensus::MetadataImage;
use klamm_protocol::record::INFLATE_LIMIT_BYTES;
use klamm_restore::Backup;
use klamm_storage::backup::BackupName;
use klamm_storage::tier::memory::MemoryBucket;
use klamm_storage::tier::{OwnerMarker, Tier, folder};

use crate::checker::Value;
use crate::clients::replicated;
use crate::random::Random;
use crate::world::World;

/// What has happened to the bucket.
#[derive(Default)]
pub(super) struct Losses {
    /// The lost objects that the operator has not put back.
    objects: BTreeMap<String, Bytes>,
    /// How many were lost in all.
    pub count: u64,
    /// The cluster that has written last.
    pub writer: usize,
}

fn copy_of(bucket: &MemoryBucket) -> Arc<MemoryBucket> {
    let (copy, contents) = (MemoryBucket::default(), bucket.contents());
    copy.contents().objects = contents.objects.clone();
    copy.contents().marks = contents.marks.clone();
    Arc::new(copy)
}

impl Losses {
    /// Removes a manifest, a pack, or an object of a tier. Returns its name.
    pub(crate) fn lose_one(&mut self, bucket: &MemoryBucket, random: &mut Random) -> Option<String> {
        let objects = &mut bucket.contents().objects;
        let name = objects.keys().nth(random.below(objects.len() + 1))?.clone();
        self.objects.extend(objects.remove_entry(&name));
        self.count += 1;
        Some(name)
    }

    /// An operator puts back the objects of tiered topics, which no backup can replace.
    pub(crate) fn put_back_tiers(&mut self, bucket: &MemoryBucket) {
        let is_tier =
            |name: &String, _: &mut Bytes| !name.starts_with("backups/") && !name.contains("/backup/");
        bucket
            .contents()
            .objects
            .extend(self.objects.extract_if(.., is_tier));
    }

    /// The bucket as if nothing but manifests had been lost. What it lacks, a cluster has deleted.
    pub(crate) fn undone(&self, bucket: &MemoryBucket) -> Arc<MemoryBucket> {
        let (copy, mut lost) = (copy_of(bucket), self.objects.clone());
        lost.retain(|name, _| !name.starts_with("backups/"));
        copy.contents().objects.extend(lost);
        copy
    }
}

/// The generation in the mark; 0 without one.
pub(super) fn generation(bucket: &MemoryBucket, cluster_id: &str) -> i64 {
    let copy = MemoryBucket::default();
    copy.contents().marks = bucket.contents().marks.clone();
    OwnerMarker::read(&copy, cluster_id)
        .ok()
        .flatten()
        .map_or(0, |mark| mark.generation)
}

/// Reads all logs of a backup, as a restore does. Returns the offsets and values of the topic that the checker knows.
fn read(bucket: &Arc<MemoryBucket>, name: &BackupName) -> Result<Vec<(i64, Value)>, String> {
    let describe_error = |error: klamm_restore::RestoreError| format!("{name}: {error}");
    let (backup, mut found) = (
        Backup::open(bucket.clone(), name.clone()).map_err(describe_error)?,
        Vec::new(),
    );
    for topic in &backup.topics {
        for log in backup.logs_of(topic).map_err(describe_error)? {
            let mut records = backup.records_of(topic, log, log.start);
            while let Some(batches) = records.read().map_err(describe_error)? {
                for batch in batches.iter().filter(|_| topic.name == replicated::TOPIC) {
                    let records = batch.records(INFLATE_LIMIT_BYTES).into_iter().flatten();
                    found.extend(records.map_while(Result::ok).filter_map(|record| {
                        let value = Value::from_be_bytes(*record.value?.first_chunk()?);
                        Some((batch.header().base_offset + i64::from(record.offset_delta), value))
                    }));
                }
            }
        }
    }
    Ok(found)
}

/// Every backup from this time on has to be whole.
pub(super) fn check_kept(bucket: &Arc<MemoryBucket>, since_ms: i64) -> Result<(), String> {
    let names = BackupName::list(&**bucket).map_err(|error| error.to_string())?;
    let mut kept = names.iter().filter(|name| name.cut_ms >= since_ms);
    kept.try_for_each(|name| read(bucket, name).map(drop))
        .map_err(|broken| format!("a backup within the retention has lost an object: {broken}"))
}

/// A backup has to be whole, and have the cluster's records up to the promised ends.
pub(super) fn check_synced(world: &World, promised: &BTreeMap<i32, i64>) -> Result<(), String> {
    let bucket = copy_of(&world.store.as_ref().ok_or("there is no store")?.bucket);
    let keeps_promise = |name: &BackupName| {
        let (mut checker, mut end) = (world.checker.replicated.restored(promised), 0);
        for (offset, value) in read(&bucket, name)? {
            checker.shown(0, offset, value)?;
            end = offset + 1;
        }
        checker.audited(0, end)
    };
    let mut first = None;
    for name in BackupName::list(&*bucket)
        .map_err(|error| error.to_string())?
        .iter()
        .rev()
    {
        match keeps_promise(name) {
            Ok(()) => return Ok(()),
            Err(broken) => first = first.or(Some(broken)),
        }
    }
    Err(format!("a sync has succeeded without a whole backup: {first:?}"))
}

/// Reads all tiers of a cluster.
pub(super) fn check_tiers(bucket: &Arc<MemoryBucket>, image: &MetadataImage) -> Result<(), String> {
    for (key, committed) in image.tiers.iter() {
        let tier = Tier {
            bucket: bucket.clone(),
            folder: folder(&image.cluster_id, *key, committed.id),
            pointer: committed.pointer,
        };
        let mut next = tier.pointer.start;
        while next < tier.pointer.end {
            let block = tier.locate(next).and_then(|place| tier.block(place));
            let block = block.map_err(|error| format!("the owner's tier of {key} lacks {next}: {error}"))?;
            next = block.place.offsets().end;
        }
    }
    Ok(())
}
