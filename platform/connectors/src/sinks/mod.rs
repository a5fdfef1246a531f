//! What the sinks share: records as rows, the evolution of their tables, and the checks of their settings.

pub(crate) mod evolution;
pub(crate) mod field_list;
pub(crate) mod record_origin;
mod review;
pub(crate) mod row;
pub(crate) mod standalone;
pub(crate) mod type_family;

pub(crate) use self::review::{review_topics, review_value};

/// Settings from `NAME=VALUE NAME=VALUE`.
#[cfg(test)]
pub(crate) fn settings_of(
    tables: klamm_connect_runtime::settings::SettingTables,
    pairs: &str,
) -> klamm_connect_runtime::settings::Settings {
    let pairs = pairs.split_whitespace().map(|pair| pair.split_once('=').unwrap());
    let raw_config = pairs.map(|(name, value)| (name.to_owned(), value.to_owned()));
    klamm_connect_runtime::settings::Settings::check(tables, &raw_config.collect()).unwrap()
}
