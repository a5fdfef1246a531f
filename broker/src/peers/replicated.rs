//! The batches in a leader's response to a follower. Their CRCs are verified, and small ones are copied, while the
//! reply is made: before the state machine's lock is taken.

use klamm_protocol::Records;
use klamm_protocol::messages::fetch::FetchResponse;
use klamm_protocol::record::{Batch, Batches};

/// A batch this many times smaller than its response is copied: the log keeps its newest batches in memory, and a slice
/// would keep the whole response.
const FRAME_FACTOR: usize = 8;

/// Does all work that grows with the bytes. Damaged records stay as they are, for [`batches`] to refuse.
pub(crate) fn verify(response: &mut FetchResponse) {
    let partitions = response
        .responses
        .iter_mut()
        .flat_map(|topic| &mut topic.partitions);
    for partition in partitions {
        if let Some(records) = partition.records.as_ref().filter(|records| !records.is_empty())
            && let Some(batches) = parse(records)
        {
            partition.records = Some(Records::from_batches(batches));
        }
    }
}

/// The batches of one partition; `None` if one of them is damaged.
pub(crate) fn batches(records: Records) -> Option<Vec<Batch>> {
    records
        .into_batches()
        .map_or_else(|unverified| parse(&unverified), Some)
}

fn parse(records: &Records) -> Option<Vec<Batch>> {
    let bytes = records.to_bytes();
    let whole = bytes.len();
    let batches = Batches::new(bytes).map(|batch| {
        let batch = batch.ok()?;
        Some(match batch.size() * FRAME_FACTOR < whole {
            true => batch.detached(),
            false => batch,
        })
    });
    batches.collect()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use klamm_protocol::record::{BatchBuilder, Compression};

    use super::*;

    #[test]
    fn sound_batches_reach_the_core_verified_and_a_damaged_one_fails_only_its_partition() {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.append(1, None, Some(b"value"));
        let batch = builder.finish();
        let sound = batch.to_bytes().repeat(2);
        let mut damaged = sound.clone();
        *damaged.last_mut().unwrap() ^= 1;
        let mut response = FetchResponse::default();
        response.responses.resize_with(1, Default::default);
        let partitions = &mut response.responses[0].partitions;
        partitions.resize_with(2, Default::default);
        partitions[0].records = Some(Bytes::from(damaged).into());
        partitions[1].records = Some(Bytes::from(sound.clone()).into());

        verify(&mut response);
        let records = |index: usize| response.responses[0].partitions[index].records.clone().unwrap();
        assert_eq!(batches(records(0)), None);
        assert_eq!(records(1).to_bytes(), sound);
        assert_eq!(records(1).into_batches(), Ok(vec![batch.clone(), batch]));
    }
}
