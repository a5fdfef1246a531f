//! Large requests keep their thread busy for tens of milliseconds: to decode them, to handle them, to encode
//! their responses. The broker does that work outside the threads that serve all connections.
//!
//! Idle threads do not make up for a busy one: the tokio worker that has just polled the sockets runs its
//! task first, and until it finishes no other worker polls them.

use std::sync::Arc;

use super::fair::{FairSemaphore, PermitWaiter};
use crate::base::limits::{LARGE_FRAME_BYTES, SMALL_FRAME_BYTES};
use crate::connection;

/// Whether a request (its frame without the length) may take long. A Produce counts only above [`LARGE_FRAME_BYTES`]
/// bytes: record bytes take little time, and the broker reads only a few such requests at a time.
pub(super) fn is_long_request(frame: &[u8]) -> bool {
    match connection::is_produce(frame) {
        true => frame.len() > LARGE_FRAME_BYTES,
        false => frame.len() > SMALL_FRAME_BYTES,
    }
}

/// Waits for a permit, then calls `turn`. Meanwhile another thread serves this thread's other connections.
pub(super) async fn run<T>(
    semaphore: &Arc<FairSemaphore>,
    waiter: &PermitWaiter,
    turn: impl FnOnce() -> T,
) -> T {
    let _place = semaphore.enter(waiter).await;
    tokio::task::block_in_place(turn)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    #[test]
    fn others_are_served_while_a_large_request_keeps_the_only_thread_busy() {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .build()
            .unwrap();
        let (other, is_served) = mpsc::channel();
        let turn = move || {
            tokio::spawn(async move { other.send(()) });
            is_served.recv_timeout(Duration::from_secs(30))
        };
        let work = async { run(&FairSemaphore::new(1), &PermitWaiter::default(), turn).await };
        assert_eq!(runtime.block_on(runtime.spawn(work)).unwrap(), Ok(()));
    }

    #[test]
    fn records_are_no_reason_to_take_long() {
        assert!(is_long_request(&[1; SMALL_FRAME_BYTES + 1]) && !is_long_request(&[1; SMALL_FRAME_BYTES]));
        assert!(is_long_request(&[0; LARGE_FRAME_BYTES + 1]) && !is_long_request(&[0; LARGE_FRAME_BYTES]));
    }
}
