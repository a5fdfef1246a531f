//! Misspells, drops and mistypes each field of some examples, in a new object and in an edit. Kubernetes checks nothing
//! here, as with CRDs that keep all fields. If a reference CRD refuses the result, it must admit no other clients.
//!
//! The gate takes a sample from `example.yaml`, with our own CRDs as the reference. `tests/release strimzi` takes all fields
//! of that file and of Strimzi's examples, with Strimzi's CRDs. `KLAMM_SEED` chooses other mistakes.

mod schema;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use klamm_operator::fields;
use klamm_operator::object::{Kind, Object, ObjectId};
use serde_json::{Value, json};

use crate::fake_cluster::{FakeCluster, Random};
use crate::step;

/// How many changed objects the gate runs.
const SAMPLE_SIZE: usize = 16;

/// The schemas of `spec` that decide whether a change is a mistake.
type Schemas = BTreeMap<Kind, Value>;

/// An object of an example with one mistake.
struct Mutant {
    /// The object's index in the example.
    index: usize,
    spec: Value,
    mistake: String,
}

fn seed() -> u64 {
    let seed = std::env::var("KLAMM_SEED").map_or(0, |seed| seed.parse().unwrap());
    println!("seed {seed}");
    seed
}

fn kind_of(name: &Value) -> Option<Kind> {
    Kind::WATCHED[1..]
        .iter()
        .copied()
        .find(|kind| kind.is_declared() && name == kind.api().kind)
}

/// The objects in a file that the operator serves.
fn objects(text: &str) -> Vec<Object> {
    let documents: Vec<Value> = serde_saphyr::from_multiple(text).unwrap();
    let object = |mut json: Value| {
        json["metadata"]["namespace"] = json!("default");
        Object::new(kind_of(&json["kind"])?, json)
    };
    documents.into_iter().filter_map(object).collect()
}

/// Drops, doubles or changes one letter.
fn misspelt(word: &str, random: &mut Random) -> String {
    let mut letters: Vec<char> = word.chars().collect();
    let at = random.below(letters.len());
    match random.below(3) {
        0 => _ = letters.remove(at),
        1 => letters.insert(at, letters[at]),
        _ => letters[at] = if letters[at] == 'x' { 'y' } else { 'x' },
    }
    String::from_iter(letters)
}

/// Values of each other type.
fn mistyped(value: &Value) -> Vec<Value> {
    let others = [
        json!(value.to_string()),
        json!(""),
        json!(1),
        json!(false),
        json!([value]),
        json!([]),
        json!({}),
    ];
    let is_other = |other: &Value| std::mem::discriminant(other) != std::mem::discriminant(value);
    others.into_iter().filter(is_other).collect()
}

/// Each result of one mistake in a value, with its description.
fn mistakes(path: &str, value: &Value, random: &mut Random) -> Vec<(String, Value)> {
    let mut found = Vec::from_iter(
        mistyped(value)
            .into_iter()
            .map(|other| (format!("{path} is {other}"), other)),
    );
    if let Some(word) = value.as_str().filter(|word| !word.is_empty()) {
        let other = misspelt(word, random);
        found.push((format!("{path} is {other:?}"), json!(other)));
    }
    for (at, element) in value.as_array().into_iter().flatten().enumerate() {
        for (mistake, other) in mistakes(&format!("{path}[{at}]"), element, random) {
            let mut changed = value.clone();
            changed[at] = other;
            found.push((mistake, changed));
        }
    }
    for (name, field) in value.as_object().into_iter().flatten() {
        let mut without = value.clone();
        without.as_object_mut().unwrap().remove(name);
        let with = |name: &str, field: Value| {
            let mut changed = without.clone();
            changed[name] = field;
            changed
        };
        let (path, wrong) = (format!("{path}.{name}"), misspelt(name, random));
        found.push((format!("{path} is spelt {wrong}"), with(&wrong, field.clone())));
        let inside = mistakes(&path, field, random).into_iter();
        found.extend(inside.map(|(mistake, other)| (mistake, with(name, other))));
        found.push((format!("{path} is dropped"), without));
    }
    found
}

