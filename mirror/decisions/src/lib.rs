//! The decisions of `klamm mirror` and of a standby cluster ([the design](../../../docs/internals/decisions/standby.md)).
//!
//! The `runner` is the loop of a link, and the `journal` has its `state`. While it is `following` a verified `source`, `follower`
//! takes cuts, with the offsets from the `coordinator_logs`, and `tracker` decides which of them are complete. `phases` takes the
//! link through a failover: `promote` opens the standby, with its `groups` and `schema_ids`, and `demote` makes the old primary
//! follow. A `drill` rehearses that. `security` decides which users, ACLs and quotas change. `upkeep` removes the mirrors that
//! differ, or whose topics were `deleted` or `replaced`. A primary that starts waits in its `role_check` for a `confirmation`.
//!
//! The `copy_planner` assigns each `copy_round` and `audit`, also for `klamm mirror`. This crate has no socket, clock or thread:
//! it gets them from a [`LinkHost`], so the simulator runs it too.

mod absent;
mod access;
mod audit;
mod confirmation;
mod coordinator_logs;
mod copy_planner;
mod copy_round;
mod deleted;
mod demote;
mod divergence;
mod drill;
mod follower;
mod following;
mod gap;
mod generations;
mod groups;
mod held_up;
mod host;
mod journal;
mod partition_copy;
mod phases;
mod progress;
mod promote;
mod receipts;
mod replaced;
mod reporter;
mod rewinds;
mod role_check;
mod runner;
mod schema_ids;
mod security;
mod selection;
mod settings;
mod settling;
mod share_states;
mod source;
mod state;
mod tasks;
mod topic_offsets;
mod tracker;
mod upkeep;

pub use access::{
    ClusterAccess, LinkError, PARTITION_BYTES, PartitionRead, backup_step, fetch_request, fetched_partitions,
};
pub use audit::{AuditAccess, AuditedKeys, AuditedLog, PartitionAudit};
pub use confirmation::{await_proof_of_role, stored_role};
pub use copy_planner::{CopyPlanner, DifferingMirror};
pub use copy_round::{CopyAccess, CopyProblem, CopyRound, PartitionResults};
pub use drill::{drill_refusal, plan_after_drill, request_drill, request_drill_end};
pub use follower::check_partitions;
pub use generations::keep_generations;
pub use host::{LinkHost, RecordCopy};
pub use journal::{JOURNAL_TOPIC, LinkJournal};
pub use partition_copy::{Comparison, CopyStage, LastBatch, MirrorTopic, PartitionCopy, compare};
pub use phases::request_takeover;
pub use progress::{CUT_SECONDS_MAX, MirrorProgress};
pub use promote::{FailoverPlan, plan_failover, plan_log_ends};
pub use receipts::RECEIPTS_TOPIC;
pub use replaced::ReplacedMirrors;
pub use role_check::{ASSUMED, CONFIRMED, RoleCheck, StoredRole};
pub use runner::LinkRunner;
pub use schema_ids::{HIGHEST_IDS_KEY, HighestIds};
pub use security::{SecurityEntries, SecurityPlan, plan_security};
pub use selection::{InvalidPattern, SelectionWarning, TopicSelection};
pub use settings::{
    ClusterRole, cluster_role, is_copied, remove_link_settings, set_link, set_peer, set_role,
};
pub use source::{ExpectedSource, SourceError};
pub use state::{
    AbsentTopic, AbsentTopics, Cut, CutTopic, GroupOffsets, Handover, HandoverTopic, LinkContext, LinkNotes,
    LinkPhase, LinkState,
};
pub use tasks::{TaskGuard, TaskMutex};
pub use topic_offsets::{CoordinatorReader, TopicGroup};
pub use tracker::CutTracker;
