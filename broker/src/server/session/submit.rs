//! Hands a connection's requests to the control plane, or to their shards.

use std::sync::atomic::Ordering;

use super::Session;
use crate::base::small_list::SmallList;
use crate::codec::{Inbound, Request};
use crate::connection::Splitter;
use crate::server::work_queue::WorkQueue;
use crate::{Event, RequestId};

/// Split requests that are not delivered to their shards yet. Only Produce requests begin concurrently, so no request
/// for the control plane overtakes them.
#[derive(Default)]
pub(super) struct SplitRequests {
    work_queue: Option<WorkQueue>,
    /// The index of each among the requests in flight, and whether it is a Produce.
    places: SmallList<(usize, bool)>,
    pub bytes: usize,
}

impl Session {
    /// Submits a request to the control plane, or adds it to those for the shards.
    pub(super) fn submit(&mut self, sequence: u64, inbound: Inbound, split: &mut SplitRequests) {
        // Chunks of a long request that have not begun still count here.
        let is_counted_here = inbound.request.is_kept() || self.order.has_chunks(sequence);
        let place = self.order.place(sequence).filter(|_| !is_counted_here);
        let driver = &self.shared.driver;
        let request = RequestId {
            connection: self.id,
            sequence,
        };
        if let Request::Produce(call) = &inbound.request {
            self.mailbox
                .wants_leader_acks
                .store(call.acks == 1, Ordering::Relaxed);
            if call.acks == 1 {
                driver.follower_sends.on_leader_ack();
            }
        }
        if Splitter::takes(&inbound) && !self.port.is_for_nodes {
            split
                .places
                .extend(place.map(|place| (place, inbound.is_produce())));
            split.bytes += inbound.cost.bytes;
            let work_queue = split.work_queue.get_or_insert_with(WorkQueue::new);
            return driver.split((request, &self.mailbox), inbound, work_queue);
        }
        let in_flight = place.and_then(|place| self.in_flight.get_mut(place));
        let mut charge = in_flight.map(|in_flight| &mut in_flight.charge);
        driver.submit_to(
            self.port.is_for_nodes,
            Event::Request(request, inbound),
            charge.as_deref_mut(),
        );
        // The request's memory is counted elsewhere now.
        if let Some(charge) = charge {
            charge.release_all();
        }
    }

    /// Submits the next chunk of a long request.
    #[cold]
    pub(super) fn submit_chunk(&mut self, sequence: u64, chunk: Inbound) {
        let mut split = SplitRequests::default();
        self.submit(sequence, chunk, &mut split);
        self.send_to_shards(&mut split);
    }

    /// Delivers the split requests to their shards.
    pub(super) fn send_to_shards(&mut self, split: &mut SplitRequests) {
        let Some(mut work_queue) = split.work_queue.take() else {
            return;
        };
        let places = std::mem::take(split).places;
        let (is_held, writers) = self
            .shared
            .driver
            .send_to_shards((self.id, &self.mailbox), &mut work_queue);
        if writers.any() {
            self.writers = writers;
        }
        // Their memory is counted elsewhere from here on: records in their I/O queue, a waiting Fetch in its shard.
        for (place, _) in places
            .into_iter()
            .filter(|(_, is_produce)| !(is_held && *is_produce))
        {
            if let Some(in_flight) = self.in_flight.get_mut(place) {
                in_flight.charge.release_all();
            }
        }
    }
}
