//! `io.confluent.connect.jdbc.JdbcSourceConnector`: regularly queries tables for new rows.
//!
//! `criteria`, `position`, `clock` and `watermark` find new rows, `mapping` and `column` convert their columns, all
//! without a database. `database` runs the queries, in the manner of `postgres` or `mysql`. The connector does not see
//! deletions, and only sees updates that change a timestamp column. `cdc` sees all changes.

mod backend_watch;
mod clock;
mod column;
mod criteria;
mod database;
mod mapping;
mod mysql;
mod position;
mod postgres;
mod reader;
mod settings;
mod watermark;

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::connector::{PollResult, Source, SourceOffsets, TaskPlan, TaskWarning};
use klamm_connect_runtime::invalid_text::{ReplacementCounter, has_keys_in_values};
use klamm_connect_runtime::names::{ConfigFinding, NameRule, SupportLevel};
use klamm_connect_runtime::pattern::{Regex, RegexList};
use klamm_connect_runtime::settings::{RawConfig, Setting, Settings};
use klamm_formats::time::Zone;
use klamm_support::clock::unix_ms;
use serde_json::{Value as Json, json};
use tokio::time::{Instant, sleep_until};

use self::backend_watch::BackendWatch;
use self::clock::{ClockLimit, LocalClock, ZONE_HINT, parse_zone};
pub(crate) use self::criteria::TableId;
use self::criteria::{Criteria, TableOffset, TableQuery};
use self::database::{Database, WaitState};
use self::mapping::{NumericMapping, TypeMapping};
use self::position::{EXTRA_TYPES, PositionOrigin};
use self::reader::{ExtraTypes, TableReader};
use super::dialect::{self, Address, Dialect, review_url};
use crate::postgres::text_parser::TimeUnit;

/// After this time without new rows, a poll returns an empty result.
const IDLE_POLL_TIMEOUT: Duration = Duration::from_secs(5);

const TABLE_TYPES_HINT: &str =
    "Names are case-sensitive, and views count only if table.types lists their type";

/// A task, for some tables or one query.
#[derive(Debug)]
pub(crate) struct JdbcSource {
    address: Address,
    database: Database,
    watch: BackendWatch,
    /// The warnings about the database, and all warnings.
    database_warnings: Vec<String>,
    warnings: Vec<String>,
    replacements: ReplacementCounter,
    readers: Vec<TableReader>,
    /// The table whose rows are being read.
    current: Option<usize>,
    poll_interval: Duration,
    rows_max: usize,
}

impl Source for JdbcSource {
    const CLASS: &'static str = "io.confluent.connect.jdbc.JdbcSourceConnector";
    const SETTINGS: &'static [Setting] = settings::SOURCE;
    const NAMES: &'static [NameRule] = settings::NAMES;
    const POLL_SIZE_SETTING: Option<&'static str> = Some("batch.max.rows");

    fn review(raw_config: &RawConfig) -> Vec<ConfigFinding> {
        let (idle, reason) = match dialect::configured_url(raw_config).map(Dialect::for_url) {
            Some(Dialect::MySql) => (
                "schema.pattern",
                "MySQL has no schemas; catalog.pattern chooses databases",
            ),
            Some(Dialect::Postgres) => ("catalog.pattern", "a connection to PostgreSQL sees one database"),
            None => return Vec::new(),
        };
        let is_given = raw_config.get(idle).is_some_and(|value| !value.trim().is_empty());
        let idle = is_given.then(|| ConfigFinding::new(idle, SupportLevel::WithoutEffect, reason));
        // A placeholder is read when the task starts.
        let is_unknown = |name: &&str| !name.is_empty() && !name.contains("${") && parse_zone(name).is_err();
        let zone = raw_config
            .get("db.timezone")
            .map(|name| name.trim())
            .filter(is_unknown);
        let zone = zone.map(|_| ConfigFinding::new("db.timezone", SupportLevel::Refused, ZONE_HINT));
        review_url(raw_config)
            .into_iter()
            .chain(idle)
            .chain(zone)
            .collect()
    }

