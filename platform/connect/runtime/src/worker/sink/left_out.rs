//! [`LeftOutRecords`]: the records of one slice that do not reach the destination. Pure.
//!
//! A slice may be read and converted many times before its write succeeds. So its records count only once the task's
//! offsets can pass them.

use std::collections::BTreeMap;

use klamm_client::consumer::ConsumedRecord;
use klamm_monitoring::account::{Reason, RecordAccount, RecordPosition};
use klamm_protocol::ids::TopicPartition;

#[derive(Default)]
pub(crate) struct LeftOutRecords<'a> {
    /// Those that the conversion has dropped.
    pub unconverted: Vec<(&'a ConsumedRecord, Reason)>,
    /// Those that the sink has got, by their index among the converted records. A retry names them again.
    pub unwritten: BTreeMap<usize, Reason>,
}

impl LeftOutRecords<'_> {
    /// The account of a slice. `done` are the converted records that the sink is done with, and the task reads each
    /// partition of `rereads` again from that offset.
    pub(crate) fn account(
        &self,
        done: &[&ConsumedRecord],
        rereads: &BTreeMap<TopicPartition, i64>,
        now_ms: i64,
    ) -> RecordAccount {
        let is_passed = |record: &ConsumedRecord| {
            let reread = rereads.get(&(record.topic.clone(), record.partition));
            reread.is_none_or(|offset| record.offset < *offset)
        };
        let unconverted = self.unconverted.iter().filter(|(record, _)| is_passed(record));
        let unconverted = Vec::from_iter(unconverted.copied());
        let unwritten = self.unwritten.range(..done.len());
        let unwritten = Vec::from_iter(unwritten.map(|(at, reason)| (done[*at], *reason)));
        let mut account = RecordAccount {
            read: (done.len() + unconverted.len()) as u64,
            written: (done.len() - unwritten.len()) as u64,
            ..RecordAccount::default()
        };
        for records in [unconverted, unwritten] {
            for run in records.chunk_by(|(_, one), (_, next)| one == next) {
                let (last, reason) = run[run.len() - 1];
                let position = RecordPosition::new(&last.topic, last.partition, last.offset);
                account.leave_out(reason, run.len() as u64, Some(position), now_ms);
            }
        }
        account
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_that_are_read_again_do_not_count_yet() {
        let record = |offset| ConsumedRecord {
            topic: "t".into(),
            partition: 0,
            offset,
            timestamp_ms: 0,
            key: None,
            value: None,
            headers: Vec::new(),
        };
        let records = [0, 1, 2, 3, 4].map(record);
        let left_out = LeftOutRecords {
            unconverted: vec![
                (&records[1], Reason::UNREADABLE_VALUE),
                (&records[4], Reason::UNREADABLE_VALUE),
            ],
            // The converted records are at the offsets 0, 2 and 3.
            unwritten: [(1, Reason::REFUSED), (2, Reason::REFUSED)].into(),
        };
        let rereads = [(("t".into(), 0), 3)].into();
        let account = left_out.account(&[&records[0], &records[2]], &rereads, 0);
        assert_eq!((account.read, account.written), (3, 1));
        let losses = account.left_out.iter();
        let losses = losses.map(|loss| (&*loss.reason, loss.count, loss.latest.as_ref().unwrap().offset));
        assert_eq!(
            Vec::from_iter(losses),
            [("unreadable_value", 1, 1), ("refused", 1, 2)]
        );
    }
}
