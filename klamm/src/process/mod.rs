//! What belongs to the whole process, whichever command it runs: its log, audit log and traces, and its memory and descriptors.

pub mod audit;
pub mod descriptors;
pub mod link_thread;
pub mod logging;
pub mod memory;
pub mod memory_limit;
pub mod traces;