    async fn plan(settings: &Settings, tasks_max: usize) -> Result<TaskPlan, ConnectError> {
        let address = address(settings)?;
        if query(settings).is_some() {
            criteria(settings, None)?;
            let filters = [
                "table.whitelist",
                "table.blacklist",
                "table.include.list",
                "table.exclude.list",
            ];
            if let Some(filter) = filters.iter().find(|filter| settings.optional(filter).is_some()) {
                return Err(ConnectError::Config(format!(
                    "query may not be combined with {filter}"
                )));
            }
            return Ok(TaskPlan::single(settings));
        }
        let tables = Database::open(&address).await?.into_tables(settings).await?;
        let missing = unmatched_entries(settings, &tables, address.catalog())?;
        let tables = chosen(settings, tables, address.catalog())?;
        if tables.is_empty() {
            // Not a permanent error: the tables may still be created.
            return Err(ConnectError::Unavailable(format!(
                "{} has none of the tables asked for. {TABLE_TYPES_HINT}",
                address.location()
            )));
        }
        for table in &tables {
            criteria(settings, Some(table))?;
        }
        let groups = tasks_max.clamp(1, tables.len());
        let mut tasks = Vec::new();
        let mut rest = &tables[..];
        for left in (1..=groups).rev() {
            let (group, after) = rest.split_at(rest.len().div_ceil(left));
            rest = after;
            let mut task = settings.given().clone();
            let group: Vec<String> = group.iter().map(TableId::quoted).collect();
            task.insert("tables".to_owned(), group.join(","));
            if tasks.is_empty() && !missing.is_empty() {
                task.insert("klamm.missing.tables".to_owned(), missing.join(", "));
            }
            tasks.push(task);
        }
        Ok(TaskPlan {
            tasks,
            again_after: Some(settings.millis("table.poll.interval.ms")),
        })
    }

    async fn start(settings: &Settings, positions: SourceOffsets) -> Result<JdbcSource, ConnectError> {
        let address = address(settings)?;
        let mut database = Database::open(&address).await?;
        let dialect = database.dialect();
        let prefix = settings.text("topic.prefix");
        let clock = local_clock(settings, dialect)?;
        let mapping = mapping(settings, clock.zone());
        let first = first_position(settings);
        let reader = |table: Option<TableId>| {
            let (partition, older, topic) = match &table {
                Some(table) => (
                    json!({"protocol": "1", "table": table.plain()}),
                    json!({"table": table.name}),
                    format!("{prefix}{}", table.name),
                ),
                None => (json!({"query": "query"}), json!({}), prefix.to_owned()),
            };
            let stored = positions.get(&partition).or_else(|| positions.get(&older));
            let checks_null = settings.flag("validate.non.null") && table.is_some();
            let selection = TableQuery {
                select: match &table {
                    Some(table) => format!("SELECT * FROM {}", table.quoted_in(dialect)),
                    None => query(settings)
                        .unwrap_or_default()
                        .trim_end_matches([';', ' ', '\n'])
                        .to_owned(),
                },
                suffix: settings.text("query.suffix").to_owned(),
                criteria: criteria(settings, table.as_ref())?,
                position: stored.map_or(first, TableOffset::from_json),
                topic: topic.into(),
                table,
            };
            Ok::<_, ConnectError>(TableReader {
                extra_types: extra_types(settings, &selection.criteria, stored),
                selection,
                origin: Some(PositionOrigin::of_offset(stored)),
                clock,
                query_start: TableOffset::default(),
                checks_null,
                has_keys_in_values: has_keys_in_values(settings.given()),
                due: Instant::now(),
                partition,
                mapping,
                fields: None,
                previous_us: None,
                waiting: WaitState::default(),
                held_back_us: 0,
            })
        };
        let readers: Vec<TableReader> = match query(settings) {
            Some(_) => vec![reader(None)?],
            None => TableId::list(settings.text("tables"))
                .into_iter()
                .map(|table| reader(Some(table)))
                .collect::<Result<_, _>>()?,
        };
        let mut warnings = match readers.iter().all(|reader| reader.selection.criteria.is_bulk()) {
            true => Vec::new(),
            false => database.warnings().await?,
        };
        warnings.extend(
            settings
                .optional("klamm.missing.tables")
                .map(|names| format!("these entries match no table: {names}. {TABLE_TYPES_HINT}")),
        );
        let watch = match &mut database {
            Database::Postgres(connection) => {
                BackendWatch::start(self::address(settings)?, connection).await?
            }
            Database::MySql(_) => BackendWatch::default(),
        };
        Ok(JdbcSource {
            address,
            database,
            watch,
            database_warnings: warnings.clone(),
            warnings,
            replacements: ReplacementCounter::default(),
            readers,
            current: None,
            poll_interval: settings.millis("poll.interval.ms"),
            rows_max: settings.count("batch.max.rows"),
        })
    }

