//! The lists of tables to capture. Pure.

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::pattern::NameList;
use klamm_connect_runtime::settings::Settings;
use md5::{Digest, Md5};

/// The remedy for a pattern that is meant to hide something, and matches nothing.
pub(crate) const OPTIONAL_PATTERN: &str =
    "Correct or remove the pattern. If it is for a name that may exist later, write it as (PATTERN)?";

/// Whether a pattern may match nothing. The form `(PATTERN)?` matches the same names, also in Debezium.
pub(crate) fn is_optional(pattern: &str) -> bool {
    pattern.starts_with('(') && pattern.ends_with(")?")
}

/// An include list and its exclude list, of which at most one has entries.
#[derive(Debug)]
pub(crate) struct NameFilter {
    pub included: NameList,
    pub excluded: NameList,
}

impl NameFilter {
    /// Parses `WHAT.include.list` and `WHAT.exclude.list`.
    ///
    /// # Errors
    /// [`ConnectError::Config`] for an invalid pattern, or if both are set.
    pub(crate) fn from_settings(settings: &Settings, what: &str) -> Result<NameFilter, ConnectError> {
        let list = |name: String| NameList::new(&name, &settings.list(&name));
        let included = list(format!("{what}.include.list"))?;
        let excluded = list(format!("{what}.exclude.list"))?;
        if !included.is_empty() && !excluded.is_empty() {
            return Err(ConnectError::Config(format!(
                "{what}.include.list and {what}.exclude.list are exclusive"
            )));
        }
        Ok(NameFilter { included, excluded })
    }

    fn has(&self, name: &str) -> bool {
        (self.included.is_empty() || self.included.is_match(name)) && !self.excluded.is_match(name)
    }

    fn is_empty(&self) -> bool {
        self.included.is_empty() && self.excluded.is_empty()
    }
}

/// The include and exclude lists that select the captured tables.
#[derive(Debug)]
pub(crate) struct CaptureFilters {
    pub containers: NameFilter,
    pub tables: NameFilter,
    /// The database's term for what holds tables: schema or database.
    pub container_term: &'static str,
    /// `signal.data.collection`, which is captured whatever the lists say.
    signals: String,
    /// A digest of the settings that choose tables.
    pub lists: u32,
}

impl CaptureFilters {
    /// Parses the lists from the settings.
    ///
    /// # Errors
    /// [`ConnectError::Config`] for an invalid pattern.
    pub(crate) fn from_settings(
        settings: &Settings,
        container_term: &'static str,
    ) -> Result<CaptureFilters, ConnectError> {
        let lists = [
            &*format!("{container_term}.include.list"),
            &*format!("{container_term}.exclude.list"),
            "table.include.list",
            "table.exclude.list",
            "signal.data.collection",
        ];
        Ok(CaptureFilters {
            lists: digest(&lists.map(|name| settings.text(name)).join("\n")),
            containers: NameFilter::from_settings(settings, container_term)?,
            tables: NameFilter::from_settings(settings, "table")?,
            container_term,
            signals: settings.text("signal.data.collection").replace('"', ""),
        })
    }

    /// Whether a table is captured.
    pub(crate) fn table(&self, schema: &str, table: &str) -> bool {
        self.has_signals(schema, table)
            || (self.containers.has(schema) && self.tables.has(&format!("{schema}.{table}")))
    }

    /// Whether tables of a schema or database may be read.
    pub(crate) fn container(&self, name: &str) -> bool {
        self.containers.has(name)
    }

    /// Whether a table's new rows are signals.
    pub(crate) fn has_signals(&self, schema: &str, table: &str) -> bool {
        self.signals.split_once('.') == Some((schema, table))
    }

    /// The index of a table's pattern in `table.include.list`, which is the order of the initial snapshot.
    pub(crate) fn rank(&self, schema: &str, table: &str) -> Option<usize> {
        self.tables.included.position(&format!("{schema}.{table}"))
    }

    /// Checks the exclude lists against the names that exist. Call it only for new lists: an excluded table may be dropped.
    ///
    /// # Errors
    /// [`ConnectError::Config`] for an entry that excludes nothing.
    pub(crate) fn check_exclusions(
        &self,
        containers: &[String],
        tables: &[String],
    ) -> Result<(), ConnectError> {
        for (filter, names) in [(&self.containers, containers), (&self.tables, tables)] {
            let mut unmatched = filter.excluded.unmatched(names).into_iter();
            if let Some(pattern) = unmatched.find(|pattern| !is_optional(pattern)) {
                return Err(ConnectError::Config(format!(
                    "{}: {pattern:.200} excludes nothing that the user may see, so the connector stops before it publishes a \
                     table by mistake. {OPTIONAL_PATTERN}",
                    filter.excluded.setting()
                )));
            }
        }
        Ok(())
    }

    /// Whether the lists leave no table out.
    pub(crate) fn is_all(&self) -> bool {
        self.containers.is_empty() && self.tables.is_empty()
    }
}

/// A short hash that represents a text in offsets.
pub(crate) fn digest(text: &str) -> u32 {
    let sum = Md5::digest(text.as_bytes());
    u32::from_be_bytes([sum[0], sum[1], sum[2], sum[3]])
}
