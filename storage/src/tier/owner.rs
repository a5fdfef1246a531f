//! The marker object that says which copy of a cluster owns the cluster's prefix in the bucket, and a bucket wrapper
//! that fences all other copies.
//!
//! A cluster id is not enough: settings can fix it, and a copy of the disks shares it. So the owner commits an
//! [`OwnerEpoch`] to its metadata, and then writes it into the marker. Another copy's metadata lacks that token, or has a
//! lower generation for it.
//!
//! ```text
//! owners/CLUSTER/mark   "KLMO"; token (8), generation (8), challenger (8); CRC-32C (4) of all that
//! ```

use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::{Buf, BufMut, Bytes};
use klamm_protocol::derive::Struct;

use super::{Bucket, TierError};

/// The folder with the markers of all clusters.
pub(super) const OWNERS: &str = "owners/";
const NAME: &str = "mark";
const MAGIC: &[u8] = b"KLMO";
const MARK_BYTES: u64 = 32;

/// The period in which one process maintained the owner's marker, as recorded in the metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Struct)]
pub struct OwnerEpoch {
    /// A random number of that process.
    pub token: i64,
    /// The last generation that the process has committed. Generations rise by one, also from one owner epoch to the
    /// next.
    pub generation: i64,
    /// The highest broker epoch at that time. The brokers up to it are known to belong to the owning copy of the
    /// cluster.
    pub broker_epoch: i64,
}

/// The content of the marker object, which names the owner of a cluster's prefix in the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OwnerMarker {
    /// See [`OwnerEpoch::token`].
    pub token: i64,
    /// See [`OwnerEpoch::generation`].
    pub generation: i64,
    /// The token of a process that wants to know whether the owner still runs; 0 for none.
    pub challenger: i64,
}

impl OwnerEpoch {
    /// The marker that this epoch's process writes.
    pub fn mark(&self) -> OwnerMarker {
        OwnerMarker {
            token: self.token,
            generation: self.generation,
            challenger: 0,
        }
    }
}

impl OwnerMarker {
    /// Whether the copy of the cluster with these owner epochs has written this marker.
    pub fn is_of(&self, claim: &[OwnerEpoch]) -> bool {
        let is_it = |owner_epoch: &OwnerEpoch| {
            owner_epoch.token == self.token && owner_epoch.generation >= self.generation
        };
        claim.iter().any(is_it)
    }

    /// Reads the marker; `None` if the cluster's prefix has no owner.
    ///
    /// # Errors
    /// [`TierError`], also if it is damaged.
    pub fn read(bucket: &dyn Bucket, cluster_id: &str) -> Result<Option<OwnerMarker>, TierError> {
        let folder = format!("{OWNERS}{cluster_id}");
        match bucket.get(&format!("{folder}/{NAME}"), 0..MARK_BYTES) {
            Ok(bytes) => OwnerMarker::decode(&bytes).map(Some).ok_or_else(|| {
                TierError::Other(format!(
                    "{folder}/{NAME} is damaged: `klamm storage take-over` writes it again"
                ))
            }),
            Err(error) if bucket.list(&folder, "")?.iter().any(|name| name == NAME) => Err(error),
            Err(_) => Ok(None),
        }
    }

    fn decode(bytes: &[u8]) -> Option<OwnerMarker> {
        let (content, crc) = bytes.split_last_chunk::<4>()?;
        let is_sound = crc_fast::crc32_iscsi(content) == u32::from_be_bytes(*crc);
        let mut fields = content.strip_prefix(MAGIC).filter(|_| is_sound)?;
        Some(OwnerMarker {
            token: fields.try_get_i64().ok()?,
            generation: fields.try_get_i64().ok()?,
            challenger: fields.try_get_i64().ok()?,
        })
    }

    /// Overwrites the marker of the cluster's prefix unconditionally.
    ///
    /// # Errors
    /// [`TierError`].
    pub fn write(&self, bucket: &dyn Bucket, cluster_id: &str) -> Result<(), TierError> {
        bucket.put(&format!("{OWNERS}{cluster_id}/{NAME}"), self.encode())
    }

