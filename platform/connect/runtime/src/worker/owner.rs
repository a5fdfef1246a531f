//! The user of the brokers who made a connector. Its tasks use the cluster with that user's rights.
//!
//! The owner is stored among the connector's settings, so that no task has settings without their owner. The REST
//! interface neither shows nor takes that setting. A connector without an owner is `User:ANONYMOUS` in a broker with
//! ACLs, and elsewhere has the worker's rights.

use klamm_client::Cluster;
use klamm_http::Account;
use klamm_http::acl::{Operation, PatternType, ResourceType};

use super::options::Options;
use super::shared::WorkerShared;
use super::state::OWNER;
use crate::ConnectError;
use crate::settings::RawConfig;

/// The name of Connect's requests in the audit log.
pub(crate) const REQUEST: &str = "Connect";

/// Whether a user may see and change the connector with these stored settings, which may have passwords.
pub(crate) fn is_owned_by(account: &Account, raw_config: &RawConfig) -> bool {
    account.is_super() || raw_config.get(OWNER).is_some_and(|owner| account.is(owner))
}

/// Checks that a user may have connectors, which can reach the worker's secrets, programs and network. That takes ALTER
/// on the workers' group. Kafka does not use that permission, so no ACL grants it for another purpose.
///
/// # Errors
/// A message that names the permission.
pub(crate) fn authorize(account: &Account, options: &Options) -> Result<(), String> {
    let advice = "A super user becomes the connector's owner by setting its settings again";
    account
        .check_login()
        .map_err(|reason| format!("{reason}. {advice}"))?;
    let group = (ResourceType::Group, options.group.as_str());
    if account.may_by_name(Operation::Alter, group) {
        return Ok(());
    }
    let denial = account.deny(REQUEST, Operation::Alter, group);
    Err(format!(
        "{denial}. Connectors need that right, and only an ACL for exactly this operation and name gives it"
    ))
}

impl WorkerShared {
    /// The owner in stored settings.
    ///
    /// # Errors
    /// [`ConnectError::Refused`] if this worker cannot act as that user.
    pub(crate) fn owner(&self, raw_config: &RawConfig) -> Result<Option<Account>, ConnectError> {
        let stored = raw_config.get(OWNER).map(String::as_str);
        Account::of_owner(self.brokers.as_ref(), stored).map_err(ConnectError::Refused)
    }

    /// The cluster with the rights of the owner in stored settings, and with those to a task's own resources.
    ///
    /// # Errors
    /// Those of [`WorkerShared::owner`] and of connecting.
    pub(crate) async fn cluster_of(
        &self,
        raw_config: &RawConfig,
        own: &[(Operation, ResourceType, &str)],
    ) -> Result<Cluster, ConnectError> {
        let Some(owner) = self.owner(raw_config)? else {
            return Ok(self.cluster.clone());
        };
        let own = own
            .iter()
            .map(|&(operation, kind, name)| (operation, (kind, PatternType::Literal, name)));
        let options = owner.options("klamm-connect", &own.collect::<Vec<_>>());
        Ok(Cluster::connect(options).await?)
    }

    /// Like `cluster_of`, for a sink with its default consumer group. Any other group requires a permission of the
    /// owner.
    ///
    /// # Errors
    /// Those of [`WorkerShared::cluster_of`].
    pub(crate) async fn cluster_of_sink(
        &self,
        connector: &str,
        raw_config: &RawConfig,
    ) -> Result<Cluster, ConnectError> {
        if self.owner(raw_config)?.is_none() {
            return Ok(self.sink_cluster.clone());
        }
        let group = format!("connect-{connector}");
        let own = [(Operation::All, ResourceType::Group, group.as_str())];
        // Only in a pool do the Fetches of an idle consumer wait long.
        Ok(self.cluster_of(raw_config, &own).await?.pooled())
    }
}
