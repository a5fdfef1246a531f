//! The command line with a running broker, as users see it.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, Command, Output, Stdio};
use std::time::Instant;

use klamm_protocol::frame::encode_request;
use klamm_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::running::{Broker, PATIENCE, read_frame};

/// A broker on which groups start without waiting for more members.
pub(crate) fn broker() -> Broker {
    Broker::start(&["group.initial.rebalance.delay.ms=0"])
}

/// Runs `klamm` with these arguments for this broker.
pub(crate) fn command(broker: &Broker, words: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_klamm"));
    command
        .env_clear()
        .env("KLAMM_BOOTSTRAP", broker.address.to_string())
        .args(words.split(' '))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command
}

pub(crate) fn output(broker: &Broker, words: &str, input: &str) -> Output {
    let mut child = command(broker, words).spawn().unwrap();
    // A command that fails may end before it has read its input.
    let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
    child.wait_with_output().unwrap()
}

/// The output of a successful command.
#[track_caller]
pub(crate) fn says(broker: &Broker, words: &str) -> String {
    takes(broker, words, "")
}

#[track_caller]
pub(crate) fn takes(broker: &Broker, words: &str, input: &str) -> String {
    let output = output(broker, words, input);
    assert!(output.status.success(), "{words}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[track_caller]
pub(crate) fn json_of(broker: &Broker, words: &str) -> Value {
    serde_json::from_str(&says(broker, &format!("{words} --format json"))).unwrap()
}

/// The error message of a failing command.
#[track_caller]
pub(crate) fn fails(broker: &Broker, words: &str) -> String {
    let output = output(broker, words, "");
    assert_eq!(output.status.code(), Some(1), "{words}: {output:?}");
    String::from_utf8(output.stderr).unwrap()
}

fn interrupt(child: &Child) {
    let pid = Pid::from_raw(i32::try_from(child.id()).unwrap()).unwrap();
    kill_process(pid, Signal::INT).unwrap();
}

#[test]
fn a_topic_is_created_listed_described_altered_and_deleted() {
    let broker = broker();
    says(
        &broker,
        "topic create t --partitions 2 --config retention.ms=3600000",
    );
    assert!(fails(&broker, "topic create t").contains("--if-not-exists"));
    let again = json_of(&broker, "topic create t u --if-not-exists");
    assert_eq!(
        again,
        json!([{"topic": "t", "result": "was there"}, {"topic": "u", "result": "created"}])
    );
    let listed = json_of(&broker, "topic list");
    assert_eq!(
        (&listed[0]["topic"], &listed[0]["partitions"]),
        (&json!("t"), &json!(2))
    );
    takes(&broker, "produce t --partition 1", "x\ny\n");
    says(
        &broker,
        "topic alter t --partitions 3 --config retention.ms=7200000",
    );
    let described = json_of(&broker, "topic describe t");
    let ends: Vec<_> = described[0]["partitions"]
        .as_array()
        .unwrap()
        .iter()
        .map(|partition| &partition["end"])
        .collect();
    assert_eq!(ends, [0, 2, 0]);
    let own = &described[0]["configurations_of_its_own"];
    assert_eq!(*own, json!([{"config": "retention.ms", "value": "7200000"}]));
    says(&broker, "topic alter t --unset retention.ms");
    assert!(says(&broker, "topic describe t").contains("no configurations of its own"));

    let looked = json_of(&broker, "topic delete t");
    assert_eq!(
        looked,
        json!([{"topic": "t", "partitions": 3, "records": 2, "is_complete": true}])
    );
    assert_eq!(
        says(&broker, "topic list").lines().count(),
        3,
        "a look deletes nothing"
    );
    let deleted = output(&broker, "topic delete t nope --execute", "");
    assert_eq!(deleted.status.code(), Some(1));
    assert!(
        String::from_utf8(deleted.stdout)
            .unwrap()
            .contains("t      deleted")
    );
    assert!(
        String::from_utf8(deleted.stderr)
            .unwrap()
            .contains("topic nope does not exist")
    );
    assert_eq!(says(&broker, "topic list").lines().count(), 2);
}

#[test]
fn of_several_topics_those_that_exist_are_described_and_the_missing_one_is_told() {
    let broker = broker();
    says(&broker, "topic create t");
    let described = output(&broker, "topic describe nope t", "");
    assert_eq!(described.status.code(), Some(1));
    assert!(String::from_utf8(described.stdout).unwrap().contains("IN SYNC"));
    assert!(
        String::from_utf8(described.stderr)
            .unwrap()
            .contains("topic nope does not exist")
    );
}

#[test]
fn a_misspelt_command_gets_a_suggestion() {
    let broker = broker();
    for (words, meant, code) in [
        ("topics --list", "topic", 2),
        ("versoin", "version", 1),
        ("topics", "topic", 1),
    ] {
        let output = output(&broker, words, "");
        assert_eq!(output.status.code(), Some(code), "{words}: {output:?}");
        let reported = String::from_utf8(output.stderr).unwrap();
        assert!(
            reported.contains(&format!("did you mean the command `klamm {meant}`?")),
            "{reported}"
        );
    }
    assert!(says(&broker, "version").starts_with("klamm 0."));
}

#[test]
fn a_broker_started_with_the_options_of_other_servers_suggests_its_own() {
    let broker = broker();
    for (words, meant, code) in [
        ("start", "klamm", 1),
        ("serve", "klamm", 1),
        ("start broker.properties", "klamm broker.properties", 2),
        ("--config broker.properties", "klamm broker.properties", 2),
        (
            "start --port=9093 --data a'b",
            r"klamm --override listeners=PLAINTEXT://:9093 --override 'log.dirs=a'\''b'",
            2,
        ),
        ("--num-partitions 3", "klamm --override num.partitions=3", 2),
    ] {
        let output = output(&broker, words, "");
        assert_eq!(output.status.code(), Some(code), "{words}: {output:?}");
        let reported = String::from_utf8(output.stderr).unwrap();
        assert!(
            reported.ends_with(&format!(", type `{meant}`\n")),
            "{words}: {reported}"
        );
    }
    // These are options of no broker.
    for words in ["topic list --port 9093", "--frobnicate 3"] {
        let reported = String::from_utf8(output(&broker, words, "").stderr).unwrap();
        assert!(
            reported.starts_with("error: unexpected argument"),
            "{words}: {reported}"
        );
    }
}

#[test]
fn a_listener_for_logins_tells_that_it_has_no_users_and_its_client_that_it_needs_a_login() {
    let broker = Broker::start(&[
        "listeners=SASL_PLAINTEXT://127.0.0.1:0,PLAINTEXT://127.0.0.1:0",
        "sasl.enabled.mechanisms=SCRAM-SHA-256",
    ]);
    let line = |part: &str| {
        let early = broker.log.iter().find(|line| line.contains(part));
        early.cloned().unwrap_or_else(|| broker.next_line_with(part))
    };
    let listening = line("listening on SASL_PLAINTEXT://");
    let address = listening.rsplit("://").next().unwrap();
    let reported = line("no client can log in at SASL_PLAINTEXT");
    assert!(reported.contains("klamm.users=SCRAM-SHA-256=["), "{reported}");
    let reported = fails(&broker, &format!("topic list --bootstrap {address}"));
    assert!(reported.contains("--command-config"), "{reported}");

    // That listener drops the request for metadata, as a broker does that is stopping. The next address responds.
    let words = format!("topic list --bootstrap {address},{}", broker.address);
    let listed = command(&broker, &words).output().unwrap();
    assert!(listed.status.success(), "{listed:?}");
}

#[test]
fn a_web_server_instead_of_a_broker_is_told() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let server = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").unwrap();
        // A socket that closes with unread bytes resets the connection, and the response may be lost.
        let _ = stream.read_to_end(&mut Vec::new());
    });
    let reported = fails(&broker(), &format!("topic list --bootstrap {address}"));
    server.join().unwrap();
    assert!(
        reported.contains("a web server answers there") && reported.contains("9092 by default"),
        "{reported}"
    );
}

