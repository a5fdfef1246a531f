//! The table of problems. The checks in `klamm/src/admin` take their thresholds from it, and the alerts' file and the manual's list
//! are generated from it.

use serde::{Deserialize, Serialize};

/// How urgent a problem is. The worst sorts first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Clients fail, or records are at risk.
    Critical,
    /// Something needs a person soon.
    #[default]
    Warning,
    /// It may be meant, so it is only a note.
    Info,
}

impl Severity {
    /// Its name in JSON and in alerts.
    pub fn name(self) -> &'static str {
        match self {
            Severity::Critical => "critical",
            Severity::Warning => "warning",
            Severity::Info => "info",
        }
    }
}

/// Who has a problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProblemScope {
    /// The node that reports it.
    Node,
    /// The cluster, whichever of its nodes report it.
    Cluster,
    /// A node, but only Prometheus has the history that shows it, by this query.
    Query(&'static str),
}

/// The command whose exit code tells of a problem, beside `klamm doctor`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProblemArea {
    /// `klamm cluster`: a node, a disk or a replica does not serve.
    Cluster,
    /// `klamm storage`: the tier and the backups.
    Storage,
    /// Neither of them.
    Other,
}

/// The limit beyond which a figure is a problem.
#[derive(Clone, Copy, Debug)]
pub(super) enum Threshold {
    None,
    Millis(i64),
    Seconds(i64),
    Percent(u64),
}

/// A row of the table.
#[derive(Clone, Copy, Debug)]
pub struct ProblemDefinition {
    /// The name in `/health`, which is also that of its alert.
    pub name: &'static str,
    /// How urgent it is.
    pub severity: Severity,
    /// Who has it.
    pub scope: ProblemScope,
    /// Which command fails for it.
    pub area: ProblemArea,
    pub(super) threshold: Threshold,
    /// For how long it has to last before its alert fires.
    pub alert_after_minutes: u32,
    /// A sentence, in which `{}` stands for the threshold.
    pub meaning: &'static str,
    /// What to do, unless a finding knows better.
    pub advice: &'static str,
}

macro_rules! problems {
    ($($name:ident: $severity:ident, $scope:ident $(($query:literal))?, $area:ident, $unit:ident $(($limit:expr))?, $minutes:literal,
        $meaning:literal, $advice:literal;)*) => {
        /// Something that can be wrong with a node or a cluster.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Problem {
            $(#[doc = $meaning] $name,)*
        }

        impl Problem {
            /// All problems, in the order of the table.
            pub const ALL: &[Problem] = &[$(Problem::$name,)*];

            /// Its row of the table.
            pub const fn definition(self) -> ProblemDefinition {
                match self {
                    $(Problem::$name => ProblemDefinition {
                        name: concat!("Klamm", stringify!($name)),
                        severity: Severity::$severity,
                        scope: ProblemScope::$scope $(($query))?,
                        area: ProblemArea::$area,
                        threshold: Threshold::$unit $(($limit))?,
                        alert_after_minutes: $minutes,
                        meaning: $meaning,
                        advice: $advice,
                    },)*
                }
            }
        }
    };
}

impl Problem {
    /// The problem with this name. A node of a later release may report others.
    pub fn named(name: &str) -> Option<Problem> {
        Problem::ALL
            .iter()
            .copied()
            .find(|problem| problem.name() == name)
    }

    /// Its name in `/health`.
    pub const fn name(self) -> &'static str {
        self.definition().name
    }

    /// Its threshold in milliseconds.
    ///
    /// # Panics
    /// If its threshold is no time.
    pub const fn limit_ms(self) -> i64 {
        match self.definition().threshold {
            Threshold::Millis(millis) => millis,
            Threshold::Seconds(seconds) => seconds * 1_000,
            _ => panic!("the problem's threshold is a time"),
        }
    }

    /// Its threshold in percent.
    ///
    /// # Panics
    /// If its threshold is no share.
    pub const fn limit_percent(self) -> u64 {
        match self.definition().threshold {
            Threshold::Percent(percent) => percent,
            _ => panic!("the problem's threshold is a share"),
        }
    }
}

