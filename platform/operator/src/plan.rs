//! The observed state of a cluster, and the planned steps.

use std::collections::{BTreeMap, BTreeSet};

use klamm_balance::Placement;
use klamm_security::acl::Acl;
use serde_json::Value;

use crate::object::{Kind, MANAGED_BY, OPERATOR, Object, ObjectId, checksum, covers};

/// The observed state of one cluster.
#[derive(Clone, Debug, Default)]
pub struct ObservedState {
    /// Its objects, with those that other programs have made for it.
    pub objects: BTreeMap<ObjectId, Object>,
    /// The state that its brokers report; `None` if the operator could not query them.
    pub inside: Option<ReportedState>,
    /// The connectors that its Connect reports, by name; `None` if the operator could not query it.
    pub connectors: Option<BTreeMap<String, ObservedConnector>>,
    /// The error of a failed step, by the object that the step was for. It stays until a retry succeeds.
    pub problems: BTreeMap<ObjectId, String>,
    /// Milliseconds since 1970.
    pub now_ms: i64,
    /// Whether the API server has the kind `PodMonitor`.
    pub has_pod_monitors: bool,
}

/// What the operator knows in addition to an [`ObservedState`]. The default is an ordinary Kubernetes, and brokers that
/// are in sync.
#[derive(Clone, Debug)]
pub struct Context {
    /// The DNS domain of the Kubernetes cluster.
    pub domain: String,
    /// Whether Kubernetes chooses the user id of each pod and refuses others, as OpenShift does.
    pub assigns_user_ids: bool,
    /// The brokers that the cluster reports as missing from a partition's in-sync replicas, or as behind in the quorum.
    pub behind: BTreeSet<i32>,
    /// The labels of the Kubernetes nodes whose pods wait for their rack, by the node's name.
    pub machines: BTreeMap<String, BTreeMap<String, String>>,
    /// What the brokers say of their own replicas, by the names of their pods. A pod without an address has no entry.
    pub sync: BTreeMap<String, SyncState>,
    /// The problems that pods report, by the names of the pods. A worker or a bridge that has lost its Kafka stays ready.
    pub health: BTreeMap<String, String>,
    /// The events of StatefulSets that lack a pod, and of pods that have not started.
    pub events: BTreeMap<ObjectId, Vec<Value>>,
    /// A broker's response to `/health/cluster`, or why there is none; `None` while no broker serves.
    pub cluster_health: Option<Result<Value, String>>,
    /// Why Connect could not be queried, if it could not.
    pub connect_error: Option<String>,
    /// Why the cluster's `TLSRoute`s could not be listed, if they could not.
    pub routes_error: Option<String>,
}

/// A broker's response to `/health/in-sync`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SyncState {
    /// All of its replicas are in sync.
    InSync,
    /// All of its replicas are in sync, but the cluster can spare no node, for this reason.
    NoneToSpare(String),
    /// It serves clients, but some of its replicas are not in sync.
    Behind,
    /// It is not a member of its cluster, and serves no client.
    Unregistered,
    /// There is no such response, for this reason.
    Unknown(String),
}

/// The annotation with the checksum of an object as it was applied. Only that reveals that a field was removed.
pub(crate) const WANTED: &str = "klamm/wanted";

/// The DNS domain of most Kubernetes clusters.
pub(crate) const DEFAULT_DOMAIN: &str = "cluster.local";

impl Default for Context {
    fn default() -> Context {
        Context {
            domain: DEFAULT_DOMAIN.to_owned(),
            assigns_user_ids: false,
            behind: BTreeSet::new(),
            machines: BTreeMap::new(),
            sync: BTreeMap::new(),
            health: BTreeMap::new(),
            events: BTreeMap::new(),
            cluster_health: None,
            connect_error: None,
            routes_error: None,
        }
    }
}

impl Context {
    /// Takes the domain from the text of a pod's `/etc/resolv.conf`, where Kubernetes lists `svc.DOMAIN` for search.
    pub fn find_domain(&mut self, resolver: &str) {
        let searched = resolver.lines().filter_map(|line| line.strip_prefix("search"));
        let mut domains = searched
            .flat_map(str::split_whitespace)
            .filter_map(|name| name.strip_prefix("svc."));
        // In a namespace with the name `svc`, the first entry begins the same.
        if let Some(domain) = domains.find(|domain| !domain.starts_with("svc.")) {
            domain.trim_end_matches('.').clone_into(&mut self.domain);
        }
    }
}

