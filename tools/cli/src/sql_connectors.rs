//! How `klamm sql` prints the responses to statements about connectors: with the words and columns of ksqlDB's shell.

use std::io::{self, Write};

use serde_json::{Value, json};

use super::report::in_words;
use super::{Format, Table};

/// Prints a response; `None` if it is of another kind.
pub(crate) fn show(response: &Value) -> Option<io::Result<()>> {
    let say = |message: String| writeln!(io::stdout(), "{message}");
    let kind = |one: &Value| json!(one["type"].as_str().unwrap_or("unknown").to_uppercase());
    Some(match response["@type"].as_str()? {
        "connector_info" => say(format!(
            "Created connector {}",
            in_words(&response["info"]["name"])
        )),
        "drop_connector" => say(format!(
            "Dropped connector \"{}\"",
            in_words(&response["connectorName"])
        )),
        "warning_entity" => say(in_words(&response["message"])),
        "connector_list" => table(
            ["Connector Name", "Type", "Class", "Status"],
            &response["connectors"],
            |one| {
                [
                    one["name"].clone(),
                    kind(one),
                    one["className"].clone(),
                    one["state"].clone(),
                ]
            },
        ),
        "connector_plugins_list" => table(
            ["Class", "Type", "Version"],
            &response["connectorsPlugins"],
            |one| [one["className"].clone(), kind(one), one["version"].clone()],
        ),
        "connector_description" => describe(response),
        _ => return None,
    })
}

pub(crate) fn table<const N: usize>(
    titles: [&str; N],
    list: &Value,
    row: impl Fn(&Value) -> [Value; N],
) -> io::Result<()> {
    let rows = list.as_array().into_iter().flatten().map(|one| row(one).into());
    Table::of(titles.map(str::to_owned).into(), rows.collect()).show(Format::Table)
}

fn describe(response: &Value) -> io::Result<()> {
    let status = &response["status"];
    let facts = [
        ("Name", &status["name"]),
        ("Class", &response["connectorClass"]),
        ("Type", &status["type"]),
        ("State", &status["connector"]["state"]),
        ("WorkerId", &status["connector"]["worker_id"]),
        ("Trace", &status["connector"]["trace"]),
    ];
    for (name, value) in facts.into_iter().filter(|(_, value)| !value.is_null()) {
        writeln!(io::stdout(), "{name:<20} : {}", in_words(value))?;
    }
    let section = |list: &Value| match list[0].is_null() {
        true => Ok(false),
        false => writeln!(io::stdout()).map(|()| true),
    };
    if section(&status["tasks"])? {
        let row = |task: &Value| ["id", "state", "trace"].map(|name| task[name].clone());
        table(["Task ID", "State", "Error Trace"], &status["tasks"], row)?;
    }
    if section(&response["sources"])? {
        let row = |source: &Value| ["name", "topic", "type"].map(|name| source[name].clone());
        table(
            ["KSQL Source Name", "Kafka Topic", "Type"],
            &response["sources"],
            row,
        )?;
    }
    if section(&response["topics"])? {
        table(["Related Topics"], &response["topics"], |topic| [topic.clone()])?;
    }
    Ok(())
}
