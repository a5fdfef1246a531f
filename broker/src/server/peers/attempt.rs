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
    pub(super) async fn wait(
        &mut self,
        address: &str,
        within: Duration,
        open: impl Future<Output = Result<T, E>> + Send + 'static,
    ) -> Option<Result<T, E>> {
        let task = match self.0.take() {
            Some((other, task)) if other != address => {
                task.abort();
                tokio::spawn(open)
            }
            Some((_, task)) if task.is_finished() => match task.await {
                Ok(Ok(opened)) => return Some(Ok(opened)),
                // That failure may be long ago.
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

    #[tokio::test]
    async fn a_later_request_gets_the_connection_that_an_earlier_one_gave_up_on() {
        let mut attempt = Attempt::<&str, ()>::none();
        let (finish, slow) = oneshot::channel();
        let slow = async { slow.await.unwrap() };
        assert_eq!(attempt.wait("a:1", Duration::ZERO, slow).await, None);
        finish.send(Ok("slow")).unwrap();
        let opened = attempt.wait("a:1", Duration::MAX, async { Ok("new") }).await;
        assert_eq!(opened, Some(Ok("slow")));
    }

    #[tokio::test]
    async fn another_address_does_not_wait_for_a_silent_one() {
        let mut attempt = Attempt::<&str, ()>::none();
        assert_eq!(attempt.wait("a:1", Duration::ZERO, pending()).await, None);
        let opened = attempt.wait("b:1", Duration::MAX, async { Ok("b") }).await;
        assert_eq!(opened, Some(Ok("b")));
    }
}
