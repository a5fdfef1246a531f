//! [`OutcomeSearch`]: finds out whether the transactions of some records were committed or aborted, or are still open.
//!
//! Below the last stable offset, a Fetch with `read_committed` lists the aborted transactions. From that offset on, the
//! broker lists none, although transactions end there too while an older one stays open. So the search reads on to the
//! high watermark, and looks for their markers.

use std::collections::BTreeMap;

use klamm_protocol::messages::fetch::{AbortedTransaction, PartitionData};
use klamm_protocol::record::control::ControlRecord;
use klamm_protocol::record::{Batch, BatchHeader, Batches};
use serde::Deserialize;

/// Kafka's isolation levels.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Isolation {
    ReadUncommitted = 0,
    #[default]
    ReadCommitted = 1,
}

/// Whether a batch belongs to one of the `aborted` transactions that a Fetch has listed. Call it for each batch of the
/// response in turn, as a marker takes its transaction off the list.
pub(crate) fn is_aborted(header: &BatchHeader, aborted: &mut Vec<AbortedTransaction>) -> bool {
    let has_begun = |transaction: &AbortedTransaction| {
        transaction.producer_id == header.producer_id && transaction.first_offset <= header.last_offset()
    };
    if header.is_control() {
        aborted.retain(|transaction| !has_begun(transaction));
    }
    header.is_transactional() && aborted.iter().any(has_begun)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TransactionOutcome {
    Committed,
    Aborted,
    Open,
}

impl TransactionOutcome {
    pub(crate) fn name(self) -> &'static str {
        match self {
            TransactionOutcome::Committed => "committed",
            TransactionOutcome::Aborted => "aborted",
            TransactionOutcome::Open => "open",
        }
    }
}

/// The search in one partition.
#[derive(Debug, Default)]
pub(crate) struct OutcomeSearch {
    /// The producer ids of the records without an outcome, by offset.
    pending: BTreeMap<i64, i64>,
    /// Where the search for markers goes on. `None` while records below the last stable offset may be pending.
    scan_from: Option<i64>,
    outcomes: BTreeMap<i64, TransactionOutcome>,
}

impl OutcomeSearch {
    pub(crate) fn add(&mut self, offset: i64, producer_id: i64) {
        self.pending.insert(offset, producer_id);
    }

    /// `None` if the search has not got that far, or the record was deleted meanwhile.
    pub(crate) fn outcome(&self, offset: i64) -> Option<TransactionOutcome> {
        self.outcomes.get(&offset).copied()
    }

    /// The offset of the next Fetch, if that needs this isolation level.
    pub(crate) fn next_fetch(&self, isolation: Isolation) -> Option<i64> {
        let first = *self.pending.keys().next()?;
        match isolation {
            Isolation::ReadCommitted => self.scan_from.is_none().then_some(first),
            Isolation::ReadUncommitted => self.scan_from,
        }
    }

    /// Takes the response to the Fetch that [`OutcomeSearch::next_fetch`] has asked for.
    pub(crate) fn take(&mut self, data: PartitionData) {
        if !data.error_code.is_none() {
            self.pending.clear();
            return;
        }
        // The last batch may be incomplete.
        let batches = Batches::new(data.records.unwrap_or_default().to_bytes()).map_while(Result::ok);
        match (self.scan_from, self.pending.keys().next().copied()) {
            (Some(from), _) => self.take_unstable(batches, from, data.high_watermark),
            (None, Some(first)) if first >= data.last_stable_offset => self.scan_from = Some(first),
            (None, _) => self.take_stable(batches, data.aborted_transactions.unwrap_or_default()),
        }
    }

    fn take_stable(&mut self, batches: impl Iterator<Item = Batch>, mut aborted: Vec<AbortedTransaction>) {
        for batch in batches {
            let header = batch.header();
            let outcome = if is_aborted(header, &mut aborted) {
                TransactionOutcome::Aborted
            } else {
                TransactionOutcome::Committed
            };
            while let Some(record) = self.pending.first_entry()
                && *record.key() <= header.last_offset()
            {
                let (offset, _) = record.remove_entry();
                if offset >= header.base_offset {
                    self.outcomes.insert(offset, outcome);
                }
            }
        }
    }

