//! [`CopierHandle`]: copies a table's topic to its compacted copy, for as long as the topic deletes old records or has a copy.
//!
//! Every node runs a copier, and all of them have one transactional id. So the last one to start writes, and the others are
//! fenced. Those stand by until the copy stands still behind its topic. The progress is in the copy itself, so no group is needed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use klamm_client::admin::{ConfigChange, ConfigResource};
use klamm_client::consumer::{Consumer, StartPosition};
use klamm_client::producer::ProducerOptions;
use klamm_client::transactions::TransactionOptions;
use klamm_client::{Admin, Cluster, Error, TransactionalProducer};
use klamm_http::acl::Operation;
use klamm_http::{Account, BrokerAuth};
use klamm_protocol::record::Compression;
use klamm_protocol::{ErrorCode, Str};
use klamm_support::clock::until_tick;
use tokio::sync::watch;
use tokio::time::{sleep, sleep_until, timeout};

use super::copy_order::CopyOrder;
use super::copy_topic::{CopyProgress, OriginalRecord, delete_copy, read_progress, to_copy};
use crate::catalog::DataSource;
use crate::server::authorization::is_authorized;
use crate::server::error::ServerError;
use crate::server::layout::create_internal;
use crate::server::memory::MemoryReservation;
use crate::server::names::copy_topic;
use crate::server::partition_group;
use crate::server::record_limits::{BYTES_MAX, CLEANUP_POLICY, MAX_MESSAGE_BYTES};
use crate::server::services::QueryServices;
use crate::server::thread_pool::{QUERY_POOL, RunPermit};
use crate::server::topic_reads::{describe_topic, find_topic, stable_ends};

/// Tombstones stay for a week, so that a query which was paused for days still gets them.
const CONFIGS: [(&str, &str); 2] = [(CLEANUP_POLICY, "compact"), ("delete.retention.ms", "604800000")];

/// How often a topic's policy, id and partitions are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// How long a copy may stand still behind its topic before another node takes over.
const TAKEOVER_AFTER: Duration = Duration::from_secs(10);

/// No reader needs a record before retention deletes it, so transactions can be rare.
const COMMIT_INTERVAL: Duration = Duration::from_secs(1);

const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(10);
const FETCH_TIMEOUT: Duration = Duration::from_millis(250);
const BACKOFF: Duration = Duration::from_secs(2);

/// A copier counts as failed once it has made no progress for this long.
const FAILED_AFTER: Duration = Duration::from_secs(60);

/// How long a new table's statement waits for the first transaction.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// The tables over one topic.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct CopiedTables {
    /// The first of them by name. Its times decide which change of a key is the latest, where offsets do not.
    pub first: DataSource,
    /// Their owners, in stored form.
    pub owners: Vec<Option<String>>,
    /// Whether one of them is not a query's result. A result's topic is compacted, unless it existed before its query.
    pub is_declared: bool,
}

#[derive(Clone, Debug, Default)]
struct CopierStatus {
    /// Whether the topic's oldest records are safe, or the first attempt has failed.
    has_begun: bool,
    /// Since when it has failed, and its last error.
    failure: Option<(Instant, String)>,
    /// Whether the topic has deleted records before they were copied.
    has_hole: bool,
}

/// The copier stops when its handle is dropped.
pub(crate) struct CopierHandle {
    pub tables: CopiedTables,
    stop: watch::Sender<()>,
    status: watch::Receiver<CopierStatus>,
}

impl CopierHandle {
    /// `services` must have the server's rights.
    pub(crate) fn start(
        services: &QueryServices,
        brokers: Option<Arc<dyn BrokerAuth>>,
        topic: &str,
        tables: CopiedTables,
    ) -> std::io::Result<CopierHandle> {
        let (stop, mut stopped) = watch::channel(());
        let (sender, status) = watch::channel(CopierStatus::default());
        let copier = TableCopier {
            services: services.clone(),
            brokers,
            topic: topic.to_owned().into(),
            copy: copy_topic(topic),
            tables: tables.clone(),
            status: sender,
        };
        QUERY_POOL.spawn(async move {
            tokio::select! {
                biased;
                _ = stopped.changed() => {}
                () = copier.run() => {}
            }
        })?;
        Ok(CopierHandle { tables, stop, status })
    }

