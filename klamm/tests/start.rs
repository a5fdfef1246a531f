//! Start and end of the broker, and its messages when it cannot start.

use std::io::Write;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use rustix::process::Signal;
use serde_json::Value;

use crate::running::{self, Broker, api_versions, correlation_id, framed, header, is_closed, read_frame};

/// Runs the binary until it ends, with these arguments and environment variables.
fn run(dir: &Path, arguments: &[&str], environment: &[(&str, &str)]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_klamm"));
    command
        .env_clear()
        .envs(environment.iter().copied())
        .current_dir(dir)
        .args(arguments);
    command.output().expect("the binary starts")
}

/// The error messages of a failed start.
fn refusal(dir: &Path, arguments: &[&str], environment: &[(&str, &str)]) -> String {
    let output = run(dir, arguments, environment);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let text = String::from_utf8(output.stderr).expect("it writes UTF-8");
    text.lines()
        .filter(|line| line.starts_with("klamm: "))
        .collect::<Vec<_>>()
        .join("\n")
}

#[test]
fn a_first_start_says_version_directory_and_address_in_a_line_each() {
    let broker = Broker::start(&[]);
    let version = format!("klamm {}", env!("CARGO_PKG_VERSION"));
    let directory = format!("data directory {}", broker.data.path().join("data").display());
    let address = format!("listening on PLAINTEXT://{}", broker.address);
    for words in [&version, &directory, &address] {
        assert!(
            broker.log.iter().any(|line| line.contains(words.as_str())),
            "{words} in {:?}",
            broker.log
        );
    }
    assert_ne!(broker.address.port(), 0);
    broker.serves();
}

#[test]
fn the_summary_has_the_addresses_for_clients_the_console_and_the_data_also_in_json() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_klamm"));
    command
        .env_clear()
        .current_dir(dir.path())
        .args(["--log-format", "json"]);
    for setting in [
        "listeners=PLAINTEXT://127.0.0.1:0",
        "advertised.listeners=PLAINTEXT://localhost:0",
        "klamm.admin.listeners=http://127.0.0.1:0",
    ] {
        command.args(["--override", setting]);
    }
    let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
    let lines = running::lines(child.stderr.take().unwrap());
    let mut log = Vec::new();
    while let Ok(line) = lines.recv_timeout(running::PATIENCE) {
        let is_last = line.contains("\"data: ");
        log.push(line);
        if is_last {
            break;
        }
    }
    child.kill().unwrap();
    child.wait().unwrap();

    let events = Vec::from_iter(
        log.iter()
            .map(|line| serde_json::from_str::<Value>(line).unwrap()),
    );
    let after = |start: &str| {
        let found = events
            .iter()
            .find_map(|event| event["message"].as_str()?.strip_prefix(start));
        found.unwrap_or_else(|| panic!("{start} in {log:?}"))
    };
    let port = after("listening on PLAINTEXT://127.0.0.1:");
    assert!(after("clients connect to: ").starts_with(&format!("127.0.0.1:{port} ")));
    assert!(after("advertised address: ").starts_with(&format!("localhost:{port},")));
    let admin = if cfg!(feature = "console") {
        "console: "
    } else {
        "health and metrics: "
    };
    assert_eq!(after(admin), after("admin: listening on "));
    assert_eq!(
        Path::new(after("data: ")),
        dir.path().canonicalize().unwrap().join("klamm-data")
    );
}

#[test]
fn the_limit_of_open_files_is_raised_as_far_as_it_goes() {
    let mut command = Command::new("/bin/sh");
    let limited = "ulimit -Sn 256; ulimit -Hn 1000; exec \"$0\" \"$@\"";
    command.args(["-c", limited, env!("CARGO_BIN_EXE_klamm")]);
    let broker = Broker::start_by(command, tempfile::tempdir().unwrap(), &[]);
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", broker.pid())).unwrap();
    let line = limits.lines().find(|line| line.starts_with("Max open files"));
    let words: Vec<&str> = line.expect("Linux tells").split_whitespace().collect();
    assert_eq!(words[3..5], ["1000", "1000"]);
    broker.serves();
}

#[test]
fn a_core_dump_has_none_of_the_brokers_memory() {
    let broker = Broker::start(&[]);
    let read = |name| std::fs::read_to_string(format!("/proc/{}/{name}", broker.pid()));
    let limits = read("limits").unwrap();
    let size = limits.split("Max core file size").nth(1).unwrap();
    match read("coredump_filter") {
        Ok(filter) => assert_eq!(filter.trim(), "00000000"),
        Err(_) => assert_eq!(size.split_whitespace().next(), Some("0")),
    }
}

/// Before the broker is registered, the metadata is empty, and kafka-python 2.2 gives up after a response without
/// brokers.
#[test]
fn the_first_client_already_finds_the_broker_in_the_metadata() {
    for _ in 0..10 {
        let broker = Broker::start(&[]);
        let mut stream = broker.connect();
        let all_topics = 0i32.to_be_bytes();
        let request = [header(3, 0, 7), all_topics.to_vec()].concat();
        stream.write_all(&framed(&request)).unwrap();
        let response = read_frame(&mut stream).unwrap();
        let brokers = i32::from_be_bytes(response[4..8].try_into().unwrap());
        assert_eq!(brokers, 1);
    }
}

