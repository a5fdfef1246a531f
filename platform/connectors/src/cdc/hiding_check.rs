//! Finds the masks and exclusions that hide nothing. Pure.
//!
//! Such a pattern is mostly a mistake, and the column that it was meant for would be published. So it stops the task,
//! unless it is [optional](is_optional), or names a table that is not captured: then it only gets a warning.

use std::collections::BTreeSet;

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::pattern::{Regex, whole_in_any_case};

use super::filters::{OPTIONAL_PATTERN, is_optional};
use super::hiding::{HiddenAs, HidingRules};

/// The remedy for a pattern that [`is_incomplete`].
pub(crate) const WHOLE_NAME: &str =
    "A pattern has to match the whole of SCHEMA.TABLE.COLUMN, or with MySQL of DATABASE.TABLE.COLUMN";

/// A captured table, with what hides each of its columns.
#[derive(Default)]
pub(crate) struct CheckedTable {
    /// Its `SCHEMA.TABLE`, and then those of the tables whose patterns apply to it.
    pub names: Vec<String>,
    pub columns: Vec<(String, Option<HiddenAs>)>,
    /// The hidden columns that it has lost, or is about to get.
    pub absent: Vec<HiddenAs>,
}

impl CheckedTable {
    fn shown(&self) -> impl Iterator<Item = (&str, &str)> {
        let table = self.names.first().map_or("", String::as_str);
        let shown = self.columns.iter().filter(|(_, hidden)| hidden.is_none());
        shown.map(move |(column, _)| (table, column.as_str()))
    }
}

/// Whether a pattern has too few parts for any `SCHEMA.TABLE.COLUMN`.
pub(crate) fn is_incomplete(pattern: &str) -> bool {
    !has_wildcard(pattern) && pattern.matches('.').count() < 2
}

fn has_wildcard(pattern: &str) -> bool {
    pattern.contains(['*', '+', '{'])
}

/// Checks the patterns against the `captured` tables, and returns the warnings. `existing` has the names of all tables
/// of the database, if they are known.
///
/// # Errors
/// [`ConnectError::Config`] for a pattern that misses its column.
pub(crate) fn check(
    rules: &HidingRules,
    captured: &[CheckedTable],
    existing: Option<&[String]>,
) -> Result<Vec<String>, ConnectError> {
    let names = column_names(captured);
    let mut warnings = Vec::new();
    for list in rules.lists() {
        for pattern in list.unmatched(&names) {
            if let Some(mistake) = mistake(pattern, captured, existing) {
                return Err(ConnectError::Config(format!(
                    "{}: {pattern:.200} hides nothing, so the connector stops before it publishes a column by mistake. {mistake}",
                    list.setting()
                )));
            }
        }
        warnings.extend(list.report(&names, "column of a captured table, and hides nothing"));
    }
    let mut withheld = Vec::new();
    for table in captured {
        for (column, hidden) in &table.columns {
            let name = format!("{}.{column}", table.names.first().map_or("", String::as_str));
            if matches!(hidden, Some(HiddenAs::Unlisted(_))) && rules.included.is_match(&name) {
                withheld.push(name);
            }
        }
    }
    if !withheld.is_empty() {
        warnings.push(format!(
            "column.include.list: {:.500} stays hidden, since the list left it out under its earlier name. Any change of \
             the list publishes it",
            withheld.join(", ")
        ));
    }
    Ok(warnings)
}

/// All names under which the columns are or were hidden, or could be.
fn column_names(captured: &[CheckedTable]) -> Vec<String> {
    let present = BTreeSet::from_iter(
        captured
            .iter()
            .filter_map(|table| table.names.first().map(String::as_str)),
    );
    let mut names = Vec::new();
    for table in captured {
        for name in &table.names {
            names.extend(table.columns.iter().map(|(column, _)| format!("{name}.{column}")));
        }
        // If another table has taken the name, the pattern is meant for that one.
        let is_own = |name: &&str| {
            name.rsplit_once('.')
                .is_none_or(|(of, _)| !present.contains(of) || table.names.iter().any(|own| own == of))
        };
        let reasons = table.columns.iter().filter_map(|(_, hidden)| hidden.as_ref());
        let earlier = reasons.chain(&table.absent).filter_map(HiddenAs::name);
        names.extend(earlier.filter(is_own).map(str::to_owned));
    }
    names
}

