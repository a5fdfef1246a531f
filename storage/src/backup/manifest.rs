//! The manifest of a backup, and the names of a backup's objects.
//!
//! ```text
//! backups/CLUSTER.NUMBER.TIME                 a manifest
//! CLUSTER/backup/packs/NUMBER-NONCE           chunks: record batches, one after the other; the nonce ends with their count
//! CLUSTER/backup/TOPIC-ID/PARTITION/          the backup's own tier of a log; a nonce there begins with the number
//!
//! manifest   "KLMB"; format version 0 (2); length (4) and CRC-32C (4) of the rest; `Manifest` in the flexible encoding
//! ```

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use bytes::{Buf, BufMut, Bytes};
use klamm_protocol::derive::{Message, Struct};
use klamm_protocol::ids::TopicId;
use klamm_protocol::{Decoder, Encoder, Message, Str, Uuid};

use crate::LogKey;
use crate::tier::{self, Bucket, TierError, TierPointer};

/// The manifests of all clusters share a folder, so that a restore finds them with nothing but the bucket.
pub(super) const MANIFESTS: &str = "backups";
const MAGIC: &[u8] = b"KLMB";
const VERSION: i16 = 0;
const HEAD_BYTES: u64 = 14;

/// The largest manifest: about a million partitions.
const MANIFEST_BYTES_MAX: u32 = 1 << 30;

/// [`LogBackup::tier_id`] of a log that is not tiered.
pub(super) const OWN_TIER: i64 = -1;

/// The bits of an object's nonce that follow the backup's number.
pub(super) const NONCE_BITS: u32 = 24;

/// The name of a backup.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BackupName {
    /// The cluster that has made it.
    pub cluster_id: String,
    /// From 1. A later backup has a higher one.
    pub number: i64,
    /// The time of its cut, in milliseconds since 1970.
    pub cut_ms: i64,
}

impl fmt::Display for BackupName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.cluster_id, self.number, self.cut_ms)
    }
}

impl FromStr for BackupName {
    type Err = ();

    fn from_str(name: &str) -> Result<BackupName, ()> {
        let mut parts = name.rsplitn(3, '.');
        let mut number = || parts.next().and_then(|part| part.parse().ok()).ok_or(());
        let (cut_ms, number) = (number()?, number()?);
        Ok(BackupName {
            cluster_id: parts.next().ok_or(())?.to_owned(),
            number,
            cut_ms,
        })
    }
}

impl BackupName {
    /// The backups of all clusters in a bucket, by cluster and oldest first.
    ///
    /// # Errors
    /// [`TierError`].
    pub fn list(bucket: &dyn Bucket) -> Result<Vec<BackupName>, TierError> {
        let (mut all, mut after) = (Vec::new(), String::new());
        loop {
            let mut names = bucket.list(MANIFESTS, &after)?;
            all.extend(names.iter().filter_map(|name| name.parse::<BackupName>().ok()));
            let Some(last) = names.pop() else { break };
            after = last;
        }
        all.sort();
        Ok(all)
    }

    pub(super) fn object(&self) -> String {
        format!("{MANIFESTS}/{self}")
    }
}

/// A cluster at one instant.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "data", versions = "0", flexible = "0+")]
pub struct Manifest {
    /// The number of the backup that it builds on; 0 for none.
    pub base: i64,
    /// Records of the metadata log.
    pub metadata: Vec<Bytes>,
    /// Every partition, ordered by [`LogBackup::key`].
    pub logs: Vec<LogBackup>,
    /// The partitions that could not be backed up. `logs` has them as the base does, or empty.
    #[field(tagged = "0+", tag = 0)]
    pub left_out: Vec<SkippedPartition>,
}

/// A partition that a backup has skipped.
#[derive(Clone, Debug, PartialEq, Struct)]
pub struct SkippedPartition {
    /// The topic.
    pub topic_id: Uuid,
    /// The partition.
    pub partition: i32,
    /// The reason, for operators, such as "it has no leader".
    pub reason: Str,
    /// The transactional ids that have had it in a transaction since its last backup, sorted.
    #[field(tagged = "0+", tag = 0)]
    pub transactions: Vec<Str>,
}

