//! The requests by which a primary learns that its standby has not taken over. `role_check` says why it has to.

use std::future::pending;

use crate::access::{ClusterAccess, LATEST, LinkError, is_disk_full};
use crate::journal::{JOURNAL_TOPIC, LinkJournal};
use crate::receipts::receipt_offset;
use crate::role_check::{CONFIRMED, StoredRole};
use crate::settings::{alter_cluster, cluster_settings};
use crate::source::ExpectedSource;
use crate::state::LinkPhase;
use crate::tasks::TaskMutex;

const POLL_MS: u64 = 1_000;

/// The first new receipt may have been written before the outage, and the second may be for a cut from before it.
const RECEIPTS_NEEDED: i64 = 3;

/// Asks any broker what its cluster's settings say about the role.
///
/// # Errors
/// If the cluster refuses the request.
pub async fn stored_role(cluster: &impl ClusterAccess) -> Result<StoredRole, LinkError> {
    let values = cluster_settings(cluster, &StoredRole::SETTINGS).await?;
    Ok(StoredRole::from_settings(|name| {
        values.get(name).map(String::as_str)
    }))
}

/// For a standby: confirms the primary whenever that asks for it. Returns once another process has written to the journal.
pub(crate) async fn keep_confirming(
    own: &impl ClusterAccess,
    primary: &impl ClusterAccess,
    shared: &TaskMutex<LinkJournal>,
) -> Result<(), LinkError> {
    if !shared.lock(own).await.state.is_peer_klamm {
        return pending().await;
    }
    loop {
        own.pause(POLL_MS).await;
        if !stored_role(primary)
            .await
            .is_ok_and(StoredRole::lacks_confirmation)
        {
            continue;
        }
        let expected = ExpectedSource::of(&*shared.lock(own).await);
        // The reserve of a full disk is for the phases of a failover.
        if expected.check_any_broker(primary).await.is_err() || is_disk_full(own, &JOURNAL_TOPIC).await {
            continue;
        }
        let mut journal = shared.lock(own).await;
        if !journal.state.phase.copies() {
            continue;
        }
        // Only a write proves that no failover has begun while this process was paused or cut off.
        journal.rewrite(own).await?;
        drop(journal);
        // After a failure, the primary is still unconfirmed at the next poll.
        let _ = alter_cluster(primary, &vec![(CONFIRMED, Some("true".to_owned()))]).await;
    }
}

/// For a broker of a primary that has just returned: waits until its own cluster shows that no failover has replaced it.
pub async fn await_proof_of_role(own: &impl ClusterAccess) {
    let mut is_journal_read = false;
    let mut first_end = None;
    loop {
        if !is_journal_read && let Ok(journal) = LinkJournal::read(own).await {
            is_journal_read = true;
            // Neither Kafka can take over, nor an old primary that has not been made a standby.
            let has_no_standby = |journal: LinkJournal| {
                !journal.state.is_peer_klamm || matches!(journal.state.phase, LinkPhase::Announcing(_))
            };
            if journal.is_some_and(has_no_standby) {
                return;
            }
        }
        // A link of 0.4.0 confirms nothing. But it writes receipts only while it follows.
        if let Ok(Some(end)) = receipt_offset(own, LATEST).await
            && end - *first_end.get_or_insert(end) >= RECEIPTS_NEEDED
        {
            return;
        }
        own.pause(POLL_MS).await;
    }
}