#[test]
fn lines_go_in_with_keys_and_headers_in_every_codec_and_come_out_byte_by_byte() {
    let broker = broker();
    for codec in ["none", "gzip", "snappy", "lz4", "zstd"] {
        let produce =
            format!("produce {codec} --key-separator := --header a=1 --header b= --compression {codec}");
        let reported = takes(&broker, &produce, "k:=v\n:=no key:=\nlast:=without an end");
        assert_eq!(reported, format!("3 records written to {codec}\n"));
        let consume = format!("consume {codec} --from-beginning --until-end");
        assert_eq!(says(&broker, &consume), "v\nno key:=\nwithout an end\n");
        let with_keys = says(&broker, &format!("{consume} --key-separator /"));
        assert_eq!(with_keys, "k/v\n/no key:=\nlast/without an end\n");
        let lines = says(&broker, &format!("{consume} --format json"));
        let first: Value = serde_json::from_str(lines.lines().next().unwrap()).unwrap();
        assert_eq!((&first["key"], &first["value"]), (&json!("k"), &json!("v")));
        assert_eq!(
            first["headers"],
            json!([{"name": "a", "value": "1"}, {"name": "b", "value": ""}])
        );
    }
}

#[test]
fn bytes_that_are_no_text_appear_in_json_as_hex() {
    let broker = broker();
    let mut child = command(&broker, "produce t").spawn().unwrap();
    child.stdin.take().unwrap().write_all(b"\xff\x00\n").unwrap();
    assert!(child.wait_with_output().unwrap().status.success());
    let line = says(&broker, "consume t --from-beginning --until-end --format json");
    let record: Value = serde_json::from_str(&line).unwrap();
    assert_eq!(record["value_hex"], "ff00");
    assert_eq!((record.get("value"), &record["key"]), (None, &Value::Null));
}

