//! The shell of a standby's link, which a broker runs. `klamm_standby` makes the decisions, and `klamm_cli` has the commands.
//!
//! The broker reads the link's `definition`, and runs its loop in a `host`. That reaches both clusters through `access`, copies
//! records with the code in `mirror`, and `security` beside them. `way_back` tries the link's other direction, and a
//! `returning` primary asks whether it still has that role.

pub mod access;
pub mod broker_check;
pub mod definition;
mod group_settings;
mod host;
pub mod mirror;
mod returning;
pub mod security;
mod verified_dial;
pub mod way_back;

pub use self::host::run_link;
pub use self::mirror::progress::ProgressReader;
pub use self::returning::{await_own_proof, store_confirmed, store_role};
pub use self::way_back::respond_to_probe;
