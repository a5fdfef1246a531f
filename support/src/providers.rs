//! Kafka's config providers (KIP-421): placeholders for secrets in settings, such as
//! `${file:/run/secrets/db.properties:password}` and `${env:PASSWORD}`.

use std::collections::BTreeMap;
use std::path::Path;

/// Replaces the placeholders in a text. `settings` declares the providers. A placeholder without the name of one of
/// them stays unchanged.
///
/// # Errors
/// If a provider does not have the secret, or is not allowed to read it.
pub fn resolve(text: &str, settings: &BTreeMap<String, String>) -> Result<String, String> {
    let mut out = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once("${") {
        out.push_str(before);
        let Some((reference, behind)) = after.split_once('}') else {
            out.push_str("${");
            rest = after;
            continue;
        };
        match look_up_secret(reference, settings)? {
            Some(secret) => out.push_str(&secret),
            None => out.push_str(&format!("${{{reference}}}")),
        }
        rest = behind;
    }
    out.push_str(rest);
    Ok(out)
}

fn look_up_secret(reference: &str, settings: &BTreeMap<String, String>) -> Result<Option<String>, String> {
    let Some((provider, what)) = reference.split_once(':') else {
        return Ok(None);
    };
    let named = settings.get("config.providers").map_or("", String::as_str);
    if !named.split(',').any(|name| name.trim() == provider) {
        return Ok(None);
    }
    let option = |name: &str| settings.get(&format!("config.providers.{provider}.{name}"));
    let class = option("class").map_or("", String::as_str);
    match class.rsplit('.').next().unwrap_or(class) {
        "FileConfigProvider" => {
            let (path, key) = what.rsplit_once(':').ok_or("PATH:KEY is wanted")?;
            let text = read(path, option("param.allowed.paths"))?;
            let properties = crate::properties::parse(path, text.as_bytes())?;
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
                    return Err(format!("the provider does not give {variable}"));
                }
            }
            std::env::var(variable)
                .map(Some)
                .map_err(|_| format!("there is no variable {variable}"))
        }
        _ => Err(format!(
            "config.providers.{provider}.class is {class:?}, but only FileConfigProvider, DirectoryConfigProvider and \
             EnvVarConfigProvider are supported"
        )),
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
        return Err(format!("the provider does not give {path}"));
    }
    crate::read_setting_text(real).map_err(|error| format!("{path}: {error}"))
}
