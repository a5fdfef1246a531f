//! [`ConsumerInstance`]: the task of one consumer instance. It takes one request at a time, and between requests it takes part in
//! its group's rebalances without fetching.
//!
//! Invariant: a commit without offsets, automatic or not, covers only records that a connection has taken in a whole response.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use klamm_client::admin::{CommittedOffset, OffsetTarget};
use klamm_client::consumer::{ConsumerOptions, GroupOptions, StartPosition};
use klamm_client::{Consumer, Error};
use klamm_http::acl::ResourceType;
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::{ErrorCode, Str, Uuid};
use klamm_support::clock::until_tick;
use klamm_support::memory::PROXY_RECORDS;
use serde_json::{Value, json};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::calls::{InstanceCommand, InstanceSettings, ReadRequest};
use super::pattern::TopicPattern;
use super::queue::RecordQueue;
use crate::callers::Session;
use crate::config::Dialect;
use crate::embedded::{Decoder, EmbeddedFormat};
use crate::failure::{DENIED, KAFKA_RETRIABLE, NOT_FOUND, ProxyError, WRONG_FORMAT, WRONG_STATE};
use crate::request::is_any_json;
use crate::response::{self, HandlerResult, TrackedBody};
use crate::{limits, metrics, topics};

/// The time between two automatic commits, and between two checks for topics that match a pattern.
const INTERVAL: Duration = Duration::from_secs(5);

/// The interval of the consumer's own automatic commits. It commits before rebalances, and leaves the rest to
/// [`ConsumerInstance::tick`], which first checks that the topics are still the same.
const NEVER: Duration = Duration::from_secs(1 << 30);

/// The instances of a node that has died keep their partitions for this long.
const SESSION_TIMEOUT: Duration = Duration::from_secs(10);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// How long a group waits for a member to join again. An instance does so as soon as its present request has ended.
const REBALANCE_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a subscription waits for its partitions: longer than the 3 s for which a new group waits for more members.
const FIRST_ASSIGNMENT_WAIT: Duration = Duration::from_secs(5);

/// How long other requests wait for a rebalance to end: longer than the session of a member that has died.
const ASSIGNMENT_WAIT: Duration = Duration::from_secs(20);

/// How long a read that has records waits for more.
const READ_LINGER: Duration = Duration::from_millis(10);

/// How long a connection has to accept a whole response. After that the response is aborted, and its records are
/// delivered again.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// The pause after an error between requests.
const BACKOFF: Duration = Duration::from_secs(1);

/// A command, the session of its caller, and the channel for the response.
pub(crate) type Request = (InstanceCommand, Arc<Session>, oneshot::Sender<HandlerResult>);

#[derive(Clone)]
enum SubscriptionState {
    Nothing,
    Subscribed(Vec<Str>, Option<TopicPattern>),
    /// Partitions without a membership, and the offsets that were last committed for them.
    Assigned(BTreeMap<TopicPartition, i64>),
}

pub(crate) struct ConsumerInstance {
    session: Arc<Session>,
    group: Str,
    settings: InstanceSettings,
    closing: watch::Receiver<bool>,
    consumer: Consumer,
    source: SubscriptionState,
    queue: RecordQueue,
    /// The consumer's assignment that the queue belongs to.
    assignment: u64,
    /// The error for the next read, and the partition of the record that has caused it.
    pending_error: Option<(Option<TopicPartition>, ProxyError)>,
    /// The ids of the topics that the positions and delivered records are from.
    ids: BTreeMap<Str, Uuid>,
    /// Deleted topics for which no record of a recreated topic was delivered yet. The client has only obsolete offsets
    /// for them.
    replaced: BTreeSet<Str>,
}

fn consumer(session: &Session, settings: &InstanceSettings) -> Consumer {
    let options = ConsumerOptions {
        // A partition that has moved or got a new position waits for the Fetch that is in flight.
        max_wait: Duration::from_millis(100),
        max_bytes: limits::FETCH_BYTES,
        partition_max_bytes: limits::FETCH_BYTES,
        read_committed: settings.read_committed,
        start: settings.start,
    };
    Consumer::new(&session.consumer_cluster, options).with_memory_pool(&PROXY_RECORDS)
}