/// What shows that a pattern without a match is a mistake.
fn mistake(pattern: &str, captured: &[CheckedTable], existing: Option<&[String]>) -> Option<String> {
    if is_optional(pattern) {
        return None;
    }
    let shown = || captured.iter().flat_map(CheckedTable::shown);
    let whole = compile(pattern)?;
    let matches_end = |(table, column): (&str, &str)| {
        let table = table.split_once('.').map_or(table, |(_, name)| name);
        whole.is_match(column) || whole.is_match(&format!("{table}.{column}"))
    };
    if is_incomplete(pattern) || shown().any(matches_end) {
        return Some(WHOLE_NAME.to_owned());
    }
    // No later table shows that a wildcard is misspelt. It has to match once all tables are known.
    let of_wildcard = (existing.is_some() && has_wildcard(pattern))
        .then(|| format!("It matches no column of a captured table. {OPTIONAL_PATTERN}"));
    let pattern = pattern.replace("[.]", r"\.");
    let parts = split(&pattern).and_then(|(tables, columns)| Some((compile(tables)?, columns)));
    let Some((tables, columns)) = parts else {
        return of_wildcard;
    };
    let is_for_any_table = |table: &str| {
        let schema = table.split_once('.').map_or("", |(schema, _)| schema);
        tables.is_match(&format!("{schema}.q0q"))
    };
    let mut names = captured.iter().flat_map(|table| &table.names);
    if let Some(table) = names.find(|table| tables.is_match(table)) {
        if has_wildcard(columns) || is_for_any_table(table) {
            return of_wildcard;
        }
        return Some(format!(
            "The table {table} has no such column. {OPTIONAL_PATTERN}"
        ));
    }
    if existing?
        .iter()
        .any(|table| tables.is_match(table) && !is_for_any_table(table))
    {
        return None;
    }
    let columns = compile(columns).filter(|columns| !columns.is_match("q0q"));
    let namesake = columns.and_then(|columns| shown().find(|(_, column)| columns.is_match(column)));
    let of_table = |(table, column): (&str, &str)| {
        format!("There is no such table, while {table} has the column {column}. {OPTIONAL_PATTERN}")
    };
    namesake.map(of_table).or(of_wildcard)
}

/// The parts of a pattern before and after the last dot that is no wildcard.
fn split(pattern: &str) -> Option<(&str, &str)> {
    let mut dots = pattern.rmatch_indices('.').map(|(at, _)| at);
    let at = dots.find(|at| !pattern[at + 1..].starts_with(['*', '+', '?', '{']))?;
    let tables = &pattern[..at];
    Some((tables.strip_suffix('\\').unwrap_or(tables), &pattern[at + 1..]))
}

fn compile(pattern: &str) -> Option<Regex> {
    whole_in_any_case(&[pattern]).ok()?.pop()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_without_a_match_is_a_mistake_unless_it_is_optional_or_for_another_table() {
        let captured = [CheckedTable {
            names: vec!["public.users".to_owned()],
            columns: vec![("id".to_owned(), None), ("ssn".to_owned(), None)],
            absent: Vec::new(),
        }];
        let existing = ["public.users".to_owned(), "public.staff".to_owned()];
        for (pattern, expected) in [
            ("ssn", Some("the whole of")),
            ("users.ssn", Some("the whole of")),
            (r"users\..*", Some("the whole of")),
            ("public.users.snn", Some("has no such column")),
            (r"public\.users.*\.snn", Some("has no such column")),
            ("public[.]users[.]snn", Some("has no such column")),
            ("public.usres.ssn", Some("no such table")),
            (r"pubic\..*\.ssn", Some("no such table")),
            ("shop.public.users.ssn", Some("no such table")),
            ("public.staff.ssn", None),
            ("public.later.card", None),
            ("public.users.card.*", Some("matches no column")),
            (r".*\.snn", Some("matches no column")),
            (".*snn", Some("matches no column")),
            (r"public\.usres\..*", Some("matches no column")),
            (r"public\.\w+\.password", Some("matches no column")),
            (r"public\.staff\..*", None),
            (r"(.*\.password)?", None),
            ("(public.users.card)?", None),
        ] {
            let found = mistake(pattern, &captured, Some(&existing));
            assert_eq!(found.is_some(), expected.is_some(), "{pattern}: {found:?}");
            assert!(
                found.unwrap_or_default().contains(expected.unwrap_or_default()),
                "{pattern}"
            );
        }
    }
}
