//! `${secrets:NAMESPACE/NAME:KEY}`, the placeholder of Strimzi's config provider for the Secrets of Kubernetes.
//!
//! Pods have no right to read Secrets. So the operator copies each value into a Secret that they mount, and gives them
//! the placeholder of that file. The value itself gets into no ConfigMap, no topic and no response of Connect.
//!
//! A file's name changes with its value. So a changed Secret changes the settings, which restarts a connector or the
//! brokers, and nothing restarts with an outdated file.

use std::collections::BTreeMap;

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use serde_json::{Value, json};

use crate::object::{Kind, Object, ObjectId};
use crate::plan::ObservedState;
use crate::secrets::matching_texts;
use crate::storage;

/// The names that the provider has without a declaration, and the end of its class.
const DEFAULT_PROVIDERS: [&str; 2] = ["secrets", "strimzisecrets"];
const CLASS: &str = "KubernetesSecretConfigProvider";

/// Strimzi gives its pods a provider of this name, which reads their variables.
const VARIABLES_PROVIDER: &str = "strimzienv";

/// The bytes of a hash in the name of a file.
const HASH_BYTES: usize = 12;

/// Copied values, by the names of their files.
pub(crate) type SecretFiles = BTreeMap<String, String>;

/// The parts of a placeholder.
struct SecretReference<'a> {
    namespace: &'a str,
    name: &'a str,
    key: &'a str,
}

/// The placeholders in the settings of one namespace.
pub(crate) struct SecretReferences<'a> {
    namespace: &'a str,
    /// The settings that declare config providers.
    providers: &'a Value,
}

