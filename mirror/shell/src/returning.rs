//! The connections of a primary's broker that waits for the confirmation of its role.

use klamm_client::admin::{ConfigChange, ConfigResource};
use klamm_client::{Admin, Cluster, Error, Options};
use klamm_mirror_decisions::await_proof_of_role;

use crate::access::ClientAccess;
use crate::definition::link_options;

/// Changes the settings that tell whether the cluster is confirmed as the primary, all at once.
///
/// # Errors
/// If the cluster does not respond, or refuses.
pub async fn store_role(options: Options, changes: &[ConfigChange]) -> Result<(), Error> {
    let admin = Admin::new(Cluster::connect(link_options(options)).await?);
    admin.alter_configs(&ConfigResource::AllBrokers, changes).await
}

/// Returns once the journal or the receipts of the broker's own cluster show that it is still the primary.
pub async fn await_own_proof(options: Options, cluster_id: String) {
    await_proof_of_role(&ClientAccess::new(link_options(options), cluster_id)).await;
}
