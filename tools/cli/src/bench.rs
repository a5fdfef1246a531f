//! `klamm bench`: measures a cluster with records of its own, in a topic of its own.
//!
//! A record's latency counts from when it was due, not from when it was sent. So a cluster that blocks the
//! producer does not look fast.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use hdrhistogram::Histogram;
use klamm_client::admin::{NewTopic, TimeSpec};
use klamm_client::consumer::{ConsumerOptions, StartPosition};
use klamm_client::producer::{Delivery, ProducerOptions, ProducerRecord};
use klamm_client::{Admin, Cluster, Consumer, Error, Producer};
use klamm_protocol::record::Compression;
use klamm_protocol::{ErrorCode, Str};
use serde_json::json;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

use super::produce::{batch_bytes, codec};
use super::{ClusterArgs, Failure, FormatArgs, Table, assignment};
use crate::progress;
use crate::signals::StopSignals;

/// Records that are due in this time are left out: connections are opened, and logs created.
const WARM_UP: Duration = Duration::from_secs(1);

/// How long the producer pauses when no record is due.
const IDLE_SLEEP: Duration = Duration::from_millis(1);

/// Without a rate, the most records and bytes that are sent before the producer checks the clock.
const BURST: u64 = 256;
const BURST_BYTES: usize = 16 << 20;

/// The most bytes that a batch needs around a value.
const FRAMING_BYTES: u32 = 128;

/// How long to wait for the next record, before the rest counts as lost.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The bytes of a record's value that hold the time when it was due.
const DUE_BYTES: usize = size_of::<u64>();

/// The values are parts of this many random bytes, so that codecs find nothing to compress.
const NOISE_BYTES: usize = 1 << 20;

/// Arguments of `klamm bench`.
#[derive(Debug, clap::Args)]
pub struct Bench {
    #[command(flatten)]
    connection: ClusterArgs,
    #[command(flatten)]
    output: FormatArgs,
    /// Target throughput in records per second; unlimited by default.
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    rate: Option<u64>,
    /// The duration in seconds, after one second of warm-up.
    #[arg(long, value_name = "NUMBER", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: u64,
    /// The size of a record's value. Above 1 MB, also raise the topic's limit with --config max.message.bytes=BYTES.
    #[arg(long, value_name = "BYTES", default_value_t = 1024, value_parser = clap::value_parser!(u32).range(8..=100_000_000))]
    record_bytes: u32,
    /// The compression codec: none, gzip, snappy, lz4, zstd.
    #[arg(long, value_name = "CODEC", default_value = "none", value_parser = codec)]
    compression: Compression,
    /// The producer's linger.ms.
    #[arg(long, value_name = "MS", default_value_t = 1, value_parser = clap::value_parser!(u64).range(0..=10_000))]
    linger: u64,
    /// Number of partitions.
    #[arg(long, value_name = "NUMBER", default_value_t = 12, value_parser = clap::value_parser!(i32).range(1..=10_000))]
    partitions: i32,
    /// Number of replicas per partition; the broker's default.replication.factor by default.
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(i16).range(1..))]
    replication_factor: Option<i16>,
    /// A topic configuration, such as flush.messages=1; may be repeated.
    #[arg(long = "config", value_name = "NAME=VALUE", value_parser = assignment)]
    configs: Vec<(String, String)>,
}

