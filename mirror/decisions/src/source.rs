//! Verifies that a broker has the history which the link has followed.
//!
//! A cluster id does not prove that: a container keeps its id over a lost volume. Nor does the metadata's offset, which a
//! restored cluster soon reaches again. So the link raises a *mark* in the primary's metadata whenever it copies a change of
//! users or topics. A broker without the last mark is emptied, restored, or cut off, and the link takes nothing from it.
//!
//! The mark is a step of the link, in the setting that also orders the steps of a switch. The controller refuses to lower it.

use klamm_protocol::messages::describe_configs::{DescribeConfigsRequest, DescribeConfigsResponse};

use crate::access::{ClusterAccess, LinkError, is_disk_full};
use crate::journal::{JOURNAL_TOPIC, LinkJournal};
use crate::settings::{ClusterRole, MarkedRole, set_mark};
use crate::state::LinkPhase;
use crate::tasks::TaskMutex;

const ADVICE: &str = "The link takes nothing from it, and keeps its last cut. `klamm standby failover` makes this cluster the \
                      primary. To follow that cluster as it is instead, run `klamm standby remove` here, and create a new link. \
                      That gives up the cut with its offsets, and sets aside the records of topics that were created again";

/// What each broker of the primary has to show on a new connection, before the link uses that.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpectedSource {
    cluster_id: String,
    standby_id: String,
    is_klamm: bool,
    generation: u64,
    mark: Option<i64>,
}

/// Why a broker is not verified.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SourceError {
    /// It has not responded.
    #[error(transparent)]
    Unavailable(#[from] LinkError),
    /// It belongs to the cluster with this id.
    #[error("cluster {0} responds at the primary's address. {ADVICE}")]
    OtherCluster(String),
    /// Its cluster has the standby with this id.
    #[error(
        "the primary has a link to cluster {0} in place of this one: `klamm standby remove` removes it here"
    )]
    OtherStandby(String),
    /// It has the history, but an operator has given this standby up.
    #[error(
        "the link was removed from the primary: `klamm standby create` renews it, and `klamm standby remove` removes it here"
    )]
    LinkRemoved,
    /// It has neither the standby's id nor the mark.
    #[error(
        "the primary does not know this standby: it has lost its data, or the link was removed there. {ADVICE}"
    )]
    UnknownStandby,
    /// It lacks the last mark, or the last failover.
    #[error(
        "the primary has gone back: it runs on an older copy of its disks, or the brokers that respond are cut off from the \
         others. {ADVICE}"
    )]
    OlderHistory,
}

impl From<SourceError> for LinkError {
    fn from(error: SourceError) -> LinkError {
        match error {
            SourceError::Unavailable(error) => error,
            rejection => LinkError::Failed(rejection.to_string()),
        }
    }
}

impl ExpectedSource {
    /// The primary that this journal has followed.
    pub fn of(journal: &LinkJournal) -> ExpectedSource {
        ExpectedSource {
            cluster_id: journal.state.peer_id.clone(),
            standby_id: journal.state.cluster_id.clone(),
            is_klamm: journal.state.is_peer_klamm,
            generation: journal.state.peer_generation,
            mark: journal.state.notes.mark,
        }
    }

    /// Checks the cluster id in a broker's Metadata response.
    ///
    /// # Errors
    /// [`SourceError::OtherCluster`].
    pub fn check_cluster(&self, cluster_id: Option<&str>) -> Result<(), SourceError> {
        match cluster_id.unwrap_or_default() {
            found if found == self.cluster_id => Ok(()),
            found => Err(SourceError::OtherCluster(found.to_owned())),
        }
    }

    /// The request for [`ExpectedSource::check_history`]; `None` for Kafka, which keeps no mark.
    pub fn history_request(&self) -> Option<DescribeConfigsRequest> {
        self.is_klamm.then(ClusterRole::request)
    }

    /// Checks a broker's response to that request.
    ///
    /// # Errors
    /// Why the link must not use the broker.
    pub fn check_history(&self, response: DescribeConfigsResponse) -> Result<(), SourceError> {
        self.check_role(&MarkedRole::of(response)?)
    }

    fn check_role(&self, MarkedRole { role, step }: &MarkedRole) -> Result<(), SourceError> {
        let is_current = *step >= self.mark && role.generation >= self.generation;
        match &role.peer_id {
            Some(other) if *other != self.standby_id => Err(SourceError::OtherStandby(other.clone())),
            Some(_) if is_current => Ok(()),
            Some(_) => Err(SourceError::OlderHistory),
            None if is_current && self.mark.is_some() => Err(SourceError::LinkRemoved),
            None => Err(SourceError::UnknownStandby),
        }
    }

