//! This broker's registration with the controller, and the heartbeats that keep it (KIP-631).
//!
//! A broker that is alone in its cluster is active as soon as it is registered, and sends no heartbeats. Any other
//! broker starts fenced. Its heartbeats tell the controller how much metadata it has applied, and the controller
//! unfences it when that is enough. They also renew its [lease](crate::lease). A broker that stops gives the lease up,
//! waits until its followers have all acknowledged records, says so in its heartbeats, and ends once it leads no
//! partitions.

use std::path::PathBuf;

use klamm_consensus::security::AUTHORIZER_FEATURE;
use klamm_consensus::{
    BrokerHeartbeat, BrokerHeartbeatReply, BrokerRegistration, COMMIT_SYNC_FEATURE, ControllerRequest,
    ControllerResponse, Endpoint, GrowthReport, LEASE_FEATURE, MIN_ISR_FEATURE, TICK_MS, lease_feature_level,
};
use klamm_protocol::{ErrorCode, Str, Uuid};

use crate::base::ids::Waiter;
use crate::config::SecurityProtocol;
use crate::config::features::FEATURES;
use crate::context::Context;
use crate::control_plane::workarounds::stop_delay::StopDelay;
use crate::event::Effect;
use crate::lease::{Lease, lease_session_ms, renewal_ms};
use crate::log_dirs::LogDirs;
use crate::metadata::cluster::{COMMON_FEATURES, is_alone};
use crate::metadata::refusal;
use crate::replica::Replicas;

/// How long to wait for the controller's response before the registration is repeated.
const TIMEOUT_MS: u64 = 10_000;
/// How long a heartbeat may wait for a connection, or for the controller on this node.
const HEARTBEAT_TIMEOUT_MS: u64 = 1_000;
/// How often a heartbeat has a growth report, which walks the topics that follow the cluster.
const GROWTH_REPORT_MS: u64 = 5_000;

/// Why a node without an authorizer does not serve a cluster that needs one.
pub(super) const UNPROTECTED: &str = "this cluster's data is protected by ACLs, and this node has no authorizer to enforce them: set \
    authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer, with the cluster's super.users and listeners. To \
    open the data to every client on purpose, set klamm.acls.ignore=true";

/// The state of this broker's registration and heartbeats.
pub(super) struct Registration {
    /// Whether this broker can serve tiered topics.
    pub has_bucket: bool,
    /// Identifies this run of the process.
    incarnation: Uuid,
    is_registered: bool,
    /// Whether a request to the controller is in flight.
    is_in_flight: bool,
    next_heartbeat_ms: u64,
    next_growth_report_ms: u64,
    /// When the latest heartbeat was sent.
    sent_ms: u64,
    /// The lease that its response may grant.
    requested_lease: Option<Lease>,
    /// Since when the metadata lacks the failure of a log directory.
    unreported_since_ms: Option<u64>,
    /// Whether this broker is shutting down.
    pub is_stopping: bool,
    /// Whether it is ready for other brokers to take over its partitions.
    pub wants_stop: bool,
    pub stop_delay: StopDelay,
}

impl Registration {
    pub(crate) fn new(incarnation: Uuid) -> Registration {
        Registration {
            has_bucket: false,
            incarnation,
            is_registered: false,
            is_in_flight: false,
            next_heartbeat_ms: 0,
            next_growth_report_ms: 0,
            sent_ms: 0,
            requested_lease: None,
            unreported_since_ms: None,
            is_stopping: false,
            wants_stop: false,
            stop_delay: StopDelay::default(),
        }
    }

