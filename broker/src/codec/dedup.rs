//! Removes repetitions: a topic, partition or group that a request names twice is handled once, so that repetitions
//! make no response longer. Kafka does the same, as it keeps most of these lists as maps.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use klamm_protocol::Str;
use klamm_protocol::messages::*;

use super::Request;

/// An element of a request's list.
pub(super) trait ListElement: Sized {
    /// Equal if both name the same thing.
    fn compare(&self, other: &Self) -> Ordering;

    /// Merges a later element that names the same thing.
    fn join(&mut self, later: Self);

    /// Merges repeated elements of the list inside.
    fn join_repeats(&mut self) {}

    /// How many things the element names, itself included.
    fn weight(&self) -> usize {
        1
    }
}

/// A list of such elements. Where the protocol allows null, null stands for everything.
pub(super) trait ElementList: Default {
    /// Merges elements that name the same thing. The rest keep their order.
    fn join_repeats(&mut self);

    /// Appends another list.
    fn add(&mut self, later: Self);

    /// How many things it names.
    fn weight(&self) -> usize;

    /// Splits the list, in order, into lists that name no more than `most` things; a single element that names more
    /// stays whole.
    fn cut(self, most: usize) -> Vec<Self>;
}

impl<T: ListElement> ElementList for Vec<T> {
    fn join_repeats(&mut self) {
        if !self.is_sorted_by(|one, next| one.compare(next) == Ordering::Less) {
            join_unsorted(self);
        }
        self.iter_mut().for_each(ListElement::join_repeats);
    }

    fn add(&mut self, later: Self) {
        self.extend(later);
    }

    fn weight(&self) -> usize {
        self.iter().map(ListElement::weight).sum()
    }

    fn cut(self, most: usize) -> Vec<Self> {
        let mut lists = vec![Vec::new()];
        let mut weight = 0;
        for each in self {
            let more = each.weight();
            if weight > 0 && weight + more > most {
                lists.push(Vec::new());
                weight = 0;
            }
            weight += more;
            if let Some(last) = lists.last_mut() {
                last.push(each);
            }
        }
        lists
    }
}

fn join_unsorted<T: ListElement>(list: &mut Vec<T>) {
    let repeats = find_repeats(list.len(), &|one, other| list[one].compare(&list[other]));
    if repeats.is_empty() {
        return;
    }
    let mut named: Vec<Option<T>> = std::mem::take(list).into_iter().map(Some).collect();
    for (first, later) in repeats {
        if let (Some(later), Some(first)) = (named[later].take(), &mut named[first]) {
            first.join(later);
        }
    }
    list.extend(named.into_iter().flatten());
}

