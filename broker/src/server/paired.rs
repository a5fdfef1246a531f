//! Lets one thread serve two connections that it wakes at once (docs/internals/decisions/inline-writes.md).
//!
//! A record wakes connections in pairs: its followers, when it is written and when they acknowledge it, and then its
//! producer and its consumer. Tokio keeps one woken task on the waker's thread, and wakes another thread for the second,
//! which costs more than a turn. So the second is woken when the first begins to run.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};

use super::lock::lock;

thread_local! {
    /// The task that this thread has scheduled last.
    static LATEST: Cell<Option<Arc<PairedTask>>> = const { Cell::new(None) };
}

struct PairedTask {
    /// The runtime's own.
    waker: Waker,
    state: Mutex<TaskState>,
}

enum TaskState {
    /// It runs, or has ended.
    Busy,
    Waiting,
    /// The runtime is about to run it, whatever other tasks do. So two tasks never wait for each other.
    Scheduled {
        successor: Option<Arc<PairedTask>>,
    },
}

impl PairedTask {
    #[inline]
    fn set_state(&self, state: TaskState) {
        let before = std::mem::replace(&mut *lock(&self.state), state);
        if let TaskState::Scheduled {
            successor: Some(successor),
        } = before
        {
            successor.waker.wake_by_ref();
        }
    }
}

impl Wake for PairedTask {
    fn wake(self: Arc<Self>) {
        if let Ok(Some(first)) = LATEST.try_with(Cell::take)
            && !Arc::ptr_eq(&first, &self)
            && let TaskState::Scheduled {
                successor: free @ None,
            } = &mut *lock(&first.state)
        {
            *free = Some(self);
            return;
        }
        if let state @ TaskState::Waiting = &mut *lock(&self.state) {
            *state = TaskState::Scheduled { successor: None };
        }
        self.waker.wake_by_ref();
        // A thread that is ending keeps nothing.
        let _ = LATEST.try_with(|latest| latest.set(Some(self)));
    }
}

/// Wakes the successor of a task that is aborted.
struct EndGuard(Arc<PairedTask>);

impl Drop for EndGuard {
    fn drop(&mut self) {
        self.0.set_state(TaskState::Busy);
    }
}

/// Runs the work of a task. Its successor waits for the same thread, even while the work waits for a lock or a disk.
pub(super) async fn run<T>(mut work: Pin<&mut impl Future<Output = T>>) -> T {
    let task = EndGuard(Arc::new(PairedTask {
        waker: poll_fn(|cx| Poll::Ready(cx.waker().clone())).await,
        state: Mutex::new(TaskState::Busy),
    }));
    let waker = Waker::from(Arc::clone(&task.0));
    let poll = |_: &mut Context<'_>| {
        task.0.set_state(TaskState::Busy);
        let polled = work.as_mut().poll(&mut Context::from_waker(&waker));
        task.0.set_state(TaskState::Waiting);
        polled
    };
    poll_fn(poll).await
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;
    use crate::base::random::Random;

    #[derive(Default)]
    struct Flag(AtomicBool);

    impl Wake for Flag {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    /// A task that never ends, and whose runtime is the test.
    struct Task {
        future: Pin<Box<dyn Future<Output = ()>>>,
        is_scheduled: Arc<Flag>,
        waker: Arc<Mutex<Waker>>,
    }

    impl Task {
        fn start() -> Task {
            let waker = Arc::new(Mutex::new(Waker::noop().clone()));
            let kept = Arc::clone(&waker);
            let work = poll_fn(move |cx| {
                *lock(&kept) = cx.waker().clone();
                Poll::Pending
            });
            let mut task = Task {
                future: Box::pin(async { run(pin!(work)).await }),
                is_scheduled: Arc::default(),
                waker,
            };
            task.poll();
            task
        }

        fn poll(&mut self) {
            self.is_scheduled.0.store(false, Ordering::Relaxed);
            let waker = Waker::from(Arc::clone(&self.is_scheduled));
            assert!(
                self.future
                    .as_mut()
                    .poll(&mut Context::from_waker(&waker))
                    .is_pending()
            );
        }

        fn wake(&self) {
            lock(&self.waker).wake_by_ref();
        }

        fn is_scheduled(&self) -> bool {
            self.is_scheduled.0.load(Ordering::Relaxed)
        }
    }

    #[test]
    fn the_second_of_a_pair_is_scheduled_when_the_first_runs_or_is_aborted() {
        let mut tasks = [(); 4].map(|()| Task::start());
        tasks.iter().for_each(Task::wake);
        assert_eq!(
            tasks.each_ref().map(Task::is_scheduled),
            [true, false, true, false]
        );
        tasks[0].poll();
        let [_, second, third, fourth] = tasks;
        assert!(second.is_scheduled() && !fourth.is_scheduled());
        drop(third);
        assert!(fourth.is_scheduled());
    }

    #[test]
    fn every_task_that_is_woken_runs() {
        for seed in 0..500 {
            let mut random = Random::new(seed);
            let mut tasks = [(); 3].map(|()| Task::start());
            let mut is_woken = [false; 3];
            // What another thread has scheduled last.
            let mut other = None;
            for _ in 0..20 {
                let index = (random.next() % 3) as usize;
                match random.next() % 3 {
                    0 => other = LATEST.replace(other),
                    1 if tasks[index].is_scheduled() => {
                        is_woken[index] = false;
                        tasks[index].poll();
                    }
                    _ => {
                        is_woken[index] = true;
                        tasks[index].wake();
                    }
                }
            }
            while let Some(index) = tasks.iter().position(Task::is_scheduled) {
                is_woken[index] = false;
                tasks[index].poll();
            }
            assert_eq!(is_woken, [false; 3], "seed {seed}");
        }
    }
}