    fn warnings(&self) -> Vec<TaskWarning> {
        self.warnings.iter().cloned().map(TaskWarning::from).collect()
    }

    async fn poll(&mut self) -> Result<PollResult, ConnectError> {
        let polled = self.next_rows().await?;
        self.warnings.clone_from(&self.database_warnings);
        self.warnings
            .extend(self.readers.iter().flat_map(TableReader::warnings));
        self.warnings.extend(self.replacements.warning(Instant::now()));
        Ok(polled)
    }

    fn has_backlog(&self) -> bool {
        self.current.is_some()
    }
}

impl JdbcSource {
    async fn next_rows(&mut self) -> Result<PollResult, ConnectError> {
        let quiet = Instant::now() + IDLE_POLL_TIMEOUT;
        loop {
            let at = match self.current {
                Some(at) => at,
                None => {
                    let due = self
                        .readers
                        .iter()
                        .enumerate()
                        .min_by_key(|(_, reader)| reader.due);
                    let Some((at, reader)) = due.filter(|(_, reader)| reader.due < quiet) else {
                        sleep_until(quiet).await;
                        return Ok(PollResult::default());
                    };
                    sleep_until(reader.due).await;
                    let begun = self
                        .watch
                        .guard(Box::pin(self.readers[at].begin(&mut self.database)))
                        .await;
                    if let Some(pause) = begun.map_err(|error| self.located(at, error))? {
                        self.readers[at].due = Instant::now() + pause.min(self.poll_interval);
                        continue;
                    }
                    self.current = Some(at);
                    at
                }
            };
            let reader = &mut self.readers[at];
            let read = reader
                .read(&mut self.database, &self.watch, self.rows_max, &self.replacements)
                .await;
            let (polled, finished) = read.map_err(|error| self.located(at, error))?;
            if finished {
                self.current = None;
                self.readers[at].due = Instant::now() + self.poll_interval;
            }
            if !polled.records.is_empty() || !polled.positions.is_empty() {
                return Ok(polled);
            }
        }
    }

    /// Adds the table to an error.
    fn located(&self, at: usize, error: ConnectError) -> ConnectError {
        let reader = &self.readers[at];
        let location = self.address.location();
        let what = match &reader.selection.table {
            Some(table) => format!("reading table {} of {location}", table.plain()),
            None => format!("reading a query of {location}"),
        };
        match error {
            ConnectError::Config(reason) => ConnectError::Config(format!("{what}: {reason}")),
            ConnectError::Refused(reason) => ConnectError::Refused(format!("{what}: {reason}")),
            ConnectError::Record(reason) => ConnectError::Record(format!("{what}: {reason}")),
            ConnectError::Unavailable(reason) => ConnectError::Unavailable(format!("{what}: {reason}")),
            other => other,
        }
    }
}

fn address(settings: &Settings) -> Result<Address, ConnectError> {
    let (user, password) = (
        settings.text("connection.user"),
        settings.text("connection.password"),
    );
    Address::parse(settings.text("connection.url"), user, password)
}

fn query(settings: &Settings) -> Option<&str> {
    settings.optional("query").or(settings.optional("query.masked"))
}

/// The text after the first pattern that matches the table, in a list of `PATTERN:TEXT`.
fn mapped<'a>(
    settings: &'a Settings,
    name: &str,
    table: Option<&TableId>,
) -> Result<Option<&'a str>, ConnectError> {
    for entry in settings.list(name) {
        let (pattern, columns) = mapping_entry(name, entry)?;
        if table.is_some_and(|table| pattern.is_match(&table.plain())) {
            return Ok(Some(columns));
        }
    }
    Ok(None)
}

/// Reads `PATTERN:TEXT`.
fn mapping_entry<'a>(setting: &str, entry: &'a str) -> Result<(Regex, &'a str), ConnectError> {
    let fault = |reason: &str| ConnectError::Config(format!("{setting}: {reason}"));
    let (pattern, columns) = entry
        .rsplit_once(':')
        .ok_or_else(|| fault("PATTERN:COLUMN is wanted"))?;
    let pattern = klamm_connect_runtime::pattern::whole(pattern.trim()).map_err(|error| fault(&error))?;
    Ok((pattern, columns.trim()))
}

