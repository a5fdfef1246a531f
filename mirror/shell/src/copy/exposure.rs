//! Keeps the records of a cluster with an authorizer out of a cluster that would serve them to everybody.

use klamm_client::admin::ConfigResource;
use klamm_client::{Admin, Error};

/// Why nothing is copied, with the remedy.
pub const EXPOSED: &str = "ACLs are not copied: the destination has no authorizer, or it alone has allow.everyone.if.no.acl.found=true, so \
                           every client could read the records that the source protects. Start its brokers with \
                           authorizer.class.name and super.users, and without that setting";

/// Compares the authorizers of two clusters. A copy repeats that, as its source may get an authorizer at any time.
#[derive(Debug)]
pub struct ExposureCheck {
    /// The user has accepted an open destination, or the destination denies what no ACL allows. Its nodes do not start without
    /// an authorizer again.
    is_settled: bool,
}

impl ExposureCheck {
    /// With `is_accepted`, the check always passes.
    pub fn new(is_accepted: bool) -> ExposureCheck {
        ExposureCheck {
            is_settled: is_accepted,
        }
    }

    /// Whether a copy would open protected records to every client.
    ///
    /// # Errors
    /// If a cluster does not respond.
    pub async fn is_exposed(&mut self, source: &Admin, destination: &Admin) -> Result<bool, Error> {
        if self.is_settled {
            return Ok(false);
        }
        if destination.has_authorizer().await? {
            self.is_settled = !allows_everyone(destination).await?;
            if self.is_settled || allows_everyone(source).await? {
                return Ok(false);
            }
        }
        match source.has_authorizer().await {
            // Some services with Kafka's protocol have no requests about ACLs.
            Err(error @ (Error::Connection { .. } | Error::Refused { .. })) if !error.retriable() => {
                Ok(false)
            }
            other => other,
        }
    }
}

/// Whether a cluster lets everybody use a topic that has no ACL. One that hides its settings from the user is taken not to.
async fn allows_everyone(admin: &Admin) -> Result<bool, Error> {
    let described = async {
        let brokers = admin.describe_cluster().await?.brokers;
        let broker = ConfigResource::Broker(brokers.first().map_or(0, |broker| broker.broker_id));
        (admin.configs(&broker, Some(&["allow.everyone.if.no.acl.found".into()]), false)).await
    };
    match described.await {
        Ok(entries) => Ok((entries.iter()).any(|entry| entry.value.as_deref() == Some("true"))),
        Err(error @ (Error::Connection { .. } | Error::Refused { .. })) if !error.retriable() => Ok(false),
        Err(error) => Err(error),
    }
}
