//! Brokers: registration, heartbeats, fencing, shutdown, and producer ids for them.

use klamm_protocol::ids::BrokerId;
use klamm_protocol::{ErrorCode, Uuid};
use klamm_storage::bug::PlantedBug;
use klamm_storage::log_dir::set_aside;

use super::backlog::{Departure, Sweep};
use super::departures::{EndedRun, PossibleLoss};
use super::{DecisionBuilder, MIRROR_SOURCE, PRODUCER_ID_BLOCK, PRODUCER_ID_REGION, PRODUCER_ID_REGIONS};
use crate::api_error::ApiError;
use crate::image::{Broker, Configs, MetadataDelta};
use crate::record::{
    BrokerChanged, BrokerRegistered, BrokerUnregistered, EndpointRecord, FeatureRangeRecord,
    ProducerIdsAllocated,
};
use crate::replay::replay;
use crate::request::{
    BrokerHeartbeat, BrokerHeartbeatReply, BrokerRegistration, ControllerResponse, ProducerIdBlock, repeated,
};
use crate::security::AUTHORIZER_FEATURE;
use crate::security::record::AclsChanged;

/// Directory ids below this one are reserved (Kafka: `DirectoryId`, 0 to 99).
const FIRST_DIRECTORY_ID: u128 = 100;
/// How many directories of a broker the controller remembers. A broker whose disk is deleted with its container has a
/// new directory at each start.
const MAX_DIRECTORIES: usize = 100;

