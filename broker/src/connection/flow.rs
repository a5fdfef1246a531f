//! Flow control and timeouts: when a connection reads further requests, and when it is closed because its client takes
//! too long. The server reports events and the state of the socket. Times count from the connection's start.

use std::time::Duration;

use super::order::Connection;
use crate::base::limits::{
    FRAME_PROGRESS, GATHERED_BYTES_MAX, HELD_BYTES_MAX, LARGE_WAIT, RESPONSE_PROGRESS,
};

/// The minimum rate at which a frame must arrive while other connections wait for its memory or slot, and the
/// grace period before that rate applies.
const LARGE_PACE_PER_SECOND: f64 = 65536.0;
const LARGE_GRACE: Duration = Duration::from_secs(1);

/// The maximum bytes of requests that the connection reads while an earlier request blocks them.
const READ_AHEAD: usize = 64 << 10;

/// The state of a connection's socket and memory.
#[derive(Clone, Copy, Debug, Default)]
pub struct FlowState {
    /// Bytes of responses that the client has not read.
    pub unsent_bytes: usize,
    /// The memory of its requests, counted only between two frames: half a frame must not keep memory from others.
    pub held_bytes: usize,
    /// Whether part of a frame has arrived.
    pub is_amid_frame: bool,
    /// Whether the incomplete frame is a large one.
    pub is_amid_large: bool,
    /// Whether the broker waits for the client's bytes, and not for memory or for responses to leave.
    pub awaits_bytes: bool,
    /// Whether the connection only sends its last responses.
    pub is_ending: bool,
}

impl FlowState {
    /// Whether the connection reads further requests. It does not while the client does not read its responses. And a
    /// client that pipelines behind a request that may take long, such as a Fetch, must not hold much memory meanwhile.
    #[inline]
    pub fn may_read(&self, order: &Connection) -> bool {
        let has_read_ahead =
            order.is_blocked() && (order.waiting_bytes() >= READ_AHEAD || self.is_amid_large);
        // A follower's acknowledgements must not wait until it has read a large response.
        let is_read = self.unsent_bytes < GATHERED_BYTES_MAX || order.accepts_pipelined();
        is_read && self.held_bytes < HELD_BYTES_MAX && !has_read_ahead
    }

    fn awaits_rest(&self) -> bool {
        self.is_amid_frame && self.awaits_bytes
    }

    fn is_idle(&self, order: &Connection) -> bool {
        order.is_idle() && self.unsent_bytes == 0 && !self.is_amid_frame
    }
}

/// The action for which a client has taken too long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Timeout {
    /// To read its last responses; it may be gone.
    LastResponses,
    /// To read anything of a response.
    Response,
    /// To send anything of the rest of a frame.
    Frame,
    /// To send a request.
    Idle,
}

/// The times from which a connection's timeouts count.
#[derive(Debug, Default)]
pub(crate) struct Timeouts {
    max_idle: Option<Duration>,
    last_activity: Duration,
    /// When the latest bytes of the incomplete frame arrived, or when the connection began to end.
    frame_progress: Duration,
    response_progress: Duration,
    /// Since when other connections have waited for the incomplete frame's memory, and its bytes by then.
    pace: Option<(Duration, usize)>,
}

impl Timeouts {
    pub(crate) fn new(max_idle: Option<Duration>) -> Timeouts {
        Timeouts {
            max_idle,
            ..Timeouts::default()
        }
    }

    /// Whole frames have arrived. Each frame has its own time.
    pub(crate) fn on_frames(&mut self, now: Duration) {
        (self.last_activity, self.frame_progress, self.pace) = (now, now, None);
    }

    /// Part of a frame has arrived, the broker cannot take it yet, or the connection begins to end.
    pub(crate) fn restart_frame(&mut self, now: Duration) {
        self.frame_progress = now;
    }

