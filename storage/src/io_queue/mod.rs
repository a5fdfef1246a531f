//! The disk work of a log, and the threads that do it.
//!
//! A [`Log`](crate::Log) never touches the disk: it emits [`IoJob`]s and receives one [`IoCompletion`] for each. [`run`]
//! executes jobs in order and decides nothing. Each log directory has one [`IoQueue`]: a writer that takes everything
//! queued and writes each file once, and flushers for all jobs that may take long. The simulator calls [`run`] itself,
//! at any time.

mod append;
mod flushers;
mod job;
mod maintenance;
mod probation;
mod threads;

use std::path::PathBuf;
use std::sync::Arc;

pub(crate) use append::AppendJob;
pub(crate) use job::{FailedJobKind, IoOutcome, IoWork};
pub use job::{IoCompletion, IoJob, IoJobError, THREADS, flusher_of};
pub(crate) use maintenance::{
    DeleteJob, FlushJob, RemoveJob, StoreLossJob, TruncateJob, TruncationResult, link_or_copy, remove_bound,
};
use smallvec::SmallVec;
pub use threads::{IoQueue, IoStats};

use self::job::SaveJob;
use crate::sys::{self, Fs};

/// Executes jobs and returns one result for each, in order for each log. Appends to one file become one
/// write.
pub fn run(fs: &Arc<dyn Fs>, mut jobs: Vec<IoJob>) -> Vec<IoCompletion> {
    run_all(&**fs, &mut jobs, &mut |_| {})
}

/// [`run`], which leaves `jobs` empty for further use. Between two writes, `on_written` may take the results so far.
pub(crate) fn run_all(
    fs: &dyn Fs,
    jobs: &mut Vec<IoJob>,
    on_written: &mut dyn FnMut(&mut Vec<IoCompletion>),
) -> Vec<IoCompletion> {
    let mut completions = Vec::with_capacity(jobs.len());
    jobs.sort_by_key(|job| job.key);
    // Appends that become one write, with their log and its generation.
    let (mut appends, mut of) = (SmallVec::<AppendJob, 1>::new(), None);
    for IoJob {
        key,
        generation,
        work,
    } in jobs.drain(..)
    {
        let follows =
            matches!((&work, appends.last()), (IoWork::Append(job), Some(last)) if job.follows(last));
        if let Some(log) = of.take_if(|log| *log != (key, generation) || !follows) {
            append::write_contiguous(fs, log, &mut appends, &mut completions);
            appends.clear();
            on_written(&mut completions);
        }
        let outcome = match work {
            IoWork::Append(job) => {
                appends.push(job);
                of = Some((key, generation));
                continue;
            }
            IoWork::Save(SaveJob { path, content }) => {
                let saved = sys::replace(fs, &path, content());
                IoOutcome::Saved(saved.map_err(|error| IoJobError::of(&error, &path)))
            }
            IoWork::Check(check) => {
                let (segments, files) = *check;
                let segment = segments.and_then(|segments| segments.run(fs));
                let is_missing = |file: &PathBuf| matches!(fs.exists(file), Ok(false));
                IoOutcome::Checked(
                    (segment.map(|damage| damage.file)).or_else(|| files.into_iter().find(is_missing)),
                )
            }
            work => maintenance::run(fs, work),
        };
        completions.push(IoCompletion {
            key,
            generation,
            outcome,
        });
    }
    if let Some(log) = of {
        append::write_contiguous(fs, log, &mut appends, &mut completions);
    }
    completions
}
