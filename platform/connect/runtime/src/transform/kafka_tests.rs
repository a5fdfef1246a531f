//! Transformations give the values that Kafka's give.

use std::process::Command;

use serde::Deserialize;
use serde_json::{Value as Json, json};

use super::*;
use crate::convert::json::JsonConverter;
use crate::data::{Data, Value, logical, typed_time};

/// A line of `Retransform.java`.
#[derive(Debug, Deserialize)]
struct Comparison {
    settings: RawConfig,
    has_schema: bool,
    input: String,
    output: Option<String>,
}

/// A chain from the settings of its steps.
fn chain(steps: &[RawConfig], keeps_bare_times: bool) -> Transforms {
    let names = Vec::from_iter((0..steps.len()).map(|at| at.to_string()));
    let mut config = RawConfig::from([("transforms".to_owned(), names.join(","))]);
    for (at, step) in steps.iter().enumerate() {
        config.extend(
            step.iter()
                .map(|(name, value)| (format!("transforms.{at}.{name}"), value.clone())),
        );
    }
    assert_eq!(review(&config), []);
    Transforms {
        keeps_bare_times,
        ..Transforms::from_config(&config).unwrap()
    }
}

/// Settings from `CLASS NAME=VALUE NAME=VALUE`.
fn step(text: &str) -> RawConfig {
    let text = format!("type={text}");
    let pairs = text.split(' ').map(|pair| pair.split_once('=').unwrap());
    pairs
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}

/// A bare time as `{"ms": N}`.
fn shown(time: &Data) -> Value {
    let Value::Int(number) = time.value else {
        panic!("{time:?}")
    };
    let unit_ms = if time.schema.as_ref().unwrap().is(logical::DATE) {
        86_400_000
    } else {
        1
    };
    Value::Map(vec![(Value::text("ms"), Value::Int(number * unit_ms))])
}

/// The record's value after the transformations; `None` after an error.
fn transformed(transforms: &Transforms, has_schema: bool, input: &str) -> Option<Json> {
    let converter = JsonConverter::new(has_schema);
    let record = Record {
        topic: "t".into(),
        partition: Some(3),
        offset: 7,
        timestamp_ms: Some(1000),
        value: converter.read(Some(input.as_bytes())).unwrap(),
        ..Record::default()
    };
    let mut data = transforms.apply(record).ok()?.unwrap().value;
    if !has_schema && data.schema.is_some() {
        data = Data::bare(shown(&data));
    } else if let Value::Map(entries) = &mut data.value {
        for (_, value) in entries {
            *value = typed_time(value).map_or(value.clone(), |time| shown(&time));
        }
    }
    Some(serde_json::from_slice(&converter.write(&data).unwrap().unwrap()).unwrap())
}

#[test]
#[ignore = "needs an Apache Kafka: tests/run --all runs it"]
fn apache_kafka_transforms_random_records_alike() {
    let output = |command: &mut Command| {
        let output = command.output().unwrap();
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        String::from_utf8(output.stdout).unwrap()
    };
    let variable = |name| std::env::var(name).unwrap();
    let jars = output(Command::new(variable("KLAMM_KAFKA")).args(["classpath", "integration"]));
    let program = variable("CARGO_MANIFEST_DIR") + "/../../../tests/clients/connect/Retransform.java";
    let seed = std::env::var("KLAMM_SEED").unwrap_or_else(|_| "1".to_owned());
    let arguments = [
        "-XX:TieredStopAtLevel=1",
        "-cp",
        jars.trim(),
        &program,
        &seed,
        "3000",
    ];
    let lines = output(Command::new("java").args(arguments));
    let mut differences = Vec::new();
    for line in lines.lines() {
        let case: Comparison = serde_json::from_str(line).unwrap();
        let transforms = chain(std::slice::from_ref(&case.settings), true);
        let found = transformed(&transforms, case.has_schema, &case.input);
        if found
            != case
                .output
                .map(|text| serde_json::from_str::<Json>(&text).unwrap())
        {
            differences.push(format!("{line}\n    here: {}", json!(found)));
        }
    }
    assert_eq!(lines.lines().count(), 3000);
    assert!(differences.is_empty(), "seed {seed}:\n{}", differences.join("\n"));
}

