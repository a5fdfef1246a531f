//! The Secret `NAME-klamm-login`, which brokers read when they start. It has the operator's own login for Connect and
//! the admin port, the password of the login that only reads metrics, and the values that settings take from other
//! Secrets. Prometheus gets the Secret `NAME-kafka-metrics`, which has only the login for metrics, and the
//! user's own certificate of the admin port.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::PodTemplateSpec;

use crate::layout::{ClusterLayout, OPERATOR_USER};
use crate::object::{Kind, Object, ObjectId};
use crate::plan::{ObservedState, Plan, Step};
use crate::secret_references::{
    SecretFiles, SecretReferences, add_provider, add_variables_provider, fingerprint,
};
use crate::secrets::{SecretGenerator, secret};
use crate::{http_certificate, pods, upgrade};

/// Where the Secret lies in a pod.
const FOLDER: &str = "/etc/klamm/login";
const PASSWORD: &str = "password";

/// The variable that tells a broker of the password.
const PASSWORD_FILE: &str = "KLAMM_OPERATOR_PASSWORD_FILE";

/// The same for the login that only reads metrics and health.
const METRICS_USER: &str = "klamm-metrics";
const METRICS_PASSWORD: &str = "metrics-password";
const METRICS_PASSWORD_FILE: &str = "KLAMM_METRICS_PASSWORD_FILE";

/// The annotation of a pod that changes with the password, so that the brokers restart with a new one.
const LOGIN: &str = "klamm/login";

/// The config provider that reads the copied values.
const PROVIDER: &str = "klamm-login";

/// The Secret of a `Kafka`.
pub(crate) fn secret_id(kafka: &Object) -> ObjectId {
    let name = format!("{}-klamm-login", kafka.id.name);
    ObjectId::new(Kind::Secret, &kafka.id.namespace, &name)
}

/// The name of the Secret for Prometheus.
pub(crate) fn metrics_secret_name(layout: &ClusterLayout) -> String {
    format!("{}-kafka-metrics", layout.name())
}

fn own_secret<'a>(observed: &'a ObservedState, kafka: &Object) -> Option<&'a Object> {
    let found = observed.objects.get(&secret_id(kafka));
    found.filter(|secret| !secret.is_foreign())
}

/// The operator's password, once it has one.
pub(crate) fn password(observed: &ObservedState, kafka: &Object) -> Option<String> {
    own_secret(observed, kafka)?.secret(PASSWORD)
}

/// Makes the brokers' settings take their values from the Secret. Returns the files that it needs for them.
///
/// # Errors
/// The first setting whose value is missing, or may not be read.
pub(crate) fn copy_secrets(
    observed: &ObservedState,
    kafka: &Object,
    settings: &mut BTreeMap<String, String>,
) -> Result<SecretFiles, String> {
    let placeholder = |file: &str| format!("${{{PROVIDER}:{FOLDER}:{file}}}");
    let files = SecretReferences::of_brokers(kafka).copy(observed, settings, placeholder)?;
    if !files.is_empty() {
        add_provider(settings, PROVIDER, "DirectoryConfigProvider");
    }
    add_variables_provider(settings);
    Ok(files)
}

/// Plans the Secret. Returns whether it has its content already.
pub(crate) fn plan(
    plan: &mut Plan,
    observed: &ObservedState,
    layout: &ClusterLayout,
    mut files: SecretFiles,
    generator: &mut dyn SecretGenerator,
) -> bool {
    let kafka = layout.kafka;
    let existing = own_secret(observed, kafka);
    if let Some(existing) = existing.filter(|existing| existing.secret(METRICS_PASSWORD).is_none()) {
        upgrade::separate_passwords(plan, kafka, existing, [PASSWORD, METRICS_PASSWORD], generator);
        return false;
    }
    files.insert("username".to_owned(), OPERATOR_USER.to_owned());
    for name in [PASSWORD, METRICS_PASSWORD] {
        let password = existing.and_then(|existing| existing.secret(name));
        files.insert(name.to_owned(), password.unwrap_or_else(|| generator.password()));
    }
    let mut for_metrics = vec![
        ("username", METRICS_USER.to_owned()),
        (PASSWORD, files[METRICS_PASSWORD].clone()),
    ];
    if let Ok(Some(certificate)) = http_certificate::read(observed, kafka) {
        for_metrics.push(("ca.crt", certificate.chain));
    }
    let Some(made) = secret(layout.metadata(&secret_id(kafka).name), files) else {
        return false;
    };
    if existing.is_none() {
        plan.add(&kafka.id, Step::Create(made));
        return false;
    }
    if let Some(for_metrics) = secret(layout.metadata(&metrics_secret_name(layout)), for_metrics) {
        plan.want(observed, &kafka.id, for_metrics);
    }
    plan.want(observed, &kafka.id, made)
}

/// Gives the brokers the Secret.
pub(crate) fn add(observed: &ObservedState, kafka: &Object, pods: &mut PodTemplateSpec) {
    let volume = pods::secret_volume("klamm-login", secret_id(kafka).name);
    pods::attach(
        pods,
        volume,
        FOLDER,
        PASSWORD_FILE,
        &format!("{FOLDER}/{PASSWORD}"),
    );
    pods::set_variable(
        pods,
        METRICS_PASSWORD_FILE,
        &format!("{FOLDER}/{METRICS_PASSWORD}"),
    );
    if let (Some(secret), Some(password)) = (own_secret(observed, kafka), password(observed, kafka)) {
        let annotations = pods
            .metadata
            .get_or_insert_default()
            .annotations
            .get_or_insert_default();
        annotations.insert(LOGIN.to_owned(), fingerprint(secret, PASSWORD, &password));
    }
}