impl<'a> SecretReferences<'a> {
    /// Those in the settings of a `Kafka`.
    pub(crate) fn of_brokers(kafka: &'a Object) -> SecretReferences<'a> {
        SecretReferences {
            namespace: &kafka.id.namespace,
            providers: &kafka.json["spec"]["kafka"]["config"],
        }
    }

    /// Those in the connectors of a `KafkaConnect` or a `Kafka`, and in the login of a `KafkaConnect` or a `KafkaBridge`.
    pub(crate) fn of_connectors(home: &'a Object) -> SecretReferences<'a> {
        SecretReferences {
            namespace: &home.id.namespace,
            providers: &home.json["spec"]["config"],
        }
    }

    /// The Secrets that the free-form settings of an object name.
    pub(crate) fn secrets(&self, settings: &Value) -> Vec<ObjectId> {
        let mut ids = Vec::new();
        for (_, value) in settings.as_object().into_iter().flatten() {
            // A list is joined later, and its JSON has the same placeholders. `copy` reports the errors.
            let _ = self.replace(&value.to_string(), |reference| {
                ids.extend(self.id(reference).ok());
                Ok(String::new())
            });
        }
        ids
    }

    /// Replaces the placeholders in settings by what `placeholder` returns for the name of a file. Returns those files.
    ///
    /// # Errors
    /// The first setting whose value is missing, or may not be read.
    pub(crate) fn copy(
        &self,
        observed: &ObservedState,
        settings: &mut BTreeMap<String, String>,
        placeholder: impl Fn(&str) -> String,
    ) -> Result<SecretFiles, String> {
        let mut files = SecretFiles::new();
        self.replace_all(settings, |reference| {
            let (secret, text) = self.read(observed, reference)?;
            let file = file_name(secret, reference.key, &text);
            let replacement = placeholder(&file);
            files.insert(file, text);
            Ok(replacement)
        })?;
        Ok(files)
    }

    /// Replaces the placeholders by their values, in settings that go into a Secret.
    ///
    /// # Errors
    /// The first setting whose value is missing, or may not be read.
    pub(crate) fn insert_values(
        &self,
        observed: &ObservedState,
        settings: &mut BTreeMap<String, String>,
    ) -> Result<(), String> {
        self.replace_all(settings, |reference| Ok(self.read(observed, reference)?.1))
    }

    fn replace_all(
        &self,
        settings: &mut BTreeMap<String, String>,
        mut replacement: impl FnMut(&SecretReference) -> Result<String, String>,
    ) -> Result<(), String> {
        for (setting, value) in settings {
            let replaced = self.replace(value, &mut replacement);
            *value = replaced.map_err(|problem| format!("config: {setting}: {problem}"))?;
        }
        Ok(())
    }

    fn replace(
        &self,
        text: &str,
        mut replacement: impl FnMut(&SecretReference) -> Result<String, String>,
    ) -> Result<String, String> {
        let mut replaced = String::new();
        let mut rest = text;
        while let Some((before, after)) = rest.split_once("${") {
            replaced.push_str(before);
            let inside = after.split_once('}');
            match inside.and_then(|(inside, behind)| Some((self.parse(inside)?, behind))) {
                Some((reference, behind)) => {
                    replaced.push_str(&replacement(&reference)?);
                    rest = behind;
                }
                None => {
                    replaced.push_str("${");
                    rest = after;
                }
            }
        }
        Ok(replaced + rest)
    }

    /// `None` for the placeholder of another provider.
    fn parse<'t>(&'t self, inside: &'t str) -> Option<SecretReference<'t>> {
        let (provider, rest) = inside.split_once(':')?;
        let (path, key) = rest.split_once(':')?;
        let is_ours = match self.providers[format!("config.providers.{provider}.class")].as_str() {
            Some(class) => class.trim().ends_with(CLASS),
            // A variable of the pod may have given this name to a provider of files.
            None => DEFAULT_PROVIDERS.contains(&provider) && !path.starts_with(['/', '.']),
        };
        let (namespace, name) = path.split_once('/').unwrap_or((self.namespace, path));
        is_ours.then_some(SecretReference { namespace, name, key })
    }

    fn id(&self, reference: &SecretReference) -> Result<ObjectId, String> {
        let SecretReference { namespace, name, .. } = *reference;
        if namespace != self.namespace {
            return Err(format!(
                "the Secret {namespace}/{name} is outside of the namespace {}",
                self.namespace
            ));
        }
        let is_alphanumeric = |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit();
        let is_allowed = |letter: char| is_alphanumeric(letter) || matches!(letter, '-' | '.');
        match name.starts_with(is_alphanumeric) && name.chars().all(is_allowed) {
            true => Ok(ObjectId::new(Kind::Secret, namespace, name)),
            false => Err(format!("{name:?} is not the name of a Secret")),
        }
    }

    fn read<'s>(
        &self,
        observed: &'s ObservedState,
        reference: &SecretReference,
    ) -> Result<(&'s Object, String), String> {
        let id = self.id(reference)?;
        let secret = observed
            .objects
            .get(&id)
            .ok_or_else(|| format!("there is no {id}"))?;
        if is_reserved(secret) {
            return Err(format!(
                "{id} has the keys of a cluster or of a ServiceAccount, and is not copied"
            ));
        }
        let text = matching_texts(secret, reference.key);
        let text = text.ok_or_else(|| format!("there is no text {:?} in {id}", reference.key))?;
        Ok((secret, text))
    }
}

/// The right to declare a connector must not give the identity of a broker, of the operator or of a ServiceAccount. Nor
/// must it give the keys of a cluster's bucket, which has the records of all topics and the backups of the metadata.
fn is_reserved(secret: &Object) -> bool {
    let name = &secret.id.name;
    let is_internal = matches!(
        secret.label("strimzi.io/kind"),
        Some("Kafka" | "KafkaConnect" | "KafkaBridge")
    );
    (is_internal && !name.ends_with("-ca-cert"))
        || name.ends_with("-cluster-ca")
        || name.ends_with("-clients-ca")
        || name.ends_with(storage::SECRET_SUFFIX)
        || secret.json["type"] == "kubernetes.io/service-account-token"
}

/// Declares a config provider of Kafka in some settings. `class` is without its package.
pub(crate) fn add_provider(settings: &mut BTreeMap<String, String>, name: &str, class: &str) {
    let providers = settings.entry("config.providers".to_owned()).or_default();
    if !providers.is_empty() {
        providers.push(',');
    }
    providers.push_str(name);
    settings.insert(
        format!("config.providers.{name}.class"),
        format!("org.apache.kafka.common.config.provider.{class}"),
    );
}

/// Declares the [`VARIABLES_PROVIDER`], if one of the settings uses it.
pub(crate) fn add_variables_provider(settings: &mut BTreeMap<String, String>) {
    let is_used = settings
        .values()
        .any(|value| value.contains(&format!("${{{VARIABLES_PROVIDER}:")));
    if is_used && !settings.contains_key(&format!("config.providers.{VARIABLES_PROVIDER}.class")) {
        add_provider(settings, VARIABLES_PROVIDER, "EnvVarConfigProvider");
    }
}

/// Whether a file has a value from the Secret of this name.
pub(crate) fn is_copy_of(file: &str, secret: &str) -> bool {
    file.rsplit_once('.')
        .is_some_and(|(start, _)| start == format!("{secret:.100}"))
}

fn file_name(secret: &Object, key: &str, text: &str) -> String {
    format!("{:.100}.{}", secret.id.name, fingerprint(secret, key, text))
}

/// A text that changes with an entry of a Secret. Users that may not read the Secret lack its id, so they cannot test
/// guesses of the value against it.
pub(crate) fn fingerprint(secret: &Object, key: &str, text: &str) -> String {
    let salted = json!([secret.json["metadata"]["uid"], key, text]).to_string();
    BASE64.encode(&digest(&SHA256, salted.as_bytes()).as_ref()[..HASH_BYTES])
}
