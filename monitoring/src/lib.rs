//! The figures and the advice that the node, the commands and the console have in common, so that all of them say the same.
//!
//! [`health`] has the table of problems, [`account`] counts what the platform's parts do with their records, [`lag`] finds how far
//! groups are behind and why, and [`Advice`] says what may help after an error. The checks and the metrics of a running node are in the binary, in `klamm/src/admin`.

pub mod account;
mod advice;
mod group_progress;
pub mod health;
pub mod lag;
mod lag_cause;
mod resource;

pub use advice::Advice;
pub use resource::{LAG_CAUSES_RESOURCE, PROBLEMS_RESOURCE};
