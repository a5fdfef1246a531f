//! `KafkaConnector`: keeps connectors as these objects declare them. Connectors without such an object are
//! left alone.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Value, json};

use crate::connect::USES_CONNECTORS;
use crate::declared::not_applied;
use crate::object::{Kind, Object, as_texts};
use crate::plan::{Change, Plan, SeenConnector, Sight};
use crate::status::{Ready, Warning};

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Spec {
    class: String,
    tasks_max: Option<i32>,
    config: BTreeMap<String, Value>,
    state: Option<String>,
    pause: bool,
}

/// Fields that have no effect, and what to do instead.
const NOT_APPLIED: &[(&str, &str)] = &[
    (
        "/spec/autoRestart",
        "autoRestart is not served: restart a failed task through Connect's REST interface",
    ),
    (
        "/metadata/annotations/strimzi.io~1restart",
        "the annotation strimzi.io/restart is not served: use Connect's REST interface",
    ),
    (
        "/metadata/annotations/strimzi.io~1connector-offsets",
        "the annotation strimzi.io/connector-offsets is not served: use Connect's REST interface",
    ),
];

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
            (Err(problem), _) => (Ready::No(problem.clone()), Value::Null),
            (Ok(_), None) => (Ready::Soon("Connect does not answer yet".to_owned()), Value::Null),
            (Ok(_), Some(there)) => one(plan, connector, there),
        };
        let warnings: Vec<Warning> = not_applied(connector, NOT_APPLIED)
            .map(Warning::not_applied)
            .collect();
        plan.tell(sight, connector, ready, &warnings, more);
    }
}

fn one(plan: &mut Plan, connector: &Object, there: Option<&SeenConnector>) -> (Ready, Value) {
    let spec: Spec = match connector.spec() {
        Ok(spec) => spec,
        Err(problem) => return (Ready::No(problem), Value::Null),
    };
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
    let more = json!({ "connectorStatus": there.status, "tasksMax": spec.tasks_max.unwrap_or(1) });
    let state = there.status["connector"]["state"].as_str().unwrap_or_default();
    let tasks = there.status["tasks"].as_array().into_iter().flatten();
    let mut failed = tasks
        .chain([&there.status["connector"]])
        .filter(|part| part["state"] == "FAILED");
    // A connector that has failed can still be paused or stopped.
    let is_to_halt = wanted != "RUNNING" && state != wanted;
    if !is_to_halt && let Some(failed) = failed.next() {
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
