//! What a connection does once a follower fetches on it.

use std::sync::atomic::Ordering;
use std::time::Duration;

use klamm_protocol::ids::BrokerId;
use klamm_protocol::messages::fetch::ReplicaState;
use tokio::time::Instant;

use super::Session;
use crate::Event;
use crate::server::connection_limits::ConnectionOrigin;
use crate::shard_report::{ControlEvents, ReplicaEvent};

/// How often the control plane learns that a follower is still reading a response.
const FOLLOWER_REPORT_INTERVAL: Duration = Duration::from_millis(500);

impl Session {
    /// Checks the claim to be the follower of a registered broker. Such a guest stays, since clients must not keep
    /// followers out.
    #[cold]
    pub(super) fn admit_follower(&mut self, claim: &ReplicaState) {
        let (config, image) = (self.shared.driver.config(), self.shared.driver.image());
        let broker = image.broker(BrokerId(claim.replica_id));
        let is_follower = broker.is_some_and(|broker| broker.epoch == claim.replica_epoch)
            && *self.listener == *config.cluster.between_brokers.name;
        if !is_follower {
            return;
        }
        self.follower_report = Some(Instant::now());
        self.shared.driver.follower_sends.add(self.id);
        self.mailbox.is_of_follower.store(true, Ordering::Relaxed);
        self.shared.gate.note_follower(self.peer.ip());
        self.admit_guest(ConnectionOrigin::Broker(self.peer.ip()));
    }

    /// Called when the socket has taken bytes. On a thin link, a follower may read one response for many seconds without
    /// a Fetch, and the watchdog must not conclude that it cannot reach this broker. Only bytes that had to wait for the
    /// socket show that the follower reads.
    pub(super) fn report_reading_follower(&mut self, now: Instant) {
        if self.has_unsent && self.follower_report.is_some_and(|due| due <= now) {
            self.follower_report = Some(now + FOLLOWER_REPORT_INTERVAL);
            let heard = ControlEvents(vec![ReplicaEvent::FollowerHeard.into()]);
            self.shared.driver.submit_to(false, Event::Referred(heard), None);
        }
    }
}
