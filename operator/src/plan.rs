//! What is there, and what is to be done about it.

use std::collections::{BTreeMap, BTreeSet};

use klamm_balance::Placement;
use klamm_security::acl::Acl;
use serde_json::Value;

use crate::object::{Id, Kind, MANAGED_BY, OPERATOR, Object, checksum, covers};

/// Everything that is known of one cluster.
#[derive(Clone, Debug, Default)]
pub struct Sight {
    /// Its objects.
    pub objects: BTreeMap<Id, Object>,
    /// What its brokers say; `None` while nobody could ask them.
    pub inside: Option<Inside>,
    /// What its Connect says, by the names of connectors; `None` while nobody could ask it.
    pub connectors: Option<BTreeMap<String, SeenConnector>>,
    /// What went wrong when a step was taken on behalf of an object, and has not gone right since.
    pub problems: BTreeMap<Id, String>,
    /// Milliseconds since 1970.
    pub now_ms: i64,
    /// Whether the API server has the kind `PodMonitor`.
    pub has_pod_monitors: bool,
}

/// What brokers know.
#[derive(Clone, Debug, Default)]
pub struct Inside {
    /// Their cluster's id.
    pub cluster_id: String,
    /// Topics.
    pub topics: BTreeMap<String, SeenTopic>,
    /// Brokers, their free space and their replicas.
    pub placement: Placement,
    /// Why `placement` has no sizes, if it has none.
    pub unmeasured: Option<String>,
    /// Users with a password for SCRAM-SHA-512, and which version of which Secret it was set from, as far as this process did it.
    pub passwords: BTreeMap<String, Option<String>>,
    /// Access rules.
    pub acls: Vec<Acl>,
    /// Quotas of users.
    pub quotas: BTreeMap<String, BTreeMap<String, f64>>,
}

/// A topic as brokers know it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SeenTopic {
    /// Its id.
    pub id: String,
    /// The brokers of each partition, the preferred leader first.
    pub placement: Vec<Vec<i32>>,
    /// Whether replicas of it are on their way.
    pub is_moving: bool,
    /// Configurations of its own; empty unless somebody declares the topic.
    pub config: BTreeMap<String, String>,
}

impl SeenTopic {
    /// How many partitions it has.
    pub fn partitions(&self) -> i32 {
        i32::try_from(self.placement.len()).unwrap_or(i32::MAX)
    }
}

/// A connector as Connect knows it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SeenConnector {
    /// Its settings.
    pub config: BTreeMap<String, String>,
    /// Its status, as its REST interface tells it.
    pub status: Value,
}

/// One thing to do.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// Makes an object that holds something made by chance, unless there is one of its name.
    Create(Object),
    /// Makes an object, or gives it these fields.
    Apply(Object),
    /// Removes an object.
    Delete(Id),
    /// Says how an object is.
    Status(Value),
    /// Records an `Event`, unless there is one of its name.
    Event(Value),
    /// Changes an object by a JSON merge patch; refused if the object has another version than the patch names.
    Patch(Id, Value),
    /// Changes something inside the cluster.
    Change(Change),
}

/// A change inside the cluster.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    /// A new topic; counts of `None` are the broker's.
    CreateTopic {
        /// Its name.
        name: String,
        /// How many.
        partitions: Option<i32>,
        /// Copies of each.
        replicas: Option<i32>,
        /// Its configurations.
        config: BTreeMap<String, String>,
    },
    /// More partitions.
    AddPartitions {
        /// The topic.
        name: String,
        /// How many there are to be.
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
    /// A topic less.
    DeleteTopic(String),
    /// A password for SCRAM-SHA-512.
    SetPassword {
        /// The user.
        user: String,
        /// The password.
        password: klamm_security::Secret,
        /// What it was read from.
        version: String,
    },
    /// Nobody logs in by this name any more.
    DeletePassword(String),
    /// Access rules.
    Allow(Vec<Acl>),
    /// Access rules less.
    Revoke(Vec<Acl>),
    /// Quotas of a user to set, and with `None` to remove.
    SetQuotas {
        /// The user.
        user: String,
        /// The quotas.
        quotas: BTreeMap<String, Option<f64>>,
    },
    /// A new connector.
    CreateConnector {
        /// Its name.
        name: String,
        /// Its settings.
        config: BTreeMap<String, String>,
        /// `RUNNING`, `PAUSED` or `STOPPED`: one that is not to run must not write a record first.
        state: &'static str,
    },
    /// Other settings for a connector.
    PutConnector {
        /// Its name.
        name: String,
        /// Its settings.
        config: BTreeMap<String, String>,
    },
    /// Pauses, stops or resumes a connector: `pause`, `stop` or `resume`.
    Steer {
        /// Its name.
        name: String,
        /// What it is to do.
        verb: &'static str,
    },
    /// A connector less.
    DeleteConnector(String),
}

