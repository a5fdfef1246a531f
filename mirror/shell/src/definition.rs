//! [`LinkDefinition`]: the value of the secret setting `klamm.standby.link`, in JSON.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use klamm_client::{Options, SecureDialer};
use klamm_protocol::Str;
use klamm_protocol::standby::CLIENT_ID;
use serde::{Deserialize, Serialize};

use crate::copy::security_entries::login_principal;

/// A cluster that does not respond for this long counts as unreachable.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Both ends of a link.
#[derive(Clone, Serialize, Deserialize)]
pub struct LinkDefinition {
    /// The cluster with this setting, as the other one reaches it.
    pub own: ClusterEndpoint,
    /// The other cluster.
    pub peer: ClusterEndpoint,
    /// The topics that neither cluster copies: names, or prefixes with a `*`.
    #[serde(default)]
    pub excluded_topics: Vec<String>,
    /// Whether a cluster without an authorizer may copy one that has an authorizer.
    #[serde(default)]
    pub accepts_missing_acls: bool,
}

/// How the brokers of one cluster reach another.
#[derive(Clone, Serialize, Deserialize)]
pub struct ClusterEndpoint {
    /// The id that its brokers have to report.
    pub cluster_id: String,
    /// Its addresses, as in `bootstrap.servers`.
    pub bootstrap: String,
    /// The settings of a Kafka client, for TLS and the login.
    pub settings: BTreeMap<String, String>,
}

impl LinkDefinition {
    /// The link of the cluster `own`.
    pub fn new(own: ClusterEndpoint, peer: ClusterEndpoint, excluded_topics: Vec<String>) -> LinkDefinition {
        LinkDefinition {
            own,
            peer,
            excluded_topics,
            accepts_missing_acls: false,
        }
    }

    /// The setting's value, with the passwords of both clusters.
    pub fn to_json(&self) -> String {
        serde_json::json!(self).to_string()
    }

    /// The definition for the other cluster.
    pub(crate) fn reversed(&self) -> LinkDefinition {
        LinkDefinition {
            own: self.peer.clone(),
            peer: self.own.clone(),
            ..self.clone()
        }
    }
}

impl ClusterEndpoint {
    /// `settings` are a client's, with its login.
    pub fn new(cluster_id: String, bootstrap: String, settings: BTreeMap<String, String>) -> ClusterEndpoint {
        ClusterEndpoint {
            cluster_id,
            bootstrap,
            settings,
        }
    }

    /// The options of a client. Reads the keys and certificates that the settings name.
    pub fn options(&self) -> Result<Options, String> {
        let dialer = SecureDialer::from_settings(&self.settings).map_err(|error| error.to_string())?;
        Ok(link_options(Options {
            bootstrap: self.bootstrap.clone(),
            dial: Arc::new(dialer),
            ..Options::default()
        }))
    }

    /// The principal of the login, if it has a user's name.
    pub fn principal(&self) -> Option<String> {
        login_principal(&self.settings)
    }
}

/// Gives a client the id and the timeouts of a link.
pub(crate) fn link_options(options: Options) -> Options {
    Options {
        client_id: Str::from_static(CLIENT_ID),
        request_timeout: TIMEOUT,
        retry_timeout: TIMEOUT,
        ..options
    }
}
