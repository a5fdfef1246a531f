//! Records on the command line: which are read, how they are spelt, and how they are deleted.

use klamm_client::producer::{ProducerOptions, ProducerRecord};
use klamm_client::transactions::TransactionOptions;
use klamm_client::{Cluster, Options, TransactionalProducer};
use klamm_protocol::split_mix;
use serde_json::{Value, json};

use crate::cli::{broker, fails, json_of, output, says, takes};
use crate::running::Broker;

fn all(broker: &Broker, words: &str) -> String {
    says(broker, &format!("consume {words} --from-beginning --until-end"))
}

#[track_caller]
fn refuses(broker: &Broker, words: &str, input: &str) -> String {
    let output = output(broker, words, input);
    assert_eq!(output.status.code(), Some(1), "{words}: {output:?}");
    String::from_utf8(output.stderr).unwrap()
}

/// A record for each of the first three days of 2026.
fn write_days(broker: &Broker) {
    let day = |day: i64| {
        format!(
            "{}\n",
            json!({"value": day, "timestamp": 1_767_225_600_000 + (day - 1) * 86_400_000})
        )
    };
    says(
        broker,
        "topic create days --config retention.ms=-1 --config message.timestamp.after.max.ms=9999999999999",
    );
    takes(broker, "produce days --format json", &[1, 2, 3].map(day).concat());
}

#[test]
fn a_copy_through_json_has_the_same_records_in_the_same_partitions() {
    let broker = broker();
    says(&broker, "topic create from to --partitions 3");
    let spelt = "--key-separator : --key-encoding hex --value-encoding base64 --null -";
    takes(
        &broker,
        &format!("produce from --partition 2 --header a=1 {spelt}"),
        "ff00:/wAK\n6b:-\n-:\n",
    );
    let read = |topic: &str| {
        all(
            &broker,
            &format!(r"{topic} --null NULL -f %p:%k{{hex}}:%v{{hex}}:%V:%h\n"),
        )
    };
    assert_eq!(
        read("from"),
        "2:ff00:ff000a:3:a=1\n2:6b:NULL:-1:a=1\n2:NULL::0:a=1\n"
    );
    let lines = all(&broker, "from --format json");
    takes(&broker, "produce to --format json", &format!("{lines}\n"));
    assert_eq!(
        all(&broker, "to --format json"),
        lines.replace("\"from\"", "\"to\"")
    );
    takes(&broker, "produce narrow --format json", &lines);
    assert_eq!(read("narrow"), read("from").replace("2:", "0:"));

    let reported = refuses(
        &broker,
        "produce t --format json",
        "{\"value\":1}\n{\"key\":2}\n{\"value\":3}\n",
    );
    assert!(
        reported.starts_with("klamm: line 2 is not a valid record"),
        "{reported}"
    );
    assert!(
        refuses(&broker, "produce t --value-encoding hex", "3\n").contains("line 1 has a value that is not")
    );
    assert_eq!(all(&broker, "t"), "1\n");
}

#[test]
fn a_file_becomes_one_value_byte_by_byte() {
    let broker = broker();
    let file = broker.data.path().join("value");
    std::fs::write(&file, b"\xff\xfe\r\n\0").unwrap();
    let produce = format!("produce t --key k --file {}", file.display());
    says(&broker, &produce);
    assert_eq!(all(&broker, "t -f %k=%v{hex}"), "k=fffe0d0a00");
    std::fs::write(&file, vec![0; 1_048_588]).unwrap();
    let reported = fails(&broker, &produce);
    assert!(
        reported.contains("value is too large for topic t, whose max.message.bytes is 1048588"),
        "{reported}"
    );
}

