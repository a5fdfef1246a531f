//! A time limit for the calls of a bucket that has none, such as a directory on a share that has stopped responding.

use std::ops::Range;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bytes::Bytes;
use klamm_storage::tier::{Bucket, TierError};
use klamm_support::sync::lock;

/// No call begins while so many are overdue. Each keeps its thread, and a write its object, until it returns.
const OVERDUE_MAX: usize = 8;

/// Runs each call on a thread of its own, since nothing interrupts a call of the file system.
pub(crate) struct TimeoutBucket {
    bucket: Arc<dyn Bucket>,
    write_time: Duration,
    call_time: Duration,
    overdue: Mutex<Vec<JoinHandle<()>>>,
}

impl TimeoutBucket {
    pub(crate) fn new(bucket: Arc<dyn Bucket>, write_time: Duration, call_time: Duration) -> TimeoutBucket {
        TimeoutBucket {
            bucket,
            write_time,
            call_time,
            overdue: Mutex::default(),
        }
    }

    fn wait<T: Send + 'static>(
        &self,
        limit: Duration,
        name: &str,
        call: impl FnOnce(&dyn Bucket, &str) -> Result<T, TierError> + Send + 'static,
    ) -> Result<T, TierError> {
        let overdue = || lock(&self.overdue);
        overdue().retain(|thread| !thread.is_finished());
        if overdue().len() >= OVERDUE_MAX {
            return Err(TierError::Other(
                "the store has not answered earlier calls".to_owned(),
            ));
        }
        let (bucket, name) = (Arc::clone(&self.bucket), name.to_owned());
        let (response, receiver) = mpsc::channel();
        let thread = thread::Builder::new()
            .name("klamm-tier".to_owned())
            .spawn(move || _ = response.send(call(&*bucket, &name)))
            .map_err(|error| TierError::Other(format!("cannot start a thread: {error}")))?;
        match receiver.recv_timeout(limit) {
            Ok(result) => result,
            Err(RecvTimeoutError::Disconnected) => Err(TierError::Other("the call has panicked".to_owned())),
            Err(RecvTimeoutError::Timeout) => {
                overdue().push(thread);
                Err(super::timeout_error(limit))
            }
        }
    }
}

impl Bucket for TimeoutBucket {
    fn put(&self, name: &str, content: Bytes) -> Result<(), TierError> {
        self.wait(self.write_time, name, |bucket, name| bucket.put(name, content))
    }

    fn put_if(&self, name: &str, expected: Option<&[u8]>, content: Bytes) -> Result<bool, TierError> {
        let expected = expected.map(<[u8]>::to_vec);
        self.wait(self.call_time, name, move |bucket, name| {
            bucket.put_if(name, expected.as_deref(), content)
        })
    }

    fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, TierError> {
        self.wait(self.call_time, name, |bucket, name| bucket.get(name, range))
    }

    fn list(&self, folder: &str, after: &str) -> Result<Vec<String>, TierError> {
        let after = after.to_owned();
        self.wait(self.call_time, folder, move |bucket, folder| {
            bucket.list(folder, &after)
        })
    }

    fn delete(&self, name: &str) -> Result<(), TierError> {
        self.wait(self.call_time, name, |bucket, name| bucket.delete(name))
    }
}

#[cfg(test)]
mod tests {
    use klamm_storage::sys::RealFs;
    use klamm_storage::tier::DirectoryBucket;

    use super::*;

    #[test]
    fn calls_that_hang_fail_and_keep_few_threads_until_the_store_responds_again() {
        let (folder, long) = (tempfile::tempdir().unwrap(), Duration::from_secs(600));
        let bucket = DirectoryBucket::new(Arc::new(RealFs), folder.path().to_owned());
        let (timed, share) = (
            TimeoutBucket::new(Arc::new(bucket), long, long),
            Arc::new(Mutex::new(())),
        );
        let stalled = share.lock().unwrap();
        for call in 0..2 * OVERDUE_MAX {
            let share = Arc::clone(&share);
            let result = timed.wait(
                Duration::from_millis(1),
                &format!("f/{call}"),
                move |bucket, name| {
                    let _responding = share.lock().unwrap();
                    bucket.put(name, Bytes::new())
                },
            );
            let expected = if call < OVERDUE_MAX {
                "within 1ms"
            } else {
                "earlier calls"
            };
            assert!(result.unwrap_err().to_string().contains(expected), "{call}");
        }
        drop(stalled);
        while !timed.overdue.lock().unwrap().iter().all(JoinHandle::is_finished) {
            thread::yield_now();
        }
        assert_eq!(timed.list("f", "").unwrap().len(), OVERDUE_MAX);
    }
}