/// Runs `klamm bench`. The topic is deleted at the end, also after Ctrl-C.
///
/// # Errors
/// If the cluster refuses a request, or records are lost.
pub(crate) async fn run(arguments: Bench) -> Result<(), Failure> {
    let mut signals = StopSignals::listen()?;
    let cluster = arguments.connection.cluster().await?;
    let admin = Admin::new(cluster.clone());
    let topic = create(&admin, &arguments).await?;
    let measured = tokio::select! {
        measured = measure(&cluster, &topic, &arguments) => measured,
        () = signals.next() => Err(stopped()),
        never = progress::show_elapsed(WARM_UP + Duration::from_secs(arguments.seconds)) => match never {},
    };
    let delete = async {
        for (_, deleted) in admin.delete_topics(std::slice::from_ref(&topic)).await? {
            deleted?;
        }
        Ok::<_, Error>(())
    };
    let deleted = tokio::select! {
        deleted = delete => deleted.map_err(|error| error.to_string()),
        () = signals.again() => Err("stopped".to_owned()),
    };
    if let Err(why) = deleted {
        eprintln!("klamm: cannot delete topic {topic}, so delete it manually: {why}");
    }
    let (written, read) = measured.map_err(|failure| match failure {
        // The usual advice would change a topic that is deleted by now.
        Failure::Cluster(error) if error.code() == Some(ErrorCode::MESSAGE_TOO_LARGE) => {
            Failure::Message(format!(
                "records of {} bytes are too large for the topic\nadd --config max.message.bytes={}",
                arguments.record_bytes,
                // Values that cannot be compressed grow a little.
                arguments.record_bytes + arguments.record_bytes / 64 + FRAMING_BYTES
            ))
        }
        failure => failure,
    })?;
    if cfg!(debug_assertions) {
        eprintln!("klamm: this binary is not optimised: to measure, build it and the broker with --release");
    }
    let mut table = Table::new(&[
        "records",
        "per_second",
        "mb_per_second",
        "p50_ms",
        "p99_ms",
        "p99.9_ms",
        "max_ms",
    ]);
    for (what, tally) in [("written", written), ("read", read)] {
        let per_second = tally.per_second();
        // Without a rate, records mostly wait in this process.
        let ms = |quantile| {
            let took_us = tally.times_us.value_at_quantile(quantile) as f64;
            arguments.rate.map(|_| rounded(took_us / 1e3)).into()
        };
        table.row([
            json!(what),
            json!(per_second.round() as u64),
            json!(rounded(per_second * f64::from(arguments.record_bytes) / 1e6)),
            ms(0.5),
            ms(0.99),
            ms(0.999),
            ms(1.0),
        ]);
    }
    table.show(arguments.output.format())?;
    Ok(())
}

fn stopped() -> Failure {
    Failure::Message("interrupted before the end".to_owned())
}

fn rounded(value: f64) -> f64 {
    (value * 100.0).round() / 100.0
}

async fn create(admin: &Admin, arguments: &Bench) -> Result<Str, Failure> {
    let name = format!("klamm-bench-{}", klamm_support::clock::unix_us());
    let topic = NewTopic {
        name: name.as_str().into(),
        partitions: Some(arguments.partitions),
        replication_factor: arguments.replication_factor,
        configs: arguments
            .configs
            .iter()
            .map(|(name, value)| (name.as_str().into(), value.as_str().into()))
            .collect(),
        ..Default::default()
    };
    for (_, created) in admin.create_topics(&[topic], false).await? {
        created?;
    }
    // Waits until the cluster has leaders for it.
    Ok(admin
        .topic(&name.as_str().into())
        .await
        .map(|_| name.as_str().into())?)
}

/// How long records took, from when they were due.
struct LatencyStats {
    times_us: Histogram<u64>,
    /// When the last one arrived.
    last: Duration,
}

impl LatencyStats {
    fn new() -> LatencyStats {
        let times_us = Histogram::new(3);
        LatencyStats {
            times_us: times_us.expect("three digits are allowed"),
            last: WARM_UP,
        }
    }

    fn note(&mut self, due: Duration, now: Duration) {
        if due >= WARM_UP {
            let took_us = u64::try_from(now.saturating_sub(due).as_micros()).unwrap_or(u64::MAX);
            self.times_us.record(took_us).expect("the histogram grows");
        }
        self.last = self.last.max(now);
    }

    fn add(&mut self, other: &LatencyStats) {
        self.times_us += &other.times_us;
        self.last = self.last.max(other.last);
    }

    fn per_second(&self) -> f64 {
        let seconds = (self.last - WARM_UP).as_secs_f64();
        self.times_us.len() as f64 / seconds.max(1e-9)
    }
}

