//! [`MySqlOptions`]: a task's settings.

use std::sync::Arc;
use std::time::Duration;

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::data::{Kind, Schema};
use klamm_connect_runtime::invalid_text::{ReplacementCounter, has_keys_in_values};
use klamm_connect_runtime::pattern::Regex;
use klamm_connect_runtime::settings::{RawConfig, Settings, items};
use klamm_protocol::Str;

use super::definition::{Column, Type};
use super::settings::{SOURCE, renamed};
use super::types::{MappingModes, UnsignedMode};
use crate::cdc::envelope::source_schema;
use crate::cdc::filters::digest;
use crate::cdc::options::{CommonOptions, invalid_setting, patterns};
use crate::jdbc::TableId;
use crate::mysql::Address;

/// The server's own databases.
pub(crate) const BUILT_IN: [&str; 4] = ["mysql", "sys", "information_schema", "performance_schema"];

/// The tables that gh-ost or pt-online-schema-change may have named this one after: `t` for `_t_gho`, if `endings` has `_gho`.
pub(crate) fn originals<'a>(copy: &'a TableId, endings: &[&str]) -> impl Iterator<Item = TableId> + use<'a> {
    let name = endings.iter().find_map(|outcome| copy.name.strip_suffix(outcome));
    std::iter::successors(name, |name| name.strip_prefix('_'))
        .skip(1)
        .map(|name| TableId {
            schema: copy.schema.clone(),
            name: name.to_owned(),
        })
}

/// Whether the converter of keys may write schemas. A connector without one has that of its `worker`.
fn writes_key_schemas(connector: &RawConfig, worker: &RawConfig) -> bool {
    let role = "key.converter";
    let is_own = connector.get(role).is_some_and(|class| !class.trim().is_empty());
    let raw_config = if is_own { connector } else { worker };
    let text = |name: &str| raw_config.get(name).map_or("", |value| value.trim());
    let class = text(role);
    let is_json = class.is_empty() || class.ends_with("JsonConverter");
    let is_plain = text(&format!("{role}.schemas.enable")).eq_ignore_ascii_case("false");
    !(class.ends_with("StringConverter") || (is_json && is_plain))
}

pub(crate) struct MySqlOptions {
    pub common: CommonOptions,
    pub address: Address,
    /// `mysql` or `mariadb`, by the connector's class.
    pub connector: &'static str,
    pub prefix: Str,
    /// The schema of `source`.
    pub source: Arc<Schema>,
    pub modes: MappingModes,
    pub server_id: u32,
    /// `snapshot.mode`, in lower case.
    pub snapshot_mode: String,
    /// How long a request for the snapshot's locks may wait at most; `None` if it takes none.
    pub lock_timeout: Option<Duration>,
    pub has_schema_changes: bool,
    pub has_queries: bool,
    pub has_keys_in_values: bool,
    /// Whether the keys of records may have schemas.
    pub has_key_schemas: bool,
    /// The tables count their values with invalid text here.
    pub replacements: Arc<ReplacementCounter>,
    /// Each TinyIntOneToBooleanConverter: its patterns of columns, and whether it wants a length of 1.
    booleans: Vec<(Vec<Regex>, bool)>,
}

impl AsRef<CommonOptions> for MySqlOptions {
    fn as_ref(&self) -> &CommonOptions {
        &self.common
    }
}

impl MySqlOptions {
    pub(crate) fn from_config(
        raw_config: &RawConfig,
        connector: &'static str,
    ) -> Result<MySqlOptions, ConnectError> {
        use Kind::{Int32, Int64, String as Text};
        let settings = &Settings::check(&[SOURCE], &renamed(raw_config))?;
        let prefix = settings
            .optional("topic.prefix")
            .ok_or_else(|| invalid_setting("topic.prefix", "a value"))?;
        let mode = |name| settings.text(name).to_ascii_lowercase();
        let text = |name: String| raw_config.get(&name).map_or("", |value| value.trim());
        let boolean = |name: &str| {
            let selector: Vec<&str> = items(text(format!("{name}.selector"))).collect();
            Ok((
                patterns(name, &selector)?,
                !text(format!("{name}.length.checker")).eq_ignore_ascii_case("false"),
            ))
        };
        let is_supported =
            |name: &&str| text(format!("{name}.type")).ends_with("TinyIntOneToBooleanConverter");
        let own = [
            ("table", Text, true),
            ("server_id", Int64, false),
            ("gtid", Text, true),
            ("file", Text, false),
            ("pos", Int64, false),
            ("row", Int32, false),
            ("thread", Int64, true),
            ("query", Text, true),
        ];
        let common = CommonOptions::from_settings(settings, "database")?;
        if settings.flag("include.query") && !common.hiding.is_empty() {
            // Through a trigger, a statement also comes with the changes of other tables.
            return Err(ConnectError::Config(
                "include.query would show the values of masked and excluded columns. Set it to false"
                    .to_owned(),
            ));
        }
        Ok(MySqlOptions {
            address: Address::from_settings(raw_config)?,
            connector,
            prefix: prefix.into(),
            source: source_schema(connector, &own),
            modes: MappingModes {
                mapping: common.naming.mapping,
                unsigned: match mode("bigint.unsigned.handling.mode").as_str() {
                    "long" => UnsignedMode::Long,
                    "precise" => UnsignedMode::Precise,
                    _ => UnsignedMode::Unset,
                },
                adjusts_years: settings.flag("enable.time.adjuster"),
            },
            server_id: match settings.number("database.server.id") {
                0 => digest(&format!("{} {prefix}", text("name".to_owned()))) | 1 << 30,
                id => id as u32,
            },
            snapshot_mode: mode("snapshot.mode"),
            lock_timeout: (mode("snapshot.locking.mode") != "none")
                .then(|| settings.millis("snapshot.lock.timeout.ms")),
            has_schema_changes: settings.flag("include.schema.changes"),
            has_queries: settings.flag("include.query"),
            has_keys_in_values: has_keys_in_values(raw_config),
            has_key_schemas: true,
            replacements: Arc::default(),
            booleans: settings
                .list("converters")
                .into_iter()
                .filter(is_supported)
                .map(boolean)
                .collect::<Result<_, ConnectError>>()?,
            common,
        })
    }

    /// Finds out from the converters' settings whether keys have schemas.
    pub(crate) fn read_converters(&mut self, connector: &RawConfig, worker: &RawConfig) {
        self.has_key_schemas = writes_key_schemas(connector, worker);
    }

    /// Whether a table is captured; without a table's name, whether those of a database may be.
    pub(crate) fn captures(&self, name: &TableId) -> bool {
        let wanted = &self.common.filters;
        !BUILT_IN.contains(&name.schema.as_str())
            && match name.name.is_empty() {
                true => wanted.container(&name.schema),
                false => wanted.table(&name.schema, &name.name),
            }
    }

    /// Whether a converter makes a column a boolean.
    pub(crate) fn is_boolean(&self, table: &TableId, column: &Column) -> bool {
        let converts = |(selector, checks_length): &(Vec<Regex>, bool)| {
            let name = format!("{}.{}", table.plain(), column.name);
            (!checks_length || column.length == Some(1))
                && (selector.is_empty() || selector.iter().any(|pattern| pattern.is_match(&name)))
        };
        column.kind == Type::TinyInt && self.booleans.iter().any(converts)
    }
}
