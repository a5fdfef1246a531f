//! The Secret `NAME-kafka-storage`, whose entries are variables of the brokers: the bucket of the tier, and its keys.
//!
//! It is found by its name, since neither Strimzi's `Kafka` nor Hikube's has a field for it.

use std::collections::BTreeSet;

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::prelude::BASE64_STANDARD as BASE64;
use k8s_openapi::api::core::v1::{EnvVar, EnvVarSource, PodTemplateSpec, SecretKeySelector};
use serde_json::{Value, json};

use crate::object::{Kind, Object, ObjectId};
use crate::plan::ObservedState;
use crate::status::Warning;

/// The annotation of a pod with a hash of the entries. Brokers read variables only at the start.
const ENTRIES: &str = "klamm/storage";

/// The allowed settings. `instance.credentials` is not among them: the right to write a Secret must give neither other
/// settings nor the machine's role.
const SETTINGS: [&str; 5] = ["URL", "ENDPOINT", "REGION", "ACCESS_KEY_ID", "SECRET_ACCESS_KEY"];
const CLOUDS: [&str; 3] = ["AWS_", "AZURE_", "GOOGLE_"];

/// Brokers with empty disks restore a backup from that bucket. They take no settings from it.
const RESTORE: &str = "KLAMM_RESTORE";

/// Follows the name of a `Kafka` in that of its Secret.
pub(crate) const SECRET_SUFFIX: &str = "-kafka-storage";

/// The Secret of a `Kafka`, which need not exist.
pub(crate) fn user_secret(kafka: &Object) -> ObjectId {
    let name = format!("{}{SECRET_SUFFIX}", kafka.id.name);
    ObjectId::new(Kind::Secret, &kafka.id.namespace, &name)
}

/// Gives the brokers the variables, and restarts them when these change.
///
/// A Secret that is missing from the observed state changes nothing: it may only have been unreadable, and brokers that
/// restarted without their bucket could not serve the records in it. The variables are optional, so a pod still starts
/// without it.
pub(crate) fn add(observed: &ObservedState, kafka: &Object, pods: &mut PodTemplateSpec) {
    let id = user_secret(kafka);
    let found = observed
        .objects
        .get(&id)
        .map_or_else(|| in_use(observed, &id), declared);
    let Some((names, hash)) = found else { return };
    let metadata = pods.metadata.get_or_insert_default();
    metadata
        .annotations
        .get_or_insert_default()
        .insert(ENTRIES.to_owned(), hash);
    for container in pods.spec.iter_mut().flat_map(|spec| &mut spec.containers) {
        let variables = container.env.get_or_insert_default();
        for name in &names {
            if variables.iter().all(|own| own.name != *name) {
                variables.push(variable(&id, name));
            }
        }
    }
}

/// Warns of entries that are ignored, and of a Secret that the brokers use and that is gone.
pub(crate) fn warning(observed: &ObservedState, kafka: &Object) -> Option<Warning> {
    let id = user_secret(kafka);
    let problem = match observed.objects.get(&id) {
        Some(secret) => {
            let (name, _) = entries(secret).find(|(name, _)| !is_supported(name))?;
            format!("has the entry {name}, which is ignored: it is no variable of a bucket or its keys")
        }
        None => {
            in_use(observed, &id)?;
            "is missing, so a broker that restarts has no bucket. To do without one, create it empty"
                .to_owned()
        }
    };
    Some(Warning {
        reason: "StorageSecret".to_owned(),
        message: format!("the Secret {} {problem}", id.name),
    })
}

fn is_supported(name: &str) -> bool {
    let setting = name.strip_prefix("KAFKA_KLAMM_STORAGE_");
    setting.is_some_and(|setting| SETTINGS.contains(&setting))
        || name == RESTORE
        || CLOUDS.iter().any(|cloud| name.starts_with(cloud))
}

fn entries(secret: &Object) -> impl Iterator<Item = (&String, &Value)> {
    secret.json["data"].as_object().into_iter().flatten()
}

/// The names of the variables in a Secret, and their hash; `None` if there are none.
fn declared(secret: &Object) -> Option<(BTreeSet<String>, String)> {
    let supported = Vec::from_iter(entries(secret).filter(|(name, _)| is_supported(name)));
    // Users that may read only pods lack the id, so they cannot test guesses of a key against the hash.
    let salted = json!([secret.json["metadata"]["uid"], supported]).to_string();
    let names = BTreeSet::from_iter(supported.iter().map(|(name, _)| (*name).clone()));
    (!names.is_empty()).then(|| (names, BASE64.encode(digest(&SHA256, salted.as_bytes()))))
}

/// The names and the hash of the variables that the running brokers have.
fn in_use(observed: &ObservedState, secret: &ObjectId) -> Option<(BTreeSet<String>, String)> {
    observed.pools().find_map(|pool| {
        let pods = &pool.json["spec"]["template"];
        let hash = pods["metadata"]["annotations"][ENTRIES].as_str()?;
        let variables = pods["spec"]["containers"][0]["env"].as_array()?.iter();
        let names = variables
            .filter(|each| each["valueFrom"]["secretKeyRef"]["name"] == secret.name)
            .filter_map(|each| each["name"].as_str().map(str::to_owned));
        Some((names.collect(), hash.to_owned()))
    })
}

fn variable(secret: &ObjectId, name: &str) -> EnvVar {
    let entry = SecretKeySelector {
        name: secret.name.clone(),
        key: name.to_owned(),
        optional: Some(true),
    };
    EnvVar {
        name: name.to_owned(),
        value: None,
        value_from: Some(EnvVarSource {
            secret_key_ref: Some(entry),
            ..EnvVarSource::default()
        }),
    }
}