impl DecisionBuilder<'_> {
    /// Registers a broker. A new incarnation is fenced until a heartbeat asks to unfence it.
    ///
    /// The records about its partitions come first, and its registration last. If the controller crashes in between,
    /// the broker is not registered: it registers again, and the controller repeats the rest.
    pub(super) fn register_broker(&mut self, request: BrokerRegistration) -> ControllerResponse {
        if let Err(refusal) = self.check_registration(&request) {
            let replacement = (request.id, Some(request.incarnation));
            self.sessions.backlog.replacements.remove(&replacement);
            // A process locks its log directories, so the one that had them has ended.
            let has_its_disk = |broker: &Broker| {
                request
                    .directory_ids
                    .iter()
                    .any(|id| broker.directory_ids.contains(id))
            };
            if refusal.code == ErrorCode::DUPLICATE_BROKER_REGISTRATION
                && self
                    .image
                    .broker(request.id)
                    .is_some_and(|broker| has_its_disk(broker))
            {
                self.sessions.on_restarted(request.id);
            }
            return ControllerResponse::Refused(refusal);
        }
        let (id, before) = (request.id, self.image.broker(request.id).cloned());
        let same = before
            .as_ref()
            .filter(|broker| broker.incarnation == request.incarnation);
        if same.is_none()
            && let Some(before) = &before
            && !PlantedBug::TrustedCrash.is_on()
        {
            let synced = request.synced.as_ref();
            let lost = match before.epoch == request.previous_epoch {
                true => PossibleLoss::Nothing,
                false => PossibleLoss::Unsynced(synced.filter(|run| run.broker_epoch == before.epoch)),
            };
            let run = EndedRun {
                broker: id,
                next_incarnation: Some(request.incarnation),
                lost,
                has_set_logs_aside: request.previous_epoch == set_aside::BROKER_EPOCH,
                is_ready: request.is_ready,
            };
            if !self.end_run(&run) {
                return unfinished();
            }
        }
        let has_authorizer = request
            .features
            .iter()
            .any(|(name, _, _)| **name == *AUTHORIZER_FEATURE);
        if has_authorizer && !self.image.security.has_authorizer {
            self.record(AclsChanged::authorizer_seen());
        }
        // The epoch is the index of the record, so it only increases.
        let epoch = same.map_or(self.next_index().cast_signed(), |broker| broker.epoch);
        let endpoints = request.endpoints.iter().map(|e| EndpointRecord {
            name: e.name.detached(),
            host: e.host.detached(),
            port: i32::from(e.port),
            security_protocol: e.security_protocol,
        });
        let features = request
            .features
            .iter()
            .map(|(name, min, max)| FeatureRangeRecord {
                name: name.detached(),
                min: *min,
                max: *max,
            });
        let mut record = BrokerRegistered {
            broker_id: id.0,
            incarnation: request.incarnation,
            epoch,
            endpoints: endpoints.collect(),
            rack: request.rack.as_ref().map(klamm_protocol::Str::detached),
            directory_ids: request.directory_ids.clone(),
            clean: true,
            fenced: same.map_or(!request.is_ready, |broker| broker.fenced),
            stopping: same.is_some_and(|broker| broker.stopping),
            lost_directory_ids: same.map_or_else(Vec::new, |broker| broker.lost_directory_ids.clone()),
            features: features.collect(),
            full_directory_ids: same.map_or_else(Vec::new, |broker| broker.full_directory_ids.clone()),
            log_paths: request
                .log_paths
                .iter()
                .map(klamm_protocol::Str::detached)
                .collect(),
            cordoned_paths: request
                .cordoned_paths
                .iter()
                .map(klamm_protocol::Str::detached)
                .collect(),
        };
        // Keeps missing directories: their logs must not be created again as empty ones if no other broker has the
        // records.
        let known = before.iter().flat_map(|broker| &broker.directory_ids);
        let missing: Vec<Uuid> = known
            .filter(|id| !record.directory_ids.contains(id))
            .copied()
            .collect();
        record.directory_ids.extend(missing);
        record
            .directory_ids
            .truncate(MAX_DIRECTORIES.max(request.directory_ids.len()));
        let mut next = self.image.clone();
        let replayed = replay(&mut next, &mut MetadataDelta::default(), &record.clone().into());
        if replayed.is_ok() && next.broker(id) != before.as_ref() {
            self.record(record);
        }
        if same.is_none() {
            self.sessions.forget(id);
        }
        self.sessions.heard_from(id);
        if request.is_ready {
            self.unfence(id);
        }
        ControllerResponse::RegisterBroker(epoch)
    }

    fn check_registration(&self, request: &BrokerRegistration) -> Result<(), ApiError> {
        let ours = &self.image.cluster_id;
        if let Some(theirs) = request.cluster_id.as_ref().filter(|theirs| *theirs != ours) {
            let message = format!("Expected cluster ID {ours}, but got cluster ID {theirs}");
            return Err(ApiError::new(ErrorCode::INCONSISTENT_CLUSTER_ID, message));
        }
        if let Some(broker) = self.image.broker(request.id)
            && broker.incarnation != request.incarnation
            && broker.epoch != request.previous_epoch
            && !request.is_ready
            && self.sessions.is_alive(request.id)
        {
            let message = format!("Another broker is registered with that broker id {}.", request.id);
            return Err(ApiError::new(ErrorCode::DUPLICATE_BROKER_REGISTRATION, message));
        }
        self.check_directories(request.id, &request.directory_ids)?;
        for (name, level) in &*self.image.features {
            let range = request.features.iter().find(|(own, _, _)| own == name);
            let (min, max) = range.map_or((0, 0), |(_, min, max)| (*min, *max));
            if !(min..=max).contains(level) {
                let message = format!(
                    "Unable to register because the broker does not support finalized version {level} of {name}. The \
                     broker wants a version between {min} and {max}, inclusive."
                );
                return Err(ApiError::new(ErrorCode::UNSUPPORTED_VERSION, message));
            }
        }
        Ok(())
    }

    fn check_directories(&self, broker: BrokerId, ids: &[Uuid]) -> Result<(), ApiError> {
        let refuse = |message: String| Err(ApiError::new(ErrorCode::INVALID_REGISTRATION, message));
        if ids.is_empty() {
            return refuse("No directories specified in request".to_owned());
        }
        if ids
            .iter()
            .any(|id| u128::from_be_bytes(id.0) < FIRST_DIRECTORY_ID)
        {
            return refuse("Reserved directory ID in request".to_owned());
        }
        if !repeated(ids.iter()).is_empty() {
            return refuse("Duplicate directory ID in request".to_owned());
        }
        let mut others = self.image.brokers().filter(|other| other.id != broker);
        let shared = others.find_map(|other| {
            let shared = other.directory_ids.iter().find(|id| ids.contains(id))?;
            Some((other.id, *shared))
        });
        match shared {
            Some((other, id)) => refuse(format!(
                "Broker {other} is already registered with directory {id}"
            )),
            None => Ok(()),
        }
    }

    /// Handles a broker's heartbeat. The broker's present state and the flags in its heartbeat give the next
    /// state (Kafka: `BrokerHeartbeatManager.calculateNextBrokerState`).
    pub(super) fn heartbeat(&mut self, request: BrokerHeartbeat) -> ControllerResponse {
        let broker = match self.registered(request.broker_id, request.broker_epoch) {
            Ok(broker) => broker,
            Err(refusal) => return ControllerResponse::Refused(refusal),
        };
        let id = broker.id;
        self.sessions.heard_from(id);
        self.sessions.has_read(id, request.metadata_index);
        let mut lost = broker.lost_directory_ids.clone();
        lost.extend(
            request
                .lost_directory_ids
                .iter()
                .filter(|id| !lost.contains(id))
                .copied()
                .collect::<Vec<_>>(),
        );
        lost.retain(|id| broker.directory_ids.contains(id));
        if lost.len() > broker.lost_directory_ids.len() {
            self.begin_sweep(Sweep::LostDirectories { broker: id, lost });
        }
        // The controller only records the full directories. The partition leaders react: they resign, and request ISR
        // changes.
        let mut full = request.full_directory_ids;
        full.retain(|id| broker.directory_ids.contains(id));
        self.change_broker(id, |record| record.full_directory_ids = full);
        let is_caught_up = request.metadata_index >= broker.epoch.cast_unsigned();
        let mut response = BrokerHeartbeatReply {
            is_caught_up,
            is_fenced: true,
            may_stop: false,
        };
        if broker.fenced {
            if request.wants_stop {
                response.may_stop = true;
            } else if !request.wants_fence && is_caught_up && !self.sessions.is_gathering(&self.image) {
                response.is_fenced = false;
                self.unfence(id);
            }
        } else if request.wants_fence {
            self.depart(id, Departure::Requested);
            response.may_stop =
                request.wants_stop && self.image.broker(id).is_some_and(|broker| broker.fenced);
        } else if request.wants_stop {
            response.may_stop = self.stop(&broker);
            response.is_fenced = response.may_stop;
        } else {
            // A stopping broker gets here while it waits for its clients to leave. It stays listed until it asks again.
            response.is_fenced = false;
        }
        // It gets no lease while more of its partitions are about to move.
        response.is_caught_up &= !self.sessions.backlog.leaving().any(|other| other == id);
        self.take_reports(id, request.replicas);
        self.sessions
            .growth_reports
            .extend(request.growth.map(|report| (id, report)));
        ControllerResponse::Heartbeat(response)
    }

    /// Moves the leadership of a broker's partitions to other brokers; returns whether it may shut down.
    fn stop(&mut self, broker: &Broker) -> bool {
        let id = broker.id;
        if !broker.stopping {
            self.depart(id, Departure::Stopping);
        }
        if self.sessions.backlog.departures.contains_key(&id) {
            return false;
        }
        // Repeated with each heartbeat, as a newly elected controller does not know the index.
        let last = self.next_index() - 1;
        self.sessions.stops_after(id, last);
        if !self.sessions.is_released(&self.image, id) {
            return false;
        }
        self.depart(id, Departure::Requested);
        self.image.broker(id).is_some_and(|broker| broker.fenced)
    }

    /// Unfences a broker, and lets it lead partitions that have no leader.
    fn unfence(&mut self, id: BrokerId) {
        self.change_broker(id, |record| {
            record.fenced = false;
            record.stopping = false;
        });
        // An earlier sweep has passed over partitions while the broker was fenced.
        let sweep = Sweep::Leaderless(Some(id));
        self.sessions.backlog.retain_sweeps(|other| *other != sweep);
        self.begin_sweep(sweep);
    }

    pub(super) fn unregister_broker(&mut self, id: BrokerId) -> ControllerResponse {
        if self.image.broker(id).is_none() {
            let message = format!("Broker ID {id} is not currently registered");
            return ControllerResponse::Refused(ApiError::new(ErrorCode::BROKER_ID_NOT_REGISTERED, message));
        }
        let run = EndedRun {
            broker: id,
            next_incarnation: None,
            lost: PossibleLoss::Unsynced(None),
            has_set_logs_aside: false,
            is_ready: false,
        };
        if !self.end_run(&run) {
            return unfinished();
        }
        self.record(BrokerUnregistered { broker_id: id.0 });
        self.sessions.forget(id);
        ControllerResponse::UnregisterBroker
    }

    pub(super) fn change_broker(&mut self, id: BrokerId, change: impl FnOnce(&mut BrokerChanged)) {
        let broker = self.image.broker(id).expect("the caller has looked it up");
        let before = BrokerChanged {
            broker_id: id.0,
            fenced: broker.fenced,
            stopping: broker.stopping,
            lost_directory_ids: broker.lost_directory_ids.clone(),
            full_directory_ids: broker.full_directory_ids.clone(),
        };
        let mut after = before.clone();
        change(&mut after);
        if after != before {
            self.record(after);
        }
    }

    /// The broker, if `epoch` is its present registration.
    pub(super) fn registered(&self, id: BrokerId, epoch: i64) -> Result<std::sync::Arc<Broker>, ApiError> {
        let refuse = |message: String| Err(ApiError::new(ErrorCode::STALE_BROKER_EPOCH, message));
        match self.image.broker(id) {
            None => refuse(format!("No broker registration found for broker id {id}")),
            Some(broker) if broker.epoch != epoch => refuse(format!(
                "Expected broker epoch {}, but got broker epoch {epoch}",
                broker.epoch
            )),
            Some(broker) => Ok(broker.clone()),
        }
    }

    pub(super) fn allocate_producer_ids(
        &mut self,
        broker_id: BrokerId,
        broker_epoch: i64,
    ) -> ControllerResponse {
        if let Err(refusal) = self.registered(broker_id, broker_epoch) {
            return ControllerResponse::Refused(refusal);
        }
        let first = self.image.next_producer_id;
        let Some(next_producer_id) = first.checked_add(i64::from(PRODUCER_ID_BLOCK)) else {
            let message = "Exhausted all producerIds as the next block's end producerId has exceeded the int64 \
                           type limit";
            return ControllerResponse::Refused(ApiError::new(ErrorCode::UNKNOWN_SERVER_ERROR, message));
        };
        self.record(ProducerIdsAllocated {
            broker_id: broker_id.0,
            broker_epoch,
            next_producer_id,
        });
        ControllerResponse::AllocateProducerIds(ProducerIdBlock {
            first,
            count: PRODUCER_ID_BLOCK,
        })
    }

    /// Once the cluster has a mirror topic, switches to a random region of producer ids, to avoid those of
    /// other clusters. Mirrored records keep the producer ids of their source cluster. After a failover, the
    /// mirror's log would otherwise mistake a new producer with the same id for the old one.
    pub(super) fn switch_producer_id_region(&mut self, topic: &Configs) {
        if !topic.contains_key(MIRROR_SOURCE) || self.image.next_producer_id >= PRODUCER_ID_REGION {
            return;
        }
        let region = 1 + self.random.below(PRODUCER_ID_REGIONS - 1);
        self.record(ProducerIdsAllocated {
            broker_id: -1,
            broker_epoch: -1,
            next_producer_id: i64::try_from(region).unwrap_or(1) * PRODUCER_ID_REGION,
        });
    }
}

/// Stands for the response to a request that has to be decided again.
fn unfinished() -> ControllerResponse {
    ControllerResponse::Refused(ApiError::code(ErrorCode::REQUEST_TIMED_OUT))
}
