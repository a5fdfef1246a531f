//! [`Report`]: a response, printed for people or as one JSON value. Commands build it once for both.

use std::collections::BTreeSet;
use std::io::{self, Write};

use clap::ValueEnum;
use serde_json::{Map, Value};

/// The widest column. A longer value is printed whole, and moves the rest of its row.
const WIDTH_MAX: usize = 200;

/// The format of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Human-readable text.
    Table,
    /// One JSON value.
    Json,
}

/// Rows with columns; in JSON an array of objects.
#[derive(Debug)]
pub(crate) struct Table {
    columns: Vec<String>,
    /// The column headings for people.
    titles: Vec<String>,
    rows: Vec<Vec<Value>>,
    /// The column with a sum that may lack parts.
    sum_column: Option<usize>,
    /// The rows in which it does.
    incomplete_rows: BTreeSet<usize>,
}

impl Table {
    /// An empty table. The columns are the names in JSON: lower case, words joined by `_`.
    pub(crate) fn new(columns: &[&str]) -> Table {
        let title = |name: &&str| name.replace('_', " ").to_uppercase();
        Table {
            columns: columns.iter().map(|name| (*name).to_owned()).collect(),
            titles: columns.iter().map(title).collect(),
            rows: Vec::new(),
            sum_column: None,
            incomplete_rows: BTreeSet::new(),
        }
    }

    /// An empty table in which the column `sum` may lack parts. People then read "at least" before the figure. In JSON
    /// it stays a number, and each row has `is_complete`.
    pub(crate) fn with_sum(columns: &[&str], sum: &str) -> Table {
        Table {
            sum_column: columns.iter().position(|column| *column == sum),
            ..Table::new(columns)
        }
    }

    /// A table whose column names come from outside and are printed unchanged. Each row has a value for every
    /// column.
    #[cfg(feature = "sql")]
    pub(crate) fn of(columns: Vec<String>, rows: Vec<Vec<Value>>) -> Table {
        Table {
            titles: columns.clone(),
            columns,
            rows,
            ..Table::new(&[])
        }
    }

    /// Adds a row, with a value for every column.
    pub(crate) fn row<const N: usize>(&mut self, values: [Value; N]) {
        assert_eq!(N, self.columns.len(), "a value for every column");
        self.rows.push(values.into());
    }

    /// Adds a row to a table [with a sum](Table::with_sum).
    pub(crate) fn row_with_sum<const N: usize>(&mut self, values: [Value; N], is_complete: bool) {
        if !is_complete {
            self.incomplete_rows.insert(self.rows.len());
        }
        self.row(values);
    }

    /// Whether there are no rows.
    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Prints it to standard output.
    pub(crate) fn show(self, format: Format) -> io::Result<()> {
        let mut out = io::stdout().lock();
        match format {
            Format::Table => self.write(&mut out)?,
            Format::Json => write_json(&mut out, &self.into_json())?,
        }
        out.flush()
    }

    fn into_json(self) -> Value {
        let object = |(index, row): (usize, Vec<Value>)| {
            let mut object: Map<_, _> = self.columns.iter().cloned().zip(row).collect();
            if self.sum_column.is_some() {
                object.insert(
                    "is_complete".to_owned(),
                    (!self.incomplete_rows.contains(&index)).into(),
                );
            }
            Value::Object(object)
        };
        Value::Array(self.rows.into_iter().enumerate().map(object).collect())
    }

    /// Columns are as wide as their widest value and two spaces apart; numbers are aligned to the right.
    fn write(&self, out: &mut impl Write) -> io::Result<()> {
        let titles = &self.titles;
        let mut rows: Vec<Vec<String>> = self
            .rows
            .iter()
            .map(|row| row.iter().map(in_words).collect())
            .collect();
        for &row in &self.incomplete_rows {
            if let Some(column) = self
                .sum_column
                .filter(|column| self.rows[row][*column].is_number())
            {
                rows[row][column].insert_str(0, "at least ");
            }
        }
        let width = |column: usize| {
            let values = rows.iter().map(|row| row[column].chars().count());
            let widths = values.chain([titles[column].chars().count()]);
            widths.max().unwrap_or(0).min(WIDTH_MAX)
        };
        let widths: Vec<usize> = (0..titles.len()).map(width).collect();
        let right: Vec<bool> = (0..titles.len())
            .map(|column| self.rows.iter().any(|row| row[column].is_number()))
            .collect();
        for row in std::iter::once(titles).chain(&rows) {
            let mut line = String::new();
            for ((value, &width), &right) in row.iter().zip(&widths).zip(&right) {
                let padded = if right {
                    format!("{value:>width$}  ")
                } else {
                    format!("{value:<width$}  ")
                };
                line.push_str(&padded);
            }
            writeln!(out, "{}", line.trim_end())?;
        }
        Ok(())
    }
}

