//! Checks transactions: a `read_committed` consumer sees each committed transaction completely and in order, and
//! nothing of open or aborted ones.

use std::collections::{BTreeMap, BTreeSet};

/// The state of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionState {
    /// Its end was not requested yet.
    Open,
    /// A commit was requested, and its result is unknown.
    Requested,
    /// The broker has confirmed the commit.
    Committed,
    /// It was not committed, and never will be.
    Aborted,
    /// A power cut came after its start and lost unsynced data: its markers and its decision may contradict each
    /// other.
    Doubtful,
}

/// A record: its transaction, and its index among the transaction's records in the partition.
pub type Entry = (u64, u64);

#[derive(Clone, Debug)]
struct Transaction {
    fate: TransactionState,
    /// The number of acknowledged records, by partition.
    counts: BTreeMap<i32, u64>,
    /// The group for which it commits its number as an offset.
    group: Option<&'static str>,
}

/// The transactions of a run, and what consumers have read of them.
#[derive(Debug, Default)]
pub struct TransactionChecker {
    transactions: BTreeMap<u64, Transaction>,
    next: u64,
    /// Records that `read_committed` consumers have read, by partition and offset.
    seen: BTreeMap<(i32, i64), Entry>,
    /// How many transactions were committed.
    pub committed: u64,
    /// Whether acknowledged records survive a power cut.
    pub is_durable: bool,
    /// How many power cuts may have lost something.
    pub losses: u64,
}

impl TransactionChecker {
    /// Begins a transaction; returns its number.
    pub fn begin(&mut self) -> u64 {
        self.next += 1;
        let transaction = Transaction {
            fate: TransactionState::Open,
            counts: BTreeMap::new(),
            group: None,
        };
        self.transactions.insert(self.next, transaction);
        self.next
    }

    /// `count` more of its records are in the partition.
    pub fn wrote(&mut self, number: u64, partition: i32, count: u64) {
        if let Some(transaction) = self.transactions.get_mut(&number) {
            *transaction.counts.entry(partition).or_default() += count;
        }
    }

    /// The transaction commits its number as the offset of a group.
    pub fn commits_offset(&mut self, number: u64, group: &'static str) {
        if let Some(transaction) = self.transactions.get_mut(&number) {
            transaction.group = Some(group);
        }
    }

    /// Checks a group's offset while no transaction is open: `last` has to be the last one that committed an offset.
    /// This also settles commits with an unknown result, so that their records have to agree with the offset.
    pub fn resumes(&mut self, group: &'static str, last: u64) -> Result<(), String> {
        let later = self
            .transactions
            .range_mut(last..)
            .filter(|(_, one)| one.group == Some(group));
        for (number, transaction) in later {
            let fate = if *number == last {
                TransactionState::Committed
            } else {
                TransactionState::Aborted
            };
            match transaction.fate {
                TransactionState::Requested => transaction.fate = fate,
                known if known == fate || known == TransactionState::Doubtful => {}
                known => {
                    return Err(format!(
                        "the offset is that of transaction {last}, and {number} is {known:?}"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Changes its state.
    pub fn turned(&mut self, number: u64, fate: TransactionState) {
        self.committed += u64::from(fate == TransactionState::Committed);
        if let Some(transaction) = self.transactions.get_mut(&number)
            && transaction.fate != TransactionState::Doubtful
        {
            transaction.fate = fate;
        }
    }

    /// The transactions whose commit was confirmed.
    pub fn confirmed(&self) -> BTreeSet<u64> {
        let confirmed = self
            .transactions
            .iter()
            .filter(|(_, one)| one.fate == TransactionState::Committed);
        confirmed.map(|(number, _)| *number).collect()
    }

    /// The ledger of a restored cluster. It has to have these transactions; other committed ones are whole or absent.
    pub fn restored(&self, promised: &BTreeSet<u64>) -> TransactionChecker {
        let mut transactions = self.transactions.clone();
        for (number, transaction) in &mut transactions {
            if transaction.fate == TransactionState::Committed && !promised.contains(number) {
                transaction.fate = TransactionState::Requested;
            }
        }
        TransactionChecker {
            transactions,
            next: self.next,
            is_durable: self.is_durable,
            ..TransactionChecker::default()
        }
    }

    /// After a power cut.
    pub(super) fn power_cut(&mut self) {
        if self.is_durable {
            return;
        }
        self.losses += 1;
        self.seen.clear();
        for transaction in self.transactions.values_mut() {
            transaction.fate = TransactionState::Doubtful;
        }
    }

    /// Checks a record that a `read_committed` consumer has read.
    pub fn read(&mut self, partition: i32, offset: i64, entry: Entry) -> Result<(), String> {
        let fate = self
            .transactions
            .get(&entry.0)
            .map(|transaction| transaction.fate);
        if !matches!(
            fate,
            Some(TransactionState::Requested | TransactionState::Committed | TransactionState::Doubtful)
        ) {
            return Err(format!(
                "ledger-{partition} offset {offset}: a reader of committed records sees {entry:?}, which is {fate:?}"
            ));
        }
        match self.seen.insert((partition, offset), entry) {
            Some(before) if before != entry => Err(format!(
                "ledger-{partition} offset {offset} was {before:?} and is {entry:?}"
            )),
            _ => Ok(()),
        }
    }

    /// Checks all records of the partitions, read after all transactions have ended.
    pub fn audit(&mut self, read: &BTreeMap<i32, Vec<Entry>>) -> Result<(), String> {
        let mut found: BTreeMap<(u64, i32), Vec<u64>> = BTreeMap::new();
        for (partition, entries) in read {
            for (number, place) in entries {
                found.entry((*number, *partition)).or_default().push(*place);
            }
        }
        for (number, transaction) in &self.transactions {
            let partitions: BTreeSet<i32> = transaction.counts.keys().copied().collect();
            let whole = partitions.iter().all(|partition| {
                let expected: Vec<u64> = (0..transaction.counts[partition]).collect();
                found.get(&(*number, *partition)) == Some(&expected)
            });
            let nothing = partitions
                .iter()
                .all(|partition| !found.contains_key(&(*number, *partition)));
            let holds = match transaction.fate {
                TransactionState::Committed => whole,
                TransactionState::Requested => whole || nothing,
                TransactionState::Open | TransactionState::Aborted => nothing,
                TransactionState::Doubtful => true,
            };
            if !holds {
                let found: Vec<_> = found.iter().filter(|((of, _), _)| of == number).collect();
                return Err(format!("{number}: {transaction:?} is read as {found:?}"));
            }
        }
        for (number, transaction) in self.transactions.iter_mut() {
            let is_there = found.keys().any(|(of, _)| of == number);
            if transaction.fate == TransactionState::Requested && !transaction.counts.is_empty() {
                transaction.fate = if is_there {
                    TransactionState::Committed
                } else {
                    TransactionState::Aborted
                };
            }
        }
        Ok(())
    }
}