fn criteria(settings: &Settings, table: Option<&TableId>) -> Result<Criteria, ConnectError> {
    let mode = settings.text("mode").to_ascii_lowercase();
    let by_time = mode.contains("timestamp");
    let timestamps = match mapped(settings, "timestamp.columns.mapping", table)? {
        Some(columns) => columns
            .trim_matches(['[', ']'])
            .split('|')
            .map(str::trim)
            .collect(),
        None => settings.list("timestamp.column.name"),
    };
    if mode.is_empty() {
        return Err(ConnectError::Config(
            "mode: one of bulk, timestamp, incrementing, timestamp+incrementing is wanted".to_owned(),
        ));
    }
    if by_time && timestamps.is_empty() {
        return Err(ConnectError::Config(format!(
            "mode {mode} wants a timestamp.column.name"
        )));
    }
    // Empty means the column that the database counts up, which the reader finds.
    let incrementing = mapped(settings, "incrementing.column.mapping", table)?;
    let incrementing = incrementing
        .unwrap_or(settings.text("incrementing.column.name"))
        .to_owned();
    Ok(Criteria {
        dialect: Dialect::for_url(settings.text("connection.url")),
        incrementing: mode.contains("incrementing").then_some(incrementing),
        timestamps: if by_time {
            timestamps.into_iter().map(str::to_owned).collect()
        } else {
            Vec::new()
        },
        converted: None,
        delay_us: settings
            .number("timestamp.delay.interval.ms")
            .saturating_mul(1000),
    })
}

fn local_clock(settings: &Settings, dialect: Dialect) -> Result<LocalClock, ConnectError> {
    let name = settings
        .optional("db.timezone")
        .filter(|_| settings.given().contains_key("db.timezone"));
    Ok(match (dialect, name.map(parse_zone).transpose()?) {
        // Stored connectors say UTC for columns that MySQL fills in its own zone, as no other zone was allowed.
        (Dialect::MySql, Some(zone)) if zone == Zone::UTC => LocalClock::new(None, ClockLimit::Either),
        (Dialect::MySql, zone) => LocalClock::new(zone, ClockLimit::Server),
        (Dialect::Postgres, zone) => LocalClock::new(zone, ClockLimit::Utc),
    })
}

fn extra_types(settings: &Settings, criteria: &Criteria, stored: Option<&Json>) -> ExtraTypes {
    match settings.optional("klamm.extra.types") {
        Some(_) if settings.text("klamm.extra.types").eq_ignore_ascii_case("true") => ExtraTypes::Included,
        Some(_) => ExtraTypes::Excluded,
        None if criteria.is_bulk() => ExtraTypes::Excluded,
        None if stored.is_some_and(|offset| offset[EXTRA_TYPES].is_null()) => ExtraTypes::ExcludedAsBefore,
        None => ExtraTypes::Included,
    }
}

fn mapping(settings: &Settings, zone: Zone) -> TypeMapping {
    let numerics = match settings.text("numeric.mapping").to_ascii_lowercase().as_str() {
        "precision_only" => NumericMapping::PrecisionOnly,
        "best_fit" => NumericMapping::BestFit,
        "best_fit_eager_double" => NumericMapping::EagerDouble,
        _ if settings.flag("numeric.precision.mapping") => NumericMapping::PrecisionOnly,
        _ => NumericMapping::Decimal,
    };
    let timestamps = match settings
        .text("timestamp.granularity")
        .to_ascii_lowercase()
        .as_str()
    {
        "micros_long" => Some(TimeUnit::Micros),
        "nanos_long" => Some(TimeUnit::Nanos),
        _ => None,
    };
    TypeMapping {
        numerics,
        timestamps,
        zone,
    }
}

fn first_position(settings: &Settings) -> TableOffset {
    let timestamp_us =
        settings
            .optional("timestamp.initial")
            .map(|_| match settings.number("timestamp.initial") {
                -1 => unix_ms().saturating_mul(1000),
                ms => ms.saturating_mul(1000),
            });
    TableOffset {
        incrementing: None,
        timestamp_us,
    }
}

