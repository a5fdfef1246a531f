//! Event time across repartition topics and the results of queries. docs/use/sql.md has the rules, and
//! docs/internals/decisions/sql-event-time.md their reasons.
//!
//! Several tasks write to one partition of such a topic, and one of them may be days ahead of another. Each task commits
//! its `progress` with its offsets. A reader knows the stages upstream from the `dataflow`, which gives it an
//! `order_plan`, and a `relay` follows their progress down to the reader. The `tracker` uses that for the watermark,
//! which closes windows. The `sorter` uses it to release the records of a join with a table in the order of time. The
//! `scheduler` combines both for a task.
//!
//! Only `observer` and `log_gaps` talk to brokers, and only they and `wait_notice` read a clock.

mod dataflow;
mod input_state;
mod latest_changes;
mod log_gaps;
mod observer;
mod order_plan;
mod progress;
mod relay;
mod reorder_buffer;
mod scheduler;
mod sorter;
mod stage;
#[cfg(test)]
mod tests;
mod tracker;
mod wait_notice;

pub(crate) use self::latest_changes::TableReadOrder;
pub(crate) use self::log_gaps::GapFinder;
pub(crate) use self::observer::UpstreamObserver;
pub(crate) use self::progress::{InputProgress, WriterOrder};
pub(crate) use self::scheduler::{InputScheduler, NextInput};
pub(crate) use self::stage::Stage;
pub(crate) use self::wait_notice::WaitReporter;
