//! An example for each transformation, with a schema and without.

use std::sync::Arc;

use super::*;
use crate::convert::json::{JsonConverter, free_value};
use crate::data::{Data, Field, Kind, Schema, Value};

fn struct_of(fields: &[(&str, Schema, Value)]) -> Data {
    let (fields, values) = fields
        .iter()
        .map(|(name, schema, value)| {
            let schema = Arc::new(schema.clone());
            (
                Field {
                    name: (*name).to_owned(),
                    schema,
                },
                value.clone(),
            )
        })
        .unzip();
    Data::new(
        Arc::new(Schema::new(Kind::Struct(fields)).named("row")),
        Value::Struct(values),
    )
}

/// A record with a schema, and the same record without one.
fn records() -> [Record; 2] {
    let city = struct_of(&[("city", Schema::new(Kind::String), Value::text("Bern"))]);
    let schema = Schema::clone(city.schema.as_ref().unwrap());
    let value = struct_of(&[
        ("id", Schema::new(Kind::Int32), Value::Int(7)),
        ("name", Schema::new(Kind::String), Value::text("Ada")),
        ("home", schema, city.value),
    ]);
    let free = serde_json::json!({"id": 7, "name": "Ada", "home": {"city": "Bern"}});
    [value, Data::bare(free_value(free))].map(|value| Record {
        topic: "shop.users".into(),
        partition: Some(3),
        value,
        timestamp_ms: Some(1_709_210_096_789),
        ..Default::default()
    })
}

fn config_of(pairs: &[(&str, &str)]) -> RawConfig {
    let pairs = pairs
        .iter()
        .map(|&(name, value)| (name.to_owned(), value.to_owned()));
    pairs.collect()
}

/// Checks topic, key and value after one transformation, with fields in any order.
#[track_caller]
fn becomes(class: &str, options: &[(&str, &str)], topic: &str, key: &str, value: &str) {
    let mut all = vec![
        ("transforms", "t".to_owned()),
        ("transforms.t.type", class.to_owned()),
    ];
    let prefixed: Vec<(String, &str)> = options
        .iter()
        .map(|(name, value)| (format!("transforms.t.{name}"), *value))
        .collect();
    all.extend(
        prefixed
            .iter()
            .map(|(name, value)| (name.as_str(), (*value).to_owned())),
    );
    let all = all
        .into_iter()
        .map(|(name, value)| (name.to_owned(), value))
        .collect();
    let transforms = Transforms::from_config(&all).unwrap();
    let json = JsonConverter::new(false);
    for record in records() {
        let record = transforms.apply(record).unwrap().unwrap();
        assert_eq!(&*record.topic, topic);
        let text = |data: &Data| {
            let bytes = json.write(data).unwrap().unwrap_or_else(|| "null".into());
            serde_json::from_slice::<serde_json::Value>(&bytes).unwrap()
        };
        let expected = |text: &str| serde_json::from_str::<serde_json::Value>(text).unwrap();
        assert_eq!(text(&record.key), expected(key));
        assert_eq!(text(&record.value), expected(value));
    }
}

const VALUE: &str = r#"{"id": 7, "name": "Ada", "home": {"city": "Bern"}}"#;

#[test]
fn fields_are_chosen_renamed_masked_added_and_cast() {
    let topic = "shop.users";
    becomes(
        "org.apache.kafka.connect.transforms.ReplaceField$Value",
        &[("exclude", "home"), ("renames", "id:number")],
        topic,
        "null",
        r#"{"number": 7, "name": "Ada"}"#,
    );
    becomes(
        "ReplaceField$Value",
        &[("include", "id")],
        topic,
        "null",
        r#"{"id": 7}"#,
    );
    becomes(
        "MaskField$Value",
        &[("fields", "id,name")],
        topic,
        "null",
        r#"{"id": 0, "name": "", "home": {"city": "Bern"}}"#,
    );
    becomes(
        "InsertField$Value",
        &[
            ("topic.field", "t!"),
            ("partition.field", "p"),
            ("static.field", "s"),
            ("static.value", "x"),
        ],
        topic,
        "null",
        r#"{"id": 7, "name": "Ada", "home": {"city": "Bern"}, "t": "shop.users", "p": 3, "s": "x"}"#,
    );
    becomes(
        "Cast$Value",
        &[("spec", "id:string")],
        topic,
        "null",
        r#"{"id": "7", "name": "Ada", "home": {"city": "Bern"}}"#,
    );
    becomes(
        "Flatten$Value",
        &[("delimiter", "_")],
        topic,
        "null",
        r#"{"id": 7, "name": "Ada", "home_city": "Bern"}"#,
    );
}

