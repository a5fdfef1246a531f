//! Placeholders for secrets in settings: `${file:/run/secrets/db.properties:password}`, `${env:PASSWORD}`.
//!
//! As in Kafka, only providers in the worker's own settings (`config.providers`) are available: any client that may
//! create a connector can read everything that a provider gives.

use std::path::Path;

use crate::ConnectError;
use crate::settings::Given;

/// Replaces all placeholders in settings. Text without a provider's name stays unchanged.
///
/// # Errors
/// [`ConnectError::Config`] if a provider does not have the secret, or may not give it.
pub fn resolve(given: &Given, worker: &Given) -> Result<Given, ConnectError> {
    let mut resolved = given.clone();
    for (name, value) in &mut resolved {
        if value.contains("${") {
            *value = replaced(value, worker)
                .map_err(|reason| ConnectError::Config(format!("{name}: {reason}")))?;
        }
    }
    Ok(resolved)
}

fn replaced(text: &str, worker: &Given) -> Result<String, String> {
    let mut out = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once("${") {
        out.push_str(before);
        let Some((reference, behind)) = after.split_once('}') else {
            out.push_str("${");
            rest = after;
            continue;
        };
        match provided(reference, worker)? {
            Some(secret) => out.push_str(&secret),
            None => out.push_str(&format!("${{{reference}}}")),
        }
        rest = behind;
    }
    out.push_str(rest);
    Ok(out)
}

fn provided(reference: &str, worker: &Given) -> Result<Option<String>, String> {
    let Some((provider, what)) = reference.split_once(':') else {
        return Ok(None);
    };
    let named = worker.get("config.providers").map_or("", String::as_str);
    if !named.split(',').any(|name| name.trim() == provider) {
        return Ok(None);
    }
    let option = |name: &str| worker.get(&format!("config.providers.{provider}.{name}"));
    let class = option("class").map_or("", String::as_str);
    match class.rsplit('.').next().unwrap_or(class) {
        "FileConfigProvider" => {
            let (path, key) = what.rsplit_once(':').ok_or("PATH:KEY is wanted")?;
            let text = read(path, option("param.allowed.paths"))?;
            let properties = klamm_client::properties::parse(path, text.as_bytes())?;
            let found = properties.into_iter().rfind(|property| property.name == key);
            let found = found.ok_or_else(|| format!("{path} has no {key}"))?;
            Ok(Some(found.value.trim().to_owned()))
        }
        "DirectoryConfigProvider" => {
            let (directory, file) = what.rsplit_once(':').ok_or("DIRECTORY:FILE is wanted")?;
            read(&format!("{directory}/{file}"), option("param.allowed.paths")).map(Some)
        }
        "EnvVarConfigProvider" => {
            let variable = what.trim_start_matches(':');
            if let Some(pattern) = option("param.allowlist.pattern") {
                let pattern =
                    regex::Regex::new(&format!("^(?:{pattern})$")).map_err(|error| error.to_string())?;
                if !pattern.is_match(variable) {
                    return Err(format!("the worker does not give {variable}"));
                }
            }
            std::env::var(variable)
                .map(Some)
                .map_err(|_| format!("there is no variable {variable}"))
        }
        _ => Err(format!("the worker has no provider {class}")),
    }
}

fn read(path: &str, allowed: Option<&String>) -> Result<String, String> {
    let real = std::fs::canonicalize(path).map_err(|error| format!("{path}: {error}"))?;
    let inside = |folder: &str| {
        Path::new(folder)
            .canonicalize()
            .is_ok_and(|folder| real.starts_with(folder))
    };
    if allowed.is_some_and(|allowed| !allowed.split(',').map(str::trim).any(inside)) {
        return Err(format!("the worker does not give {path}"));
    }
    klamm_client::read_setting_text(real).map_err(|error| format!("{path}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn worker(directory: &Path) -> Given {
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
            let given = [("x".to_owned(), value.to_owned())].into();
            resolve(&given, &worker)
                .map(|resolved| resolved["x"].clone())
                .map_err(|error| error.to_string())
        };
        let file = format!("a${{file:{}:password}}b", path.display());
        assert_eq!(resolved(&file).unwrap(), "as3=cretb");
        assert_eq!(resolved("${env:CARGO_PKG_NAME}").unwrap(), "klamm-connect");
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