    /// Says what is wrong with the copy, and what to do. It leaves the error to the log, since that may quote records.
    pub(crate) fn problem(&self) -> Option<String> {
        let topic = &self.tables.first.topic;
        let status = self.status.borrow();
        if status
            .failure
            .as_ref()
            .is_some_and(|(since, _)| since.elapsed() >= FAILED_AFTER)
        {
            return Some(format!(
                "The topic {topic} cannot be copied, so its tables lose their rows to its retention. The log has the reason, \
                 such as an owner without READ. Copying goes on by itself once you have removed the cause."
            ));
        }
        status.has_hole.then(|| {
            format!(
                "The topic {topic} has deleted records before they were copied, so its tables may lack rows or have outdated \
                 ones. Drop its tables, declare them again, and write their rows to the topic again."
            )
        })
    }

    /// Waits for a while until the oldest records are copied. Returns the error if that fails.
    pub(crate) fn await_start(&self) -> impl Future<Output = Option<String>> + use<> {
        let mut status = self.status.clone();
        async move {
            let begun = async { drop(status.wait_for(|status| status.has_begun).await) };
            let _ = timeout(START_TIMEOUT, begun).await;
            status.borrow().failure.clone().map(|(_, error)| error)
        }
    }

    /// Stops the copier, and waits for a while until it has ended.
    pub(crate) async fn end(mut self) {
        drop(self.stop);
        let ended = async { while self.status.changed().await.is_ok() {} };
        // Later statements wait meanwhile.
        let _ = timeout(START_TIMEOUT, ended).await;
    }
}

struct TableCopier {
    services: QueryServices,
    brokers: Option<Arc<dyn BrokerAuth>>,
    topic: Str,
    copy: Str,
    tables: CopiedTables,
    status: watch::Sender<CopierStatus>,
}

/// The number of partitions and the id of the table's topic.
type TopicIdentity = (i32, String);

impl TableCopier {
    async fn run(&self) {
        loop {
            match Box::pin(self.keep_copy()).await {
                Ok(()) if self.tables.is_declared => sleep(until_tick(CHECK_INTERVAL)).await,
                Ok(()) => return,
                Err(failure) => {
                    if self.status.borrow().failure.is_none() {
                        tracing::warn!(
                            "the rows of {} cannot be copied, which protects them from its retention: {failure}",
                            self.topic
                        );
                    }
                    self.status.send_modify(|status| {
                        let since = status
                            .failure
                            .as_ref()
                            .map_or_else(Instant::now, |(since, _)| *since);
                        status.failure = Some((since, failure.to_string()));
                        status.has_begun = true;
                    });
                    sleep(BACKOFF).await;
                }
            }
        }
    }