#[test]
fn the_whole_is_taken_apart_put_together_and_made_the_key() {
    becomes(
        "ExtractField$Value",
        &[("field", "name")],
        "shop.users",
        "null",
        r#""Ada""#,
    );
    becomes(
        "HoistField$Value",
        &[("field", "row")],
        "shop.users",
        "null",
        &format!("{{\"row\": {VALUE}}}"),
    );
    becomes(
        "ValueToKey",
        &[("fields", "id")],
        "shop.users",
        r#"{"id": 7}"#,
        VALUE,
    );
}

#[test]
fn topics_are_named_by_patterns_and_times() {
    becomes(
        "RegexRouter",
        &[("regex", "(\\w+)\\.(.*)"), ("replacement", "$2_of_$1")],
        "users_of_shop",
        "null",
        VALUE,
    );
    becomes(
        "TimestampRouter",
        &[("timestamp.format", "yyyy-MM")],
        "shop.users-2024-02",
        "null",
        VALUE,
    );
}

#[test]
fn a_predicate_says_to_which_records_a_transformation_applies() {
    let settings = config_of(&[
        ("transforms", "drop"),
        (
            "transforms.drop.type",
            "org.apache.kafka.connect.transforms.Filter",
        ),
        ("transforms.drop.predicate", "dead"),
        ("predicates", "dead"),
        (
            "predicates.dead.type",
            "org.apache.kafka.connect.transforms.predicates.RecordIsTombstone",
        ),
    ]);
    let [record, _] = records();
    let dead = Record {
        value: Data::default(),
        ..record.clone()
    };
    let transforms = Transforms::from_config(&settings).unwrap();
    assert!(transforms.apply(record.clone()).unwrap().is_some());
    assert!(transforms.apply(dead.clone()).unwrap().is_none());
    let mut negated = settings;
    negated.insert("transforms.drop.negate".into(), "true".into());
    let transforms = Transforms::from_config(&negated).unwrap();
    assert!(transforms.apply(record).unwrap().is_none());
    assert!(transforms.apply(dead).unwrap().is_some());
}

#[test]
fn what_is_not_there_is_refused_by_name() {
    for (options, part) in [
        (
            vec![("transforms.t.type", "Nothing$Value")],
            "no transformation Nothing",
        ),
        (
            vec![("transforms.t.type", "MaskField$Value")],
            "transforms.t.fields",
        ),
        (
            vec![("transforms.t.type", "MaskField"), ("transforms.t.fields", "x")],
            "$Key or $Value",
        ),
        (vec![], "transforms.t.type"),
    ] {
        let options = [vec![("transforms", "t")], options].concat();
        let error = Transforms::from_config(&config_of(&options))
            .unwrap_err()
            .to_string();
        assert!(error.contains(part), "{error}");
    }
}

#[test]
fn a_schema_is_worked_out_once_and_stays_one() {
    let settings = config_of(&[
        ("transforms", "a,b"),
        ("transforms.a.type", "ReplaceField$Value"),
        ("transforms.a.exclude", "home"),
        ("transforms.b.type", "SetSchemaMetadata$Value"),
        ("transforms.b.schema.name", "other"),
    ]);
    let transforms = Transforms::from_config(&settings).unwrap();
    let [record, _] = records();
    let schema = |record: &Record| {
        transforms
            .apply(record.clone())
            .unwrap()
            .unwrap()
            .value
            .schema
            .unwrap()
    };
    let (first, second) = (schema(&record), schema(&record));
    assert!(Arc::ptr_eq(&first, &second));
    assert_eq!(first.name.as_deref(), Some("other"));
}

#[test]
fn a_time_changes_its_form() {
    let settings = config_of(&[
        ("transforms", "t"),
        ("transforms.t.type", "TimestampConverter$Value"),
        ("transforms.t.target.type", "string"),
        ("transforms.t.format", "yyyy-MM-dd HH:mm:ss"),
        ("transforms.t.field", "at"),
    ]);
    let at = Schema::logical(Kind::Int64, crate::data::logical::TIMESTAMP);
    let record = Record {
        value: struct_of(&[("at", at, Value::Int(1_709_210_096_789))]),
        ..Default::default()
    };
    let record = Transforms::from_config(&settings)
        .unwrap()
        .apply(record)
        .unwrap()
        .unwrap();
    assert_eq!(
        record.value.field("at").unwrap().value,
        Value::text("2024-02-29 12:34:56")
    );
}