#[test]
fn sigterm_ends_it_in_good_order_and_the_data_directory_can_be_used_again() {
    let mut broker = Broker::start(&[]);
    let mut stream = broker.connect();
    stream.write_all(&api_versions(1)).unwrap();
    assert_eq!(correlation_id(&read_frame(&mut stream).unwrap()), 1);
    let data = broker.take_data();
    broker.terminate();
    assert_eq!(broker.ended(), Some(0));
    assert!(is_closed(&mut stream));
    Broker::start_in(data, &[]).serves();
}

#[test]
fn the_end_of_the_terminal_ends_it_in_good_order_unless_it_was_started_to_outlive_that() {
    // The tests may themselves run under `nohup`.
    let mut command = Command::new("/usr/bin/env");
    command.args(["--default-signal=HUP", env!("CARGO_BIN_EXE_klamm")]);
    let mut broker = Broker::start_by(command, tempfile::tempdir().unwrap(), &[]);
    broker.signal(Signal::HUP);
    assert_eq!(broker.ended(), Some(0));
    let mut command = Command::new("/bin/sh");
    command.args([
        "-c",
        "trap '' HUP; exec \"$0\" \"$@\"",
        env!("CARGO_BIN_EXE_klamm"),
    ]);
    let broker = Broker::start_by(command, tempfile::tempdir().unwrap(), &[]);
    broker.signal(Signal::HUP);
    broker.serves();
}

#[test]
fn a_signal_that_comes_twice_at_once_is_one() {
    let mut broker = Broker::start(&[]);
    broker.terminate();
    broker.terminate();
    assert_eq!(broker.ended(), Some(0));
}

#[test]
fn a_taken_port_is_told_with_what_to_do() {
    let broker = Broker::start(&[]);
    let dir = tempfile::tempdir().unwrap();
    let listeners = format!("listeners=PLAINTEXT://{}", broker.address);
    let reported = refusal(dir.path(), &["--override", &listeners], &[]);
    assert!(
        reported.contains("already in use") && reported.contains("choose another port"),
        "{reported}"
    );
    assert!(
        !dir.path().join("klamm-data").exists(),
        "nothing is created for a broker that does not start"
    );
}

#[test]
fn a_directory_of_a_running_broker_is_not_used() {
    let broker = Broker::start(&[]);
    let log_dirs = format!("log.dirs={}", broker.data.path().join("data").display());
    let reported = refusal(
        broker.data.path(),
        &[
            "--override",
            "listeners=PLAINTEXT://127.0.0.1:0",
            "--override",
            &log_dirs,
        ],
        &[],
    );
    assert_eq!(reported.lines().count(), 1, "{reported}");
    assert!(
        reported.contains("in use by another process: stop it"),
        "{reported}"
    );
}

#[test]
fn a_directory_that_cannot_be_used_is_told_in_one_line_with_what_to_do() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(
        dir.path().join("klamm-data"),
        "a file where a directory should be",
    )
    .unwrap();
    let reported = refusal(
        dir.path(),
        &["--override", "listeners=PLAINTEXT://127.0.0.1:0"],
        &[],
    );
    assert_eq!(reported.lines().count(), 1, "{reported}");
    assert!(
        reported.contains("klamm-data cannot be used: ") && reported.contains("log.dirs"),
        "{reported}"
    );
}

#[test]
fn what_belongs_to_another_owner_is_left_alone_with_advice() {
    let local = "listeners=PLAINTEXT://127.0.0.1:0";
    let dir = tempfile::tempdir().unwrap();
    let meta = dir.path().join("klamm-data/meta.properties");
    std::fs::create_dir(dir.path().join("klamm-data")).unwrap();
    std::fs::write(&meta, "version=1\ncluster.id=x\nnode.id=1\n").unwrap();
    let reported = refusal(dir.path(), &["--override", local], &[]);
    assert!(
        reported.contains("not written by Klamm: name another"),
        "{reported}"
    );

    let mut broker = Broker::start(&[]);
    broker.terminate();
    assert_eq!(broker.ended(), Some(0));
    let log_dirs = format!("log.dirs={}", broker.data.path().join("data").display());
    let other = [
        "--override",
        local,
        "--override",
        &log_dirs,
        "--override",
        "node.id=7",
    ];
    let reported = refusal(dir.path(), &other, &[]);
    assert!(
        reported.contains("this is node 7: set node.id=1, or name another"),
        "{reported}"
    );

    let elsewhere = "listeners=PLAINTEXT://192.0.2.1:9092";
    let reported = refusal(dir.path(), &["--override", elsewhere], &[]);
    assert!(
        reported.contains("192.0.2.1:9092 is no address of this machine: "),
        "{reported}"
    );
}

