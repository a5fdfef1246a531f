//! How `klamm sql` prints the responses of `/ksql`: with the words and columns of ksqlDB's shell.

use std::io::{self, Write};

use serde_json::{Value, json};

use super::report::in_words;
use super::sql_connectors::{self, table};
use super::{Format, Table};

/// Prints a response. One of an unknown kind is printed as JSON.
pub(crate) fn show(response: &Value) -> io::Result<()> {
    for warning in items(&response["warnings"]) {
        eprintln!("warning: {}", in_words(&warning["message"]));
    }
    if let Some(output) = sql_connectors::show(response) {
        return output;
    }
    let say = |message: &str| writeln!(io::stdout(), "{message}");
    if let Some(message) = response["commandStatus"]["message"].as_str() {
        return say(message);
    }
    let sources = |name: &str, list: &Value| {
        let members = ["name", "topic", "keyFormat", "valueFormat", "isWindowed"];
        columns(
            [name, "Kafka Topic", "Key Format", "Value Format", "Windowed"],
            list,
            members,
        )
    };
    match response["@type"].as_str().unwrap_or_default() {
        "streams" => sources("Stream Name", &response["streams"]),
        "tables" => sources("Table Name", &response["tables"]),
        "queries" => columns(
            [
                "Query ID",
                "Query Type",
                "Status",
                "Sink Name",
                "Sink Kafka Topic",
                "Query String",
            ],
            &response["queries"],
            [
                "id",
                "queryType",
                "state",
                "sinks",
                "sinkKafkaTopics",
                "queryString",
            ],
        ),
        "kafka_topics" => table(
            ["Kafka Topic", "Partitions", "Partition Replicas"],
            &response["topics"],
            topic_row,
        ),
        "kafka_topics_extended" => {
            let titles = [
                "Kafka Topic",
                "Partitions",
                "Partition Replicas",
                "Consumers",
                "ConsumerGroups",
            ];
            table(titles, &response["topics"], |topic| {
                let [name, partitions, replicas] = topic_row(topic);
                [
                    name,
                    partitions,
                    replicas,
                    topic["consumerCount"].clone(),
                    topic["consumerGroupCount"].clone(),
                ]
            })
        }
        "function_names" => columns(
            ["Function Name", "Type"],
            &response["functions"],
            ["name", "type"],
        ),
        "variables" => columns(
            ["Variable Name", "Value"],
            &response["variables"],
            ["name", "value"],
        ),
        "properties" => columns(
            ["Property", "Scope", "Effective Value"],
            &response["properties"],
            ["name", "scope", "value"],
        ),
        "type_list" => {
            let types = response["types"].as_object().into_iter().flatten();
            let rows = types.map(|(name, schema)| json!({ "name": name, "type": type_text(schema) }));
            columns(["Type Name", "Schema"], &rows.collect(), ["name", "type"])
        }
        "assert_topic" | "assert_schema" => say(&assertion_text(response)),
        "describe_function" => say(&function_text(response)),
        "queryDescription" => show_query(&response["queryDescription"]),
        "query_descriptions" => show_each(&response["queryDescriptions"], show_query),
        "sourceDescription" => show_source(&response["sourceDescription"]),
        "source_descriptions" => show_each(&response["sourceDescriptions"], show_source),
        _ => say(&format!("{response:#}")),
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Prints a table with these members of each object in a list.
fn columns<const N: usize>(titles: [&str; N], list: &Value, members: [&str; N]) -> io::Result<()> {
    table(titles, list, |one| members.map(|name| one[name].clone()))
}

fn show_each(list: &Value, show: fn(&Value) -> io::Result<()>) -> io::Result<()> {
    if list[0].is_null() {
        return writeln!(io::stdout(), "none");
    }
    items(list).try_for_each(|one| writeln!(io::stdout()).and_then(|()| show(one)))
}

/// A topic's name, its partitions, and their replicas: one number if all have as many.
fn topic_row(topic: &Value) -> [Value; 3] {
    let replicas = &topic["replicaInfo"];
    let is_even = items(replicas).all(|count| *count == replicas[0]);
    let shown = if is_even { &replicas[0] } else { replicas };
    [
        topic["name"].clone(),
        items(replicas).count().into(),
        shown.clone(),
    ]
}

/// A type with all of its members.
fn type_text(schema: &Value) -> String {
    let (parameters, member) = (&schema["parameters"], || type_text(&schema["memberSchema"]));
    match schema["type"].as_str().unwrap_or_default() {
        "STRING" => "VARCHAR(STRING)".to_owned(),
        "ARRAY" => format!("ARRAY<{}>", member()),
        "MAP" => format!(
            "MAP<{}, {}>",
            parameters["keyType"].as_str().unwrap_or("STRING"),
            member()
        ),
        "DECIMAL" if parameters.is_object() => {
            format!("DECIMAL({}, {})", parameters["precision"], parameters["scale"])
        }
        "STRUCT" => {
            let field =
                |field: &Value| format!("{} {}", in_words(&field["name"]), type_text(&field["schema"]));
            format!(
                "STRUCT<{}>",
                Vec::from_iter(items(&schema["fields"]).map(field)).join(", ")
            )
        }
        other => other.to_owned(),
    }
}

/// Prints the columns of a stream, table or query.
fn show_fields(of: &Value) -> io::Result<()> {
    table(["Field", "Type"], &of["fields"], |field| {
        let role = match (field["type"].as_str(), field["headerKey"].as_str()) {
            (Some("KEY"), _) if of["type"] == "TABLE" => " (primary key)".to_owned(),
            (Some("KEY"), _) => " (key)".to_owned(),
            (Some("HEADER"), Some(key)) => format!(" (header('{key}'))"),
            (Some("HEADER"), None) => " (headers)".to_owned(),
            _ => String::new(),
        };
        [
            field["name"].clone(),
            (type_text(&field["schema"]) + &role).into(),
        ]
    })
}

fn show_source(source: &Value) -> io::Result<()> {
    writeln!(io::stdout(), "{:<20} : {}", "Name", in_words(&source["name"]))?;
    show_fields(source)?;
    show_details(source)
}

fn assertion_text(response: &Value) -> String {
    let named = [
        ("Topic", "topicName"),
        ("Schema with subject", "subject"),
        ("id", "id"),
    ]
    .into_iter();
    let named = named.filter(|(_, member)| !response[member].is_null());
    let what =
        Vec::from_iter(named.map(|(words, member)| format!("{words} {}", in_words(&response[member]))))
            .join(" ");
    let start = if what.starts_with("id") {
        "Schema with "
    } else {
        ""
    };
    let verb = if response["exists"] == true {
        "exists"
    } else {
        "does not exist"
    };
    format!("{start}{what} {verb}.")
}

fn function_text(function: &Value) -> String {
    let [name, overview, kind] = ["name", "description", "type"].map(|member| in_words(&function[member]));
    let mut text =
        format!("Name        : {name}\nOverview    : {overview}\nType        : {kind}\nVariations  :");
    for variation in items(&function["functions"]) {
        let argument =
            |one: &Value| in_words(&one["type"]) + if one["isVariadic"] == true { "..." } else { "" };
        let arguments = Vec::from_iter(items(&variation["arguments"]).map(argument)).join(", ");
        let returns = in_words(&variation["returnType"]);
        text += &format!("\n\n\tVariation   : {name}({arguments})\n\tReturns     : {returns}");
    }
    text
}

/// Prints what EXTENDED adds to the columns of a stream or table.
fn show_details(source: &Value) -> io::Result<()> {
    if source["extended"] != true {
        return Ok(());
    }
    println!();
    for (label, name) in [
        ("type", "type"),
        ("window", "windowType"),
        ("timestamp", "timestamp"),
        ("key format", "keyFormat"),
        ("value format", "valueFormat"),
        ("topic", "topic"),
        ("partitions", "partitions"),
        ("replicas", "replication"),
        ("statement", "statement"),
    ] {
        if !source[name].is_null() && source[name] != "" {
            println!("{label:<14}{}", in_words(&source[name]));
        }
    }
    for (action, name) in [("write", "writeQueries"), ("read", "readQueries")] {
        if source[name].get(0).is_some() {
            println!("\nqueries that {action} it:");
            show_list(&source[name], &["id", "state", "queryString"])?;
        }
    }
    for group in source["queryOffsetSummaries"].as_array().into_iter().flatten() {
        for topic in group["topicSummaries"].as_array().into_iter().flatten() {
            println!(
                "\noffsets of group {} in {}:",
                in_words(&group["groupId"]),
                in_words(&topic["kafkaTopic"])
            );
            show_list(
                &topic["offsets"],
                &["partition", "logStartOffset", "logEndOffset", "consumerOffset"],
            )?;
        }
    }
    Ok(())
}

/// Prints some members of each object in a list.
fn show_list(list: &Value, names: &[&str]) -> io::Result<()> {
    let rows = list.as_array().into_iter().flatten();
    let rows = rows.map(|row| names.iter().map(|name| row[name].clone()).collect());
    Table::of(names.iter().map(ToString::to_string).collect(), rows.collect()).show(Format::Table)
}

/// Prints the response to EXPLAIN.
fn show_query(query: &Value) -> io::Result<()> {
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    println!("{}", query["executionPlan"].as_str().unwrap_or_default());
    show_fields(query)?;
    let records = &query.get("sample").unwrap_or(query)["records"];
    if let Some(sample) = query.get("sample") {
        println!();
        let names = list(&sample["columnNames"]).iter().map(in_words).collect();
        Table::of(names, list(&sample["rows"]).iter().map(list).collect()).show(Format::Table)?;
        println!(
            "\n{} records read, {} rows; nothing was written",
            records["read"], records["written"]
        );
    } else if let Some(state) = query["state"].as_str() {
        println!("\n{} on this node: {state}", in_words(&query["id"]));
        show_list(
            &query["tasks"],
            &[
                "task",
                "state",
                "lag",
                "memoryBytes",
                "diskBytes",
                "watermark",
                "waitsFor",
                "waitsForPartition",
            ],
        )?;
        println!(
            "\n{} records read ({}/s), {} written ({}/s), {} restored",
            records["read"],
            records["readPerSecond"],
            records["written"],
            records["writtenPerSecond"],
            records["restored"]
        );
    }
    if records["lastFault"].is_string() {
        println!(
            "faults: {}; the last in {}",
            records["faults"],
            in_words(&records["lastFault"])
        );
    }
    for (reason, faults) in records["faultsByReason"].as_object().into_iter().flatten() {
        println!(
            "  {reason}: {}; the first in {}",
            faults["count"],
            in_words(&faults["sample"])
        );
    }
    for error in list(&query["queryErrors"]) {
        println!("error: {}", in_words(&error["errorMessage"]));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn types_are_shown_in_full_and_assertions_as_sentences() {
        let price = json!({ "type": "DECIMAL", "parameters": { "precision": 6, "scale": 2 } });
        let map = json!({ "type": "MAP", "memberSchema": { "type": "ARRAY", "memberSchema": price } });
        let fields = json!([{ "name": "A", "schema": { "type": "STRING" } }, { "name": "B", "schema": map }]);
        let text = type_text(&json!({ "type": "STRUCT", "fields": fields }));
        assert_eq!(
            text,
            "STRUCT<A VARCHAR(STRING), B MAP<STRING, ARRAY<DECIMAL(6, 2)>>>"
        );
        for (response, text) in [
            (json!({ "topicName": "t", "exists": true }), "Topic t exists."),
            (
                json!({ "subject": "s", "id": 3, "exists": true }),
                "Schema with subject s id 3 exists.",
            ),
            (
                json!({ "subject": null, "id": 3, "exists": false }),
                "Schema with id 3 does not exist.",
            ),
        ] {
            assert_eq!(assertion_text(&response), text);
        }
    }
}
