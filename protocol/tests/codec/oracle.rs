//! Random values have the same bytes as with Kafka's own generated classes, in both directions.
//!
//! `KLAMM_KAFKA` names a program. `$KLAMM_KAFKA oracle [--version V]` reads one JSON request per line, and responds to
//! each with a line: `{"op":"list"}`, `{"op":"random","name","version","seed"}` -> `json`, `hex`;
//! `{"op":"roundtrip","name","version","hex"}` -> `json`, `hex`. The default of `KLAMM_SEEDS` is 20. Versions that 4.x
//! has removed are tested with 3.9.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use klamm_protocol::{Decoder, Kind, Versions, frame};
use serde_json::{Value, json};

use crate::codecs::{self, Codec};
use crate::json::{self, Random};
use crate::vectors;

const LAST_WITH_OLD_VERSIONS: &str = "3.9.2";
const SEEDS: u64 = 20;
/// How many vectors are kept for each message and version, and their greatest length in bytes.
const VECTORS: usize = 2;
const MAX_VECTOR_BYTES: usize = 400;

#[test]
#[ignore = "needs an Apache Kafka: tests/run --all runs it"]
fn apache_kafka_encodes_random_values_alike() {
    let mut oracles = Oracle::start_all();
    let seeds = std::env::var("KLAMM_SEEDS").map_or(SEEDS, |s| s.parse().expect("KLAMM_SEEDS is a number"));
    let mut cases = 0;
    let mut unknown = Vec::new();
    for codec in codecs::all() {
        for version in codec.schema.versions.iter() {
            let Some(oracle) = oracles.iter_mut().find(|o| o.knows(codec.name(), version)) else {
                unknown.push(format!("{} {version}", codec.name()));
                continue;
            };
            for seed in 0..seeds {
                kafka_to_us(&codec, version, seed, oracle);
                us_to_kafka(&codec, version, seed, oracle);
                cases += 2;
            }
        }
    }
    assert!(
        unknown.is_empty(),
        "no Kafka that was asked has {}",
        unknown.join(", ")
    );
    eprintln!("{cases} random messages are Kafka's, byte for byte");
}

fn kafka_to_us(codec: &Codec, version: i16, seed: u64, oracle: &mut Oracle) {
    let name = codec.name();
    let question = json!({"op": "random", "name": name, "version": version, "seed": seed});
    let response = oracle.call(&question);
    let hex = response["hex"]
        .as_str()
        .unwrap_or_else(|| panic!("{question} -> {response}"));
    let bytes = json::from_hex(hex);
    let mut input = Decoder::new(bytes.clone());
    let read = json::read(codec.schema, version, &mut input).unwrap_or_else(|e| panic!("{question}: {e}"));
    assert!(
        same(&read, &response["json"]),
        "{question}\nours    {read}\nKafka's {}",
        response["json"]
    );
    let (written, left) = (codec.round_trip)(bytes, version).unwrap_or_else(|e| panic!("{question}: {e}"));
    assert_eq!((json::hex(&written).as_str(), left), (hex, 0), "{question}");
}

fn us_to_kafka(codec: &Codec, version: i16, seed: u64, oracle: &mut Oracle) {
    let name = codec.name();
    let value = json::random(codec.schema, version, &mut Random(seed));
    let bytes = json::write(codec.schema, version, &value);
    // A tagged field with its default value may be in `bytes`, but is left out elsewhere.
    let (written, left) = (codec.round_trip)(bytes, version)
        .unwrap_or_else(|e| panic!("{name} {version}, our seed {seed}: {e}\n{value}"));
    assert_eq!(left, 0, "{name} {version}, our seed {seed}");
    let read = json::read(codec.schema, version, &mut Decoder::new(written.clone())).expect("we wrote it");
    let hex = json::hex(&written);
    let question = json!({"op": "roundtrip", "name": name, "version": version, "hex": hex});
    let response = oracle.call(&question);
    assert!(
        same(&read, &response["json"]),
        "our seed {seed}, {question}\nours {read}\nKafka's {response}"
    );
    assert_eq!(response["hex"], hex, "our seed {seed}, {question}");
}

#[test]
#[ignore = "needs an Apache Kafka: tests/run --all runs it"]
fn apache_kafka_has_the_same_header_versions() {
    let mut oracles = Oracle::start_all();
    for oracle in &mut oracles {
        for api in oracle.call(&json!({"op": "list"}))["apis"]
            .as_array()
            .expect("a list of APIs")
        {
            for row in api["versions"].as_array().expect("a list of versions") {
                let number = |v: &Value| i16::try_from(v.as_i64().expect("a number")).expect("an int16");
                let (key, version) = (number(&api["key"]), number(&row["version"]));
                let ours = (
                    frame::request_header_version(key, version),
                    frame::response_header_version(key, version),
                );
                let theirs = (
                    Some(number(&row["requestHeader"])),
                    Some(number(&row["responseHeader"])),
                );
                assert_eq!(ours, theirs, "headers of {} {version}", api["name"]);
            }
        }
    }
}

