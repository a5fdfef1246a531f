//! [`Cluster`]: the brokers, a connection to each, and the leaders and coordinators.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use klamm_protocol::messages::find_coordinator::FindCoordinatorRequest;
use klamm_protocol::messages::metadata::{MetadataRequest, MetadataRequestTopic};
use klamm_protocol::{ErrorCode, Str};
use klamm_support::sync::lock;
use klamm_support::{Dial, Tcp};
use tokio::time::{Instant, sleep};

use crate::connection::ConnectionError;
use crate::controller_contact::ControllerContact;
use crate::step::CallFuture;
use crate::{Call, Connection, ConnectionPool, Error, Metadata, TopicMetadata};

const BACKOFF_FIRST: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// How long a request waits before the client asks whether its broker has been fenced.
const FENCE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How to reach a cluster.
#[derive(Clone, Debug)]
pub struct Options {
    /// `HOST:PORT`, several separated by commas. The first broker that responds lists the others.
    pub bootstrap: String,
    /// The client id, which appears in the broker's logs and quotas.
    pub client_id: Str,
    /// The longest wait for a connection and its ApiVersions response.
    pub connect_timeout: Duration,
    /// The longest wait for one response.
    pub request_timeout: Duration,
    /// How long an operation is retried while it may still succeed.
    pub retry_timeout: Duration,
    /// Opens the streams to brokers.
    pub dial: Arc<dyn Dial>,
    /// Whether [`Cluster::call_any`] chooses a broker that reaches the active controller, and no request keeps waiting for a
    /// broker that is fenced. That costs a further connection, and a probe every few seconds while there are requests.
    pub checks_controller_contact: bool,
}

impl Options {
    /// The options of a command: it works while a majority of the cluster does, and sees what earlier commands have changed.
    pub fn for_command(bootstrap: String, dial: Arc<dyn Dial>) -> Options {
        Options {
            bootstrap,
            dial,
            checks_controller_contact: true,
            ..Options::default()
        }
    }
}

impl Default for Options {
    fn default() -> Options {
        Options {
            bootstrap: "127.0.0.1:9092".to_owned(),
            client_id: Str::from_static("klamm"),
            connect_timeout: Duration::from_secs(5),
            request_timeout: Duration::from_secs(30),
            retry_timeout: Duration::from_secs(30),
            dial: Arc::new(Tcp),
            checks_controller_contact: false,
        }
    }
}

/// A client's handle to a cluster. Clones share its connections and metadata.
#[derive(Clone, Debug)]
pub struct Cluster {
    inner: Arc<ClusterState>,
}

#[derive(Debug)]
struct ClusterState {
    options: Options,
    addresses: Vec<String>,
    /// See [`Cluster::patient`].
    retries_unreachable: bool,
    metadata: Mutex<Arc<Metadata>>,
    /// Keyed by address, so that a broker that moves gets a new connection.
    connections: Mutex<BTreeMap<String, Connection>>,
    /// The addresses whose latest request or connection attempt timed out. Siblings share them.
    silent: Arc<Mutex<BTreeSet<String>>>,
    /// See [`Options::checks_controller_contact`].
    contact: Option<Arc<ControllerContact>>,
    /// If set, requests use the pool instead of `connections`.
    pool: Option<ConnectionPool>,
}

impl Cluster {
    /// Connects to the first bootstrap address that responds.
    ///
    /// # Errors
    /// [`Error::Address`], [`Error::Unreachable`], and those of a Metadata request.
    pub async fn connect(options: Options) -> Result<Cluster, Error> {
        let cluster = Cluster::new(options)?;
        cluster.refresh(Some(&[]), false).await?;
        // The first broker's list of brokers may be old.
        cluster.begin_search().await;
        Ok(cluster)
    }

    /// Like [`Cluster::connect`], but this handle and its siblings borrow connections from a pool, where no request
    /// waits behind another. The metadata is not shared with the pool's other users.
    ///
    /// # Errors
    /// Those of [`Cluster::connect`].
    pub async fn connect_through(pool: &ConnectionPool) -> Result<Cluster, Error> {
        let cluster = Cluster::with_pool(pool.options().clone(), Some(pool.clone()))?;
        cluster.refresh(Some(&[]), false).await?;
        Ok(cluster)
    }

    /// A cluster without any connection yet.
    pub(crate) fn new(options: Options) -> Result<Cluster, Error> {
        Cluster::with_pool(options, None)
    }