#[test]
fn reading_begins_where_it_is_told_to_and_ends_after_as_many_as_wanted() {
    let broker = broker();
    takes(&broker, "produce t", "0\n1\n2\n3\n");
    for (words, expected) in [
        ("--from-beginning --until-end", "0\n1\n2\n3\n"),
        ("--offset 2 --until-end", "2\n3\n"),
        ("--offset 1 --max-messages 2", "1\n2\n"),
        ("--timestamp 1h --until-end", "0\n1\n2\n3\n"),
        ("--timestamp 99999999999999 --until-end", ""),
        ("--partition 0 --timestamp 0 --max-messages 1", "0\n"),
        ("--until-end", ""),
        ("--from-beginning --max-messages 0", ""),
    ] {
        assert_eq!(says(&broker, &format!("consume t {words}")), expected, "{words}");
    }
}

#[test]
fn a_group_commits_exactly_what_was_written_out() {
    let broker = broker();
    takes(&broker, "produce t", "0\n1\n2\n3\n");
    let consume = "consume t --group g --from-beginning";
    assert_eq!(says(&broker, &format!("{consume} --max-messages 3")), "0\n1\n2\n");
    let lag = json_of(&broker, "group lag g");
    assert_eq!((&lag[0]["committed"], &lag[0]["lag"]), (&json!(3), &json!(1)));
    assert!(lag[0]["lag_seconds"].is_u64(), "{lag}");
    assert_eq!(says(&broker, &format!("{consume} --until-end")), "3\n");
    assert_eq!(says(&broker, &format!("{consume} --until-end")), "");
}

