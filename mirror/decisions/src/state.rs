//! [`LinkState`]: all that a link knows when it starts. The journal stores it as JSON.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// A group's offsets with their metadata, by topic and partition.
pub type GroupOffsets = BTreeMap<String, BTreeMap<i32, (i64, String)>>;

/// The primary at one instant.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Cut {
    /// When it was requested, in milliseconds since 1970 by the standby's clock.
    pub at_ms: i64,
    /// Whether it is one instant. Kafka has no cuts: the offsets of its groups are only older than the ends of its logs.
    pub is_consistent: bool,
    /// Whether the primary takes no more records, and has none beyond the cut.
    pub is_final: bool,
    /// The topics, by name.
    pub topics: BTreeMap<String, CutTopic>,
    /// The producers whose open transactions are committed.
    pub committing: BTreeSet<i64>,
    /// The offsets of consumer groups.
    pub groups: BTreeMap<String, Arc<GroupOffsets>>,
    /// The start offsets of share groups. The metadata of each lists the later records that are finished.
    pub share_groups: BTreeMap<String, Arc<GroupOffsets>>,
    /// The topics that were taken out of it, as the primary has deleted them and created them again since.
    #[serde(default)]
    pub replaced: BTreeSet<String>,
}

/// A topic in a [`Cut`]. Each list has an offset for each partition.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct CutTopic {
    /// Its id in the primary.
    pub id: String,
    /// The log start offsets.
    pub starts: Vec<i64>,
    /// The last stable offsets.
    pub stable: Vec<i64>,
    /// The high watermarks.
    pub ends: Vec<i64>,
}

/// What the stored cut lacks, by topic.
pub type AbsentTopics = BTreeMap<String, AbsentTopic>;

/// The partitions of one topic that a cut lacks.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct AbsentTopic {
    /// Their indexes.
    pub partitions: BTreeSet<usize>,
    /// The time of the last cut with the whole topic, in milliseconds since 1970.
    pub last_cut_ms: Option<i64>,
    /// Whether its mirror is only behind, so that a later cut will have it without an operator's help.
    #[serde(default)]
    pub is_catching_up: bool,
    /// Whether the link has set its mirror aside, and copies it again. The new mirror may lack records of earlier cuts.
    #[serde(default)]
    pub is_copied_again: bool,
}

/// Where the two clusters part at a failover.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Handover {
    /// Whether the old primary had stopped there.
    pub is_final: bool,
    /// Whether these are the ends of a cut, whose decisions about transactions apply.
    pub is_cut: bool,
    /// The mirrors of the new primary, by name.
    pub topics: BTreeMap<String, HandoverTopic>,
}

/// A topic in a [`Handover`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct HandoverTopic {
    /// Its id in the new primary.
    pub id: String,
    /// Its id in the old primary.
    pub source_id: String,
    /// For each partition, the end of what both clusters have.
    pub ends: Vec<i64>,
    /// For each partition, the offset below which both have ended all transactions in the same way; empty if that is unknown.
    pub stable: Vec<i64>,
}

/// What a link does. Each phase can be repeated from its beginning.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LinkPhase {
    /// It copies from the primary.
    #[default]
    Following,
    /// It makes the primary read-only, and copies the rest.
    Switching {
        /// When it gives up, in milliseconds since 1970.
        deadline_ms: i64,
    },
    /// It has given up a switch, and makes the primary writable again.
    Resuming,
    /// It has stopped copying, and decides where the logs end.
    Planning {
        /// Whether they keep the records beyond the cut.
        keeps_all: bool,
    },
    /// It ends the logs and their transactions, and commits the offsets of groups.
    Promoting(Arc<Handover>),
    /// It makes this cluster writable.
    Opening(Arc<Handover>),
    /// This cluster is the primary, and the link tells the old one.
    Announcing(Arc<Handover>),
    /// This cluster is the primary, and the link has nothing to do.
    Primary,
    /// This cluster was the primary, and returns to where the other one has taken over.
    Demoting(Arc<Handover>),
}

impl LinkPhase {
    /// Its name, for people and programs.
    pub fn name(&self) -> &'static str {
        match self {
            LinkPhase::Following => "following",
            LinkPhase::Switching { .. } => "switching",
            LinkPhase::Resuming => "resuming",
            LinkPhase::Planning { .. } | LinkPhase::Promoting(_) | LinkPhase::Opening(_) => "promoting",
            LinkPhase::Announcing(_) => "announcing",
            LinkPhase::Primary => "primary",
            LinkPhase::Demoting(_) => "demoting",
        }
    }

    /// Whether records are copied.
    pub fn copies(&self) -> bool {
        matches!(self, LinkPhase::Following | LinkPhase::Switching { .. })
    }

    /// Whether this cluster takes records.
    pub fn is_primary(&self) -> bool {
        matches!(self, LinkPhase::Announcing(_) | LinkPhase::Primary)
    }
}