    /// A response is ready, and no earlier one waits.
    pub(crate) fn on_first_response(&mut self, now: Duration) {
        self.response_progress = now;
    }

    /// The client has read part of its responses.
    pub(crate) fn on_sent(&mut self, now: Duration) {
        (self.response_progress, self.last_activity) = (now, now);
    }

    /// The timeouts that run, with their ends.
    #[inline]
    fn running(&self, standing: &FlowState, order: &Connection) -> impl Iterator<Item = (Timeout, Duration)> {
        let frame_end = self.frame_progress + FRAME_PROGRESS;
        let max_idle = self.max_idle.filter(|_| standing.is_idle(order));
        let all = [
            standing.is_ending.then_some((Timeout::LastResponses, frame_end)),
            (standing.unsent_bytes > 0)
                .then_some((Timeout::Response, self.response_progress + RESPONSE_PROGRESS)),
            standing.awaits_rest().then_some((Timeout::Frame, frame_end)),
            max_idle.map(|max_idle| (Timeout::Idle, self.last_activity.saturating_add(max_idle))),
        ];
        all.into_iter().flatten()
    }

    /// The timeout that has passed, if one has.
    pub(crate) fn passed(&self, standing: &FlowState, order: &Connection, now: Duration) -> Option<Timeout> {
        let mut running = self.running(standing, order);
        running.find(|(_, end)| *end <= now).map(|(timeout, _)| timeout)
    }

    /// When the timeouts have to be checked again, unless something happens.
    #[inline]
    pub(crate) fn deadline(
        &self,
        standing: &FlowState,
        order: &Connection,
        now: Duration,
    ) -> Option<Duration> {
        // Other connections may begin to wait for the memory that a frame holds.
        let look = if self.pace.is_some() {
            LARGE_GRACE / 4
        } else {
            LARGE_GRACE
        };
        let ends = self.running(standing, order).map(|(_, end)| end);
        ends.chain(standing.awaits_rest().then_some(now + look)).min()
    }

    /// Whether a frame arrives too slowly. `delaying` has its bytes so far if other connections wait for its memory,
    /// and the broker for the client.
    pub(crate) fn is_too_slow(&mut self, delaying: Option<usize>, now: Duration) -> bool {
        let Some(arrived) = delaying else {
            self.pace = None;
            return false;
        };
        let (since, before) = *self.pace.get_or_insert((now, arrived));
        let waited = now.saturating_sub(since);
        let due_bytes = waited.saturating_sub(LARGE_GRACE).as_secs_f64() * LARGE_PACE_PER_SECOND;
        waited > LARGE_WAIT || ((arrived - before) as f64) < due_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_frame_that_keeps_the_lowest_speed_delays_others_only_so_long() {
        let ends_after = |bytes_per_second: usize| {
            let mut timeouts = Timeouts::default();
            (0..).find(|seconds| {
                timeouts.is_too_slow(Some(*seconds as usize * bytes_per_second), SECOND * *seconds)
            })
        };
        assert_eq!([ends_after(400 << 10), ends_after(1 << 10)], [Some(31), Some(2)]);
    }

    #[test]
    fn time_in_which_the_broker_does_not_read_is_not_the_clients_fault() {
        let (timeouts, order) = (Timeouts::new(Some(5 * SECOND)), Connection::default());
        let passed = |is_amid_frame, awaits_bytes, now| {
            let standing = FlowState {
                is_amid_frame,
                awaits_bytes,
                ..FlowState::default()
            };
            timeouts.passed(&standing, &order, now)
        };
        assert_eq!(passed(false, true, 4 * SECOND), None);
        assert_eq!(passed(false, true, 5 * SECOND), Some(Timeout::Idle));
        assert_eq!(passed(true, true, FRAME_PROGRESS - SECOND), None);
        assert_eq!(passed(true, true, FRAME_PROGRESS), Some(Timeout::Frame));
        assert_eq!(passed(true, false, FRAME_PROGRESS), None);
    }
}
