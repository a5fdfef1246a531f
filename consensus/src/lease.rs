//! The lease under which a partition leader acknowledges records that its followers do not have yet
//! (`docs/internals/decisions/leases.md`). This file has what brokers and the controller agree on.

use klamm_protocol::ids::BrokerId;

use crate::image::Broker;
use crate::request::{BrokerHeartbeatReply, ControllerRequest};
use crate::tick::TICK_MS;

/// Each broker names this among its features. Its highest level is the session that the broker's leases rely on, in ticks.
pub const LEASE_FEATURE: &str = "klamm.leader.lease";

/// A broker sends at least this many heartbeats in the session that its leases rely on.
pub const SESSION_HEARTBEATS: u64 = 5;

/// The session that a broker's leases rely on; `None` for a stored registration that names none.
pub(crate) fn lease_session_ticks(broker: &Broker) -> Option<u64> {
    let (_, ticks) = broker.features.get(LEASE_FEATURE)?;
    u64::try_from(*ticks).ok()
}

/// The highest level of [`LEASE_FEATURE`] for leases that rely on this session.
pub fn lease_feature_level(session_ms: u64) -> i16 {
    i16::try_from(session_ms / TICK_MS).unwrap_or(i16::MAX)
}

/// How long a lease lasts from the moment that its heartbeat was sent: three fifths of a session. It must end before
/// the broker can be fenced. A new controller may count a third of a session as over, and the remaining fifteenth is a
/// margin, as the controller counts in ticks.
pub fn lease_ms(session_ms: u64) -> u64 {
    session_ms / 5 * 3
}

/// How much of a session may count as over when a controller takes office. See [`lease_ms`].
pub(crate) fn backdated_ticks_max(session_ticks: u64) -> u64 {
    session_ticks / 3
}

impl BrokerHeartbeatReply {
    /// Whether this response renews the broker's lease. Any other response ends it.
    pub fn grants_lease(&self) -> bool {
        self.is_caught_up && !self.is_fenced
    }
}

impl ControllerRequest {
    /// Says that a broker has no lease, and that its in-sync followers have all records that it has acknowledged. It is
    /// an AlterPartition without changes.
    pub fn return_lease(broker_id: BrokerId, broker_epoch: i64) -> ControllerRequest {
        ControllerRequest::AlterIsr {
            broker_id,
            broker_epoch,
            changes: Vec::new(),
        }
    }

    /// The sender, if this is a [`ControllerRequest::return_lease`].
    pub(crate) fn lease_returned_by(&self) -> Option<BrokerId> {
        match self {
            ControllerRequest::AlterIsr {
                broker_id, changes, ..
            } if changes.is_empty() => Some(*broker_id),
            _ => None,
        }
    }
}