impl ConsumerInstance {
    pub(crate) fn new(
        session: Arc<Session>,
        group: Str,
        settings: InstanceSettings,
        closing: watch::Receiver<bool>,
    ) -> ConsumerInstance {
        ConsumerInstance {
            consumer: consumer(&session, &settings),
            session,
            group,
            settings,
            closing,
            source: SubscriptionState::Nothing,
            queue: RecordQueue::default(),
            assignment: 0,
            pending_error: None,
            ids: BTreeMap::new(),
            replaced: BTreeSet::new(),
        }
    }

    /// Runs until the instance is deleted, has had no request for `idle`, its user's login has ended, or the server stops.
    pub(crate) async fn run(mut self, mut requests: mpsc::Receiver<Request>, idle: Duration) {
        let mut closing = self.closing.clone();
        let (mut ends_at, mut tick_at) = (Instant::now() + idle, Instant::now() + INTERVAL);
        while self.session.is_valid() && !*closing.borrow() {
            if Instant::now() >= tick_at {
                if let Err(failure) = self.tick().await {
                    self.pending_error.get_or_insert((None, failure));
                }
                tick_at = Instant::now() + until_tick(INTERVAL);
            }
            let request = tokio::select! {
                biased;
                request = requests.recv() => request,
                _ = closing.changed() => None,
                () = sleep_until(ends_at) => None,
                () = self.poll_idle(tick_at) => continue,
            };
            // The queue is not for a later user of the same name.
            let Some((call, session, reply)) = request.filter(|_| self.session.is_valid()) else {
                break;
            };
            let followed = Box::pin(self.drop_deleted_topics()).await;
            if !self.session.has_principals_of(&session) && !matches!(call, InstanceCommand::Delete) {
                Box::pin(self.change_session(session)).await;
            }
            match call {
                InstanceCommand::Commit(_) if followed.is_err() => {
                    drop(reply.send(followed.and_then(|()| response::done())))
                }
                InstanceCommand::Read(read) => self.read(&read, reply).await,
                InstanceCommand::Delete => {
                    let left = self.leave().await;
                    requests.close();
                    return drop(reply.send(left.and_then(|()| response::done())));
                }
                call => drop(reply.send(self.call(call).await)),
            }
            self.shed_memory();
            ends_at = Instant::now() + idle;
        }
        let followed = Box::pin(self.drop_deleted_topics()).await;
        if let Err(failure) = self.leave().await.and(followed) {
            tracing::debug!(
                "an instance of group {} has ended: {}",
                self.group,
                failure.message
            );
        }
    }

    /// Drops the undelivered records if memory is short. An instance may be idle for minutes, and can fetch them again.
    fn shed_memory(&mut self) {
        if PROXY_RECORDS.is_short() {
            self.follow_assignment();
            self.consumer.cancel_fetches();
            for ((topic, partition), offset) in std::mem::take(&mut self.queue).first_undelivered() {
                self.consumer.seek(&topic, partition, offset);
            }
        }
    }

    /// Goes on with the rights of a newer token, on new connections. The records in the queue are fetched again with these.
    async fn change_session(&mut self, session: Arc<Session>) {
        let offsets = self.delivered_offsets();
        let source = self.source.clone();
        // After an error, the records since the last commit are delivered again.
        let _ = self.leave().await;
        self.consumer = consumer(&session, &self.settings);
        self.session = session;
        match source {
            SubscriptionState::Nothing => {}
            SubscriptionState::Subscribed(topics, pattern) => {
                // If the join fails, the next read says why.
                if self.join(topics, pattern).await.is_ok() && self.require_assignment().await.is_ok() {
                    for (topic_partition, offset) in offsets {
                        self.queue.forget(&topic_partition, 0);
                        self.consumer.seek(&topic_partition.0, topic_partition.1, offset);
                    }
                }
            }
            SubscriptionState::Assigned(_) => {
                self.consumer.assign(
                    offsets
                        .into_iter()
                        .map(|(topic_partition, offset)| (topic_partition, StartPosition::Offset(offset))),
                );
                self.source = source;
            }
        }
    }

