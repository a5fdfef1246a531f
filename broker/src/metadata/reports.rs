//! Reports about replicas, as a broker's heartbeat carries them.

use klamm_consensus::{GrowthReport, LogSummary, REPORTED_EPOCHS_MAX, ReplicaReport, ReplicaState};
use klamm_protocol::ids::TopicId;
use klamm_protocol::messages::broker_heartbeat::{ReportedEpoch, ReportedReplica, ReportedSize};
use klamm_storage::LogKey;

const LOG: i8 = 0;
const INCOMPLETE: i8 = 1;
const UNAVAILABLE: i8 = 2;
const AHEAD_OF_LEADER: i8 = 3;

/// The report as a heartbeat carries it.
pub(crate) fn encode(report: ReplicaReport) -> ReportedReplica {
    let (state, log) = match report.state {
        ReplicaState::Log(log) => (LOG, log),
        ReplicaState::Incomplete => (INCOMPLETE, LogSummary::default()),
        ReplicaState::Unavailable => (UNAVAILABLE, LogSummary::default()),
        ReplicaState::AheadOfLeader => (AHEAD_OF_LEADER, LogSummary::default()),
    };
    let epoch = |(leader_epoch, start_offset)| ReportedEpoch {
        leader_epoch,
        start_offset,
    };
    ReportedReplica {
        topic_id: report.key.topic_id.0,
        partition: report.key.partition,
        partition_epoch: report.partition_epoch,
        state,
        start_offset: log.start,
        end_offset: log.end,
        epochs: log.epochs.into_iter().map(epoch).collect(),
        holes_start: log.holes.start,
        holes_end: log.holes.end,
        is_proven: log.is_proven,
    }
}

/// The report in a heartbeat; `None` for a kind that a later release has added.
pub(crate) fn decode(replica: &ReportedReplica) -> Option<ReplicaReport> {
    let skipped = replica.epochs.len().saturating_sub(REPORTED_EPOCHS_MAX);
    let epochs = replica.epochs[skipped..].iter();
    let state = match replica.state {
        LOG => ReplicaState::Log(LogSummary {
            start: replica.start_offset,
            end: replica.end_offset,
            epochs: epochs.map(|one| (one.leader_epoch, one.start_offset)).collect(),
            holes: replica.holes_start..replica.holes_end,
            is_proven: replica.is_proven,
        }),
        INCOMPLETE => ReplicaState::Incomplete,
        UNAVAILABLE => ReplicaState::Unavailable,
        AHEAD_OF_LEADER => ReplicaState::AheadOfLeader,
        _ => return None,
    };
    Some(ReplicaReport {
        key: LogKey {
            topic_id: TopicId(replica.topic_id),
            partition: replica.partition,
        },
        partition_epoch: replica.partition_epoch,
        state,
    })
}

/// The sizes of a growth report, as a heartbeat carries them.
pub(crate) fn encode_sizes(report: &GrowthReport) -> Vec<ReportedSize> {
    let sizes = report.partitions.iter().map(|(key, bytes)| ReportedSize {
        topic_id: key.topic_id.0,
        partition: key.partition,
        size_bytes: bytes.cast_signed(),
    });
    sizes.collect()
}

/// The growth report in a heartbeat, if it has one.
pub(crate) fn decode_growth(room_bytes: i64, sizes: &[ReportedSize]) -> Option<GrowthReport> {
    let partitions = sizes.iter().map(|size| {
        let key = LogKey {
            topic_id: TopicId(size.topic_id),
            partition: size.partition,
        };
        (key, size.size_bytes.cast_unsigned())
    });
    Some(GrowthReport {
        room_bytes: u64::try_from(room_bytes).ok()?,
        partitions: partitions.collect(),
    })
}
