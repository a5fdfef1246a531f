//! The process's limit of open files.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// macOS has no maximum, and yet may refuse more than its `OPEN_MAX`. Linux always has a maximum.
const LIMIT_WITHOUT_MAXIMUM: u64 = 10_240;

/// Raises the limit of open files, as connections, segments and indexes each need a descriptor, and the shell's
/// default is too low. Returns the new limit; `None` if there is none.
pub(crate) fn raise_limit() -> Option<u64> {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit
            .maximum
            .or(limit.current.map(|current| current.max(LIMIT_WITHOUT_MAXIMUM))),
        maximum: limit.maximum,
    };
    match setrlimit(Resource::Nofile, raised) {
        Ok(()) => raised.current,
        Err(error) => {
            tracing::warn!(
                "the number of open files stays limited to {:?}: {error}",
                limit.current
            );
            limit.current
        }
    }
}
