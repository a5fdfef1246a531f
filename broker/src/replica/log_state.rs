//! [`ReplicaLogState`]: what a Fetch response tells another replica beyond Kafka's fields.

use klamm_protocol::messages::fetch::{PartitionData, PartitionExtension};

/// The state of the responding replica's log. Consumers get the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReplicaLogState {
    /// For the follower of a compacted log: `Partition::replicated_end`.
    pub replicated_end: Option<i64>,
    /// Whether the fetching replica's log ends below `Partition::expirable_end`, so that it may lack tombstones.
    pub lacks_expirable: bool,
    /// If the log lacks its oldest segments: `Partition::lost_end`.
    pub lost_end: Option<i64>,
}

impl ReplicaLogState {
    /// A state that says only where the records resume, if the log has lost its oldest segments.
    pub(crate) fn with_lost_end(lost_end: Option<i64>) -> ReplicaLogState {
        ReplicaLogState {
            lost_end,
            ..ReplicaLogState::default()
        }
    }

    /// The state of the replica that has sent this response.
    pub(crate) fn read_from(data: &PartitionData) -> ReplicaLogState {
        let extension = &data.extension;
        let known = |offset: i64| (offset >= 0).then_some(offset);
        ReplicaLogState {
            replicated_end: known(extension.replicated_end),
            lacks_expirable: extension.lacks_expirable,
            lost_end: known(extension.lost_end),
        }
    }

    /// Adds the state to a response.
    pub(crate) fn write_to(self, data: &mut PartitionData) {
        data.extension = PartitionExtension {
            replicated_end: self.replicated_end.unwrap_or(-1),
            lacks_expirable: self.lacks_expirable,
            lost_end: self.lost_end.unwrap_or(-1),
        };
    }
}

#[cfg(test)]
mod tests {
    use klamm_protocol::messages::fetch::FetchResponse;
    use klamm_protocol::record::{BatchBuilder, Compression};
    use klamm_protocol::{Decoder, Encoder, Message};

    use super::*;
    use crate::peers::replicated::verify;

    #[test]
    fn the_whole_state_reaches_a_follower_in_tagged_fields() {
        let state = ReplicaLogState {
            replicated_end: Some(70),
            lacks_expirable: true,
            lost_end: Some(0),
        };
        let mut batch = BatchBuilder::new(Compression::None);
        batch.append(1, None, Some(b"value"));
        let mut data = PartitionData::default();
        state.write_to(&mut data);
        data.records = Some(batch.finish().to_bytes().into());
        let mut sent = FetchResponse::default();
        sent.responses.resize_with(1, Default::default);
        sent.responses[0].partitions.push(data);

        let mut out = Encoder::new();
        sent.encode(&mut out, 17).unwrap();
        let bytes = out.finish_contiguous();
        // Tag 20,000 and its 24 bytes, as 0.6.0 reads them: three tagged fields.
        let tagged = [
            &[0xa0, 0x9c, 0x01, 24, 3][..],
            &[0, 8, 0, 0, 0, 0, 0, 0, 0, 70],
            &[1, 1, 1],
            &[2, 8, 0, 0, 0, 0, 0, 0, 0, 0],
        ]
        .concat();
        assert!(bytes.windows(tagged.len()).any(|window| window == tagged));
        let mut received = FetchResponse::decode(&mut Decoder::new(bytes), 17).unwrap();
        verify(&mut received);
        assert_eq!(received, sent);
        let data = &received.responses[0].partitions[0];
        assert_eq!(ReplicaLogState::read_from(data), state);
    }
}