    fn with_pool(options: Options, pool: Option<ConnectionPool>) -> Result<Cluster, Error> {
        let addresses = options
            .bootstrap
            .split(',')
            .map(str::trim)
            .filter(|address| !address.is_empty());
        let addresses: Vec<String> = addresses.map(checked_address).collect::<Result<_, _>>()?;
        if addresses.is_empty() {
            return Err(Error::Address(options.bootstrap));
        }
        let contact = || ControllerContact::new(Arc::clone(&options.dial), options.client_id.clone());
        let inner = ClusterState {
            contact: options.checks_controller_contact.then(contact).map(Arc::new),
            options,
            addresses,
            retries_unreachable: false,
            metadata: Mutex::default(),
            silent: Arc::default(),
            connections: Mutex::default(),
            pool,
        };
        Ok(Cluster {
            inner: Arc::new(inner),
        })
    }

    /// The same cluster with separate connections, for requests that wait long for their responses: a broker responds
    /// to the requests of one connection in order.
    pub fn sibling(&self) -> Cluster {
        self.new_sibling(self.inner.retries_unreachable, self.pool().cloned())
    }

    /// A sibling whose operations outlast a restart of all brokers. If no broker responds, it reports the
    /// [`Error::Connection`] of the last one, which is retried, and not [`Error::Unreachable`].
    pub fn patient(&self) -> Cluster {
        self.new_sibling(true, self.pool().cloned())
    }

    /// A sibling that shares a new [`ConnectionPool`] with its own siblings, as after [`Cluster::connect_through`].
    pub fn pooled(&self) -> Cluster {
        let pool = ConnectionPool::new(self.options().clone());
        self.new_sibling(self.inner.retries_unreachable, Some(pool))
    }

    fn new_sibling(&self, retries_unreachable: bool, pool: Option<ConnectionPool>) -> Cluster {
        let inner = ClusterState {
            retries_unreachable,
            options: self.inner.options.clone(),
            addresses: self.inner.addresses.clone(),
            metadata: Mutex::new(self.metadata()),
            silent: Arc::clone(&self.inner.silent),
            contact: self.inner.contact.clone(),
            connections: Mutex::default(),
            pool,
        };
        Cluster {
            inner: Arc::new(inner),
        }
    }

    /// The options that it was created with.
    pub fn options(&self) -> &Options {
        &self.inner.options
    }

    pub(crate) fn pool(&self) -> Option<&ConnectionPool> {
        self.inner.pool.as_ref()
    }

