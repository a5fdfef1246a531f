//! The functions of 0.3.0 that take or return a [`Journal`], which has no room for [`LinkNotes`](crate::LinkNotes).

use crate::access::{ClusterAccess, LinkError};
use crate::follower::CutFollower;
use crate::journal::{Journal, LinkJournal};
use crate::phases::{advance_phase, request_takeover};
use crate::state::{Cut, LinkContext, LinkNotes, LinkPhase, LinkState};

impl Journal {
    /// Reads the last record; `None` if there is none.
    ///
    /// # Errors
    /// As for [`LinkJournal::read`].
    pub async fn read(cluster: &impl ClusterAccess) -> Result<Option<Journal>, LinkError> {
        Ok(LinkJournal::read(cluster).await?.map(Journal::from))
    }

    /// Creates the topic if it is missing, and writes a state at the offset `end`.
    ///
    /// # Errors
    /// As for [`LinkJournal::write`].
    pub async fn begin(
        cluster: &impl ClusterAccess,
        end: i64,
        state: LinkState,
    ) -> Result<Journal, LinkError> {
        LinkJournal::begin(cluster, end, state, LinkNotes::default())
            .await
            .map(Journal::from)
    }

    /// Replaces the state. After any error it may be either one, so read the journal again.
    ///
    /// # Errors
    /// As for [`LinkJournal::write`].
    pub async fn write(&mut self, cluster: &impl ClusterAccess, state: LinkState) -> Result<(), LinkError> {
        let mut whole = self.with_stored_notes(cluster).await?;
        whole.write(cluster, state).await?;
        *self = whole.into();
        Ok(())
    }

    /// Adds the notes of the last record, so that a write keeps them.
    async fn with_stored_notes(&self, cluster: &impl ClusterAccess) -> Result<LinkJournal, LinkError> {
        let mut whole = LinkJournal::from(self.clone());
        whole.notes = LinkJournal::read(cluster)
            .await?
            .map(|stored| stored.notes)
            .unwrap_or_default();
        match whole.notes.drill {
            Some(_) => Err(LinkError::Failed("a drill runs in this cluster".to_owned())),
            None => Ok(whole),
        }
    }
}

impl CutFollower {
    /// Writes a complete cut to the journal. After the last one of a switch, that begins the failover.
    ///
    /// # Errors
    /// As for [`Journal::write`].
    pub async fn store(
        &self,
        standby: &impl ClusterAccess,
        journal: &mut Journal,
        cut: Cut,
    ) -> Result<(), LinkError> {
        let mut whole = journal.with_stored_notes(standby).await?;
        self.store_cut(standby, &mut whole, cut).await?;
        *journal = whole.into();
        Ok(())
    }
}

/// Does the work of the journal's phase, and writes the next one.
///
/// # Errors
/// If a cluster does not respond. The journal has to be read again then.
pub async fn advance(
    own: &impl ClusterAccess,
    peer: &impl ClusterAccess,
    journal: &mut Journal,
    cx: &LinkContext,
) -> Result<(), LinkError> {
    let mut whole = journal.with_stored_notes(own).await?;
    advance_phase(own, peer, &mut whole, cx).await?;
    *journal = whole.into();
    Ok(())
}

/// Begins a switch or a failover.
///
/// # Errors
/// As for [`request_takeover`].
pub async fn request_phase(standby: &impl ClusterAccess, phase: LinkPhase) -> Result<Journal, LinkError> {
    request_takeover(standby, phase).await.map(Journal::from)
}
