//! [`BulkQueue`]: which operations go into the next bulk request, so that each document ends as its last record says. Pure.
//!
//! A write has its record's offset as its version, as in the Java connectors. So the server refuses a request that
//! arrives late, from a stalled task or after a timeout. But a conflict does not prove that a record is old: its topic
//! may have been created again, or its key may have moved to another partition. So the write is sent again, with the
//! stored version plus one. That is safe because the task confirms its partitions before each request:
//!
//! 1. The task learns that the document has the version V, and then that it still has the partition.
//! 2. The partition's next owner reads the record again, and so raises the version above V.
//! 3. If the write with V + 1 arrives after that, the server refuses it.
//!
//! Step 3 needs the version to rise by only one, so of several such writes for one id, only the last is sent.

use std::collections::BTreeMap;

use klamm_connect_runtime::ConnectError;

use super::operation::{Action, Operation, Version};
use super::options::RecordFault;
use super::responses::ItemOutcome;

const OTHER_WRITER: &str = "another writer has changed the document at the same time";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Waiting,
    /// Waiting, with a version from a conflict.
    Raised,
    Done,
    Refused,
}

struct Item {
    /// The index of its record.
    record: usize,
    operation: Operation,
    state: State,
    /// The neighbours among the items for the same document.
    previous: Option<usize>,
    next: Option<usize>,
}

impl Item {
    fn waits(&self) -> bool {
        matches!(self.state, State::Waiting | State::Raised)
    }
}

/// A bulk request.
pub(crate) struct Request {
    /// Its items, by their positions in the queue.
    pub positions: Vec<usize>,
    pub body: Vec<u8>,
}

/// The effect of one bulk request on the queue.
#[derive(Debug, Default)]
pub(crate) struct BulkProgress {
    /// Whether any item has left the queue.
    pub has_advanced: bool,
    /// Why an item has to wait for the server.
    pub retry_reason: Option<String>,
}

/// The operations for one index, in the order of their records.
pub(crate) struct BulkQueue {
    items: Vec<Item>,
    /// No item before this one waits.
    first: usize,
    /// The records that the server has refused, by their indices.
    pub faults: Vec<(usize, RecordFault)>,
}

impl BulkQueue {
    /// Takes each operation beside the index of its record.
    pub(crate) fn new(operations: Vec<(usize, Operation)>) -> BulkQueue {
        let mut items: Vec<Item> = Vec::with_capacity(operations.len());
        let mut last = BTreeMap::new();
        for (position, (record, operation)) in operations.into_iter().enumerate() {
            let document = operation.id.clone().map(|id| (id, operation.routing.clone()));
            let previous = document.and_then(|document| last.insert(document, position));
            if let Some(previous) = previous {
                items[previous].next = Some(position);
            }
            items.push(Item {
                record,
                operation,
                state: State::Waiting,
                previous,
                next: None,
            });
        }
        BulkQueue {
            items,
            first: 0,
            faults: Vec::new(),
        }
    }

    pub(crate) fn operation(&self, position: usize) -> &Operation {
        &self.items[position].operation
    }

    /// The next request, with at least one item whatever its size; `None` when all are done or refused.
    pub(crate) fn request(&mut self, items_max: usize, bytes_max: usize) -> Option<Request> {
        self.first += self.items[self.first..].iter().position(Item::waits)?;
        let (mut positions, mut body) = (Vec::new(), Vec::new());
        for (position, item) in self.items.iter().enumerate().skip(self.first) {
            if !item.waits()
                || item.state == State::Raised && self.waiting(item.next, |item| item.next).is_some()
            {
                continue;
            }
            let before = body.len();
            item.operation.write(&mut body);
            if !positions.is_empty() && (positions.len() == items_max || body.len() > bytes_max) {
                body.truncate(before);
                break;
            }
            positions.push(position);
        }
        Some(Request { positions, body })
    }

    /// The nearest item for the same document, from `position` on, if it waits. Refused items do not count.
    fn waiting(&self, position: Option<usize>, step: fn(&Item) -> Option<usize>) -> Option<usize> {
        std::iter::successors(position, |position| step(&self.items[*position]))
            .find(|position| self.items[*position].state != State::Refused)
            .filter(|position| self.items[*position].waits())
    }