#[test]
fn records_above_a_megabyte_are_written_in_every_format_if_the_topic_takes_them() {
    const BYTES: usize = 1_500_000;
    let broker = Broker::start(&[
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "allow.everyone.if.no.acl.found=true",
    ]);
    says(
        &broker,
        "topic create large hidden --config max.message.bytes=2000000",
    );
    let value = "a".repeat(BYTES);
    let file = broker.data.path().join("value");
    std::fs::write(&file, "61".repeat(BYTES)).unwrap();
    let kcat = json!({"topic": "t", "partition": 0, "offset": 0, "key": null, "payload": value});
    for (options, input) in [
        ("--header a=b", format!("before\n{value}\nafter\n")),
        ("--key-separator :", format!("key:{value}")),
        ("--value-encoding base64", "YWFh".repeat(BYTES / 3)),
        ("--format json", json!({"value": "\0".repeat(BYTES)}).to_string()),
        ("--format json", kcat.to_string()),
        (
            &format!("--value-encoding hex --file {}", file.display()),
            String::new(),
        ),
    ] {
        takes(&broker, &format!("produce large {options}"), &input);
    }
    assert_eq!(
        all(&broker, "large -f %V,"),
        format!("6,{BYTES},5,{}", format!("{BYTES},").repeat(5))
    );

    // The broker decides for a user who may not read the limit.
    says(&broker, "acl allow ANONYMOUS read,write --topic hidden");
    let reported = refuses(
        &broker,
        "produce hidden",
        &format!("{value}\n{value}{value}\nlater\n"),
    );
    assert!(reported.starts_with("klamm: line 2 is too large"), "{reported}");
    assert_eq!(all(&broker, "hidden"), format!("{value}\n"));

    // This array is longer than the line of any single record.
    let array = Value::Array(vec![json!({"value": &value[..1_000_000]}); 9]);
    let written = takes(&broker, "produce usual --format json", &array.to_string());
    assert_eq!(written, "9 records written to usual\n");

    let bench = format!("bench --seconds 1 --rate 2 --partitions 1 --record-bytes {BYTES}");
    let reported = fails(&broker, &bench);
    let (_, advice) = reported.trim_end().rsplit_once("add ").unwrap();
    says(&broker, &format!("{bench} {advice}"));
}

#[test]
fn the_limit_of_a_topic_counts_to_the_byte_and_after_compression() {
    let broker = broker();
    says(&broker, "topic create small --config max.message.bytes=2000");
    // In Kafka's format, the batch's header takes 61 bytes, and this record 9 besides its value.
    let longest = "a".repeat(2000 - 61 - 9);
    for longer in [format!("{longest}a"), longest.repeat(2)] {
        let reported = refuses(&broker, "produce small", &format!("{longest}\n{longer}\nlater\n"));
        let expected = "klamm: line 2 is too large for topic small, whose max.message.bytes is 2000\n";
        assert!(reported.starts_with(expected), "{reported}");
    }
    takes(&broker, "produce small --compression zstd", &longest.repeat(10));
    let mut state = 1;
    let noise = String::from_iter((0..1000).map(|_| format!("{:016x}", split_mix(&mut state))));
    let reported = refuses(
        &broker,
        "produce small --compression snappy",
        &format!("{noise}\nlater\n"),
    );
    assert!(reported.starts_with("klamm: line 1 is too large"), "{reported}");
    assert_eq!(all(&broker, "small -f %V,"), "1930,1930,19300,");
}

#[tokio::test]
async fn the_last_records_are_counted_without_markers_and_aborted_ones() {
    let broker = broker();
    says(&broker, "topic create t --partitions 2");
    let options = Options {
        bootstrap: broker.address.to_string(),
        ..Default::default()
    };
    let cluster = Cluster::connect(options).await.unwrap();
    let transactions = TransactionOptions::new("writer".into());
    let producer = TransactionalProducer::start(cluster, ProducerOptions::default(), transactions);
    let mut producer = producer.await.unwrap();
    for value in ["a", "b", "c", "aborted"] {
        let record = ProducerRecord {
            topic: "t".into(),
            partition: Some(0),
            value: Some(value.into()),
            ..Default::default()
        };
        producer.send(record).await.unwrap().written().await.unwrap();
        match value {
            "aborted" => producer.abort().await.unwrap(),
            _ => producer.commit().await.unwrap(),
        }
    }
    for (words, expected) in [
        ("--last 0", ""),
        ("--last 1", "c\n"),
        ("--last 1 --isolation-level read_uncommitted", "aborted\n"),
        ("--last 2", "b\nc\n"),
        ("--last 5", "a\nb\nc\n"),
        ("--last 4000000000", "a\nb\nc\n"),
    ] {
        assert_eq!(
            says(&broker, &format!("consume t --until-end {words}")),
            expected,
            "{words}"
        );
    }

    let open = ProducerRecord {
        topic: "t".into(),
        partition: Some(0),
        value: Some("open".into()),
        ..Default::default()
    };
    producer.send(open).await.unwrap().written().await.unwrap();
    for words in ["--from-beginning --until-end", "--last 3 --until 2999-01-01"] {
        let read = output(&broker, &format!("consume t {words}"), "");
        assert_eq!(String::from_utf8_lossy(&read.stdout), "a\nb\nc\n", "{words}");
        let warning = String::from_utf8_lossy(&read.stderr);
        assert!(
            warning.contains("t-0 has an open transaction"),
            "{words}: {warning}"
        );
    }
}

