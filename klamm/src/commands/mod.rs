//! The commands that need the broker's settings, its files or its binary. `klamm_cli` has those for a running cluster.

pub mod dev;
pub mod doctor;
pub mod handover;
pub mod help;
#[cfg(feature = "operator")]
pub mod operator;
pub mod print;
pub mod recover;
pub mod restore;
pub mod suggestions;