    /// Sends what is due: registrations until one succeeds, then heartbeats.
    pub(crate) fn tick(&mut self, cx: &mut Context, replicas: &mut Replicas) {
        if !cx.config.cluster.is_broker {
            return;
        }
        if let Some(why) = self.missed_deadline(cx, replicas.dirs()) {
            return cx.push(Effect::Failed(why.to_owned()));
        }
        if self.is_in_flight {
            return;
        }
        if !self.is_registered {
            self.is_in_flight = true;
            self.register(cx, replicas.dirs());
        } else if (cx.now.elapsed_ms >= self.next_heartbeat_ms || replicas.has_news()) && !is_alone(cx) {
            self.is_in_flight = true;
            self.sent_ms = cx.now.elapsed_ms;
            self.next_heartbeat_ms = self.sent_ms + renewal_ms(&cx.config.cluster);
            self.requested_lease = Some(Lease::beginning(cx.now, &cx.config.cluster));
            let request = ControllerRequest::Heartbeat(BrokerHeartbeat {
                broker_id: cx.broker(),
                broker_epoch: cx.broker_epoch,
                metadata_index: cx.metadata_index,
                wants_fence: false,
                wants_stop: self.wants_stop && !self.stop_delay.is_waiting(cx),
                lost_directory_ids: replicas.dirs().failed_ids(),
                full_directory_ids: replicas.dirs().blocked_ids(cx),
                replicas: replicas.take_reports(cx),
                growth: self.growth_report(cx, replicas),
            });
            cx.send_to_controller(Waiter::Heartbeat, request, HEARTBEAT_TIMEOUT_MS);
        }
    }

    fn growth_report(&mut self, cx: &Context, replicas: &mut Replicas) -> Option<GrowthReport> {
        if cx.now.elapsed_ms < self.next_growth_report_ms {
            return None;
        }
        self.next_growth_report_ms = cx.now.elapsed_ms + GROWTH_REPORT_MS;
        replicas.growth_report(cx)
    }