/// What to do, in this order, each on behalf of an object that a user wrote.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// The steps.
    pub steps: Vec<(Id, Step)>,
}

impl Step {
    /// For the log: names, and no passwords or settings. `None` for an event, which is a message itself.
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
            Change::Allow(acls) => format!("added {} access rules", acls.len()),
            Change::Revoke(acls) => format!("removed {} access rules", acls.len()),
            Change::SetQuotas { user, .. } => format!("set the quotas of {user}"),
            Change::CreateConnector { name, .. } => format!("created connector {name}"),
            Change::PutConnector { name, .. } => format!("configured connector {name}"),
            Change::Steer { name, verb } => format!("told connector {name} to {verb}"),
            Change::DeleteConnector(name) => format!("deleted connector {name}"),
        }
    }
}

impl Plan {
    /// One more step.
    pub fn add(&mut self, behalf: &Id, step: Step) {
        self.steps.push((behalf.clone(), step));
    }

    /// Brings an object to where it is wanted, unless it is there. Returns whether this wish was applied already.
    pub fn want(&mut self, sight: &Sight, behalf: &Id, mut wanted: Object) -> bool {
        // What is no longer wanted of an object shows in this alone.
        const WANTED: &str = "klamm/wanted";
        wanted.json["metadata"]["annotations"][WANTED] = checksum(&wanted.json).into();
        let there = sight.objects.get(&wanted.id);
        let is_applied = there.is_some_and(|there| there.annotation(WANTED) == wanted.annotation(WANTED));
        if there.is_none_or(|there| !covers(&there.json, &wanted.json)) {
            // A number of pods that was decided from an outdated one could remove a broker that was not drained.
            if let Some(there) = there.filter(|there| there.id.kind == Kind::StatefulSet) {
                wanted.json["metadata"]["resourceVersion"] = there.version().into();
            }
            self.add(behalf, Step::Apply(wanted));
        }
        is_applied
    }

    /// Changes an object, unless it has changed since it was seen.
    pub fn patch(&mut self, behalf: &Id, object: &Object, mut change: Value) {
        change["metadata"]["resourceVersion"] = object.version().into();
        self.add(behalf, Step::Patch(object.id.clone(), change));
    }

    /// A change inside the cluster.
    pub fn change(&mut self, behalf: &Id, change: Change) {
        self.add(behalf, Step::Change(change));
    }
}

impl Sight {
    /// Its objects of a kind.
    pub fn of(&self, kind: Kind) -> impl Iterator<Item = &Object> {
        self.objects.values().filter(move |object| object.id.kind == kind)
    }

    /// Removes what was made on behalf of an object and is not wanted any more.
    pub fn remove_others(&self, plan: &mut Plan, behalf: &Object, kinds: &[Kind], wanted: &BTreeSet<Id>) {
        let owner = &behalf.json["metadata"]["uid"];
        let others = self.objects.values().filter(|object| {
            let owners = object.json["metadata"]["ownerReferences"].as_array();
            kinds.contains(&object.id.kind)
                && object.label(MANAGED_BY) == Some(OPERATOR)
                && !object.is_leaving()
                && owners.into_iter().flatten().any(|each| &each["uid"] == owner)
                && !wanted.contains(&object.id)
        });
        others.for_each(|object| plan.add(&behalf.id, Step::Delete(object.id.clone())));
    }
}
