//! Reads the file with a connector's settings. Its extension says whether it is JSON, YAML or properties.

use std::collections::BTreeMap;
use std::path::Path;

use klamm_support::properties;
use regex::Regex;
use serde::de::{Deserializer, Error, MapAccess, Visitor};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::options::read_text;
use crate::yaml_value::{self, YamlValue};
use crate::{Failure, connector_resource};

const CLASS: &str = "connector.class";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FileSyntax {
    Json,
    Yaml,
    Properties,
}

/// The settings in a file or in standard input. Of several KafkaConnectors, the one with the connector's name is taken.
pub(crate) fn read(file: Option<&Path>, connector: &str) -> Result<Value, Failure> {
    let name = file.map_or("standard input".into(), Path::to_string_lossy);
    parse(&read_text(file)?, file.and_then(syntax_of), (&name, connector)).map_err(Failure::Message)
}

fn syntax_of(file: &Path) -> Option<FileSyntax> {
    match file.extension()?.to_ascii_lowercase().to_str()? {
        "json" => Some(FileSyntax::Json),
        "yaml" | "yml" => Some(FileSyntax::Yaml),
        "properties" => Some(FileSyntax::Properties),
        _ => None,
    }
}

/// An error begins with the file's `name`.
fn parse(text: &str, syntax: Option<FileSyntax>, (name, connector): (&str, &str)) -> Result<Value, String> {
    let named = |problem: String| format!("{name}: {problem}");
    let settings = match syntax.or_else(|| evident_syntax(text)) {
        Some(FileSyntax::Json | FileSyntax::Yaml) if connector_resource::is_in(text) => {
            connector_resource::settings(text, connector).map_err(named)?
        }
        Some(FileSyntax::Json) => from_json(text).map_err(named)?,
        Some(FileSyntax::Yaml) => from_yaml(text).map_err(named)?,
        Some(FileSyntax::Properties) => from_properties(text, name)?,
        None => {
            // `NAME: VALUE` is a line of both, and only YAML takes quotes and comments off a value.
            let settings = from_properties(text, name)?;
            if from_yaml(text).is_ok_and(|in_yaml| in_yaml != settings) {
                return Err(named(
                    "it has other settings as YAML than as properties: put it into a .yaml or a .properties file".to_owned(),
                ));
            }
            settings
        }
    };
    if settings.get(CLASS).is_none() {
        return Err(named(format!("it has no setting {CLASS}")));
    }
    Ok(settings)
}

fn evident_syntax(text: &str) -> Option<FileSyntax> {
    let nested = Regex::new(r"(?m)^(config:|---)[ \t]*(#.*)?\r?$").expect("the pattern is valid");
    if text.trim_start().starts_with('{') {
        return Some(FileSyntax::Json);
    }
    (connector_resource::is_in(text) || nested.is_match(text)).then_some(FileSyntax::Yaml)
}

fn from_properties(text: &str, name: &str) -> Result<Value, String> {
    let all = properties::parse(name, text.as_bytes())?;
    // The last line would win, and publish what an earlier one hides.
    let is_list = |setting: &str| setting.starts_with("column.") || setting.contains("clude.list");
    for (at, set) in all.iter().enumerate().filter(|(_, set)| is_list(&set.name)) {
        if (all[..at].iter()).any(|earlier| earlier.name == set.name && earlier.value != set.value) {
            return Err(format!(
                "{name}:{}: {} is set twice: put all items into one line, separated by commas",
                set.line, set.name
            ));
        }
    }
    // Kafka's parser of settings drops the blanks at the end of a value too.
    Ok(all.iter().map(|set| (&*set.name, set.value.trim_end())).collect())
}

/// Reads the members of a JSON object. Of two with one name the last would win, and publish what the first hides.
struct UniqueMembers;

impl<'a> Visitor<'a> for UniqueMembers {
    type Value = BTreeMap<String, &'a RawValue>;

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("a map")
    }

    fn visit_map<M: MapAccess<'a>>(self, mut map: M) -> Result<Self::Value, M::Error> {
        let mut members = BTreeMap::new();
        while let Some((name, value)) = map.next_entry::<String, &RawValue>()? {
            if members
                .insert(name.clone(), value)
                .is_some_and(|earlier| earlier.get() != value.get())
            {
                return Err(M::Error::custom(format!("{name} is set twice")));
            }
        }
        Ok(members)
    }
}

