//! The beginning of a cluster: its first voters, and the entry that forms it.

use klamm_protocol::ids::BrokerId;
use klamm_protocol::{Str, Uuid};

use super::{MetadataStateMachine, RecoveredState};
use crate::image::SAFE_REPLICAS;
use crate::image::{MetadataDelta, MetadataImage, Voter};
use crate::quorum::LogEntry;
use crate::record::{ClusterFormed, MetadataRecord};
use crate::replay::replay;
use crate::snapshot::{feature_records, voter_record};

/// How to form the cluster, if that was not done yet.
#[derive(Clone, Debug)]
pub(crate) struct FormationConfig {
    pub(crate) cluster_id: Option<Str>,
    /// This node.
    pub(crate) node_id: BrokerId,
    pub(crate) raft_id: u64,
    pub(crate) directory_id: Uuid,
    /// Where other voters reach this node; `None` if they cannot.
    pub(crate) address: Option<(Str, u16)>,
    /// The node has joined the quorum to become a voter, and repeats that request until it is one.
    pub(crate) wants_vote: bool,
    /// The first voters of the cluster, in their first incarnation.
    pub(crate) voters: Vec<Voter>,
    pub(crate) features: Vec<(Str, i16)>,
    /// A broker is fenced after this many ticks without a heartbeat.
    pub(crate) session_ticks: u64,
}

impl RecoveredState {
    /// The members at the beginning of the log: from the image, else from the entry that formed the cluster. That entry
    /// counts also if it is not known to be committed, as a node notes its commits a moment later. `None` if the disk has no
    /// cluster.
    pub(super) fn first_members(&self) -> Option<Vec<Voter>> {
        if !self.image.cluster_id.is_empty() {
            return Some(self.image.voters.to_vec());
        }
        self.entries.iter().find_map(formed_by)
    }
}

/// The first voters, if this is the entry that forms a cluster.
pub(super) fn formed_by(entry: &LogEntry) -> Option<Vec<Voter>> {
    let record = MetadataRecord::decode(entry.value.clone()).ok();
    let record = record.filter(|record| matches!(record, MetadataRecord::ClusterFormed(_)))?;
    let mut image = MetadataImage::default();
    replay(&mut image, &mut MetadataDelta::default(), &record).ok()?;
    Some(image.voters.to_vec())
}

impl MetadataStateMachine {
    /// Forms the cluster, once every first voter has sent a message. At that time each of them has an empty disk, so
    /// the first entry can record the directory that it votes with.
    pub(super) fn form(&mut self) {
        let Some(leading) = self.leading.as_mut().filter(|l| l.decided.cluster_id.is_empty()) else {
            return;
        };
        let mut voters = self.formation.voters.clone();
        for voter in &mut voters {
            let Some(directory) = self.directories.get(&voter.raft_id) else {
                return;
            };
            voter.directory_id = *directory;
        }
        let named = self.formation.cluster_id.clone();
        let record = MetadataRecord::from(ClusterFormed {
            cluster_id: named.unwrap_or_else(|| Str::from(self.random.uuid().to_string())),
            voters: voters.iter().map(voter_record).collect(),
            features: feature_records(self.formation.features.iter().cloned()),
        });
        if voters.len() >= SAFE_REPLICAS && self.controller.rules().is_broker() {
            leading.sessions.gather();
        }
        let formed = replay(&mut leading.decided, &mut MetadataDelta::default(), &record);
        assert!(
            formed.is_ok() && self.quorum.propose(&record.encode()),
            "a leader that has just begun takes proposals"
        );
        self.follow_quorum();
    }

    /// Whether this node is one of the cluster's first voters.
    pub(crate) fn is_first_voter(&self) -> bool {
        let voters = &self.formation.voters;
        voters.iter().any(|voter| voter.node_id == self.formation.node_id)
    }
}
