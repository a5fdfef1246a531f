//! AlterReplicaLogDirs (key 34): a partition stays in the log directory that it was created in (KIP-113). A request for
//! this directory succeeds, a request for another one is refused.

use klamm_protocol::ErrorCode;
use klamm_protocol::messages::alter_replica_log_dirs::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult, AlterReplicaLogDirsRequest,
    AlterReplicaLogDirsResponse,
};
use klamm_storage::LogKey;

use crate::LaneId;
use crate::context::Context;
use crate::replica::{HostedPartition, Replicas};

/// Answers a request. Kafka: `ReplicaManager.alterReplicaLogDirs`.
pub(crate) fn answer(
    cx: &Context,
    replicas: &Replicas,
    request: AlterReplicaLogDirsRequest,
) -> AlterReplicaLogDirsResponse {
    let mut response = AlterReplicaLogDirsResponse::default();
    for dir in request.dirs {
        let disk = replicas
            .dirs()
            .iter()
            .find(|disk| *disk.path.to_string_lossy() == *dir.path);
        let target = match disk {
            None => Err(ErrorCode::LOG_DIR_NOT_FOUND),
            Some(disk) if disk.failed => Err(ErrorCode::KAFKA_STORAGE_ERROR),
            Some(disk) => Ok(disk.lane),
        };
        for topic in dir.topics {
            let topic_id = cx.image.topic_by_name(&topic.name).map(|topic| topic.id);
            let partitions = topic.partitions.into_iter().map(|partition| {
                let key = topic_id.map(|topic_id| LogKey { topic_id, partition });
                let moved = target.and_then(|target| stay(replicas, key, target));
                AlterReplicaLogDirPartitionResult {
                    partition_index: partition,
                    error_code: moved.err().unwrap_or(ErrorCode::NONE),
                }
            });
            let partitions = partitions.collect();
            response.results.push(AlterReplicaLogDirTopicResult {
                topic_name: topic.name,
                partitions,
            });
        }
    }
    response
}

/// Succeeds if a partition is already in the wanted directory.
fn stay(replicas: &Replicas, key: Option<LogKey>, target: LaneId) -> Result<(), ErrorCode> {
    let key = key.ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    match replicas.get(&key) {
        None => Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
        Some(HostedPartition::Failed(..)) => Err(ErrorCode::KAFKA_STORAGE_ERROR),
        Some(slot) if slot.lane() == target => Ok(()),
        Some(_) => Err(ErrorCode::UNSUPPORTED_VERSION),
    }
}