    /// Takes the records that the user may no longer read out of the queue. Returns a right that is missing.
    async fn drop_denied_records(&mut self) -> Option<ProxyError> {
        let mut topics = BTreeSet::from_iter(self.consumer.positions().into_keys().map(|(topic, _)| topic));
        let mut of_group = None;
        if let SubscriptionState::Subscribed(subscribed, pattern) = &self.source {
            topics.extend(subscribed.iter().filter(|_| pattern.is_none()).cloned());
            of_group = self
                .session
                .require_read((ResourceType::Group, self.group.as_str()))
                .err();
        }
        // Each request refreshes the other topics. After an error, the next read tries again.
        let unread = Vec::from_iter(
            topics
                .iter()
                .filter(|topic| !self.ids.contains_key(*topic))
                .cloned(),
        );
        if !unread.is_empty() {
            let _ = self.session.cluster().refresh(Some(&unread), false).await;
        }
        let denial = |topic: Str| {
            let of_brokers = self
                .session
                .known_partitions(&topic)
                .map_err(ProxyError::from)
                .err();
            let denial = self
                .session
                .require_read((ResourceType::Topic, topic.as_str()))
                .err();
            Some((
                topic,
                denial.or(of_brokers.filter(|failure| failure.code == DENIED))?,
            ))
        };
        let denied: BTreeMap<Str, ProxyError> = topics.into_iter().filter_map(denial).collect();
        if of_group.is_some() || !denied.is_empty() {
            for (topic_partition, offset) in self.queue.first_undelivered() {
                if of_group.is_some() || denied.contains_key(&topic_partition.0) {
                    self.queue.forget(&topic_partition, offset);
                    self.consumer.seek(&topic_partition.0, topic_partition.1, offset);
                }
            }
        }
        of_group.or(denied.into_values().next())
    }

    /// Takes part in rebalances, and commits if auto-commit is on. It may be cancelled.
    async fn poll_idle(&mut self, until: Instant) {
        if !matches!(self.source, SubscriptionState::Subscribed(..)) {
            return sleep_until(until).await;
        }
        if let Err(failure) = self.poll(until - Instant::now(), false).await {
            self.pending_error.get_or_insert((None, failure));
            sleep(BACKOFF).await;
        }
    }

    async fn tick(&mut self) -> Result<(), ProxyError> {
        // Without a response from the brokers, the next tick commits.
        if Box::pin(self.drop_deleted_topics()).await.is_ok() && self.settings.auto_commit {
            match self.commit_delivered().await {
                Err(failure)
                    if failure.code == WRONG_STATE
                        && matches!(self.source, SubscriptionState::Subscribed(..)) => {}
                committed => committed?,
            }
        }
        if let SubscriptionState::Subscribed(topics, Some(pattern)) = &self.source {
            let matching = self.matching(pattern).await?;
            if matching != *topics {
                self.join(matching, Some(pattern.clone())).await?;
            }
        }
        Ok(())
    }

    /// Remembers the ids of topics in which the instance has its first positions. It may be cancelled.
    async fn record_topic_ids(&mut self) {
        let topics = self.consumer.positions().into_keys().map(|(topic, _)| topic);
        let mut unknown: Vec<Str> = topics.filter(|topic| !self.ids.contains_key(topic)).collect();
        unknown.dedup();
        // After an error, the next poll retries.
        if !unknown.is_empty()
            && let Ok(metadata) = self.session.cluster().refresh(Some(&unknown), false).await
        {
            for name in unknown {
                if let Some(topic) = metadata.topics.get(&name).filter(|topic| topic.error.is_none()) {
                    self.ids.insert(name, topic.id);
                }
            }
        }
    }

