//! The Fetch of a replica that repairs its log (`replica/repair`): one partition, from any other replica, without
//! waiting.
//!
//! Unlike a follower's fetch, it does not say how far the sender has got, and a replica that is itself damaged responds
//! with its intact batches. An offset of -1 asks for no records. Only a leader whose log is open names itself in the
//! response, with the end of its log instead of the high watermark.
//!
//! A probe is the same Fetch from a replica that is still in service. It stays in the ISR, and only an open log serves
//! it.

use klamm_protocol::ids::{BrokerId, TopicId};
use klamm_protocol::messages::fetch::{
    FetchRequest, FetchResponse, FetchableTopicResponse, LeaderIdAndEpoch, PartitionData,
};
use klamm_protocol::{ErrorCode, Records};
use klamm_storage::{LogKey, LogRead};

use crate::api::next::NextAction;
use crate::connection::Caller;
use crate::context::Context;
use crate::gate::RequestContext;
use crate::job::damage::{LENT_BYTES, Work};
use crate::replica::{HostedPartition, OfflineReason, PROBE_EPOCH, REPAIR_EPOCH, ReplicaLogState, Replicas};

/// A Fetch from a replica that repairs its log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RepairFetch {
    sender: BrokerId,
    key: LogKey,
    offset: i64,
    is_probe: bool,
}

/// The response to a repair's Fetch, while a job reads its records.
#[derive(Debug)]
pub(crate) struct RepairRead(LogKey, PartitionData);

impl RepairFetch {
    /// `None` for any other Fetch, and if the sender is not a registered replica with the rights of a broker.
    pub(crate) fn of(cx: &Context, caller: &Caller, request: &FetchRequest) -> Option<RepairFetch> {
        let [topic] = &request.topics[..] else { return None };
        let requested = topic.partitions.first();
        let requested = requested
            .filter(|requested| matches!(requested.current_leader_epoch, REPAIR_EPOCH | PROBE_EPOCH))?;
        let (topic_id, partition) = (TopicId(topic.topic_id), requested.partition);
        let sender = cx.image.broker(BrokerId(request.replica_state.replica_id))?;
        let is_replica = sender.epoch == request.replica_state.replica_epoch
            && sender.id != cx.broker()
            && cx
                .partition_state(topic_id, partition)?
                .replicas
                .contains(&sender.id);
        let is_allowed = || RequestContext::new(cx, caller).is_none_or(|client| client.may_read(None, true));
        (is_replica && is_allowed()).then_some(RepairFetch {
            sender: sender.id,
            key: LogKey { topic_id, partition },
            offset: requested.fetch_offset,
            is_probe: requested.current_leader_epoch == PROBE_EPOCH,
        })
    }

    pub(crate) fn begin(
        self,
        cx: &mut Context,
        replicas: &mut Replicas,
        caller: &Caller,
    ) -> NextAction<RepairRead> {
        let RepairFetch {
            sender,
            key,
            offset,
            is_probe,
        } = self;
        if !is_probe {
            replicas.on_damaged_follower(cx, key, sender);
        }
        let mut data = PartitionData::default();
        let (io_queue, work) = match replicas.get(&key) {
            Some(HostedPartition::Online(partition)) => {
                let (start, end) = (partition.log.log_start_offset(), partition.written());
                (data.log_start_offset, data.high_watermark) = (start, end);
                ReplicaLogState::with_lost_end(partition.lost_end()).write_to(&mut data);
                if partition.leads() {
                    data.current_leader = LeaderIdAndEpoch {
                        leader_id: cx.config.node_id,
                        leader_epoch: partition.leader_epoch,
                    };
                }
                let from = if offset < 0 {
                    end
                } else {
                    offset.max(start).min(end)
                };
                match partition.read(from, end, LENT_BYTES, true) {
                    Ok(LogRead::Job(job)) => (partition.io_queue, Work::ReadForRepair(caller.id, job)),
                    Ok(LogRead::Ready(read)) => {
                        return NextAction::respond(RepairRead(key, data).read(Some(read.records)));
                    }
                    Err(_) => return NextAction::respond(RepairRead(key, data).read(None)),
                }
            }
            Some(HostedPartition::Failed(io_queue, OfflineReason::Damage))
                if let Some(directory) = replicas
                    .directory_in_repair(key)
                    .filter(|_| offset >= 0 && !is_probe) =>
            {
                (
                    *io_queue,
                    Work::ReadDamagedForRepair(caller.id, directory, offset),
                )
            }
            _ => return NextAction::respond(RepairRead(key, data).read(None)),
        };
        cx.job(work.on(io_queue, key));
        NextAction::Wait(RepairRead(key, data))
    }
}

impl RepairRead {
    /// The response with these records; without any, it says that the log cannot be read now.
    pub(crate) fn read(self, records: Option<Records>) -> FetchResponse {
        let RepairRead(key, mut data) = self;
        data.partition_index = key.partition;
        if records.is_none() {
            data.error_code = ErrorCode::KAFKA_STORAGE_ERROR;
        }
        data.records = Some(records.unwrap_or_default());
        FetchResponse {
            responses: vec![FetchableTopicResponse {
                topic_id: key.topic_id.0,
                partitions: vec![data],
                ..FetchableTopicResponse::default()
            }],
            ..FetchResponse::default()
        }
    }
}
