//! [`ConnectAttempt`]: opening a connection, which may take longer than the request that needs it waits.
//!
//! Raft's requests wait half a second. Between distant or busy nodes, TLS and a login take longer, and if each request
//! began anew, such nodes would never reach each other.

use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::timeout;

/// The attempt that is under way, if any, with its address.
pub(super) struct ConnectAttempt<T, E>(Option<(String, JoinHandle<Result<T, E>>)>);

impl<T: Send + 'static, E: Send + 'static> ConnectAttempt<T, E> {
    pub(super) fn none() -> ConnectAttempt<T, E> {
        ConnectAttempt(None)
    }

    /// Waits for the running attempt at this address, or starts one with `open`. Returns `None` on a timeout, and the
    /// attempt continues. `is_broken` checks a connection that opened while no request was waiting.
    pub(super) async fn wait(
        &mut self,
        address: &str,
        within: Duration,
        is_broken: impl Fn(&mut T) -> bool,
        open: impl Future<Output = Result<T, E>> + Send + 'static,
    ) -> Option<Result<T, E>> {
        let task = match self.0.take() {
            Some((other, task)) if other != address => {
                task.abort();
                tokio::spawn(open)
            }
            Some((_, task)) if task.is_finished() => {
                if let Ok(Ok(mut opened)) = task.await
                    && !is_broken(&mut opened)
                {
                    return Some(Ok(opened));
                }
                // That failure may be long ago, and the other node may have restarted since.
                tokio::spawn(open)
            }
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

    fn is_broken(connection: &mut &str) -> bool {
        *connection == "broken"
    }

    #[tokio::test]
    async fn a_later_request_gets_the_connection_that_an_earlier_one_gave_up_on() {
        let mut attempt = ConnectAttempt::<&str, ()>::none();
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
        let mut attempt = ConnectAttempt(Some(("a:1".to_owned(), task)));
        let opened = attempt
            .wait("a:1", Duration::MAX, is_broken, async { Ok("new") })
            .await;
        assert_eq!(opened, Some(Ok("new")));
    }

    #[tokio::test]
    async fn another_address_does_not_wait_for_a_silent_one() {
        let mut attempt = ConnectAttempt::<&str, ()>::none();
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
