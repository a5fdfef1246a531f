//! The lists of tables and columns to capture. Pure.

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::pattern::RegexList;
use klamm_connect_runtime::settings::Settings;
use md5::{Digest, Md5};

/// The include and exclude lists that select the captured tables and columns.
#[derive(Debug)]
pub(crate) struct CaptureFilters {
    schemas: (RegexList, RegexList),
    tables: (RegexList, RegexList),
    columns: (RegexList, RegexList),
    /// `signal.data.collection`, which is captured whatever the lists say.
    signals: String,
    /// The patterns of `table.include.list`, as they were given.
    pub listed: Vec<String>,
    /// A digest of the settings that choose tables.
    pub lists: u32,
}

impl CaptureFilters {
    /// Parses the lists from the settings. `container` is the database's term for what holds tables: schema or
    /// database.
    ///
    /// # Errors
    /// [`ConnectError::Config`] for an invalid pattern.
    pub(crate) fn from_settings(
        settings: &Settings,
        container: &str,
    ) -> Result<CaptureFilters, ConnectError> {
        let patterns = |name: String| {
            klamm_connect_runtime::pattern::whole_in_any_case(&settings.list(&name))
                .map(RegexList::from)
                .map_err(|error| ConnectError::Config(format!("{name}: {error}")))
        };
        let both = |what: &str| {
            let (included, excluded) = (
                patterns(format!("{what}.include.list"))?,
                patterns(format!("{what}.exclude.list"))?,
            );
            if !included.is_empty() && !excluded.is_empty() {
                return Err(ConnectError::Config(format!(
                    "{what}.include.list and {what}.exclude.list are exclusive"
                )));
            }
            Ok((included, excluded))
        };
        let lists = [
            &*format!("{container}.include.list"),
            &*format!("{container}.exclude.list"),
            "table.include.list",
            "table.exclude.list",
            "signal.data.collection",
        ];
        Ok(CaptureFilters {
            lists: digest(&lists.map(|name| settings.text(name)).join("\n")),
            listed: settings
                .list("table.include.list")
                .into_iter()
                .map(str::to_owned)
                .collect(),
            schemas: both(container)?,
            tables: both("table")?,
            columns: both("column")?,
            signals: settings.text("signal.data.collection").replace('"', ""),
        })
    }

    fn has(lists: &(RegexList, RegexList), name: &str) -> bool {
        (lists.0.is_empty() || lists.0.is_match(name)) && !lists.1.is_match(name)
    }

    /// Whether a table is captured.
    pub(crate) fn table(&self, schema: &str, table: &str) -> bool {
        self.has_signals(schema, table)
            || (CaptureFilters::has(&self.schemas, schema)
                && CaptureFilters::has(&self.tables, &format!("{schema}.{table}")))
    }

    pub(crate) fn excludes_columns(&self) -> bool {
        !self.columns.1.is_empty()
    }

    /// Whether tables of a schema or database may be read.
    pub(crate) fn container(&self, name: &str) -> bool {
        CaptureFilters::has(&self.schemas, name)
    }

    /// Whether a table's new rows are signals.
    pub(crate) fn has_signals(&self, schema: &str, table: &str) -> bool {
        self.signals.split_once('.') == Some((schema, table))
    }

    /// The index of a table's pattern in `table.include.list`, which is the order of the initial snapshot.
    pub(crate) fn rank(&self, schema: &str, table: &str) -> Option<usize> {
        let name = format!("{schema}.{table}");
        self.tables.0.matching(&name).next()
    }

    /// The patterns of `table.include.list` that match none of these names.
    pub(crate) fn unmatched(&self, names: &[String]) -> Vec<&str> {
        let mut unmatched: Vec<_> = self.listed.iter().map(|text| Some(text.as_str())).collect();
        for position in names.iter().flat_map(|name| self.tables.0.matching(name)) {
            unmatched[position] = None;
        }
        unmatched.into_iter().flatten().collect()
    }

    /// Whether a column is captured.
    pub(crate) fn column(&self, schema: &str, table: &str, column: &str) -> bool {
        CaptureFilters::has(&self.columns, &format!("{schema}.{table}.{column}"))
    }

    /// Whether the lists leave no table out.
    pub(crate) fn is_all(&self) -> bool {
        [&self.schemas, &self.tables]
            .iter()
            .all(|(included, excluded)| included.is_empty() && excluded.is_empty())
    }
}

/// A short hash that represents a text in offsets.
pub(crate) fn digest(text: &str) -> u32 {
    let sum = Md5::digest(text.as_bytes());
    u32::from_be_bytes([sum[0], sum[1], sum[2], sum[3]])
}
