//! What `klamm mirror` copies beside records, and its checks before the switch.
//!
//! `groups` copies committed offsets. On request, `security` copies ACLs and quotas, unless `lockout` refuses. `check` and
//! `schemas` find what would not arrive, and `unverified` what a switch without the source leaves open.

pub mod check;
pub mod groups;
pub(crate) mod lockout;
pub mod schemas;
pub mod security;
pub mod unverified;