/// Writes and reads at the same time. Returns the latencies of the acknowledged records and of the consumed
/// ones.
async fn measure(
    cluster: &Cluster,
    topic: &Str,
    arguments: &Bench,
) -> Result<(LatencyStats, LatencyStats), Failure> {
    let defaults = ProducerOptions::default();
    let options = ProducerOptions {
        buffer_bytes: defaults.buffer_bytes.max(arguments.record_bytes + FRAMING_BYTES),
        compression: arguments.compression,
        batch_bytes: batch_bytes(cluster, topic, arguments.compression).await,
        linger: Duration::from_millis(arguments.linger),
        ..defaults
    };
    let began = Instant::now();
    let (mut written, mut queues) = (JoinSet::new(), Vec::new());
    // The records of a partition are acknowledged in their order.
    for _ in 0..arguments.partitions {
        let (queue, deliveries) = mpsc::unbounded_channel();
        queues.push(queue);
        written.spawn(acknowledge(deliveries, began));
    }
    let load = Load {
        topic: topic.clone(),
        record_bytes: arguments.record_bytes as usize,
        rate: arguments.rate,
        until: WARM_UP + Duration::from_secs(arguments.seconds),
        began,
    };
    let count = Arc::new(AtomicU64::new(u64::MAX));
    let reading = read(cluster, topic, arguments.partitions, began, Arc::clone(&count));
    let mut producer = Producer::start(cluster.sibling(), options);
    producer.allow_records_up_to(usize::MAX);
    let (ended, sent) = oneshot::channel();
    let _sender = TaskThread::start(async move {
        let result = async {
            let sent = load.send(&producer, &queues).await?;
            producer.flush().await?;
            count.store(sent, Ordering::Release);
            Ok::<_, Failure>(())
        };
        // The receiver is gone after Ctrl-C, or after an error of the others.
        let _ = ended.send(result.await);
    });
    let writing = async {
        let mut all = LatencyStats::new();
        while let Some(tally) = written.join_next().await {
            all.add(&tally.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))?);
        }
        Ok::<_, Failure>(all)
    };
    let sending = async {
        sent.await
            .map_err(|_| Failure::Message("the producer has ended".to_owned()))?
    };
    let ((), written, read) = tokio::try_join!(sending, writing, reading)?;
    Ok((written, read))
}

/// Work on a thread of its own, with the timers of this runtime. Dropping this cancels the work and waits for the
/// thread, as a timer panics once its runtime has ended.
struct TaskThread(Option<(oneshot::Sender<()>, JoinHandle<()>)>);

impl TaskThread {
    fn start(work: impl Future<Output = ()> + Send + 'static) -> TaskThread {
        let handle = Handle::current();
        let (cancel, cancelled) = oneshot::channel();
        let thread = std::thread::spawn(move || {
            handle.block_on(async {
                tokio::select! {
                    biased;
                    _ = cancelled => {}
                    () = work => {}
                }
            });
        });
        TaskThread(Some((cancel, thread)))
    }
}

impl Drop for TaskThread {
    fn drop(&mut self) {
        if let Some((cancel, thread)) = self.0.take() {
            drop(cancel);
            // A panic of the thread has been printed, and `measure` has failed for it.
            let _ = thread.join();
        }
    }
}

/// The records to send. All times count from `began`.
struct Load {
    topic: Str,
    record_bytes: usize,
    rate: Option<u64>,
    until: Duration,
    began: Instant,
}

