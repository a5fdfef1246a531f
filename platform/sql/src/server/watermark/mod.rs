//! Keeps event time in order across repartition topics and the result topics of queries.
//!
//! Several tasks write to one partition of such a topic, and one of them may be days ahead of another. So the reader's
//! `sorter` keeps records in a `reorder_buffer`, and releases them by time up to a *watermark*: a time up to which
//! everything has arrived. Each task commits its `progress` with its offsets. The reader knows the tasks upstream from
//! the `dataflow`, and a `probe` derives the watermark from their progress. Windows close up to the `closing_limit`.
//!
//! Only `observer` and `log_gaps` talk to brokers, and only they and `wait_notice` read a clock.
//! docs/internals/decisions/sql-event-time.md has the reasons.

mod closing_limit;
mod dataflow;
mod future_guard;
mod input_state;
mod left_queue;
mod log_gaps;
mod observer;
mod probe;
mod progress;
mod reorder_buffer;
mod sorter;
mod stream_time;
#[cfg(test)]
mod tests;
mod wait_notice;

pub use self::dataflow::Stage;
pub use self::log_gaps::GapFinder;
pub use self::observer::UpstreamObserver;
pub use self::progress::{InputProgress, WriterOrder};
pub use self::sorter::{InputSorter, SortedInput};
pub use self::stream_time::CLOCK_SKEW_MS;
pub use self::wait_notice::WaitReporter;
