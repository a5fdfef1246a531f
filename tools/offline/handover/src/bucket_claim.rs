//! Keeps the cluster's claim on its bucket, and the state of its backups, while Kafka has the directory. Kafka's metadata
//! has no place for them, and without them the cluster would take its own bucket for another's.
//!
//! ```text
//! klamm.bucket-claim    the cluster's id; a line feed; the metadata record `BackupChanged`
//! ```

use std::io;
use std::path::Path;

use bytes::Bytes;
use klamm_consensus::MetadataImage;
use klamm_consensus::record::MetadataRecord;
use klamm_storage::sys::{self, Fs};

/// In the directory with the metadata. Kafka ignores files there.
const FILE: &str = "klamm.bucket-claim";
const FILE_BYTES_MAX: usize = 1 << 20;

/// The content of the file; `None` if the cluster has never used a bucket.
pub(crate) fn encode(image: &MetadataImage) -> Option<Bytes> {
    let record = MetadataRecord::from(image.backups.record()?).encode();
    Some([image.cluster_id.as_bytes(), b"\n", &record].concat().into())
}

/// Replaces the file, or removes it.
pub(crate) fn write(fs: &dyn Fs, directory: &Path, content: Option<Bytes>) -> io::Result<()> {
    let path = directory.join(FILE);
    match content {
        Some(content) => sys::replace(fs, &path, content),
        None if fs.exists(&path)? => fs.remove(&path),
        None => Ok(()),
    }
}

/// The record in the file. The inner error says why there is a file that cannot be used.
pub(crate) fn read(
    fs: &dyn Fs,
    directory: &Path,
    cluster_id: &str,
) -> io::Result<Result<Option<MetadataRecord>, String>> {
    let path = directory.join(FILE);
    if !fs.exists(&path)? {
        return Ok(Ok(None));
    }
    let content = sys::read_all(fs, &path, FILE_BYTES_MAX)?;
    let record = content.strip_prefix(format!("{cluster_id}\n").as_bytes());
    Ok(
        match record.map(|record| MetadataRecord::decode(Bytes::copy_from_slice(record))) {
            Some(Ok(record @ MetadataRecord::BackupChanged(_))) => Ok(Some(record)),
            _ => Err(format!(
                "the claim on the bucket: {FILE} is damaged or of another cluster, so backups need `klamm storage take-over`"
            )),
        },
    )
}
