//! Checks the settings of a sink: with the function that reads one, and against its topics. Pure.

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::names::{ConfigFinding, SupportLevel};
use klamm_connect_runtime::settings::{RawConfig, items};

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

/// Reports the entries of a list that begin with a topic which the sink does not read. A transformation may make any topic.
pub(crate) fn review_topics(raw_config: &RawConfig, name: &str) -> Option<ConfigFinding> {
    let text = |name: &str| raw_config.get(name).map_or("", |value| value.trim());
    let topics = text("topics");
    if topics.is_empty() || !text("transforms").is_empty() || [topics, text(name)].concat().contains("${") {
        return None;
    }
    let listed = items(text(name)).filter_map(|entry| entry.split(['=', ':']).next());
    let unread = Vec::from_iter(
        listed
            .map(str::trim)
            .filter(|topic| !items(topics).any(|read| read == *topic)),
    );
    let reason = format!("the sink reads no topic {}", unread.join(" or "));
    (!unread.is_empty()).then(|| ConfigFinding::new(name, SupportLevel::WithoutEffect, reason))
}
