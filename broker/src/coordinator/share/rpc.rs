//! The requests for the share coordinator: InitializeShareGroupState, ReadShareGroupState, WriteShareGroupState,
//! DeleteShareGroupState and ReadShareGroupStateSummary (keys 83 to 87). Only brokers send them; one request may name
//! many states.

use std::collections::BTreeMap;

use klamm_client::connection::ConnectionError;
use klamm_protocol::messages::{
    delete_share_group_state as delete, initialize_share_group_state as initialize, list_offsets,
    read_share_group_state as read, read_share_group_state_summary as summary,
    write_share_group_state as write,
};
use klamm_protocol::{CollectMap, ErrorCode, Str, Uuid};

use super::{ShareState, StateBatch, StateChange, StateKey, StateRequest, StateResponse};
use crate::codec::Response;
use crate::peers::{PeerRequest, PeerResponse};

/// The timestamp with which a ListOffsets asks for the end of a log.
const LATEST: i64 = -1;

/// A request of another broker.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum StateRpc {
    Initialize(initialize::InitializeShareGroupStateRequest),
    Read(read::ReadShareGroupStateRequest),
    Write(write::WriteShareGroupStateRequest),
    Delete(delete::DeleteShareGroupStateRequest),
    Summary(summary::ReadShareGroupStateSummaryRequest),
}

/// The API of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StateApi {
    Initialize,
    Read,
    Write,
    Delete,
    Summary,
}

/// Splits a request into one [`StateRequest`] for each partition.
macro_rules! split_request {
    ($request:ident, |$partition:ident| $state_request:expr) => {{
        let mut states = Vec::new();
        for topic in $request.topics {
            for $partition in topic.partitions {
                let key = StateKey {
                    group: $request.group_id.clone(),
                    topic_id: topic.topic_id,
                    partition: $partition.partition,
                };
                states.push((key, $state_request));
            }
        }
        states
    }};
}

/// Joins the results of all partitions into a response.
macro_rules! join_results {
    ($results:ident, $module:ident $response:ident $topic:ident, |$state:ident| { $($field:ident: $value:expr,)* }) => {{
        let mut response = $module::$response::default();
        for (key, reply) in $results {
            if response.results.last().is_none_or(|topic| topic.topic_id != key.topic_id) {
                response.results.push($module::$topic {
                    topic_id: key.topic_id,
                    partitions: Vec::new(),
                });
            }
            let $state = &reply.state;
            let result = $module::PartitionResult {
                partition: key.partition,
                error_code: reply.error,
                error_message: None,
                $($field: $value,)*
            };
            if let Some(topic) = response.results.last_mut() {
                topic.partitions.push(result);
            }
            let _ = $state;
        }
        response.into()
    }};
}

impl StateRpc {
    /// Splits the request into its states.
    pub(crate) fn split(self) -> (StateApi, Vec<(StateKey, StateRequest)>) {
        match self {
            StateRpc::Initialize(request) => {
                let states = split_request!(request, |partition| StateRequest::Initialize {
                    state_epoch: partition.state_epoch,
                    start_offset: partition.start_offset,
                });
                (StateApi::Initialize, states)
            }
            StateRpc::Read(request) => {
                let states = split_request!(request, |partition| StateRequest::Read {
                    leader_epoch: partition.leader_epoch,
                });
                (StateApi::Read, states)
            }
            StateRpc::Write(request) => {
                let states = split_request!(request, |partition| {
                    let batches = partition.state_batches.iter().map(|batch| StateBatch {
                        first: batch.first_offset,
                        last: batch.last_offset,
                        state: batch.delivery_state,
                        deliveries: batch.delivery_count,
                    });
                    StateRequest::Write(StateChange {
                        state_epoch: partition.state_epoch,
                        leader_epoch: partition.leader_epoch,
                        start_offset: partition.start_offset,
                        complete: partition.delivery_complete_count,
                        batches: batches.collect(),
                    })
                });
                (StateApi::Write, states)
            }
            StateRpc::Delete(request) => (
                StateApi::Delete,
                split_request!(request, |partition| StateRequest::Delete),
            ),
            StateRpc::Summary(request) => (
                StateApi::Summary,
                split_request!(request, |partition| StateRequest::Summary),
            ),
        }
    }
}

