//! Producer ids, handed out from blocks that the controller allocates.

use std::collections::VecDeque;

use klamm_consensus::{ControllerRequest, PRODUCER_ID_REGION, ProducerIdBlock};

use crate::RequestId;
use crate::base::ids::Waiter;
use crate::context::Context;
use crate::coordinator::transaction::{ProducerIdSource, TransactionCaller, TransactionRequest};

/// How long the controller may take for a block of ids.
const TIMEOUT_MS: u64 = 30_000;

/// The maximum number of requests that wait for a block. Further requests get a retriable error.
const MAX_WAITING: usize = 10_000;

/// A request that may need a producer id.
#[derive(Debug)]
pub(super) enum ProducerIdRequest {
    /// From an idempotent producer without transactions.
    Idempotent(RequestId),
    Transactional(TransactionCaller, TransactionRequest),
}

/// Hands out this broker's producer ids.
#[derive(Default)]
pub(super) struct ProducerIdManager {
    next: i64,
    end: i64,
    /// Requests that wait for a block. If the allocation fails, they continue without an id.
    waiting: VecDeque<ProducerIdRequest>,
}

impl ProducerIdSource for ProducerIdManager {
    fn take(&mut self) -> Option<i64> {
        let id = self.next;
        (id < self.end).then(|| {
            self.next += 1;
            id
        })
    }
}

impl ProducerIdManager {
    /// Returns the request if it can continue at once. Otherwise queues it until a block is allocated.
    pub(crate) fn admit(
        &mut self,
        cx: &mut Context,
        request: ProducerIdRequest,
    ) -> Option<ProducerIdRequest> {
        if cx.image.next_producer_id - self.end > PRODUCER_ID_REGION / 2 {
            // The cluster has moved to another range of ids because it has a mirror, so drop the rest of the block.
            self.end = self.next;
        }
        if self.next < self.end || self.waiting.len() >= MAX_WAITING {
            return Some(request);
        }
        self.waiting.push_back(request);
        if self.waiting.len() == 1 {
            allocate(cx);
        }
        None
    }

    /// Whether the current block has an id left.
    pub(crate) fn has_id(&self) -> bool {
        self.next < self.end
    }

    /// Stores a block that the controller has allocated.
    pub(crate) fn allocated(&mut self, block: ProducerIdBlock) {
        self.next = block.first;
        self.end = block.first + i64::from(block.count);
    }

    /// Takes the next waiting request that can continue. Requests another block when the current one is used up.
    pub(crate) fn next_admitted(&mut self, cx: &mut Context) -> Option<ProducerIdRequest> {
        if self.next < self.end {
            return self.waiting.pop_front();
        }
        if !self.waiting.is_empty() {
            allocate(cx);
        }
        None
    }

    /// Takes all waiting requests after a failed allocation. They continue without an id.
    pub(crate) fn take_waiting(&mut self) -> VecDeque<ProducerIdRequest> {
        std::mem::take(&mut self.waiting)
    }
}

fn allocate(cx: &mut Context) {
    let request = ControllerRequest::AllocateProducerIds {
        broker_id: cx.broker(),
        broker_epoch: cx.broker_epoch,
    };
    cx.send_to_controller(Waiter::ProducerIds, request, TIMEOUT_MS);
}
