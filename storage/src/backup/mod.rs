//! Backups in a bucket: their format, how a log is uploaded, and how old backups are deleted. This module knows no
//! cluster: the caller chooses the offsets, and the metadata is a list of opaque records.
//!
//! A backup is a [`Manifest`]. For each log it names a [tier](crate::tier) with the bulk, and *chunks* with the rest.
//! Chunks lie in *packs*, which logs share. Backups are numbered, and each builds on an earlier one, its *base*.
//!
//! Invariant: a manifest refers only to what its base refers to, and to objects with a higher number than the base.
//!
//! Read on in `manifest` for the bytes, `copying` and `pack` for writing, `read` and `check` for reading, and `repack`,
//! `prune` and `thin` for deleting.

mod check;
mod copying;
mod inherited;
mod manifest;
mod pack;
mod prune;
mod read;
mod repack;
mod thin;

pub use self::check::{BackupCheck, BackupDefect};
pub use self::copying::{BackupStep, LogBackupWriter, LogCut, UploadDestination};
pub use self::inherited::{OriginLookup, TierOrigin, inheriting_bucket};
pub use self::manifest::{BackupChunk, BackupName, BackupReport, LogBackup, Manifest, SkippedPartition};
pub use self::pack::{ChunkRead, PackedChunk, write_pack};
pub use self::prune::{BackupPruner, LiveTiers};
pub use self::read::BackupReader;
