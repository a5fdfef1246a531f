//! How far the groups of this coordinator are behind and why, and what retention has deleted before they have read it.

pub(crate) mod ages;
pub(crate) mod causes;
pub(crate) mod losses;
pub(crate) mod problems;
pub(crate) mod queue_cache;
pub(crate) mod remote;
pub(crate) mod share_groups;
