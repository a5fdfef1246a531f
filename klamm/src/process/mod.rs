//! What belongs to the whole process, whichever command it runs: its log, audit log and traces, and its memory and descriptors.

pub(crate) mod audit;
pub(crate) mod descriptors;
pub(crate) mod link_thread;
pub(crate) mod logging;
pub(crate) mod memory;
pub(crate) mod memory_limit;
pub(crate) mod traces;
