//! Placeholders for secrets in settings: `${file:/run/secrets/db.properties:password}`, `${env:PASSWORD}`.
//!
//! As in Kafka, only providers in the worker's own settings (`config.providers`) are available: any client that may
//! create a connector can read everything that a provider gives.
//!
//! `${mounted:FILE}` is the operator's placeholder for a file in `secrets.directory`. Kubernetes brings such a file to each pod
//! at another time, so a worker that lacks it waits.

use std::io::ErrorKind;
use std::path::Path;

use crate::ConnectError;
use crate::settings::RawConfig;

/// Replaces all placeholders in settings. Text without a provider's name stays unchanged.
///
/// # Errors
/// [`ConnectError::Config`] if a provider does not have the secret, or may not give it; [`ConnectError::Unavailable`] if
/// a mounted file has not arrived yet.
pub(crate) fn resolve(raw_config: &RawConfig, worker: &RawConfig) -> Result<RawConfig, ConnectError> {
    let mut resolved = raw_config.clone();
    for (name, value) in &mut resolved {
        if value.contains("${") {
            *value = resolve_value(name, value, worker)?;
        }
    }
    Ok(resolved)
}

/// Makes one pass over the text, so that a secret may itself look like a placeholder.
fn resolve_value(name: &str, text: &str, worker: &RawConfig) -> Result<String, ConnectError> {
    let by_providers = |text: &str| {
        klamm_support::providers::resolve(text, worker)
            .map_err(|reason| ConnectError::Config(format!("{name}: {reason}")))
    };
    let mut resolved = String::new();
    let mut rest = text;
    while let Some(directory) = worker.get("secrets.directory")
        && let Some((before, after)) = rest.split_once("${mounted:")
        && let Some((file, behind)) = after.split_once('}')
    {
        resolved.push_str(&by_providers(before)?);
        resolved.push_str(&read_mounted(name, directory, file)?);
        rest = behind;
    }
    resolved.push_str(&by_providers(rest)?);
    Ok(resolved)
}

fn read_mounted(name: &str, directory: &str, file: &str) -> Result<String, ConnectError> {
    if file.is_empty() || file.starts_with('.') || file.contains('/') {
        return Err(ConnectError::Config(format!(
            "{name}: {file:?} is not the name of a mounted secret"
        )));
    }
    std::fs::read_to_string(Path::new(directory).join(file)).map_err(|error| match error.kind() {
        ErrorKind::NotFound => ConnectError::Unavailable(format!(
            "{name}: the copy of its Secret has not reached this worker yet, which can take two minutes"
        )),
        _ => ConnectError::Config(format!("{name}: {directory}/{file}: {error}")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn worker(directory: &Path) -> RawConfig {
        [
            ("config.providers", "file, env"),
            (
                "config.providers.file.class",
                "org.apache.kafka.common.config.provider.FileConfigProvider",
            ),
            (
                "config.providers.file.param.allowed.paths",
                directory.to_str().unwrap(),
            ),
            (
                "config.providers.env.class",
                "org.apache.kafka.common.config.provider.EnvVarConfigProvider",
            ),
            ("config.providers.env.param.allowlist.pattern", "CARGO_PKG_.*"),
        ]
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into()
    }

    #[test]
    fn a_mounted_secret_is_awaited_and_comes_from_its_directory_alone() {
        let directory = tempfile::tempdir().unwrap();
        let mut worker = worker(directory.path());
        worker.insert(
            "secrets.directory".to_owned(),
            directory.path().display().to_string(),
        );
        let resolved = |value: &str| resolve_value("x", value, &worker);
        assert!(resolved("${mounted:db}").unwrap_err().is_passing());
        std::fs::write(directory.path().join("db"), "${env:PATH} ").unwrap();
        assert_eq!(
            resolved("${env:CARGO_PKG_NAME}:${mounted:db}@").unwrap(),
            "klamm-connect-runtime:${env:PATH} @"
        );
        for file in ["", "..", "../db", "a/b"] {
            assert!(
                !resolved(&format!("${{mounted:{file}}}"))
                    .unwrap_err()
                    .is_passing(),
                "{file}"
            );
        }
    }

    #[test]
    fn secrets_take_the_place_of_their_names_where_the_worker_gives_them() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("db.properties");
        std::fs::write(
            &path,
            "\u{feff}password=old\r\n# secrets\r\npassword = s3\\=\\\r\n  cret \r\n",
        )
        .unwrap();
        let worker = worker(directory.path());
        let resolved = |value: &str| {
            let raw_config = [("x".to_owned(), value.to_owned())].into();
            resolve(&raw_config, &worker)
                .map(|resolved| resolved["x"].clone())
                .map_err(|error| error.to_string())
        };
        let file = format!("a${{file:{}:password}}b", path.display());
        assert_eq!(resolved(&file).unwrap(), "as3=cretb");
        assert_eq!(
            resolved("${env:CARGO_PKG_NAME}").unwrap(),
            "klamm-connect-runtime"
        );
        assert_eq!(
            resolved("${topic} ${other:x} ${").unwrap(),
            "${topic} ${other:x} ${"
        );
        assert!(resolved("${env:PATH}").unwrap_err().contains("does not give"));
        assert!(
            resolved("${file:/etc/passwd:root}")
                .unwrap_err()
                .contains("does not give")
        );
        assert!(
            resolved(&file.replace("password", "gone"))
                .unwrap_err()
                .contains("has no gone")
        );
    }
}
