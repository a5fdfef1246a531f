//! Checks a setting of a sink with the function that reads it. Pure.

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::names::{ConfigFinding, SupportLevel};
use klamm_connect_runtime::settings::RawConfig;

/// Refuses the value of a setting if `read` does. A value with a placeholder is read when the task starts.
pub(crate) fn review_value<T>(
    raw_config: &RawConfig,
    name: &str,
    read: impl Fn(&str) -> Result<T, ConnectError>,
) -> Option<ConfigFinding> {
    let value = raw_config.get(name).map(|value| value.trim());
    let error = read(value.filter(|value| !value.is_empty() && !value.contains("${"))?)
        .err()?
        .to_string();
    let reason = error.strip_prefix(&format!("{name}: ")).unwrap_or(&error);
    Some(ConfigFinding::new(name, SupportLevel::Refused, reason))
}
