//! Checks that each broker of a cluster can be reached, and can take part in a link.

use klamm_client::connection::ConnectionError;
use klamm_client::{Cluster, Error};
use klamm_mirror_decisions::LinkError;
use klamm_protocol::ErrorCode;
use klamm_protocol::messages::backup::{BackupRequest, CREDENTIALS};

/// Whether a cluster is Klamm. Fails if one of its brokers cannot take part in a link.
pub async fn is_klamm(cluster: &Cluster, which: &str) -> Result<bool, LinkError> {
    let refused = |reason: String| Err(LinkError::Failed(reason));
    let request = BackupRequest {
        step: CREDENTIALS,
        ..BackupRequest::default()
    };
    for &broker in cluster.metadata().brokers.keys() {
        let code = match cluster.call(broker, &request).await {
            Err(Error::Connection {
                reason: ConnectionError::NotServed { .. },
                ..
            }) => return Ok(false),
            response => response?.error_code,
        };
        match code {
            ErrorCode::NONE => {}
            ErrorCode::CLUSTER_AUTHORIZATION_FAILED => {
                return refused(format!("the login at {which} needs a super user"));
            }
            ErrorCode::KAFKA_STORAGE_ERROR => {
                return refused(format!("broker {broker} of {which} starts or stops"));
            }
            _ => {
                return refused(format!(
                    "broker {broker} of {which} cannot take part in a link: {code}"
                ));
            }
        }
    }
    Ok(true)
}