#[test]
fn ctrl_c_ends_reading_in_good_order_the_group_is_left_and_its_place_kept() {
    let broker = broker();
    takes(&broker, "produce t", "0\n1\n");
    let mut child = command(&broker, "consume t --group g --from-beginning")
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    assert_eq!(lines.next().unwrap().unwrap(), "0");
    assert_eq!(lines.next().unwrap().unwrap(), "1");
    let described = json_of(&broker, "group describe g");
    assert_eq!(described["state"], "Stable");
    assert_eq!(described["members"][0]["partitions"], json!(["t:0"]));
    assert!(fails(&broker, "group delete g --execute").contains("stop its members first"));
    let moved = fails(
        &broker,
        "group reset-offsets g --all-topics --to-earliest --execute",
    );
    assert!(
        moved.contains("stop its members first") || moved.contains("no committed offsets"),
        "{moved}"
    );
    interrupt(&child);
    assert_eq!(child.wait().unwrap().code(), Some(0));
    assert_eq!(json_of(&broker, "group describe g")["state"], "Empty");
    assert_eq!(json_of(&broker, "group lag g")[0]["committed"], 2);
}

#[test]
fn ctrl_c_ends_writing_and_what_was_typed_is_written() {
    let broker = broker();
    says(&broker, "topic create t");
    let mut child = command(&broker, "produce t").spawn().unwrap();
    let mut input = child.stdin.take().unwrap();
    input.write_all(b"typed\n").unwrap();
    // Once it is in the log, the line was read before the signal.
    assert_eq!(
        says(&broker, "consume t --from-beginning --max-messages 1"),
        "typed\n"
    );
    interrupt(&child);
    let output = child.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(0));
    assert_eq!(output.stdout, b"1 record written to t\n");
    drop(input);
}

#[test]
fn who_closes_the_pipe_has_seen_enough() {
    let broker = broker();
    takes(&broker, "produce t", "0\n");
    let mut child = command(&broker, "consume t --from-beginning").spawn().unwrap();
    drop(child.stdout.take());
    assert_eq!(child.wait().unwrap().code(), Some(0));
}

#[test]
fn a_separator_may_be_an_escaped_tab() {
    let broker = broker();
    assert!(
        output(&broker, r"produce t --key-separator \t", "a\t1\n")
            .status
            .success()
    );
    let consume = r"consume t --from-beginning --until-end --key-separator \t|";
    assert_eq!(says(&broker, consume), "a\t|1\n");
}

#[test]
fn a_line_without_the_separator_is_told_by_its_number_and_those_before_it_are_written() {
    let broker = broker();
    let output = output(&broker, "produce t --key-separator :", "a:1\nb2\nc:3\n");
    assert_eq!(output.status.code(), Some(1));
    let reported = String::from_utf8(output.stderr).unwrap();
    assert!(reported.starts_with("klamm: line 2 has no \":\""), "{reported}");
    assert_eq!(says(&broker, "consume t --from-beginning --until-end"), "1\n");
}

#[test]
fn batches_fit_the_limit_of_their_topic_also_of_one_that_they_create() {
    let broker = Broker::start(&["message.max.bytes=3000"]);
    says(&broker, "topic create small --config max.message.bytes=2000");
    let lines = format!("{}\n", "x".repeat(100)).repeat(200);
    for topic in ["small", "new"] {
        takes(&broker, &format!("produce {topic}"), &lines);
        let read = says(&broker, &format!("consume {topic} --from-beginning --until-end"));
        assert_eq!(read, lines);
    }
    says(
        &broker,
        "bench --seconds 1 --rate 200 --linger 100 --partitions 1 --config max.message.bytes=2000",
    );
}

#[test]
fn writing_goes_on_after_the_only_broker_has_started_again() {
    let mut broker = broker();
    says(&broker, "topic create t");
    let mut child = command(&broker, "produce t").spawn().unwrap();
    let mut input = child.stdin.take().unwrap();
    input.write_all(b"before\n").unwrap();
    says(&broker, "consume t --from-beginning --max-messages 1");
    broker.terminate();
    broker.ended();
    // In the meantime, its port hangs up on the first attempts.
    let port = std::net::TcpListener::bind(broker.address).unwrap();
    port.set_nonblocking(true).unwrap();
    input.write_all(b"meanwhile\n").unwrap();
    let mut attempts = 0;
    while attempts < 6 {
        attempts += usize::from(port.accept().is_ok());
        assert!(child.try_wait().unwrap().is_none(), "it has given up");
        std::thread::yield_now();
    }
    drop(port);
    let listeners = format!("listeners=PLAINTEXT://{}", broker.address);
    let broker = Broker::start_in(broker.take_data(), &[&listeners]);
    input.write_all(b"after\n").unwrap();
    drop(input);
    let output = child.wait_with_output().unwrap();
    assert_eq!(output.stdout, b"3 records written to t\n", "{output:?}");
    let read = says(&broker, "consume t --from-beginning --until-end");
    assert_eq!(read, "before\nmeanwhile\nafter\n");
}

