//! Topics that are created automatically: the broker's own, and those that a client names.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use klamm_consensus::controller::hide_colliding_topic;
use klamm_consensus::{ControllerRequest, ControllerResponse, MetadataDelta, NewTopic};
use klamm_protocol::{ErrorCode, Str};

use crate::base::ids::Waiter;
use crate::base::limits::{AUTO_CREATIONS_MAX, DELETED_NAMES_MAX};
use crate::context::Context;
use crate::metadata::refusal;

/// The topic that stores groups and their offsets.
pub(crate) const CONSUMER_OFFSETS: &str = "__consumer_offsets";

/// The topic that stores transactional ids.
pub(crate) const TRANSACTION_STATE: &str = "__transaction_state";

/// The topic that stores the progress of share groups.
pub(crate) const SHARE_STATE: &str = "__share_group_state";

/// The topics that belong to the broker (Kafka: `Topic.INTERNAL_TOPICS`).
pub(crate) fn is_internal(name: &str) -> bool {
    matches!(name, CONSUMER_OFFSETS | TRANSACTION_STATE | SHARE_STATE)
}

/// How long an automatic creation may take.
const AUTO_CREATE_TIMEOUT_MS: u64 = 30_000;

/// For how long after its beginning requests wait for a creation. They delay their connection's later requests, so they
/// do not each wait anew for a controller that hangs.
pub(crate) const CREATION_WAIT_MS: u64 = 3_000;

/// For how long an internal topic counts as new. Its logs may take that long to be created on a slow disk.
const NEW_MS: u64 = 10_000;

/// Topics that are being created because a client named them.
#[derive(Default)]
pub(crate) struct AutoCreation {
    /// When each creation began.
    began_ms: BTreeMap<Str, u64>,
    /// When the internal topics appeared, if this broker saw that.
    internal_created_ms: BTreeMap<Str, u64>,
    /// The names of the topics that were deleted last, and their order, oldest first.
    deleted: BTreeSet<Str>,
    deletion_order: VecDeque<Str>,
}

impl AutoCreation {
    /// Starts to create a topic, unless that is underway. Returns until when requests may wait for it; `None` if too
    /// many topics are being created.
    pub(crate) fn begin(&mut self, cx: &mut Context, name: &Str) -> Option<u64> {
        let name = name.detached();
        let topic = if *name == *CONSUMER_OFFSETS {
            offsets_topic(cx)
        } else if *name == *TRANSACTION_STATE {
            transactions_topic(cx)
        } else if *name == *SHARE_STATE {
            share_topic(cx)
        } else {
            let (partitions, replication_factor) = cx.config.requested_topic_size();
            NewTopic {
                name,
                partitions,
                replication_factor,
                ..NewTopic::default()
            }
        };
        let name = topic.name.clone();
        self.create(cx, topic);
        self.began_ms
            .get(&name)
            .map(|began_ms| began_ms + CREATION_WAIT_MS)
    }

    /// Starts to create this topic, unless that is underway.
    pub(crate) fn create(&mut self, cx: &mut Context, topic: NewTopic) {
        if self.began_ms.len() >= AUTO_CREATIONS_MAX || self.began_ms.contains_key(&topic.name) {
            return;
        }
        let name = topic.name.clone();
        self.began_ms.insert(name.clone(), cx.now.elapsed_ms);
        let request = ControllerRequest::CreateTopics {
            topics: vec![topic],
            validate_only: false,
        };
        cx.send_to_controller(Waiter::NewTopic(name), request, AUTO_CREATE_TIMEOUT_MS);
    }

    /// Notes the internal topics that a metadata change creates, at whichever broker's request, and the topics that it
    /// deletes.
    pub(crate) fn on_metadata(&mut self, now_ms: u64, delta: &MetadataDelta) {
        for topic in delta.created_topics().filter(|topic| is_internal(&topic.name)) {
            self.internal_created_ms.insert(topic.name.clone(), now_ms);
        }
        for topic in delta.deleted_topics() {
            if self.deleted.insert(topic.name.clone()) {
                self.deletion_order.push_back(topic.name.clone());
            }
            if self.deletion_order.len() > DELETED_NAMES_MAX
                && let Some(oldest) = self.deletion_order.pop_front()
            {
                self.deleted.remove(&oldest);
            }
        }
    }

