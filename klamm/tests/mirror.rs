//! `klamm mirror` between two brokers: what is copied, and what the switch opens.

use std::net::TcpListener;
use std::process::{Child, Command, Output, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use crate::running::{Broker, klamm, lines, next_with};

fn run(broker: &Broker, words: &str) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_klamm"));
    command
        .env_clear()
        .env("KLAMM_BOOTSTRAP", broker.address.to_string())
        .args(words.split(' '));
    command.output().unwrap()
}

#[track_caller]
fn says(broker: &Broker, words: &str) -> String {
    let output = run(broker, words);
    assert!(output.status.success(), "{words}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn a_switch_brings_records_settings_and_groups_and_opens_the_topic() {
    let (source, mirror) = (Broker::start(&[]), Broker::start(&[]));
    klamm(
        &source,
        "topic create orders --partitions 2 --config retention.ms=7200000",
        "",
    );
    klamm(
        &source,
        "produce orders --key-separator : --header a=b",
        "x:one\ny:two\nz:three\n",
    );
    klamm(
        &source,
        "group reset-offsets counting --topic orders --to-latest --execute",
        "",
    );
    klamm(&mirror, "topic create taken", "");
    klamm(&mirror, "produce taken", "own\n");
    klamm(&source, "topic create taken", "");

    let command = format!("mirror --from {} --switch --quiet-period 0", source.address);
    let output = run(&mirror, &command);
    let reported = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{reported}");
    assert!(
        reported.contains("topic taken is here already, and is not a mirror"),
        "{reported}"
    );
    let read = "consume orders --from-beginning --until-end --format json";
    let sorted = |broker| {
        let mut lines: Vec<String> = says(broker, read).lines().map(str::to_owned).collect();
        lines.sort();
        lines
    };
    assert_eq!(sorted(&source).len(), 3);
    assert_eq!(sorted(&mirror), sorted(&source));
    for words in [
        "group lag counting --format json",
        "config get --topic orders --format json",
    ] {
        assert_eq!(says(&mirror, words), says(&source, words));
    }
    klamm(&mirror, "produce orders", "four\n");

    let again = run(&mirror, "mirror --switch");
    assert_eq!(again.status.code(), Some(1));
    assert!(
        String::from_utf8(again.stderr)
            .unwrap()
            .contains("no topic is a mirror")
    );
}

/// A running `klamm mirror`. It ends with the test.
struct MirrorProcess(Child);

impl Drop for MirrorProcess {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn a_signal_ends_the_copy_well_and_a_switch_with_an_error() {
    for (words, code) in [(&["--switch"][..], 1), (&[][..], 0)] {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = silent.local_addr().unwrap().to_string();
        let mut command = Command::new(env!("CARGO_BIN_EXE_klamm"));
        command
            .env_clear()
            .env("KLAMM_BOOTSTRAP", &address)
            .args(["mirror", "--from", &address])
            .args(words)
            .stderr(Stdio::piped());
        let child = command.spawn().unwrap();
        // It listens for signals before it connects.
        let _connection = silent.accept().unwrap();
        kill_process(Pid::from_child(&child), Signal::TERM).unwrap();
        let output = child.wait_with_output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        let reported = String::from_utf8(output.stderr).unwrap();
        assert_eq!(
            reported.contains("stopped before the switch was complete"),
            code == 1,
            "{reported}"
        );
    }
}

#[test]
fn settings_are_followed_and_a_deletion_deletes_no_records() {
    let (source, mirror) = (Broker::start(&[]), Broker::start(&[]));
    let create = "topic create orders --config retention.ms=7200000 --config cleanup.policy=compact";
    klamm(&source, create, "");
    klamm(&source, "topic create gone", "");
    klamm(&source, "produce gone", "one\n");
    let mut command = Command::new(env!("CARGO_BIN_EXE_klamm"));
    command
        .env_clear()
        .env("KLAMM_BOOTSTRAP", mirror.address.to_string())
        .args(["mirror", "--from", &source.address.to_string()])
        .stderr(Stdio::piped());
    let mut following = MirrorProcess(command.spawn().unwrap());
    let reported = lines(following.0.stderr.take().unwrap());

    next_with(&reported, "the mirrors have caught up");
    klamm(
        &source,
        "config set --topic orders retention.ms=3600000 max.message.bytes=2000",
        "",
    );
    klamm(&source, "config unset --topic orders cleanup.policy", "");
    klamm(&source, "topic delete gone --execute", "");
    let told = next_with(&reported, "topic gone was deleted in the other cluster");
    let settings = "config get --topic orders retention.ms max.message.bytes --format json";
    assert_eq!(says(&mirror, settings), says(&source, settings));
    assert!(says(&mirror, "config get --topic orders cleanup.policy --format json").contains("\"delete\""));
    drop(following);
    assert_eq!(
        says(&mirror, "consume gone --from-beginning --until-end"),
        "one\n"
    );
    assert!(told.contains("`klamm mirror --switch --topic gone`"), "{told}");
    says(&mirror, "mirror --switch --topic gone");
    klamm(&mirror, "produce gone", "two\n");
}

const AUTHORIZER: &str = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";
const AS_SUPER_USER: &str = "super.users=User:ANONYMOUS";

/// The standard error of a command that ends with this exit code.
#[track_caller]
fn reports(broker: &Broker, words: &str, code: i32) -> String {
    let output = run(broker, words);
    assert_eq!(output.status.code(), Some(code), "{words}: {output:?}");
    String::from_utf8(output.stderr).unwrap()
}

/// Two columns of a list, as sorted `FIRST=SECOND` with spaces in between.
fn pairs(broker: &Broker, words: &str, first: &str, second: &str) -> String {
    let rows: Vec<serde_json::Value> =
        serde_json::from_str(&says(broker, &format!("{words} --format json"))).unwrap();
    let mut pairs = Vec::from_iter(rows.iter().map(|row| format!("{}={}", row[first], row[second])));
    pairs.sort();
    pairs.join(" ").replace('"', "").replace("User:", "")
}

#[test]
fn acls_and_quotas_are_copied_on_request_and_those_of_the_destination_stay() {
    let source = Broker::start(&[AUTHORIZER, AS_SUPER_USER]);
    let mirror = Broker::start(&[AUTHORIZER, AS_SUPER_USER, "allow.everyone.if.no.acl.found=true"]);
    let acls = || pairs(&mirror, "acl list", "principal", "permission");
    let quotas = || pairs(&mirror, "quota list", "user", "value");
    for words in [
        "topic create orders",
        "acl allow ann read --topic orders",
        "acl deny bob read --topic orders",
        "acl allow both read --topic orders",
        "quota set --user ann producer_byte_rate=1000",
        "quota set --user both producer_byte_rate=1000",
    ] {
        says(&source, words);
    }
    klamm(&source, "user set ann", "secret\n");
    for words in [
        "acl allow both read --topic orders",
        "acl allow own read --topic orders",
        "quota set --user both producer_byte_rate=7000",
    ] {
        says(&mirror, words);
    }
    let follow = format!("mirror --from {}", source.address);
    let once = format!("{follow} --copy-acls --copy-quotas --no-topics");
    let reported = reports(&mirror, &once, 0);
    assert!(reported.contains("`klamm user set`: ann\n"), "{reported}");
    assert!(
        reported.contains("have in the destination: quota producer_byte_rate of user=both\n"),
        "{reported}"
    );
    assert_eq!(acls(), "ann=allow bob=deny both=allow own=allow");
    assert_eq!(quotas(), "ann=1000.0 both=7000.0");

    // Another process knows the copies, and follows their sources.
    for words in [
        "acl delete bob read --topic orders --deny",
        "acl delete both read --topic orders",
        "quota set --user ann producer_byte_rate=2000",
        "quota remove --user both",
    ] {
        says(&source, words);
    }
    let mut command = crate::cli::command(&mirror, &format!("{follow} --copy-acls --copy-quotas"));
    let mut following = MirrorProcess(command.spawn().unwrap());
    next_with(&lines(following.0.stderr.take().unwrap()), "quotas: 1 copied");
    drop(following);
    assert_eq!(acls(), "ann=allow both=allow own=allow");
    assert_eq!(quotas(), "ann=2000.0 both=7000.0");

    says(&source, "acl allow new read --topic orders");
    says(&source, "acl delete ann read --topic orders");
    let switch = format!("{follow} --switch --quiet-period 0");
    let reported = reports(&mirror, &switch, 1);
    assert!(
        reported.contains("Add them with --copy-acls: ACL ALLOW User:new"),
        "{reported}"
    );
    reports(&mirror, &format!("{switch} --accept-missing acls,users"), 0);
    assert_eq!(acls(), "ann=allow both=allow own=allow");

    let reported = reports(&mirror, &once, 0);
    assert!(
        reported.contains("have switched to it: ACL ALLOW User:ann"),
        "{reported}"
    );
    assert_eq!(acls(), "ann=allow both=allow new=allow own=allow");

    // Everyone may use a topic without ACLs, and an ACL for all topics would end that.
    says(&mirror, "topic create local");
    says(&source, "acl allow auditor read --topic *");
    assert!(reports(&mirror, &once, 1).contains("topic local has no ACL here"));
    says(&mirror, "acl allow own read --topic local");
    let reported = reports(&mirror, &once, 0);
    assert!(
        reported.contains("which only the destination has: local\n"),
        "{reported}"
    );
}

#[test]
fn acls_that_cannot_be_copied_safely_fail_the_switch() {
    let secured = Broker::start(&[AUTHORIZER, "allow.everyone.if.no.acl.found=true"]);
    let (source, plain) = (Broker::start(&[AUTHORIZER, AS_SUPER_USER]), Broker::start(&[]));
    let copy = |from: &Broker| format!("mirror --from {} --copy-acls --no-topics", from.address);
    says(&source, "topic create orders");
    says(&source, "acl allow admin all --cluster");
    let switch = format!(
        "mirror --from {} --copy-acls --switch --quiet-period 0",
        source.address
    );
    let reported = reports(&plain, &switch, 1);
    assert!(
        reported.contains("acls: ACLs are not copied: the destination has no authorizer"),
        "{reported}"
    );
    assert!(reports(&secured, &copy(&plain), 0).contains("the source has no authorizer"));

    // The first ACL for the cluster would leave it to `admin` alone.
    assert!(reports(&secured, &copy(&source), 1).contains("the cluster has no ACL here"));
    says(&secured, "acl allow ANONYMOUS alter --cluster");
    says(&source, "acl deny ANONYMOUS all --cluster");
    assert!(reports(&secured, &copy(&source), 0).contains("would deny the user of this command"));
    says(&source, "acl deny * alter --cluster");
    assert!(
        reports(&secured, &copy(&source), 1).contains("would take ALTER on the cluster from User:ANONYMOUS")
    );
    assert_eq!(
        pairs(&secured, "acl list", "principal", "permission"),
        "ANONYMOUS=allow admin=allow"
    );

    let without_right = format!("mirror --from {} --copy-quotas --no-topics", secured.address);
    let reported = reports(&plain, &without_right, 1);
    assert!(
        reported.contains("quotas are not copied: in the source")
            && reported.contains("CLUSTER_AUTHORIZATION_FAILED"),
        "{reported}"
    );
}