#[test]
fn a_measurement_whose_broker_dies_ends_with_an_error_and_without_a_panic() {
    // Whether its thread is asleep at the end is a matter of chance.
    for _ in 0..3 {
        let broker = broker();
        let words = "bench --seconds 3600 --rate 100 --record-bytes 8 --partitions 1";
        let child = command(&broker, words).spawn().unwrap();
        let deadline = Instant::now() + PATIENCE;
        let topic = loop {
            assert!(Instant::now() < deadline, "its topic is not there");
            if let Some(topic) = json_of(&broker, "topic list")[0]["topic"].as_str() {
                break topic.to_owned();
            }
        };
        let read = output(&broker, &format!("consume {topic} --max-messages 1"), "");
        assert!(read.status.success(), "{read:?}");
        drop(broker);
        let output = child.wait_with_output().unwrap();
        let reported = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(1), "{reported}");
        assert!(!reported.contains("panicked"), "{reported}");
    }
}

#[test]
fn a_measurement_reads_everything_it_wrote_and_leaves_no_topic_also_after_ctrl_c() {
    let broker = broker();
    let told = json_of(
        &broker,
        "bench --seconds 1 --rate 500 --record-bytes 100 --compression lz4 --partitions 3",
    );
    for (at, what) in ["written", "read"].into_iter().enumerate() {
        assert_eq!(told[at]["records"], what);
        let ms = |column| told[at][column].as_f64().unwrap();
        assert!(0.0 < ms("p50_ms") && ms("p50_ms") <= ms("max_ms"), "{told}");
        // The last record may arrive late.
        let per_second = ms("per_second");
        assert!(per_second > 0.0 && per_second <= 505.0, "{told}");
    }
    assert_eq!(json_of(&broker, "topic list"), json!([]));

    let child = command(&broker, "bench --seconds 3600 --rate 1").spawn().unwrap();
    let deadline = Instant::now() + PATIENCE;
    while json_of(&broker, "topic list") == json!([]) {
        assert!(Instant::now() < deadline, "its topic is not there");
    }
    interrupt(&child);
    let output = child.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert_eq!(json_of(&broker, "topic list"), json!([]));
}

#[test]
fn offsets_of_a_group_are_moved_to_what_is_there_and_a_look_moves_nothing() {
    let broker = broker();
    takes(&broker, "produce t", "0\n1\n2\n3\n");
    let committed = || json_of(&broker, "group lag g")[0]["committed"].clone();
    says(&broker, "group reset-offsets g --topic t --to-latest --execute");
    assert_eq!(committed(), 4);
    let output = json_of(&broker, "group reset-offsets g --all-topics --to-earliest");
    assert_eq!(
        output,
        json!([{"topic": "t", "partition": 0, "before": 4, "after": 0}])
    );
    assert_eq!(committed(), 4);
    for (words, expected) in [
        ("--topic t:0 --to-offset 2", 2),
        ("--topic t --to-offset 99", 4),
        ("--all-topics --to-earliest", 0),
        ("--all-topics --to-timestamp 99999999999999", 4),
        ("--all-topics --to-timestamp 1h", 0),
    ] {
        says(&broker, &format!("group reset-offsets g {words} --execute"));
        assert_eq!(committed(), expected, "{words}");
    }
    assert_eq!(json_of(&broker, "group list")[0]["group"], "g");
    let looked = json_of(&broker, "group delete g");
    assert_eq!(
        looked,
        json!([{"group": "g", "state": "Empty", "committed_partitions": 1}])
    );
    assert_eq!(json_of(&broker, "group list")[0]["group"], "g");
    says(&broker, "group delete g --execute");
    assert_eq!(json_of(&broker, "group list"), json!([]));
}