/// The mistakes in an example that the reference refuses.
fn mutants(example: &[Object], reference: &Schemas, random: &mut Random) -> Vec<Mutant> {
    let mut mutants = Vec::new();
    for (index, object) in example.iter().enumerate() {
        let (correct, mut schema) = (&object.json["spec"], reference[&object.id.kind].clone());
        // One of Strimzi's examples lacks required fields. Each of its changes would count as refused.
        if let Some(Value::Array(required)) = schema.get_mut("required") {
            required.retain(|name| correct.get(name.as_str().unwrap()).is_some());
        }
        assert!(schema::takes(&schema, correct), "{}", object.id);
        for (mistake, spec) in mistakes("spec", correct, random) {
            if !schema::takes(&schema, &spec) {
                let mistake = format!("{}: {mistake}", object.id);
                mutants.push(Mutant { index, spec, mistake });
            }
        }
    }
    mutants
}

/// A copy of `fake` that has settled with these objects.
fn with(fake: &FakeCluster, objects: &[Object]) -> FakeCluster {
    let mut fake = fake.clone();
    objects
        .iter()
        .for_each(|object| fake.replace(object.id.kind, object.json.clone()));
    let clusters = BTreeSet::from_iter(fake.objects.values().filter_map(Object::cluster));
    let is_settled =
        |fake: &mut FakeCluster| clusters.iter().filter(|cluster| !step(fake, cluster)).count() == 0;
    assert!(
        (0..50).any(|_| is_settled(&mut fake)),
        "there is always something to do"
    );
    fake
}

/// Each way in that exists, with all that decides whom it admits.
fn access(fake: &FakeCluster) -> BTreeSet<String> {
    let decides = |line: &&str| {
        [
            "listener",
            "sasl.",
            "ssl.client",
            "security.",
            "authorizer.",
            "super.users",
            "allow.everyone",
        ]
        .iter()
        .any(|start| line.starts_with(start) && !line.starts_with("sasl.password"))
    };
    let lines = |file: &str| json!(Vec::from_iter(file.lines().filter(decides)));
    let way_in = |object: &Object| {
        let spec = &object.json["spec"];
        let rules = match object.id.kind {
            Kind::ConfigMap => {
                let files = object.json["data"].as_object()?.iter();
                let brokers = files.filter(|(name, _)| name.ends_with(".properties"));
                json!(Vec::from_iter(
                    brokers.map(|(_, file)| lines(file.as_str().unwrap()))
                ))
            }
            Kind::Service | Kind::NetworkPolicy => spec.clone(),
            Kind::StatefulSet => spec["template"]["spec"]["containers"][0]["command"].clone(),
            Kind::Secret if object.label("strimzi.io/kind") == Some("KafkaUser") => {
                json!(Vec::from_iter(object.json["data"].as_object()?.keys()))
            }
            Kind::Secret => lines(&object.secret("client.properties")?),
            _ => return None,
        };
        Some(format!("{}: {rules}", object.id))
    };
    let mut ways = BTreeSet::from_iter(fake.objects.values().filter_map(way_in));
    for inside in fake.clusters.values().map(|brokers| &brokers.inside) {
        ways.extend(
            inside
                .passwords
                .keys()
                .map(|user| format!("the password of {user}")),
        );
        for principal in inside.acls.iter().map(|acl| &acl.principal) {
            let own = inside.acls.iter().filter(|acl| acl.principal == *principal);
            ways.insert(format!("{:?}", Vec::from_iter(own.map(ToString::to_string))));
        }
    }
    ways.extend(
        fake.connectors
            .iter()
            .map(|(name, connector)| format!("{name}: {:?}", connector.config)),
    );
    ways
}

/// Applies each mutant of an `example` to the `surroundings` that it is written for.
fn check(surroundings: &[Object], example: &[Object], mutants: &[Mutant]) {
    let empty = with(&FakeCluster::new(0), surroundings);
    let correct = with(&empty, example);
    let allowed = access(&correct);
    for mutant in mutants {
        let mut changed = example.to_vec();
        changed[mutant.index].json["spec"] = mutant.spec.clone();
        let edited = access(&with(&correct, &changed));
        assert!(
            edited == allowed,
            "in an edit, {}: {:#?}",
            mutant.mistake,
            &edited ^ &allowed
        );
        let more = &access(&with(&empty, &changed)) - &allowed;
        assert!(more.is_empty(), "in a new object, {}: {more:#?}", mutant.mistake);
    }
}

fn own_schemas() -> Schemas {
    BTreeMap::from_iter(
        Kind::WATCHED
            .into_iter()
            .filter_map(|kind| Some((kind, fields::schema(kind)?))),
    )
}

