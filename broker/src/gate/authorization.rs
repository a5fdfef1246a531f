//! The gate's decision about a request, and the changes that it makes to the response.

use std::collections::BTreeSet;

use klamm_protocol::Str;
use klamm_protocol::messages::*;

use super::audit::PendingAudit;
use super::request_context::ClientIdentity;
use crate::CloseReason;
use crate::codec::{Request, Response};

/// The gate's decision about a request.
pub(crate) enum Authorization {
    /// The request goes to its handler.
    Allow(Request),
    /// The request goes to its handler, and the filter completes the response.
    Filter(Request, ResponseFilter),
    /// The client gets this response; no handler is called.
    Deny(Box<Response>),
    /// The request is denied, and there is no response that could say so: the connection is closed.
    Disconnect(CloseReason),
}

impl Authorization {
    pub(super) fn deny(response: impl Into<Response>) -> Authorization {
        Authorization::Deny(Box::new(response.into()))
    }
}

/// How a response is changed before it is sent; see [`ResponseFilter::apply`].
#[derive(Debug)]
pub(crate) enum ResponseFilter {
    /// The error entries are added.
    Add(DeniedEntries),
    /// The error entries are added, and the client is throttled for this many milliseconds.
    Throttle(i32, DeniedEntries),
    /// What the client may not see is removed from the handler's response. Then the error entries are added.
    Hide(ClientIdentity, DeniedEntries),
    /// Like `Hide`, for Metadata.
    Metadata {
        client: ClientIdentity,
        asks_for_all: bool,
        denied: Vec<metadata::MetadataResponseTopic>,
    },
    /// Like `Hide`, for an OffsetFetch with a list of groups.
    OffsetFetch {
        client: ClientIdentity,
        parts: Vec<DeniedOffsets>,
        denied: Vec<offset_fetch::OffsetFetchResponseGroup>,
    },
    /// Like `Hide`, for DescribeShareGroupOffsets.
    ShareOffsets {
        client: ClientIdentity,
        /// The groups that were asked for all topics.
        for_all: BTreeSet<Str>,
        denied: Vec<describe_share_group_offsets::DescribeShareGroupOffsetsResponseGroup>,
    },
    /// The topics are added, unless the request has failed as a whole.
    OffsetDelete(Vec<offset_delete::OffsetDeleteResponseTopic>),
    /// The changes go to the audit log.
    Audit(PendingAudit),
}

/// A group of an OffsetFetch and its denied topics; `None` if it was asked for all topics.
pub(super) type DeniedOffsets = (Str, Option<Vec<offset_fetch::OffsetFetchResponseTopics>>);

/// Declares [`DeniedEntries`]. A row names an API, a list in its response, and the type of that list's items.
macro_rules! denied_entries {
    ($($api:ident . $list:ident: $item:ty,)*) => {
        /// The error entries for items that were removed from a request before its handler got it.
        #[derive(Debug)]
        pub(crate) enum DeniedEntries {
            Nothing,
            $($api(Vec<$item>),)*
        }

        impl DeniedEntries {
            pub(super) fn add_to(self, response: &mut Response) {
                match (self, response) {
                    $((DeniedEntries::$api(parts), Response::$api(reply)) => reply.$list.extend(parts),)*
                    _ => {}
                }
            }
        }
    };
}

denied_entries! {
    AlterConfigs.responses: alter_configs::AlterConfigsResourceResponse,
    AlterShareGroupOffsets.responses: alter_share_group_offsets::AlterShareGroupOffsetsResponseTopic,
    AlterUserScramCredentials.results: alter_user_scram_credentials::AlterUserScramCredentialsResult,
    ConsumerGroupDescribe.groups: consumer_group_describe::DescribedGroup,
    CreatePartitions.results: create_partitions::CreatePartitionsTopicResult,
    CreateTopics.topics: create_topics::CreatableTopicResult,
    DeleteGroups.results: delete_groups::DeletableGroupResult,
    DeleteRecords.topics: delete_records::DeleteRecordsTopicResult,
    DeleteShareGroupOffsets.responses: delete_share_group_offsets::DeleteShareGroupOffsetsResponseTopic,
    DeleteTopics.responses: delete_topics::DeletableTopicResult,
    DescribeConfigs.results: describe_configs::DescribeConfigsResult,
    DescribeGroups.groups: describe_groups::DescribedGroup,
    DescribeProducers.topics: describe_producers::TopicResponse,
    DescribeTopicPartitions.topics: describe_topic_partitions::DescribeTopicPartitionsResponseTopic,
    DescribeTransactions.transaction_states: describe_transactions::TransactionState,
    FindCoordinator.coordinators: find_coordinator::Coordinator,
    IncrementalAlterConfigs.responses: incremental_alter_configs::AlterConfigsResourceResponse,
    ListOffsets.topics: list_offsets::ListOffsetsTopicResponse,
    OffsetCommit.topics: offset_commit::OffsetCommitResponseTopic,
    OffsetFetch.topics: offset_fetch::OffsetFetchResponseTopic,
    OffsetForLeaderEpoch.topics: offset_for_leader_epoch::OffsetForLeaderTopicResult,
    Produce.responses: produce::TopicProduceResponse,
    ShareGroupDescribe.groups: share_group_describe::DescribedGroup,
    StreamsGroupDescribe.groups: streams_group_describe::DescribedGroup,
    TxnOffsetCommit.topics: txn_offset_commit::TxnOffsetCommitResponseTopic,
}