#[test]
fn reading_begins_and_ends_at_dates() {
    let broker = broker();
    write_days(&broker);
    for (words, expected) in [
        ("--timestamp 2026-01-02 --until-end", "2\n3\n"),
        ("--timestamp 2026-01-02 --until 2026-01-03T01:00+01:00", "2\n"),
        ("--from-beginning --until 2026-01-01", ""),
        (
            "--last 1 --until 2999-01-01 -f %d{iso}",
            "2026-01-03T00:00:00.000Z",
        ),
    ] {
        assert_eq!(
            says(&broker, &format!("consume days {words}")),
            expected,
            "{words}"
        );
    }
}

#[test]
fn a_topic_is_trimmed_only_on_execute_and_never_beyond_its_end() {
    let broker = broker();
    write_days(&broker);
    let planned = json!([{"partition": 0, "first": 0, "new_first": 1, "records": 1}]);
    assert_eq!(json_of(&broker, "topic trim days --before 2026-01-02"), planned);
    assert!(fails(&broker, "topic trim days --before-offset 4 --execute").contains("ends at offset 3"));
    assert_eq!(all(&broker, "days"), "1\n2\n3\n");
    for (words, left) in [
        ("--before 2026-01-02", "2\n3\n"),
        ("--before-offset 0", "2\n3\n"),
        ("--before-offset 2", "3\n"),
        ("--all", ""),
    ] {
        says(&broker, &format!("topic trim days {words} --execute"));
        assert_eq!(all(&broker, "days"), left, "{words}");
    }
}

#[test]
fn the_advice_for_trimming_a_compacted_topic_gives_it_no_retention() {
    let broker = broker();
    says(&broker, "topic create t --config cleanup.policy=compact");
    takes(&broker, "produce t --key-separator :", "a:1\nb:2\n");
    let trim = "topic trim t --before-offset 1 --execute";
    let advice = fails(&broker, trim);
    let settings = advice.split_whitespace().filter(|word| word.contains('='));
    let settings = Vec::from_iter(settings.map(|word| word.trim_end_matches(',')));
    assert_eq!(
        settings,
        [
            "cleanup.policy=compact,delete",
            "retention.ms=-1",
            "retention.bytes=-1"
        ]
    );
    says(&broker, &format!("config set --topic t {}", settings.join(" ")));
    says(&broker, trim);
    assert_eq!(all(&broker, "t"), "2\n");
}

#[test]
fn a_pattern_matches_whole_names_and_no_internal_topic() {
    let broker = broker();
    for topic in ["a-1", "a-2", "data-1"] {
        takes(&broker, &format!("produce {topic}"), "x\n");
    }
    says(
        &broker,
        "topic create _schemas _confluent-ksql-default__command_topic connect-configs",
    );
    let read = all(&broker, r"--regex a-\d --group g -f %t\n");
    let mut topics: Vec<&str> = read.lines().collect();
    topics.sort_unstable();
    assert_eq!(topics, ["a-1", "a-2"]);
    let names = |words| -> Value {
        let rows = json_of(&broker, words);
        rows.as_array()
            .unwrap()
            .iter()
            .map(|row| row["topic"].clone())
            .collect()
    };
    assert_eq!(names("topic list .*-1"), json!(["a-1", "data-1"]));
    assert!(fails(&broker, "topic delete --regex a --execute").contains("no topic matches a"));
    assert_eq!(
        names("topic delete --regex .* --execute"),
        json!(["a-1", "a-2", "data-1"])
    );
}