impl SkippedPartition {
    /// A partition that is left out for this reason.
    pub fn new(key: LogKey, reason: impl Into<Str>) -> SkippedPartition {
        SkippedPartition {
            topic_id: key.topic_id.0,
            partition: key.partition,
            reason: reason.into(),
            transactions: Vec::new(),
        }
    }

    /// The end of a message about the partition, which names up to `most` of its transactions; empty if it has none.
    pub fn name_transactions(&self, most: usize) -> String {
        let named = self
            .transactions
            .iter()
            .take(most)
            .map(|id| format!("{:?}", &**id));
        let (named, prefix) = (
            Vec::from_iter(named).join(", "),
            "; a restore may have only a part of the transactions of",
        );
        match self.transactions.len().saturating_sub(most) {
            _ if self.transactions.is_empty() => String::new(),
            0 => format!("{prefix} {named}"),
            more => format!("{prefix} {named} and {more} more"),
        }
    }

    /// Which partition it is.
    pub fn key(&self) -> LogKey {
        LogKey {
            topic_id: TopicId(self.topic_id),
            partition: self.partition,
        }
    }
}

/// A broker's part of a manifest.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "data", versions = "0", flexible = "0+")]
pub struct BackupReport {
    /// The partitions that it led at the cut.
    pub logs: Vec<LogBackup>,
    /// The leader epoch of each.
    pub leader_epochs: Vec<i32>,
    /// The partitions that it led and could not back up.
    #[field(tagged = "0+", tag = 0)]
    pub left_out: Vec<SkippedPartition>,
}

/// One log in a backup: its tier, and then its chunks.
#[derive(Clone, Debug, PartialEq, Struct)]
pub struct LogBackup {
    /// The topic.
    pub topic_id: Uuid,
    /// The partition.
    pub partition: i32,
    /// The log start offset.
    pub start: i64,
    /// The offset after the last record.
    pub end: i64,
    /// The leader epoch of that record; -1 if it is not known.
    pub last_epoch: i32,
    /// The id of the partition's tier in the metadata; -1 if the tier is the backup's own.
    pub tier_id: i64,
    /// The number of the backup that began its own tier.
    pub tier_since: i64,
    /// See [`LogBackup::pointer`]; no bytes if the tier is empty.
    pub tier_pointer: Bytes,
    /// In the order of their offsets. The first may begin in the tier, or before the start.
    pub chunks: Vec<BackupChunk>,
}

/// Consecutive batches of one log in a pack.
#[derive(Clone, Debug, PartialEq, Struct)]
pub struct BackupChunk {
    /// The offset that they were read from.
    pub start: i64,
    /// The offset after the last one.
    pub end: i64,
    /// The number of the backup that wrote the pack.
    pub number: i64,
    /// The rest of the pack's name.
    pub nonce: i64,
    /// Where they are in the pack.
    pub position: i64,
    /// Their size.
    pub bytes: i64,
    /// Their CRC-32C.
    pub crc: i32,
}

pub(super) fn packs_folder(cluster_id: &str) -> String {
    format!("{cluster_id}/backup/packs")
}

pub(super) fn pack_name(number: i64, nonce: i64) -> String {
    format!("{number:020}-{nonce:016x}")
}

pub(super) fn own_folder(cluster_id: &str, key: LogKey) -> String {
    format!("{cluster_id}/backup/{}/{}", key.topic_id, key.partition)
}

impl LogBackup {
    /// Which log it is.
    pub fn key(&self) -> LogKey {
        LogKey {
            topic_id: TopicId(self.topic_id),
            partition: self.partition,
        }
    }

    /// What its tier holds.
    pub fn pointer(&self) -> TierPointer {
        TierPointer::decode(&self.tier_pointer).unwrap_or_else(|| TierPointer::at(self.start))
    }

    /// Like [`LogBackup::pointer`], but only if the tier is the backup's own, and is not empty.
    pub fn own_pointer(&self) -> Option<TierPointer> {
        Some(self.pointer()).filter(|pointer| self.tier_id == OWN_TIER && !pointer.is_empty())
    }

    pub(super) fn set_pointer(&mut self, pointer: TierPointer) {
        self.tier_pointer = match pointer.is_empty() {
            true => Bytes::new(),
            false => pointer.encode(),
        };
    }