    /// Succeeds if any broker of the primary is verified.
    ///
    /// # Errors
    /// The rejection of a broker; [`SourceError::Unavailable`] only if none has responded.
    pub async fn check_any_broker(&self, primary: &impl ClusterAccess) -> Result<(), SourceError> {
        let metadata = primary.metadata(Some(&[])).await?;
        self.check_cluster(metadata.cluster_id.as_deref())?;
        let Some(request) = self.history_request() else {
            return Ok(());
        };
        let mut failure = SourceError::from(LinkError::Failed("the primary lists no broker".to_owned()));
        for &broker in metadata.brokers.keys() {
            let response = primary.call(Some(broker), &request).await;
            match response
                .map_err(SourceError::from)
                .and_then(|response| self.check_history(response))
            {
                Ok(()) => return Ok(()),
                Err(error) if matches!(failure, SourceError::Unavailable(_)) => failure = error,
                Err(_) => {}
            }
        }
        Err(failure)
    }
}

/// Raises the mark through a broker of the verified `source`, or through any. Returns what brokers have to show from now on;
/// `None` during a switch, which has steps of its own, and while the journal's disk is full, whose reserve is for a failover.
pub(crate) async fn raise_mark(
    own: &impl ClusterAccess,
    source: &impl ClusterAccess,
    broker: Option<i32>,
    shared: &TaskMutex<LinkJournal>,
) -> Result<Option<ExpectedSource>, LinkError> {
    let found = MarkedRole::of(source.call(broker, &ClusterRole::request()).await?)?;
    let mut journal = shared.lock(own).await;
    if journal.state.phase != LinkPhase::Following || is_disk_full(own, &JOURNAL_TOPIC).await {
        return Ok(None);
    }
    ExpectedSource::of(&journal).check_role(&found)?;
    // No two processes get the same number. Otherwise one that was paused could give a restored primary the missing mark.
    let mut state = journal.state.clone();
    let mark = state
        .notes
        .reserved_mark
        .max(found.step.unwrap_or(0))
        .max(journal.state.phase_ms)
        .saturating_add(1);
    state.notes.reserved_mark = mark;
    journal.write(own, state).await?;
    let generation = found.role.generation.min(journal.state.generation);
    // A failover must not wait for the primary.
    drop(journal);
    set_mark(source, broker, generation, mark).await?;
    let mut journal = shared.lock(own).await;
    let mut state = journal.state.clone();
    state.notes.mark = state.notes.mark.max(Some(mark));
    journal.write(own, state).await?;
    Ok(Some(ExpectedSource::of(&journal)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expecting(mark: Option<i64>) -> ExpectedSource {
        ExpectedSource {
            cluster_id: "primary".to_owned(),
            standby_id: "standby".to_owned(),
            is_klamm: true,
            generation: 1,
            mark,
        }
    }

    fn broker_with(peer_id: Option<&str>, generation: u64, step: Option<i64>) -> MarkedRole {
        let role = ClusterRole {
            generation,
            peer_id: peer_id.map(str::to_owned),
            ..ClusterRole::default()
        };
        MarkedRole { role, step }
    }

    #[test]
    fn only_a_broker_with_the_last_mark_is_a_source() {
        let check = |peer_id, generation, step| {
            expecting(Some(7)).check_role(&broker_with(peer_id, generation, step))
        };
        assert_eq!(check(Some("standby"), 1, Some(7)), Ok(()));
        assert_eq!(check(Some("standby"), 1, Some(8)), Ok(()));
        assert_eq!(check(Some("standby"), 1, Some(6)), Err(SourceError::OlderHistory));
        assert_eq!(check(Some("standby"), 1, None), Err(SourceError::OlderHistory));
        assert_eq!(check(Some("standby"), 0, Some(7)), Err(SourceError::OlderHistory));
        assert_eq!(check(None, 0, None), Err(SourceError::UnknownStandby));
        assert_eq!(check(None, 1, Some(7)), Err(SourceError::LinkRemoved));
        assert_eq!(
            check(Some("third"), 1, Some(7)),
            Err(SourceError::OtherStandby("third".to_owned()))
        );
    }

    #[test]
    fn a_link_without_a_mark_needs_its_id_in_the_source() {
        let check = |peer_id| expecting(None).check_role(&broker_with(peer_id, 1, None));
        assert_eq!(check(Some("standby")), Ok(()));
        assert_eq!(check(None), Err(SourceError::UnknownStandby));
    }
}