    /// Takes the responses for the items of a request.
    ///
    /// # Errors
    /// [`ConnectError::Refused`] for a response that ends the task.
    pub(crate) fn apply_outcomes(
        &mut self,
        positions: &[usize],
        outcomes: Vec<ItemOutcome>,
    ) -> Result<BulkProgress, ConnectError> {
        let mut round = BulkProgress::default();
        for (&position, outcome) in positions.iter().zip(outcomes) {
            match outcome {
                ItemOutcome::Written => self.written(position),
                ItemOutcome::NoIndex(_) if self.operation(position).action == Action::Delete => {
                    self.written(position)
                }
                ItemOutcome::NoIndex(reason) | ItemOutcome::Retry(reason) => {
                    round.retry_reason = Some(reason)
                }
                ItemOutcome::Conflict { stored, .. } => {
                    round.retry_reason = self.conflict(position, stored).or(round.retry_reason)
                }
                ItemOutcome::Malformed(reason) => self.refuse(position, RecordFault::Malformed(reason)),
                ItemOutcome::Stop(reason) => return Err(ConnectError::Refused(reason)),
            }
            round.has_advanced |= !self.items[position].waits();
        }
        Ok(round)
    }

    fn written(&mut self, position: usize) {
        let mut earlier = self.waiting(self.items[position].previous, |item| item.previous);
        // It has passed an earlier update, whose retry will overwrite its fields. So it is sent again behind that one.
        if earlier.is_some() && self.operation(position).action == Action::Update {
            return;
        }
        self.items[position].state = State::Done;
        while let Some(passed) = earlier.filter(|_| self.operation(position).replaces()) {
            self.items[passed].state = State::Done;
            earlier = self.waiting(self.items[passed].previous, |item| item.previous);
        }
    }

    /// Returns why the item has to wait, if it cannot be sent again at once.
    fn conflict(&mut self, position: usize, stored: Option<i64>) -> Option<String> {
        let item = &mut self.items[position];
        let operation = &mut item.operation;
        match (operation.action, operation.version) {
            (Action::Create, _) => match &operation.fallback_id {
                None => {
                    let reason =
                        "the data stream has another document with this key as its id; set key.ignore=true";
                    self.refuse(position, RecordFault::Conflict(reason.to_owned()));
                }
                Some(_) if operation.id == operation.fallback_id => item.state = State::Done,
                Some(_) => operation.id.clone_from(&operation.fallback_id),
            },
            (_, Version::External(_)) => item.state = State::Done,
            (_, Version::Offset(own)) => {
                let raised = stored.and_then(|stored| stored.max(own).checked_add(1));
                operation.version = raised.map_or(Version::None, Version::Offset);
                // Without a pause, two writers of one id would overtake each other at full speed, and unreported.
                if std::mem::replace(&mut item.state, State::Raised) == State::Raised {
                    return Some(OTHER_WRITER.to_owned());
                }
            }
            (_, Version::None) => return Some(OTHER_WRITER.to_owned()),
        }
        None
    }

    fn refuse(&mut self, position: usize, fault: RecordFault) {
        self.items[position].state = State::Refused;
        self.faults.push((self.items[position].record, fault));
    }
}

/// How many bytes a request may have. An overloaded server gets smaller requests.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestSizeLimit {
    pub bytes_max: usize,
    /// From the settings, or from what the server has refused as too large.
    ceiling: usize,
}

impl RequestSizeLimit {
    pub(crate) fn new(ceiling: usize) -> RequestSizeLimit {
        RequestSizeLimit {
            bytes_max: ceiling,
            ceiling,
        }
    }

    /// Lowers the limit after a request of this size has failed as a whole.
    pub(crate) fn shrink(&mut self, bytes: usize) {
        self.bytes_max = self.bytes_max.min(bytes / 2).max(1);
    }

    /// Lowers the ceiling after the server has refused a request of this size as too large.
    pub(crate) fn limit(&mut self, bytes: usize) {
        self.shrink(bytes);
        self.ceiling = self.ceiling.min(bytes / 2).max(1);
    }

    /// Raises the limit after the server has responded to a request of this size.
    pub(crate) fn grow(&mut self, bytes: usize) {
        self.bytes_max = self.bytes_max.max(bytes.saturating_mul(2)).min(self.ceiling);
    }
}
