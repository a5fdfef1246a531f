//! Finds new rows: builds the queries, and tracks the position. Pure functions.

use klamm_connect_runtime::ConnectError;
use klamm_formats::time::Zone;
use klamm_protocol::Str;
use serde_json::{Value as Json, json};

use super::clock::TimeRange;
use crate::jdbc::dialect::Dialect;
use crate::jdbc::table_name::{TableName, split_names};
use crate::postgres::literal;

/// A table by schema and name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TableId {
    /// The schema; in MySQL, the database.
    pub schema: String,
    pub name: String,
}

impl TableId {
    /// `"public"."users"`.
    pub(crate) fn quoted(&self) -> String {
        self.quoted_in(Dialect::Postgres)
    }

    /// The same with the quotes of a database.
    pub(super) fn quoted_in(&self, dialect: Dialect) -> String {
        format!("{}.{}", dialect.quoted(&self.schema), dialect.quoted(&self.name))
    }

    /// Whether a text names it with its schema. `catalog` is the database that may stand before that.
    pub(super) fn has_full_name(&self, text: &str, catalog: Option<&str>) -> bool {
        let TableName { schema, name } = TableName::parse(text, catalog);
        schema.as_ref() == Some(&self.schema) && name == self.name || text == self.plain()
    }

    /// Whether a text names it, with its schema or without.
    pub(super) fn has_name(&self, text: &str, catalog: Option<&str>) -> bool {
        let TableName { schema, name } = TableName::parse(text, catalog);
        schema.is_none() && name == self.name || text == self.name || self.has_full_name(text, catalog)
    }

    /// `public.users`, as in positions and patterns.
    pub(crate) fn plain(&self) -> String {
        format!("{}.{}", self.schema, self.name)
    }

    /// Parses names from [`TableId::quoted`], separated by commas.
    pub(crate) fn list(text: &str) -> Vec<TableId> {
        let names = split_names(text, &['.', ',']);
        let (pairs, _) = names.as_chunks();
        pairs
            .iter()
            .map(|[schema, name]| TableId {
                schema: schema.text.clone(),
                name: name.text.clone(),
            })
            .collect()
    }
}

/// The position in a table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TableOffset {
    /// The highest number seen.
    pub incrementing: Option<i64>,
    /// The latest time seen, in microseconds since 1970.
    pub timestamp_us: Option<i64>,
}

impl TableOffset {
    /// Parses an offset in the format of the Java connector.
    pub(crate) fn from_json(offset: &Json) -> TableOffset {
        let timestamp_us = offset["timestamp"].as_i64().map(|ms| {
            // These are the nanoseconds of the whole second, not only those below the milliseconds.
            match offset["timestamp_nanos"].as_i64() {
                Some(nanos) => ms.div_euclid(1000) * 1_000_000 + nanos / 1000,
                None => ms.saturating_mul(1000),
            }
        });
        TableOffset {
            incrementing: offset["incrementing"].as_i64(),
            timestamp_us,
        }
    }

    /// The offset in the format of the Java connector.
    pub(crate) fn to_json(self) -> Json {
        let mut offset = json!({});
        if let Some(incrementing) = self.incrementing {
            offset["incrementing"] = incrementing.into();
        }
        if let Some(us) = self.timestamp_us {
            offset["timestamp"] = us.div_euclid(1000).into();
            offset["timestamp_nanos"] = (us.rem_euclid(1_000_000) * 1000).into();
        }
        offset
    }
}

/// How new rows are found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Criteria {
    pub dialect: Dialect,
    /// The column with an increasing number.
    pub incrementing: Option<String>,
    /// The columns with the time of the last change.
    pub timestamps: Vec<String>,
    /// Those of them that have no time zone, if others have one.
    pub converted: Option<ConvertedColumns>,
    /// How long to wait before reading a row.
    pub delay_us: i64,
}

