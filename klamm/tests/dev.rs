//! `klamm dev`, and the commands that need its other parts: connectors and profiles.

use std::io::Write;
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use klamm_support::clock::unix_ms;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::running::lines;

const KLAMM: &str = env!("CARGO_BIN_EXE_klamm");
const PATIENCE: Duration = Duration::from_secs(180);

/// `klamm dev`, with a folder that is its TMPDIR and the HOME of commands.
struct Dev {
    child: Child,
    reported: Receiver<String>,
    told: Value,
    home: TempDir,
}

fn dev_in(mut command: Command, home: &Path) -> Command {
    command
        .env_clear()
        .envs(std::env::var_os("PATH").map(|path| ("PATH", path)))
        .env("TMPDIR", home)
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
        .args(["dev", "--format", "json"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    command
}

impl Dev {
    fn start(words: &[&str]) -> Dev {
        Dev::start_by(Command::new(KLAMM), words)
    }

    fn start_by(command: Command, words: &[&str]) -> Dev {
        let home = tempfile::tempdir().unwrap();
        let mut command = dev_in(command, home.path());
        // The user's shell may have settings for a real broker.
        command.env("KAFKA_LOG_RETENTION_HOURS", "never");
        let mut child = command.args(words).spawn().unwrap();
        let reported = lines(child.stdout.take().unwrap());
        let told = serde_json::from_str(&reported.recv_timeout(PATIENCE).unwrap()).unwrap();
        Dev {
            child,
            reported,
            told,
            home,
        }
    }

    fn at(&self, name: &str) -> &str {
        self.told[name].as_str().unwrap()
    }

    fn control(&mut self, line: &str) -> Value {
        writeln!(self.child.stdin.as_mut().unwrap(), "{line}").unwrap();
        serde_json::from_str(&self.reported.recv_timeout(PATIENCE).unwrap()).unwrap()
    }

    /// Runs a command whose environment names these parts.
    fn run(&self, parts: &[&str], words: &str, input: impl AsRef<[u8]>) -> Output {
        let variable = |part: &&str| (format!("KLAMM_{}", part.to_uppercase()), self.at(part));
        let mut child = Command::new(KLAMM)
            .env_clear()
            .env("HOME", self.home.path())
            .envs(parts.iter().map(variable))
            .args(words.split(' '))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        child.stdin.take().unwrap().write_all(input.as_ref()).unwrap();
        child.wait_with_output().unwrap()
    }

    #[track_caller]
    fn takes(&self, words: &str, input: impl AsRef<[u8]>) -> String {
        reported(self.run(&["bootstrap", "connect", "sql"], words, input))
    }

    #[track_caller]
    fn json(&self, words: &str) -> Value {
        serde_json::from_str(&self.takes(&format!("{words} --format json"), "")).unwrap()
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[track_caller]
fn reported(output: Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[track_caller]
fn refused(output: Output) -> String {
    assert!(!output.status.success(), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[track_caller]
fn until(mut holds: impl FnMut() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < PATIENCE);
        std::thread::park_timeout(Duration::from_millis(100));
    }
}

fn listens(address: &str) -> bool {
    TcpStream::connect(address.trim_start_matches("http://")).is_ok()
}

#[test]
fn all_parts_respond_at_the_first_line_and_everything_ends_with_the_parent() {
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", r#""$0" "$@" & wait"#, KLAMM]);
    let mut dev = Dev::start_by(shell, &[]);
    for part in ["bootstrap", "registry", "connect", "sql", "proxy", "console"] {
        assert!(
            dev.at(part).contains("127.0.0.1:") && listens(dev.at(part)),
            "{part}"
        );
    }
    assert!(Path::new(dev.at("directory")).is_dir());
    dev.child.kill().unwrap();
    assert_eq!(
        dev.reported.recv_timeout(PATIENCE),
        Err(RecvTimeoutError::Disconnected)
    );
    assert!(!Path::new(dev.at("directory")).exists());
    assert!(!Path::new(&format!("/proc/{}", dev.told["nodes"][0]["pid"])).exists());
}

#[test]
fn after_a_kill_the_node_ends_too_and_the_next_start_removes_only_that_data() {
    let mut dev = Dev::start(&[]);
    let another = |home: &Path| {
        reported(
            dev_in(Command::new(KLAMM), home)
                .arg("--control")
                .stdin(Stdio::null())
                .output()
                .unwrap(),
        )
    };
    another(dev.home.path());
    assert!(Path::new(dev.at("directory")).is_dir());
    dev.child.kill().unwrap();
    dev.child.wait().unwrap();
    let state = format!("/proc/{}/stat", dev.told["nodes"][0]["pid"]);
    until(|| !std::fs::read_to_string(&state).is_ok_and(|state| !state.contains(") Z ")));
    let foreign = dev.home.path().join("klamm-dev-notes");
    std::fs::create_dir(&foreign).unwrap();
    another(dev.home.path());
    assert!(!Path::new(dev.at("directory")).exists() && foreign.exists());
}

#[test]
fn nodes_come_back_on_their_ports_with_their_data_in_any_order() {
    let mut dev = Dev::start(&["--nodes", "3", "--control"]);
    dev.takes("produce t", "kept\n");
    assert_eq!(dev.json("topic list")[0]["replicas"], 3);
    for line in ["kill 1", "kill 2", "kill 3"] {
        assert_eq!(dev.control(line).get("pid"), Some(&Value::Null));
    }
    for line in ["kill 4", "pause 1", ""] {
        assert!(
            dev.control(line)["error"]
                .as_str()
                .unwrap()
                .contains("from 1 to 3")
        );
    }
    for node in [3, 1, 2] {
        let again = dev.control(&format!("start {node}"));
        assert_eq!(
            again["bootstrap"],
            dev.told["nodes"][node - 1]["bootstrap"],
            "{again}"
        );
    }
    until(|| {
        dev.run(&["bootstrap"], "consume t --from-beginning --until-end", "")
            .stdout
            == b"kept\n"
    });
    drop(dev.child.stdin.take());
    assert!(dev.child.wait().unwrap().success());
}

#[test]
fn three_nodes_have_tables_and_top_sees_the_groups_and_problems_of_all() {
    let mut dev = Dev::start(&[
        "--nodes",
        "3",
        "--control",
        "--override",
        "klamm.admin.users=ops:secret",
    ]);
    dev.takes("topic create t --config klamm.table=append", "");
    dev.takes("topic create alone --partitions 3 --replication-factor 1", "");
    dev.takes("produce t", "row\n");
    dev.takes("table sync t", "");
    until(|| listens(dev.at("catalog")));
    // Each of the three partitions of offsets has one of these groups.
    for group in ["a", "b", "c"] {
        dev.takes(&format!("group import {group} - --execute"), "t,0,0\n");
    }
    let top = |dev: &Dev| {
        let options = "--user ops:secret --every 1 --iterations 1 --format json";
        let output = dev.run(&[], &format!("top --admin {} {options}", dev.at("console")), "");
        let shown: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(
            output.status.success(),
            shown["not_reached"].is_null(),
            "{output:?}"
        );
        shown
    };
    let reporters = |shown: &Value, name: &str| {
        let problems = shown["problems"].as_array().unwrap().iter();
        let named = problems.filter(|one| one["problem"] == name);
        named
            .map(|one| one["nodes"].as_array().unwrap().len())
            .sum::<usize>()
    };
    until(|| {
        let shown = top(&dev);
        let states = [0, 1, 2].map(|row| &shown["brokers"][row]["state"]);
        states == ["problem"; 3]
            && shown["groups"].as_array().unwrap().len() == 3
            && reporters(&shown, "KlammSingleReplica") == 3
            && shown["not_reached"].is_null()
    });
    dev.control("kill 3");
    until(|| {
        top(&dev)["not_reached"]
            .as_str()
            .is_some_and(|text| text.starts_with("broker 3 ("))
    });
}

#[test]
fn a_node_asks_its_peers_without_a_password_and_only_a_signed_request_needs_no_login() {
    let peer = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let peers = format!("klamm.admin.peers=http://{}", peer.local_addr().unwrap());
    let dev = Dev::start(&["--override", "klamm.admin.users=ops:secret", "--override", &peers]);
    let head_of = |stream: TcpStream| {
        let lines = std::io::BufRead::lines(std::io::BufReader::new(stream)).map(Result::unwrap);
        Vec::from_iter(lines.take_while(|line| !line.is_empty()))
    };
    let request = std::thread::spawn(move || head_of(peer.accept().unwrap().0));
    dev.json(&format!(
        "top --admin {} --user ops:secret --every 1 --iterations 1",
        dev.at("console")
    ));
    until(|| request.is_finished());
    let request = request.join().unwrap();
    assert!(
        !request.concat().to_lowercase().contains("authorization"),
        "{request:?}"
    );
    let status = |line: &str| {
        let mut stream = TcpStream::connect(dev.at("console").trim_start_matches("http://")).unwrap();
        write!(stream, "{line}\r\nHost: localhost\r\n\r\n").unwrap();
        head_of(stream)[0][9..12].to_owned()
    };
    assert_eq!(status(&request[0]), "200");
    assert_eq!(status(&request[0].replace("names=true", "names=false")), "403");
    assert_eq!(
        status(&request[0].replace("/health/node", "/health/cluster")),
        "401"
    );
    assert_eq!(status("GET /health/node HTTP/1.1"), "403");
}

#[test]
fn a_connector_goes_on_without_the_only_node_that_was_asked() {
    let mut dev = Dev::start(&["--nodes", "3", "--control"]);
    let file = dev.home.path().join("users.json");
    let settings =
        json!({ "connector.class": "DatagenConnector", "kafka.topic": "users", "quickstart": "users" });
    std::fs::write(&file, settings.to_string()).unwrap();
    dev.takes(&format!("connector set users {}", file.display()), "");
    until(|| {
        let described = dev.run(&["bootstrap"], "group describe connect-cluster --format json", "");
        let described: Value = serde_json::from_slice(&described.stdout).unwrap_or_default();
        described["members"]
            .as_array()
            .is_some_and(|members| members.len() == 3)
    });
    dev.control("kill 1");
    dev.told["bootstrap"] = dev.told["nodes"][1]["bootstrap"].clone();
    let killed_ms = unix_ms();
    let new = &format!("consume users --timestamp {killed_ms} --until-end");
    until(|| !dev.run(&["bootstrap"], new, "").stdout.is_empty());
}

#[test]
fn the_lag_of_a_group_leaves_out_the_end_of_a_partition_without_a_leader() {
    let mut dev = Dev::start(&["--nodes", "3", "--control"]);
    dev.takes("topic create t --partitions 3 --replication-factor 1", "");
    dev.takes("group reset-offsets g --topic t --to-earliest --execute", "");
    dev.control("kill 3");
    until(|| {
        let output = dev.run(&["bootstrap"], "group lag g --format json", "");
        let rows: Vec<Value> = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let with_lag = rows.iter().filter(|row| row["lag"] == 0).count();
        (rows.len(), with_lag) == (3, 2) && String::from_utf8_lossy(&output.stderr).contains("has no leader")
    });
}

#[test]
fn one_topic_gets_more_and_fewer_replicas_but_not_fewer_than_min_insync_replicas() {
    let dev = Dev::start(&["--nodes", "3"]);
    dev.takes("topic create t other --partitions 2 --replication-factor 1", "");
    dev.takes("topic alter t --config min.insync.replicas=2", "");
    dev.takes("produce t", "kept\n");
    let has_in_sync = |topic: &str, count: usize| {
        let described = dev.json(&format!("topic describe {topic}"));
        let mut partitions = described[0]["partitions"].as_array().unwrap().iter();
        partitions
            .all(|one| ["replicas", "in_sync"].map(|list| one[list].as_array().unwrap().len()) == [count; 2])
    };
    let alter = |factor: u8| {
        dev.run(
            &["bootstrap"],
            &format!("topic alter t --replication-factor {factor} --execute"),
            "",
        )
    };
    let plan = dev.json("topic alter t --replication-factor 3");
    assert_eq!(plan["moves"].as_array().unwrap().len(), 2);
    assert!(has_in_sync("t", 1), "nothing moves without --execute");
    for factor in [3, 2] {
        reported(alter(factor));
        until(|| has_in_sync("t", factor.into()));
    }
    assert!(refused(alter(1)).contains("below the min.insync.replicas of topic t, which is 2"));
    assert!(refused(alter(4)).contains("needs 4 brokers"));
    assert!(has_in_sync("t", 2) && has_in_sync("other", 1));
    assert_eq!(dev.takes("consume t --from-beginning --until-end", ""), "kept\n");
}

#[test]
fn a_wrong_seed_or_setting_is_told_by_its_place_and_leaves_nothing() {
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("seed.yaml");
    let start = |words: &[&str]| {
        let mut command = dev_in(Command::new(KLAMM), home.path());
        let output = command
            .arg("--control")
            .args(words)
            .stdin(Stdio::null())
            .output()
            .unwrap();
        assert!(output.stdout.is_empty(), "{output:?}");
        refused(output)
    };
    for (seed, problem) in [
        ("topics:\n  - name: t\n    partition: 3\n", "line 3"),
        ("topics: [{name: t, config: {retention.ms: soon}}]", "topic t: "),
        (
            "records: [{topic: t, value: 1}, {topic: t, valu: 1}]",
            "record 2: unknown field `valu`",
        ),
        (
            "schemas: [{subject: s, file: gone.avsc}]",
            "schema s: cannot read",
        ),
        ("sql: SELECT * FROM gone;", "GONE"),
    ] {
        std::fs::write(&file, seed).unwrap();
        let reported = start(&["--seed", file.to_str().unwrap()]);
        assert!(
            reported.contains("seed.yaml: ") && reported.contains(problem),
            "{reported}"
        );
    }
    assert!(start(&["--override", "log.dirs=/data"]).contains("chooses log.dirs itself"));
    assert!(start(&["--override", "num.partitions=many"]).contains("num.partitions"));
    assert_eq!(std::fs::read_dir(home.path()).unwrap().count(), 1);
}

#[test]
fn a_seed_has_records_as_large_as_their_topic_takes() {
    let seed = json!({
        "topics": [{"name": "t", "config": {"max.message.bytes": 2_000_000}}],
        "records": [{"topic": "t", "value": "a".repeat(1_500_000)}],
    });
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, seed.to_string()).unwrap();
    let dev = Dev::start(&["--seed", file.path().to_str().unwrap()]);
    assert_eq!(
        dev.takes("consume t --from-beginning --until-end -f %V", ""),
        "1500000"
    );
}

#[test]
fn the_manual_s_seed_tells_its_whole_story() {
    let dev = Dev::start(&["--seed", "docs/use/shop.yaml"]);
    let events = dev.takes(r"consume events --from-beginning --until-end -f %k:%h:%v\n", "");
    assert!(
        events.contains("ada:source=web:{\"action\":\"login\",\"user_id\":123}\n"),
        "{events}"
    );
    assert_eq!(dev.json("group lag billing")[0]["lag"], 2);
    let purchase = dev.json("consume purchases --last 1 --until-end --decode");
    assert_eq!(
        purchase["value"],
        json!({"user_id": 123, "product": "bulb", "amount": 3.25})
    );
    until(|| dev.json("connector list")[0]["running"] == 1);
    until(|| {
        let rows = dev.run(&["sql"], "sql", "SELECT total FROM spending WHERE user_id = 123;");
        String::from_utf8_lossy(&rows.stdout).contains("27.75")
    });
}

#[test]
fn a_connector_is_set_from_any_ordinary_file_paused_and_deleted() {
    let dev = Dev::start(&[]);
    // Its topic gets no record, and its name needs escapes in a URL.
    let settings =
        json!({"connector.class": "ProgramSink", "program": "none", "topics": "t", "name": "a?b#"});
    let properties = "\u{feff}# A sink\r\nconnector.class = ProgramSink \r\nprogram: none\r\ntopics=t\r\n";
    for file in [
        settings.to_string(),
        json!({"name": "x", "config": settings}).to_string(),
        properties.to_owned(),
    ] {
        dev.takes("connector set a?b#", file);
        let output = dev.json("connector describe a?b#")["settings"].take();
        let pair = |row: &Value| (row["setting"].as_str().unwrap().to_owned(), row["value"].clone());
        assert_eq!(
            output.as_array().unwrap().iter().map(pair).collect::<Value>(),
            settings
        );
    }
    dev.takes("connector stop a?b#", "");
    until(|| dev.json("connector list")[0]["state"] == "STOPPED");
    for verb in ["pause", "resume", "restart --failed", "delete"] {
        dev.takes(&format!("connector {verb} a?b#"), "");
    }
    assert_eq!(dev.json("connector list")[0]["connector"], "a?b#");
    dev.takes("connector delete a?b# --execute", "");
    assert!(refused(dev.run(&["connect"], "connector pause a?b#", "")).contains("not found"));
    assert!(dev.takes("connector plugins", "").contains("S3SinkConnector"));
}

#[test]
fn a_connector_s_settings_may_be_as_large_as_the_manual_says() {
    let dev = Dev::start(&[]);
    let set = |name: &str, bytes: usize| {
        let settings = json!({"connector.class": "ProgramSink", "program": "none", "topics": "t", "list": "x".repeat(bytes)});
        dev.run(
            &["connect"],
            &format!("connector set {name}"),
            settings.to_string(),
        )
    };
    reported(set("large", 999_000));
    until(|| dev.json("connector list")[0]["tasks"] == 1);
    assert!(refused(set("larger", 1_000_000)).contains("may have 1000000 bytes"));
}

#[test]
fn a_dead_letter_may_be_as_large_as_its_record() {
    let mut command = Command::new("env");
    command.args(["CONNECT_PROGRAM_PATH=platform/connect/examples/programs", KLAMM]);
    let dev = Dev::start_by(command, &[]);
    let record = format!("no JSON {}\n", "x".repeat(300_000));
    dev.takes("produce large", &record);
    let settings = json!({
        "connector.class": "ProgramSink", "program": "sqlite.py", "database": ":memory:", "topics": "large",
        "value.converter": "org.apache.kafka.connect.json.JsonConverter",
        "errors.tolerance": "all", "errors.deadletterqueue.topic.name": "dead",
    });
    dev.takes("connector set sink", settings.to_string());
    until(|| {
        dev.run(&["bootstrap"], "consume dead --from-beginning --until-end", "")
            .stdout
            == record.as_bytes()
    });
}

#[test]
fn a_profile_names_the_cluster_unless_the_command_names_another() {
    let dev = Dev::start(&[]);
    let plain = |words: &str| dev.run(&[], words, "");
    let login = dev.home.path().join("login.properties");
    std::fs::write(&login, "security.protocol=UNKNOWN\n").unwrap();
    let (bootstrap, login) = (dev.at("bootstrap"), login.display());
    reported(plain(&format!(
        "profile set near --bootstrap {bootstrap} --connect {}",
        dev.at("connect")
    )));
    reported(plain(&format!(
        "profile set locked --bootstrap {bootstrap} --command-config {login}"
    )));
    reported(plain("topic create t --profile near"));
    reported(plain("connector --profile near list"));
    assert!(refused(plain("connector list --profile locked")).contains("--connect"));
    assert!(refused(plain("topic list --profile far")).contains("no profile far"));
    for part in ["connect", "sql", "admin"] {
        let words = format!("profile set far --bootstrap {bootstrap} --{part} http://me:secret@127.0.0.1:1");
        assert!(refused(plain(&words)).contains("stores no credentials"));
    }
    assert!(!reported(plain("profile list")).contains("secret"));

    reported(plain("profile use locked"));
    assert!(refused(plain("topic list")).contains("login.properties"));
    // Another cluster does not get the login of the current profile.
    reported(plain(&format!("topic list --bootstrap {bootstrap}")));
    reported(dev.run(&["bootstrap"], "topic list", ""));
    assert!(refused(dev.run(&["bootstrap"], "topic list --profile locked", "")).contains("login.properties"));

    reported(plain("profile use near"));
    assert!(reported(plain("topic describe t")).contains("PARTITION"));
    let left: Value = serde_json::from_str(&reported(plain("profile delete near --format json"))).unwrap();
    assert_eq!(
        (&left[0]["profile"], &left[0]["current"]),
        (&json!("locked"), &json!(false))
    );
}
