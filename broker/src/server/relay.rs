//! Carries the requests of a tunnelled client to the brokers that [`crate::relay`] chooses, and their responses back.
//!
//! A client's connection has a task with its own connections to those brokers. They carry the client's frames
//! unchanged, one at a time. After any failure the client's connection is closed, as if the other broker had closed it.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use klamm_protocol::frame::{self, RequestHeader};
use klamm_protocol::ids::BrokerId;
use klamm_support::{Dial, Stream};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::sync::{Semaphore, SemaphorePermit, mpsc};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::driver::Driver;
use super::mailboxes::Mailbox;
use super::memory::MemoryCharge;
use crate::base::limits::{
    IN_FLIGHT_MAX, RELAYED_BYTES_FREE, RELAYED_MEMORY_WAIT, RELAYED_RESPONSE_TIME, RESPONSE_BYTES_MAX,
};
use crate::codec::{Inbound, Outbound, Request, Response};
use crate::metadata::brokers::peer_in;
use crate::peers::Channel;
use crate::relay::{self, Routes};
use crate::{CloseReason, ConnectionInfo};

/// Longest time to connect to a broker and log in.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The budget for all requests that wait for other brokers. These brokers may throttle a client for minutes,
/// so the frames must not stay in the budget that other clients need.
static REQUESTS: ByteBudget = ByteBudget::new(128 << 20);

/// The budget for all responses, from their first byte until their clients have read them. The largest possible
/// response fits.
static RESPONSES: ByteBudget = ByteBudget::new(128 << 20);

/// A budget for frames. A frame counts until the last slice of it is dropped.
struct ByteBudget(Semaphore);

/// A frame with its part of a [`ByteBudget`].
struct ChargedFrame {
    frame: Bytes,
    _part: SemaphorePermit<'static>,
}

impl AsRef<[u8]> for ChargedFrame {
    fn as_ref(&self) -> &[u8] {
        &self.frame
    }
}

impl ByteBudget {
    const fn new(bytes: usize) -> ByteBudget {
        ByteBudget(Semaphore::const_new(bytes))
    }

    /// Charges a request to the budget; `None` if it does not fit. The request is in memory already, so it
    /// cannot wait.
    fn keep(&'static self, frame: Bytes) -> Option<Bytes> {
        let _part = self.0.try_acquire_many(counted(frame.len())).ok()?;
        Some(Bytes::from_owner(ChargedFrame { frame, _part }))
    }

    /// Reads a response, with its length. It stays in the socket until the budget can hold all of it, at most for
    /// `wait`.
    async fn read(&'static self, stream: &mut (impl AsyncRead + Unpin), wait: Duration) -> io::Result<Bytes> {
        let length = stream.read_u32().await?;
        if length as usize > RESPONSE_BYTES_MAX {
            return Err(io::Error::other(format!("its answer has {length} bytes")));
        }
        let part = timeout(wait, self.0.acquire_many(counted(length as usize))).await?;
        let _part = part.map_err(io::Error::other)?;
        let mut response = length.to_be_bytes().to_vec();
        let body = response.len();
        response.resize(body + length as usize, 0);
        stream.read_exact(&mut response[body..]).await?;
        let frame = response.into();
        Ok(Bytes::from_owner(ChargedFrame { frame, _part }))
    }
}

fn counted(bytes: usize) -> u32 {
    u32::try_from(bytes.saturating_sub(RELAYED_BYTES_FREE)).unwrap_or(u32::MAX)
}

/// The relay of one connection. Dropping it closes the connections to other brokers.
pub(super) struct Relay {
    routes: Routes,
    requests: mpsc::Sender<RelayedRequest>,
    task: JoinHandle<()>,
}

/// A request for other brokers.
struct RelayedRequest {
    sequence: u64,
    header: RequestHeader,
    /// `None` if [`REQUESTS`] could not hold it, or once it is being sent.
    frame: Option<Bytes>,
    brokers: Vec<BrokerId>,
    handling: ResponseHandling,
}

