//! The sockets and clocks with which one cluster follows another. `klamm_mirror_decisions` decides, and `klamm_cli` has the commands.
//!
//! [`copy`] copies topics and records, both for `klamm mirror` and for the link of a standby. [`migration`] has the rest of
//! `klamm mirror`, and [`findings`] what a switch would not bring.
//!
//! A standby's broker reads the link's `definition`, and runs its loop in a `host`. That reaches both clusters through `access`,
//! and copies `security` beside the records. `way_back` tries the link's other direction, and a `returning` primary asks whether
//! it still has that role.

pub mod access;
pub mod broker_check;
pub mod copy;
pub mod definition;
pub mod findings;
mod group_settings;
mod host;
pub mod migration;
mod returning;
pub mod security;
mod verified_dial;
pub mod way_back;

pub use self::host::run_link;
pub use self::returning::{await_own_proof, store_role};
pub use self::way_back::respond_to_probe;
pub use crate::copy::progress::ProgressReader;