#[test]
fn a_reset_takes_seconds_and_the_lag_of_all_groups_counts_partitions_without_a_commit() {
    let broker = broker();
    let records = [1_767_225_600_000_i64, 1_767_229_200_000].map(|ms| json!({"value": "a", "timestamp": ms}));
    takes(
        &broker,
        "produce t --format json",
        &format!("{}\n{}\n", records[0], records[1]),
    );
    says(
        &broker,
        "consume t --group subscriber --from-beginning --until-end",
    );
    let reset = "group reset-offsets own --topic t --execute --to-timestamp";
    assert_eq!(json_of(&broker, &format!("{reset} 1767225601"))[0]["after"], 1);
    let dry_run = "group reset-offsets own --topic t --to-datetime";
    for (time, understood) in [
        ("1767225601", "2026-01-01T00:00:01.000Z in UTC"),
        ("9999-01-01", "is in the future"),
    ] {
        let reported = output(&broker, &format!("{dry_run} {time}"), "").stderr;
        assert!(
            String::from_utf8(reported).unwrap().contains(understood),
            "{time}"
        );
    }
    for unclear in ["20260101", "2126010108", "3600", "2026-01-01T00:00CST"] {
        let refused = output(&broker, &format!("{reset} {unclear}"), "");
        assert_eq!(refused.status.code(), Some(2), "{refused:?}");
    }
    says(&broker, "topic alter t --partitions 3");
    takes(&broker, "produce t --partition 2", "a\nb\nc\n");
    says(&broker, "topic trim t --partition 2 --before-offset 1 --execute");
    let rows = |words: &str, columns: [&str; 3]| {
        let rows = json_of(&broker, words);
        let rows = rows.as_array().unwrap().iter();
        Value::from_iter(rows.map(|row| Vec::from(columns.map(|column| row[column].clone()))))
    };
    assert_eq!(
        rows("group lag subscriber", ["partition", "committed", "lag"]),
        json!([[0, 2, 0], [2, null, 2]])
    );
    // A group that has never subscribed has only the partitions that it has committed in.
    for words in ["group lag", "group lag --all"] {
        assert_eq!(
            rows(words, ["group", "lag", "is_complete"]),
            json!([["subscriber", 2, true], ["own", 1, true]])
        );
    }
}

#[test]
fn configurations_are_shown_with_their_source_set_and_unset() {
    let broker = broker();
    says(&broker, "topic create t");
    let read = || json_of(&broker, "config get --topic t retention.ms")[0].clone();
    let before = read();
    assert_eq!(before["from"], "default");
    says(
        &broker,
        "config set --topic t retention.ms=1234567 segment.bytes=2097152",
    );
    assert_eq!(
        (&read()["value"], &read()["from"]),
        (&json!("1234567"), &json!("topic"))
    );
    let own = json_of(&broker, "config get --topic t --own");
    assert_eq!(own.as_array().unwrap().len(), 2);
    says(&broker, "config unset --topic t retention.ms segment.bytes");
    assert_eq!(read(), before);
    let all = json_of(&broker, "config get --broker 1");
    assert!(all.as_array().unwrap().len() > 50);
}

#[test]
fn the_value_for_all_brokers_is_shown_where_a_broker_has_its_own() {
    let broker = broker();
    says(&broker, "config set --all-brokers log.retention.ms=1234567");
    says(&broker, "config set --broker 1 log.retention.ms=7654321");
    let all = json_of(&broker, "config get --all-brokers log.retention.ms");
    assert_eq!(all[0]["value"], json!("1234567"));
    let own = json_of(&broker, "config get --broker 1 log.retention.ms");
    assert_eq!(own[0]["value"], json!("7654321"));
}

