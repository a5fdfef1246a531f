//! [`OutputMeter`]: measures the results that a task holds before it returns them.
//!
//! Windows and joins put the rest of their work off once the output is *full*. A table function cannot, so the meter also
//! stops the work on a record whose results would exhaust the process's memory.

/// The size of a full output: about a thousand small rows.
pub(crate) const FULL_BYTES: usize = 256 << 10;

/// The memory is checked whenever the results have grown by this much.
const CHECK_BYTES: usize = 1 << 20;

/// What a row takes beside its values: its event, and its allocations.
const ROW_BYTES: usize = 256;

/// Returns the reason if the process has no memory for results that have reached about this size.
pub(crate) type MemoryCheck = fn(usize) -> Result<(), String>;

pub(crate) struct OutputMeter {
    check: MemoryCheck,
    full_bytes: usize,
    bytes: usize,
    checked_bytes: usize,
    /// Once it is set, the results and the state are incomplete.
    pub failure: Option<String>,
}

impl OutputMeter {
    pub(crate) fn new(check: MemoryCheck, full_bytes: usize) -> OutputMeter {
        OutputMeter {
            check,
            full_bytes,
            bytes: 0,
            checked_bytes: 0,
            failure: None,
        }
    }

    /// A meter for results that are only planned, which goes on from this one.
    pub(crate) fn estimate(&self) -> OutputMeter {
        OutputMeter {
            bytes: self.bytes,
            ..OutputMeter::new(|_| Ok(()), self.full_bytes)
        }
    }

    /// Whether the results should be written before more are made.
    pub(crate) fn is_full(&self) -> bool {
        self.bytes >= self.full_bytes
    }

    /// Counts memory, and returns whether the work may go on.
    pub(crate) fn add(&mut self, bytes: usize) -> bool {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.bytes - self.checked_bytes >= CHECK_BYTES && self.failure.is_none() {
            self.checked_bytes = self.bytes;
            let failure = (self.check)(self.bytes).err();
            self.failure = failure.map(|reason| format!("the results of one record do not fit: {reason}"));
        }
        self.failure.is_none()
    }

    /// Like [`OutputMeter::add`], for a row with values of this size.
    pub(crate) fn add_row(&mut self, bytes: usize) -> bool {
        self.add(ROW_BYTES + bytes)
    }
}
