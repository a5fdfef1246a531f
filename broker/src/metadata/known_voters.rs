//! The file `klamm.voters`, by which a node without a vote finds the controllers after a restart, although all those in
//! its settings have been replaced. Such a node keeps no other metadata on its disk.
//!
//! ```text
//! 1@a:9093,2@b:9093,3@c:9093      controller.quorum.voters when the file was written
//! 4@d:9093,5@e:9093,6@f:9093      the voters in the metadata
//! ```
//!
//! The file counts only while the setting is unchanged. A copy of a cluster has other settings, and must not find the original.

use std::path::PathBuf;

use klamm_consensus::{METADATA_LOG, MetadataImage};
use klamm_protocol::ids::BrokerId;
use klamm_storage::IoJob;
use klamm_storage::sys::{self, Fs};

use crate::config::BrokerConfig;
use crate::peers::Peer;

const FILE: &str = "klamm.voters";
const FILE_BYTES_MAX: usize = 64 << 10;

/// The voters that this node's file or its settings name.
pub(crate) struct KnownVoters {
    path: PathBuf,
    configured: String,
    /// The second line of the file. Without a file, it is the first.
    stored: String,
    write: FileWrite,
}

enum FileWrite {
    Idle,
    /// An I/O queue is writing this second line.
    Running(String),
    /// Nothing is written before this time.
    Failed {
        retry_ms: u64,
    },
}

const RETRY_MS: u64 = 10_000;

impl KnownVoters {
    /// Reads the file. A missing or damaged one names no voters.
    pub(crate) fn read(fs: &dyn Fs, config: &BrokerConfig) -> KnownVoters {
        let path = config.metadata_log_dir.join(FILE);
        let voters = config.cluster.voters.iter();
        let configured = line(voters.map(|voter| (voter.id, &*voter.host, voter.port)));
        let bytes = sys::read_all(fs, &path, FILE_BYTES_MAX).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let mut lines = text.lines();
        let stored = match (lines.next(), lines.next()) {
            (Some(then), Some(stored)) if then == configured => stored.to_owned(),
            _ => configured.clone(),
        };
        KnownVoters {
            path,
            configured,
            stored,
            write: FileWrite::Idle,
        }
    }

    pub(crate) fn peers(&self) -> Vec<Peer> {
        let peer = |text: &str| {
            let (id, address) = text.split_once('@')?;
            let (host, port) = address.rsplit_once(':')?;
            Some(Peer {
                id: BrokerId(id.parse().ok()?),
                host: host.to_owned().into(),
                port: port.parse().ok()?,
            })
        };
        self.stored.split(',').filter_map(peer).collect()
    }

    /// The job that brings the file up to date, if one is due.
    pub(crate) fn save(&mut self, image: &MetadataImage, now_ms: u64) -> Option<IoJob> {
        match self.write {
            FileWrite::Idle => {}
            FileWrite::Failed { retry_ms } if retry_ms <= now_ms => {}
            FileWrite::Running(_) | FileWrite::Failed { .. } => return None,
        }
        let voters = image.voters.iter();
        let voters = voters.filter(|voter| !voter.is_learner && !voter.host.is_empty());
        let present = line(voters.map(|voter| (voter.node_id.0, &*voter.host, voter.port)));
        if present.is_empty() || present == self.stored {
            return None;
        }
        let content = format!("{}\n{present}\n", self.configured);
        self.write = FileWrite::Running(present);
        Some(IoJob::save(
            METADATA_LOG,
            self.path.clone(),
            Box::new(|| content.into()),
        ))
    }

    pub(crate) fn on_saved(&mut self, has_succeeded: bool, now_ms: u64) {
        match std::mem::replace(&mut self.write, FileWrite::Idle) {
            FileWrite::Running(written) if has_succeeded => self.stored = written,
            _ => {
                tracing::warn!(path = %self.path.display(), "the addresses of the controllers are not stored");
                self.write = FileWrite::Failed {
                    retry_ms: now_ms + RETRY_MS,
                };
            }
        }
    }
}

fn line<'a>(voters: impl Iterator<Item = (i32, &'a str, u16)>) -> String {
    let mut voters = Vec::from_iter(voters);
    voters.sort_unstable();
    let entries = voters
        .iter()
        .map(|(id, host, port)| format!("{id}@{host}:{port}"));
    Vec::from_iter(entries).join(",")
}