    /// The metadata as last received, without a request.
    pub fn metadata(&self) -> Arc<Metadata> {
        Arc::clone(&self.inner.metadata.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Requests the metadata of these topics, or of all; returns the new metadata.
    ///
    /// # Errors
    /// When no broker responds. Errors of single topics are in the result.
    pub fn refresh<'a>(&'a self, topics: Option<&'a [Str]>, create: bool) -> CallFuture<'a, Arc<Metadata>> {
        Box::pin(async move {
            let topic = |name: &Str| MetadataRequestTopic {
                name: Some(name.clone()),
                ..Default::default()
            };
            let request = MetadataRequest {
                topics: topics.map(|topics| topics.iter().map(topic).collect()),
                allow_auto_topic_creation: create,
                ..Default::default()
            };
            let response = self.call_any(&request).await?;
            let mut metadata = self.inner.metadata.lock().unwrap_or_else(PoisonError::into_inner);
            Arc::make_mut(&mut metadata).learn(response, topics.is_none());
            Ok(Arc::clone(&metadata))
        })
    }

    /// Whether no broker has lately shown that it reaches the active controller, although some were asked. Their metadata
    /// may then be old. Always `false` without [`Options::checks_controller_contact`].
    pub async fn lacks_controller(&self) -> bool {
        match &self.inner.contact {
            Some(contact) => contact.has_timed_out().await,
            None => false,
        }
    }

    /// Sends a request to any broker: the first that can be reached, in the order of the metadata. An address whose
    /// latest request timed out comes last, so that a silent broker does not delay every request.
    ///
    /// With [`Options::checks_controller_contact`], a broker that reaches the controller comes first. If the controller
    /// fences the broker before it has responded, another one gets the request.
    ///
    /// # Errors
    /// [`Error::Unreachable`] if no broker accepts a connection; [`Error::Connection`] if a connection failed.
    pub async fn call_any<C: Call>(&self, request: &C) -> Result<C::Response, Error> {
        let mut search = self.begin_search().await;
        loop {
            let (address, connection) = self.connect_to_next(C::KEY, &mut search).await?;
            let call = connection.call(request, self.options().request_timeout);
            let Some(response) = self.unless_fenced(&address, call).await else {
                drop(connection);
                search = self.begin_search().await;
                continue;
            };
            self.track_silence(&address, response.as_ref().err());
            self.release(C::KEY, &address, connection);
            match response {
                Ok(response) => return Ok(response),
                Err(reason) => {
                    self.expire_contact_after(&reason);
                    search.continue_after(connection_error(&address, reason))?;
                }
            }
        }
    }

    /// Orders the addresses for [`Cluster::call_any`].
    fn begin_search(&self) -> BoxedFuture<'_, BrokerSearch> {
        Box::pin(async move {
            let mut chosen = None;
            // A single broker leaves no choice.
            if let Some(contact) = &self.inner.contact
                && self.metadata().brokers.len() > 1
            {
                chosen = self.choose_broker(contact).await;
            }
            let mut addresses = self.addresses();
            let silent = lock(&self.inner.silent);
            addresses.sort_by_key(|address| (Some(address) != chosen.as_ref(), silent.contains(address)));
            drop(silent);
            BrokerSearch {
                addresses: addresses.into_iter(),
                knows_brokers: !self.metadata().brokers.is_empty(),
                dropped: None,
            }
        })
    }

    /// The addresses of the known brokers, and then the other bootstrap addresses. A command begins at the broker that the
    /// metadata names for admin requests. In Klamm, that is the one that has responded, so the user can choose it.
    fn addresses(&self) -> Vec<String> {
        let metadata = self.metadata();
        let mut brokers = Vec::from_iter(metadata.brokers.values());
        if self.inner.contact.is_some() {
            brokers.sort_by_key(|broker| broker.id != metadata.controller_id);
        }
        let known = brokers.into_iter().map(|broker| &broker.address);
        let mut seen = BTreeSet::new();
        let all = known.chain(&self.inner.addresses);
        all.filter(|address| seen.insert(*address)).cloned().collect()
    }

    /// The address of a broker that reaches the controller. Its list of brokers replaces the known one.
    async fn choose_broker(&self, contact: &ControllerContact) -> Option<String> {
        let choice = contact.choose(self.addresses()).await;
        if let Some(brokers) = choice.brokers {
            Arc::make_mut(&mut lock(&self.inner.metadata)).learn(brokers, false);
        }
        choice.address
    }

    /// Waits for a call, or returns `None` once the controller has fenced the broker at this address. Silence alone would
    /// not do: a request that is only slow must not be sent twice.
    async fn unless_fenced<T>(&self, address: &str, call: impl Future<Output = T>) -> Option<T> {
        let fenced = async {
            match &self.inner.contact {
                Some(contact) => self.until_fenced(contact, address).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            response = call => Some(response),
            () = fenced => None,
        }
    }

    fn until_fenced<'a>(&'a self, contact: &'a ControllerContact, address: &'a str) -> BoxedFuture<'a, ()> {
        Box::pin(async move {
            let sent = Instant::now();
            let metadata = self.metadata();
            let listed = metadata.brokers.values().find(|broker| broker.address == address);
            let id = listed
                .map(|broker| broker.id)
                .filter(|_| metadata.brokers.len() > 1);
            drop(metadata);
            let Some(id) = id else {
                return std::future::pending().await;
            };
            loop {
                sleep(FENCE_CHECK_INTERVAL).await;
                self.choose_broker(contact).await;
                if contact.has_fenced(id, sent).await {
                    break;
                }
            }
            // The broker drops a request that it still holds when the connection closes.
            lock(&self.inner.connections).remove(address);
        })
    }

    fn expire_contact_after(&self, error: &ConnectionError) {
        if let Some(contact) = self.inner.contact.as_ref().filter(|_| error.retriable()) {
            contact.expire();
        }
    }