/// The values are those of Kafka 4.3.1.
#[test]
fn a_field_with_a_schema_gets_kafkas_value() {
    let named = |kind: &str, name: &str| json!({"type": kind, "name": name});
    let micros = named("int64", "io.debezium.time.MicroTimestamp");
    let timestamp = named("int64", logical::TIMESTAMP);
    let price = json!({"type": "bytes", "name": logical::DECIMAL, "parameters": {"scale": "2"}});
    let plain = |kind: &str| json!({"type": kind, "optional": true});
    let from_micros = "TimestampConverter$Value field=f target.type=Timestamp unix.precision=microseconds";
    let from_text = "TimestampConverter$Value field=f target.type=Date format=yyyy-MM-dd";
    for (settings, mut schema, value, expected) in [
        (
            from_micros,
            micros.clone(),
            json!(1_709_287_200_000_999_i64),
            Some(json!(1_709_287_200_000_i64)),
        ),
        (from_micros, micros, json!(-1), Some(json!(0))),
        (
            from_micros,
            named("int32", "io.debezium.time.Date"),
            json!(19_783),
            None,
        ),
        (
            from_text,
            plain("string"),
            json!(" 1970-01-03T10:00:00Z"),
            Some(json!(2)),
        ),
        (
            "Cast$Value spec=f:string",
            timestamp,
            json!(86_400_001),
            Some(json!("1970-01-02T00:00:00.001Z")),
        ),
        (
            "Cast$Value spec=f:string",
            price.clone(),
            json!("B88="),
            Some(json!("19.99")),
        ),
        (
            "Cast$Value spec=f:FLOAT64",
            price,
            json!("B88="),
            Some(json!(19.99)),
        ),
        (
            "Cast$Value spec=f:string",
            plain("bytes"),
            json!("AP8="),
            Some(json!("AP8=")),
        ),
        (
            "Cast$Value spec=f:string",
            plain("float"),
            json!(1e7),
            Some(json!("1.0E7")),
        ),
        (
            "Cast$Value spec=f:int32",
            plain("double"),
            json!(1e10),
            Some(json!(i32::MAX)),
        ),
        ("Cast$Value spec=f:int8", plain("string"), json!("300"), None),
        (
            "MaskField$Value fields=f",
            plain("int32"),
            Json::Null,
            Some(Json::Null),
        ),
    ] {
        schema["field"] = "f".into();
        let input = json!({"schema": {"type": "struct", "fields": [schema]}, "payload": {"f": value}});
        let found = transformed(&chain(&[step(settings)], false), true, &input.to_string());
        assert_eq!(
            found.map(|found| found["payload"]["f"].clone()),
            expected,
            "{settings} {value}"
        );
    }
}

#[test]
fn a_time_without_a_schema_keeps_its_type_for_later_steps_and_for_sinks_that_know_it() {
    let to_date = step("TimestampConverter$Value field=f target.type=Date");
    let to_text = step("TimestampConverter$Value field=f target.type=string format=yyyyMMdd");
    let hoist = step("HoistField$Value field=row");
    for (steps, keeps_bare_times, expected) in [
        (vec![to_date.clone()], true, json!({"f": {"ms": 86_400_000}})),
        (vec![to_date.clone()], false, json!({"f": 1})),
        (vec![to_date.clone(), to_text], false, json!({"f": "19700102"})),
        (vec![to_date, hoist], true, json!({"row": {"f": 1}})),
    ] {
        let found = transformed(&chain(&steps, keeps_bare_times), false, r#"{"f": 86400005}"#);
        assert_eq!(found, Some(expected));
    }
}

#[test]
fn a_tombstone_is_dropped_or_refused_and_other_records_pass() {
    let row = Record {
        value: Data::bare(Value::Int(1)),
        ..Record::default()
    };
    for (behavior, expected) in [("", Some(None)), ("ignore", Some(None)), ("fail", None)] {
        let settings = step(&format!(
            "io.confluent.connect.transforms.TombstoneHandler behavior={behavior}"
        ));
        let transforms = chain(&[settings], false);
        assert_eq!(transforms.apply(Record::default()).ok(), expected);
        assert_eq!(transforms.apply(row.clone()).unwrap().as_ref(), Some(&row));
    }
}