#[test]
fn no_mistake_that_our_crds_refuse_admits_another_client() {
    let mut random = Random(seed());
    let example = objects(include_str!("example.yaml"));
    let correct = with(&FakeCluster::new(0), &example);
    for object in &example {
        assert_eq!(
            correct.objects[&object.id].readiness()["status"],
            "True",
            "{}",
            object.id
        );
    }
    let mut mutants = mutants(&example, &own_schemas(), &mut random);
    assert!(mutants.len() > 500, "{}", mutants.len());
    for mutant in &mutants {
        let json = json!({ "spec": mutant.spec });
        let id: ObjectId = example[mutant.index].id.clone();
        assert!(
            fields::refusal(&Object { id, json }).is_some(),
            "{}",
            mutant.mistake
        );
    }
    let sample = Vec::from_iter((0..SAMPLE_SIZE).map(|_| mutants.swap_remove(random.below(mutants.len()))));
    check(&[], &example, &sample);
}

fn yaml_files(folder: &Path) -> BTreeSet<PathBuf> {
    let mut files = BTreeSet::new();
    for path in std::fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().path())
    {
        if path.is_dir() {
            files.extend(yaml_files(&path));
        } else if path.extension().is_some_and(|extension| extension == "yaml") {
            files.insert(path);
        }
    }
    files
}

/// The objects that one of Strimzi's examples needs and does not have.
fn surroundings(examples: &Path, file: &Path, example: &[Object]) -> Vec<Object> {
    let has = |kind| example.iter().any(|object| object.id.kind == kind);
    let read = |file: PathBuf| std::fs::read_to_string(file).ok().map(|text| objects(&text));
    let mut needed = Vec::new();
    if !has(Kind::Kafka) {
        let cluster = read(file.with_file_name("kafka.yaml"));
        needed.extend(
            cluster
                .or_else(|| read(examples.join("security/tls-auth/kafka.yaml")))
                .unwrap(),
        );
    }
    if has(Kind::Connector) && !has(Kind::Connect) {
        let mut workers = read(examples.join("connect/kafka-connect.yaml"))
            .unwrap()
            .remove(0);
        workers.json["metadata"]["annotations"] = json!({ "strimzi.io/use-connector-resources": "true" });
        needed.push(workers);
    }
    needed
}

#[test]
#[ignore = "needs a checkout of Strimzi in KLAMM_STRIMZI"]
fn no_mistake_that_strimzis_crds_refuse_admits_another_client() {
    let mut random = Random(seed());
    let checkout = PathBuf::from(std::env::var_os("KLAMM_STRIMZI").unwrap());
    let mut reference = Schemas::new();
    for file in yaml_files(&checkout.join("install/cluster-operator")) {
        if file.to_string_lossy().contains("-Crd-") {
            let definition: Value = serde_saphyr::from_str(&std::fs::read_to_string(file).unwrap()).unwrap();
            let version = definition["spec"]["versions"]
                .as_array()
                .unwrap()
                .iter()
                .find(|each| each["name"] == "v1");
            let kind = kind_of(&definition["spec"]["names"]["kind"]);
            reference.extend(kind.map(|kind| {
                (
                    kind,
                    version.unwrap()["schema"]["openAPIV3Schema"]["properties"]["spec"].clone(),
                )
            }));
        }
    }
    let own = objects(include_str!("example.yaml"));
    check(&[], &own, &mutants(&own, &reference, &mut random));
    let (examples, mut count) = (checkout.join("examples"), 0);
    for file in yaml_files(&examples) {
        let text = std::fs::read_to_string(&file).unwrap();
        if !text
            .lines()
            .any(|line| kind_of(&json!(line.strip_prefix("kind: "))).is_some())
        {
            continue;
        }
        let example = objects(&text);
        for object in &example {
            let is_valid = |schemas: &Schemas| schema::takes(&schemas[&object.id.kind], &object.json["spec"]);
            let is_served = fields::check(object)
                .refusals
                .iter()
                .all(|refusal| !refusal.contains("is not supported"));
            if is_served && is_valid(&reference) {
                assert!(
                    is_valid(&own_schemas()) && fields::refusal(object).is_none(),
                    "{}: {}",
                    file.display(),
                    object.id
                );
            }
        }
        let mutants = mutants(&example, &reference, &mut random);
        println!("{}: {} mistakes", file.display(), mutants.len());
        check(&surroundings(&examples, &file, &example), &example, &mutants);
        count += mutants.len();
    }
    println!("{count} mistakes in Strimzi's examples");
    assert!(count > 1000);
}