    /// Connects to the next broker that accepts a connection. Returns its address and the connection.
    fn connect_to_next<'a>(
        &'a self,
        key: i16,
        search: &'a mut BrokerSearch,
    ) -> CallFuture<'a, (String, Connection)> {
        Box::pin(async move {
            let mut last = None;
            for address in search.addresses.by_ref() {
                match self.connection(key, &address).await {
                    Ok(connection) => return Ok((address, connection)),
                    Err(reason) => last = Some((address, reason)),
                }
            }
            Err(match (search.dropped.take(), last) {
                (Some(error), _) => error,
                (None, Some((address, reason))) if self.inner.retries_unreachable => {
                    connection_error(&address, reason)
                }
                (None, Some((_, reason))) => Error::Unreachable {
                    addresses: self.inner.addresses.join(", "),
                    reason,
                },
                (None, None) => Error::Address(self.inner.options.bootstrap.clone()),
            })
        })
    }

    /// Sends a request to one broker.
    ///
    /// # Errors
    /// [`Error::NoBroker`] if the metadata does not have it, [`Error::Connection`].
    pub async fn call<C: Call>(&self, broker: i32, request: &C) -> Result<C::Response, Error> {
        self.call_within(broker, request, self.options().request_timeout)
            .await
    }

    /// Sends a request to one broker, with `within` as the request timeout.
    ///
    /// # Errors
    /// Those of [`Cluster::call`].
    pub async fn call_within<C: Call>(
        &self,
        broker: i32,
        request: &C,
        within: Duration,
    ) -> Result<C::Response, Error> {
        let connected = self.connect_to(C::KEY, broker).await;
        let (address, connection) = connected.map_err(|error| self.handle_failure(broker, error))?;
        let response = self
            .unless_fenced(&address, connection.call(request, within))
            .await;
        let response = response.ok_or_else(|| self.handle_failure(broker, fenced_error(&address)))?;
        self.track_silence(&address, response.as_ref().err());
        self.release(C::KEY, &address, connection);
        response.map_err(|reason| self.handle_failure(broker, connection_error(&address, reason)))
    }

    /// Sends a few requests to one broker at once. They share a connection, so the broker handles them in their order.
    pub(crate) async fn call_pipelined<C: Call>(
        &self,
        broker: i32,
        requests: &[C],
    ) -> Result<Vec<C::Response>, Error> {
        let connected = self.connect_to(C::KEY, broker).await;
        let (address, connection) = connected.map_err(|error| self.handle_failure(broker, error))?;
        let within = self.options().request_timeout;
        let responses = self
            .unless_fenced(&address, connection.call_pipelined(requests, within))
            .await;
        let responses = responses.ok_or_else(|| self.handle_failure(broker, fenced_error(&address)))?;
        self.track_silence(&address, responses.as_ref().err());
        self.release(C::KEY, &address, connection);
        responses.map_err(|reason| self.handle_failure(broker, connection_error(&address, reason)))
    }

    /// The address of a broker, and a connection to it for the API with this key.
    fn connect_to(&self, key: i16, broker: i32) -> CallFuture<'_, (String, Connection)> {
        Box::pin(async move {
            let metadata = self.metadata();
            let known = metadata.brokers.get(&broker);
            let address = &known.ok_or(Error::NoBroker { id: broker })?.address;
            match self.connection(key, address).await {
                Ok(connection) => Ok((address.clone(), connection)),
                Err(reason) => Err(connection_error(address, reason)),
            }
        })
    }

    /// Invalidates the broker's leaderships after a retriable error. After others, such as an unsupported version, a
    /// metadata refresh would not help.
    fn handle_failure(&self, broker: i32, error: Error) -> Error {
        if error.retriable() {
            self.invalidate_leader(broker);
        }
        error
    }

    /// Forgets which partitions a failed broker leads, so that the next request looks up their new leaders.
    fn invalidate_leader(&self, broker: i32) {
        let mut metadata = self.inner.metadata.lock().unwrap_or_else(PoisonError::into_inner);
        let leads = |topic: &TopicMetadata| {
            let mut partitions = topic.partitions.values();
            partitions.any(|partition| partition.leader == broker)
        };
        if !metadata.topics.values().any(|topic| leads(topic)) {
            return;
        }
        let topics = Arc::make_mut(&mut metadata).topics.values_mut();
        for topic in topics.filter(|topic| leads(topic)) {
            for partition in Arc::make_mut(topic).partitions.values_mut() {
                if partition.leader == broker {
                    partition.leader = -1;
                }
            }
        }
    }

    /// The version of this API that the client has negotiated with a broker.
    ///
    /// # Errors
    /// Those of [`Cluster::call`].
    pub(crate) async fn negotiated_version<C: Call>(&self, broker: i32) -> Result<i16, Error> {
        let (address, connection) = self.connect_to(C::KEY, broker).await?;
        let served = connection.served();
        self.release(C::KEY, &address, connection);
        served
            .choose::<C>()
            .map_err(|reason| connection_error(&address, reason))
    }

    /// The leader of a partition. Refreshes the metadata if it is unknown.
    ///
    /// # Errors
    /// [`Error::NoTopic`], [`Error::NoPartition`], [`Error::NoLeader`], and those of `Cluster::call`.
    pub async fn leader(&self, topic: &Str, partition: i32) -> Result<i32, Error> {
        if let Some(leader) = self.metadata().leader(topic, partition) {
            return Ok(leader);
        }
        let metadata = self.refresh(Some(std::slice::from_ref(topic)), false).await?;
        let topic_metadata = require_topic(&metadata, topic)?;
        if !topic_metadata.partitions.contains_key(&partition) {
            return Err(Error::NoPartition {
                topic: topic.clone(),
                partition,
                count: topic_metadata.partitions.len(),
            });
        }
        metadata.leader(topic, partition).ok_or(Error::NoLeader {
            topic: topic.clone(),
            partition,
        })
    }

    /// The broker that coordinates a group.
    ///
    /// # Errors
    /// [`Error::Refused`], which can be retried while there is no coordinator yet, and those of `Cluster::call`.
    pub async fn coordinator(&self, group: &Str) -> Result<i32, Error> {
        self.find_coordinator(0, group, "group").await
    }

    /// The broker that coordinates the transactions of a transactional id.
    ///
    /// # Errors
    /// Those of [`Cluster::coordinator`].
    pub async fn transaction_coordinator(&self, transactional_id: &Str) -> Result<i32, Error> {
        self.find_coordinator(1, transactional_id, "transactional id")
            .await
    }

    fn find_coordinator<'a>(&'a self, key_type: i8, key: &'a Str, kind: &'a str) -> CallFuture<'a, i32> {
        Box::pin(async move {
            let request = FindCoordinatorRequest {
                key: key.clone(),
                key_type,
                ..Default::default()
            };
            let response = self.call_any(&request).await?;
            let what = || format!("the coordinator of {kind} {key}");
            Error::check(what, response.error_code, response.error_message.as_ref())?;
            if !self.metadata().brokers.contains_key(&response.node_id) {
                self.refresh(Some(&[]), false).await?;
            }
            Ok(response.node_id)
        })
    }

    /// Sends a request to the coordinator of a group.
    ///
    /// # Errors
    /// Those of [`Cluster::coordinator`] and [`Cluster::call`].
    pub async fn call_coordinator<C: Call>(&self, group: &Str, request: &C) -> Result<C::Response, Error> {
        let coordinator = self.coordinator(group).await?;
        self.call(coordinator, request).await
    }

    /// Retries `attempt` with a growing backoff while its error is retriable.
    ///
    /// # Errors
    /// A non-retriable error, at once; otherwise [`Error::TimedOut`] with the last error.
    pub async fn retrying<T, A: Future<Output = Result<T, Error>>>(
        &self,
        attempt: impl Fn() -> A,
    ) -> Result<T, Error> {
        let began = Instant::now();
        let mut backoff = BACKOFF_FIRST;
        loop {
            match attempt().await {
                Err(error) if error.retriable() => {
                    // The wait for a fence may use up the time, and the successor can only begin then.
                    let fence = self
                        .inner
                        .contact
                        .as_ref()
                        .and_then(|contact| contact.fence_noticed());
                    if fence.map_or(began, |fence| fence.max(began)).elapsed() + backoff
                        > self.options().retry_timeout
                    {
                        return Err(Error::TimedOut {
                            after: began.elapsed(),
                            last: Box::new(error),
                        });
                    }
                }
                result => return result,
            }
            sleep(backoff).await;
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }

    fn release(&self, key: i16, address: &str, connection: Connection) {
        if let Some(pool) = self.pool() {
            pool.release(key, address, connection);
        }
    }

    fn track_silence(&self, address: &str, error: Option<&ConnectionError>) {
        let has_timed_out = match error {
            Some(ConnectionError::Silent { .. }) => true,
            Some(ConnectionError::Socket(error)) => error.kind() == std::io::ErrorKind::TimedOut,
            _ => false,
        };
        if has_timed_out {
            lock(&self.inner.silent).insert(address.to_owned());
        } else {
            lock(&self.inner.silent).remove(address);
        }
    }

    async fn connection(&self, key: i16, address: &str) -> Result<Connection, ConnectionError> {
        let connected = match self.pool() {
            Some(pool) => pool.acquire(key, address).await,
            None => self.own_connection(address).await,
        };
        connected.inspect_err(|reason| self.track_silence(address, Some(reason)))
    }

    async fn own_connection(&self, address: &str) -> Result<Connection, ConnectionError> {
        let connections = || {
            self.inner
                .connections
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
        };
        if let Some(connection) = connections()
            .get(address)
            .filter(|connection| !connection.is_broken())
        {
            return Ok(connection.clone());
        }
        let options = self.options();
        let (client_id, within) = (options.client_id.clone(), options.connect_timeout);
        let opened = Connection::dial(&*options.dial, address, client_id, within).await?;
        connections().insert(address.to_owned(), opened.clone());
        Ok(opened)
    }
}

type BoxedFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The progress of [`Cluster::call_any`] through the addresses.
struct BrokerSearch {
    /// Those that are not tried yet.
    addresses: std::vec::IntoIter<String>,
    knows_brokers: bool,
    /// The latest error of a broker that had accepted the connection.
    dropped: Option<Error>,
}

impl BrokerSearch {
    /// Returns `Ok` if the search should try the next address after this error. A stopping broker may drop a connection
    /// that it has just accepted. No caller retries the first Metadata request, so that request moves on to the next
    /// address. Any other request returns the error.
    fn continue_after(&mut self, error: Error) -> Result<(), Error> {
        if self.knows_brokers {
            return Err(error);
        }
        self.dropped = Some(error);
        Ok(())
    }
}

/// As after a timeout, the broker may have handled the request.
fn fenced_error(address: &str) -> Error {
    let reason = std::io::Error::other("the controller has fenced the broker");
    connection_error(address, ConnectionError::Socket(Arc::new(reason)))
}

fn connection_error(address: &str, reason: ConnectionError) -> Error {
    let address = address.to_owned();
    Error::Connection { address, reason }
}

/// A topic in the metadata.
///
/// # Errors
/// [`Error::NoTopic`], or the error that the brokers report for it.
pub(crate) fn require_topic<'a>(metadata: &'a Metadata, topic: &Str) -> Result<&'a TopicMetadata, Error> {
    let no_topic = || Error::NoTopic { topic: topic.clone() };
    let topic_metadata = metadata.topics.get(topic).ok_or_else(no_topic)?;
    match topic_metadata.error {
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => Err(no_topic()),
        code => {
            Error::check(|| format!("topic {topic}"), code, None)?;
            Ok(topic_metadata)
        }
    }
}

