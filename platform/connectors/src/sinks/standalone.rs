//! Lets a sink that needs its task also write without a worker.

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::connector::{Confirmation, SinkTask};

/// A [`SinkTask`] that never loses its partitions, and leaves no record out.
pub(crate) struct StandaloneTask;

impl SinkTask for StandaloneTask {
    fn confirm(&mut self) -> Confirmation<'_> {
        Box::pin(async { Ok(()) })
    }

    fn leave_out(&mut self, _: usize, reason: String) -> Confirmation<'_> {
        Box::pin(async { Err(ConnectError::Record(reason)) })
    }
}