    fn note_success<'a>(&self, progress: impl IntoIterator<Item = &'a CopyProgress>) {
        self.status.send_replace(CopierStatus {
            has_begun: true,
            failure: None,
            has_hole: progress.into_iter().any(|progress| progress.hole.is_some()),
        });
    }

    /// Returns when the topic needs no copy.
    async fn keep_copy(&self) -> Result<(), ServerError> {
        let pool = self.services.server_pool();
        let admin = Admin::new(Cluster::connect_through(&pool).await?);
        while let Some(identity) = find_topic(&admin, &self.topic).await?
            && self.needs_copy(&admin).await?
        {
            self.check_owners()?;
            match self.write_copy(&admin, &identity).await {
                Err(ServerError::Client(error)) if error.is_fenced() => {
                    self.stand_by(&admin, &identity).await?
                }
                Err(ServerError::Client(error)) if error.code() == Some(ErrorCode::MESSAGE_TOO_LARGE) => {
                    let limit = ConfigChange::Set(MAX_MESSAGE_BYTES.into(), BYTES_MAX.to_string().into());
                    admin
                        .alter_configs(&ConfigResource::Topic(self.copy.clone()), &[limit])
                        .await?;
                    return Err(error.into());
                }
                Err(ServerError::Client(Error::NoTopic { topic })) if topic == self.topic => break,
                written => written?,
            }
        }
        self.note_success([]);
        Ok(())
    }

    /// An existing copy has to get the topic's tombstones, even if the topic is compacted by now.
    async fn needs_copy(&self, admin: &Admin) -> Result<bool, Error> {
        let resource = ConfigResource::Topic(self.topic.clone());
        let deletes = match admin
            .configs(&resource, Some(&[CLEANUP_POLICY.into()]), false)
            .await
        {
            // A separate server may lack the right. A query's result is most likely compacted, and another topic not.
            Err(error) if error.code() == Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED) => {
                self.tables.is_declared
            }
            entries => entries?.iter().any(|entry| {
                entry
                    .value
                    .as_ref()
                    .is_some_and(|policy| policy.contains("delete"))
            }),
        };
        Ok(deletes || find_topic(admin, &self.copy).await?.is_some())
    }

    /// The copy has other ACLs than its topic, so a user who may not read the topic must not cause one.
    fn check_owners(&self) -> Result<(), ServerError> {
        let may_read = |owner: &Option<String>| {
            Account::of_owner(self.brokers.as_ref(), owner.as_deref()).is_ok_and(|account| {
                account.is_none_or(|account| is_authorized(&account, Operation::Read, &self.topic))
            })
        };
        if self.tables.owners.iter().any(may_read) {
            return Ok(());
        }
        Err(ServerError::Unavailable(format!(
            "no user who has declared a table over {} may read it",
            self.topic
        )))
    }

    /// Takes over from any other node, and copies until the topic has another id, more partitions or other writers.
    async fn write_copy(&self, admin: &Admin, identity: &TopicIdentity) -> Result<(), ServerError> {
        let _memory = MemoryReservation::for_task().map_err(ServerError::Unavailable)?;
        let mut order = CopyOrder::new(&self.services, &self.tables.first).await?;
        // This can take long. If the other node were fenced already, it would take over again meanwhile.
        Box::pin(order.catch_up(admin)).await?;
        let Some(mut writer) = RunPermit::take()
            .await
            .during(self.take_over(admin, identity))
            .await?
        else {
            return Ok(());
        };
        Box::pin(order.catch_up(admin)).await?;
        let mut check_due = Instant::now() + until_tick(CHECK_INTERVAL);
        while !order.is_outdated().await? {
            let began = Instant::now();
            let permit = RunPermit::take().await;
            if let Err(error) = permit
                .during(writer.copy_until(&mut order, began + COMMIT_INTERVAL))
                .await
            {
                // If this fails too, the next copier's start aborts the transaction.
                let _ = timeout(BACKOFF, writer.producer.abort()).await;
                return Err(error);
            }
            self.note_success(writer.committed.values());
            if writer.consumer.is_at_end() {
                sleep_until((began + COMMIT_INTERVAL).min(check_due).into()).await;
                let _ = timeout(
                    check_due.saturating_duration_since(Instant::now()),
                    writer.consumer.readable(),
                )
                .await;
            }
            if Instant::now() >= check_due {
                check_due = Instant::now() + until_tick(CHECK_INTERVAL);
                self.check_owners()?;
                if find_topic(admin, &self.topic).await?.as_ref() != Some(identity) {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Returns `None` after deleting the copy of an earlier topic with the same name.
    async fn take_over(
        &self,
        admin: &Admin,
        (partitions, topic_id): &TopicIdentity,
    ) -> Result<Option<CopyWriter>, ServerError> {
        let cluster = admin.cluster();
        self.create_copy(admin.clone(), *partitions).await?;
        let (copy_partitions, copy_id) = describe_topic(admin, &self.copy).await?;
        let producing = ProducerOptions {
            create_topics: false,
            compression: Compression::Lz4,
            buffer_bytes: u32::try_from(BYTES_MAX).unwrap_or(u32::MAX),
            ..Default::default()
        };
        let transactions = TransactionOptions {
            id: self.copy.clone(),
            timeout: TRANSACTION_TIMEOUT,
        };
        // The progress is final only after this has ended the transaction of the previous copier.
        let mut producer = TransactionalProducer::start(cluster.clone(), producing, transactions).await?;
        producer.allow_records_up_to(BYTES_MAX);
        let committed =
            read_progress(cluster, stable_ends(cluster, &self.copy, copy_partitions).await?).await?;
        if committed
            .values()
            .any(|progress| !progress.belongs_to(topic_id, &copy_id))
        {
            delete_copy(admin, &self.copy).await?;
            // Other brokers may still know the deleted topic.
            sleep(BACKOFF).await;
            return Ok(None);
        }
        if copy_partitions < *partitions {
            admin.create_partitions(&self.copy, *partitions).await?;
        }
        let progress = (0..*partitions).map(|partition| {
            let progress = CopyProgress {
                topic_id: topic_id.clone(),
                copy_id: copy_id.clone(),
                ..committed.get(&partition).cloned().unwrap_or_default()
            };
            (partition, progress)
        });
        let progress = BTreeMap::from_iter(progress);
        let starts = progress.iter().map(|(partition, progress)| {
            (
                (self.topic.clone(), *partition),
                StartPosition::Offset(progress.next_offset),
            )
        });
        Ok(Some(CopyWriter {
            consumer: partition_group::consumer(cluster, starts.collect()),
            producer,
            copy: self.copy.clone(),
            topic_id: topic_id.clone(),
            partitions: *partitions,
            progress,
            committed,
        }))
    }

    /// [`CopierHandle::end`] waits for this even after the copier has stopped. A DROP would otherwise leave the topic behind.
    async fn create_copy(&self, admin: Admin, partitions: i32) -> Result<(), ServerError> {
        let name = self.copy.to_string();
        let status = self.status.clone();
        let creation = tokio::spawn(async move {
            let created = create_internal(&admin, name, partitions, &CONFIGS).await;
            drop(status);
            created.map(drop)
        });
        creation.await.map_err(|_| Error::Closed)?
    }

    /// Returns when the copy has stood still behind its topic, or the topic has changed.
    async fn stand_by(&self, admin: &Admin, identity: &TopicIdentity) -> Result<(), Error> {
        let cluster = admin.cluster();
        // The node that writes reports any hole.
        self.note_success([]);
        let mut earlier = None;
        while find_topic(admin, &self.topic).await?.as_ref() == Some(identity)
            && let Some((copy_partitions, _)) = find_topic(admin, &self.copy).await?
        {
            let ends = stable_ends(cluster, &self.topic, identity.0).await?;
            let progress =
                read_progress(cluster, stable_ends(cluster, &self.copy, copy_partitions).await?).await?;
            if earlier.as_ref() == Some(&progress) {
                break;
            }
            let copied_to =
                |partition: &i32| progress.get(partition).map_or(0, |progress| progress.next_offset);
            let is_behind = ends
                .iter()
                .any(|((_, partition), end)| copied_to(partition) < *end);
            earlier = is_behind.then_some(progress);
            sleep(TAKEOVER_AFTER).await;
        }
        Ok(())
    }
}

struct CopyWriter {
    consumer: Consumer,
    producer: TransactionalProducer,
    copy: Str,
    topic_id: String,
    partitions: i32,
    /// These two are by partition.
    progress: BTreeMap<i32, CopyProgress>,
    committed: BTreeMap<i32, CopyProgress>,
}

impl CopyWriter {
    /// Copies in one transaction until the topic's end or the deadline.
    async fn copy_until(&mut self, order: &mut CopyOrder<'_>, deadline: Instant) -> Result<(), ServerError> {
        loop {
            let records = self.consumer.round(FETCH_TIMEOUT).await?;
            let mut topic_ids = self.consumer.topic_ids().iter();
            if let Some((topic, _)) = topic_ids.find(|(_, id)| id.to_string() != self.topic_id) {
                return Err(Error::NoTopic { topic: topic.clone() }.into());
            }
            for ((topic, partition), offsets) in self.consumer.take_skipped() {
                let progress = self.progress.entry(partition).or_default();
                if progress.next_offset > 0 {
                    tracing::warn!(
                        "the offsets {offsets:?} of {topic}-{partition} were deleted before they were copied, so its tables may lack their changes"
                    );
                }
                progress.skip(offsets);
            }
            let is_idle = records.is_empty();
            for record in records {
                let progress = self.progress.entry(record.partition).or_default();
                progress.move_to(record.offset);
                progress.move_to(record.offset + 1);
                let original = OriginalRecord {
                    record,
                    generation: progress.generation(),
                };
                if order.admit(&original).await?
                    && let Some(copy) = to_copy(original, &self.copy, self.partitions)
                {
                    self.producer.send(copy).await?;
                }
            }
            order.maintain()?;
            for ((_, partition), offset) in self.consumer.positions() {
                self.progress.entry(partition).or_default().move_to(offset);
            }
            // The consumer's permit then covers the records for as long as the producer has them.
            self.producer.flush().await?;
            self.consumer.release_memory();
            if self.consumer.is_at_end() || Instant::now() >= deadline {
                break;
            }
            if is_idle {
                let _ = timeout(FETCH_TIMEOUT, self.consumer.readable()).await;
            }
        }
        for (partition, progress) in &self.progress {
            let committed = self.committed.get(partition);
            if committed.map_or(progress.next_offset > 0, |committed| committed != progress) {
                self.producer
                    .send(progress.to_record(&self.copy, *partition))
                    .await?;
                self.committed.insert(*partition, progress.clone());
            }
        }
        Ok(self.producer.commit().await?)
    }
}