    /// Replaces the marker `seen`. Returns `false` if the bucket has another one by now.
    ///
    /// # Errors
    /// [`TierError`].
    pub fn replace(
        &self,
        seen: Option<OwnerMarker>,
        bucket: &dyn Bucket,
        cluster_id: &str,
    ) -> Result<bool, TierError> {
        let seen = seen.map(|seen| seen.encode());
        bucket.put_if(
            &format!("{OWNERS}{cluster_id}/{NAME}"),
            seen.as_deref(),
            self.encode(),
        )
    }

    fn encode(&self) -> Bytes {
        let mut content = MAGIC.to_vec();
        for field in [self.token, self.generation, self.challenger] {
            content.put_i64(field);
        }
        content.put_u32(crc_fast::crc32_iscsi(&content));
        content.into()
    }
}

/// The message that says why a cluster may not write to its prefix, and what the operator can do.
pub fn not_owner_message(cluster_id: &str) -> String {
    format!(
        "another cluster with the id {cluster_id} owns this prefix in the bucket, so nothing is uploaded or deleted. \
         If this cluster has lost its disks, use `klamm restore`. If it is a copy, give it another klamm.storage.url. If it is to \
         replace the other one and its backups, run `klamm storage take-over`"
    )
}

/// What a broker's metadata says about its right to write.
#[derive(Clone, Debug)]
pub struct WritePermit {
    /// The cluster's id, which is its prefix in the bucket.
    pub cluster_id: String,
    /// The cluster's owner epochs. Without any, the prefix must have no marker.
    pub claim: Vec<OwnerEpoch>,
    /// The broker's epoch. An older marker proves nothing: a running copy of the disks has the same one.
    pub broker_epoch: i64,
}

/// A bucket that only the owning copy of the cluster can change. It reads the marker before each write and each
/// deletion.
pub struct FencedBucket {
    bucket: Arc<dyn Bucket>,
    /// `None` while the broker may not write.
    permit: Mutex<Option<WritePermit>>,
}

impl FencedBucket {
    /// Wraps a bucket. It is read-only until [`FencedBucket::permit`].
    pub fn new(bucket: Arc<dyn Bucket>) -> FencedBucket {
        FencedBucket {
            bucket,
            permit: Mutex::default(),
        }
    }

    /// Allows writes while the marker matches the permit. `None` forbids writes, also to jobs that have begun.
    pub fn permit(&self, permit: Option<WritePermit>) {
        *self.permit.lock().unwrap_or_else(PoisonError::into_inner) = permit;
    }

    fn check(&self) -> Result<(), TierError> {
        let unconfirmed = || {
            TierError::Other("it is not confirmed that this cluster owns its prefix in the bucket".to_owned())
        };
        let permit = || {
            let permit = self.permit.lock().unwrap_or_else(PoisonError::into_inner);
            permit.clone().ok_or_else(unconfirmed)
        };
        let mark = OwnerMarker::read(&*self.bucket, &permit()?.cluster_id)?;
        // The metadata may have advanced during the call.
        let WritePermit {
            cluster_id,
            mut claim,
            broker_epoch,
        } = permit()?;
        match mark {
            Some(mark) if mark.is_of(&claim) => {
                claim.retain(|owner_epoch| owner_epoch.broker_epoch >= broker_epoch);
                mark.is_of(&claim).then_some(()).ok_or_else(unconfirmed)
            }
            Some(_) => Err(TierError::Other(not_owner_message(&cluster_id))),
            None if claim.is_empty() => Ok(()),
            None => Err(TierError::Other(
                "the bucket lacks the mark of this cluster: all brokers need the same bucket".to_owned(),
            )),
        }
    }
}

impl Bucket for FencedBucket {
    fn put(&self, name: &str, content: Bytes) -> Result<(), TierError> {
        self.check()?;
        self.bucket.put(name, content)
    }

    fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, TierError> {
        self.bucket.get(name, range)
    }

    fn list(&self, folder: &str, after: &str) -> Result<Vec<String>, TierError> {
        self.bucket.list(folder, after)
    }

    fn delete(&self, name: &str) -> Result<(), TierError> {
        self.check()?;
        self.bucket.delete(name)
    }
}