/// Columns whose local times are compared as instants. The database would convert them in the session's zone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ConvertedColumns {
    pub names: Vec<String>,
    pub zone: Zone,
}

impl Criteria {
    /// Whether all rows are read each time.
    pub(crate) fn is_bulk(&self) -> bool {
        self.incrementing.is_none() && self.timestamps.is_empty()
    }

    /// Whether a name in the settings refers to a column. MySQL's column names are case-insensitive.
    pub(crate) fn matches_column(&self, name: &str, column: &str) -> bool {
        name == column || self.dialect == Dialect::MySql && name.to_lowercase() == column.to_lowercase()
    }

    /// The query for the rows between two positions. Their order allows reading to stop anywhere.
    pub(crate) fn query(
        &self,
        select: &str,
        table: Option<&TableId>,
        at: TableOffset,
        until: TableOffset,
        suffix: &str,
    ) -> String {
        let mut query = select.to_owned();
        if !self.is_bulk() {
            let (condition, order) = self.range(table, at, until);
            query += &format!(" WHERE {condition} ORDER BY {order} ASC");
        }
        if !suffix.is_empty() {
            query += &format!(" {suffix}");
        }
        query
    }

    /// The condition for the rows between two positions, and the columns that order them.
    ///
    /// With both columns, a row is new if its time is later, or equal with a higher number. The time finds updated
    /// rows, and the number distinguishes rows with the same time.
    pub(crate) fn range(
        &self,
        table: Option<&TableId>,
        at: TableOffset,
        until: TableOffset,
    ) -> (String, String) {
        let dialect = self.dialect;
        let time = self.time(table);
        let after = dialect.instant(at.timestamp_us.unwrap_or(0));
        let number = at.incrementing.unwrap_or(-1);
        let settled = format!("{time} < {}", dialect.instant(until.timestamp_us.unwrap_or(0)));
        let highest = until.incrementing.unwrap_or(number);
        match self.incrementing.as_deref().map(|name| self.column(table, name)) {
            None => (format!("{time} > {after} AND {settled}"), time),
            Some(id) if self.timestamps.is_empty() => (format!("{id} > {number} AND {id} <= {highest}"), id),
            Some(id) => (
                format!("{settled} AND (({time} = {after} AND {id} > {number}) OR {time} > {after})"),
                format!("{time},{id}"),
            ),
        }
    }

    /// The condition for the row from which a position was taken.
    pub(crate) fn at(&self, position: TableOffset) -> String {
        let time = self.dialect.instant(position.timestamp_us.unwrap_or(0));
        let condition = format!("{} = {time}", self.time(None));
        match self.incrementing.as_deref().zip(position.incrementing) {
            Some((id, number)) => format!("{condition} AND {} = {number}", self.column(None, id)),
            None => condition,
        }
    }

    /// The condition for the rows in a range of times.
    pub(crate) fn within(&self, range: TimeRange) -> String {
        let time = self.time(None);
        let [after, until] = [range.after_us, range.until_us].map(|us| self.dialect.instant(us));
        format!("{time} > {after} AND {time} <= {until}")
    }

    fn column(&self, table: Option<&TableId>, name: &str) -> String {
        match table {
            Some(table) => format!("{}.{}", table.quoted_in(self.dialect), self.dialect.quoted(name)),
            None => self.dialect.quoted(name),
        }
    }

    /// The expression for a row's time. [`TimeKey`](super::position::TimeKey) computes the same from the row's values.
    fn time(&self, table: Option<&TableId>) -> String {
        let time = |name: &String| {
            let column = self.column(table, name);
            let converted = self
                .converted
                .as_ref()
                .filter(|converted| converted.names.contains(name));
            match converted.map(|converted| converted.zone) {
                None => column,
                Some(Zone::Fixed(seconds)) => {
                    format!("({column}::timestamp AT TIME ZONE INTERVAL '{seconds} seconds')")
                }
                Some(zone) => format!("({column}::timestamp AT TIME ZONE {})", literal(&zone.name())),
            }
        };
        let times: Vec<String> = self.timestamps.iter().map(time).collect();
        match &times[..] {
            [single] => single.clone(),
            several => format!("COALESCE({})", several.join(",")),
        }
    }
}