/// The state of a link in one of its two clusters.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LinkState {
    /// The id of this cluster. A restored copy of the journal has another one.
    pub cluster_id: String,
    /// The id of the other cluster.
    pub peer_id: String,
    /// Whether the other cluster is Klamm.
    pub is_peer_klamm: bool,
    /// A number that rises with each failover, and three times with each drill.
    pub generation: u64,
    /// The last failover that has made the other cluster the primary. Its brokers that do not know of it have void records.
    #[serde(default)]
    pub peer_generation: u64,
    /// What the link does.
    pub phase: LinkPhase,
    /// When that began, in milliseconds since 1970. The journal raises it with each phase, whatever the clock says.
    pub phase_ms: i64,
    /// The last complete cut.
    pub cut: Option<Arc<Cut>>,
    /// The topics that the primary has deleted, or that were excluded. A failover opens only the mirrors of excluded ones.
    pub deleted_topics: BTreeSet<String>,
    /// Hashes of the users, ACLs and quotas that the link has copied. It changes and deletes no others.
    pub copied: BTreeSet<u64>,
    /// Hashes of those that this cluster had of its own, when it last was the standby.
    pub own: BTreeSet<u64>,
    /// Why the last switch or failover was given up.
    pub failure: Option<String>,
    /// The marks, the drill, and what the link has found in the primary.
    #[serde(default)]
    pub notes: LinkNotes,
}

impl LinkState {
    /// The same state in another phase.
    #[must_use]
    pub(crate) fn in_phase(&self, phase: LinkPhase) -> LinkState {
        LinkState {
            phase,
            ..self.clone()
        }
    }
}

/// The object `notes` in a stored [`LinkState`]. Each of its members may be missing.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LinkNotes {
    /// The last mark that the primary has confirmed.
    pub mark: Option<i64>,
    /// The highest mark that a process of the link may have sent.
    pub reserved_mark: i64,
    /// Whether [`LinkState::own`] has only entries that the primary lacked when the link first saw them. 0.3.0 also put those
    /// there that had another value in the primary.
    pub knows_origins: bool,
    /// Whether the primary withholds passwords from the link's user; `None` if no link has noted that.
    pub lacks_passwords: Option<bool>,
    /// The standby has all changes of users, ACLs, quotas and settings that the primary made before this time, by the clock of
    /// [`Cut::at_ms`]. `None` if no link has noted that.
    pub settings_ms: Option<i64>,
    /// The partitions that the stored cut lacks.
    pub absent: AbsentTopics,
    /// The excluded topics of the link's definition, which is secret from commands.
    pub excluded_topics: Vec<String>,
    /// For each mirror of a deleted topic, by the mirror's id: the time of the cut at which the link has found that.
    pub(crate) deleted_ms: BTreeMap<String, i64>,
    /// The end that the primary's topic of receipts had when the cut was stored.
    pub(crate) receipts_end: Option<i64>,
    pub(crate) drill: Option<DrillStage>,
    /// How much drills have added to the generation.
    pub(crate) drill_generations: u64,
}

/// How far a drill is.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum DrillStage {
    /// The link has stopped copying, and decides where the logs end.
    Requested,
    /// It ends the logs and their transactions, and commits the offsets of groups.
    Preparing(Arc<DrillPlan>),
    /// It lets clients in.
    Opening(Arc<DrillPlan>),
    /// It waits for a command.
    Open(Arc<DrillPlan>),
    /// It locks clients out, and removes what they have written.
    Discarding { plan: Arc<DrillPlan>, was_open: bool },
    /// It tells the brokers that the drill is over.
    Closing,
}

impl DrillStage {
    pub(crate) fn is_ending(&self) -> bool {
        matches!(self, DrillStage::Discarding { .. } | DrillStage::Closing)
    }

    pub(crate) fn stored_plan(&self) -> Option<&DrillPlan> {
        match self {
            DrillStage::Requested | DrillStage::Closing => None,
            DrillStage::Preparing(plan)
            | DrillStage::Opening(plan)
            | DrillStage::Open(plan)
            | DrillStage::Discarding { plan, .. } => Some(plan),
        }
    }
}

/// The standby's topics at the beginning of a drill.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct DrillPlan {
    /// The mirrors.
    pub handover: Handover,
    /// The partitions that lack records of the cut.
    pub incomplete: Vec<String>,
    /// The ends of the other topics.
    pub own_ends: BTreeMap<String, Vec<i64>>,
    /// The offsets of groups in those that the link excludes, of which no other cluster has a copy.
    pub own_offsets: Cut,
}

/// What a link knows from the settings of its cluster.
#[derive(Clone, Default)]
pub struct LinkContext {
    /// The topics that each cluster has for itself, besides those that begin with two underscores: exclusions of a [`TopicSelection`](crate::TopicSelection).
    pub local_topics: Vec<String>,
    /// The definition of the link in the other cluster, for when that one is the standby.
    pub reverse_definition: String,
}
