//! DeleteTopics (key 20): by name, from version 6 on also by id. Once the response is sent, the name can be reused.

use klamm_consensus::{ApiError, ControllerRequest, ControllerResponse, DeletedTopic, TopicRef};
use klamm_protocol::ErrorCode;
use klamm_protocol::ids::TopicId;
use klamm_protocol::messages::delete_topics::{
    DeletableTopicResult, DeleteTopicsRequest, DeleteTopicsResponse,
};

use crate::api::next::NextAction;
use crate::base::ids::Waiter;
use crate::connection::Caller;
use crate::context::Context;
use crate::metadata::refusal;

/// The topics of a request that waits for the controller's decision.
#[derive(Debug)]
pub(crate) struct PendingDeleteTopics(Vec<TopicRef>);

pub(crate) fn begin(
    cx: &mut Context,
    caller: &Caller,
    request: DeleteTopicsRequest,
) -> NextAction<PendingDeleteTopics> {
    let topics: Vec<TopicRef> = if caller.version >= 6 {
        let topics = request.topics.into_iter();
        topics
            .map(|topic| TopicRef {
                name: topic.name,
                id: TopicId(topic.topic_id),
            })
            .collect()
    } else {
        let names = request.topic_names.into_iter();
        names
            .map(|name| TopicRef {
                name: Some(name),
                ..TopicRef::default()
            })
            .collect()
    };
    if !cx.config.delete_topic_enable {
        // Kafka: clients before version 3 do not know this code.
        let code = match caller.version {
            0..=2 => ErrorCode::INVALID_REQUEST,
            _ => ErrorCode::TOPIC_DELETION_DISABLED,
        };
        let refusal = ApiError::new(code, "Topic deletion is disabled.");
        return NextAction::respond(describe(refuse_all(topics, &refusal)));
    }
    let timeout_ms = u64::try_from(request.timeout_ms).unwrap_or(0);
    let request = ControllerRequest::DeleteTopics {
        topics: topics.clone(),
    };
    cx.send_to_controller(Waiter::Request(caller.id), request, timeout_ms);
    NextAction::Wait(PendingDeleteTopics(topics))
}

impl PendingDeleteTopics {
    /// Builds the response from the controller's result.
    pub(crate) fn on_controller_response(
        self,
        response: Result<ControllerResponse, ErrorCode>,
    ) -> DeleteTopicsResponse {
        describe(match response {
            Ok(ControllerResponse::DeleteTopics(deleted)) => deleted,
            other => refuse_all(self.0, &refusal(other)),
        })
    }
}

fn refuse_all(topics: Vec<TopicRef>, refusal: &ApiError) -> Vec<DeletedTopic> {
    let topics = topics.into_iter();
    topics
        .map(|topic| DeletedTopic {
            name: topic.name,
            id: topic.id,
            result: Err(refusal.clone()),
        })
        .collect()
}

fn describe(deleted: Vec<DeletedTopic>) -> DeleteTopicsResponse {
    let responses = deleted.into_iter().map(|topic| {
        let refusal = topic.result.err();
        DeletableTopicResult {
            name: topic.name,
            topic_id: topic.id.0,
            error_code: refusal.as_ref().map_or(ErrorCode::NONE, |refusal| refusal.code),
            error_message: refusal.and_then(|refusal| refusal.message),
        }
    });
    DeleteTopicsResponse {
        responses: responses.collect(),
        ..DeleteTopicsResponse::default()
    }
}
