//! The copy of topics and records, for `klamm mirror` and for the link of a standby.
//!
//! `topics` creates the mirrors, with the `settings` of their sources. `rounds` copies records from all brokers, with
//! a [`klamm_mirror_decisions::CopyRound`] for each. That decides whether a mirror may differ from its source, and an audit finds out.
//! A restart goes on from the mirrors themselves, and from the notes in `state`. `progress` reports the lag, and `linked` is
//! the copy of a standby. It checks the topics of an old primary that has `returned`.

pub mod bounds;
pub(crate) mod connections;
pub mod exposure;
pub(crate) mod linked;
pub mod output;
pub mod progress;
pub mod reader;
mod returned;
pub mod rounds;
pub mod security_entries;
mod settings;
pub mod state;
pub mod topics;
pub mod warnings;

use std::time::Duration;

/// The pause after a problem, and when there is nothing to copy.
pub const BACKOFF: Duration = Duration::from_secs(1);