/// How the relay handles the response to a request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ResponseHandling {
    /// The request has no response (acks=0).
    None,
    /// The client gets the response unchanged.
    Passed,
    /// The relay decodes the response, for [`relay::join`] or [`relay::is_misrouted`].
    Read,
}

impl Relay {
    pub(super) fn start(driver: Arc<Driver>, client: ConnectionInfo, mailbox: Arc<Mailbox>) -> Relay {
        let (requests, queue) = mpsc::channel(IN_FLIGHT_MAX);
        let streams = BTreeMap::new();
        let carrier = RelayTask {
            driver,
            client,
            streams,
        };
        Relay {
            routes: Routes::default(),
            requests,
            task: tokio::spawn(carrier.run(queue, mailbox)),
        }
    }

    /// Takes a request, and frees its charge, if other brokers have to handle it. The response arrives in the mailbox.
    pub(super) fn take(
        &mut self,
        driver: &Driver,
        sequence: u64,
        inbound: &Inbound,
        frame: Bytes,
        charge: &mut MemoryCharge,
    ) -> bool {
        let brokers = self.routes.brokers(&driver.image(), &inbound.request);
        if brokers.iter().all(|id| id.0 == driver.config().node_id) {
            return false;
        }
        let handling = match &inbound.request {
            Request::Produce(call) if call.acks == 0 => ResponseHandling::None,
            Request::ShareFetch(_) => ResponseHandling::Read,
            _ if brokers.len() > 1 => ResponseHandling::Read,
            _ => ResponseHandling::Passed,
        };
        // The client id would keep the whole frame in memory.
        let header = RequestHeader {
            client_id: None,
            ..inbound.header
        };
        let frame = REQUESTS.keep(frame);
        drop(charge.take());
        // The queue holds all requests that a connection may have. If the task has ended, it has closed the connection.
        let _ = self.requests.try_send(RelayedRequest {
            sequence,
            header,
            frame,
            brokers,
            handling,
        });
        true
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.task.abort();
    }
}

struct RelayTask {
    driver: Arc<Driver>,
    client: ConnectionInfo,
    streams: BTreeMap<BrokerId, Box<dyn Stream>>,
}

impl RelayTask {
    async fn run(mut self, mut requests: mpsc::Receiver<RelayedRequest>, mailbox: Arc<Mailbox>) {
        while let Some(mut relayed) = requests.recv().await {
            let carried = timeout(RELAYED_RESPONSE_TIME, self.carry(&mut relayed)).await;
            match carried.unwrap_or_else(|late| Err(late.into())) {
                Ok(response) => mailbox.respond(relayed.sequence, response),
                Err(error) => {
                    tracing::debug!("a request cannot be relayed to {:?}: {error}", relayed.brokers);
                    return mailbox.close(CloseReason::RelayFailed);
                }
            }
        }
    }

    async fn carry(&mut self, relayed: &mut RelayedRequest) -> io::Result<Option<Outbound>> {
        let mut frame = relayed.frame.take().ok_or(io::ErrorKind::OutOfMemory)?;
        let (key, version) = (relayed.header.api_key, relayed.header.api_version);
        let length = u32::try_from(frame.len())
            .map_err(io::Error::other)?
            .to_be_bytes();
        let mut responses = Vec::new();
        for broker in &relayed.brokers {
            let stream = match self.streams.entry(*broker) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(place) => {
                    place.insert(timeout(CONNECT_TIMEOUT, open(&self.driver, &self.client, *broker)).await??)
                }
            };
            stream
                .write_all_buf(&mut Buf::chain(&length[..], &frame[..]))
                .await?;
            stream.flush().await?;
            if relayed.brokers.last() == Some(broker) {
                // The client chooses how long a response takes, and other clients may wait for this memory.
                frame = Bytes::new();
            }
            // A request that holds part of the budget must not wait for more: it might wait for itself, and
            // block all later requests.
            let wait = if responses.is_empty() {
                RELAYED_MEMORY_WAIT
            } else {
                Duration::ZERO
            };
            responses.push(match relayed.handling {
                ResponseHandling::None => continue,
                ResponseHandling::Passed => Response::Joined(Ok(vec![RESPONSES.read(stream, wait).await?])),
                ResponseHandling::Read => {
                    let reply = RESPONSES.read(stream, wait).await?.slice(length.len()..);
                    Response::decode(key, version, reply).map_err(io::Error::other)?
                }
            });
        }
        let correlation_id = relayed.header.correlation_id;
        let response = responses.into_iter().reduce(relay::join);
        Ok(response.map(|response| Outbound {
            version,
            correlation_id,
            response,
        }))
    }
}