/// Facts and tables about one item; in JSON one object.
#[derive(Debug, Default)]
pub(crate) struct Report {
    facts: Vec<(&'static str, Value)>,
    tables: Vec<(&'static str, Table)>,
}

impl Report {
    /// Adds a fact.
    pub(crate) fn fact(&mut self, name: &'static str, value: impl Into<Value>) {
        self.facts.push((name, value.into()));
    }

    /// Adds a table, after the facts.
    pub(crate) fn table(&mut self, name: &'static str, table: Table) {
        self.tables.push((name, table));
    }

    /// Prints several items to standard output; in JSON an array.
    pub(crate) fn show_all(reports: Vec<Report>, format: Format) -> io::Result<()> {
        let mut out = io::stdout().lock();
        match format {
            Format::Json => {
                let objects = reports.into_iter().map(Report::into_json).collect();
                write_json(&mut out, &Value::Array(objects))?;
            }
            Format::Table => {
                for (i, report) in reports.iter().enumerate() {
                    if i > 0 {
                        writeln!(out)?;
                    }
                    report.write(&mut out)?;
                }
            }
        }
        out.flush()
    }

    /// Prints it to standard output.
    pub(crate) fn show(self, format: Format) -> io::Result<()> {
        let mut out = io::stdout().lock();
        match format {
            Format::Table => self.write(&mut out)?,
            Format::Json => write_json(&mut out, &self.into_json())?,
        }
        out.flush()
    }

    fn into_json(self) -> Value {
        let facts = self.facts.into_iter();
        let tables = self.tables.into_iter();
        let entries = facts.chain(tables.map(|(name, table)| (name, table.into_json())));
        let entries: Map<_, _> = entries.map(|(name, value)| (name.to_owned(), value)).collect();
        Value::Object(entries)
    }

    fn write(&self, out: &mut impl Write) -> io::Result<()> {
        let width = self.facts.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
        for (name, value) in &self.facts {
            let name = name.replace('_', " ");
            writeln!(out, "{name:<width$}  {}", in_words(value))?;
        }
        for (name, table) in &self.tables {
            if table.rows.is_empty() {
                writeln!(out, "\nno {}", name.replace('_', " "))?;
            } else {
                writeln!(out)?;
                table.write(out)?;
            }
        }
        Ok(())
    }
}

fn write_json(out: &mut impl Write, value: &Value) -> io::Result<()> {
    serde_json::to_writer_pretty(&mut *out, value)?;
    writeln!(out)
}

/// A value as text in one line. Escapes control characters, as names of groups or configurations may contain them.
pub(crate) fn in_words(value: &Value) -> String {
    let text = match value {
        Value::Null => "-".to_owned(),
        Value::Bool(true) => "yes".to_owned(),
        Value::Bool(false) => "no".to_owned(),
        Value::String(text) if text.is_empty() => "-".to_owned(),
        Value::String(text) => text.clone(),
        Value::Array(values) if values.is_empty() => "-".to_owned(),
        Value::Array(values) => values.iter().map(in_words).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    };
    if text.contains(char::is_control) {
        text.escape_debug().to_string()
    } else {
        text
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn table() -> Table {
        let mut table = Table::new(&["name", "log_end", "isr"]);
        table.row([json!("a"), json!(5), json!([1, 2])]);
        table.row([json!("long\u{1b}"), json!(12345), json!([])]);
        table
    }

    #[test]
    fn columns_are_as_wide_as_they_must_be_numbers_stand_right_and_nothing_moves_the_cursor() {
        let mut out = Vec::new();
        table().write(&mut out).unwrap();
        let text = String::from_utf8(out).unwrap();
        let expected = "NAME        LOG END  ISR\na                 5  1,2\nlong\\u{1b}    12345  -\n";
        assert_eq!(text, expected);
    }

    #[test]
    fn in_json_a_table_is_an_array_of_objects_and_values_keep_their_types() {
        let mut report = Report::default();
        report.fact("id", Value::Null);
        report.table("rows", table());
        assert_eq!(
            report.into_json(),
            json!({"id": null, "rows": [
                {"name": "a", "log_end": 5, "isr": [1, 2]},
                {"name": "long\u{1b}", "log_end": 12345, "isr": []},
            ]})
        );
    }

    #[test]
    fn a_sum_that_lacks_parts_says_at_least_and_stays_a_number_in_json() {
        let mut table = Table::with_sum(&["lag"], "lag");
        table.row_with_sum([json!(7)], true);
        table.row_with_sum([json!(5)], false);
        let mut out = Vec::new();
        table.write(&mut out).unwrap();
        assert_eq!(
            String::from_utf8(out).unwrap(),
            "       LAG\n         7\nat least 5\n"
        );
        let expected = json!([{"lag": 7, "is_complete": true}, {"lag": 5, "is_complete": false}]);
        assert_eq!(table.into_json(), expected);
    }

    #[test]
    fn a_very_long_value_is_printed_whole_and_does_not_widen_the_other_rows() {
        let (mut table, mut out) = (table(), Vec::new());
        table.row([json!("x".repeat(70_000)), json!(1), json!([])]);
        table.write(&mut out).unwrap();
        let text = String::from_utf8(out).unwrap();
        assert_eq!(text.matches('x').count(), 70_000);
        assert!(text.lines().take(3).all(|line| line.len() < 2 * WIDTH_MAX));
    }
}