#[test]
fn one_of_several_brokers_that_name_zookeeper_forms_no_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let environment = [
        ("KAFKA_LISTENERS", "PLAINTEXT://127.0.0.1:0"),
        ("KAFKA_ZOOKEEPER_CONNECT", "localhost:1"),
        ("KAFKA_BROKER_ID", "1"),
        ("KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR", "3"),
    ];
    let reported = refusal(dir.path(), &[], &environment);
    assert!(
        reported.contains("KAFKA_ZOOKEEPER_CONNECT") && reported.contains("controller.quorum.voters"),
        "{reported}"
    );
    assert!(!dir.path().join("klamm-data").exists());
}

#[test]
fn what_is_logged_can_be_chosen_for_a_module_and_a_wrong_choice_is_told() {
    let dir = tempfile::tempdir().unwrap();
    let reported = refusal(dir.path(), &[], &[("KLAMM_LOG", "info,klamm_storage=everything")]);
    assert!(
        reported.contains("KLAMM_LOG") && reported.contains("allowed: error"),
        "{reported}"
    );
    // Only lines of the storage crate, which logs nothing here.
    let quiet = [("KLAMM_LOG", "error,klamm_storage=debug")];
    let output = run(
        dir.path(),
        &["--override", "listeners=PLAINTEXT://192.0.2.1:9092"],
        &quiet,
    );
    assert_eq!(String::from_utf8(output.stderr).unwrap().lines().count(), 1);
}

#[test]
fn the_log_tells_of_each_request_once_it_is_told_to_and_stops_when_told_again() {
    let broker = Broker::start(&[]);
    running::klamm(&broker, "config set --loggers 1 kafka.request.logger=DEBUG", "");
    running::klamm(&broker, "topic create orders", "");
    let line = broker.next_line_with(r#"api="CreateTopics""#);
    for part in ["DEBUG", r#"principal="User:ANONYMOUS""#, "peer=127.0.0.1:"] {
        assert!(line.contains(part), "{line}");
    }
    running::klamm(&broker, "config unset --loggers 1 kafka.request.logger", "");
    // What remains are the lines of the audit log.
    for name in ["quiet", "quieter"] {
        running::klamm(&broker, &format!("topic create {name}"), "");
        let line = broker.next_line_with("CreateTopics");
        assert!(line.contains(&format!("topic {name}")), "{line}");
    }
}

#[test]
fn mistakes_in_a_file_are_told_with_their_lines() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("server.properties");
    std::fs::write(
        &file,
        "# ours\nnode.id=one\nauthorizer.class.name=org.example.Authorizer\n",
    )
    .unwrap();
    let reported = refusal(dir.path(), &["server.properties"], &[]);
    let lines: Vec<_> = reported.lines().collect();
    assert_eq!(lines.len(), 2, "{reported}");
    assert!(
        lines[0].starts_with("klamm: server.properties:2: node.id: "),
        "{reported}"
    );
    assert!(
        lines[1].starts_with("klamm: server.properties:3: authorizer.class.name: "),
        "{reported}"
    );
    let reported = refusal(dir.path(), &["no.properties"], &[]);
    assert_eq!(reported, "klamm: there is no file no.properties");
    let reported = refusal(dir.path(), &["topics"], &[]);
    assert!(
        reported.ends_with("did you mean the command `klamm topic`?"),
        "{reported}"
    );
}

#[test]
fn the_environment_wins_over_the_file_and_the_command_line_over_both() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(
        dir.path().join("f"),
        "num.partitions=0\nlog.segment.bytes=0\nnode.id=-5\n",
    )
    .unwrap();
    let environment = [
        ("KAFKA_NUM_PARTITIONS", "3"),
        ("KAFKA_LOG_SEGMENT_BYTES", "5"),
        ("KAFKA_OPTS", "-D"),
    ];
    let reported = refusal(
        dir.path(),
        &["f", "--override", "log.segment.bytes=7"],
        &environment,
    );
    assert!(!reported.contains("num.partitions"), "{reported}");
    assert!(
        reported.contains("command line: log.segment.bytes: 7 is not a value"),
        "{reported}"
    );
    assert!(reported.contains("f:3: node.id"), "{reported}");
}

#[test]
fn tables_are_printed_for_people() {
    let dir = tempfile::tempdir().unwrap();
    let versions = String::from_utf8(run(dir.path(), &["api-versions"], &[]).stdout).unwrap();
    assert!(versions.contains(" 18  ApiVersions"), "{versions}");
    let settings = String::from_utf8(run(dir.path(), &["settings", "num.partitions"], &[]).stdout).unwrap();
    assert!(
        settings.contains("num.partitions\n") && settings.contains("default: 1"),
        "{settings}"
    );
    let reported = refusal(dir.path(), &["settings", "colour"], &[]);
    assert!(
        reported.contains("\"colour\" is in the name of none"),
        "{reported}"
    );
}

#[test]
fn a_directory_named_without_a_slash_lies_in_the_current_one() {
    let here = tempfile::tempdir().unwrap();
    let folder = here.path().to_owned();
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_klamm"));
    command.current_dir(&folder);
    let mut broker = Broker::start_by(command, here, &["log.dirs=plain"]);
    broker.terminate();
    assert_eq!(broker.ended(), Some(0));
    assert!(folder.join("plain/meta.properties").exists());
}