impl Load {
    /// Sends every record when it is due, or late if it falls behind. Returns how many there were.
    ///
    /// # Errors
    /// If a record cannot be sent.
    async fn send(
        &self,
        producer: &Producer,
        queues: &[mpsc::UnboundedSender<(Duration, Delivery)>],
    ) -> Result<u64, Failure> {
        let noise = noise(NOISE_BYTES + self.record_bytes);
        let burst = ((BURST_BYTES / self.record_bytes) as u64).clamp(1, BURST);
        let mut number = 0;
        loop {
            let now = self.began.elapsed().min(self.until);
            let due_now = match self.rate {
                Some(rate) => count_until(now, rate),
                None if now < self.until => number + burst,
                None => number,
            };
            if number >= due_now {
                if now == self.until {
                    return Ok(number);
                }
                tokio::time::sleep(IDLE_SLEEP).await;
                continue;
            }
            while number < due_now {
                // Without a rate, a record is due as soon as the producer has capacity for it.
                let due = self
                    .rate
                    .map_or_else(|| self.began.elapsed(), |rate| due(number, rate));
                let at = usize::try_from(number).unwrap_or(0).wrapping_mul(997) % NOISE_BYTES;
                let mut value = Vec::with_capacity(self.record_bytes);
                value.extend((due.as_nanos() as u64).to_be_bytes());
                value.extend(&noise[at..at + self.record_bytes - DUE_BYTES]);
                let partition = number % queues.len() as u64;
                let record = ProducerRecord {
                    topic: self.topic.clone(),
                    partition: i32::try_from(partition).ok(),
                    value: Some(Bytes::from(value)),
                    ..Default::default()
                };
                let delivery = producer.send(record).await?;
                // Its receiver has ended only after an error, which `measure` returns.
                let _ = queues[partition as usize].send((due, delivery));
                number += 1;
            }
        }
    }
}

/// How many records are due before a moment.
fn count_until(now: Duration, rate: u64) -> u64 {
    u64::try_from((now.as_nanos() * u128::from(rate)).div_ceil(1_000_000_000)).unwrap_or(u64::MAX)
}

fn due(number: u64, rate: u64) -> Duration {
    let nanos = u128::from(number) * 1_000_000_000 / u128::from(rate);
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

fn noise(length: usize) -> Vec<u8> {
    let mut state = 0x2545_f491_4f6c_dd1d_u64;
    let next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state as u8
    };
    std::iter::repeat_with(next).take(length).collect()
}

async fn acknowledge(
    mut deliveries: mpsc::UnboundedReceiver<(Duration, Delivery)>,
    began: Instant,
) -> Result<LatencyStats, Failure> {
    let mut tally = LatencyStats::new();
    while let Some((due, delivery)) = deliveries.recv().await {
        delivery.written().await?;
        tally.note(due, began.elapsed());
    }
    Ok(tally)
}

/// Reads until it has `count` records.
async fn read(
    cluster: &Cluster,
    topic: &Str,
    partitions: i32,
    began: Instant,
    count: Arc<AtomicU64>,
) -> Result<LatencyStats, Failure> {
    let options = ConsumerOptions {
        start: TimeSpec::Earliest,
        ..Default::default()
    };
    let mut consumer = Consumer::new(&cluster.sibling(), options);
    let start = StartPosition::Time(TimeSpec::Earliest);
    consumer.assign((0..partitions).map(|partition| ((topic.clone(), partition), start)));
    let (mut tally, mut read, mut last) = (LatencyStats::new(), 0, Instant::now());
    while read < count.load(Ordering::Acquire) {
        let records = consumer.poll(Duration::from_millis(100)).await?;
        if !records.is_empty() {
            last = Instant::now();
        } else if last.elapsed() > TIMEOUT && count.load(Ordering::Acquire) < u64::MAX {
            let count = count.load(Ordering::Acquire);
            return Err(Failure::Message(format!(
                "{read} of {count} acknowledged records can be read"
            )));
        }
        let now = began.elapsed();
        for record in &records {
            let due = record
                .value
                .as_ref()
                .and_then(|value| value.first_chunk::<DUE_BYTES>());
            let due = due.map_or(0, |due| u64::from_be_bytes(*due));
            tally.note(Duration::from_nanos(due), now);
        }
        read += records.len() as u64;
    }
    Ok(tally)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_sent_when_it_is_due() {
        for rate in [1, 3, 1_000, 999_983] {
            for number in [0, 1, 2, 1_000_003] {
                let due = due(number, rate);
                assert!(
                    count_until(due, rate) <= number + 1,
                    "record {number} at {rate}/s is early"
                );
                let after = due + Duration::from_nanos(1);
                assert_eq!(
                    count_until(after, rate),
                    number + 1,
                    "record {number} at {rate}/s"
                );
            }
        }
    }
}
