//! [`ControllerContact`]: finds a broker that reaches the active controller, for the requests that any broker may handle.
//!
//! A broker that is cut off from the other nodes still accepts clients. It responds from its old metadata, and holds
//! every change until the request times out. It cannot know whether the others have a majority, so the client has to find
//! out.
//!
//! The probe is a CreateTopics without topics, which needs no right and changes nothing. A broker forwards it to the active
//! controller. Klamm responds only once the broker has applied the metadata that the controller had then, so a client
//! sees all earlier changes, whichever broker it has chosen.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use klamm_protocol::Str;
use klamm_protocol::messages::create_topics::CreateTopicsRequest;
use klamm_protocol::messages::metadata::{MetadataRequest, MetadataResponse};
use klamm_support::Dial;
use klamm_support::sync::lock;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::connection::{Connection, ConnectionError};

/// A probe has this head start before the next broker gets one too.
const HEAD_START: Duration = Duration::from_millis(500);

/// Longer than the election of a controller. Without a majority, clients can still read and write, so the search ends.
const SEARCH_TIME: Duration = Duration::from_secs(4);

/// How long the result of a search is used.
const RESULT_LIFETIME: Duration = Duration::from_secs(2);

/// The same after a search that has timed out, so that a client without a controller does not wait most of the time.
const TIMEOUT_LIFETIME: Duration = Duration::from_secs(10);

/// The broker in contact with the controller, shared by a cluster and its siblings.
#[derive(Debug)]
pub(crate) struct ControllerContact {
    dial: Arc<dyn Dial>,
    client_id: Str,
    /// Locked during a search, so that simultaneous requests share one.
    latest: Mutex<Option<LatestSearch>>,
    /// When [`ControllerContact::has_fenced`] last found a fenced broker.
    fence_noticed: std::sync::Mutex<Option<Instant>>,
}

#[derive(Debug)]
struct LatestSearch {
    result: Result<ProbedBroker, SearchError>,
    /// The ids of the brokers that are not fenced, if the search has succeeded.
    listed: Option<BTreeSet<i32>>,
    began: Instant,
    valid_until: Instant,
}

/// A broker that has responded to the probe.
#[derive(Clone, Debug)]
struct ProbedBroker {
    address: String,
    /// Only probes use it, since one without a response blocks its connection.
    connection: Connection,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SearchError {
    /// The probes got no response in time.
    TimedOut,
    /// Every connection failed.
    Unreachable,
}

/// The result of [`ControllerContact::choose`].
#[derive(Default)]
pub(crate) struct BrokerChoice {
    /// `None` if no broker has responded to a probe.
    pub(crate) address: Option<String>,
    /// That broker's list of brokers, after a search.
    pub(crate) brokers: Option<MetadataResponse>,
}

impl ControllerContact {
    pub(crate) fn new(dial: Arc<dyn Dial>, client_id: Str) -> ControllerContact {
        ControllerContact {
            dial,
            client_id,
            latest: Mutex::new(None),
            fence_noticed: std::sync::Mutex::new(None),
        }
    }

    /// Chooses the same broker as before if that is still in contact, and otherwise one of `addresses`, in their order.
    pub(crate) async fn choose(&self, mut addresses: Vec<String>) -> BrokerChoice {
        let mut latest = self.latest.lock().await;
        let earlier = latest.as_ref().and_then(|search| search.result.clone().ok());
        if (latest.as_ref()).is_some_and(|search| Instant::now() < search.valid_until) {
            return BrokerChoice {
                address: earlier.map(|broker| broker.address),
                brokers: None,
            };
        }
        if let Some(earlier) = &earlier {
            addresses.retain(|address| *address != earlier.address);
            addresses.insert(0, earlier.address.clone());
        }
        let began = Instant::now();
        let (result, brokers, lifetime) = match self.search(&addresses, earlier).await {
            Ok((broker, brokers)) => (Ok(broker), Some(brokers), RESULT_LIFETIME),
            Err(SearchError::Unreachable) => (Err(SearchError::Unreachable), None, RESULT_LIFETIME),
            Err(SearchError::TimedOut) => (Err(SearchError::TimedOut), None, TIMEOUT_LIFETIME),
        };
        let address = result.as_ref().ok().map(|broker| broker.address.clone());
        let ids = |metadata: &MetadataResponse| metadata.brokers.iter().map(|one| one.node_id).collect();
        *latest = Some(LatestSearch {
            result,
            listed: brokers.as_ref().map(ids),
            began,
            valid_until: Instant::now() + lifetime,
        });
        BrokerChoice { address, brokers }
    }