/// The entries of the settings about tables that match no existing table, each with its setting.
fn unmatched_entries(
    settings: &Settings,
    tables: &[TableId],
    catalog: Option<&str>,
) -> Result<Vec<String>, ConnectError> {
    let mut unmatched = Vec::new();
    let mut check = |setting: &str, entry: &str, matches: &dyn Fn(&TableId) -> bool| {
        if !tables.iter().any(matches) {
            unmatched.push(format!("{entry} in {setting}"));
        }
    };
    for setting in ["table.whitelist", "table.blacklist"] {
        for name in settings.list(setting) {
            check(setting, name, &|table| table.has_name(name, catalog));
        }
    }
    for setting in ["table.include.list", "table.exclude.list"] {
        for pattern in settings.list(setting) {
            let patterns = table_patterns(setting, &[pattern])?;
            check(setting, pattern, &|table| patterns.is_match(&table.plain()));
        }
    }
    for setting in ["incrementing.column.mapping", "timestamp.columns.mapping"] {
        for entry in settings.list(setting) {
            let (pattern, _) = mapping_entry(setting, entry)?;
            check(setting, entry, &|table| pattern.is_match(&table.plain()));
        }
    }
    Ok(unmatched)
}

fn table_patterns(setting: &str, patterns: &[&str]) -> Result<RegexList, ConnectError> {
    klamm_connect_runtime::pattern::whole_in_any_case(patterns)
        .map(RegexList::from)
        .map_err(|error| ConnectError::Config(format!("{setting}: {error}")))
}

/// The tables that the settings select.
fn chosen(
    settings: &Settings,
    tables: Vec<TableId>,
    catalog: Option<&str>,
) -> Result<Vec<TableId>, ConnectError> {
    let named = |names: &[&str], table: &TableId| names.iter().any(|name| table.has_name(name, catalog));
    let patterns = |name: &str| table_patterns(name, &settings.list(name));
    let (only, never) = (settings.list("table.whitelist"), settings.list("table.blacklist"));
    if !only.is_empty() && !never.is_empty() {
        return Err(ConnectError::Config(
            "table.blacklist and table.whitelist are exclusive".to_owned(),
        ));
    }
    let (included, excluded) = (patterns("table.include.list")?, patterns("table.exclude.list")?);
    let expected = |table: &TableId| {
        (only.is_empty() || named(&only, table))
            && !named(&never, table)
            && (included.is_empty() || included.is_match(&table.plain()))
            && !excluded.is_match(&table.plain())
    };
    let chosen: Vec<TableId> = tables.into_iter().filter(expected).collect();
    let mut schemas: BTreeMap<&str, &str> = BTreeMap::new();
    for table in &chosen {
        if let Some(other) = schemas.insert(&table.name, &table.schema) {
            return Err(ConnectError::Config(format!(
                "tables {other}.{name} and {}.{name} would share the topic of {name}: name one of them as \
                 schema.table in table.whitelist",
                table.schema,
                name = table.name,
            )));
        }
    }
    Ok(chosen)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn picked(raw_config: &[(&str, &str)]) -> Result<Vec<String>, String> {
        let mut all = [("connection.url", "jdbc:postgresql://h/d"), ("topic.prefix", "p")].to_vec();
        all.extend(raw_config);
        let raw_config = all
            .iter()
            .map(|&(name, value)| (name.to_owned(), value.to_owned()))
            .collect();
        let settings = Settings::check(&[settings::SOURCE], &raw_config).unwrap();
        let tables = ["a.orders", "a.users", "b.items", "b.users"].map(|name| {
            let (schema, name) = name.split_once('.').unwrap();
            TableId {
                schema: schema.into(),
                name: name.into(),
            }
        });
        let chosen = chosen(&settings, tables.to_vec(), Some("d")).map_err(|error| error.to_string())?;
        Ok(chosen.iter().map(TableId::plain).collect())
    }

    #[test]
    fn tables_are_chosen_by_name_or_by_pattern() {
        assert_eq!(
            picked(&[("table.whitelist", "orders,b.users")]).unwrap(),
            ["a.orders", "b.users"]
        );
        assert_eq!(
            picked(&[("table.whitelist", r#""orders",d.b."users",other.b.items"#)]).unwrap(),
            ["a.orders", "b.users"]
        );
        assert_eq!(
            picked(&[("table.blacklist", "users")]).unwrap(),
            ["a.orders", "b.items"]
        );
        let patterns = [
            ("table.include.list", "A\\..*"),
            ("table.exclude.list", ".*users"),
        ];
        assert_eq!(picked(&patterns).unwrap(), ["a.orders"]);
    }

    #[test]
    fn two_tables_never_share_a_topic_in_silence() {
        let error = picked(&[("table.whitelist", "users")]).unwrap_err();
        assert!(error.contains("a.users and b.users"), "{error}");
        assert!(picked(&[("table.whitelist", "x"), ("table.blacklist", "y")]).is_err());
    }
}
