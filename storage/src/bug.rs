//! Deliberate bugs. The simulator switches one on and has to find it: a simulator that finds none proves nothing.
//!
//! They exist in the simulator's build alone (feature `sim`). In the shipped broker, [`PlantedBug::is_on`] is the
//! constant `false`, so the compiler removes the hooks.

#[cfg(feature = "sim")]
use std::cell::Cell;

/// One bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlantedBug {
    /// A Produce is acknowledged as soon as its records have their offsets.
    EarlyAck,
    /// A Produce reaches the last of its shards only after the next Produce of its connection has.
    OvertakenPart,
    /// Recovery accepts a batch with a wrong CRC.
    TornBatch,
    /// Recovery forgets which sequences producers have reached.
    LostSequence,
    /// An offset commit is acknowledged as soon as its record has an offset.
    EarlyCommit,
    /// Records count as acknowledged, and can be read, as soon as the records before them are written.
    EarlyPublish,
    /// A read below the log start returns the log's first records instead of an error.
    SkippedStart,
    /// Compaction removes the last record of a key too.
    LostKey,
    /// A failed sync counts as a successful one.
    IgnoredSync,
    /// An append that found no space counts as written.
    IgnoredNoSpace,
    /// Recovery forgets which transactions are open.
    ForgottenTransaction,
    /// A leader's high watermark is the end of its own log, whatever its followers have.
    EarlyWatermark,
    /// A follower whose log has diverged from its leader's goes on without truncating.
    IgnoredDivergence,
    /// Any replica may become leader, also one that lacks records.
    UncleanLeader,
    /// The controller changes an ISR without checking the leader and the epochs of the request.
    StaleIsr,
    /// A follower joins the ISR before it has the committed records.
    EarlyJoin,
    /// The high watermark moves on with fewer in-sync replicas than `min.insync.replicas`.
    IgnoredMinIsr,
    /// A broker that has crashed stays in the ISR when it registers again, and stays eligible.
    TrustedCrash,
    /// A transaction marker counts as written before it is replicated.
    EarlyMarker,
    /// A new transaction coordinator sends no markers for the decisions in its log.
    ForgottenDecision,
    /// A follower reports records as copied that it has not written yet.
    EarlyFetch,
    /// A replica serves batches from its disk without checking them.
    UncheckedRead,
    /// Compaction drops tombstones and markers by the clock alone, also if a replica lacks them.
    EarlyExpiry,
    /// A broker that is cut off from the controller goes on naming itself to clients.
    IgnoredIsolation,
    /// Recovery does not compare a log with what it had.
    IgnoredLoss,
    /// A follower gives up committed records: it truncates them for any leader, and empties its log to copy it again.
    SilentCut,
    /// A broker whose disk hangs goes on leading.
    UnwatchedDisk,
    /// DeleteRecords is acknowledged before the log start offset is durable.
    UnsyncedStart,
    /// The internal topics can be deleted, and can get more partitions.
    UnprotectedTopics,
    /// High watermarks keep advancing while a backup records them.
    UnheldCut,
    /// After a crash of all replicas the last leader is elected, whatever the others have.
    UncomparedLogs,
    /// A leader counts the records that it has sent to a follower as acknowledged.
    SentAsAcknowledged,
    /// A leader acknowledges `acks=1` without a lease, and hands over without waiting for its followers.
    IgnoredLease,
    /// The check before a node stops looks only at the partitions.
    IgnoredQuorum,
    /// A leader without a second replica commits records before it has synced them.
    UnsyncedCommit,
}

impl PlantedBug {
    /// The bugs that random runs find, with their names on the command line. New ones go to the end.
    pub const ALL: &[(&str, PlantedBug)] = &[
        ("early-ack", PlantedBug::EarlyAck),
        ("overtaken-part", PlantedBug::OvertakenPart),
        ("torn-batch", PlantedBug::TornBatch),
        ("lost-sequence", PlantedBug::LostSequence),
        ("early-commit", PlantedBug::EarlyCommit),
        ("early-publish", PlantedBug::EarlyPublish),
        ("skipped-start", PlantedBug::SkippedStart),
        ("lost-key", PlantedBug::LostKey),
        ("ignored-sync", PlantedBug::IgnoredSync),
        ("ignored-no-room", PlantedBug::IgnoredNoSpace),
        ("forgotten-transaction", PlantedBug::ForgottenTransaction),
        ("early-watermark", PlantedBug::EarlyWatermark),
        ("ignored-divergence", PlantedBug::IgnoredDivergence),
        ("unclean-leader", PlantedBug::UncleanLeader),
        ("stale-isr", PlantedBug::StaleIsr),
        ("early-join", PlantedBug::EarlyJoin),
        ("ignored-min-isr", PlantedBug::IgnoredMinIsr),
        ("trusted-crash", PlantedBug::TrustedCrash),
        ("early-marker", PlantedBug::EarlyMarker),
        ("forgotten-decision", PlantedBug::ForgottenDecision),
        ("early-fetch", PlantedBug::EarlyFetch),
        ("unchecked-read", PlantedBug::UncheckedRead),
        ("ignored-loss", PlantedBug::IgnoredLoss),
        ("silent-cut", PlantedBug::SilentCut),
        ("unwatched-disk", PlantedBug::UnwatchedDisk),
        ("unsynced-start", PlantedBug::UnsyncedStart),
        ("unprotected-topics", PlantedBug::UnprotectedTopics),
        ("early-expiry", PlantedBug::EarlyExpiry),
        ("ignored-isolation", PlantedBug::IgnoredIsolation),
        ("unheld-cut", PlantedBug::UnheldCut),
        ("uncompared-logs", PlantedBug::UncomparedLogs),
        ("sent-as-acknowledged", PlantedBug::SentAsAcknowledged),
        ("ignored-quorum", PlantedBug::IgnoredQuorum),
        ("unsynced-commit", PlantedBug::UnsyncedCommit),
    ];

    /// Whether this thread's broker has this bug.
    #[cfg(feature = "sim")]
    pub fn is_on(self) -> bool {
        CURRENT.get() == Some(self)
    }

    /// Always `false`, as this is not the simulator's build.
    #[cfg(not(feature = "sim"))]
    pub const fn is_on(self) -> bool {
        false
    }

    /// Gives the broker that runs on this thread a bug, or none.
    #[cfg(feature = "sim")]
    pub fn plant(bug: Option<PlantedBug>) {
        CURRENT.set(bug);
    }
}

#[cfg(feature = "sim")]
thread_local! {
    static CURRENT: Cell<Option<PlantedBug>> = const { Cell::new(None) };
}