/// The state that the brokers report.
#[derive(Clone, Debug, Default)]
pub struct ReportedState {
    /// Their cluster's id.
    pub cluster_id: String,
    /// Topics.
    pub topics: BTreeMap<String, ObservedTopic>,
    /// Brokers, their free space and their replicas.
    pub placement: Placement,
    /// Why `placement` has no sizes, if it has none.
    pub unmeasured: Option<String>,
    /// Users with a SCRAM-SHA-512 password. If this process set the password, the value is the version of its
    /// Secret.
    pub passwords: BTreeMap<String, Option<String>>,
    /// Access rules.
    pub acls: Vec<Acl>,
    /// Quotas of users.
    pub quotas: BTreeMap<String, BTreeMap<String, f64>>,
}

/// A topic as brokers know it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ObservedTopic {
    /// Its id.
    pub id: String,
    /// The brokers of each partition, the preferred leader first.
    pub placement: Vec<Vec<i32>>,
    /// Whether a reassignment of its replicas is in progress.
    pub is_moving: bool,
    /// The topic's own configurations; empty unless a `KafkaTopic` declares the topic.
    pub config: BTreeMap<String, String>,
}

impl ObservedTopic {
    /// How many partitions it has.
    pub fn partitions(&self) -> i32 {
        i32::try_from(self.placement.len()).unwrap_or(i32::MAX)
    }
}

/// A connector as Connect knows it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ObservedConnector {
    /// Its settings.
    pub config: BTreeMap<String, String>,
    /// Its status, as its REST interface reports it.
    pub status: Value,
}

/// One action of a [`Plan`].
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// Creates an object with randomly generated content, unless one of that name exists.
    Create(Object),
    /// Creates an object, or updates these fields of it.
    Apply(Object),
    /// Removes an object.
    Delete(ObjectId),
    /// Updates the status of an object.
    Status(Value),
    /// Records an `Event`, unless one of that name exists.
    Event(Value),
    /// Changes an object by a JSON merge patch; refused if the object has another version than the patch names.
    Patch(ObjectId, Value),
    /// Changes something inside the cluster.
    Change(Change),
}

/// A change inside the cluster.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    /// A new topic; a count of `None` means the broker's default.
    CreateTopic {
        /// Its name.
        name: String,
        /// The number of partitions.
        partitions: Option<i32>,
        /// The replication factor.
        replicas: Option<i32>,
        /// Its configurations.
        config: BTreeMap<String, String>,
    },
    /// Adds partitions to a topic.
    AddPartitions {
        /// The topic.
        name: String,
        /// The new number of partitions.
        partitions: i32,
    },
    /// Configurations to set, and with `None` to unset.
    Configure {
        /// The topic.
        name: String,
        /// The configurations.
        config: BTreeMap<String, Option<String>>,
    },
    /// Brokers of partitions, the preferred leader first.
    Move {
        /// The topic.
        name: String,
        /// The brokers, by partition.
        replicas: BTreeMap<i32, Vec<i32>>,
    },
    /// Marks a broker as drained: it gets no new replicas.
    Drain(i32),
    /// Removes that mark.
    Undrain(i32),
    /// Unregisters a broker, and then removes its mark.
    Unregister(i32),
    /// Deletes a topic.
    DeleteTopic(String),
    /// Sets a user's password for SCRAM-SHA-512.
    SetPassword {
        /// The user.
        user: String,
        /// The password.
        password: klamm_security::Secret,
        /// The version of the Secret that the password came from.
        version: String,
    },
    /// Deletes this user's password.
    DeletePassword(String),
    /// Creates ACLs.
    Allow(Vec<Acl>),
    /// Deletes ACLs.
    Revoke(Vec<Acl>),
    /// Quotas of a user to set, and with `None` to remove.
    SetQuotas {
        /// The user.
        user: String,
        /// The quotas.
        quotas: BTreeMap<String, Option<f64>>,
    },
    /// Creates a connector.
    CreateConnector {
        /// Its name.
        name: String,
        /// Its settings.
        config: BTreeMap<String, String>,
        /// `RUNNING`, `PAUSED` or `STOPPED`. A connector that must not run is created in that state, so that
        /// it writes no record first.
        state: &'static str,
    },
    /// Replaces the settings of a connector.
    PutConnector {
        /// Its name.
        name: String,
        /// Its settings.
        config: BTreeMap<String, String>,
    },
    /// Changes the state of a connector: `pause`, `stop`, `resume`, or `restart` with its query.
    Steer {
        /// Its name.
        name: String,
        /// The action to request.
        verb: &'static str,
    },
    /// Deletes a connector.
    DeleteConnector(String),
}

/// The steps to take, in order, each on behalf of an object that a user wrote.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// The steps.
    pub steps: Vec<(ObjectId, Step)>,
}

