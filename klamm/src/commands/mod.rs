//! The commands that need the broker's settings, its files or its binary. `klamm_cli` has those for a running cluster.

pub(crate) mod dev;
pub(crate) mod doctor;
pub(crate) mod handover;
pub(crate) mod help;
#[cfg(feature = "operator")]
pub(crate) mod operator;
pub(crate) mod print;
pub(crate) mod recover;
pub(crate) mod restore;
pub(crate) mod suggestions;
