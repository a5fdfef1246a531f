//! How a Fetch spends `max_bytes`: in the order of its partitions, and by the bytes that they return (KIP-74).
//!
//! The size of a read from a file is unknown before the read. So one job does all such reads of a Fetch, in order, and
//! spends the budget as it goes. Afterwards the same walk gives the records in memory their shares.

use klamm_protocol::ErrorCode;
use klamm_storage::{FetchedBatches, ReadJob};

/// The budget counts as spent after this many files whose first batch did not fit into the rest of it. Otherwise a
/// full response would open the file of every further partition.
const MISSES_MAX: usize = 4;

/// A Fetch that has records reads no more files than this. That bounds how long a cold disk keeps its response, and the
/// memory of small reads, which are copied. The next request gets the other partitions.
const FILES_MAX: usize = 256;

/// The result of reading a partition's file.
pub(crate) type FileRead = Result<FetchedBatches, ErrorCode>;

/// The bytes that a partition has for a Fetch, within its own limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PartitionBytes {
    InMemory(usize),
    /// One batch in memory that exceeds the limits. It is returned only as the first of the response.
    Oversized(usize),
    /// A job has to read them. The reader may read the offsets below `bound`.
    InFile {
        bound: i64,
    },
    /// The job has read them, within the budget.
    FromFile(usize),
}

impl PartitionBytes {
    pub(crate) const NONE: PartitionBytes = PartitionBytes::InMemory(0);

    /// The bytes that are known to be there.
    pub(crate) fn known(self) -> usize {
        match self {
            Self::InMemory(bytes) | Self::Oversized(bytes) | Self::FromFile(bytes) => bytes,
            Self::InFile { .. } => 0,
        }
    }

    pub(crate) fn is_in_file(self) -> bool {
        matches!(self, Self::InFile { .. })
    }

    pub(crate) fn of_file(read: &FileRead) -> PartitionBytes {
        Self::FromFile(read.as_ref().map_or(0, |batches| batches.records.len()))
    }
}

/// What is left of a Fetch's `max_bytes`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FetchBudget {
    pub left_bytes: usize,
    /// No partition has got records yet, so the next batch may be larger than the limits.
    pub at_least_one: bool,
}

impl FetchBudget {
    /// Cuts the next partition's bytes in memory to its share. Returns the bytes that the partition gets.
    pub(crate) fn allot(&mut self, bytes: &mut PartitionBytes) -> usize {
        use PartitionBytes::{FromFile, InFile, InMemory, Oversized};
        *bytes = match *bytes {
            InMemory(all) | Oversized(all) if self.at_least_one => InMemory(all),
            InMemory(all) => InMemory(all.min(self.left_bytes)),
            Oversized(_) => PartitionBytes::NONE,
            InFile { .. } | FromFile(_) => *bytes,
        };
        self.charge(bytes.known());
        bytes.known()
    }

    pub(crate) fn charge(&mut self, bytes: usize) {
        self.left_bytes = self.left_bytes.saturating_sub(bytes);
        self.at_least_one &= bytes == 0;
    }
}

/// Limits a job's reads of files, one after the other, to what the partitions before each have left.
pub(crate) struct FileBudget {
    budget: FetchBudget,
    partitions: std::vec::IntoIter<PartitionBytes>,
    files: usize,
    misses: usize,
}

impl FileBudget {
    /// `partitions` are those of the whole Fetch, in order. The job has a read for each that is in a file.
    pub(crate) fn new(budget: FetchBudget, partitions: Vec<PartitionBytes>) -> FileBudget {
        FileBudget {
            budget,
            partitions: partitions.into_iter(),
            files: 0,
            misses: 0,
        }
    }

    /// Whether the remaining files are left to the next request.
    pub(crate) fn is_spent(&self) -> bool {
        !self.budget.at_least_one
            && (self.budget.left_bytes == 0 || self.misses >= MISSES_MAX || self.files >= FILES_MAX)
    }

    /// Runs the next read within the budget.
    pub(crate) fn read(&mut self, job: ReadJob) -> Result<FetchedBatches, klamm_storage::ReadError> {
        for mut bytes in self.partitions.by_ref().take_while(|bytes| !bytes.is_in_file()) {
            self.budget.allot(&mut bytes);
        }
        if self.is_spent() {
            return Ok(FetchedBatches::default());
        }
        self.files += 1;
        let is_limited = self.budget.left_bytes <= job.max_bytes();
        let batches = job
            .within(self.budget.left_bytes, self.budget.at_least_one)
            .run()?;
        self.misses += usize::from(is_limited && batches.records.is_empty());
        self.budget.charge(batches.records.len());
        Ok(batches)
    }
}