/// A table or query, and how far it has been read.
#[derive(Debug)]
pub(crate) struct TableQuery {
    /// `None` for a query.
    pub table: Option<TableId>,
    /// The query for all rows.
    pub select: String,
    /// `query.suffix`.
    pub suffix: String,
    pub criteria: Criteria,
    /// The last row that was read.
    pub position: TableOffset,
    /// The topic of the rows.
    pub topic: Str,
}

impl TableQuery {
    /// Restricts a query for all rows to the new ones, up to a position.
    pub(crate) fn query(&self, select: &str, until: TableOffset) -> String {
        self.criteria
            .query(select, self.table.as_ref(), self.position, until, &self.suffix)
    }
}

/// The value of the column with an increasing number.
///
/// # Errors
/// [`ConnectError::Refused`] if it is no whole number of 64 bits.
pub(crate) fn whole(column: &str, text: Option<&str>) -> Result<i64, ConnectError> {
    text.and_then(|text| text.parse().ok()).ok_or_else(|| {
        let value = text.unwrap_or("null");
        ConnectError::Refused(format!(
            "column {column} is to grow from row to row, and is {value} in one of them"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn users() -> TableId {
        TableId {
            schema: "public".into(),
            name: "users".into(),
        }
    }

    #[test]
    fn queries_ask_for_the_rows_behind_a_position() {
        let mut criteria = Criteria {
            incrementing: Some("id".into()),
            ..Default::default()
        };
        let at = TableOffset {
            incrementing: Some(7),
            timestamp_us: Some(1_500_000),
        };
        let until = TableOffset {
            incrementing: Some(9),
            timestamp_us: Some(2_000_000),
        };
        let query =
            |criteria: &Criteria, at| criteria.query("SELECT * FROM t", Some(&users()), at, until, "");
        assert_eq!(
            query(&criteria, at),
            r#"SELECT * FROM t WHERE "public"."users"."id" > 7 AND "public"."users"."id" <= 9 ORDER BY "public"."users"."id" ASC"#
        );
        assert!(query(&criteria, TableOffset::default()).contains("> -1"));
        criteria.timestamps = vec!["a".into(), "b".into()];
        let both = criteria.query("q", None, at, until, "LIMIT 5");
        assert!(
            both.contains(r#"COALESCE("a","b") = '1970-01-01 00:00:01.500000+00' AND "id" > 7"#),
            "{both}"
        );
        assert!(both.ends_with("ASC LIMIT 5"), "{both}");
        assert_eq!(Criteria::default().query("q", None, at, until, ""), "q");
    }

    #[test]
    fn positions_are_those_of_the_original() {
        let at = TableOffset {
            incrementing: Some(3),
            timestamp_us: Some(1_700_000_000_123_456),
        };
        let offset =
            json!({"incrementing": 3, "timestamp": 1_700_000_000_123_i64, "timestamp_nanos": 123_456_000});
        assert_eq!(at.to_json(), offset);
        assert_eq!(TableOffset::from_json(&offset), at);
        assert_eq!(
            TableOffset::from_json(&json!({"timestamp": 5})).timestamp_us,
            Some(5000)
        );
        assert_eq!(TableOffset::default().to_json(), json!({}));
    }

    #[test]
    fn a_list_of_tables_reads_back_whatever_their_names() {
        let odd = TableId {
            schema: "a.b".into(),
            name: "c\",\"d".into(),
        };
        let text = format!("{},{}", users().quoted(), odd.quoted());
        assert_eq!(TableId::list(&text), [users(), odd]);
        assert_eq!(TableId::list(""), []);
    }
}
