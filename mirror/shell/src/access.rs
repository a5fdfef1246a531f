//! [`ClientAccess`]: gives the decisions of a link real connections and a real clock.

use std::cell::{OnceCell, RefCell};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use klamm_client::{Call, Cluster, Metadata, Options};
use klamm_mirror_decisions::{ClusterAccess, LinkError};
use klamm_protocol::Str;
use klamm_support::clock::unix_ms;

use super::definition::ClusterEndpoint;
use super::verified_dial::{SharedExpectation, VerifiedDial};

/// A cluster with a known id. It connects when it is first used.
pub struct ClientAccess {
    /// Called for each connection, as a file with a key may be missing at first.
    options: Box<dyn Fn() -> Result<Options, String>>,
    /// The id that the cluster has to have.
    pub cluster_id: String,
    /// Replaces the client id of the options.
    client_id: RefCell<Option<Str>>,
    connected: RefCell<Option<Cluster>>,
}

impl ClientAccess {
    /// Access to the cluster with this id. It connects at the first request.
    pub fn new(options: Options, cluster_id: String) -> ClientAccess {
        ClientAccess {
            options: Box::new(move || Ok(options.clone())),
            cluster_id,
            client_id: RefCell::default(),
            connected: RefCell::default(),
        }
    }

    /// Access to one end of a link.
    pub fn to(endpoint: ClusterEndpoint) -> ClientAccess {
        let cluster_id = endpoint.cluster_id.clone();
        // The first options that can be read are kept: their dialer follows the files, and has the last good keys.
        let first: OnceCell<Options> = OnceCell::new();
        let options = move || match first.get() {
            Some(options) => Ok(options.clone()),
            None => endpoint
                .options()
                .map(|options| first.get_or_init(|| options).clone()),
        };
        ClientAccess {
            cluster_id,
            options: Box::new(options),
            client_id: RefCell::default(),
            connected: RefCell::default(),
        }
    }

    /// Access over connections that are open already.
    pub fn of(cluster: Cluster) -> ClientAccess {
        let cluster_id = cluster.metadata().cluster_id.clone().unwrap_or_default();
        ClientAccess {
            connected: RefCell::new(Some(cluster.clone())),
            ..ClientAccess::new(cluster.options().clone(), cluster_id.to_string())
        }
    }

    /// The same cluster, without the brokers that fail the link's checks.
    pub(crate) fn verified_by(self, expected: SharedExpectation) -> ClientAccess {
        let unverified = self.options;
        let options = move || {
            unverified().map(|options| Options {
                dial: Arc::new(VerifiedDial {
                    inner: options.dial,
                    expected: Arc::clone(&expected),
                }),
                ..options
            })
        };
        ClientAccess {
            options: Box::new(options),
            connected: RefCell::default(),
            ..self
        }
    }

    pub(crate) fn set_client_id(&self, client_id: Str) {
        if self.client_id.replace(Some(client_id.clone())) != Some(client_id) {
            self.disconnect();
        }
    }

    /// The options of a new connection.
    pub(crate) fn current_options(&self) -> Result<Options, LinkError> {
        let mut options = (self.options)().map_err(LinkError::Failed)?;
        options.client_id = self.client_id.borrow().clone().unwrap_or(options.client_id);
        Ok(options)
    }

    /// Makes the next request to each broker connect again. The addresses of the brokers stay known.
    pub(crate) fn replace_connections(&self) {
        self.connected
            .replace_with(|cluster| cluster.as_ref().map(Cluster::sibling));
    }

    /// The cluster's client, which is connected at the first call.
    pub async fn cluster(&self) -> Result<Cluster, LinkError> {
        if let Some(cluster) = self.connected.borrow().clone() {
            return Ok(cluster);
        }
        let cluster = Cluster::connect(self.current_options()?).await?;
        self.check_id(&cluster.metadata())?;
        self.connected.replace(Some(cluster.clone()));
        Ok(cluster)
    }

    /// Makes the next request connect again. Another cluster may have these addresses by now.
    pub(crate) fn disconnect(&self) {
        self.connected.take();
    }

    fn check_id(&self, metadata: &Metadata) -> Result<(), LinkError> {
        let (found, expected) = (
            metadata.cluster_id.as_deref().unwrap_or_default(),
            &self.cluster_id,
        );
        if found == expected {
            return Ok(());
        }
        self.disconnect();
        Err(LinkError::Failed(format!(
            "the link is for cluster {expected}, but has found cluster {found}"
        )))
    }
}

impl ClusterAccess for ClientAccess {
    async fn call<C: Call>(&self, broker: Option<i32>, request: &C) -> Result<C::Response, LinkError> {
        let cluster = self.cluster().await?;
        Ok(match broker {
            Some(broker) => cluster.call(broker, request).await?,
            None => cluster.call_any(request).await?,
        })
    }

    async fn metadata(&self, topics: Option<&[Str]>) -> Result<Arc<Metadata>, LinkError> {
        let metadata = self.cluster().await?.refresh(topics, false).await?;
        self.check_id(&metadata).map(|()| metadata)
    }

    async fn pause(&self, ms: u64) {
        tokio::time::sleep(Duration::from_millis(ms)).await;
    }

    fn now_ms(&self) -> i64 {
        unix_ms()
    }

    fn random(&self) -> u64 {
        RandomState::new().hash_one(())
    }
}