fn from_json(text: &str) -> Result<Value, String> {
    let parse = |text| {
        let mut parser = serde_json::Deserializer::from_str(text);
        let members = parser.deserialize_map(UniqueMembers);
        let members = members.and_then(|members| parser.end().map(|()| members));
        members.map_err(|error| error.to_string())
    };
    let mut members = parse(text)?;
    if let Some(config) = members
        .get("config")
        .copied()
        .filter(|config| config.get().starts_with('{'))
    {
        check_wrapper(members.keys())?;
        members = parse(config.get())?;
    }
    // A number keeps its digits: the password 1.10 is not 1.1.
    let setting = |(name, value): (String, &RawValue)| {
        let value = match serde_json::from_str(value.get()) {
            Ok(Value::Number(_)) | Err(_) => value.get().into(),
            Ok(other) => other,
        };
        checked_setting(name, value)
    };
    members.into_iter().map(setting).collect()
}

fn from_yaml(text: &str) -> Result<Value, String> {
    let file: YamlValue = serde_saphyr::from_str_with_options(text, yaml_value::parser_options())
        .map_err(|error| error.without_snippet().to_string())?;
    let mut members = file.members().ok_or("it has no lines of the form NAME: VALUE")?;
    if let Some(config) = members.get("config").and_then(YamlValue::members) {
        check_wrapper(members.keys())?;
        members = config;
    }
    let settings = members.iter();
    settings
        .map(|(name, value)| checked_setting(name.clone(), value.setting(text)))
        .collect()
}

/// Checks the names beside `config`, in the form that `POST /connectors` takes and `GET /connectors/NAME` returns.
fn check_wrapper<'a>(mut names: impl Iterator<Item = &'a String>) -> Result<(), String> {
    match names.find(|name| !matches!(name.as_str(), "name" | "config" | "tasks" | "type")) {
        Some(name) => Err(format!("this command does not support `{name}`")),
        None => Ok(()),
    }
}

fn checked_setting(name: String, value: Value) -> Result<(String, Value), String> {
    match value {
        Value::Array(_) | Value::Object(_) => Err(format!(
            "{name} needs a text: separate a list's items by commas, and join the parts of a name by dots"
        )),
        Value::Bool(flag) => Ok((name, flag.to_string().into())),
        value => Ok((name, value)),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const FLAT: &str = "connector.class: a.B\npassword: 1.10\nhide: \"ssn\"  # private\nschemas: false\n";

    #[test]
    fn a_list_of_hidden_columns_in_two_lines_is_refused() {
        let error = from_properties("column.exclude.list=t.a\ncolumn.exclude.list=t.b\n", "f").unwrap_err();
        assert!(
            error.starts_with("f:2: column.exclude.list is set twice"),
            "{error}"
        );
    }

    fn parsed(text: &str, extension: &str) -> Result<Value, String> {
        let name = format!("users.{extension}");
        let text = klamm_support::text::read(text.as_bytes()).unwrap();
        parse(&text, syntax_of(Path::new(&name)), (&name, "users"))
    }

    #[test]
    fn every_syntax_gives_the_same_settings_also_with_a_byte_order_mark_and_carriage_returns() {
        let expected =
            json!({"connector.class": "a.B", "password": "1.10", "hide": "ssn", "schemas": "false"});
        let nested = format!("name: users\nconfig:\n  {}", FLAT.replace('\n', "\n  "));
        let object =
            "{\"connector.class\": \"a.B\",\n\"password\": 1.10, \"hide\": \"ssn\", \"schemas\": false}\n";
        let lines = "connector.class=a.B\npassword: 1.10\n# private\nhide = ssn \nschemas=false\n";
        for (text, extensions) in [
            (FLAT, "yaml YML"),
            (&nested, "yaml txt"),
            (object, "json yaml txt"),
            (
                &format!("{{\"name\": \"users\", \"config\": {object}}}"),
                "json txt",
            ),
            (lines, "properties txt"),
        ] {
            for extension in extensions.split(' ') {
                for text in [text.to_owned(), format!("\u{feff}{}", text.replace('\n', "\r\n"))] {
                    assert_eq!(
                        parsed(&text, extension),
                        Ok(expected.clone()),
                        "{extension}: {text}"
                    );
                }
            }
        }
    }

    #[test]
    fn a_file_that_may_be_misread_is_refused() {
        for (text, extension, words) in [
            (FLAT, "txt", "as YAML than as properties"),
            (FLAT, "json", "expected value"),
            (r#"{"hide": "a", "hide": "b"}"#, "json", "hide is set twice"),
            (
                r#"{"config": {"hide": "a", "hide": "b"}}"#,
                "json",
                "hide is set twice",
            ),
            ("connector.class=a.B\n", "yaml", "NAME: VALUE"),
            (
                "connector.class: a.B\ntopics: [a, b]\n",
                "yaml",
                "topics needs a text",
            ),
            (
                "{\"connector.class\": \"a.B\"}",
                "properties",
                "no setting connector.class",
            ),
        ] {
            let error = parsed(text, extension).unwrap_err();
            assert!(error.contains(words) && error.contains("users."), "{error}");
        }
    }
}