// Name: severity, scope, area, threshold, minutes before the alert, meaning, advice.
problems! {
    Down: Critical, Query(r#"up{job=~"klamm|.+/.+-kafka"} == 0"#), Cluster, None, 1,
        "The node does not respond on its admin port.",
        "Look whether its process runs, and what its log says last.";
    NotRegistered: Critical, Node, Cluster, None, 1,
        "The node is not registered with its cluster, so it admits no client.",
        "This takes moments after a start, but a new cluster waits for all of its voters. The log says which node is missing, or what the controller answers.";
    NoController: Critical, Node, Cluster, None, 1,
        "The node reaches no active controller.",
        "More than half of the controllers have to run and reach each other. Start those that are down, and check the network between them.";
    BrokerGone: Warning, Cluster, Cluster, None, 2,
        "A registered broker does not take part.",
        "Start those that are missing; `klamm cluster` lists the active ones.";
    VoterGone: Warning, Cluster, Cluster, None, 2,
        "A voter of the controller quorum is down or behind.",
        "The quorum survives fewer failures now. Start that node, or check its disk and network. If it is gone for good, run `klamm cluster remove-voter`.";
    BrokerUnreachable: Warning, Node, Cluster, None, 1,
        "No follower can fetch from the broker.",
        "Check the firewall before its inter-broker listener, and advertised.listeners. This ends with the first fetch after it leads again.";
    FollowerStalls: Critical, Node, Cluster, Seconds(3), 1,
        "A follower in the ISR has held back commits for over {}.",
        "Check that broker's disk, and its network to this one. It leaves the ISR after replica.lag.time.max.ms, and at once if you stop it.";
    PartitionsWithoutLeader: Critical, Cluster, Cluster, None, 1,
        "Partitions have no leader.",
        "Start the brokers that are down, with their disks. If all run, their logs name the files that each lacks: see docs/operate/accidents.md#a-partition-has-no-leader. To go on without what is missing, run `klamm cluster elect`: it shows what each partition may lose, and elects the leaders with --execute.";
    PartitionsOutOfService: Critical, Node, Cluster, None, 1,
        "Partitions are offline, though their disk works.",
        "Their disk is not mounted, their logs are damaged, or the broker had no room or no permission to open them. The log has the reason.";
    UnderMinIsr: Critical, Node, Cluster, None, 1,
        "Partitions refuse producers with acks=all, as too few replicas are in sync.",
        "Start the brokers that hold the others, or lower min.insync.replicas.";
    UnderReplicated: Warning, Node, Cluster, None, 10,
        "Partitions have a replica that is not in sync.",
        "Start the broker that is missing. If all run, look at the disk and the network of the one that lags: `klamm topic describe`.";
    ReplicasNotCatchingUp: Warning, Node, Cluster, None, 1,
        "Replicas are out of sync, and do not get closer to their leaders.",
        "Compare the producers' rate with the network to those brokers, this broker's disks, and the replication throttles.";
    TruncationRefused: Critical, Node, Cluster, None, 1,
        "Replicas have committed records that their leaders lack.",
        "If this lasts, the leader has committed other records in their place. To follow it, run `klamm config set --topic NAME unclean.leader.election.enable=true`: this replica then keeps its own in klamm-lost for a week, where `klamm lost` reads them.";
    SingleReplica: Warning, Node, Other, None, 60,
        "Topics have partitions with one replica, in a cluster of three or more brokers.",
        "They are offline while it is down, and lost with its disk. `klamm cluster balance --replication-factor 3` adds replicas.";
    NoReplicaToSpare: Info, Cluster, Other, None, 60,
        "Topics refuse producers with acks=all whenever one of their brokers stops.",
        "Add a replica, or lower min.insync.replicas. To accept that writes fail during a restart, run `klamm cluster silence KlammNoReplicaToSpare --for 1h`.";
    RackMissing: Warning, Cluster, Other, None, 60,
        "Partitions have several replicas in one rack, and none in another.",
        "The loss of one rack takes several of their replicas. `klamm cluster balance --execute` spreads them over the racks.";
    SettingsDiffer: Warning, Cluster, Other, None, 30,
        "Two brokers differ in a setting that decides what is kept, accepted or allowed.",
        "Give the brokers the same value: clients get another behaviour whenever a leader or a coordinator changes. `klamm config get --broker ID` shows the values.";
    ClockAhead: Warning, Node, Other, None, 1,
        "The clock is ahead of its earlier readings, or of the controller's.",
        "Synchronize the clocks of all nodes. If this one is right, as after the machine has slept, and the controller's agrees, this ends within an hour.";
    LogDirFailed: Critical, Node, Cluster, None, 0,
        "A log directory has failed.",
        "The log has the reason. Replace the disk and start the broker again.";
    LogDirFull: Critical, Node, Cluster, None, 0,
        "A log directory has no room.",
        "Delete topics, shorten their retention.ms, or enlarge the disk. It goes on by itself once there is room.";
    LogDirNearlyFull: Warning, Node, Other, Percent(5), 5,
        "A disk has less than {} left.",
        "Delete topics, shorten their retention.ms, or enlarge the disk.";
    LogDirFullSoon: Warning, Query("predict_linear(klamm_log_dir_free_bytes[1h], 4 * 3600) < 0"), Other, None, 15,
        "A disk will be full within four hours, if it goes on as in the last one.",
        "Delete topics, shorten their retention.ms, or enlarge the disk.";
    LogDirStalled: Critical, Node, Cluster, None, 1,
        "A disk finishes no write or sync.",
        "Its partitions have gone to other brokers where enough replicas are in sync. Look at the volume and at dmesg; the broker rejoins by itself when the disk works again.";
    DiskSaturated: Warning, Node, Other, Millis(300), 2,
        "Producers wait for a busy disk for over {} on average.",
        "Give the broker a faster volume, write to fewer partitions at a time, or let producers batch (linger.ms). With a second replica, a write waits for no sync.";
    SyncsBehind: Warning, Node, Other, Seconds(60), 1,
        "Records have waited for their background sync for over {}.",
        "Look at the volume and at dmesg. It may be too slow for so many busy partitions. If it has time to spare, set a higher klamm.sync.rate.";
    LogDamaged: Warning, Node, Cluster, None, 5,
        "Logs are damaged.",
        "They are repaired from other replicas, if those run. The log names each, and says if it needs a person.";
    StrayLogs: Warning, Node, Other, None, 60,
        "A log directory has folders that are not assigned to the broker.",
        "Their names end in -stray. Delete them once you have checked that their topics lack no records. The broker may keep running.";
    RecordsLost: Critical, Node, Other, None, 1,
        "Partitions have lost committed records in the last week.",
        "`klamm lost --dir LOG_DIR` brings kept records back as a topic; others need a backup. Remove the loss's folder in klamm-lost to end this problem; it expires after a week.";
    TransactionsMayBeTorn: Critical, Node, Other, None, 0,
        "A power cut may have torn transactions.",
        "The broker's log names the topics. Check their last transactions, and set flush.messages=1 where they must stay whole. This ends after a day, or with a restart.";
    ConsumersMayHaveSkipped: Warning, Node, Other, None, 0,
        "Running consumers may have skipped records after a loss.",
        "A consumer that kept running and checks no leader epochs is affected. Reset its group to the time of the outage, with `klamm group reset-offsets`. The broker's log names all topics. This ends after a day, or with a restart.";
    TierFailing: Warning, Node, Storage, None, 5,
        "The latest call to the bucket has failed.",
        "Segments stay on the disk meanwhile, and records that are only in the bucket cannot be read. `klamm doctor` tries it.";
    TierBehind: Critical, Node, Storage, Seconds(15 * 60), 1,
        "A segment has waited for its upload for over {}.",
        "Look at the store, at remote.log.manager.copy.max.bytes.per.second, and for a transaction that stays open.";
    BackupFailing: Critical, Cluster, Storage, None, 5,
        "Backups fail, lack something, or cannot be deleted.",
        "`klamm storage` lists what the backup lacks, and when one was last found whole. `klamm doctor` tries the store.";
    BackupBehind: Critical, Cluster, Storage, Seconds(15 * 60), 1,
        "The backup is over {} late.",
        "`klamm storage` says why. A backup needs the store and the controller.";
    MemoryShort: Warning, Node, Other, None, 5,
        "The process is close to its memory limit.",
        "Raise the container's memory limit and klamm.memory.bytes, or run fewer queries, connectors and tables.";
    StateNearlyFull: Warning, Node, Other, Percent(75), 5,
        "The state of clients takes over {} of the memory that it can have.",
        "Delete unused ones, let them expire sooner, or raise the container's memory limit and klamm.memory.bytes.";
    TransactionalIdsForgotten: Warning, Node, Other, None, 0,
        "Recent transactional ids were forgotten for lack of memory.",
        "Let applications reuse their transactional ids, or raise the container's memory limit and klamm.memory.bytes.";
    ProducersForgotten: Warning, Node, Other, None, 0,
        "Recent producers were forgotten for lack of memory.",
        "Let applications reuse their producers, or raise the container's memory limit and klamm.memory.bytes.";
    // The large requests of one account stop at 82 %: the rest is for small ones, and for other accounts.
    RequestMemoryFull: Warning, Query("klamm_request_memory_bytes / klamm_request_memory_max_bytes > 0.8"), Other, None, 2,
        "Requests take all the memory that they may have, so clients are read slowly.",
        "Raise queued.max.request.bytes, or look why requests take long: klamm_request_part_seconds_total.";
    // Passing the lock from thread to thread takes time too, so the rate never reaches 1.
    ShardSaturated: Warning, Query("rate(klamm_shard_busy_seconds_total[5m]) > 0.7"), Other, None, 10,
        "A shard holds its lock most of the time, so more processors do not help.",
        "Let producers batch (linger.ms) and consumers wait (fetch.min.bytes), or move partitions to other brokers.";
    FewConnectionsLeft: Critical, Node, Other, Percent(90), 1,
        "Over {} of the possible connections are open.",
        "Raise the limit of open files (ulimit -n, LimitNOFILE), the memory limit or max.connections. `klamm top` shows the clients with their connections.";
    FewDescriptors: Critical, Node, Other, Percent(90), 1,
        "Over {} of the descriptors are in use.",
        "Raise the limit of open files (ulimit -n, LimitNOFILE), or look for a client that does not close connections.";
    CertificateEnds: Warning, Node, Other, Seconds(14 * 86_400), 0,
        "A certificate ends within {}, and within a quarter of its lifetime.",
        "Put a new one in its file: the broker takes it up without a restart.";
    AuthorityEnds: Warning, Node, Other, Seconds(14 * 86_400), 0,
        "An authority's certificate ends within {}, and within a quarter of its lifetime.",
        "Renew it in the trust store, or in the chain of the key store: docs/operate/security.md#change-the-ca.";
    CertificateRefused: Warning, Node, Other, None, 1,
        "A renewed key store or trust store was refused.",
        "Correct the file or the setting. Until then, the last good store stays in use, if there was one.";
    IdentityProviderDown: Warning, Node, Other, None, 1,
        "An identity provider gives no keys or tokens.",
        "Keys and unexpired tokens stay in use, and nodes that log in by OAuth lose each other when theirs expire. Check the provider, and its URL, trust store and client secret.";
    SecretNotApplied: Warning, Node, Other, None, 30,
        "A changed secret is not in effect.",
        "`klamm doctor` names them, and says what to do.";
    TransactionStuck: Warning, Node, Other, Seconds(60), 0,
        "A transaction is open for {} beyond transaction.max.timeout.ms.",
        "`klamm transaction list` names it, and `klamm transaction abort` ends it.";
    ConsumersBehind: Warning, Cluster, Other, Seconds(5 * 60), 2,
        "A group with members is over {} behind.",
        "`klamm group lag GROUP` shows the cause in each partition, and what to do.";
    ConsumersStopped: Info, Cluster, Other, Seconds(5 * 60), 15,
        "A group without members is over {} behind.",
        "Start its consumers. If the group is not needed, delete it with `klamm group delete GROUP`.";
    JobsExpired: Warning, Cluster, Other, None, 0,
        "Jobs were deleted before a share group finished them.",
        "Check which jobs did not run. Raise the topic's retention, or add members. If the group no longer reads the topic, delete its offsets.";
    DeadLettersLost: Warning, Cluster, Other, None, 0,
        "A share group could not write dead letters.",
        "The log has the reason. The dead letter topic has to exist, with errors.deadletterqueue.group.enable=true.";
    JobsDueAfterRetention: Warning, Cluster, Other, None, 0,
        "Jobs are due after the retention of their topic.",
        "Raise the topic's retention.ms above the longest delay, or the jobs are deleted before they run.";
    JobTimesInvalid: Warning, Cluster, Other, None, 0,
        "Jobs have an ambiguous or invalid time.",
        "Such a job runs late, or is held. The log of the partition's leader names header and offset. Write times like 2030-01-01T09:00:00+01:00.";
    QueueAtLimit: Warning, Cluster, Other, None, 2,
        "A limit keeps a share group from later jobs.",
        "klamm group queue shows the partitions. With the limit locks, look for slow members. Otherwise spread the jobs over more partitions and brokers.";
    QueueUnknown: Warning, Cluster, Other, None, 0,
        "The queue of a share group is unknown.",
        "klamm group queue names a partition that is missing. Its leader is down or overloaded.";
    RecordsMissed: Warning, Cluster, Other, None, 0,
        "A connector, a mirror or a group has lost records in the last day.",
        "Lengthen the topic's retention, or let its reader catch up sooner.";
    RecordsSkipped: Warning, Cluster, Other, None, 0,
        "A connector has skipped records in the last day, as its settings allow.",
        "The connector's settings tolerate that. errors.log.enable=true logs each error, and a sink's errors.deadletterqueue.topic.name keeps the records.";
    ConnectorFailed: Critical, Cluster, Other, None, 1,
        "A connector or one of its tasks has failed.",
        "Its status in the console or in Connect's REST interface has the reason. Remove the cause, then restart it.";
    ConnectorIncomplete: Warning, Cluster, Other, None, 0,
        "The copy of a connector may differ from its source.",
        "Its status in the console or in Connect's REST interface names the tables and the remedy.";
    ConnectorBlocksUpdates: Critical, Cluster, Other, None, 0,
        "PostgreSQL rejects the updates of a table because of a connector's publication.",
        "The application cannot update or delete the table's rows until you do that. See docs/use/connect-postgres.md#the-publication.";
    QueryFailed: Critical, Node, Other, None, 2,
        "A query has failed.",
        "The log has the reason. Remove the cause; if the query does not go on by itself, PAUSE and RESUME it.";
    QueryStalled: Warning, Node, Other, None, 0,
        "A query has waited for an input for over a minute.",
        "Resume or repair the query that writes that topic, or give its partitions a leader. See docs/use/sql.md#event-time.";
    QueryDropsRows: Warning, Cluster, Other, None, 0,
        "A query drops rows.",
        "EXPLAIN with the query's id shows a sample for each reason. See docs/use/sql.md#rows-that-are-missing.";
    TableFailing: Critical, Cluster, Other, None, 5,
        "An Iceberg table is not written.",
        "Remove the cause before retention deletes the records. The table goes on by itself.";
    TableInconsistent: Critical, Cluster, Other, None, 0,
        "An Iceberg table differs from its source.",
        "klamm table list has the reason and the remedy. The table goes on, but its older rows stay wrong.";
    TableRejects: Warning, Cluster, Other, None, 0,
        "An Iceberg table has rejected records in the last day.",
        "Remove the cause. Then produce those records again, or raise klamm.table.version to write the table again.";
    TableDiverged: Warning, Cluster, Other, None, 0,
        "An Iceberg table lacks deleted records, or has some that its topic has lost.",
        "Lengthen the topic's retention. To write the table again from what the topic has, raise klamm.table.version.";
    StateTopicAtRisk: Warning, Cluster, Other, None, 5,
        "A topic of the registry, Connect or SQL may lose its state.",
        "For a mirror, change the settings at its source. Otherwise save the connectors, delete the topic, and create them again.";
    MirrorBehind: Critical, Cluster, Other, Seconds(5 * 60), 1,
        "Mirrors are not copied, or are over {} behind.",
        "`klamm standby` lists the problems of a link, and `klamm mirror` prints its own.";
    StandbyCutOld: Critical, Cluster, Other, Seconds(60), 1,
        "The standby has no complete cut from the last {}.",
        "A new standby has to copy all records first. Otherwise `klamm standby` says what is wrong.";
    StandbyTopicsIncomplete: Critical, Cluster, Other, None, 1,
        "The standby lacks topics that it copies again.",
        "`klamm standby sync` waits for the copy. `klamm lost` reads the records that the topics had before.";
    FailoverUnannounced: Warning, Cluster, Other, None, 1,
        "The old primary does not know of the failover.",
        "Keep clients away from it until this cluster reaches it. If it is gone for good, run `klamm standby remove`.";
    PrimaryUnconfirmed: Critical, Node, Other, None, 1,
        "The primary is not confirmed in that role, so its standby may have taken over.",
        "After a failover, this cluster becomes the standby once the other one reaches it. If there was no failover, run `klamm config set --all-brokers klamm.standby.confirmed=true`.";
    NamesHidden: Warning, Node, Other, None, 1,
        "The caller has no right to names, so problems of groups, connectors and queries are not reported.",
        "Log in as one of klamm.metrics.users, or as a user who may describe the cluster.";
}