/// The indexes of repeated elements in a list: of the first one, and of each later one in order. Not generic, since a
/// sort for each of the many element types would be an eighth of this crate's code.
fn find_repeats(count: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<(usize, usize)> {
    let mut places: Vec<usize> = (0..count).collect();
    places.sort_unstable_by(|one, other| compare(*one, *other).then(one.cmp(other)));
    let groups = places.chunk_by(|one, other| compare(*one, *other).is_eq());
    let repeats = groups.flat_map(|group| group[1..].iter().map(|later| (group[0], *later)));
    repeats.collect()
}

impl<T: ListElement> ElementList for Option<Vec<T>> {
    fn join_repeats(&mut self) {
        if let Some(list) = self {
            list.join_repeats();
        }
    }

    fn add(&mut self, later: Self) {
        match (self.as_mut(), later) {
            (Some(list), Some(later)) => list.add(later),
            _ => *self = None,
        }
    }

    fn weight(&self) -> usize {
        self.as_ref().map_or(1, ElementList::weight)
    }

    fn cut(self, most: usize) -> Vec<Self> {
        match self {
            Some(list) => list.cut(most).into_iter().map(Some).collect(),
            None => vec![None],
        }
    }
}

macro_rules! named {
    ($($module:ident $type:ident: $($key:ident)* $([$list:ident])? $(| $first:ident)?;)*) => {$(
        impl ListElement for $module::$type {
            fn compare(&self, other: &Self) -> Ordering {
                Ordering::Equal$(.then_with(|| self.$key.cmp(&other.$key)))*
            }

            named!(@join $([$list])? $($first)?);
        }
    )*};
    (@join [$list:ident]) => {
        fn join(&mut self, later: Self) {
            self.$list.add(later.$list);
        }

        fn join_repeats(&mut self) {
            self.$list.join_repeats();
        }

        fn weight(&self) -> usize {
            1 + self.$list.weight()
        }
    };
    (@join first) => {
        fn join(&mut self, _: Self) {}
    };
    (@join) => {
        fn join(&mut self, later: Self) {
            *self = later;
        }
    };
}

impl ListElement for add_partitions_to_txn::AddPartitionsToTxnTransaction {
    /// An entry without a transactional id is a leader's query for one coordinator partition, which its first topic names
    /// (`coordinator/transaction/outcome_query`). Each of those partitions has to respond.
    fn compare(&self, other: &Self) -> Ordering {
        let key = |entry: &Self| {
            let coordinator = entry.topics.first().filter(|_| entry.transactional_id.is_empty());
            let partition = coordinator.and_then(|topic| topic.partitions.first().copied());
            (
                entry.producer_id,
                entry.producer_epoch,
                entry.verify_only,
                partition,
            )
        };
        let by_id = self.transactional_id.cmp(&other.transactional_id);
        by_id.then_with(|| key(self).cmp(&key(other)))
    }

    named!(@join [topics]);
}

// Each row: the fields that identify an element, and its inner list. An element without inner list replaces an earlier
// one, or is ignored if the row says `first`.
named! {
    add_partitions_to_txn AddPartitionsToTxnTopic: name [partitions];
    add_raft_voter Listener: name | first;
    alter_configs AlterConfigsResource: resource_type resource_name;
    create_delegation_token CreatableRenewers: principal_type principal_name;
    consumer_group_heartbeat TopicPartitions: topic_id [partitions];
    alter_replica_log_dirs AlterReplicaLogDir: path [topics];
    alter_replica_log_dirs AlterReplicaLogDirTopic: name [partitions];
    delete_records DeleteRecordsTopic: name [partitions];
    delete_records DeleteRecordsPartition: partition_index;
    delete_topics DeleteTopicState: name topic_id;
    describe_configs DescribeConfigsResource: resource_type resource_name | first;
    describe_delegation_token DescribeDelegationTokenOwner: principal_type principal_name;
    describe_log_dirs DescribableLogDirTopic: topic [partitions];
    describe_producers TopicRequest: name [partition_indexes];
    describe_quorum TopicData: topic_name [partitions];
    describe_quorum PartitionData: partition_index;
    describe_topic_partitions TopicRequest: name;
    elect_leaders TopicPartitions: topic [partitions];
    fetch ForgottenTopic: topic topic_id [partitions];
    incremental_alter_configs AlterConfigsResource: resource_type resource_name;
    join_group JoinGroupRequestProtocol: name | first;
    leave_group MemberIdentity: member_id group_instance_id | first;
    list_offsets ListOffsetsTopic: name [partitions];
    list_offsets ListOffsetsPartition: partition_index;
    list_partition_reassignments ListPartitionReassignmentsTopics: name [partition_indexes];
    offset_commit OffsetCommitRequestTopic: name topic_id [partitions];
    offset_commit OffsetCommitRequestPartition: partition_index;
    offset_delete OffsetDeleteRequestTopic: name [partitions];
    offset_delete OffsetDeleteRequestPartition: partition_index;
    offset_fetch OffsetFetchRequestGroup: group_id [topics];
    offset_fetch OffsetFetchRequestTopic: name [partition_indexes];
    offset_fetch OffsetFetchRequestTopics: name topic_id [partition_indexes];
    offset_for_leader_epoch OffsetForLeaderTopic: topic [partitions];
    offset_for_leader_epoch OffsetForLeaderPartition: partition;
    sync_group SyncGroupRequestAssignment: member_id;
    txn_offset_commit TxnOffsetCommitRequestTopic: name topic_id [partitions];
    txn_offset_commit TxnOffsetCommitRequestPartition: partition_index;
    share_fetch FetchTopic: topic_id [partitions];
    share_fetch ForgottenTopic: topic_id [partitions];
    share_fetch FetchPartition: partition_index [acknowledgement_batches];
    share_acknowledge AcknowledgeTopic: topic_id [partitions];
    share_acknowledge AcknowledgePartition: partition_index [acknowledgement_batches];
    initialize_share_group_state InitializeStateData: topic_id [partitions];
    initialize_share_group_state PartitionData: partition;
    read_share_group_state ReadStateData: topic_id [partitions];
    read_share_group_state PartitionData: partition;
    write_share_group_state WriteStateData: topic_id [partitions];
    write_share_group_state PartitionData: partition;
    delete_share_group_state DeleteStateData: topic_id [partitions];
    delete_share_group_state PartitionData: partition;
    read_share_group_state_summary ReadStateSummaryData: topic_id [partitions];
    read_share_group_state_summary PartitionData: partition;
    describe_share_group_offsets DescribeShareGroupOffsetsRequestGroup: group_id [topics];
    describe_share_group_offsets DescribeShareGroupOffsetsRequestTopic: topic_name [partitions];
    alter_share_group_offsets AlterShareGroupOffsetsRequestTopic: topic_name [partitions];
    alter_share_group_offsets AlterShareGroupOffsetsRequestPartition: partition_index;
    delete_share_group_offsets DeleteShareGroupOffsetsRequestTopic: topic_name;
    streams_group_heartbeat TaskIds: subtopology_id [partitions];
    streams_group_heartbeat TaskOffset: subtopology_id partition;
    streams_group_heartbeat KeyValue: key;
    write_txn_markers WritableTxnMarker: producer_id producer_epoch coordinator_epoch transaction_result transaction_version [topics];
    write_txn_markers WritableTxnMarkerTopic: name [partition_indexes];
}

/// An id decides alone: the handler ignores the name beside it.
impl ListElement for metadata::MetadataRequestTopic {
    fn compare(&self, other: &Self) -> Ordering {
        match self.topic_id.is_zero() && other.topic_id.is_zero() {
            true => self.name.cmp(&other.name),
            false => self.topic_id.cmp(&other.topic_id),
        }
    }

    fn join(&mut self, _: Self) {}
}

macro_rules! plain {
    ($($type:ty)*) => {$(
        impl ListElement for $type {
            fn compare(&self, other: &Self) -> Ordering {
                self.cmp(other)
            }

            fn join(&mut self, _: Self) {}
        }
    )*};
}

plain! { i8 i32 i64 Str }

/// Acknowledgements are concatenated, and their handler reports overlapping ones as an error.
macro_rules! acknowledged {
    ($($module:ident)*) => {$(
        impl ListElement for $module::AcknowledgementBatch {
            fn compare(&self, other: &Self) -> Ordering {
                (self.first_offset, self.last_offset).cmp(&(other.first_offset, other.last_offset))
            }

            fn join(&mut self, _: Self) {}
        }
    )*};
}

acknowledged! { share_fetch share_acknowledge }

/// Whether the partitions ascend from one of them on, as librdkafka names them. Then none is repeated.
fn is_rotated(topic: &fetch::FetchTopic) -> bool {
    let indexes = topic.partitions.iter().map(|partition| partition.partition);
    let neighbours = indexes.clone().zip(indexes.cycle().skip(1));
    neighbours.filter(|(one, next)| one >= next).count() <= 1
}

/// Merges the repeated partitions of a Fetch: each keeps its first position and its last value. The entries of a topic
/// stay apart, as the order of all partitions decides which of them get records when the response is full.
fn join_fetched(topics: &mut Vec<fetch::FetchTopic>) {
    if topics.len() <= 1 && topics.iter().all(is_rotated) {
        return;
    }
    // Topics get numbers, so that a long name is not compared for each of its partitions.
    let mut numbers = BTreeMap::new();
    let named: usize = topics.iter().map(|topic| topic.partitions.len().max(1)).sum();
    let mut distinct = Vec::with_capacity(named);
    for (at, topic) in topics.iter().enumerate() {
        let number = *numbers.entry((&topic.topic, topic.topic_id)).or_insert(at);
        distinct.extend(
            topic
                .partitions
                .iter()
                .map(|partition| (number, partition.partition)),
        );
    }
    // librdkafka rotates a sorted list, and the stable sort only merges its runs.
    distinct.sort();
    distinct.dedup();
    if distinct.len() == named {
        return;
    }
    let mut places = BTreeMap::new();
    for (at, topic) in topics.iter().enumerate() {
        let number = numbers[&(&topic.topic, topic.topic_id)];
        for (index, partition) in topic.partitions.iter().enumerate() {
            let here = (at, index);
            let (_, last) = places
                .entry((number, partition.partition))
                .or_insert((here, here));
            *last = here;
        }
    }
    let mut places: Vec<_> = places.into_values().collect();
    places.sort_unstable();
    let joined = places
        .chunk_by(|(one, _), (next, _)| one.0 == next.0)
        .map(|places| {
            let ((at, _), _) = places[0];
            let last = places
                .iter()
                .map(|(_, (at, index))| topics[*at].partitions[*index].clone());
            fetch::FetchTopic {
                topic: topics[at].topic.clone(),
                topic_id: topics[at].topic_id,
                partitions: last.collect(),
            }
        });
    *topics = joined.collect();
}

macro_rules! lists {
    ($($api:ident: $($list:ident)*;)*) => {
        impl Request {
            /// Merges repeated elements in all lists of the request.
            pub(super) fn join_repeats(&mut self) {
                match self {
                    $(Request::$api(request) => {
                        $(request.$list.join_repeats();)*
                    })*
                    Request::Fetch(request) => {
                        join_fetched(&mut request.topics);
                        request.forgotten_topics_data.join_repeats();
                    }
                    _ => {}
                }
            }
        }
    };
}

// Missing here: Produce, whose partitions are bounded by their bytes, and requests that change topics, settings, users
// or access rules. In those, a repetition is an error that the handler reports.
lists! {
    ListOffsets: topics;
    Metadata: topics;
    OffsetCommit: topics;
    OffsetFetch: topics groups;
    FindCoordinator: coordinator_keys;
    JoinGroup: protocols;
    LeaveGroup: members;
    SyncGroup: assignments;
    DescribeGroups: groups;
    AddRaftVoter: listeners;
    ListGroups: states_filter types_filter;
    DeleteRecords: topics;
    OffsetForLeaderEpoch: topics;
    AddPartitionsToTxn: transactions v3_and_below_topics;
    WriteTxnMarkers: markers;
    TxnOffsetCommit: topics;
    DescribeConfigs: resources;
    AlterReplicaLogDirs: dirs;
    DescribeLogDirs: topics;
    CreateDelegationToken: renewers;
    DescribeDelegationToken: owners;
    DeleteGroups: groups_names;
    ElectLeaders: topic_partitions;
    ListPartitionReassignments: topics;
    OffsetDelete: topics;
    DescribeQuorum: topics;
    DescribeProducers: topics;
    ConsumerGroupHeartbeat: subscribed_topic_names topic_partitions;
    ConsumerGroupDescribe: group_ids;
    DescribeTransactions: transactional_ids;
    ListTransactions: state_filters producer_id_filters;
    ListConfigResources: resource_types;
    DescribeTopicPartitions: topics;
    ShareGroupHeartbeat: subscribed_topic_names;
    ShareGroupDescribe: group_ids;
    StreamsGroupHeartbeat: active_tasks standby_tasks warmup_tasks client_tags task_offsets task_end_offsets;
    StreamsGroupDescribe: group_ids;
    ShareFetch: topics forgotten_topics_data;
    ShareAcknowledge: topics;
    InitializeShareGroupState: topics;
    ReadShareGroupState: topics;
    WriteShareGroupState: topics;
    DeleteShareGroupState: topics;
    ReadShareGroupStateSummary: topics;
    DescribeShareGroupOffsets: groups;
    AlterShareGroupOffsets: topics;
    DeleteShareGroupOffsets: topics;
}

#[cfg(test)]
mod tests {
    use klamm_protocol::messages::offset_fetch::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
    use klamm_protocol::messages::offset_for_leader_epoch::{OffsetForLeaderPartition, OffsetForLeaderTopic};

    use super::*;

    fn topic(name: &str, partitions: &[(i32, i32)]) -> OffsetForLeaderTopic {
        let partitions = partitions
            .iter()
            .map(|(partition, leader_epoch)| OffsetForLeaderPartition {
                partition: *partition,
                leader_epoch: *leader_epoch,
                ..Default::default()
            });
        OffsetForLeaderTopic {
            topic: name.into(),
            partitions: partitions.collect(),
        }
    }

    #[test]
    fn queries_for_different_coordinator_partitions_stay_apart() {
        let entry = |id: &str, partition| add_partitions_to_txn::AddPartitionsToTxnTransaction {
            transactional_id: id.into(),
            topics: vec![add_partitions_to_txn::AddPartitionsToTxnTopic {
                name: "__transaction_state".into(),
                partitions: vec![partition],
            }],
            ..Default::default()
        };
        let mut entries = vec![
            entry("", 0),
            entry("", 3),
            entry("", 0),
            entry("x", 0),
            entry("x", 3),
        ];
        entries.join_repeats();
        assert_eq!(entries[..2], [entry("", 0), entry("", 3)]);
        assert_eq!(entries.len(), 3);
    }

    #[test]
    fn a_repeated_element_is_merged_into_the_first_and_its_last_value_wins() {
        let mut topics = vec![
            topic("b", &[(1, 0), (0, 0), (1, 7)]),
            topic("a", &[(0, 0)]),
            topic("b", &[(2, 0), (0, 9)]),
        ];
        topics.join_repeats();
        assert_eq!(
            topics,
            [topic("b", &[(1, 7), (0, 9), (2, 0)]), topic("a", &[(0, 0)])]
        );
        assert_eq!(topics.weight(), 6);
    }

    #[test]
    fn a_null_list_merged_with_any_list_still_means_all() {
        let group = |topics: Option<&str>| OffsetFetchRequestGroup {
            group_id: "g".into(),
            topics: topics.map(|name| {
                vec![OffsetFetchRequestTopics {
                    name: name.into(),
                    ..Default::default()
                }]
            }),
            ..Default::default()
        };
        let mut groups = vec![group(Some("a")), group(None), group(Some("b"))];
        groups.join_repeats();
        assert_eq!(groups, [group(None)]);
    }

    #[test]
    fn chunks_hold_everything_in_order_and_no_more_than_they_may() {
        let topics: Vec<_> = (0..100).map(|n| topic(&n.to_string(), &[(0, 0); 4])).collect();
        let chunks = topics.clone().cut(17);
        assert_eq!(chunks.len(), 34);
        assert!(chunks.iter().all(|chunk| chunk.weight() <= 17));
        assert_eq!(chunks.concat(), topics);
        assert_eq!(vec![topic("a", &[(0, 0); 50])].cut(17).len(), 1);
    }
}
