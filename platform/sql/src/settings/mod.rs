//! [`Settings`]: the properties of a session or statement, under ksqlDB's names. `definitions` lists all names.

use std::collections::BTreeMap;

mod definitions;

pub use definitions::check_property;
pub(crate) use definitions::check_request_property;

pub(crate) const DAY_MS: i64 = 24 * 3_600_000;

/// Final results wait for the whole grace period, so it only outlasts the usual delays between producers.
const FINAL_GRACE_MS: i64 = 30_000;

/// The most threads of a query on one node. Each has its own transactions and buffers.
const THREADS_MAX: usize = 8;

/// The size of an aggregate's record cache, as in ksqlDB.
const CACHE_BYTES_DEFAULT: usize = 10_000_000;

/// Whether a new join with several partitions repartitions the sources that SQL has not written.
pub(crate) const JOIN_REPARTITION: &str = "klamm.join.repartition";

/// The silence after which a source partition is idle, and how far it then stays behind the clock.
const UPLOAD_ALLOWANCE: &str = "klamm.late.upload.allowance.ms";
const UPLOAD_ALLOWANCE_DEFAULT_MS: i64 = 30_000;

/// Properties by name. The names are stored without their Kafka Streams prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Settings {
    properties: BTreeMap<String, String>,
    pub defaults: QueryDefaults,
}

/// What a query uses where neither its statement nor a property says otherwise. It keeps them for life.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct QueryDefaults {
    pub grace: DefaultGrace,
    /// The most elements of COLLECT_LIST and COLLECT_SET.
    pub collect_max: Option<i64>,
    /// Whether an aggregate writes every change of a row.
    pub lacks_cache: bool,
    /// Whether the formats of Protobuf write NULL as the zero of its type.
    pub writes_null_as_zero: bool,
    /// Whether pull queries obey the tombstones that other producers write to an aggregate's topic.
    pub obeys_foreign_tombstones: bool,
}

/// The grace period of a window or join that names none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum DefaultGrace {
    /// A day, or [`FINAL_GRACE_MS`] with EMIT FINAL.
    #[default]
    DayOrSeconds,
    /// A day, or none with EMIT FINAL.
    DayOrNone,
    /// A day less the window's size, or none with EMIT FINAL. ksqlDB has this.
    RestOfDayOrNone,
}

impl Settings {
    pub(crate) fn set(&mut self, name: &str, value: &str) {
        self.properties
            .insert(strip_prefixes(name).to_owned(), value.to_owned());
    }

    pub(crate) fn unset(&mut self, name: &str) {
        self.properties.remove(strip_prefixes(name));
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.properties.get(strip_prefixes(name)).map(String::as_str)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.properties
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// Whether a boolean property is true. All of them are true by default.
    pub(crate) fn is_on(&self, name: &str) -> bool {
        self.get(name)
            .is_none_or(|value| !value.eq_ignore_ascii_case("false"))
    }

    /// How many elements an aggregate function may collect.
    pub(crate) fn collect_limit(&self, function: &str) -> i64 {
        let name = format!("ksql.functions.{}.limit", function.to_lowercase());
        self.get(&name)
            .and_then(|value| value.parse().ok())
            .or(self.defaults.collect_max)
            .unwrap_or(i64::MAX)
    }

    /// The grace period of a window or join of this size that names none.
    pub(crate) fn default_grace_ms(&self, size_ms: i64, is_final: bool) -> i64 {
        match self.defaults.grace {
            DefaultGrace::DayOrSeconds if is_final => FINAL_GRACE_MS,
            _ if is_final => 0,
            DefaultGrace::DayOrSeconds | DefaultGrace::DayOrNone => DAY_MS,
            DefaultGrace::RestOfDayOrNone => DAY_MS.saturating_sub(size_ms).max(0),
        }
    }

    /// The size of the record cache of a query that produces a table; 0 if there is none. Only an aggregate has one
    /// by default, since the rows of other tables change no more often than those of their sources.
    pub(crate) fn cache_bytes(&self, is_aggregate: bool) -> usize {
        let default = (is_aggregate && !self.defaults.lacks_cache).then_some(CACHE_BYTES_DEFAULT);
        self.chosen_cache_bytes().or(default).unwrap_or(0)
    }

    /// The size of the record cache, if a property sets it.
    pub(crate) fn chosen_cache_bytes(&self) -> Option<usize> {
        let given = self.get("statestore.cache.max.bytes");
        let given = given.or_else(|| self.get("cache.max.bytes.buffering"));
        given.and_then(|value| value.parse().ok())
    }

    /// On how many other nodes the state of each task has a copy.
    pub(crate) fn standbys(&self) -> usize {
        let given = self.get("num.standby.replicas");
        given.and_then(|value| value.parse().ok()).unwrap_or(1)
    }

    /// How many threads of each node run a persistent query.
    pub(crate) fn threads(&self) -> usize {
        let given = self.get("num.stream.threads");
        given
            .and_then(|value| value.parse().ok())
            .unwrap_or(1)
            .clamp(1, THREADS_MAX)
    }

    /// How far an idle partition counts as being behind the clock.
    pub(crate) fn upload_allowance_ms(&self) -> i64 {
        let given = self.get(UPLOAD_ALLOWANCE).and_then(|value| value.parse().ok());
        given.unwrap_or(UPLOAD_ALLOWANCE_DEFAULT_MS).max(0)
    }

    /// Whether queries begin with the first existing record.
    pub(crate) fn starts_at_earliest(&self) -> bool {
        self.get("auto.offset.reset")
            .is_some_and(|value| value.eq_ignore_ascii_case("earliest"))
    }
}

/// Removes the optional prefixes that Kafka Streams and its clients have in ksqlDB.
fn strip_prefixes(name: &str) -> &str {
    let name = name.strip_prefix("ksql.streams.").unwrap_or(name);
    let clients = ["consumer.", "main.consumer.", "producer."];
    clients
        .iter()
        .find_map(|client| name.strip_prefix(client))
        .unwrap_or(name)
}
