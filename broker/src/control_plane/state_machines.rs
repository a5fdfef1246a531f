//! The control plane and the quorum of a node, together.

use crate::Now;
use crate::codec::Request;
use crate::control_plane::ControlPlane;
use crate::event::{Effect, Event};
use crate::quorum::Quorum;

/// The two state machines that [`ControlPlane::open`] returns. The server gives each a lock of its own, and the
/// simulator delays the events between them. Tests that need neither use [`StateMachines::handle`].
pub struct StateMachines {
    /// The control plane.
    pub node: ControlPlane,
    /// The quorum: Raft and the controller.
    pub quorum: Quorum,
}

impl StateMachines {
    /// Gives an event to the state machine that takes it, and passes events between the state machines until none is
    /// left.
    pub fn handle(&mut self, now: Now, event: Event, effects: &mut Vec<Effect>) {
        let is_for_quorum = match &event {
            Event::Connected(..) | Event::Disconnected(_) => true,
            Event::Request(_, inbound) => matches!(inbound.request, Request::Node(_)),
            Event::Tick => {
                self.pass(now, true, Event::Tick, effects);
                false
            }
            other => other.is_for_quorum(),
        };
        self.pass(now, is_for_quorum, event, effects);
    }

    /// The next time at which either state machine needs an [`Event::Tick`], in [`Now::elapsed_ms`].
    pub fn next_deadline_ms(&self) -> u64 {
        let of_control_plane = self.node.next_deadline_ms().unwrap_or(u64::MAX);
        of_control_plane.min(self.quorum.next_deadline_ms())
    }

    fn pass(&mut self, now: Now, is_for_quorum: bool, event: Event, effects: &mut Vec<Effect>) {
        let mut passed = std::collections::VecDeque::new();
        let mut next = Some((is_for_quorum, event));
        while let Some((is_for_quorum, event)) = next {
            match is_for_quorum {
                true => self.quorum.handle(now, event, effects),
                false => self.node.handle(now, event, effects),
            }
            for effect in effects.extract_if(.., |effect| matches!(effect, Effect::Pass(_))) {
                if let Effect::Pass(event) = effect {
                    passed.push_back((!is_for_quorum, *event));
                }
            }
            next = passed.pop_front();
        }
    }
}
