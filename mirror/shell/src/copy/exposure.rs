//! Keeps the records of a cluster with an authorizer out of a cluster without one.

use klamm_client::{Admin, Error};

/// Why nothing is copied, with the remedy.
pub const EXPOSED: &str = "ACLs are not copied: the destination has no authorizer, so every client could read the records that the \
                           source protects. Start its brokers with authorizer.class.name and super.users";

/// Compares the authorizers of two clusters. A copy repeats that, as its source may get an authorizer at any time.
#[derive(Debug)]
pub struct ExposureCheck {
    /// The user has accepted an open destination, or the destination has an authorizer. Its nodes do not start without one again.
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
        self.is_settled = self.is_settled || destination.has_authorizer().await?;
        if self.is_settled {
            return Ok(false);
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
