//! CreateTopics (key 19): the controller decides. The response is sent once the logs are open on this broker, so that a
//! client can write as soon as it knows that its topic was created.

use std::collections::BTreeSet;

use klamm_consensus::{ApiError, ControllerRequest, ControllerResponse, CreatedTopic, NewTopic};
use klamm_protocol::ids::BrokerId;
use klamm_protocol::messages::create_topics::{
    CreatableTopic, CreatableTopicConfigs, CreatableTopicResult, CreateTopicsRequest, CreateTopicsResponse,
};
use klamm_protocol::{CollectMap, ErrorCode, Str};

use crate::RequestId;
use crate::api::describe_configs;
use crate::api::next::NextAction;
use crate::base::ids::Waiter;
use crate::codec::Response;
use crate::context::Context;
use crate::metadata::refusal;
use crate::replica::Replicas;

/// A request that waits for the controller's decision.
#[derive(Debug)]
pub(crate) struct PendingCreateTopics {
    names: BTreeSet<Str>,
    timeout_ms: u64,
}

pub(crate) fn begin(
    cx: &mut Context,
    id: RequestId,
    request: CreateTopicsRequest,
) -> NextAction<PendingCreateTopics> {
    let names = request.topics.iter().map(|topic| topic.name.clone()).collect();
    let topics = request.topics.into_iter().map(new_topic).collect();
    let validate_only = request.validate_only;
    let timeout_ms = u64::try_from(request.timeout_ms).unwrap_or(0);
    let request = ControllerRequest::CreateTopics {
        topics,
        validate_only,
    };
    cx.send_to_controller(Waiter::Request(id), request, timeout_ms);
    NextAction::Wait(PendingCreateTopics { names, timeout_ms })
}

impl PendingCreateTopics {
    /// Builds the response from the controller's result.
    pub(crate) fn on_controller_response(
        self,
        cx: &mut Context,
        replicas: &mut Replicas,
        id: RequestId,
        reply: Result<ControllerResponse, ErrorCode>,
    ) -> NextAction<Response> {
        let results = match reply {
            Ok(ControllerResponse::CreateTopics(results)) => results,
            other => {
                let refusal = refusal(other);
                let names = self.names.into_iter();
                names.map(|name| (name, Err(refusal.clone()))).collect()
            }
        };
        let created = results.iter().filter_map(|(_, result)| result.as_ref().ok());
        let created: Vec<_> = created.map(|created| created.id).collect();
        let topics = results.into_iter().map(|(name, result)| match result {
            Ok(created) => describe(cx, name, &created),
            Err(refusal) => refused(name, &refusal),
        });
        let response = Response::from(CreateTopicsResponse {
            topics: topics.collect(),
            ..CreateTopicsResponse::default()
        });
        match replicas.wait_until_topics_open(cx, Waiter::Request(id), &created, self.timeout_ms) {
            true => NextAction::Wait(response),
            false => NextAction::Respond(response),
        }
    }
}

fn new_topic(topic: CreatableTopic) -> NewTopic {
    let assignments = topic.assignments.into_iter();
    NewTopic {
        name: topic.name,
        partitions: topic.num_partitions,
        replication_factor: topic.replication_factor,
        assignments: assignments
            .map(|each| {
                (
                    each.partition_index,
                    each.broker_ids.into_iter().map(BrokerId).collect(),
                )
            })
            .collect(),
        configs: topic
            .configs
            .into_iter()
            .map(|config| (config.name, config.value))
            .collect(),
    }
}

fn describe(cx: &Context, name: Str, created: &CreatedTopic) -> CreatableTopicResult {
    let overrides = created
        .configs
        .iter()
        .map(|(name, value)| (name.to_string(), value.to_string()))
        .collect_map();
    let safe_min_isr =
        klamm_consensus::safe_min_isr(usize::try_from(created.replication_factor).unwrap_or(0));
    let configs = describe_configs::of_topic(cx, &overrides, safe_min_isr)
        .into_iter()
        .map(|config| CreatableTopicConfigs {
            name: config.setting.name.into(),
            value: config.value.map(Str::from),
            read_only: config.read_only,
            config_source: config.source as i8,
            is_sensitive: config.setting.is_sensitive(),
        });
    CreatableTopicResult {
        name,
        topic_id: created.id.0,
        error_code: ErrorCode::NONE,
        error_message: None,
        num_partitions: created.partitions,
        replication_factor: created.replication_factor,
        configs: Some(configs.collect()),
        ..CreatableTopicResult::default()
    }
}

fn refused(name: Str, refusal: &ApiError) -> CreatableTopicResult {
    CreatableTopicResult {
        name,
        error_code: refusal.code,
        error_message: refusal.message.clone(),
        num_partitions: -1,
        replication_factor: -1,
        configs: Some(Vec::new()),
        ..CreatableTopicResult::default()
    }
}