    /// Drops the positions and records of deleted topics. They mean nothing in a later topic of the same name.
    async fn drop_deleted_topics(&mut self) -> Result<(), ProxyError> {
        let mut gone: Vec<Str> = self.ids.keys().cloned().collect();
        if gone.is_empty() {
            return Ok(());
        }
        let session = Arc::clone(&self.session);
        let metadata = session.refresh_together(&gone).await?;
        let is_assigned = matches!(self.source, SubscriptionState::Assigned(_));
        gone.retain(|name| match metadata.topics.get(name) {
            Some(topic) if topic.error.is_none() => self.ids.get(name) != Some(&topic.id),
            // Assigned partitions wait for their topic to return.
            Some(topic) => topic.error == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION && !is_assigned,
            None => false,
        });
        if gone.is_empty() {
            return Ok(());
        }
        let mut kept = self.delivered_offsets();
        let lost: BTreeSet<TopicPartition> = kept
            .keys()
            .filter(|topic_partition| gone.contains(&topic_partition.0))
            .cloned()
            .collect();
        kept.retain(|topic_partition, _| !lost.contains(topic_partition));
        let has_lost = !lost.is_empty();
        if let SubscriptionState::Assigned(committed) = &mut self.source {
            let topic_partitions = session.admin.still_there(lost).await?;
            kept.extend(
                Box::pin(
                    session
                        .admin
                        .targets(&topic_partitions, OffsetTarget::Time(self.settings.start)),
                )
                .await?,
            );
            committed.retain(|topic_partition, _| !gone.contains(&topic_partition.0));
        }
        self.ids.retain(|name, _| !gone.contains(name));
        self.replaced.extend(gone);
        match &self.source {
            SubscriptionState::Assigned(_) if has_lost => {
                self.consumer.assign(
                    kept.into_iter()
                        .map(|(topic_partition, offset)| (topic_partition, StartPosition::Offset(offset))),
                );
                self.follow_assignment();
                self.record_topic_ids().await;
            }
            // A member that joins afresh starts at the group's offsets, or by `auto.offset.reset`.
            SubscriptionState::Subscribed(topics, pattern) if has_lost => {
                let (topics, pattern) = (topics.clone(), pattern.clone());
                if self.settings.auto_commit && !kept.is_empty() {
                    let kept = kept
                        .into_iter()
                        .map(|(topic_partition, offset)| (topic_partition, (offset, Str::EMPTY)))
                        .collect();
                    // After an error, these records are delivered again.
                    let _ = Box::pin(self.consumer.commit_offsets(&kept)).await;
                }
                self.consumer.assign([]);
                let left = self.leave().await;
                self.join(topics, pattern).await.and(left)?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Refuses a client's offsets for partitions that do not exist, or that are not the ones that it has read.
    async fn check_offsets(&self, topic_partitions: Vec<&TopicPartition>) -> Result<(), ProxyError> {
        let mut names: Vec<Str> = topic_partitions.iter().map(|(topic, _)| topic.clone()).collect();
        names.dedup();
        self.session.cluster().refresh(Some(&names), false).await?;
        for (topic, partition) in topic_partitions {
            if !(0..self.session.known_partitions(topic)?).contains(partition) {
                return Err(topics::no_partition(topic, *partition));
            }
            if self.replaced.contains(topic) {
                let message =
                    format!("topic {topic} was deleted and created again: read from it before you commit");
                return Err(ProxyError::new(WRONG_STATE, message));
            }
        }
        Ok(())
    }

    /// Polls the consumer once; returns whether that has brought records. It may be cancelled.
    async fn poll(&mut self, within: Duration, fetches: bool) -> Result<bool, ProxyError> {
        self.follow_assignment();
        for topic_partition in self.consumer.positions().keys() {
            self.consumer.hold(topic_partition, !fetches);
        }
        self.consumer.commit_at_most(self.queue.first_undelivered());
        let polled = Box::pin(self.consumer.poll(within)).await;
        self.follow_assignment();
        let records = polled?;
        let has_records = !records.is_empty();
        self.queue.extend(records);
        self.consumer.release_memory();
        Box::pin(self.record_topic_ids()).await;
        Ok(has_records)
    }

    /// Empties the queue after a rebalance: each partition is read from its committed offset, perhaps by another member.
    fn follow_assignment(&mut self) {
        let assignment = self.consumer.assignment_number();
        if std::mem::replace(&mut self.assignment, assignment) != assignment {
            self.queue = RecordQueue::default();
            self.pending_error = None;
        }
    }

    /// Waits until the instance has its partitions and their positions; false if the group still rebalances then.
    async fn await_assignment(&mut self, within: Duration) -> Result<bool, ProxyError> {
        let deadline = Instant::now() + within;
        while matches!(self.source, SubscriptionState::Subscribed(..)) {
            let was_member = !self.consumer.is_rebalancing();
            self.poll(if was_member { Duration::ZERO } else { READ_LINGER }, false)
                .await?;
            if was_member && !self.consumer.is_rebalancing() {
                break;
            }
            if Instant::now() >= deadline || *self.closing.borrow() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn require_assignment(&mut self) -> Result<(), ProxyError> {
        let message = format!("group {} still rebalances: try again", self.group);
        let unsettled = ProxyError::new(KAFKA_RETRIABLE, message);
        self.await_assignment(ASSIGNMENT_WAIT)
            .await?
            .then_some(())
            .ok_or(unsettled)
    }

    async fn call(&mut self, call: InstanceCommand) -> HandlerResult {
        match call {
            InstanceCommand::Subscribe(topics, pattern) => self.subscribe(topics, pattern).await?,
            InstanceCommand::Unsubscribe | InstanceCommand::Delete => self.leave().await?,
            InstanceCommand::Assign(topic_partitions) => self.assign(topic_partitions).await?,
            InstanceCommand::Commit(offsets) => {
                match offsets {
                    None => self.commit_delivered().await?,
                    Some(offsets) if offsets.is_empty() => {}
                    Some(offsets) => {
                        Box::pin(self.check_offsets(offsets.keys().collect())).await?;
                        self.commit(offsets).await?;
                    }
                }
                // Clients of Confluent's proxy check for the status 200.
                if self.settings.dialect == Dialect::Confluent {
                    return response::v2(&json!([]));
                }
            }
            InstanceCommand::Seek(targets) => self.seek(targets).await?,
            InstanceCommand::Subscription => return self.subscription(),
            InstanceCommand::Assignment => {
                self.await_assignment(FIRST_ASSIGNMENT_WAIT).await?;
                let topic_partitions = self.consumer.positions().into_keys();
                let topic_partitions = topic_partitions
                    .map(|(topic, partition)| json!({ "topic": &*topic, "partition": partition }));
                return response::v2(&json!({ "partitions": Value::from_iter(topic_partitions) }));
            }
            InstanceCommand::Committed(topic_partitions) => return self.committed(&topic_partitions).await,
            InstanceCommand::Read(_) => unreachable!("a read sends its own reply"),
        }
        response::done()
    }

    async fn subscribe(&mut self, topics: Vec<Str>, pattern: Option<TopicPattern>) -> Result<(), ProxyError> {
        if matches!(self.source, SubscriptionState::Assigned(_)) {
            let message = "the instance has assigned partitions: delete its subscription first";
            return Err(ProxyError::new(WRONG_STATE, message));
        }
        let topics = match &pattern {
            Some(pattern) => self.matching(pattern).await?,
            None => topics,
        };
        self.join(topics, pattern).await?;
        // With `latest`, the records that are written after this response are read.
        self.await_assignment(FIRST_ASSIGNMENT_WAIT).await.map(drop)
    }

    async fn matching(&self, pattern: &TopicPattern) -> Result<Vec<Str>, ProxyError> {
        let topics = self.session.admin.topics().await?.into_iter();
        let topics = topics.filter(|(_, topic)| !topic.is_internal);
        pattern.select(topics.map(|(name, _)| name).collect())
    }

    async fn join(&mut self, topics: Vec<Str>, pattern: Option<TopicPattern>) -> Result<(), ProxyError> {
        let options = GroupOptions {
            session_timeout: SESSION_TIMEOUT,
            heartbeat_interval: HEARTBEAT_INTERVAL,
            rebalance_timeout: REBALANCE_TIMEOUT,
            auto_commit: self.settings.auto_commit.then_some(NEVER),
            ..GroupOptions::new(self.group.clone())
        };
        self.consumer.subscribe(topics.clone(), options);
        self.source = SubscriptionState::Subscribed(topics, pattern);
        self.poll(Duration::ZERO, false).await.map(drop)
    }

    fn subscription(&self) -> HandlerResult {
        let topics = match &self.source {
            SubscriptionState::Subscribed(topics, _) => &topics[..],
            _ => &[],
        };
        let mut body = json!({ "topics": Value::from_iter(topics.iter().map(Str::as_str)) });
        if self.settings.dialect == Dialect::Strimzi {
            let topic_partitions = Vec::from_iter(self.consumer.positions().into_keys());
            let of_topic = |topic_partitions: &[TopicPartition]| json!({ &*topic_partitions[0].0: Value::from_iter(topic_partitions.iter().map(|(_, partition)| *partition)) });
            body["partitions"] = topic_partitions
                .chunk_by(|a, b| a.0 == b.0)
                .map(of_topic)
                .collect();
        }
        response::v2(&body)
    }

    /// Commits if auto-commit is on, and gives up all partitions.
    async fn leave(&mut self) -> Result<(), ProxyError> {
        let committed = match self.source {
            SubscriptionState::Assigned(_) if self.settings.auto_commit => self.commit_delivered().await,
            _ => Ok(()),
        };
        self.follow_assignment();
        self.consumer.commit_at_most(self.queue.first_undelivered());
        let old = std::mem::replace(&mut self.consumer, consumer(&self.session, &self.settings));
        (self.source, self.queue, self.pending_error) =
            (SubscriptionState::Nothing, RecordQueue::default(), None);
        match Box::pin(old.close()).await.map_err(ProxyError::from) {
            // The group has already gone on without this member.
            Err(failure) if failure.code == WRONG_STATE => committed,
            closed => committed.and(closed),
        }
    }

    async fn assign(&mut self, topic_partitions: Vec<TopicPartition>) -> Result<(), ProxyError> {
        if matches!(self.source, SubscriptionState::Subscribed(..)) {
            return Err(ProxyError::new(
                WRONG_STATE,
                "the instance has a subscription: delete that first",
            ));
        }
        let session = Arc::clone(&self.session);
        let existing = session
            .admin
            .still_there(topic_partitions.iter().cloned().collect())
            .await?;
        if let Some((topic, partition)) = topic_partitions
            .iter()
            .find(|topic_partition| !existing.contains(topic_partition))
        {
            return Err(topics::no_partition(topic, *partition));
        }
        let committed = session
            .admin
            .committed_by(&self.group, self.settings.read_committed)
            .await?;
        // A partition that stays keeps its position.
        let mut starts = self.delivered_offsets();
        starts.retain(|topic_partition, _| existing.contains(topic_partition));
        for (topic_partition, committed) in committed
            .iter()
            .filter(|(topic_partition, _)| existing.contains(topic_partition))
        {
            starts.entry(topic_partition.clone()).or_insert(committed.offset);
        }
        let unknown: BTreeSet<TopicPartition> = topic_partitions
            .into_iter()
            .filter(|topic_partition| !starts.contains_key(topic_partition))
            .collect();
        starts.extend(
            Box::pin(
                session
                    .admin
                    .targets(&unknown, OffsetTarget::Time(self.settings.start)),
            )
            .await?,
        );
        self.leave().await?;
        if !starts.is_empty() {
            self.consumer.assign(
                starts
                    .into_iter()
                    .map(|(topic_partition, offset)| (topic_partition, StartPosition::Offset(offset))),
            );
            self.source = SubscriptionState::Assigned(
                committed
                    .into_iter()
                    .map(|(topic_partition, one)| (topic_partition, one.offset))
                    .collect(),
            );
            Box::pin(self.record_topic_ids()).await;
        }
        Ok(())
    }

    /// The offset after the delivered records of each partition.
    fn delivered_offsets(&mut self) -> BTreeMap<TopicPartition, i64> {
        self.follow_assignment();
        let mut offsets = self.consumer.positions();
        offsets.extend(self.queue.first_undelivered());
        offsets
    }

    async fn commit_delivered(&mut self) -> Result<(), ProxyError> {
        let mut offsets = self.delivered_offsets();
        let SubscriptionState::Assigned(committed) = &self.source else {
            self.consumer.commit_at_most(self.queue.first_undelivered());
            return Ok(Box::pin(self.consumer.commit()).await?);
        };
        offsets.retain(|topic_partition, offset| committed.get(topic_partition) != Some(offset));
        let existing = self
            .session
            .admin
            .still_there(offsets.keys().cloned().collect())
            .await?;
        offsets.retain(|topic_partition, _| existing.contains(topic_partition));
        if offsets.is_empty() {
            return Ok(());
        }
        self.commit(
            offsets
                .into_iter()
                .map(|(topic_partition, offset)| (topic_partition, (offset, Str::EMPTY)))
                .collect(),
        )
        .await
    }

    async fn commit(&mut self, offsets: BTreeMap<TopicPartition, (i64, Str)>) -> Result<(), ProxyError> {
        if matches!(self.source, SubscriptionState::Subscribed(..)) {
            return match Box::pin(self.consumer.commit_offsets(&offsets)).await {
                Err(
                    Error::Closed
                    | Error::Refused {
                        code: ErrorCode::REBALANCE_IN_PROGRESS,
                        ..
                    },
                ) => {
                    self.require_assignment().await?;
                    Ok(Box::pin(self.consumer.commit_offsets(&offsets)).await?)
                }
                committed => Ok(committed?),
            };
        }
        let whole = |(topic_partition, (offset, metadata))| {
            (
                topic_partition,
                CommittedOffset {
                    offset,
                    leader_epoch: -1,
                    metadata,
                },
            )
        };
        let offsets: BTreeMap<TopicPartition, CommittedOffset> = offsets.into_iter().map(whole).collect();
        self.session.admin.commit_whole(&self.group, &offsets).await?;
        if let SubscriptionState::Assigned(committed) = &mut self.source {
            committed.extend(
                offsets
                    .into_iter()
                    .map(|(topic_partition, one)| (topic_partition, one.offset)),
            );
        }
        Ok(())
    }

    async fn committed(&self, topic_partitions: &[TopicPartition]) -> HandlerResult {
        let committed = self.session.admin.committed_by(&self.group, false).await?;
        let shown = |topic_partition: &TopicPartition| {
            let CommittedOffset { offset, metadata, .. } = committed.get(topic_partition)?;
            Some(
                json!({ "topic": &*topic_partition.0, "partition": topic_partition.1, "offset": offset, "metadata": &**metadata }),
            )
        };
        response::v2(&json!({ "offsets": Value::from_iter(topic_partitions.iter().filter_map(shown)) }))
    }

    async fn seek(&mut self, targets: Vec<(TopicPartition, StartPosition)>) -> Result<(), ProxyError> {
        self.require_assignment().await?;
        let positions = self.consumer.positions();
        let mut offsets = BTreeMap::new();
        for (topic_partition, target) in targets {
            if !positions.contains_key(&topic_partition) {
                let code = if self.settings.dialect == Dialect::Strimzi {
                    NOT_FOUND
                } else {
                    WRONG_STATE
                };
                return Err(ProxyError::new(
                    code,
                    format!(
                        "{}-{} is not assigned to the instance",
                        topic_partition.0, topic_partition.1
                    ),
                ));
            }
            match target {
                StartPosition::Offset(offset) => drop(offsets.insert(topic_partition, offset)),
                StartPosition::Time(spec) => {
                    let topic_partition = BTreeSet::from([topic_partition]);
                    offsets.extend(
                        Box::pin(
                            self.session
                                .admin
                                .targets(&topic_partition, OffsetTarget::Time(spec)),
                        )
                        .await?,
                    );
                }
            }
        }
        for (topic_partition, offset) in offsets {
            self.queue.forget(&topic_partition, 0);
            self.consumer.seek(&topic_partition.0, topic_partition.1, offset);
            self.pending_error
                .take_if(|(of, _)| of.as_ref() == Some(&topic_partition));
        }
        Ok(())
    }

    async fn read(&mut self, read: &ReadRequest, mut reply: oneshot::Sender<HandlerResult>) {
        let mut closing = self.closing.clone();
        let gathered = tokio::select! {
            gathered = self.gather(read) => gathered,
            () = reply.closed() => return,
            _ = closing.changed() => Ok(()),
        };
        if !self.session.is_valid() {
            return;
        }
        // The topic may have been replaced while the read has waited.
        let gathered = match gathered {
            Ok(()) if self.queue.has(1) => Box::pin(self.drop_deleted_topics()).await,
            other => other,
        };
        if let Err(failure) = gathered {
            return drop(reply.send(Err(failure)));
        }
        self.follow_assignment();
        let denial = Box::pin(self.drop_denied_records()).await;
        let format = self.settings.format;
        let mut decoder = Decoder {
            format,
            protobuf_json: self.session.protobuf_json,
            schemas: &self.session.schemas,
            codecs: BTreeMap::new(),
        };
        let made = self.queue.render(&mut decoder, read.max_bytes).await;
        for (topic_partition, offset, failure) in made.unreadable {
            self.consumer.seek(&topic_partition.0, topic_partition.1, offset);
            let message = format!(
                "{}-{} at offset {offset}: {}; to skip this record, post offset {} to the instance's positions",
                topic_partition.0,
                topic_partition.1,
                failure.message,
                offset + 1
            );
            self.pending_error
                .get_or_insert((Some(topic_partition), ProxyError { message, ..failure }));
        }
        // The good records come first, and the next read names the bad one.
        if made.count == 0
            && let Some(failure) = self.pending_error.take().map(|(_, failure)| failure).or(denial)
        {
            return drop(reply.send(Err(failure)));
        }
        let (taken, was_taken) = oneshot::channel();
        let body = Body::new(TrackedBody {
            bytes: made.json.into(),
            taken: Some(taken),
        });
        drop(reply.send(Ok(response::of(200, format.names().1, body))));
        if let Ok(Ok(())) = timeout(DELIVERY_TIMEOUT, was_taken).await {
            self.replaced
                .retain(|topic| !self.queue.begins_with(topic, made.count));
            self.queue.remove_delivered(made.count);
            metrics::DELIVERED_RECORDS.add(made.count);
        }
    }

    /// Fills the queue for a read. It may be cancelled.
    async fn gather(&mut self, read: &ReadRequest) -> Result<(), ProxyError> {
        let format = self.settings.format;
        let fits = |kind: &String| is_any_json(kind) || EmbeddedFormat::of_media_type(kind) == Some(format);
        if !read.accepted.is_empty() && !read.accepted.iter().any(fits) {
            let (name, media_type) = format.names();
            let message = format!("the instance has the format {name}, so Accept must be {media_type}");
            return Err(ProxyError::new(WRONG_FORMAT, message));
        }
        if matches!(self.source, SubscriptionState::Nothing) {
            return Err(ProxyError::new(
                WRONG_STATE,
                "the instance has neither a subscription nor partitions",
            ));
        }
        self.follow_assignment();
        if let Some((_, failure)) = self.pending_error.take() {
            return Err(failure);
        }
        if read.wait.is_none() && self.consumer.is_rebalancing() {
            self.await_assignment(ASSIGNMENT_WAIT).await?;
        }
        let deadline = Instant::now() + read.wait.unwrap_or(self.settings.wait);
        while !self.queue.has(read.max_bytes) {
            let left = deadline - Instant::now();
            let has_enough = self.queue.has(self.settings.min_bytes);
            match self
                .poll(
                    if has_enough {
                        READ_LINGER
                    } else {
                        left.max(READ_LINGER)
                    },
                    true,
                )
                .await
            {
                Ok(true) if !has_enough && !left.is_zero() => {}
                // Waiting for more is worth it only while the brokers are known to have more.
                Ok(true) if !left.is_zero() && !self.consumer.is_at_end() => {}
                Ok(_) => break,
                Err(failure) => {
                    self.pending_error = Some((None, failure));
                    break;
                }
            }
        }
        Ok(())
    }
}