    /// The reason why the broker has to exit, if the controller has not registered it in time, or has not recorded a
    /// failed log directory in time. The first call that sees such a directory starts its timer.
    fn missed_deadline(&mut self, cx: &Context, dirs: &LogDirs) -> Option<&'static str> {
        // A single node is its own controller, and no other broker could take over from it.
        if is_alone(cx) {
            return None;
        }
        let now_ms = cx.now.elapsed_ms;
        if cx.broker_epoch < 0
            && cx
                .config
                .timeouts
                .registration_ms
                .is_some_and(|most_ms| now_ms > most_ms)
        {
            return Some(
                "no controller has registered this broker within initial.broker.registration.timeout.ms",
            );
        }
        let most_ms = cx.config.timeouts.log_dir_failure_ms?;
        let own = cx.image.broker(cx.broker())?;
        let is_unreported =
            |id: &Uuid| own.directory_ids.contains(id) && !own.lost_directory_ids.contains(id);
        let has_unreported = dirs.failed_ids().iter().any(is_unreported);
        self.unreported_since_ms = has_unreported.then(|| self.unreported_since_ms.unwrap_or(now_ms));
        (now_ms - self.unreported_since_ms? > most_ms).then_some(
            "the controller has not heard of a failed log directory within log.dir.failure.timeout.ms",
        )
    }

    /// When the next heartbeat is due, provided that the previous one has its response by then.
    pub(crate) fn next_heartbeat_ms(&self) -> u64 {
        self.next_heartbeat_ms
    }

    /// Makes the next heartbeat due at once.
    pub(crate) fn heartbeat_now(&mut self) {
        self.next_heartbeat_ms = 0;
    }

    fn register(&mut self, cx: &mut Context, dirs: &LogDirs) {
        let endpoints = cx.config.listeners.iter().map(|listener| Endpoint {
            name: listener.name.as_str().into(),
            host: listener.advertised_host.as_deref().unwrap_or("localhost").into(),
            port: listener.advertised_port.unwrap_or(listener.port),
            security_protocol: match listener.protocol {
                SecurityProtocol::Plaintext => 0,
                SecurityProtocol::Ssl => 1,
                SecurityProtocol::SaslPlaintext => 2,
                SecurityProtocol::SaslSsl => 3,
            },
        });
        let lease_level = lease_feature_level(lease_session_ms(&cx.config.cluster));
        let text = |path: &PathBuf| Str::from(path.to_string_lossy().into_owned());
        let request = ControllerRequest::RegisterBroker(BrokerRegistration {
            id: cx.broker(),
            incarnation: self.incarnation,
            endpoints: endpoints.collect(),
            rack: cx.config.rack.as_deref().map(Str::from),
            directory_ids: dirs.ids(),
            log_paths: cx.config.log_dirs.iter().map(text).collect(),
            cordoned_paths: cx.config.cordoned_at_start().iter().map(text).collect(),
            previous_epoch: dirs.previous_epoch(cx),
            synced: dirs.synced_run(cx),
            cluster_id: dirs.cluster_id().map(Str::from),
            features: FEATURES
                .iter()
                .map(|feature| (Str::from(feature.name), feature.min, feature.max))
                .chain(COMMON_FEATURES.map(|name| (Str::from(name), 0, 0)))
                .chain(
                    self.has_bucket
                        .then(|| (Str::from(klamm_consensus::TIER_FEATURE), 0, 1)),
                )
                .chain(
                    cx.config
                        .security
                        .authorizer
                        .is_some()
                        .then(|| (Str::from(AUTHORIZER_FEATURE), 0, 0)),
                )
                .chain(
                    cx.syncs_lone_commits()
                        .then(|| (Str::from(COMMIT_SYNC_FEATURE), 0, 0)),
                )
                .chain([
                    (Str::from(LEASE_FEATURE), 0, lease_level),
                    (
                        Str::from(MIN_ISR_FEATURE),
                        0,
                        cx.config.static_min_isr().unwrap_or(0),
                    ),
                ])
                .collect(),
            is_ready: is_alone(cx),
        });
        cx.send_to_controller(Waiter::Registration, request, TIMEOUT_MS);
    }

    /// Handles the controller's response to a registration. Returns the broker epoch if it succeeded.
    pub(crate) fn on_response(
        &mut self,
        cx: &mut Context,
        response: Result<ControllerResponse, ErrorCode>,
    ) -> Option<i64> {
        self.is_in_flight = false;
        match response {
            Ok(ControllerResponse::RegisterBroker(epoch)) => {
                self.is_registered = true;
                Some(epoch)
            }
            other => {
                let refusal = refusal(other);
                if refusal.code == ErrorCode::INCONSISTENT_CLUSTER_ID {
                    // The other cluster knows no topics for these logs, so the broker would put them aside.
                    let why = "the controllers belong to another cluster than log.dirs: correct \
                               controller.quorum.voters, or name other directories";
                    cx.push(Effect::Failed(why.to_owned()));
                }
                // Expected while the controllers have not elected a leader yet.
                if refusal.code != ErrorCode::NOT_CONTROLLER {
                    let reason = refusal.message.as_deref().unwrap_or(refusal.code.meaning());
                    tracing::warn!("not registered with the controller yet: {reason}");
                }
                None
            }
        }
    }

    /// Handles the controller's response to a heartbeat. Returns whether this broker may stop.
    pub(crate) fn on_heartbeat(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        response: Result<ControllerResponse, ErrorCode>,
    ) -> bool {
        self.is_in_flight = false;
        // A failure ends the lease too: the controller takes a closed connection for a crash.
        cx.lease = None;
        let response = match response {
            Ok(ControllerResponse::Heartbeat(response)) => response,
            other => {
                if refusal(other).code == ErrorCode::STALE_BROKER_EPOCH {
                    self.is_registered = false;
                }
                self.next_heartbeat_ms = cx.now.elapsed_ms + TICK_MS;
                return false;
            }
        };
        cx.retention_clock.on_heartbeat_accepted();
        let BrokerHeartbeatReply {
            is_fenced, may_stop, ..
        } = response;
        if !is_fenced {
            cx.session_ends_ms = self.sent_ms + cx.config.cluster.session_ms;
        }
        if response.grants_lease() && !self.is_stopping {
            cx.lease = self.requested_lease;
            replicas.on_lease_renewed(cx);
        } else if !is_fenced && !response.grants_lease() && replicas.can_hand_over(cx) {
            // Tell the controller that this broker has no lease, and that its followers have all acknowledged records.
            let request = ControllerRequest::return_lease(cx.broker(), cx.broker_epoch);
            cx.send_to_controller(Waiter::NoReceiver, request, HEARTBEAT_TIMEOUT_MS);
        }
        let pause_ms = match cx.lease.is_none() {
            true => TICK_MS,
            false => renewal_ms(&cx.config.cluster),
        };
        // On a slow link, a pause after the response would use up the rest of the session.
        self.next_heartbeat_ms = self.sent_ms + pause_ms;
        may_stop
    }
}
