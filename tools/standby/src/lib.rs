//! The decisions of a standby cluster ([the design](../../../docs/internals/decisions/standby.md)).
//!
//! The `journal` has the `state` of a link. While the standby follows, `follower` takes cuts of the primary, with the offsets
//! from its `coordinator_logs`, and `tracker` decides which of them are complete. `phases` takes the link through a failover:
//! `promote` opens the standby, with its `groups` and `schema_ids`, and `demote` makes the old primary follow. `security`
//! decides which users, ACLs and quotas change. `replaced` makes room for a topic that was created again.
//!
//! A `copy_round` copies records, also for `klamm mirror`. This crate has no socket, clock or thread: it reaches clusters
//! through [`ClusterAccess`] and [`CopyAccess`], so the simulator runs it too.

mod access;
mod coordinator_logs;
mod copy_round;
mod demote;
mod follower;
mod gap;
mod groups;
mod journal;
mod partition_copy;
mod phases;
mod progress;
mod promote;
mod replaced;
mod rewinds;
mod schema_ids;
mod security;
mod settings;
mod state;
mod tracker;

pub use access::{
    ClusterAccess, LinkError, PARTITION_BYTES, PartitionRead, backup_step, fetch_request, fetched_partitions,
};
pub use copy_round::{CopyAccess, CopyProblem, CopyRound, PartitionResults};
pub use follower::{CutFollower, check_partitions};
pub use groups::end_sessions;
pub use journal::{JOURNAL_TOPIC, Journal};
pub use partition_copy::{Comparison, CopyStage, LastBatch, MirrorTopic, PartitionCopy, compare};
pub use phases::{advance, request_phase};
pub use progress::{CUT_SECONDS_MAX, MirrorProgress};
pub use promote::{FailoverPlan, plan_failover};
pub use replaced::{ReplacedMirrors, set_mirrors_aside};
pub use schema_ids::{HIGHEST_IDS_KEY, HighestIds};
pub use security::{SecurityEntries, SecurityPlan, plan_security};
pub use settings::{
    ClusterRole, cluster_role, is_copied, remove_link_settings, set_link, set_peer, set_role,
};
pub use state::{Cut, CutTopic, GroupOffsets, Handover, HandoverTopic, LinkContext, LinkPhase, LinkState};
pub use tracker::CutTracker;