    /// Whether a topic of this name was among the latest that were deleted.
    pub(crate) fn was_deleted(&self, name: &Str) -> bool {
        self.deleted.contains(name)
    }

    /// Whether an internal topic has just been created.
    pub(crate) fn is_new(&self, now_ms: u64, name: &'static str) -> bool {
        let created_ms = self.internal_created_ms.get(&Str::from_static(name));
        created_ms.is_some_and(|created_ms| now_ms < created_ms + NEW_MS)
    }

    /// Handles the controller's response to an automatic creation. Returns the reason if it was refused.
    pub(crate) fn ended(
        &mut self,
        name: &Str,
        response: Result<ControllerResponse, ErrorCode>,
    ) -> Option<String> {
        self.began_ms.remove(name);
        let refused = match response {
            Ok(ControllerResponse::CreateTopics(mut results)) => {
                results.pop().and_then(|(_, result)| result.err())
            }
            other => Some(refusal(other)),
        };
        let refusal = refused.filter(|refusal| refusal.code != ErrorCode::TOPIC_ALREADY_EXISTS)?;
        let (code, message) = (refusal.code, refusal.message);
        tracing::warn!(topic = %&**name, ?code, ?message, "automatic creation of a topic failed");
        let reason = message.as_deref().unwrap_or(code.name());
        // All members of a streams group get the reason, whatever their rights.
        Some(hide_colliding_topic(reason, |_| false).unwrap_or_else(|| reason.to_owned()))
    }
}

/// Kafka: `GroupCoordinatorService.groupMetadataTopicConfigs`.
fn offsets_topic(cx: &Context) -> NewTopic {
    let offsets = &cx.config.offsets;
    let segment_bytes = offsets.topic_segment_bytes.to_string();
    let configs = [
        ("cleanup.policy", "compact"),
        ("compression.type", "producer"),
        ("segment.bytes", segment_bytes.as_str()),
    ];
    internal_topic(
        cx,
        CONSUMER_OFFSETS,
        offsets.topic_num_partitions,
        offsets.topic_replication_factor,
        &configs,
    )
}

/// Kafka: `TransactionCoordinator.transactionStateTopicConfigs`.
fn transactions_topic(cx: &Context) -> NewTopic {
    let transactions = &cx.config.transactions;
    let segment_bytes = transactions.topic_segment_bytes.to_string();
    let min_isr = transactions.topic_min_isr.to_string();
    let configs = [
        ("cleanup.policy", "compact"),
        ("compression.type", "uncompressed"),
        ("min.insync.replicas", min_isr.as_str()),
        ("segment.bytes", segment_bytes.as_str()),
        ("unclean.leader.election.enable", "false"),
    ];
    internal_topic(
        cx,
        TRANSACTION_STATE,
        transactions.topic_num_partitions,
        transactions.topic_replication_factor,
        &configs,
    )
}

/// Kafka: `ShareCoordinatorService.shareGroupStateTopicConfigs`. The coordinator's partitions delete old records
/// themselves.
fn share_topic(cx: &Context) -> NewTopic {
    let share = &cx.config.share;
    let segment_bytes = share.topic_segment_bytes.to_string();
    let min_isr = share.topic_min_isr.to_string();
    let configs = [
        ("cleanup.policy", "delete"),
        ("compression.type", "producer"),
        ("min.insync.replicas", min_isr.as_str()),
        ("retention.ms", "-1"),
        ("segment.bytes", segment_bytes.as_str()),
    ];
    internal_topic(
        cx,
        SHARE_STATE,
        share.topic_num_partitions,
        share.topic_replication_factor,
        &configs,
    )
}

/// With fewer brokers than the configured replication factor, there are as many replicas as brokers: a single broker
/// has to serve groups as well.
fn internal_topic(
    cx: &Context,
    name: &'static str,
    partitions: i32,
    replication_factor: i16,
    configs: &[(&str, &str)],
) -> NewTopic {
    let brokers = cx.image.brokers().filter(|broker| !broker.fenced);
    let brokers = i16::try_from(brokers.count()).unwrap_or(i16::MAX);
    let configs = configs.iter();
    NewTopic {
        name: name.into(),
        partitions,
        replication_factor: replication_factor.min(brokers).max(1),
        configs: configs
            .map(|(name, value)| ((*name).into(), Some((*value).into())))
            .collect(),
        ..NewTopic::default()
    }
}
