//! Operating system facilities that the pure modules lack: the clock, random numbers, and threads with large stacks.

use std::collections::hash_map::RandomState;
use std::hash::BuildHasher;

use tokio::runtime::{Handle, RuntimeFlavor};

use super::thread_pool;
use crate::language::STACK_BYTES;

/// Runs code that parses or plans statements on a thread with enough stack for the deepest expressions. Meanwhile
/// another thread takes over this thread's tokio tasks, because in a broker's process they serve all clients.
///
/// # Errors
/// Fails if the operating system cannot create a thread.
pub(crate) fn run_on_large_stack<T: Send>(work: impl FnOnce() -> T + Send) -> Result<T, String> {
    if thread_pool::is_pool_thread() {
        return Ok(work());
    }
    let run = || {
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
            let thread = thread
                .spawn_scoped(scope, work)
                .map_err(|error| error.to_string())?;
            thread.join().map_err(|panic| std::panic::resume_unwind(panic))
        })
    };
    // A single-threaded runtime, as in a standalone SQL process, has no other thread to take over.
    match Handle::try_current().map(|handle| handle.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(run),
        _ => run(),
    }
}

/// Runs a transient query or a materialized table on its own thread, with enough stack for the deepest values.
///
/// # Errors
/// Fails if the operating system cannot create a thread.
pub(crate) fn spawn_thread<F: Future<Output = ()>>(
    name: &str,
    work: impl FnOnce() -> F + Send + 'static,
) -> std::io::Result<std::thread::JoinHandle<()>> {
    let work = move || match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime.block_on(work()),
        Err(error) => tracing::error!("a query cannot start: {error}"),
    };
    std::thread::Builder::new()
        .name(name.to_owned())
        .stack_size(STACK_BYTES)
        .spawn(work)
}

/// Runs blocking disk I/O on another thread.
///
/// # Errors
/// Returns the error of `work`.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> std::io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}

pub(crate) fn random_u64() -> u64 {
    RandomState::new().hash_one(0u8)
}
