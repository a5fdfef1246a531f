//! Fills in the placeholders of Kafka's `config.providers` at the start. The broker reads keys and their passwords again.

use std::collections::BTreeMap;

use klamm_broker::config::{Assignment, ConfigError};
use klamm_protocol::CollectMap;
use klamm_support::providers;

const LIST: &str = "config.providers";

/// The prefix of each provider's class and parameters.
const PREFIX: &str = "config.providers.";

/// What the broker needs to read settings from their providers again.
pub(crate) struct ProvidedSettings {
    /// The providers' own settings.
    pub declared: BTreeMap<String, String>,
    /// The settings that had placeholders, as they were written.
    pub written: BTreeMap<String, String>,
}

impl ProvidedSettings {
    /// The error with a setting's placeholder in place of its value, which may be a secret.
    pub(crate) fn hide_value(&self, error: &ConfigError, assignments: &[Assignment]) -> ConfigError {
        let mut error = error.clone();
        let set = assignments.iter().rfind(|set| set.name == error.name);
        let value = set.map(|set| set.value.trim()).filter(|value| !value.is_empty());
        if let Some((value, written)) = value.zip(self.written.get(&error.name)) {
            error.problem = error.problem.replacen(value, written, 1);
        }
        error
    }
}

/// Replaces placeholders such as `${file:/run/secrets/kafka:password}`, and takes out the providers' own settings.
///
/// # Errors
/// The first setting whose provider does not give the value. The placeholder itself must not become a password.
pub(crate) fn resolve(assignments: &mut Vec<Assignment>) -> Result<ProvidedSettings, String> {
    let declared = assignments.iter().filter(|set| set.name.starts_with(LIST));
    let declared = declared
        .map(|set| (set.name.clone(), set.value.trim().to_owned()))
        .collect_map();
    assignments.retain(|set| !set.name.starts_with(PREFIX));
    // The file of a setting that a later one overrides need not exist.
    let last = assignments
        .iter_mut()
        .map(|set| (set.name.clone(), set))
        .collect_map();
    let mut written = BTreeMap::new();
    for set in last.into_values() {
        let resolved = providers::resolve(&set.value, &declared);
        let resolved = resolved.map_err(|problem| format!("{}: {}: {problem}", set.origin, set.name))?;
        if resolved != set.value {
            written.insert(set.name.clone(), std::mem::replace(&mut set.value, resolved));
        }
    }
    Ok(ProvidedSettings { declared, written })
}

#[cfg(test)]
mod tests {
    use klamm_broker::config::Origin;

    use super::*;

    #[test]
    fn an_error_shows_the_placeholder_and_not_its_value() {
        let pairs = [
            ("config.providers", "env"),
            ("config.providers.env.class", "EnvVarConfigProvider"),
            ("num.partitions", "${env:CARGO_PKG_NAME}"),
        ];
        let mut assignments = Vec::from(pairs.map(|(name, value)| Assignment {
            name: name.to_owned(),
            value: value.to_owned(),
            origin: Origin::CommandLine,
        }));
        let provided = resolve(&mut assignments).unwrap();
        let errors = klamm_broker::config::load(&assignments, None).unwrap_err();
        let problem = provided.hide_value(&errors[0], &assignments).problem;
        assert!(
            problem.starts_with("${env:CARGO_PKG_NAME} is not a value"),
            "{problem}"
        );
    }

    #[test]
    fn a_placeholder_gets_its_value_or_stops_the_start() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("secrets"), "alice=wonderland\n").unwrap();
        std::fs::write(folder.path().join("key"), "pem").unwrap();
        let resolved = |value: &str| {
            let value = value.replace("DIR", folder.path().to_str().unwrap());
            let pairs = [
                ("ssl.key.password", "${file:/missing:overridden}"),
                ("config.providers", "file, dir,env,vault"),
                (
                    "config.providers.file.class",
                    "org.apache.kafka.common.config.provider.FileConfigProvider",
                ),
                ("config.providers.dir.class", "DirectoryConfigProvider"),
                ("config.providers.env.class", "EnvVarConfigProvider"),
                ("config.providers.vault.class", "com.example.VaultProvider"),
                ("ssl.key.password", &value),
            ];
            let mut assignments = Vec::from(pairs.map(|(name, value)| Assignment {
                name: name.to_owned(),
                value: value.to_owned(),
                origin: Origin::CommandLine,
            }));
            resolve(&mut assignments)?;
            assert_eq!(assignments.len(), 3);
            Ok::<_, String>(assignments.remove(2).value)
        };
        let all = resolved("${file:DIR/secrets:alice} ${dir:DIR:key} ${env:CARGO_PKG_NAME} ${other:x}");
        assert_eq!(all.unwrap(), "wonderland pem klamm ${other:x}");
        for (value, words) in [
            ("${file:DIR/secrets:bob}", "has no bob"),
            ("${dir:DIR:missing}", "missing"),
            ("${vault:a:b}", "VaultProvider"),
        ] {
            let problem = resolved(value).unwrap_err();
            assert!(
                problem.contains("ssl.key.password") && problem.contains(words),
                "{problem}"
            );
        }
    }
}
