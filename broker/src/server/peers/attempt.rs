//! [`Attempt`]: opening a connection, which may take longer than the request that needs it waits.
//!
//! Raft's requests wait half a second. Between distant or busy nodes, TLS and a login take longer, and if each request
//! began anew, such nodes would never reach each other.

use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::timeout;

/// The attempt that is under way, if any, with its address.
pub(super) struct Attempt<T, E>(Option<(String, JoinHandle<Result<T, E>>)>);

impl<T: Send + 'static, E: Send + 'static> Attempt<T, E> {
    pub(super) fn none() -> Attempt<T, E> {
        Attempt(None)
    }

    /// Waits for the attempt at this address, or for a new one that does `open`. With `None`, the attempt goes on.
    /// `is_broken` is asked of a connection that has opened while no request was waiting.
    pub(super) async fn wait(
        &mut self,
        address: &str,
        within: Duration,
        is_broken: impl Fn(&T) -> bool,
        open: impl Future<Output = Result<T, E>> + Send + 'static,
    ) -> Option<Result<T, E>> {
        let task = match self.0.take() {
            Some((other, task)) if other != address => {
                task.abort();
                tokio::spawn(open)
            }
            Some((_, task)) if task.is_finished() => match task.await {
                Ok(Ok(opened)) if !is_broken(&opened) => return Some(Ok(opened)),
                // That failure may be long ago, and the other node may have restarted since.
                _ => tokio::spawn(open),
            },
            Some((_, task)) => task,
            None => tokio::spawn(open),
        };
        let (_, task) = self.0.insert((address.to_owned(), task));
        let ended = timeout(within, task).await.ok()?;
        self.0 = None;
        ended.ok()
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::sync::oneshot;

    use super::*;

    fn is_broken(connection: &&str) -> bool {
        *connection == "broken"
    }

    #[tokio::test]
    async fn a_later_request_gets_the_connection_that_an_earlier_one_gave_up_on() {
        let mut attempt = Attempt::<&str, ()>::none();
        let (finish, slow) = oneshot::channel();
        let slow = async { slow.await.unwrap() };
        assert_eq!(attempt.wait("a:1", Duration::ZERO, is_broken, slow).await, None);
        finish.send(Ok("slow")).unwrap();
        let opened = attempt
            .wait("a:1", Duration::MAX, is_broken, async { Ok("new") })
            .await;
        assert_eq!(opened, Some(Ok("slow")));
    }

    #[tokio::test]
    async fn a_connection_that_opened_late_and_has_broken_since_is_not_used() {
        let task = tokio::spawn(async { Ok::<_, ()>("broken") });
        while !task.is_finished() {
            tokio::task::yield_now().await;
        }
        let mut attempt = Attempt(Some(("a:1".to_owned(), task)));
        let opened = attempt
            .wait("a:1", Duration::MAX, is_broken, async { Ok("new") })
            .await;
        assert_eq!(opened, Some(Ok("new")));
    }

    #[tokio::test]
    async fn another_address_does_not_wait_for_a_silent_one() {
        let mut attempt = Attempt::<&str, ()>::none();
        assert_eq!(
            attempt.wait("a:1", Duration::ZERO, is_broken, pending()).await,
            None
        );
        let opened = attempt
            .wait("b:1", Duration::MAX, is_broken, async { Ok("b") })
            .await;
        assert_eq!(opened, Some(Ok("b")));
    }
}