/// Each step may use the name several times, so a few of them would fill the memory.
#[test]
fn a_topic_s_name_does_not_grow_beyond_kafka_s_limit() {
    let chain: Vec<String> = (0..12).map(|step| format!("t{step}")).collect();
    let mut settings = config_of(&[("transforms", &chain.join(","))]);
    for step in &chain {
        settings.insert(format!("transforms.{step}.type"), "TimestampRouter".to_owned());
        settings.insert(format!("transforms.{step}.topic.format"), "${topic}".repeat(8));
    }
    let [record, _] = records();
    let refused = Transforms::from_config(&settings)
        .unwrap()
        .apply(record)
        .unwrap_err();
    assert!(refused.to_string().contains("Kafka allows 249"), "{refused}");
    settings.insert("transforms.t0.topic.format".to_owned(), "${topic}".repeat(100));
    assert!(Transforms::from_config(&settings).is_err());
}

/// A change event with a schema, and the same without one.
fn changes(op: &str, row: &[(&str, &str)]) -> [Record; 2] {
    let text = || Schema::new(Kind::String);
    let fields: Vec<_> = row
        .iter()
        .map(|(name, value)| (*name, text(), Value::text(value)))
        .collect();
    let row = struct_of(&fields);
    let schema = Schema::clone(row.schema.as_ref().unwrap()).optional(true);
    let side = |is_it: bool| if is_it { row.value.clone() } else { Value::Null };
    let value = struct_of(&[
        ("before", schema.clone(), side(op == "d")),
        ("after", schema, side(op != "d" && op != "t")),
        ("op", text(), Value::text(op)),
    ]);
    let free = Data::bare(free_value(serde_json::from_str(&json_of(&value)).unwrap()));
    [value, free].map(|value| Record {
        topic: "shop.rows".into(),
        value,
        ..Default::default()
    })
}

fn json_of(data: &Data) -> String {
    let bytes = JsonConverter::new(false).write(data).unwrap().unwrap_or_default();
    let json: serde_json::Value = serde_json::from_slice(&bytes).unwrap_or_default();
    json.to_string()
}

/// Topic, key, value and headers after one transformation; the same for both records.
#[track_caller]
fn describe_results(options: &[(&str, &str)], records: [Record; 2]) -> Option<String> {
    let options = options
        .iter()
        .map(|(name, value)| (format!("transforms.t.{name}"), (*value).to_owned()));
    let mut settings: RawConfig = options.collect();
    settings.insert("transforms".to_owned(), "t".to_owned());
    assert_eq!(review(&settings), []);
    let transforms = Transforms::from_config(&settings).unwrap();
    let [typed, free] = records.map(|record| {
        let record = transforms.apply(record).unwrap()?;
        let headers = record
            .headers
            .iter()
            .map(|(name, data)| format!(" {name}={}", json_of(data)));
        let headers: Vec<String> = headers.collect();
        Some(format!(
            "{} {} {}{}",
            record.topic,
            json_of(&record.key),
            json_of(&record.value),
            headers.concat()
        ))
    });
    assert_eq!(typed, free);
    typed
}

#[test]
fn the_mark_of_a_deletion_follows_the_other_added_fields() {
    let settings = [
        ("transforms", "t"),
        (
            "transforms.t.type",
            "io.debezium.transforms.ExtractNewRecordState",
        ),
        ("transforms.t.delete.tombstone.handling.mode", "rewrite"),
        ("transforms.t.add.fields", "op"),
    ];
    let settings = RawConfig::from(settings.map(|(name, value)| (name.to_owned(), value.to_owned())));
    let [typed, _] = changes("c", &[("to", "there")]);
    let row = Transforms::from_config(&settings)
        .unwrap()
        .apply(typed)
        .unwrap()
        .unwrap();
    let schema = row.value.schema.unwrap();
    let names: Vec<&str> = schema.fields().iter().map(|field| &*field.name).collect();
    assert_eq!(names, ["to", "__op", "__deleted"]);
}

#[test]
fn a_change_is_unwrapped_in_the_same_way_without_its_schema() {
    let options = [
        ("type", "io.debezium.transforms.ExtractNewRecordState"),
        ("delete.tombstone.handling.mode", "rewrite"),
        ("add.fields", "op"),
        ("add.fields.prefix", ""),
        ("route.by.field", "to"),
    ];
    let unwrapped = |op| describe_results(&options, changes(op, &[("to", "there")]));
    assert_eq!(
        unwrapped("d").unwrap(),
        r#"there null {"__deleted":"true","op":"d","to":"there"}"#
    );
    assert_eq!(
        unwrapped("c").unwrap(),
        r#"there null {"__deleted":"false","op":"c","to":"there"}"#
    );
    assert_eq!(unwrapped("t"), None);
    let rows = changes("c", &[("op", "d")]).map(|record| Record {
        value: record.value.field("after").unwrap(),
        ..record
    });
    assert_eq!(
        describe_results(&options, rows).unwrap(),
        r#"shop.rows null {"op":"d"}"#,
        "a row is no change"
    );
}