    /// Whether a search after `since` has shown that the controller has fenced this broker.
    pub(crate) async fn has_fenced(&self, id: i32, since: Instant) -> bool {
        let latest = self.latest.lock().await;
        let search = latest.as_ref().filter(|search| search.began >= since);
        let listed = search.and_then(|search| search.listed.as_ref());
        let is_fenced = listed.is_some_and(|listed| !listed.contains(&id));
        if is_fenced {
            *lock(&self.fence_noticed) = Some(Instant::now());
        }
        is_fenced
    }

    /// When a request was last given up because its broker was fenced.
    pub(crate) fn fence_noticed(&self) -> Option<Instant> {
        *lock(&self.fence_noticed)
    }

    /// Makes the next request search again, after the chosen broker has failed.
    pub(crate) fn expire(&self) {
        // A search that holds the lock replaces the result anyway.
        if let Ok(mut latest) = self.latest.try_lock() {
            *latest = None;
        }
    }

    /// Whether the probes of the latest search have got no response.
    pub(crate) async fn has_timed_out(&self) -> bool {
        let latest = self.latest.lock().await;
        (latest.as_ref()).is_some_and(|search| matches!(search.result, Err(SearchError::TimedOut)))
    }

    /// Probes the addresses in turn, and then again: a healthy broker may have forwarded the first probe to a controller
    /// that was just cut off.
    async fn search(
        &self,
        addresses: &[String],
        mut earlier: Option<ProbedBroker>,
    ) -> Result<(ProbedBroker, MetadataResponse), SearchError> {
        let mut deadline = pin!(sleep(SEARCH_TIME));
        let mut probes = JoinSet::new();
        let mut failed = BTreeSet::new();
        let mut turns = addresses.iter().cycle();
        loop {
            let mut round = turns.by_ref().take(addresses.len());
            let address = round.find(|address| !failed.contains(*address));
            let address = address.ok_or(SearchError::Unreachable)?.clone();
            let open = earlier.take_if(|broker| broker.address == address);
            let dial = Arc::clone(&self.dial);
            let client_id = self.client_id.clone();
            probes.spawn(async move {
                let probed = probe(&*dial, client_id, &address, open).await;
                probed.map_err(|_| address)
            });
            tokio::select! {
                biased;
                Some(Ok(probed)) = probes.join_next() => match probed {
                    Ok(found) => return Ok(found),
                    Err(address) => drop(failed.insert(address)),
                },
                () = &mut deadline => return Err(SearchError::TimedOut),
                () = sleep(HEAD_START) => {}
            }
        }
    }
}

/// Sends the probe, and then asks for the brokers. The search sets the time limit.
async fn probe(
    dial: &dyn Dial,
    client_id: Str,
    address: &str,
    open: Option<ProbedBroker>,
) -> Result<(ProbedBroker, MetadataResponse), ConnectionError> {
    let broker = match open.filter(|broker| !broker.connection.is_broken()) {
        Some(broker) => broker,
        None => ProbedBroker {
            address: address.to_owned(),
            connection: Connection::dial(dial, address, client_id, 2 * SEARCH_TIME).await?,
        },
    };
    let no_topics = CreateTopicsRequest {
        topics: Vec::new(),
        timeout_ms: 30_000,
        validate_only: true,
    };
    broker.connection.call(&no_topics, Duration::MAX).await?;
    let only_brokers = MetadataRequest {
        topics: Some(Vec::new()),
        allow_auto_topic_creation: false,
        ..Default::default()
    };
    let metadata = broker.connection.call(&only_brokers, Duration::MAX).await?;
    Ok((broker, metadata))
}
