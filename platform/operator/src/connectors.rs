//! `KafkaConnector`: keeps connectors as these objects declare them. Connectors without such an object are
//! left alone.

use std::collections::BTreeMap;

use k8s_openapi::jiff::Timestamp;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::connect::USES_CONNECTORS;
use crate::fields;
use crate::object::{Kind, Object, PAUSED, as_texts};
use crate::plan::{Change, Plan, SeenConnector, Sight};
use crate::status::{Ready, timestamp};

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
pub fn home(sight: &Sight) -> Result<&Object, String> {
    let find = |kind| sight.of(kind).find(|object| !object.is_leaving());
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

/// Plans the changes to connectors.
pub fn plan(plan: &mut Plan, sight: &Sight) {
    let home = home(sight);
    let has_cluster = home.is_ok();
    for connector in sight.of(Kind::Connector) {
        let name = &connector.id.name;
        let there = sight.connectors.as_ref().map(|connectors| connectors.get(name));
        if connector.is_leaving() {
            match there {
                Some(Some(_)) if has_cluster => {
                    plan.change(&connector.id, Change::DeleteConnector(name.clone()))
                }
                None if has_cluster => {}
                _ => plan.release(connector),
            }
            continue;
        }
        let (ready, more) = match (&home, there) {
            _ if connector.is_marked(PAUSED) => (Ready::Paused, Value::Null),
            (Err(problem), _) => (Ready::No(problem.clone()), Value::Null),
            (Ok(_), None) => (Ready::Soon("Connect does not answer yet".to_owned()), Value::Null),
            (Ok(_), Some(there)) => one(plan, connector, there, sight.now_ms),
        };
        plan.tell(sight, connector, ready, &[], more);
    }
}

fn one(plan: &mut Plan, connector: &Object, there: Option<&SeenConnector>, now_ms: i64) -> (Ready, Value) {
    let spec: Spec = match connector.spec() {
        Ok(spec) => spec,
        Err(problem) => return (Ready::No(problem), Value::Null),
    };
    if let (None, Some(refusal)) = (there, fields::refusal(connector)) {
        return (Ready::No(refusal), Value::Null);
    }
    if !plan.hold(connector) {
        return (Ready::Soon("it is being made".to_owned()), Value::Null);
    }
    let name = &connector.id.name;
    let mut config = as_texts(&spec.config);
    config.insert("name".to_owned(), name.clone());
    config.insert("connector.class".to_owned(), spec.class);
    config.insert("tasks.max".to_owned(), spec.tasks_max.unwrap_or(1).to_string());
    let (wanted, verb) = match spec.state.as_deref() {
        Some("paused") => ("PAUSED", "pause"),
        Some("stopped") => ("STOPPED", "stop"),
        None if spec.pause => ("PAUSED", "pause"),
        _ => ("RUNNING", "resume"),
    };
    let Some(there) = there.filter(|there| there.config == config) else {
        let name = name.clone();
        let change = match there {
            Some(_) => Change::PutConnector { name, config },
            None => Change::CreateConnector {
                name,
                config,
                state: wanted,
            },
        };
        plan.change(&connector.id, change);
        return (Ready::Soon("its settings change".to_owned()), Value::Null);
    };
    restart_if_asked(plan, connector);
    let mut more = json!({ "connectorStatus": there.status, "tasksMax": spec.tasks_max.unwrap_or(1) });
    let state = there.status["connector"]["state"].as_str().unwrap_or_default();
    let tasks = there.status["tasks"].as_array().into_iter().flatten();
    let failed = tasks
        .chain([&there.status["connector"]])
        .find(|part| part["state"] == "FAILED");
    if let Some(asked) = spec
        .auto_restart
        .filter(|asked| asked.enabled != Some(false) && wanted == "RUNNING")
    {
        more["autoRestart"] = asked.plan(plan, connector, failed.is_some(), now_ms);
    }
    // A connector that has failed can still be paused or stopped.
    let is_to_halt = wanted != "RUNNING" && state != wanted;
    if !is_to_halt && let Some(failed) = failed {
        let why = failed["trace"]
            .as_str()
            .unwrap_or_default()
            .lines()
            .next()
            .unwrap_or_default();
        return (Ready::No(format!("it has failed: {why}")), more);
    }
    if state == wanted {
        return (Ready::Yes, more);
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
    (Ready::Soon(format!("it is to {verb}")), more)
}

/// Restarts a connector that has the annotation [`RESTART`], and removes that.
fn restart_if_asked(plan: &mut Plan, connector: &Object) {
    let Some(asked) = connector.annotation(RESTART) else {
        return;
    };
    let verb = match (asked.contains("includeTasks"), asked.contains("onlyFailed")) {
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
        let told = &connector.json["status"]["autoRestart"];
        let count = told["count"].as_i64().unwrap_or(0);
        let last = told["lastRestartTimestamp"]
            .as_str()
            .and_then(|last| last.parse::<Timestamp>().ok());
        let pause_ms = count.saturating_mul(count.saturating_add(1)).min(60) * 60_000;
        let has_paused = last.is_none_or(|last| now_ms - last.as_millisecond() >= pause_ms);
        if has_paused && !has_failed {
            return Value::Null;
        }
        if !has_paused || self.max_restarts.is_some_and(|most| count >= most) {
            return told.clone();
        }
        let (name, verb) = (connector.id.name.clone(), RESTART_FAILED);
        plan.change(&connector.id, Change::Steer { name, verb });
        json!({ "count": count + 1, "connectorName": connector.id.name, "lastRestartTimestamp": timestamp(now_ms) })
    }
}
