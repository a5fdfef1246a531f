//! [`Lease`]: the time in which the controller gives none of this broker's partitions to another leader
//! (`docs/internals/decisions/leases.md`). `control_plane/registration` renews it, and `replica/unreplicated` obeys it.
//!
//! There is one exception: the controller takes a closed connection without a further heartbeat for a crash.

use klamm_consensus::SESSION_HEARTBEATS;

use crate::Now;
use crate::config::ClusterConfig;

/// A lease relies on no shorter session than this, unless `broker.session.timeout.ms` is shorter.
const SESSION_MS_MIN: u64 = 1_500;
/// A lease relies on no longer session than this, which a registration can express.
const SESSION_MS_MAX: u64 = 600_000;

/// The session that this broker's leases rely on. The controller learns it from the registration, and waits at least that
/// long. It is no longer than the heartbeats need, whatever `broker.session.timeout.ms` is: after a closed connection, a
/// controller waits for only one heartbeat, and a longer lease would outlast that by more.
pub(crate) fn lease_session_ms(config: &ClusterConfig) -> u64 {
    let needed_ms = (SESSION_HEARTBEATS * config.heartbeat_ms).clamp(SESSION_MS_MIN, SESSION_MS_MAX);
    config.session_ms.min(needed_ms)
}

/// The time between two heartbeats. With a longer one, the lease would lapse before its renewal.
pub(crate) fn renewal_ms(config: &ClusterConfig) -> u64 {
    config
        .heartbeat_ms
        .min(lease_session_ms(config) / SESSION_HEARTBEATS)
}

/// The end of a lease, by both clocks: the monotonic one may stand still while a machine is suspended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lease {
    ends_elapsed_ms: u64,
    ends_unix_ms: i64,
}

impl Lease {
    /// The lease that a heartbeat asks for, if it is sent `now`.
    pub(crate) fn beginning(now: Now, config: &ClusterConfig) -> Lease {
        let lease_ms = klamm_consensus::lease_ms(lease_session_ms(config));
        Lease {
            ends_elapsed_ms: now.elapsed_ms + lease_ms,
            ends_unix_ms: now.unix_ms.saturating_add_unsigned(lease_ms),
        }
    }

    /// Whether the lease has not ended by either clock. The wall clock notices a suspended machine.
    pub(crate) fn holds_at(self, now: Now) -> bool {
        now.elapsed_ms < self.ends_elapsed_ms && now.unix_ms < self.ends_unix_ms
    }
}