#[cfg(feature = "registry")]
const ORDER: &str = r#"{"type":"record","name":"Order","fields":[{"name":"id","type":"long"},{"name":"item","type":"string"}]}"#;

#[cfg(feature = "registry")]
#[test]
fn json_is_encoded_by_each_kind_of_schema_and_decoded_again() {
    let broker = broker();
    let proto = "syntax = \"proto3\"; message Order { int32 id = 1; string item = 2; }";
    let order = r#"{"id":1,"item":"a"}"#;
    // A zero, the schema's id, and the value as the format's specification has it.
    for (kind, schema, bytes) in [
        ("avro", ORDER, "0000000001020261"),
        ("protobuf", proto, "0000000002000801120161"),
        (
            "json",
            r#"{"type":"object","properties":{"id":{"type":"integer","minimum":1}}}"#,
            "00000000037b226964223a312c226974656d223a2261227d",
        ),
    ] {
        takes(
            &broker,
            &format!("schema register {kind}-value --type {kind}"),
            schema,
        );
        takes(
            &broker,
            &format!("produce {kind} --encode"),
            &format!("{order}\r\n\r\n"),
        );
        assert_eq!(all(&broker, &format!("{kind} -f %v{{hex}}")), bytes);
        assert_eq!(all(&broker, &format!("{kind} --decode")), format!("{order}\n"));
    }
    assert!(refuses(&broker, "produce json --encode", r#"{"id":0}"#).contains("id: must be >=1"));
    let reported = refuses(&broker, "produce avro --encode", r#"{"id":1,"item":[]}"#);
    assert!(
        reported.starts_with("klamm: line 1 has a value that avro-value") && reported.contains("item"),
        "{reported}"
    );
    assert!(refuses(&broker, "produce other --encode", order).contains("other-value"));
}

#[cfg(feature = "registry")]
#[test]
fn decoded_records_are_copied_with_their_keys_tombstones_and_damaged_values() {
    let broker = broker();
    for topic in ["from", "to"] {
        takes(&broker, &format!("schema register {topic}-value"), ORDER);
        takes(&broker, &format!("schema register {topic}-key"), "\"long\"");
    }
    let lines = "7|{\"id\":1,\"item\":\"a\"}\n7|\n";
    takes(
        &broker,
        "produce from --encode --encode-key --key-separator | --null=",
        lines,
    );
    assert_eq!(all(&broker, "from --decode --key-separator |"), lines);
    takes(&broker, "produce from --value-encoding hex", "000000006300\n");

    let decoded = output(
        &broker,
        "consume from --from-beginning --until-end --decode --format json",
        "",
    );
    assert_eq!(decoded.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&decoded.stderr).contains("from-0 at offset 2"));
    let lines = String::from_utf8(decoded.stdout).unwrap();
    let first: Value = serde_json::from_str(lines.lines().next().unwrap()).unwrap();
    assert_eq!(
        (&first["key"], &first["value"]["item"], &first["value_schema_id"]),
        (&json!(7), &json!("a"), &json!(1))
    );
    assert!(refuses(&broker, "produce to --format json", &lines).contains("add --encode"));
    takes(&broker, "produce to --format json --encode", &lines);
    let bytes = |topic: &str| all(&broker, &format!(r"{topic} --null - -f %k{{hex}}:%v{{hex}}\n"));
    assert_eq!(bytes("to"), bytes("from"));
}

#[cfg(feature = "registry")]
#[test]
fn an_export_does_not_bring_its_schema_ids_into_another_cluster() {
    let source = broker();
    takes(&source, "schema register t-value", "\"long\"");
    takes(&source, "produce t --encode", "100");
    let other = broker();
    takes(&other, "schema register first-value", "\"string\"");
    takes(&other, "schema register t-value", "\"long\"");

    let export = all(&source, "t --format json");
    for words in ["produce t --format json", "produce t --format json --encode"] {
        let reported = refuses(&other, words, &export);
        assert!(
            reported.contains("has a value with a schema id of cluster"),
            "{reported}"
        );
    }
    takes(
        &other,
        "produce t --format json --encode",
        &all(&source, "t --format json --decode"),
    );
    assert_eq!(all(&other, "t --decode"), "100\n");

    takes(&other, "produce bytes --format json --keep-schema-ids", &export);
    assert_eq!(all(&other, "bytes -f %v{hex}"), all(&source, "t -f %v{hex}"));
}

#[cfg(feature = "registry")]
#[test]
fn encoded_bytes_that_look_like_text_are_not_encoded_again() {
    let broker = broker();
    takes(&broker, "schema register t-value", "\"string\"");
    takes(&broker, "produce t --encode", "\"hi\"");
    let lines = all(&broker, "t --format json");
    assert!(refuses(&broker, "produce t --format json --encode", &lines).contains("encoded already"));
    takes(&broker, "produce t --format json", &lines);
    assert_eq!(all(&broker, "t --decode"), "\"hi\"\n\"hi\"\n");
}

#[cfg(feature = "registry")]
#[test]
fn a_subject_s_compatibility_is_set_and_goes_back_to_the_default() {
    let broker = broker();
    let level =
        |words: &str| json_of(&broker, &format!("schema compatibility {words}"))[0]["compatibility"].take();
    takes(&broker, "schema register s", "\"string\"");
    assert_eq!(level("s"), "BACKWARD");
    refuses(&broker, "schema register s", "\"int\"");
    assert_eq!(level("s --set none"), "NONE");
    takes(&broker, "schema register s", "\"int\"");
    assert_eq!(level("--set FULL"), "FULL");
    assert_eq!(
        [level("s"), level("s --unset"), level("s --unset")],
        ["NONE", "FULL", "FULL"]
    );
    assert_eq!(level("--unset"), "BACKWARD");
}

#[cfg(feature = "registry")]
#[test]
fn a_schema_has_references_and_any_of_its_messages_is_written() {
    let broker = broker();
    let place = r#"syntax = "proto3"; message Place { string city = 1; }"#;
    let visit = r#"syntax = "proto3"; package inn; import "place.proto"; message Id { int32 id = 1; } message Visit { Place place = 1; }"#;
    takes(&broker, "schema register places --type protobuf", place);
    let register = "schema register visits-value --type protobuf";
    assert!(refuses(&broker, register, visit).contains("place.proto"));
    refuses(
        &broker,
        &format!("{register} --reference place.proto=places:2"),
        visit,
    );
    for version in ["", ":1", ":latest"] {
        takes(
            &broker,
            &format!("{register} --reference place.proto=places{version}"),
            visit,
        );
    }
    let line = r#"{"place":{"city":"a"}}"#;
    for message in ["Visit", "inn.Visit"] {
        takes(
            &broker,
            &format!("produce visits --encode --message {message}"),
            line,
        );
    }
    // The schema's id, the indexes [1] in zigzag, and the message.
    assert_eq!(
        all(&broker, "visits -f %v{hex}"),
        "000000000202020a030a0161".repeat(2)
    );
    assert!(refuses(&broker, "produce visits --encode --message Stay", line).contains("no message Stay"));
    takes(&broker, "schema register orders-value", ORDER);
    assert!(refuses(&broker, "produce orders --encode --message Order", "{}").contains("no Protobuf"));
}

#[test]
fn a_group_loses_the_offsets_of_one_topic_and_keeps_the_others() {
    let broker = broker();
    says(&broker, "topic create old kept");
    says(
        &broker,
        "group reset-offsets g --topic old --topic kept --to-earliest --execute",
    );
    let delete = "group delete-offsets g --topic old";
    assert_eq!(
        json_of(&broker, delete),
        json!([{"topic": "old", "partition": 0, "offset": 0}])
    );
    assert_eq!(says(&broker, "group export g"), "kept,0,0\nold,0,0\n");
    says(&broker, &format!("{delete} --execute"));
    assert_eq!(says(&broker, "group export g"), "kept,0,0\n");
    assert!(fails(&broker, delete).contains("no offsets of old"));
}
