//! [`LinkJournal`]: the state of a link, in a topic of its cluster. The last record has all of it.
//!
//! The topic is a mirror, so a record is appended only at the offset that its writer expects. Of two brokers that both take
//! themselves for the one with the link, or of a link and a command, only one can therefore make the next decision.

use klamm_protocol::messages::create_topics::{CreatableTopic, CreatableTopicConfig, CreateTopicsRequest};
use klamm_protocol::record::{BatchBuilder, Compression, INFLATE_LIMIT_BYTES};
use klamm_protocol::{ErrorCode, Str};

use crate::access::{ClusterAccess, LATEST, LinkError, append_at_end, check, fetch, list_offsets, retrying};
use crate::progress::DRILL_PHASE;
use crate::state::{DrillStage, LinkPhase, LinkState};

/// The topic. No mirror copies a topic that begins with two underscores.
pub const JOURNAL_TOPIC: Str = Str::from_static("__klamm_standby");

/// The key of each record, which names the format of its value.
const FORMAT: &[u8] = b"link-1";
/// The key during a drill. A reader that knows no drills refuses it, and does not take the test records for the primary's.
const DRILL_FORMAT: &[u8] = b"link-2";

/// How often a command tries to write between the records of a link.
const REQUEST_TRIES: usize = 20;

/// The largest state, in bytes of JSON: about a million offsets.
const STATE_BYTES_MAX: usize = 32 << 20;

/// Old records are deleted in runs of this many.
const KEPT_RECORDS: i64 = 64;

const SETTINGS: [(&str, &str); 6] = [
    ("klamm.mirror.source", "journal"),
    ("cleanup.policy", "delete"),
    ("retention.bytes", "-1"),
    ("retention.ms", "-1"),
    ("segment.bytes", "67108864"),
    // Replicas compact up to a cut once it is written here.
    ("flush.messages", "1"),
];

/// The state of a link, as it was last read or written.
#[derive(Clone, Debug, Default)]
pub struct LinkJournal {
    /// The offset of the next record.
    pub end: i64,
    /// The state.
    pub state: LinkState,
}

impl LinkJournal {
    /// The offset of the next record; 0 if there is no topic.
    ///
    /// # Errors
    /// If the cluster does not respond.
    pub async fn current_end(cluster: &impl ClusterAccess) -> Result<i64, LinkError> {
        state_topic_end(cluster, &JOURNAL_TOPIC).await
    }

    /// Whether a drill was requested, and has not ended.
    pub fn has_drill(&self) -> bool {
        self.state.notes.drill.is_some()
    }

    /// Whether test clients can work.
    pub fn is_drill_open(&self) -> bool {
        matches!(self.state.notes.drill, Some(DrillStage::Open(_)))
    }