/// Joins the responses for all states of a request, in its order.
pub(crate) fn build_response(api: StateApi, results: Vec<(StateKey, StateResponse)>) -> Response {
    match api {
        StateApi::Initialize => {
            join_results!(results, initialize InitializeShareGroupStateResponse InitializeStateResult, |state| {})
        }
        StateApi::Write => {
            join_results!(results, write WriteShareGroupStateResponse WriteStateResult, |state| {})
        }
        StateApi::Delete => {
            join_results!(results, delete DeleteShareGroupStateResponse DeleteStateResult, |state| {})
        }
        StateApi::Read => join_results!(results, read ReadShareGroupStateResponse ReadStateResult, |state| {
            state_epoch: state.state_epoch,
            start_offset: state.start_offset,
            state_batches: state.batches.values().map(|batch| read::StateBatch {
                first_offset: batch.first,
                last_offset: batch.last,
                delivery_state: batch.state,
                delivery_count: batch.deliveries,
            }).collect(),
        }),
        StateApi::Summary => {
            join_results!(results, summary ReadShareGroupStateSummaryResponse ReadStateSummaryResult, |state| {
                state_epoch: state.state_epoch,
                leader_epoch: state.leader_epoch,
                start_offset: state.start_offset,
                delivery_complete_count: state.complete,
            })
        }
    }
}

/// The request to another broker for one state. `topic` is the topic's name.
pub(crate) fn peer_request(key: &StateKey, request: &StateRequest, topic: &Str) -> PeerRequest {
    let (group_id, topic_id, partition) = (key.group.clone(), key.topic_id, key.partition);
    match request {
        StateRequest::LogEnd => PeerRequest::ListOffsets(list_offsets::ListOffsetsRequest {
            topics: vec![list_offsets::ListOffsetsTopic {
                name: topic.clone(),
                partitions: vec![list_offsets::ListOffsetsPartition {
                    partition_index: partition,
                    timestamp: LATEST,
                    ..Default::default()
                }],
            }],
            ..Default::default()
        }),
        StateRequest::Initialize {
            state_epoch,
            start_offset,
        } => PeerRequest::InitializeShareGroupState(initialize::InitializeShareGroupStateRequest {
            group_id,
            topics: vec![initialize::InitializeStateData {
                topic_id,
                partitions: vec![initialize::PartitionData {
                    partition,
                    state_epoch: *state_epoch,
                    start_offset: *start_offset,
                }],
            }],
        }),
        StateRequest::Read { leader_epoch } => {
            PeerRequest::ReadShareGroupState(read::ReadShareGroupStateRequest {
                group_id,
                topics: vec![read::ReadStateData {
                    topic_id,
                    partitions: vec![read::PartitionData {
                        partition,
                        leader_epoch: *leader_epoch,
                    }],
                }],
            })
        }
        StateRequest::Write(change) => {
            let batches = change.batches.iter().map(|batch| write::StateBatch {
                first_offset: batch.first,
                last_offset: batch.last,
                delivery_state: batch.state,
                delivery_count: batch.deliveries,
            });
            PeerRequest::WriteShareGroupState(write::WriteShareGroupStateRequest {
                group_id,
                topics: vec![write::WriteStateData {
                    topic_id,
                    partitions: vec![write::PartitionData {
                        partition,
                        state_epoch: change.state_epoch,
                        leader_epoch: change.leader_epoch,
                        start_offset: change.start_offset,
                        delivery_complete_count: change.complete,
                        state_batches: batches.collect(),
                    }],
                }],
            })
        }
        StateRequest::Delete => PeerRequest::DeleteShareGroupState(delete::DeleteShareGroupStateRequest {
            group_id,
            topics: vec![delete::DeleteStateData {
                topic_id,
                partitions: vec![delete::PartitionData { partition }],
            }],
        }),
        StateRequest::Summary => {
            PeerRequest::ReadShareGroupStateSummary(summary::ReadShareGroupStateSummaryRequest {
                group_id,
                topics: vec![summary::ReadStateSummaryData {
                    topic_id,
                    partitions: vec![summary::PartitionData {
                        partition,
                        leader_epoch: -1,
                    }],
                }],
            })
        }
    }
}