#[test]
fn under_its_first_name_the_unwrapping_drops_deletions_by_default() {
    let class = ("type", "io.debezium.transforms.UnwrapFromEnvelope");
    let unwrapped = |option, op| describe_results(&[class, option], changes(op, &[("to", "there")]));
    let row = unwrapped(("drop.tombstones", "false"), "c");
    assert_eq!(row.unwrap(), r#"shop.rows null {"to":"there"}"#);
    assert_eq!(unwrapped(("drop.tombstones", "false"), "d"), None);
    for keeps in [("drop.deletes", "false"), ("delete.handling.mode", "none")] {
        assert_eq!(unwrapped(keeps, "d").unwrap(), "shop.rows null null");
        let tombstone = || {
            changes("d", &[("to", "there")]).map(|record| Record {
                value: Data::default(),
                ..record
            })
        };
        assert_eq!(describe_results(&[class, keeps], tombstone()), None);
        let kept = describe_results(&[class, keeps, ("drop.tombstones", "false")], tombstone());
        assert_eq!(kept.unwrap(), "shop.rows null null");
    }
}

#[test]
fn a_row_of_a_snapshot_becomes_an_insert() {
    let class = [("type", "io.debezium.connector.mysql.transforms.ReadToInsertEvent")];
    let event = |op| describe_results(&class, changes(op, &[("to", "there")])).unwrap();
    assert_eq!(event("r"), event("c"));
    for op in ["c", "u", "d"] {
        assert!(event(op).contains(&format!(r#""op":"{op}""#)), "{}", event(op));
    }
}

#[test]
fn a_new_row_of_an_outbox_becomes_an_event() {
    let payload = r#"{"a": [{"b": 1}, {"c": 2.5}], "d": null}"#;
    let row = [
        ("id", "1"),
        ("aggregatetype", "order"),
        ("aggregateid", "7"),
        ("type", "made"),
        ("payload", payload),
    ];
    let router = ("type", "io.debezium.transforms.outbox.EventRouter");
    let plain = format!(r#"outbox.event.order "7" {payload:?} id="1""#);
    assert_eq!(describe_results(&[router], changes("c", &row)), Some(plain));
    assert_eq!(
        ["u", "d"].map(|op| describe_results(&[router], changes(op, &row))),
        [None, None]
    );
    let options = [
        router,
        ("table.expand.json.payload", "true"),
        ("table.fields.additional.placement", "type:header:kind"),
        ("route.topic.replacement", "${routedByValue}s"),
    ];
    let expanded = r#"orders "7" {"a":[{"b":1,"c":null},{"b":null,"c":2.5}]} id="1" kind="made""#;
    assert_eq!(describe_results(&options, changes("c", &row)).unwrap(), expanded);
}

#[test]
fn a_nested_field_is_extracted() {
    let options = [
        ("type", "ExtractField$Value"),
        ("field", "after.`a.b`"),
        ("field.syntax.version", "V2"),
    ];
    assert_eq!(
        describe_results(&options, changes("c", &[("a.b", "x")])).unwrap(),
        r#"shop.rows null "x""#
    );
}

#[test]
fn an_expanded_payload_keeps_the_digits_of_its_numbers() {
    let payload = r#"{"id":12345678901234567891,"amount":1.123456789012345678,"at":-108.51834452436453}"#;
    let row = [
        ("id", "1"),
        ("aggregatetype", "order"),
        ("aggregateid", "7"),
        ("payload", payload),
    ];
    let config = config_of(&[
        ("transforms", "t"),
        ("transforms.t.type", "io.debezium.transforms.outbox.EventRouter"),
        ("transforms.t.table.expand.json.payload", "true"),
    ]);
    let transforms = Transforms::from_config(&config).unwrap();
    for record in changes("c", &row) {
        let routed = transforms.apply(record).unwrap().unwrap();
        let written = JsonConverter::new(false).write(&routed.value).unwrap().unwrap();
        assert_eq!(String::from_utf8_lossy(&written), payload);
    }
}

#[test]
fn a_big_number_is_cast_from_all_its_digits() {
    for (number, kind, expected) in [
        (
            "12345678901234567891",
            Kind::String,
            Some(Value::text("12345678901234567891")),
        ),
        ("12345678901234567891", Kind::Int64, None),
        (
            "9007199254740993.5",
            Kind::Int64,
            Some(Value::Int(9_007_199_254_740_993)),
        ),
        ("0.10000000000000001", Kind::Float64, Some(Value::Float(0.1))),
        ("1e400", Kind::Float64, None),
    ] {
        let value = crate::convert::json::read_schemaless(number.as_bytes()).unwrap();
        assert_eq!(
            super::cast_value::cast(None, &value, &kind).ok(),
            expected,
            "{number}"
        );
    }
}