#[test]
fn quotas_are_set_and_those_of_an_entity_go_without_the_others() {
    let broker = broker();
    let alice = "--user alice --client-id *";
    says(
        &broker,
        &format!("quota set {alice} producer_byte_rate=1000 request_percentage=50"),
    );
    says(&broker, "quota set --user alice producer_byte_rate=2000");
    assert!(fails(&broker, "quota remove --user bob").contains("klamm quota list"));
    assert!(fails(&broker, "quota set --user bob speed=1").contains("speed"));
    let left = json_of(&broker, &format!("quota remove {alice} request_percentage"));
    assert_eq!(left.as_array().unwrap().len(), 2);
    let left = json_of(&broker, &format!("quota remove {alice}"));
    let (user, client_id, ip) = ("alice", Value::Null, Value::Null);
    let row = json!({"user": user, "client-id": client_id, "ip": ip, "quota": "producer_byte_rate", "value": 2000.0});
    assert_eq!(left, json!([row]));
}

#[test]
fn the_cluster_and_what_it_serves_are_shown() {
    let broker = broker();
    let cluster = json_of(&broker, "cluster");
    assert_eq!(cluster["brokers"][0]["address"], broker.address.to_string());
    assert_eq!(cluster["log_dirs"][0]["broker"], cluster["brokers"][0]["broker"]);
    assert_eq!(cluster["voters"][0]["voter"], cluster["brokers"][0]["broker"]);
    assert_eq!(cluster["voters"][0]["leads"], true);
    assert_eq!(cluster["old_clients"], json!([]));
    let here = json_of(&broker, "api-versions");
    let there = json_of(&broker, &format!("api-versions --bootstrap {}", broker.address));
    let produce = |versions: &Value| {
        let all = versions.as_array().unwrap();
        all.iter().find(|api| api["key"] == 0).unwrap().clone()
    };
    assert_eq!(produce(&here)["api"], "Produce");
    assert_eq!(produce(&here)["max"], produce(&there)["max"]);
}

