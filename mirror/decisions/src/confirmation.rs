//! The requests by which a primary learns that its standby has not taken over. `role_check` says why it has to.

use std::future::pending;

use crate::access::{ClusterAccess, LinkError, is_disk_full};
use crate::journal::{JOURNAL_TOPIC, LinkJournal};
use crate::role_check::{CONFIRMED, StoredRole};
use crate::settings::{alter_cluster, cluster_settings};
use crate::source::ExpectedSource;
use crate::state::LinkPhase;
use crate::tasks::TaskMutex;

const POLL_MS: u64 = 1_000;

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

/// For a broker of a primary that has just returned: ends only if its journal shows that no cluster can have replaced it.
pub async fn await_proof_of_role(own: &impl ClusterAccess) {
    let journal = loop {
        match LinkJournal::read(own).await {
            Ok(journal) => break journal,
            Err(_) => own.pause(POLL_MS).await,
        }
    };
    // Neither Kafka can take over, nor an old primary that has not been made a standby.
    let has_no_standby = journal.is_some_and(|journal| {
        !journal.state.is_peer_klamm || matches!(journal.state.phase, LinkPhase::Announcing(_))
    });
    if !has_no_standby {
        pending::<()>().await;
    }
}
