//! `KafkaConnector`: keeps connectors as these objects declare them. Connectors without such an object are
//! left alone.

use std::collections::BTreeMap;

use k8s_openapi::jiff::Timestamp;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::connect::USES_CONNECTORS;
use crate::connector_secrets::ConnectorSecrets;
use crate::grants::{self, GRANT};
use crate::object::{FINALIZER, Kind, Object, ObjectId, PAUSED, as_texts};
use crate::plan::{Change, Context, ObservedConnector, ObservedState, Plan};
use crate::secret_references::SecretReferences;
use crate::status::{Readiness, timestamp};
use crate::{health, refusals};

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Spec {
    class: String,
    tasks_max: Option<i32>,
    config: BTreeMap<String, Value>,
    state: Option<String>,
    pause: bool,
    auto_restart: Option<AutoRestart>,
}

/// A connector as its object declares it.
struct DeclaredConnector {
    spec: Spec,
    /// Its settings, as Connect gets them.
    config: BTreeMap<String, String>,
    /// Whether the values that it takes from Secrets are copied for the workers.
    has_secrets: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct AutoRestart {
    enabled: Option<bool>,
    max_restarts: Option<i64>,
}

/// The annotation with which Strimzi's users restart a connector: `true`, or `includeTasks` and `onlyFailed`.
const RESTART: &str = "strimzi.io/restart";
const RESTART_FAILED: &str = "restart?includeTasks=true&onlyFailed=true";

/// The object whose workers run the connectors: the `KafkaConnect` of the name in their label, or else the `Kafka`.
///
/// # Errors
/// Why nothing runs them.
pub(crate) fn home(observed: &ObservedState) -> Result<&Object, String> {
    let find = |kind| observed.of(kind).find(|object| !object.is_leaving());
    match (find(Kind::Connect), find(Kind::Kafka)) {
        (Some(connect), _) if connect.annotation(USES_CONNECTORS) != Some("true") => Err(format!(
            "{} lacks the annotation {USES_CONNECTORS}: \"true\"",
            connect.id
        )),
        (Some(home), _) | (None, Some(home)) => Ok(home),
        (None, None) => {
            Err("there is no KafkaConnect or Kafka of the name in its label strimzi.io/cluster".to_owned())
        }
    }
}

/// The Secrets from which connectors take values.
pub(crate) fn user_secrets(observed: &ObservedState) -> Vec<ObjectId> {
    let Ok(home) = home(observed) else {
        return Vec::new();
    };
    let references = SecretReferences::of_connectors(home);
    let connectors = observed.of(Kind::Connector);
    connectors
        .flat_map(|connector| references.secrets(&connector.json["spec"]["config"]))
        .collect()
}

/// Plans the changes to connectors.
pub(crate) fn plan(plan: &mut Plan, context: &Context, observed: &ObservedState) {
    let Some(mut secrets) = home(observed)
        .map(|home| ConnectorSecrets::new(plan, observed, home))
        .transpose()
    else {
        return;
    };
    let has_cluster = secrets.is_ok();
    let unreachable = |summary: &str| health::explained(summary.to_owned(), context.connect_error.clone());
    // The settings of the workers say which placeholders name a Secret.
    let workers = observed.of(Kind::Connect).find(|workers| !workers.is_leaving());
    let refused_workers = workers.filter(|workers| refusals::refusal(observed, workers).is_some());
    let held_up = refused_workers.map(|workers| format!("it is not changed while {} is refused", workers.id));
    for connector in observed.of(Kind::Connector) {
        let name = &connector.id.name;
        let existing = observed
            .connectors
            .as_ref()
            .map(|connectors| connectors.get(name));
        if connector.is_leaving() {
            match existing {
                Some(Some(_)) if has_cluster => {
                    plan.change(&connector.id, Change::DeleteConnector(name.clone()));
                    plan.tell_undeleted(observed, connector, None, "");
                }
                None if has_cluster => {
                    let obstacle = unreachable("Connect does not answer");
                    plan.tell_undeleted(observed, connector, Some(&obstacle), "");
                }
                _ => plan.release(connector),
            }
            continue;
        }
        // Before anything by which the connector's author could keep it running.
        if let Some(refusal) = rights_refusal(observed, connector) {
            let runs = existing
                .flatten()
                .is_some_and(|existing| existing.status["connector"]["state"] != "STOPPED");
            // Without the finalizer, the connector of that name is not this object's.
            if runs && connector.finalizers().contains(&FINALIZER) {
                plan.change(
                    &connector.id,
                    Change::Steer {
                        name: name.clone(),
                        verb: "stop",
                    },
                );
            }
            plan.tell(observed, connector, Readiness::No(refusal), &[], Value::Null);
            continue;
        }
        if connector.is_marked(PAUSED) {
            plan.tell(observed, connector, Readiness::Paused, &[], Value::Null);
            continue;
        }
        if let Some(refusal) = refusals::refusal(observed, connector).or(held_up.clone()) {
            plan.tell(observed, connector, Readiness::No(refusal), &[], Value::Null);
            continue;
        }
        // The values are copied while Connect does not answer, too: the workers of a standby need them at a failover.
        let declared = match &mut secrets {
            Ok(secrets) => DeclaredConnector::read(connector, secrets),
            Err(problem) => Err(problem.clone()),
        };
        let (ready, more) = match (declared, existing) {
            (Err(problem), _) => (Readiness::No(problem), Value::Null),
            (Ok(_), None) => (
                Readiness::Soon(unreachable("Connect does not answer yet")),
                Value::Null,
            ),
            (Ok(declared), Some(existing)) => {
                plan_connector(plan, connector, declared, existing, observed.now_ms)
            }
        };
        let warnings = secrets.as_ref().map(|secrets| secrets.warnings(connector));
        plan.tell(observed, connector, ready, &warnings.unwrap_or_default(), more);
    }
    if let Ok(secrets) = secrets {
        secrets.plan(plan);
    }
}

/// Why a connector may not run in the brokers. It would have the rights of the operator's login, which no ACL limits. So
/// the `Kafka` has to name it, whose editors have those rights anyway.
fn rights_refusal(observed: &ObservedState, connector: &Object) -> Option<String> {
    let kafka = home(observed).ok().filter(|home| home.id.kind == Kind::Kafka)?;
    let has_acls = !kafka.json["spec"]["kafka"]["authorization"].is_null();
    let name = &connector.id.name;
    (has_acls && !grants::is_granted(kafka, name)).then(|| {
        format!(
            "in the brokers it would have all rights, whatever the ACLs say. Run it in a KafkaConnect that logs in as \
             a KafkaUser, or add {name} to the annotation {GRANT} of {}",
            kafka.id
        )
    })
}

impl DeclaredConnector {
    fn read(connector: &Object, secrets: &mut ConnectorSecrets) -> Result<DeclaredConnector, String> {
        let spec: Spec = connector.spec()?;
        let mut config = as_texts(&spec.config);
        let has_secrets = secrets.copy(connector, &mut config)?;
        config.insert("name".to_owned(), connector.id.name.clone());
        config.insert("connector.class".to_owned(), spec.class.clone());
        config.insert("tasks.max".to_owned(), spec.tasks_max.unwrap_or(1).to_string());
        Ok(DeclaredConnector {
            spec,
            config,
            has_secrets,
        })
    }
}

fn plan_connector(
    plan: &mut Plan,
    connector: &Object,
    declared: DeclaredConnector,
    existing: Option<&ObservedConnector>,
    now_ms: i64,
) -> (Readiness, Value) {
    let DeclaredConnector {
        spec,
        config,
        has_secrets,
    } = declared;
    if !plan.hold(connector) {
        return (Readiness::Soon("it is being made".to_owned()), Value::Null);
    }
    if !has_secrets {
        return (
            Readiness::Soon("its Secrets are being copied".to_owned()),
            Value::Null,
        );
    }
    let name = &connector.id.name;
    let (desired, verb) = match spec.state.as_deref() {
        Some("paused") => ("PAUSED", "pause"),
        Some("stopped") => ("STOPPED", "stop"),
        None if spec.pause => ("PAUSED", "pause"),
        _ => ("RUNNING", "resume"),
    };
    // Whoever submits the settings of a connector without an owner becomes its owner.
    let is_current =
        |existing: &&ObservedConnector| existing.config == config && existing.status["needs_owner"] != true;
    let Some(existing) = existing.filter(is_current) else {
        let name = name.clone();
        let change = match existing {
            Some(_) => Change::PutConnector { name, config },
            None => Change::CreateConnector {
                name,
                config,
                state: desired,
            },
        };
        plan.change(&connector.id, change);
        return (Readiness::Soon("its settings change".to_owned()), Value::Null);
    };
    restart_if_requested(plan, connector);
    let mut more = json!({ "connectorStatus": existing.status, "tasksMax": spec.tasks_max.unwrap_or(1) });
    let state = existing.status["connector"]["state"].as_str().unwrap_or_default();
    let tasks = existing.status["tasks"].as_array().into_iter().flatten();
    let failed = tasks
        .chain([&existing.status["connector"]])
        .find(|part| part["state"] == "FAILED");
    if let Some(requested) = spec
        .auto_restart
        .filter(|requested| requested.enabled != Some(false) && desired == "RUNNING")
    {
        more["autoRestart"] = requested.plan(plan, connector, failed.is_some(), now_ms);
    }
    // A connector that has failed can still be paused or stopped.
    let is_to_halt = desired != "RUNNING" && state != desired;
    if !is_to_halt && let Some(failed) = failed {
        let why = failed["trace"]
            .as_str()
            .unwrap_or_default()
            .lines()
            .next()
            .unwrap_or_default();
        return (Readiness::No(format!("it has failed: {why}")), more);
    }
    let mut tasks = existing.status["tasks"].as_array().into_iter().flatten();
    if state == desired && desired == "RUNNING" && tasks.any(|task| task["state"] == "UNASSIGNED") {
        return (Readiness::Soon("a task has no worker yet".to_owned()), more);
    }
    if state == desired {
        return (Readiness::Yes, more);
    }
    if is_to_halt || ["PAUSED", "STOPPED", "RUNNING"].contains(&state) {
        plan.change(
            &connector.id,
            Change::Steer {
                name: name.clone(),
                verb,
            },
        );
    }
    (Readiness::Soon(format!("it is to {verb}")), more)
}

/// Restarts a connector that has the annotation [`RESTART`], and removes that.
fn restart_if_requested(plan: &mut Plan, connector: &Object) {
    let Some(requested) = connector.annotation(RESTART) else {
        return;
    };
    let verb = match (
        requested.contains("includeTasks"),
        requested.contains("onlyFailed"),
    ) {
        (true, true) => RESTART_FAILED,
        (true, false) => "restart?includeTasks=true",
        (false, true) => "restart?onlyFailed=true",
        (false, false) if connector.is_marked(RESTART) => "restart",
        (false, false) => return,
    };
    let name = connector.id.name.clone();
    plan.change(&connector.id, Change::Steer { name, verb });
    plan.patch(
        &connector.id,
        connector,
        json!({ "metadata": { "annotations": { RESTART: null } } }),
    );
}

impl AutoRestart {
    /// Restarts what has failed, with Strimzi's pauses: n² + n minutes after the nth restart, and at most an hour.
    /// Returns `status.autoRestart`, which counts the restarts until the connector has run for such a pause.
    fn plan(&self, plan: &mut Plan, connector: &Object, has_failed: bool, now_ms: i64) -> Value {
        let reported = &connector.json["status"]["autoRestart"];
        let count = reported["count"].as_i64().unwrap_or(0);
        let last = reported["lastRestartTimestamp"]
            .as_str()
            .and_then(|last| last.parse::<Timestamp>().ok());
        let pause_ms = count.saturating_mul(count.saturating_add(1)).min(60) * 60_000;
        let has_paused = last.is_none_or(|last| now_ms - last.as_millisecond() >= pause_ms);
        if has_paused && !has_failed {
            return Value::Null;
        }
        if !has_paused || self.max_restarts.is_some_and(|most| count >= most) {
            return reported.clone();
        }
        let (name, verb) = (connector.id.name.clone(), RESTART_FAILED);
        plan.change(&connector.id, Change::Steer { name, verb });
        json!({ "count": count + 1, "connectorName": connector.id.name, "lastRestartTimestamp": timestamp(now_ms) })
    }
}