    /// The folder of its tier.
    pub fn folder(&self, cluster_id: &str) -> String {
        match self.tier_id {
            OWN_TIER => own_folder(cluster_id, self.key()),
            id => tier::folder(cluster_id, self.key(), id),
        }
    }

    pub(super) fn chunk_bytes(&self) -> u64 {
        self.chunks.iter().map(|chunk| chunk.bytes.unsigned_abs()).sum()
    }

    fn is_sound(&self) -> bool {
        let is_known = self.tier_pointer.is_empty() || TierPointer::decode(&self.tier_pointer).is_some();
        let fits = |chunk: &BackupChunk| chunk.position >= 0 && u32::try_from(chunk.bytes).is_ok();
        is_known && (0..=self.end).contains(&self.start) && self.chunks.iter().all(fits)
    }
}

fn encode(message: &impl Message) -> Bytes {
    let mut out = Encoder::new();
    let encoded = message.encode(&mut out, VERSION);
    encoded.expect("its lists have fewer than 2^31 elements");
    out.finish_contiguous()
}

impl BackupReport {
    /// Its bytes.
    pub fn to_bytes(&self) -> Bytes {
        encode(self)
    }

    /// `None` for any other bytes than those of [`BackupReport::to_bytes`].
    pub fn from_bytes(bytes: Bytes) -> Option<BackupReport> {
        let report = BackupReport::decode(&mut Decoder::new(bytes), VERSION).ok()?;
        let is_sound = report.logs.len() == report.leader_epochs.len();
        (is_sound && report.logs.iter().all(LogBackup::is_sound)).then_some(report)
    }
}

impl Manifest {
    /// One of its logs.
    pub fn log(&self, key: LogKey) -> Option<&LogBackup> {
        let at = self.logs.binary_search_by_key(&key, LogBackup::key).ok()?;
        self.logs.get(at)
    }

    /// The names of the packs that it refers to.
    pub(super) fn packs(&self) -> BTreeSet<String> {
        let chunks = self.logs.iter().flat_map(|log| &log.chunks);
        chunks.map(|chunk| pack_name(chunk.number, chunk.nonce)).collect()
    }

    /// Stores it. From then on a restore may use it.
    ///
    /// # Errors
    /// [`TierError`].
    pub fn write(&self, bucket: &dyn Bucket, name: &BackupName) -> Result<(), TierError> {
        let body = encode(self);
        let len = u32::try_from(body.len()).ok();
        let len = len.filter(|len| *len <= MANIFEST_BYTES_MAX);
        let mut content = MAGIC.to_vec();
        content.put_i16(VERSION);
        content.put_u32(len.ok_or_else(|| TierError::Other("the manifest has over 1 GiB".to_owned()))?);
        content.put_u32(crc_fast::crc32_iscsi(&body));
        content.put_slice(&body);
        bucket.put(&name.object(), content.into())
    }

    /// Downloads it.
    ///
    /// # Errors
    /// [`TierError`], also if it is damaged.
    pub fn read(bucket: &dyn Bucket, name: &BackupName) -> Result<Manifest, TierError> {
        Manifest::read_if_sound(bucket, name)?.ok_or_else(|| {
            let object = name.object();
            TierError::Other(format!("{object} is damaged, or was written by a later release"))
        })
    }

    pub(super) fn read_if_sound(
        bucket: &dyn Bucket,
        name: &BackupName,
    ) -> Result<Option<Manifest>, TierError> {
        let object = name.object();
        let head = bucket.get(&object, 0..HEAD_BYTES)?;
        let fields = head.strip_prefix(MAGIC).and_then(|mut rest| {
            let version = rest.try_get_i16().ok()?;
            Some((version, rest.try_get_u32().ok()?, rest.try_get_u32().ok()?))
        });
        let Some((VERSION, len @ 1..=MANIFEST_BYTES_MAX, crc)) = fields else {
            return Ok(None);
        };
        let body = bucket.get(&object, HEAD_BYTES..HEAD_BYTES + u64::from(len))?;
        if crc_fast::crc32_iscsi(&body) != crc {
            return Ok(None);
        }
        let manifest = Manifest::decode(&mut Decoder::new(body), VERSION).ok();
        Ok(manifest.filter(|manifest| manifest.logs.iter().all(LogBackup::is_sound)))
    }
}
