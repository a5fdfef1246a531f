//! [`SessionLog`]: the console's sessions, which the brokers share through a topic.
//!
//! A node reads to the end of the topic before it admits a request, so a sign-out counts everywhere once it is
//! acknowledged. But operators need the console most while the cluster is failing. So while the topic is not available,
//! a node goes on with the sessions that it knows, applies its own records at once, and writes them when it can.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Once, Weak};
use std::time::Duration;

use bytes::Bytes;
use klamm_client::admin::{NewTopic, TimeSpec};
use klamm_client::consumer::{ConsumerOptions, StartPosition};
use klamm_client::producer::{ProducerOptions, ProducerRecord};
use klamm_client::{Admin, Cluster, Consumer, Error, Options, Producer};
use klamm_protocol::Str;
use klamm_support::clock::unix_ms;
use klamm_support::sync::lock;
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep, timeout};

use super::config::AGE_MS_MAX;
use super::sessions::{RecordCipher, SessionRecord, SessionTable, SignOnSession};

/// Standbys and mirrors do not copy a topic with this prefix.
const TOPIC: Str = Str::from_static("__klamm_sessions");

/// How long a request waits for the topic, if this node knows its session.
const SHORT_WAIT: Duration = Duration::from_secs(2);

/// How long any other request waits for the topic.
const LONG_WAIT: Duration = Duration::from_secs(8);

/// How often the topic is read without a request, so that streams end with their sessions. Also the pause after a
/// failed write.
const INTERVAL: Duration = Duration::from_secs(2);

/// The wait of one Fetch. The reader fetches only records that it knows to exist.
const FETCH_WAIT: Duration = Duration::from_millis(100);

pub(crate) struct SessionLog {
    options: Options,
    cluster: OnceCell<Cluster>,
    cipher: RecordCipher,
    table: Mutex<SessionTable>,
    /// Until the topic was read to its end once, the table may lack the end of any session. Only these ids count
    /// meanwhile, which this node has begun. `None` afterwards.
    trusted_while_loading: Mutex<Option<BTreeSet<String>>>,
    reader: tokio::sync::Mutex<TopicReader>,
    is_unavailable: AtomicBool,
    follower: Once,
}

#[derive(Default)]
struct TopicReader {
    consumer: Option<Consumer>,
    /// All records from before this time are applied.
    complete_at: Option<Instant>,
}

impl SessionLog {
    /// Does nothing before the first session or cookie.
    pub(super) fn new(cipher: RecordCipher, max_age_ms: i64, options: Options) -> Arc<SessionLog> {
        Arc::new(SessionLog {
            options,
            cluster: OnceCell::new(),
            cipher,
            table: Mutex::new(SessionTable::new(max_age_ms)),
            trusted_while_loading: Mutex::new(Some(BTreeSet::new())),
            reader: tokio::sync::Mutex::default(),
            is_unavailable: AtomicBool::new(false),
            follower: Once::new(),
        })
    }

    /// A valid session, by the records that this node has read so far.
    pub(super) fn cached(&self, id: &str) -> Option<Arc<SignOnSession>> {
        let is_trusted = lock(&self.trusted_while_loading)
            .as_ref()
            .is_none_or(|own| own.contains(id));
        lock(&self.table)
            .find(id, unix_ms())
            .filter(|_| is_trusted)
            .cloned()
    }

    /// A valid session, by all records of the topic if it is available.
    pub(super) async fn find(self: &Arc<Self>, id: &str) -> Option<Arc<SignOnSession>> {
        let is_known = self.cached(id).is_some();
        match (is_known, self.is_unavailable.load(Ordering::Relaxed)) {
            (true, true) => {}
            (true, false) | (false, true) => self.catch_up(SHORT_WAIT).await,
            (false, false) => self.catch_up(LONG_WAIT).await,
        }
        self.cached(id)
    }

    pub(crate) async fn list(self: &Arc<Self>) -> Vec<Arc<SignOnSession>> {
        self.catch_up(SHORT_WAIT).await;
        lock(&self.table).list(unix_ms())
    }

    /// Begins a session; false if there are too many.
    pub(super) async fn begin(self: &Arc<Self>, session: SignOnSession) -> bool {
        self.catch_up(SHORT_WAIT).await;
        let id = session.id.clone();
        let record = lock(&self.table).begin(session, unix_ms());
        let Some(record) = record else {
            return false;
        };
        if let Some(own) = lock(&self.trusted_while_loading).as_mut() {
            own.insert(id);
        }
        self.publish(record).await;
        true
    }

    /// Replaces a session with its renewal, unless it has ended meanwhile.
    pub(super) async fn renew(self: &Arc<Self>, session: SignOnSession) {
        self.publish(SessionRecord::Session(session)).await;
    }

    pub(super) async fn end(self: &Arc<Self>, id: &str) {
        let record = lock(&self.table).end(id, unix_ms());
        if let Some(record) = record {
            self.publish(record).await;
        }
    }

    /// Ends all sessions of a user. Returns whether the other nodes can know that already.
    pub(crate) async fn end_user(self: &Arc<Self>, user: &str) -> bool {
        self.catch_up(SHORT_WAIT).await;
        let record = lock(&self.table).end_user(user, unix_ms());
        self.publish(record).await
    }

