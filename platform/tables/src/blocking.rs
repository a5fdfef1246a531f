//! Lets a table's thread wait for the client's futures.

use std::pin::Pin;
use std::time::Duration;

use klamm_client::Error;
use tokio::runtime::Handle;
use tokio::sync::watch;

/// The time limit for a request to the cluster.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// Waits for futures on the table's thread.
pub(crate) struct BlockingRuntime {
    pub runtime: Handle,
    pub ended: watch::Receiver<()>,
}

impl BlockingRuntime {
    pub(crate) fn has_ended(&self) -> bool {
        self.ended.has_changed().is_err()
    }

    pub(crate) fn wait<T>(&self, future: impl Future<Output = T>) -> Result<T, String> {
        let mut result = None;
        self.drive(Box::pin(async { result = Some(future.await) }));
        result.ok_or_else(|| format!("there was no answer within {TIMEOUT:?}"))
    }

    pub(crate) fn drive(&self, future: Pin<Box<dyn Future<Output = ()> + '_>>) {
        let mut ended = self.ended.clone();
        // The runtime may be gone after the end, so that comes first.
        self.runtime.block_on(async {
            tokio::select! {
                biased;
                _ = ended.changed() => {}
                () = future => {}
                () = async { tokio::time::sleep(TIMEOUT).await } => {}
            }
        });
    }

    pub(crate) fn call<T>(&self, request: impl Future<Output = Result<T, Error>>) -> Result<T, String> {
        self.wait(request)?.map_err(|error| error.to_string())
    }

    pub(crate) fn pause(&self, ms: u64) -> Result<(), String> {
        self.wait(async { tokio::time::sleep(Duration::from_millis(ms)).await })
    }
}