/// Connects to a broker with the login of this one, and introduces the client.
async fn open(driver: &Driver, client: &ConnectionInfo, broker: BrokerId) -> io::Result<Box<dyn Stream>> {
    let config = driver.config();
    let peer = peer_in(&driver.image(), &config, broker).ok_or(io::ErrorKind::AddrNotAvailable)?;
    let connector = driver
        .peers
        .dialers
        .dialer(&config.security.nodes, Channel::Coordinator)
        .await;
    let mut stream = connector.dial(&format!("{}:{}", peer.host, peer.port)).await?;
    let parts = frame::encode_request(relay::INTRODUCTION, 0, 0, None, &relay::introduction(client));
    stream
        .write_all(&parts.map_err(io::Error::other)?.concat())
        .await?;
    Ok(stream)
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    /// A frame with its length field, of which `counted` bytes count against the budget.
    fn frame(counted: usize) -> Vec<u8> {
        let length = RELAYED_BYTES_FREE + counted;
        [
            &u32::try_from(length).unwrap().to_be_bytes()[..],
            &vec![7; length],
        ]
        .concat()
    }

    #[test]
    fn a_request_beyond_the_budget_is_refused_and_a_heartbeat_still_passes() {
        static BUDGET: ByteBudget = ByteBudget::new(100);
        let keep = |counted| BUDGET.keep(Bytes::from(frame(counted)).slice(4..));
        let first = keep(60).unwrap();
        assert!(keep(41).is_none());
        let _second = keep(40).unwrap();
        assert!(keep(1).is_none() && keep(0).is_some());
        drop(first);
        assert!(keep(60).is_some());
    }

    #[tokio::test]
    async fn a_response_waits_until_earlier_ones_have_left_and_a_heartbeat_does_not() {
        static BUDGET: ByteBudget = ByteBudget::new(100);
        let (large, small) = (frame(60), frame(0));
        let unsent = BUDGET
            .read(&mut &large[..], RELAYED_MEMORY_WAIT)
            .await
            .unwrap()
            .slice(10..20);
        let mut stream = &large[..];
        let mut second = pin!(BUDGET.read(&mut stream, RELAYED_MEMORY_WAIT));
        assert!(
            second
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop()))
                .is_pending()
        );
        assert_eq!(
            BUDGET.read(&mut &small[..], RELAYED_MEMORY_WAIT).await.unwrap(),
            small
        );
        drop(unsent);
        assert_eq!(second.await.unwrap(), large);
    }

    #[tokio::test]
    async fn a_truncated_response_frees_its_budget() {
        static BUDGET: ByteBudget = ByteBudget::new(100);
        assert!(
            BUDGET
                .read(&mut &frame(100)[..50], RELAYED_MEMORY_WAIT)
                .await
                .is_err()
        );
        assert_eq!(BUDGET.0.available_permits(), 100);
    }

    #[test]
    fn the_longest_response_fits() {
        assert!(RESPONSE_BYTES_MAX <= RESPONSES.0.available_permits());
    }
}