    fn take_unstable(&mut self, batches: impl Iterator<Item = Batch>, mut from: i64, high_watermark: i64) {
        for batch in batches {
            let header = batch.header();
            from = from.max(header.last_offset().saturating_add(1));
            if header.is_control()
                && let Ok(ControlRecord::EndTransaction { commit, .. }) = ControlRecord::of(&batch)
            {
                let outcome = match commit {
                    true => TransactionOutcome::Committed,
                    false => TransactionOutcome::Aborted,
                };
                self.resolve(outcome, |offset, producer_id| {
                    producer_id == header.producer_id && offset < header.base_offset
                });
            }
        }
        if from >= high_watermark {
            self.resolve(TransactionOutcome::Open, |_, _| true);
        }
        // No marker before a record can be its own.
        self.scan_from = Some(self.pending.keys().next().map_or(from, |first| from.max(*first)));
    }

    /// Gives an outcome to the pending records that `applies` chooses by offset and producer id.
    fn resolve(&mut self, outcome: TransactionOutcome, applies: impl Fn(i64, i64) -> bool) {
        let outcomes = &mut self.outcomes;
        self.pending.retain(|&offset, producer_id| {
            let is_resolved = applies(offset, *producer_id);
            if is_resolved {
                outcomes.insert(offset, outcome);
            }
            !is_resolved
        });
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use klamm_protocol::Records;
    use klamm_protocol::record::{BatchBuilder, Compression, control};

    use super::TransactionOutcome::{Aborted, Committed, Open};
    use super::*;

    /// A batch at each offset: its producer, and whether it commits if it is a marker. Producer 2 stays open from 6 on.
    const LOG: [(i64, Option<bool>); 12] = [
        (1, None),
        (3, None),
        (1, Some(false)),
        (1, None),
        (3, Some(true)),
        (1, Some(true)),
        (2, None),
        (1, None),
        (1, Some(false)),
        (1, None),
        (1, Some(true)),
        (1, None),
    ];
    const LAST_STABLE_OFFSET: i64 = 6;

    fn batch(offset: i64) -> Bytes {
        let (producer_id, commit) = LOG[usize::try_from(offset).unwrap()];
        let mut batch = match commit {
            Some(commit) => control::end_transaction(0, producer_id, 0, commit, 0),
            None => {
                let mut builder = BatchBuilder::new(Compression::None);
                builder.producer(producer_id, 0, 0).transactional();
                builder.append(0, None, Some(b"v"));
                builder.finish()
            }
        };
        batch.assign(offset, 0);
        batch.to_bytes()
    }

    fn fetch(from: i64, isolation: Isolation, batches_max: usize) -> PartitionData {
        let is_committed = isolation == Isolation::ReadCommitted;
        let end = if is_committed { LAST_STABLE_OFFSET } else { 12 };
        let aborted = AbortedTransaction {
            producer_id: 1,
            first_offset: 0,
        };
        let batches: Vec<Bytes> = (from..end).take(batches_max).map(batch).collect();
        PartitionData {
            high_watermark: 12,
            last_stable_offset: LAST_STABLE_OFFSET,
            aborted_transactions: is_committed.then(|| Vec::from_iter((from <= 2).then_some(aborted))),
            records: Some(Records::from_parts(batches)),
            ..PartitionData::default()
        }
    }

    #[test]
    fn outcomes_are_found_on_both_sides_of_the_last_stable_offset_however_responses_are_cut() {
        let records = [0, 1, 3, 6, 7, 9, 11];
        for batches_max in 1..=LOG.len() {
            let mut search = OutcomeSearch::default();
            for offset in records {
                search.add(offset, LOG[usize::try_from(offset).unwrap()].0);
            }
            for isolation in [Isolation::ReadCommitted, Isolation::ReadUncommitted] {
                while let Some(from) = search.next_fetch(isolation) {
                    search.take(fetch(from, isolation, batches_max));
                }
            }
            assert_eq!(
                records.map(|offset| search.outcome(offset).unwrap()),
                [Aborted, Committed, Committed, Open, Aborted, Committed, Open],
                "{batches_max}"
            );
        }
    }
}