#[test]
fn the_cluster_names_clients_of_old_versions_and_what_they_cost() {
    let broker = broker();
    says(&broker, "topic create t");
    takes(&broker, "produce t", "a\nb\n");
    let mut stream = broker.connect();
    let fetch = FetchRequest {
        topics: vec![FetchTopic {
            topic: "t".into(),
            partitions: vec![FetchPartition {
                partition_max_bytes: 1 << 20,
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    };
    let client_id = Some("grandfather".into());
    let frame = encode_request(1, 2, 7, client_id.as_ref(), &fetch).unwrap();
    stream.write_all(&frame.concat()).unwrap();
    read_frame(&mut stream).unwrap();
    let cluster = json_of(&broker, "cluster");
    let [used] = &cluster["old_clients"].as_array().unwrap()[..] else {
        panic!("one client, and not this one: {cluster}");
    };
    let expected = json!({
        "broker": 1, "client": "grandfather", "software": "", "api": "Fetch", "version": 2, "requests": 1,
        "converted_records": 2,
    });
    for (name, value) in expected.as_object().unwrap() {
        assert_eq!(used[name], *value, "{name}");
    }
    assert!(used["since"].as_i64().unwrap() > 0 && used["converted_bytes"].as_i64().unwrap() > 0);
    assert_eq!(cluster["further_old_requests"], 0);
    let reported = says(&broker, "cluster");
    assert!(reported.contains("s ago"), "{reported}");
}

#[test]
fn an_option_says_where_the_cluster_is_louder_than_the_environment() {
    let (one, other) = (broker(), broker());
    says(&one, "topic create of-one");
    let words = format!("topic list --bootstrap-server {}", one.address);
    assert!(says(&other, &words).contains("of-one"));
    assert!(!says(&other, "topic list").contains("of-one"));
}

#[test]
fn what_goes_wrong_is_told_with_what_to_do() {
    let broker = broker();
    says(&broker, "topic create t");
    for (words, problem, advice) in [
        (
            "topic describe nope",
            "topic nope does not exist",
            "`klamm topic list`",
        ),
        (
            "consume nope",
            "topic nope does not exist",
            "`klamm topic create`",
        ),
        (
            "consume t --partition 7",
            "topic t has no partition 7",
            "`klamm topic describe t`",
        ),
        (
            "produce t --partition 7",
            "topic t has no partition 7",
            "counted from 0",
        ),
        ("group lag nope", "there is no group nope", "`klamm group list`"),
        (
            "group delete nope",
            "there is no group nope",
            "`klamm group list`",
        ),
        (
            "group delete nope --execute",
            "deleting group nope",
            "`klamm group list`",
        ),
        (
            "group reset-offsets nope --all-topics --to-latest",
            "no committed offsets",
            "--topic",
        ),
        (
            "config set --topic t retention.ms=much",
            "retention.ms",
            "`klamm settings --topic NAME`",
        ),
        (
            "config get --topic t retention",
            "no configuration retention",
            "shows all",
        ),
        (
            "config get --topic t log.retention.ms",
            "no configuration log.retention.ms",
            "did you mean retention.ms?",
        ),
        (
            "config set --topic t log.retention.ms=1",
            "Unknown topic config name",
            "Did you mean retention.ms?",
        ),
        (
            "topic create u --replication-factor 3",
            "creating topic u",
            "`klamm cluster`",
        ),
        (
            "topic list --bootstrap nowhere",
            "\"nowhere\" is no address",
            "127.0.0.1:9092",
        ),
        (
            "topic list --bootstrap 127.0.0.1:1",
            "no broker answers at 127.0.0.1:1",
            "--bootstrap HOST:PORT",
        ),
    ] {
        let input = if words.starts_with("produce") { "x\n" } else { "" };
        let output = output(&broker, words, input);
        assert_eq!(output.status.code(), Some(1), "{words}: {output:?}");
        let reported = String::from_utf8(output.stderr).unwrap();
        assert!(
            reported.lines().all(|line| line.starts_with("klamm: ")),
            "{reported}"
        );
        assert!(
            reported.contains(problem) && reported.contains(advice),
            "{words}: {reported}"
        );
    }
}

#[test]
fn arguments_that_contradict_one_another_or_say_nothing_are_refused() {
    let broker = broker();
    for words in [
        "topic",
        "topic alter t",
        "topic create",
        "topic create t --partitions 0",
        "topic create t --config retention.ms",
        "consume",
        "consume t --from-beginning --offset 3",
        "consume t --group g --offset 3",
        "consume t --timestamp yesterday",
        "produce t --compression best",
        "group reset-offsets g --to-latest",
        "group reset-offsets g --topic t",
        "group reset-offsets g --topic t:x --to-latest",
        "group reset-offsets g --topic t --to-latest --to-earliest",
        "group reset-offsets g --topic t --to-latest --execute --dry-run",
        "config get",
        "config get --topic t --broker 1",
    ] {
        let output = output(&broker, words, "");
        assert_eq!(output.status.code(), Some(2), "{words}: {output:?}");
    }
}

#[test]
fn every_shell_can_complete_command_lines() {
    let broker = broker();
    for shell in ["bash", "elvish", "fish", "powershell", "zsh"] {
        assert!(says(&broker, &format!("completions {shell}")).contains("reset-offsets"));
    }
}

#[test]
fn only_a_quick_build_says_that_it_is_not_optimised() {
    let broker = broker();
    let bench = output(&broker, "bench --seconds 1 --rate 10 --partitions 1", "");
    let bench = String::from_utf8(bench.stderr).unwrap();
    for text in [
        broker.log.concat(),
        says(&broker, "--version"),
        says(&broker, "version"),
        bench,
    ] {
        assert_eq!(text.contains("not optimised"), cfg!(debug_assertions), "{text}");
    }
}
