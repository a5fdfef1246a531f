//! [`Observer`] collects metrics and health data. It delays no request: it reads the control plane in short steps, and
//! does not wait for a disk that hangs.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use klamm_consensus::MetadataImage;
use klamm_storage::io_queue::{IoQueue, IoStats};
use klamm_support::clock::unix_ms;
use tokio::sync::{Mutex, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::clients::ClientLoad;
use super::meters::{ErrorCount, RequestLatencies};
use super::shards::ShardSlot;
use super::shared::ServerState;
use super::time_slice::TimeSlice;
use crate::config::BrokerConfig;
use crate::control_plane::metrics::{MetricsSnapshot, PlacementMetrics, RecordTimestamps, TimestampLookup};

/// How long an observation reads record timestamps from disk, for lags in time. The rest is left to
/// [`MetricsSnapshot::take_undated`].
const READ_TIMEOUT: Duration = Duration::from_millis(200);

/// Reads the state of a running broker from inside its process.
#[derive(Clone)]
pub struct Observer {
    shared: Arc<ServerState>,
    /// Locked for one observation at a time.
    times: Arc<Mutex<LagTimestamps>>,
}

/// The record timestamps for consumer lag in time, and other results that are kept between observations.
#[derive(Default)]
struct LagTimestamps {
    known: RecordTimestamps,
    placement: PlacementMetrics,
    /// A thread that reads further timestamps.
    more: Option<JoinHandle<RecordTimestamps>>,
}

/// All metrics of a broker at one moment.
#[derive(Default)]
pub struct BrokerMetrics {
    /// The metrics from the control plane.
    pub snapshot: MetricsSnapshot,
    /// The time of the snapshot, in milliseconds since 1970.
    pub now_ms: i64,
    /// The latencies of completed requests.
    pub latencies: Vec<RequestLatencies>,
    /// Errors in their responses.
    pub errors: Vec<ErrorCount>,
    /// Requests that were not supported, by the name of their API; `unknown` where the key is not one of Kafka's.
    pub refused: Vec<(&'static str, u64)>,
    /// The load of each client.
    pub clients: Vec<ClientLoad>,
    /// Open connections.
    pub connections: usize,
    /// The number of connections that the broker would still accept, and their maximum.
    pub places: (usize, usize),
    /// Bytes of responses that their clients have not read yet.
    pub unsent_bytes: usize,
    /// Requests that were traced, and those of them whose spans were lost.
    pub traced: (u64, u64),
    /// Connections that have ended, by reason.
    pub ended: Vec<(&'static str, u64)>,
    /// Bytes of received requests.
    pub received_bytes: u64,
    /// Bytes of sent responses.
    pub sent_bytes: u64,
    /// Bytes of requests that are being read or handled, and their limit.
    pub request_bytes: (usize, usize),
    /// Bytes of requests on a controller's listeners, which have a separate budget of the same size.
    pub node_request_bytes: usize,
    /// The work of the disks, by log directory; the metadata log has an entry of its own.
    pub disks: Vec<DiskMetrics>,
    /// The setting transaction.max.timeout.ms.
    pub transaction_ms_max: i64,
    /// The CPU time under the lock of each shard, estimated from samples.
    pub shards_busy: Vec<Duration>,
    /// The CPU time under the lock of the control plane, which handles everything but Produce, Fetch and replication.
    pub node_busy: Duration,
}

/// The disk work for one log directory.
#[derive(Clone, Debug)]
pub struct DiskMetrics {
    /// The directory; `None` for the metadata log.
    pub path: Option<PathBuf>,
    /// Bytes that wait to be written.
    pub queued_bytes: usize,
    /// Write rounds, and the microseconds that they took.
    pub writes: (u64, u64),
    /// Syncs of logs, and the microseconds that they took.
    pub syncs: (u64, u64),
}

impl Observer {
    pub(super) fn new(shared: Arc<ServerState>) -> Observer {
        let times = Arc::default();
        Observer { shared, times }
    }

    /// Returns once all state machines can be locked.
    pub fn touch(&self) {
        self.shared.driver.touch_quorum();
        self.shared.driver.inspect(|_| ());
        self.shared
            .driver
            .shards
            .all()
            .iter()
            .for_each(|slot| slot.with(|_| ()));
    }

    /// The broker's current settings, and whether it has the lowest id of the active brokers. That broker does the work
    /// that a cluster needs once.
    pub fn standing(&self) -> (Arc<BrokerConfig>, bool) {
        self.shared.driver.inspect(|control_plane| {
            let first = control_plane.image().brokers().find(|broker| broker.is_active());
            let is_first = first.is_some_and(|first| first.id.0 == control_plane.config().node_id);
            (Arc::clone(control_plane.config()), is_first)
        })
    }

    /// The cluster's metadata, as this node knows it.
    pub fn image(&self) -> Arc<MetadataImage> {
        self.shared.driver.image()
    }

    /// The cluster's metadata while this broker has a session with the controller. Without one, it may be of any age.
    pub fn image_in_session(&self) -> Option<Arc<MetadataImage>> {
        (self.shared.driver).inspect(|control_plane| {
            control_plane
                .is_in_session()
                .then(|| Arc::clone(control_plane.image()))
        })
    }

    /// Changes whenever [`Observer::image`] does.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.shared.driver.changes.subscribe()
    }

    /// Returns once a client has asked for an offset outside a log, also if that was before the call. Its group is about to
    /// commit past the gap. Only one caller may wait.
    pub async fn out_of_range(&self) {
        self.shared.meters.out_of_range.notified().await;
    }

    /// Reads all metrics.
    pub async fn figures(&self) -> BrokerMetrics {
        let (shared, driver) = (&self.shared, &self.shared.driver);
        let mut reading = self.times.lock().await;
        reading.gather().await;
        let mut snapshot = MetricsSnapshot::new(std::mem::take(&mut reading.known));
        let mut slice = TimeSlice::begin();
        while driver.inspect(|control_plane| control_plane.collect_metrics(&mut snapshot)) {
            slice.pass().await;
        }
        snapshot.add_placement(&mut reading.placement);
        let unread = snapshot.take_unread();
        if !unread.is_empty() && reading.more.is_none() {
            reading.more = Some(tokio::task::spawn_blocking(move || read(unread)));
            reading.gather().await;
            snapshot.learn(&reading.known);
        }
        reading.known.extend(snapshot.take_times());
        drop(reading);
        snapshot.shard_waits = driver.shards.all().iter().map(ShardSlot::waits).collect();
        snapshot.keys = shared.certificates.statuses();
        driver.peers.dialers.report(&mut snapshot.keys);
        let config = driver.config();
        let paths = std::iter::once(None).chain(config.log_dirs.iter().cloned().map(Some));
        let disks = paths.zip(driver.disks.by_io_queue()).map(|(path, writers)| {
            let total = |of: fn(&IoQueue) -> IoStats| {
                let all = writers.clone().map(of);
                all.fold((0, 0), |(count, took_us), done| {
                    (count + done.count, took_us + done.took_us)
                })
            };
            DiskMetrics {
                path,
                queued_bytes: writers.clone().map(IoQueue::queued_bytes).sum(),
                writes: total(IoQueue::writes),
                syncs: total(IoQueue::syncs),
            }
        });
        let (received_bytes, sent_bytes) = shared.meters.bytes();
        let request_bytes = shared.for_clients.memory.used();
        BrokerMetrics {
            snapshot,
            now_ms: unix_ms(),
            latencies: shared.meters.latencies(),
            errors: shared.meters.errors(),
            refused: shared.disconnects.refused(),
            clients: shared.clients.loads(),
            connections: driver.mailboxes.count(),
            places: shared.gate.places(&config),
            unsent_bytes: shared.unsent.bytes(),
            traced: driver.spans.counts(),
            ended: shared.disconnects.counts(),
            received_bytes,
            sent_bytes,
            request_bytes: (request_bytes, shared.network.queued_max_request_bytes),
            node_request_bytes: shared.for_nodes.memory.used(),
            disks: disks.collect(),
            transaction_ms_max: i64::from(config.transactions.max_timeout_ms),
            shards_busy: driver.shards.all().iter().map(|slot| slot.busy.total()).collect(),
            node_busy: driver.busy.total(),
        }
    }
}

impl LagTimestamps {
    /// Collects the timestamps that the thread has read, if it finishes soon.
    async fn gather(&mut self) {
        let Some(more) = &mut self.more else { return };
        if let Ok(read) = timeout(2 * READ_TIMEOUT, more).await {
            self.more = None;
            // If the thread failed, the times are read again next time.
            self.known.extend(read.unwrap_or_default());
        }
    }
}

/// Reads the times, however long that takes.
fn read(unread: Vec<TimestampLookup>) -> RecordTimestamps {
    let began = Instant::now();
    let in_time = unread.into_iter().take_while(|_| began.elapsed() < READ_TIMEOUT);
    in_time.filter_map(TimestampLookup::read).collect()
}