    /// What the link does, for people and programs.
    pub fn phase_name(&self) -> &'static str {
        match self.has_drill() && self.state.phase.copies() {
            true => DRILL_PHASE,
            false => self.state.phase.name(),
        }
    }

    /// The number of failovers and switches so far.
    pub fn failover_count(&self) -> u64 {
        self.state
            .generation
            .saturating_sub(self.state.notes.drill_generations)
    }

    /// Reads the last record; `None` if there is none.
    ///
    /// # Errors
    /// If the cluster does not respond, or a later release has written the record.
    pub async fn read(cluster: &impl ClusterAccess) -> Result<Option<LinkJournal>, LinkError> {
        let end = LinkJournal::current_end(cluster).await?;
        if end == 0 {
            return Ok(None);
        }
        let metadata = cluster.metadata(Some(&[JOURNAL_TOPIC])).await?;
        let fetched = fetch(cluster, &metadata, vec![((JOURNAL_TOPIC, 0), end - 1)]).await?;
        let batch = fetched.first().and_then(|(_, batches)| batches.first());
        let batch = batch.ok_or(LinkError::Superseded)?;
        let record = (batch.records(INFLATE_LIMIT_BYTES).ok()).and_then(|mut records| records.next()?.ok());
        let record = record.filter(|record| matches!(record.key.as_deref(), Some(FORMAT | DRILL_FORMAT)));
        let state = record.and_then(|record| serde_json::from_slice(&record.value?).ok());
        let unknown = || {
            LinkError::Failed(format!(
                "the last record of {JOURNAL_TOPIC} has an unknown format"
            ))
        };
        Ok(Some(LinkJournal {
            end,
            state: state.ok_or_else(unknown)?,
        }))
    }

    /// Notes the excluded topics, before a command changes the link's definition.
    ///
    /// # Errors
    /// If they change while the link does not follow. An old primary would set aside all records of a topic that is no longer excluded.
    pub async fn note_excluded(standby: &impl ClusterAccess, topics: &[String]) -> Result<(), LinkError> {
        let noted = LinkJournal::request_change(standby, |state| {
            let follows = state.phase == LinkPhase::Following && state.notes.drill.is_none();
            if !follows && state.notes.excluded_topics != topics {
                return Err(LinkError::Failed(
                    "the excluded topics can be changed only in a standby that follows".to_owned(),
                ));
            }
            state.notes.excluded_topics = topics.to_vec();
            Ok(())
        });
        noted.await.map(drop)
    }

    /// Makes the change of a command, between the records of the link. Returns the journal after it.
    pub(crate) async fn request_change(
        standby: &impl ClusterAccess,
        change: impl Fn(&mut LinkState) -> Result<(), LinkError>,
    ) -> Result<LinkJournal, LinkError> {
        let attempt = async || {
            let journal = LinkJournal::read(standby).await?;
            let mut journal =
                journal.ok_or_else(|| LinkError::Failed("this cluster is no standby".to_owned()))?;
            let mut state = journal.state.clone();
            change(&mut state)?;
            if state != journal.state {
                journal.write(standby, state).await?;
            }
            Ok(journal)
        };
        for _ in 0..REQUEST_TRIES {
            match attempt().await {
                Err(LinkError::Superseded) => standby.pause(standby.random() % 100).await,
                result => return result,
            }
        }
        Err(LinkError::Superseded)
    }

    /// Creates the topic if it is missing, and writes a state at the offset `end`.
    ///
    /// # Errors
    /// As for [`LinkJournal::write`].
    pub async fn begin(
        cluster: &impl ClusterAccess,
        end: i64,
        state: LinkState,
    ) -> Result<LinkJournal, LinkError> {
        create_state_topic(cluster, &JOURNAL_TOPIC).await?;
        let mut journal = LinkJournal {
            end,
            state: LinkState::default(),
        };
        journal.write(cluster, state).await?;
        Ok(journal)
    }

    /// Replaces the state. After any error it may be either one, so read the journal again.
    ///
    /// # Errors
    /// [`LinkError::Superseded`] if the journal has changed since it was read.
    pub async fn write(
        &mut self,
        cluster: &impl ClusterAccess,
        mut state: LinkState,
    ) -> Result<(), LinkError> {
        debug_assert!(
            state.generation >= self.state.generation,
            "a journal never forgets a failover"
        );
        if state.phase != self.state.phase {
            // A switch sends this time as its step, which has to be above every mark.
            let last_step = self.state.phase_ms.max(state.notes.reserved_mark);
            state.phase_ms = cluster.now_ms().max(last_step.saturating_add(1));
        }
        let value = serde_json::to_vec(&state).map_err(|error| LinkError::Failed(error.to_string()))?;
        if value.len() > STATE_BYTES_MAX {
            let mib = STATE_BYTES_MAX >> 20;
            return Err(LinkError::Failed(format!(
                "the offsets of a cut take more than {mib} MiB"
            )));
        }
        let mut batch = BatchBuilder::new(Compression::Lz4);
        batch.at(self.end, 0);
        let format = if state.notes.drill.is_some() {
            DRILL_FORMAT
        } else {
            FORMAT
        };
        batch.append(cluster.now_ms(), Some(format), Some(&value));
        let (batch, start) = (batch.finish(), self.end / KEPT_RECORDS * KEPT_RECORDS - 1);
        retrying(cluster, async || {
            append_at_end(cluster, &JOURNAL_TOPIC, &batch, start).await
        })
        .await?;
        self.end += 1;
        self.state = state;
        Ok(())
    }

    /// Writes the state again. That proves that no other process has written since this one has read the journal.
    pub(crate) async fn rewrite(&mut self, cluster: &impl ClusterAccess) -> Result<(), LinkError> {
        self.write(cluster, self.state.clone()).await
    }
}

/// The offset of the next record of a topic like the journal's; 0 if there is no such topic.
pub(crate) async fn state_topic_end(cluster: &impl ClusterAccess, name: &Str) -> Result<i64, LinkError> {
    retrying(cluster, async || {
        let metadata = cluster.metadata(Some(std::slice::from_ref(name))).await?;
        match metadata.topics.get(name).map(|topic| topic.error) {
            None | Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => return Ok(0),
            Some(code) => check(|| format!("topic {name}"), code, None)?,
        }
        let key = (name.clone(), 0);
        Ok(list_offsets(cluster, &metadata, vec![key.clone()], LATEST).await?[&key])
    })
    .await
}

/// Creates a topic like the journal's, unless it exists.
pub(crate) async fn create_state_topic(cluster: &impl ClusterAccess, name: &Str) -> Result<(), LinkError> {
    // While a cluster starts, its topics show more brokers than it lists.
    let metadata = cluster.metadata(None).await?;
    let partitions = metadata
        .topics
        .values()
        .flat_map(|topic| topic.partitions.values());
    let brokers = partitions.fold(metadata.brokers.len(), |most, one| most.max(one.replicas.len()));
    let configs = SETTINGS.map(|(name, value)| CreatableTopicConfig {
        name: name.into(),
        value: Some(value.into()),
    });
    let topic = CreatableTopic {
        name: name.clone(),
        num_partitions: 1,
        replication_factor: i16::try_from(brokers).unwrap_or(i16::MAX).min(3),
        assignments: Vec::new(),
        configs: configs.into(),
    };
    let request = CreateTopicsRequest {
        topics: vec![topic],
        timeout_ms: 5_000,
        validate_only: false,
    };
    let results = cluster.call(None, &request).await?.topics.into_iter();
    for result in results.filter(|result| result.error_code != ErrorCode::TOPIC_ALREADY_EXISTS) {
        let what = || format!("creating topic {name}");
        check(what, result.error_code, result.error_message.as_ref())?;
    }
    Ok(())
}