/// Adds the states of a `later` request to `first`, if both are of one API and group. Returns whether they are.
pub(crate) fn join_requests(first: &mut PeerRequest, later: PeerRequest) -> bool {
    macro_rules! join {
        ($($api:ident)*) => {
            match (first, later) {
                $((PeerRequest::$api(first), PeerRequest::$api(later)) if first.group_id == later.group_id => {
                    first.topics.extend(later.topics);
                    true
                })*
                _ => false,
            }
        };
    }
    join!(InitializeShareGroupState ReadShareGroupState WriteShareGroupState DeleteShareGroupState ReadShareGroupStateSummary)
}

/// The results in a share coordinator's response, by topic id and partition. Empty without a response.
pub(crate) fn state_responses(
    response: Result<PeerResponse, ConnectionError>,
) -> BTreeMap<(Uuid, i32), StateResponse> {
    let mut responses = BTreeMap::new();
    macro_rules! collect {
        ($response:ident, |$result:ident| $state:expr) => {
            for topic in $response.results {
                for $result in topic.partitions {
                    let response = StateResponse {
                        error: $result.error_code,
                        state: $state,
                    };
                    responses.insert((topic.topic_id, $result.partition), response);
                }
            }
        };
    }
    match response {
        Ok(PeerResponse::InitializeShareGroupState(response)) => {
            collect!(response, |result| ShareState::default())
        }
        Ok(PeerResponse::WriteShareGroupState(response)) => {
            collect!(response, |result| ShareState::default())
        }
        Ok(PeerResponse::DeleteShareGroupState(response)) => {
            collect!(response, |result| ShareState::default())
        }
        Ok(PeerResponse::ReadShareGroupState(response)) => collect!(response, |result| {
            let batches = result.state_batches.iter().map(|batch| StateBatch {
                first: batch.first_offset,
                last: batch.last_offset,
                state: batch.delivery_state,
                deliveries: batch.delivery_count,
            });
            ShareState {
                state_epoch: result.state_epoch,
                start_offset: result.start_offset,
                batches: batches.map(|batch| (batch.first, batch)).collect_map(),
                ..ShareState::default()
            }
        }),
        Ok(PeerResponse::ReadShareGroupStateSummary(response)) => collect!(response, |result| ShareState {
            state_epoch: result.state_epoch,
            leader_epoch: result.leader_epoch,
            start_offset: result.start_offset,
            complete: result.delivery_complete_count,
            ..ShareState::default()
        }),
        Ok(_) | Err(_) => {}
    }
    responses
}

/// A leader's response to [`StateRequest::LogEnd`].
pub(crate) fn log_end_response(response: Result<PeerResponse, ConnectionError>) -> StateResponse {
    let state_response = match response {
        Ok(PeerResponse::ListOffsets(response)) => {
            let mut results = response.topics.into_iter().flat_map(|topic| topic.partitions);
            results.next().map(|result| StateResponse {
                error: result.error_code,
                state: ShareState {
                    start_offset: result.offset,
                    ..ShareState::default()
                },
            })
        }
        Ok(_) | Err(_) => None,
    };
    state_response.unwrap_or_else(|| ErrorCode::COORDINATOR_NOT_AVAILABLE.into())
}