#[test]
#[ignore = "needs an Apache Kafka: tests/run --all runs it"]
fn apache_kafka_writes_the_test_vectors() {
    let mut oracles = Oracle::start_all();
    let mut files = BTreeMap::new();
    for codec in codecs::all() {
        let kind = match codec.schema.kind {
            Kind::Request => "requests",
            Kind::Response => "responses",
            Kind::Header | Kind::Data => "stored",
        };
        let text: &mut String = files.entry(kind).or_default();
        for version in codec.schema.versions.iter() {
            let oracle = oracles.iter_mut().find(|o| o.knows(codec.name(), version));
            for hex in vectors_of(&codec, version, oracle.expect("some Kafka has it")) {
                writeln!(text, "{} {version} {hex}", codec.name()).expect("a String takes everything");
            }
        }
    }
    for (kind, text) in files {
        vectors::compare_or_update(kind, &text);
    }
}

/// The first few random messages that are short and different.
fn vectors_of(codec: &Codec, version: i16, oracle: &mut Oracle) -> Vec<String> {
    let mut kept: Vec<String> = Vec::new();
    for seed in 0..40 {
        let question = json!({"op": "random", "name": codec.name(), "version": version, "seed": seed});
        let response = oracle.call(&question);
        let hex = response["hex"]
            .as_str()
            .unwrap_or_else(|| panic!("{question} -> {response}"))
            .to_owned();
        // In a message of a few bytes, all arrays are empty.
        let telling = hex.len() > 16 || codec.schema.body.fields.len() < 3 || seed > 20;
        if telling && hex.len() <= 2 * MAX_VECTOR_BYTES && !kept.contains(&hex) {
            kept.push(hex);
        }
        if kept.len() == VECTORS {
            break;
        }
    }
    kept
}

/// Equal, except for the last digits of floating-point numbers.
fn same(ours: &Value, theirs: &Value) -> bool {
    match (ours, theirs) {
        (Value::Object(a), Value::Object(b)) => {
            a.len() == b.len() && a.iter().all(|(k, v)| b.get(k).is_some_and(|w| same(v, w)))
        }
        (Value::Array(a), Value::Array(b)) => a.len() == b.len() && a.iter().zip(b).all(|(v, w)| same(v, w)),
        (Value::Number(a), Value::Number(b)) if a.is_f64() || b.is_f64() => {
            let (a, b) = (a.as_f64().expect("a number"), b.as_f64().expect("a number"));
            (a - b).abs() <= a.abs() * 1e-12
        }
        _ => ours == theirs,
    }
}

/// A running Kafka oracle.
struct Oracle {
    process: Child,
    questions: ChildStdin,
    responses: BufReader<ChildStdout>,
    versions: BTreeMap<String, Versions>,
}

impl Oracle {
    /// The present Kafka, and the last one with the old versions.
    fn start_all() -> Vec<Oracle> {
        let program = std::env::var_os("KLAMM_KAFKA").expect("KLAMM_KAFKA names a launcher of Kafka");
        let arguments: [&[&str]; 2] = [&["oracle"], &["oracle", "--version", LAST_WITH_OLD_VERSIONS]];
        arguments
            .iter()
            .map(|arguments| Oracle::start(&program, arguments))
            .collect()
    }

    fn start(program: &std::ffi::OsStr, arguments: &[&str]) -> Oracle {
        let mut process = Command::new(program)
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap_or_else(|error| panic!("{}: {error}", program.display()));
        let questions = process.stdin.take().expect("it is piped");
        let responses = BufReader::new(process.stdout.take().expect("it is piped"));
        let mut oracle = Oracle {
            process,
            questions,
            responses,
            versions: BTreeMap::new(),
        };
        let list = oracle.call(&json!({"op": "list"}));
        for schema in list["schemas"]
            .as_array()
            .unwrap_or_else(|| panic!("no schemas: {list}"))
        {
            let text = schema["versions"].as_str().expect("versions are text");
            let number = |s: &str| s.parse().unwrap_or_else(|_| panic!("no versions: {text}"));
            let versions = match text.split_once('-') {
                _ if text == "none" => Versions::NONE,
                Some((min, max)) => Versions {
                    min: number(min),
                    max: number(max),
                },
                None => Versions {
                    min: number(text),
                    max: number(text),
                },
            };
            oracle
                .versions
                .insert(schema["name"].as_str().expect("a name").to_owned(), versions);
        }
        oracle
    }

    fn knows(&self, name: &str, version: i16) -> bool {
        self.versions
            .get(name)
            .is_some_and(|versions| versions.contains(version))
    }

    fn call(&mut self, question: &Value) -> Value {
        writeln!(self.questions, "{question}").expect("the oracle reads");
        let mut line = String::new();
        self.responses.read_line(&mut line).expect("the oracle answers");
        serde_json::from_str(&line).unwrap_or_else(|error| panic!("{question} -> {line:?}: {error}"))
    }
}

impl Drop for Oracle {
    fn drop(&mut self) {
        // Kill it, as it may still be writing after a failure.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
