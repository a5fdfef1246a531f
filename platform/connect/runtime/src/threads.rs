//! Connect's own threads, for a worker in a broker's process. A connector that computes or blocks for long then holds up
//! no thread that the broker's clients or disks need.

use std::io;
use std::num::NonZero;
use std::sync::Mutex;
use std::time::Duration;

use klamm_support::sync::lock;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinSet;

/// How long an idle thread for blocking work stays.
const IDLE_MAX: Duration = Duration::from_secs(1);

/// Started with the first worker: Connect has no threads until it is used.
static RUNTIME: Mutex<Option<Runtime>> = Mutex::new(None);

/// Runs a future on Connect's threads, and with it all tasks and sockets that it makes. Dropping the call cancels it.
///
/// # Errors
/// If the operating system refuses a runtime, or the future panics.
pub(crate) async fn run<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> io::Result<T> {
    let mut task = JoinSet::new();
    task.spawn_on(work, &runtime()?);
    Ok(task.join_next().await.expect("it has one task")?)
}

fn runtime() -> io::Result<Handle> {
    let mut runtime = lock(&RUNTIME);
    if let Some(runtime) = &*runtime {
        return Ok(runtime.handle().clone());
    }
    // At least two, so that one busy connector does not stop the worker's heartbeats.
    let workers = std::thread::available_parallelism()
        .map_or(1, NonZero::get)
        .max(2);
    let started = Builder::new_multi_thread()
        .worker_threads(workers)
        .thread_keep_alive(IDLE_MAX)
        .thread_name("connect")
        .enable_all()
        .build()?;
    Ok(runtime.insert(started).handle().clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_tasks_that_a_worker_spawns_stay_on_connects_threads() {
        let name = async { std::thread::current().name().map(str::to_owned) };
        let spawns = async { tokio::spawn(name).await.unwrap() };
        assert_eq!(run(spawns).await.unwrap().as_deref(), Some("connect"));
    }
}
