//! Runs the statements about connectors, and returns ksqlDB's responses. Connect stores the connectors. These
//! statements never go to the command topic, because their settings may contain passwords.

use std::collections::BTreeMap;

use axum::http::Method;
use klamm_protocol::CollectMap;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use super::connect::ConnectSession;
use super::entities::{RestError, entity};
use super::node::Server;
use crate::language::{ConnectorStatement, CreateConnector, Statement, has_connector_settings, statements};

const CLASS: &str = "connector.class";
/// What stands for the value of a setting, as in ksqlDB.
const MASK: &str = "[string]";
const NOT_FOUND: u32 = 40400;

/// A name as one segment of a path.
fn path_segment(name: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');
    utf8_percent_encode(name, ESCAPED).to_string()
}

/// Returns a function that prefixes an error message with the operation that failed.
fn failed_to(what: &str) -> impl Fn(RestError) -> RestError {
    move |refused| RestError::generic(refused.code, format!("Failed to {what}: {}", refused.message))
}

fn elements(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn warning(text: &str, message: &str) -> Value {
    entity("warning_entity", text, json!({ "message": message }))
}

impl Server {
    /// Runs a statement about connectors.
    ///
    /// # Errors
    /// With the status of Connect's refusal.
    pub(crate) async fn connector(
        &self,
        what: &ConnectorStatement,
        text: &str,
        connect: &ConnectSession,
    ) -> Result<Value, RestError> {
        match what {
            ConnectorStatement::Create(connector) => create(connector, connect).await,
            ConnectorStatement::Drop { name, if_exists } => {
                let path = format!("/connectors/{}", path_segment(name));
                match connect.request(Method::DELETE, &path, None).await {
                    Ok(_) => Ok(entity("drop_connector", text, json!({ "connectorName": name }))),
                    Err(refused) if refused.code == NOT_FOUND && *if_exists => {
                        Ok(warning(text, &format!("Connector '{name}' does not exist.")))
                    }
                    Err(refused) => Err(failed_to("drop connector")(refused)),
                }
            }
            ConnectorStatement::Describe(name) => self.describe_connector(name, text, connect).await,
            ConnectorStatement::List(direction) => {
                let all = connect.request(Method::GET, "/connectors?expand=status&expand=info", None);
                let all = all.await.map_err(failed_to("list connectors"))?;
                let all = all.as_object().into_iter().flatten();
                let matching =
                    all.filter(|(_, details)| direction.is_none_or(|own| details["info"]["type"] == own));
                let listed = matching.map(|(name, details)| {
                    let (info, state) = (&details["info"], summary(&details["status"]));
                    json!({ "name": name, "type": info["type"], "className": info["config"][CLASS], "state": state })
                });
                let listed = json!({ "connectors": Value::from_iter(listed) });
                Ok(entity("connector_list", text, listed))
            }
            ConnectorStatement::Plugins => {
                let all = connect.request(Method::GET, "/connector-plugins", None).await;
                let all = all.map_err(failed_to("list connector plugins"))?;
                let listed = elements(&all).map(
                    |one| json!({ "className": one["class"], "type": one["type"], "version": one["version"] }),
                );
                let listed = json!({ "connectorsPlugins": Value::from_iter(listed) });
                Ok(entity("connector_plugins_list", text, listed))
            }
        }
    }

    async fn describe_connector(
        &self,
        name: &str,
        text: &str,
        connect: &ConnectSession,
    ) -> Result<Value, RestError> {
        let get = async |what: &str| {
            let path = format!("/connectors/{}{what}", path_segment(name));
            connect.request(Method::GET, &path, None).await
        };
        let status = get("/status")
            .await
            .map_err(failed_to("query connector status"))?;
        let info = get("").await.map_err(failed_to("describe connector"))?;
        let (mut sources, mut warnings) = (Vec::new(), Vec::new());
        let topics = get("/topics").await.unwrap_or_else(|refused| {
            let message = format!("Could not list related topics due to error: {}", refused.message);
            warnings.push(json!({ "message": message }));
            Value::Null
        });
        let topics = Vec::from_iter(elements(&topics[name]["topics"]).filter_map(Value::as_str));
        let metastore = self.metastore();
        for source in metastore.catalog.sources.values() {
            if topics.contains(&source.topic.as_str()) {
                match self.describe_source(source, false).await {
                    Ok(described) => sources.push(described),
                    Err(failure) => {
                        warnings.push(json!({ "message": format!("{}: {failure}", source.name) }))
                    }
                }
            }
        }
        let details = json!({
            "connectorClass": info["config"][CLASS], "status": status, "sources": sources, "topics": topics,
            "warnings": warnings,
        });
        Ok(entity("connector_description", text, details))
    }
}

async fn create(connector: &CreateConnector, connect: &ConnectSession) -> Result<Value, RestError> {
    let (name, text) = (&connector.name, &masked_statement(connector));
    let known = connect.request(Method::GET, "/connectors", None).await;
    let known = known.map_err(failed_to("check for existing connector"))?;
    let is_same = |known: &str| known.to_lowercase() == name.to_lowercase();
    if elements(&known).filter_map(Value::as_str).any(is_same) {
        let message = format!("Connector {name} already exists");
        return match connector.if_not_exists {
            true => Ok(warning(text, &message)),
            false => Err(RestError::generic(40900, message)),
        };
    }
    let invalid = |why: &str| RestError {
        statement: Some(format!("{text};")),
        ..RestError::statement(format!("Validation error: {why}"), "")
    };
    let config = json!(connector_config(connector));
    let class = config[CLASS].as_str().map(str::trim).unwrap_or_default();
    if class.is_empty() {
        return Err(invalid(
            "Connector config contains no connector type: 'connector.class' is needed",
        ));
    }
    let path = format!("/connector-plugins/{}/config/validate", path_segment(class));
    let validated = match connect.request(Method::PUT, &path, Some(&config)).await {
        Err(refused) if [40000, NOT_FOUND].contains(&refused.code) => return Err(invalid(&refused.message)),
        validated => validated.map_err(failed_to("create connector"))?,
    };
    let errors = elements(&validated["configs"]).filter_map(|setting| {
        let errors = Vec::from_iter(elements(&setting["value"]["errors"]).filter_map(Value::as_str));
        let name = setting["value"]["name"].as_str().filter(|_| !errors.is_empty())?;
        Some(format!("{name} - {}", errors.join(". ")))
    });
    let errors = Vec::from_iter(errors);
    if !errors.is_empty() {
        return Err(invalid(&errors.join("\n")));
    }
    let request = json!({ "name": name, "config": config });
    let info = connect.request(Method::POST, "/connectors", Some(&request)).await;
    let mut info = info.map_err(failed_to("create connector"))?;
    let settings = info.get_mut("config").and_then(Value::as_object_mut);
    for (setting, value) in settings.into_iter().flatten() {
        if ![CLASS, "name"].contains(&setting.as_str()) {
            *value = MASK.into();
        }
    }
    // Klamm's Connect names the settings that it does not know, or that have no effect.
    let warnings = elements(&validated["warnings"]).map(|message| json!({ "message": message }));
    let details = json!({ "info": info, "warnings": Value::from_iter(warnings) });
    Ok(entity("connector_info", text, details))
}

/// One statement as a shell may store it: without the values of a connector's settings. `None` if it may have such values,
/// and cannot be parsed.
pub fn without_secrets(text: &str) -> Option<String> {
    if !has_connector_settings(text) {
        return Some(text.to_owned());
    }
    match &statements(text).ok()?.first()?.statement {
        Statement::Connector(ConnectorStatement::Create(connector)) => {
            Some(masked_statement(connector) + ";")
        }
        _ => Some(text.to_owned()),
    }
}

/// The statement without the values of its settings, as clients log the text of responses.
fn masked_statement(connector: &CreateConnector) -> String {
    let settings = connector.settings.iter().map(|(name, value)| {
        let value = if name == CLASS { value.as_str() } else { MASK };
        format!("'{}'='{}'", name.replace('\'', "''"), value.replace('\'', "''"))
    });
    format!(
        "CREATE {} CONNECTOR {}`{}` WITH ({})",
        connector.direction.to_uppercase(),
        if connector.if_not_exists {
            "IF NOT EXISTS "
        } else {
            ""
        },
        connector.name.replace('`', "``"),
        Vec::from_iter(settings).join(", ")
    )
}

/// The settings for Connect. For the JDBC source, ksqlDB turns `key` into the transforms that make that column the key.
fn connector_config(connector: &CreateConnector) -> BTreeMap<String, String> {
    let mut settings = connector.settings.iter().cloned().collect_map();
    settings.insert("name".to_owned(), connector.name.clone());
    if settings.get(CLASS).map(String::as_str) != Some("io.confluent.connect.jdbc.JdbcSourceConnector") {
        return settings;
    }
    settings
        .entry("tasks.max".to_owned())
        .or_insert_with(|| "1".to_owned());
    if let Some(key) = settings.remove("key") {
        let mut transforms = Vec::from_iter(settings.remove("transforms"));
        for (alias, class, setting) in [
            ("ksqlCreateKey", "ValueToKey", "fields"),
            ("ksqlExtractString", "ExtractField$Key", "field"),
        ] {
            transforms.push(alias.to_owned());
            let class = format!("org.apache.kafka.connect.transforms.{class}");
            settings.insert(format!("transforms.{alias}.type"), class);
            settings.insert(format!("transforms.{alias}.{setting}"), key.clone());
        }
        settings.insert("transforms".to_owned(), transforms.join(","));
    }
    settings
}

/// The state of a connector and its tasks in one line.
fn summary(status: &Value) -> Value {
    let state = &status["connector"]["state"];
    if state != "RUNNING" {
        return state.clone();
    }
    let tasks = || elements(&status["tasks"]);
    let (all, running) = (
        tasks().count(),
        tasks().filter(|task| task["state"] == "RUNNING").count(),
    );
    let word = if all > 0 && running == 0 {
        "WARNING"
    } else {
        "RUNNING"
    };
    format!("{word} ({running}/{all} tasks RUNNING)").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> CreateConnector {
        match statements(text).unwrap().remove(0).statement {
            Statement::Connector(ConnectorStatement::Create(connector)) => connector,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn settings_keep_their_case_and_the_text_of_a_response_has_only_the_class() {
        let connector = parsed(
            r#"create sink connector if not exists Out with ('connector.class'='a.B', "topics.Regex"='it''s', `n`=-1, 'on'=TRUE)"#,
        );
        assert_eq!(
            json!(connector_config(&connector)),
            json!({ "name": "OUT", "connector.class": "a.B", "topics.Regex": "it's", "n": "-1", "on": "true" })
        );
        assert_eq!(
            masked_statement(&connector),
            "CREATE SINK CONNECTOR IF NOT EXISTS `OUT` WITH ('connector.class'='a.B', 'topics.Regex'='[string]', 'n'='[string]', 'on'='[string]')"
        );
        for wrong in ["'a'='1', 'a'='2'", "'a'=NULL"] {
            assert!(statements(&format!("CREATE SINK CONNECTOR c WITH ({wrong})")).is_err());
        }
    }

    #[test]
    fn a_shell_stores_no_password_even_of_a_statement_with_a_mistake() {
        let stored = without_secrets("CREATE SINK CONNECTOR c WITH ('password'='hunter2');");
        assert_eq!(
            stored.unwrap(),
            "CREATE SINK CONNECTOR `C` WITH ('password'='[string]');"
        );
        assert_eq!(
            without_secrets("CREATE CONNECTOR c WITH ('password'='hunter2');"),
            None
        );
        assert_eq!(without_secrets("SHOW STREAMS;").unwrap(), "SHOW STREAMS;");
    }

    #[test]
    fn the_key_of_a_jdbc_source_becomes_transforms_behind_its_own() {
        let settings = connector_config(&parsed(
            "CREATE SOURCE CONNECTOR c WITH ('connector.class'='io.confluent.connect.jdbc.JdbcSourceConnector', 'key'='id', 'transforms'='own')",
        ));
        assert_eq!(settings["transforms"], "own,ksqlCreateKey,ksqlExtractString");
        assert_eq!(settings["transforms.ksqlCreateKey.fields"], "id");
        assert_eq!(settings["transforms.ksqlExtractString.field"], "id");
        assert_eq!((settings.get("key"), settings["tasks.max"].as_str()), (None, "1"));
    }

    #[test]
    fn a_running_connector_without_a_running_task_is_a_warning() {
        let of =
            |state, task| summary(&json!({ "connector": { "state": state }, "tasks": [{ "state": task }] }));
        assert_eq!(of("RUNNING", "RUNNING"), "RUNNING (1/1 tasks RUNNING)");
        assert_eq!(of("RUNNING", "FAILED"), "WARNING (0/1 tasks RUNNING)");
        assert_eq!(of("PAUSED", "PAUSED"), "PAUSED");
    }
}
