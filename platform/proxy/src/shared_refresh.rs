//! [`SharedRefresh`]: one Metadata request for all consumer instances of a session that check their topics at once.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use klamm_protocol::Str;
use klamm_support::sync::lock;
use tokio::sync::OnceCell;

/// Gathers the topics of simultaneous callers into one request, whose result is a `T`.
///
/// Invariant: a caller gets the result of a request that was sent after its call began.
pub(crate) struct SharedRefresh<T> {
    next: Mutex<Arc<RefreshRound<T>>>,
}

struct RefreshRound<T> {
    topics: Mutex<BTreeSet<Str>>,
    result: OnceCell<T>,
}

impl<T> RefreshRound<T> {
    fn new() -> Arc<RefreshRound<T>> {
        Arc::new(RefreshRound {
            topics: Mutex::default(),
            result: OnceCell::new(),
        })
    }
}

impl<T> Default for SharedRefresh<T> {
    fn default() -> SharedRefresh<T> {
        SharedRefresh {
            next: Mutex::new(RefreshRound::new()),
        }
    }
}

impl<T: Clone> SharedRefresh<T> {
    /// Adds topics to the next request. One of its callers sends it, with `send`. It may be cancelled.
    pub(crate) async fn join<F: Future<Output = T>>(
        &self,
        topics: &[Str],
        send: impl FnOnce(Vec<Str>) -> F,
    ) -> T {
        let round = {
            let next = lock(&self.next);
            lock(&next.topics).extend(topics.iter().cloned());
            Arc::clone(&next)
        };
        let gather_and_send = async {
            // The other tasks whose timers have fired run first.
            tokio::task::yield_now().await;
            *lock(&self.next) = RefreshRound::new();
            let topics = Vec::from_iter(lock(&round.topics).iter().cloned());
            send(topics).await
        };
        round.result.get_or_init(|| gather_and_send).await.clone()
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    #[tokio::test]
    async fn simultaneous_callers_share_a_request_and_a_later_one_gets_its_own() {
        let refresh = SharedRefresh::<Vec<Str>>::default();
        let topics = ["a", "b", "c"].map(Str::from);
        let (first, second) = tokio::join!(
            refresh.join(&topics[..1], ready),
            refresh.join(&topics[1..2], ready)
        );
        assert_eq!(first, topics[..2]);
        assert_eq!(second, topics[..2]);
        assert_eq!(refresh.join(&topics[2..], ready).await, topics[2..]);
    }
}
