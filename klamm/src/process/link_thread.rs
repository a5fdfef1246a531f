//! [`LinkThread`]: gives work of a standby's link a thread of its own, as it shares state between its activities without locks.

use tokio::sync::oneshot;

/// Dropping it stops the work.
pub(crate) struct LinkThread {
    stop: oneshot::Sender<()>,
    /// Gets a value if the work has returned, and closes if it has ended otherwise. `None` after either.
    ended: Option<oneshot::Receiver<()>>,
}

impl LinkThread {
    pub(crate) fn spawn(work: impl AsyncFnOnce() + Send + 'static) -> LinkThread {
        let (stop, stopped) = oneshot::channel::<()>();
        let (end, ended) = oneshot::channel::<()>();
        let runtime = tokio::runtime::Handle::current();
        let run = move || {
            let has_returned = runtime.block_on(async {
                tokio::select! {
                    () = Box::pin(work()) => true,
                    _ = stopped => false,
                }
            });
            if has_returned {
                let _ = end.send(());
            }
        };
        if let Err(error) = std::thread::Builder::new()
            .name("klamm-standby".to_owned())
            .spawn(run)
        {
            tracing::error!("the link of the standby cannot be started: {error}");
        }
        LinkThread {
            stop,
            ended: Some(ended),
        }
    }

    /// Returns once, when the work has returned. It never does if the thread has failed.
    pub(crate) async fn finished(&mut self) {
        if let Some(ended) = &mut self.ended {
            let has_returned = ended.await.is_ok();
            self.ended = None;
            if has_returned {
                return;
            }
        }
        std::future::pending().await
    }

    /// Stops the work, and waits for its end.
    pub(crate) async fn stop(self) {
        drop(self.stop);
        if let Some(ended) = self.ended {
            let _ = ended.await;
        }
    }
}