    /// Applies a record, and returns whether it was written in time. If not, the attempts to write it go on.
    async fn publish(self: &Arc<Self>, record: SessionRecord) -> bool {
        let value = Bytes::from(self.cipher.seal(&record));
        lock(&self.table).apply(record, unix_ms());
        let log = Arc::clone(self);
        let writer = tokio::spawn(async move {
            let mut has_warned = false;
            while let Err(error) = log.write(value.clone()).await {
                if !std::mem::replace(&mut has_warned, true) {
                    tracing::warn!(
                        "console: a sign-in or sign-out counts only on this broker until {TOPIC} can be written: {error}"
                    );
                }
                sleep(INTERVAL).await;
            }
        });
        let is_unavailable = self.is_unavailable.load(Ordering::Relaxed);
        let wait = if is_unavailable { SHORT_WAIT } else { LONG_WAIT };
        matches!(timeout(wait, writer).await, Ok(Ok(())))
    }

    async fn write(&self, value: Bytes) -> Result<(), Error> {
        let cluster = self.cluster().await?;
        if let Err(Error::NoTopic { .. }) = cluster.leader(&TOPIC, 0).await {
            Admin::new(cluster.clone()).create_replicated(new_topic()).await?;
        }
        let options = ProducerOptions {
            linger: Duration::ZERO,
            delivery_timeout: LONG_WAIT,
            create_topics: false,
            ..ProducerOptions::default()
        };
        let record = ProducerRecord {
            topic: TOPIC,
            partition: Some(0),
            value: Some(value),
            ..ProducerRecord::default()
        };
        let producer = Producer::start(cluster.clone(), options);
        producer.send(record).await?.written().await?;
        Ok(())
    }

    /// Reads to the end of the topic, or notes that it is not available.
    async fn catch_up(self: &Arc<Self>, within: Duration) {
        self.start_following();
        let problem = match timeout(within, self.read_to_end()).await {
            Ok(result) => result.err().map(|error| error.to_string()),
            Err(_) => Some("its leader does not respond".to_owned()),
        };
        let was_unavailable = self.is_unavailable.swap(problem.is_some(), Ordering::Relaxed);
        if let Some(problem) = problem.filter(|_| !was_unavailable) {
            tracing::warn!(
                "console: sign-ins and sign-outs on other brokers are not seen until {TOPIC} can be read: {problem}"
            );
        }
    }

    fn start_following(self: &Arc<Self>) {
        let start = || drop(tokio::spawn(follow(Arc::downgrade(self))));
        self.follower.call_once(start);
    }

    async fn read_to_end(&self) -> Result<(), Error> {
        let requested_at = Instant::now();
        let mut reader = self.reader.lock().await;
        // The requests that have waited together share one read, so a flood of cookies causes no flood of Kafka requests.
        if reader.complete_at.is_some_and(|at| at > requested_at) {
            return Ok(());
        }
        let began = Instant::now();
        let cluster = self.cluster().await?;
        let requested = [((TOPIC, 0), TimeSpec::Latest)].into();
        let end = match Admin::new(cluster.clone()).offsets(&requested).await {
            Err(Error::NoTopic { .. }) => 0,
            found => found?.into_values().find_map(|found| found.offset).unwrap_or(0),
        };
        // The topic was deleted, or has lost records. It does no harm to apply a record twice.
        if reader
            .consumer
            .as_ref()
            .is_some_and(|consumer| position(consumer) > end)
        {
            reader.consumer = None;
        }
        let consumer = reader.consumer.get_or_insert_with(|| new_consumer(cluster));
        while position(consumer) < end {
            let records = consumer.poll(FETCH_WAIT).await?;
            let records = records
                .iter()
                .filter_map(|record| self.cipher.open(record.value.as_ref()?));
            records.for_each(|record| lock(&self.table).apply(record, unix_ms()));
        }
        reader.complete_at = Some(began);
        *lock(&self.trusted_while_loading) = None;
        Ok(())
    }

    async fn cluster(&self) -> Result<&Cluster, Error> {
        self.cluster
            .get_or_try_init(|| Cluster::connect(self.options.clone()))
            .await
    }
}

/// Keeps the table current between requests.
async fn follow(log: Weak<SessionLog>) {
    loop {
        sleep(INTERVAL).await;
        let Some(log) = log.upgrade() else {
            return;
        };
        lock(&log.table).expire(unix_ms());
        let has_sessions = !lock(&log.table).is_empty();
        if has_sessions || log.is_unavailable.load(Ordering::Relaxed) {
            log.catch_up(LONG_WAIT).await;
        }
    }
}

fn new_topic() -> NewTopic {
    let retention_ms = AGE_MS_MAX.to_string();
    let configs = [
        ("cleanup.policy", "delete"),
        ("retention.ms", retention_ms.as_str()),
        ("retention.bytes", "-1"),
        ("segment.ms", "86400000"),
        // A sign-out has to survive a power cut, and has to work while only one replica is left.
        ("flush.messages", "1"),
        ("min.insync.replicas", "1"),
    ];
    NewTopic {
        name: TOPIC,
        partitions: Some(1),
        configs: configs
            .map(|(name, value)| (name.to_owned().into(), value.to_owned().into()))
            .to_vec(),
        ..NewTopic::default()
    }
}

fn new_consumer(cluster: &Cluster) -> Consumer {
    let options = ConsumerOptions {
        start: TimeSpec::Earliest,
        max_wait: FETCH_WAIT,
        ..ConsumerOptions::default()
    };
    let mut consumer = Consumer::new(cluster, options);
    consumer.assign([((TOPIC, 0), StartPosition::Time(TimeSpec::Earliest))]);
    consumer
}

fn position(consumer: &Consumer) -> i64 {
    consumer.positions().into_values().next().unwrap_or(0)
}
