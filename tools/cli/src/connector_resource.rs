//! The settings of a connector in Strimzi's resource `KafkaConnector`, for `klamm connector set`.

use std::collections::BTreeMap;

use regex::Regex;
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::yaml_value::{self, YamlValue};

/// A resource of any kind: a file often has the `KafkaConnect` and topics too.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Resource {
    kind: String,
    metadata: ResourceMetadata,
    spec: BTreeMap<String, YamlValue>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ResourceMetadata {
    name: String,
}

/// Whether a text in YAML or JSON has a resource of the kind `KafkaConnector`.
pub(crate) fn is_in(text: &str) -> bool {
    let kind = Regex::new(r#"(?m)(^\s*kind|"kind")\s*:\s*["']?KafkaConnector\b"#);
    kind.expect("the pattern is valid").is_match(text)
}

/// The settings of the text's only connector, or else of the one with this name.
pub(crate) fn settings(text: &str, name: &str) -> Result<Value, String> {
    let resources = serde_saphyr::from_multiple_with_options::<Resource>(text, yaml_value::parser_options());
    let mut connectors = resources.map_err(|error| error.without_snippet().to_string())?;
    connectors.retain(|resource| resource.kind == "KafkaConnector");
    if connectors.len() > 1 {
        connectors.retain(|resource| resource.metadata.name == name);
    }
    match &connectors[..] {
        [connector] => spec_settings(&connector.spec, text),
        _ => Err(format!(
            "it needs exactly one KafkaConnector with the name {name}"
        )),
    }
}

/// Turns a resource's `spec` into a connector's settings, and refuses the fields that have no setting. `text` is the
/// whole file, in which the values look up how they were written.
fn spec_settings(spec: &BTreeMap<String, YamlValue>, text: &str) -> Result<Value, String> {
    let mut settings = Map::new();
    if let Some(config) = spec
        .get("config")
        .filter(|config| !config.setting(text).is_null())
    {
        let config = config.members().ok_or("spec.config needs names with values")?;
        settings.extend(
            config
                .iter()
                .map(|(name, value)| (name.clone(), value.setting(text))),
        );
    }
    for (field, value) in spec {
        let value = value.setting(text);
        let setting = match field.as_str() {
            "class" => "connector.class",
            "tasksMax" => "tasks.max",
            "config" => continue,
            // With these values, the three fields only state Strimzi's defaults.
            "state" if value == "running" => continue,
            "pause" if value == false => continue,
            "autoRestart" if value["enabled"] == false => continue,
            _ => {
                return Err(format!(
                    "this command does not support spec.{field}: it takes class, tasksMax and config"
                ));
            }
        };
        settings.insert(setting.to_owned(), value);
    }
    if !settings.contains_key("connector.class") {
        return Err("it has no spec.class".to_owned());
    }
    Ok(settings.into())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const CONNECTOR: &str = "# Zürich
apiVersion: kafka.strimzi.io/v1beta2
kind: KafkaConnector
metadata:
  name: shop
  labels: {strimzi.io/cluster: main}
spec:
  class: JdbcSourceConnector
  tasksMax: 2
  config:
    connection.password: 1.10
    topic.prefix: no
    tasks.max: 9
";

    #[test]
    fn settings_keep_their_text_in_every_form_of_the_file() {
        let others = format!(
            "kind: KafkaConnect\nspec: {{replicas: 1}}\n---\n{}",
            CONNECTOR.replace("shop", "other").replace("1.10", "a")
        );
        let json = r#"{"kind":"KafkaConnector","spec":{"class":"JdbcSourceConnector","tasksMax":2,"state":"running",
            "config":{"connection.password":1.10,"topic.prefix":"no"}}}"#;
        let expected = json!({
            "connector.class": "JdbcSourceConnector", "tasks.max": "2", "connection.password": "1.10", "topic.prefix": "no",
        });
        for text in [
            CONNECTOR,
            &CONNECTOR.replace('\n', "\r\n"),
            &format!("{others}---\n{CONNECTOR}---\n"),
            json,
        ] {
            assert!(is_in(text), "{text}");
            assert_eq!(settings(text, "shop").as_ref(), Ok(&expected), "{text}");
        }
    }

    #[test]
    fn a_field_that_would_have_no_effect_is_refused_by_name() {
        for field in ["state: paused", "pause: true", "autoRestart: {}", "taskMax: 1"] {
            let error = settings(&format!("{CONNECTOR}  {field}\n"), "shop").unwrap_err();
            assert!(
                error.contains(&format!("spec.{}", field.split(':').next().unwrap())),
                "{error}"
            );
        }
    }
}
