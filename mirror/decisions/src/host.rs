//! [`LinkHost`]: what a [`LinkRunner`](crate::LinkRunner) needs from the process that runs it, a broker or the simulator.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use klamm_protocol::{Str, Uuid};

use crate::access::{ClusterAccess, LinkError};
use crate::copy_planner::DifferingMirror;
use crate::journal::LinkJournal;
use crate::progress::MirrorProgress;
use crate::replaced::ReplacedMirrors;
use crate::source::ExpectedSource;
use crate::state::{Cut, LinkState};
use crate::tasks::TaskMutex;
use crate::tracker::CutTracker;

/// The connections, the clock and the log of a link.
pub trait LinkHost {
    /// The connections to one cluster.
    type Access: ClusterAccess;
    /// The changes that give the standby the primary's users, ACLs and quotas.
    type SecurityChanges: PartialEq;

    /// How often a cut is taken.
    const CUT_INTERVAL_MS: u64 = 2_000;
    /// How often the bound for compaction and tiering is raised.
    const SETTLE_INTERVAL_MS: i64 = 30_000;
    /// How long the mirror of a deleted topic stays: a week.
    const DELETED_KEPT_MS: i64 = 7 * 24 * 3_600_000;

    /// The link's own cluster.
    fn own_cluster(&self) -> &Self::Access;

    /// The other cluster, whatever its history. The link copies nothing through these connections.
    fn peer_cluster(&self) -> &Self::Access;

    /// The other cluster, through connections that have passed the checks of an [`ExpectedSource`].
    fn verified_source(&self) -> &Self::Access;

    /// Those of the link's local topics that an operator has excluded.
    fn excluded_topics(&self) -> &[String] {
        &[]
    }

    /// Replaces the connections to the other cluster. Each new one to the verified source has to pass these checks.
    fn expect_source(&self, expected: ExpectedSource);

    /// Gives all later requests to the own cluster this client id.
    fn set_client_id(&self, client_id: Str);

    /// A clock that never goes back.
    fn elapsed_ms(&self) -> u64;

    /// Begins to copy topics and records from the verified source.
    fn begin_copy(&self, state: &LinkState) -> impl Future<Output = Result<impl RecordCopy, LinkError>>;

    /// Compares the users, ACLs and quotas of both clusters, and notes in the journal which are copies. Returns `None` if
    /// nothing has to change. Adds a line to `warnings` for each kind of entry that is not copied.
    fn compare_security(
        &self,
        journal: &TaskMutex<LinkJournal>,
        warnings: &mut Vec<String>,
    ) -> impl Future<Output = Result<Option<Self::SecurityChanges>, LinkError>>;

    /// Makes these changes in the own cluster. Returns a line about each one that it refuses.
    fn change_security(
        &self,
        changes: &Self::SecurityChanges,
    ) -> impl Future<Output = Result<Vec<String>, LinkError>>;

    /// Called when the link has begun a phase, or has stored a cut.
    fn on_journal(&self, journal: &LinkJournal);

    /// Logs a new problem or warning.
    fn log_warning(&self, line: &str);
}

/// The copy of all topics and their records.
pub trait RecordCopy {
    /// Follows new topics, partitions and settings, if that is due. Returns whether the source's have changed.
    fn refresh_topics(&mut self) -> impl Future<Output = bool>;

    /// Reads the source's metadata through new connections from now on, as brokers have to show a new mark.
    fn on_new_mark(&mut self);

    /// The mirrors have the settings that their sources had at this time, in milliseconds since 1970.
    fn settings_ms(&self) -> i64 {
        i64::MAX
    }

    /// The mirrors that have to make room for their sources' successors.
    fn take_replaced(&mut self, tracker: &CutTracker) -> ReplacedMirrors;

    /// Notes what has become of these mirrors.
    fn on_set_aside(&mut self, mirrors: &ReplacedMirrors, result: &Result<(), LinkError>);

    /// The mirrors that are no longer copied, as they differ from their sources.
    fn differing_mirrors(&self) -> Vec<DifferingMirror> {
        Vec::new()
    }

    /// Forgets all that is known of the mirror with this id. If it still exists, it is compared with its source again.
    fn forget_mirror(&mut self, _id: Uuid) {}

    /// The topics of which a partition has made no progress for some time.
    fn failing_topics(&self) -> BTreeSet<String> {
        BTreeSet::new()
    }

    /// Copies once from every broker, and keeps the records of the `stored` cut. Returns a cut that is complete now.
    fn copy_round(
        &mut self,
        stored: Option<Arc<Cut>>,
        tracker: &RefCell<CutTracker>,
    ) -> impl Future<Output = Option<Cut>>;

    /// Whether every topic has a mirror that has caught up.
    fn is_current(&self) -> bool;

    /// Updates the lag.
    fn report_lag(&self, progress: &mut MirrorProgress);

    /// What keeps cuts from becoming complete.
    fn problems(&self) -> impl Iterator<Item = String>;

    /// What the standby lacks although its cuts are complete.
    fn warnings(&self) -> impl Iterator<Item = String>;
}