impl Step {
    /// Describes the step for the log, with names but no passwords or settings. `None` for an event, which is a message
    /// itself.
    pub fn in_words(&self) -> Option<String> {
        Some(match self {
            Step::Create(object) | Step::Apply(object) => format!("wrote {}", object.id),
            Step::Delete(id) => format!("deleted {id}"),
            Step::Status(_) => "wrote its status".to_owned(),
            Step::Event(_) => return None,
            Step::Patch(id, _) => format!("changed {id}"),
            Step::Change(change) => change.in_words(),
        })
    }
}

impl Change {
    fn in_words(&self) -> String {
        match self {
            Change::CreateTopic { name, .. } => format!("created topic {name}"),
            Change::AddPartitions { name, partitions } => {
                format!("gave topic {name} {partitions} partitions")
            }
            Change::Configure { name, .. } => format!("configured topic {name}"),
            Change::Move { name, replicas } => {
                format!("began to move {} partitions of {name}", replicas.len())
            }
            Change::Drain(id) => format!("marked broker {id} as drained"),
            Change::Undrain(id) => format!("marked broker {id} as no longer drained"),
            Change::Unregister(id) => format!("unregistered broker {id}"),
            Change::DeleteTopic(name) => format!("deleted topic {name}"),
            Change::SetPassword { user, .. } => format!("set the password of {user}"),
            Change::DeletePassword(user) => format!("deleted the password of {user}"),
            Change::Allow(acls) => format!("added {} ACLs", acls.len()),
            Change::Revoke(acls) => format!("removed {} ACLs", acls.len()),
            Change::SetQuotas { user, .. } => format!("set the quotas of {user}"),
            Change::CreateConnector { name, .. } => format!("created connector {name}"),
            Change::PutConnector { name, .. } => format!("configured connector {name}"),
            Change::Steer { name, verb } => format!("told connector {name} to {verb}"),
            Change::DeleteConnector(name) => format!("deleted connector {name}"),
        }
    }
}

impl Plan {
    /// Appends a step, on behalf of the user's object `owner_id`.
    pub fn add(&mut self, owner_id: &ObjectId, step: Step) {
        self.steps.push((owner_id.clone(), step));
    }

    /// Plans to apply an object, unless it already has the desired content. Returns whether this content was applied
    /// before.
    pub(crate) fn want(
        &mut self,
        observed: &ObservedState,
        owner_id: &ObjectId,
        mut desired: Object,
    ) -> bool {
        desired.json["metadata"]["annotations"][WANTED] = checksum(&desired.json).into();
        let existing = observed.objects.get(&desired.id);
        let is_applied =
            existing.is_some_and(|existing| existing.annotation(WANTED) == desired.annotation(WANTED));
        if existing.is_none_or(|existing| !covers(&existing.json, &desired.json)) {
            // A replica count computed from an outdated StatefulSet could remove a broker that was not
            // drained.
            if let Some(existing) = existing.filter(|existing| existing.id.kind == Kind::StatefulSet) {
                desired.json["metadata"]["resourceVersion"] = existing.version().into();
            }
            self.add(owner_id, Step::Apply(desired));
        }
        is_applied
    }

    /// Changes an object, unless it has changed since it was seen.
    pub(crate) fn patch(&mut self, owner_id: &ObjectId, object: &Object, mut change: Value) {
        change["metadata"]["resourceVersion"] = object.version().into();
        self.add(owner_id, Step::Patch(object.id.clone(), change));
    }

    /// Appends a change inside the cluster.
    pub fn change(&mut self, owner_id: &ObjectId, change: Change) {
        self.add(owner_id, Step::Change(change));
    }
}

impl ObservedState {
    /// Its objects of a kind, except those that other programs have made for it.
    pub fn of(&self, kind: Kind) -> impl Iterator<Item = &Object> {
        self.objects
            .values()
            .filter(move |object| object.id.kind == kind && !object.is_foreign())
    }

    /// The StatefulSets of its brokers.
    pub(crate) fn pools(&self) -> impl Iterator<Item = &Object> {
        self.of(Kind::StatefulSet).filter(|pods| pods.is_of_brokers())
    }

    /// Removes the objects that were created on behalf of an object and are no longer wanted.
    pub(crate) fn remove_others(
        &self,
        plan: &mut Plan,
        owner_id: &Object,
        kinds: &[Kind],
        desired: &BTreeSet<ObjectId>,
    ) {
        let owner = &owner_id.json["metadata"]["uid"];
        let others = self.objects.values().filter(|object| {
            let owners = object.json["metadata"]["ownerReferences"].as_array();
            kinds.contains(&object.id.kind)
                && object.label(MANAGED_BY) == Some(OPERATOR)
                && !object.is_leaving()
                && owners.into_iter().flatten().any(|each| &each["uid"] == owner)
                && !desired.contains(&object.id)
        });
        others.for_each(|object| plan.add(&owner_id.id, Step::Delete(object.id.clone())));
    }
}
