//! Runs the rounds of a [`CopyPlanner`]: each fetches once from every broker of the other cluster. Audits run beside them.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::{Duration, Instant};

use klamm_client::admin::TimeSpec;
use klamm_client::consumer::ConsumedRecord;
use klamm_client::{Admin, Cluster};
use klamm_mirror_decisions::{AuditAccess, AuditedKeys, AuditedLog, CopyPlanner, LinkError, PartitionAudit};
use klamm_protocol::ids::TopicPartition;
use klamm_support::clock::unix_ms;
use klamm_support::sync::lock;
use serde_json::json;
use tokio::task::JoinSet;

use super::BACKOFF;
use super::bounds::MirrorBounds;
use super::connections::{Connections, RoundAccess};
use super::output::{inform, warn};
use super::progress::SharedAccount;
use super::reader::{offsets, read_to_end};
use super::state::{MirrorState, StateChange, complete_key};
use super::topics::Mirrors;

/// A problem that ends sooner is not printed.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The most audits at a time, and the pause of a round that only waits for them.
const AUDITS_MAX: usize = 2;
const AUDIT_PAUSE: Duration = Duration::from_millis(20);

/// An audit, and how its mirror differs.
type AuditResult = (PartitionAudit, Result<Option<String>, LinkError>);

/// The connections and tasks that copy all partitions.
pub struct CopyLoop {
    /// Decides what each round copies.
    pub planner: CopyPlanner,
    /// The connections to the brokers that are copied from.
    pub source: Connections,
    /// The start and the retention that the user has chosen.
    pub bounds: Arc<MirrorBounds>,
    destination: Connections,
    account: SharedAccount,
    started: Instant,
    audits: JoinSet<AuditResult>,
    /// Whether the message that the mirrors have caught up was printed.
    has_caught_up: bool,
}

impl CopyLoop {
    /// A loop that has no partition yet. It counts its records in `account`.
    pub fn new(source: Cluster, destination: Cluster, account: SharedAccount) -> CopyLoop {
        CopyLoop {
            planner: CopyPlanner::default(),
            source: Connections::new(source),
            bounds: Arc::default(),
            destination: Connections::new(destination),
            account,
            started: Instant::now(),
            audits: JoinSet::new(),
            has_caught_up: false,
        }
    }

    fn elapsed_ms(&self) -> u64 {
        whole_ms(self.started.elapsed())
    }

    /// The errors of partitions that have made no progress for some time.
    pub fn lasting_errors(&self) -> impl Iterator<Item = String> {
        self.errors_older_than(TIMEOUT)
    }

    /// The topics of those partitions.
    pub(crate) fn failing_topics(&self) -> BTreeSet<String> {
        self.planner
            .topics_stalled_before(self.elapsed_ms().saturating_sub(whole_ms(TIMEOUT)))
    }

    /// The errors that have lasted for at least this long.
    pub fn errors_older_than(&self, age: Duration) -> impl Iterator<Item = String> {
        self.planner
            .errors_before(self.elapsed_ms().saturating_sub(whole_ms(age)))
    }

    /// For the state: when each compacted partition was last complete.
    pub fn completeness(&self) -> Vec<StateChange> {
        let change = |(id, times)| (complete_key(id), Some(json!(times)));
        self.planner.complete_times().into_iter().map(change).collect()
    }

    /// Copies once from every broker of the other cluster.
    pub async fn copy(&mut self, mirrors: &Mirrors, state: &MirrorState) {
        let stopped = self.planner.stopped_count();
        self.finish_audits();
        let metadata = self.source.cluster.metadata();
        let stored_times = |id| state.get(&complete_key(id)).unwrap_or_default();
        let planned =
            self.planner
                .plan_rounds(mirrors, &metadata, stored_times, unix_ms(), self.elapsed_ms());
        self.begin_audits();
        if planned.is_empty() {
            let pause = if self.audits.is_empty() {
                BACKOFF
            } else {
                AUDIT_PAUSE
            };
            tokio::time::sleep(pause).await;
        }
        let mut rounds = JoinSet::new();
        for (leader, mut round) in planned {
            let (source, destination) = (self.source.clone(), self.destination.clone());
            let bounds = Arc::clone(&self.bounds);
            for ((name, _), copy) in &mut round.copies {
                if bounds.own_retention.contains(name) {
                    copy.kept_from = 0;
                }
            }
            rounds.spawn(async move {
                match RoundAccess::connect(&source, leader, destination, bounds).await {
                    Ok(access) => round.run(&access).await,
                    Err(error) => round.stall_all(&error.to_string()),
                }
                round
            });
        }
        for round in rounds.join_all().await {
            round.skipped.iter().for_each(|line| warn(line));
            round.add_to(&mut lock(&self.account), unix_ms());
            self.planner.finish_round(round, self.elapsed_ms());
        }
        if self.planner.stopped_count() > stopped {
            state.write(self.completeness()).await;
        }
        if !self.has_caught_up && self.planner.have_caught_up(mirrors) {
            self.has_caught_up = true;
            inform("the mirrors have caught up");
        }
        self.find_leaders().await;
    }

    fn begin_audits(&mut self) {
        while self.audits.len() < AUDITS_MAX
            && let Some(audit) = self.planner.next_audit()
        {
            let clusters = AuditedClusters {
                source: self.source.cluster.sibling(),
                destination: self.destination.cluster.sibling(),
            };
            let seed = RandomState::new().hash_one(());
            self.audits.spawn(async move {
                let result = audit.find_difference(&clusters, seed).await;
                (audit, result)
            });
        }
    }

    fn finish_audits(&mut self) {
        while let Some(joined) = self.audits.try_join_next() {
            let (audit, result) =
                joined.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
            self.planner.finish_audit(audit, result, self.elapsed_ms());
        }
    }

    async fn find_leaders(&self) {
        let topics = self.planner.stalled_topics();
        if !topics.is_empty() {
            // If a cluster does not respond, the next round reports it.
            let _ = self.source.cluster.refresh(Some(&topics), false).await;
            let _ = self.destination.cluster.refresh(Some(&topics), false).await;
        }
    }
}

fn whole_ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The connections of one audit.
struct AuditedClusters {
    source: Cluster,
    destination: Cluster,
}

impl AuditedClusters {
    fn cluster_of(&self, log: AuditedLog) -> &Cluster {
        if log == AuditedLog::Source {
            &self.source
        } else {
            &self.destination
        }
    }
}

impl AuditAccess for AuditedClusters {
    async fn read_committed(
        &self,
        log: AuditedLog,
        key: &TopicPartition,
        keys: &mut AuditedKeys,
    ) -> Result<i64, LinkError> {
        let take = |record: &ConsumedRecord| keys.add_record(record);
        Ok(read_to_end(self.cluster_of(log), key, 0, take).await?)
    }

    async fn log_start(&self, log: AuditedLog, key: &TopicPartition) -> Result<i64, LinkError> {
        let admin = Admin::new(self.cluster_of(log).clone());
        let found = offsets(&admin, std::slice::from_ref(key), TimeSpec::Earliest).await?;
        Ok(found.get(key).copied().unwrap_or(0))
    }

    async fn source_end(&self, key: &TopicPartition) -> Result<Option<i64>, LinkError> {
        let admin = Admin::new(self.source.clone());
        let found = offsets(&admin, std::slice::from_ref(key), TimeSpec::Latest).await?;
        Ok(found.get(key).copied())
    }
}