fn checked_address(address: &str) -> Result<String, Error> {
    // `http://localhost:9092` and `PLAINTEXT://localhost:9092` would be looked up as names.
    let port = address
        .rsplit_once(':')
        .filter(|(host, _)| !host.is_empty() && !host.contains('/'));
    match port.map(|(_, port)| port.parse::<u16>()) {
        Some(Ok(1..)) => Ok(address.to_owned()),
        _ => Err(Error::Address(address.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use klamm_support::DialFuture;

    use super::*;

    /// Records the addresses. `silent:1` never responds, and any other refuses.
    #[derive(Debug, Default)]
    struct RecordingDialer(Mutex<Vec<String>>);

    impl Dial for RecordingDialer {
        fn dial<'a>(&'a self, address: &'a str) -> DialFuture<'a> {
            lock(&self.0).push(address.to_owned());
            Box::pin(async move {
                if address == "silent:1" {
                    std::future::pending::<()>().await;
                }
                Err(std::io::Error::from(std::io::ErrorKind::ConnectionRefused))
            })
        }
    }

    #[tokio::test]
    async fn an_address_that_timed_out_is_tried_last_also_by_siblings() {
        let dialer = Arc::new(RecordingDialer::default());
        let options = Options {
            bootstrap: "silent:1,other:1".to_owned(),
            dial: dialer.clone(),
            connect_timeout: Duration::from_millis(10),
            ..Options::default()
        };
        let cluster = Cluster::new(options).unwrap();
        assert!(cluster.refresh(None, false).await.is_err());
        assert!(cluster.sibling().refresh(None, false).await.is_err());
        assert_eq!(*lock(&dialer.0), ["silent:1", "other:1", "other:1", "silent:1"]);
    }

    #[test]
    fn an_address_has_a_host_and_a_port() {
        for good in ["localhost:9092", "[::1]:1", "10.0.0.1:65535"] {
            assert!(checked_address(good).is_ok(), "{good}");
        }
        for bad in [
            "",
            "localhost",
            ":9092",
            "localhost:",
            "localhost:0",
            "http://localhost:9092",
            "localhost:99999",
            "http://x",
        ] {
            assert!(checked_address(bad).is_err(), "{bad}");
        }
    }
}
