//! How far the groups of this coordinator are behind, and what retention has deleted before they have read it.

pub mod ages;
pub mod limit;
pub mod losses;
pub mod queue_cache;
pub mod remote;
pub mod share_groups;
