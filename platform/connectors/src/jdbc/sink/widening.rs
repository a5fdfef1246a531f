//! [Follows the source's migrations](crate::sinks::evolution): finds the columns that would refuse a captured row, and how to widen them. Pure.
//!
//! The source's table has taken the row. So if the copy refuses it, the source has dropped a column or a NOT NULL, or has
//! widened a type. No change here loses a value.
//!
//! The sink alters a column only after a write has failed, because a trigger may repair a row that looks as if it did not fit.

use std::collections::BTreeMap;

use klamm_connect_runtime::data::{Data, Value};

use super::column::{Column, ColumnType, Columns};
use super::statements::RowChange;
use super::zones::TimeZones;
use crate::jdbc::Dialect;
use crate::sinks::evolution::NumberType;
use crate::sinks::record_origin::RecordOrigin;
use crate::sinks::row::{LogicalValue, unscaled};
use crate::{mysql, postgres};

/// A longer VARCHAR may exceed MySQL's limit for a row.
const VARCHAR_CHARACTERS_MAX: usize = 2048;

/// How one column has to change.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Widening {
    allows_null: bool,
    /// The most characters of a text that is too long.
    characters: Option<usize>,
    /// The type for a number that does not fit.
    number: Option<NumberType>,
    /// The labels that its enumeration lacks.
    labels: Vec<String>,
}

/// The changes that these rows need, by column. `inserts` says whether a change may insert its row, and `refusal` is
/// the error of their write.
pub(crate) fn widenings(
    columns: &Columns,
    changes: &[RowChange],
    inserts: impl Fn(&RowChange) -> bool,
    refusal: &str,
) -> BTreeMap<String, Widening> {
    let mut found: BTreeMap<String, Widening> = BTreeMap::new();
    let needed = Vec::from_iter(
        columns
            .values()
            .filter(|column| column.is_required && !column.has_default),
    );
    for change in changes {
        let Some(row) = change.row() else { continue };
        // The row of a rewritten deletion has only its key.
        if row
            .iter()
            .any(|(name, data)| name == "__deleted" && data.value == Value::text("true"))
        {
            continue;
        }
        for (name, data) in row {
            let column = &columns[name];
            // No wider column of numbers holds a time.
            let profile = column.kind.profile();
            if profile.is_some_and(|profile| profile.family.mismatch(data, RecordOrigin::Capture).is_some()) {
                continue;
            }
            let need = Widening::for_value(column, data);
            if need != Widening::default()
                && !column.is_generated
                && !(need.allows_null && change.is_key(name))
            {
                found.entry(column.name.clone()).or_default().add(need);
            }
        }
        for column in needed.iter().filter(|_| inserts(change)) {
            let is_it = |name: &String| *name == column.name;
            if !change.names().any(is_it) && !change.names().any(|name| is_it(&columns[name].name)) {
                found.entry(column.name.clone()).or_default().allows_null = true;
            }
        }
    }
    // A trigger may fill in a column. The error about a null names its column, in every language.
    found.retain(|name, need| {
        need.allows_null &= has_name(refusal, name);
        *need != Widening::default()
    });
    found
}

/// The column whose type cannot read a value of these rows. `refusal` is the error of their write, in which the servers quote
/// that value.
pub(crate) fn column_of_other_type<'a>(
    columns: &'a Columns,
    changes: &[RowChange],
    zones: TimeZones,
    refusal: &str,
) -> Option<&'a str> {
    let mut fields = changes.iter().flat_map(RowChange::fields);
    let (name, _) = fields.find(|(name, data)| match columns[name].kind.sql(data, zones) {
        Ok(sql) => {
            let value = sql.trim_matches('\'');
            refusal.contains(&format!(": \"{value}\"")) || refusal.contains(&format!("'{value}' for column"))
        }
        Err(_) => !data.value.is_null(),
    })?;
    Some(&columns[name].name)
}

/// Whether a message has this name, and not only as part of a longer word.
fn has_name(message: &str, name: &str) -> bool {
    let is_letter = |letter: char| letter.is_alphanumeric() || letter == '_';
    let message = message.to_lowercase();
    let name = name.to_lowercase();
    let mut places = message.match_indices(name.as_str());
    places.any(|(at, _)| {
        !message[..at].ends_with(is_letter) && !message[at + name.len()..].starts_with(is_letter)
    })
}

impl Widening {
    fn for_value(column: &Column, data: &Data) -> Widening {
        let mut need = Widening::default();
        let declared = &column.declared;
        match (declared.name.as_str(), &data.value) {
            (_, Value::Null) => need.allows_null = column.is_required,
            (kind, Value::String(text)) if !column.labels.is_empty() => {
                let members = text.split(|letter| kind == "set" && letter == ',');
                // MySQL stores an empty text for an invalid label, which is no new one.
                let is_new =
                    |label: &&str| !label.is_empty() && !column.labels.iter().any(|known| known == label);
                need.labels = members.filter(is_new).map(str::to_owned).collect();
            }
            ("character varying" | "varchar", Value::String(text)) => {
                let limit = declared.length.filter(|limit| text.len() > *limit);
                need.characters =
                    limit.and_then(|limit| Some(text.chars().count()).filter(|count| *count > limit));
            }
            ("numeric" | "decimal", value) => {
                if let Some(precision) = declared.length
                    && let Some(LogicalValue::Decimal(text)) =
                        LogicalValue::from_value(data.schema.as_deref(), value)
                {
                    let (whole, fraction) = text.split_once('.').unwrap_or((&text, ""));
                    let fits = whole.trim_start_matches(['-', '0']).len() + declared.scale <= precision
                        && fraction.trim_end_matches('0').len() <= declared.scale;
                    need.number = NumberType::after_decimal(declared.scale, data).filter(|_| !fits);
                }
            }
            (kind, value) => {
                let bits = match kind {
                    "tinyint" => 8,
                    "smallint" => 16,
                    "mediumint" => 24,
                    "int" | "integer" => 32,
                    "bigint" => 64,
                    _ => return need,
                };
                let whole = unscaled(data.schema.as_deref(), value, 0);
                let whole = whole
                    .ok()
                    .and_then(|whole| klamm_formats::decimal::to_text(&whole, 0).parse::<i128>().ok());
                let fits = whole.is_some_and(|whole| match declared.is_unsigned {
                    true => whole < 1 << bits,
                    false => (-1 << (bits - 1)..1 << (bits - 1)).contains(&whole),
                });
                need.number = NumberType::after_integer(bits, data).filter(|_| !fits);
            }
        }
        need
    }

    fn add(&mut self, other: Widening) {
        self.allows_null |= other.allows_null;
        self.characters = self.characters.max(other.characters);
        self.number = self.number.max(other.number);
        for label in other.labels {
            if !self.labels.contains(&label) {
                self.labels.push(label);
            }
        }
    }

    /// The statements that change a column. `definition` is MySQL's SHOW CREATE TABLE. Empty if that does not show the
    /// column exactly.
    pub(crate) fn statements(&self, table: &str, column: &Column, definition: &str) -> Vec<String> {
        match column.kind {
            ColumnType::Postgres(_) => self.for_postgres(table, column),
            ColumnType::MySql(_) => Vec::from_iter(self.for_mysql(table, column, definition)),
        }
    }

    fn for_postgres(&self, table: &str, column: &Column) -> Vec<String> {
        let name = Dialect::Postgres.quoted(&column.name);
        // Without its collation, the column would get the database's.
        let varchar = match &column.collation {
            Some(collation) => format!("TYPE varchar COLLATE {collation}"),
            None => "TYPE varchar".to_owned(),
        };
        let changes = [
            (self.allows_null, "DROP NOT NULL"),
            (self.characters.is_some(), varchar.as_str()),
            (self.number == Some(NumberType::BigInteger), "TYPE bigint"),
            (
                matches!(self.number, Some(NumberType::Decimal { .. })),
                "TYPE numeric",
            ),
            (self.number == Some(NumberType::Double), "TYPE double precision"),
        ];
        let changes = changes.into_iter().filter(|(is_needed, _)| *is_needed);
        let labels = self.labels.iter().map(|label| {
            let label = postgres::literal(label);
            format!(
                "ALTER TYPE {} ADD VALUE IF NOT EXISTS {label}",
                column.declared.text
            )
        });
        changes
            .map(|(_, change)| format!("ALTER TABLE {table} ALTER COLUMN {name} {change}"))
            .chain(labels)
            .collect()
    }

    /// MODIFY replaces the whole definition, so this repeats the column's collation, default and comment.
    fn for_mysql(&self, table: &str, column: &Column, definition: &str) -> Option<String> {
        let declared = &column.declared;
        let name = mysql::quoted(&column.name);
        let start = format!("  {name} {}", declared.text);
        let line = definition.lines().find(|line| line.starts_with(&start))?;
        // The server shows a question mark for a character of four bytes, and does not escape all texts in expressions.
        let is_plain = |label: &String| !label.contains(['\\', '\0']);
        if line.contains(['?', '\\']) || !self.labels.iter().all(is_plain) {
            return None;
        }
        let mut rest = line[start.len()..].trim_end_matches(',').to_owned();
        if self.allows_null {
            rest = rest.replacen(" NOT NULL", " NULL", 1);
        }
        let sign = if declared.is_unsigned { " unsigned" } else { "" };
        let sql_type = match (self.characters, self.number) {
            (Some(count @ ..=VARCHAR_CHARACTERS_MAX), _) => format!("varchar({})", count.next_power_of_two()),
            (Some(_), _) => "longtext".to_owned(),
            // Existing values keep their digits before the point, or the strict mode refuses the change.
            (_, Some(NumberType::Decimal { scale })) => format!("decimal(65,{scale}){sign}"),
            (_, Some(NumberType::BigInteger)) => format!("bigint{sign}"),
            (_, Some(NumberType::Double)) => "double".to_owned(),
            _ if self.labels.is_empty() => declared.text.clone(),
            _ => {
                let labels = Vec::from_iter(self.labels.iter().map(|label| mysql::literal(label)));
                format!("{},{})", declared.text.strip_suffix(')')?, labels.join(","))
            }
        };
        Some(format!("ALTER TABLE {table} MODIFY {name} {sql_type}{rest}"))
    }
}

#[cfg(test)]
mod tests {
    use klamm_connect_runtime::data::Schema;

    use super::*;

    #[test]
    fn a_column_is_widened_only_for_a_value_that_it_would_refuse() {
        let text = |text| Data::bare(Value::text(text));
        let number = |number| Data::bare(Value::Int(number));
        let price = || Data::new(Schema::decimal(2).into(), Value::Bytes(vec![7, 207].into()));
        for (sql_type, data, expected) in [
            ("int(11)", number(-1 << 31), None),
            ("int(11)", number(1 << 31), Some("bigint NOT NULL")),
            ("int unsigned", number(1 << 31), None),
            ("tinyint unsigned", number(256), Some("bigint unsigned NOT NULL")),
            ("int", Data::default(), Some("int NULL")),
            ("bigint", price(), Some("decimal(65,2) NOT NULL")),
            ("int", Data::bare(Value::Float(0.5)), Some("double NOT NULL")),
            ("int", Data::bare(Value::Float(2.0)), None),
            ("varchar(2)", text("éé"), None),
            ("varchar(2)", text("abc"), Some("varchar(4) NOT NULL")),
            ("decimal(4,2)", price(), None),
            ("decimal(4,1)", price(), Some("decimal(65,2) NOT NULL")),
            ("decimal(4,3)", price(), Some("decimal(65,3) NOT NULL")),
            ("enum('a')", text("it's"), Some("enum('a','it''s') NOT NULL")),
            ("set('a','b')", text("a,b"), None),
        ] {
            let column = Column::of_mysql("c", sql_type, true);
            let definition = format!("CREATE TABLE `t` (\n  `c` {sql_type} NOT NULL COMMENT 'NOT NULL',\n)");
            let need = Some(Widening::for_value(&column, &data)).filter(|need| *need != Widening::default());
            assert_eq!(
                need.map(|need| need.statements("t", &column, &definition).concat()),
                expected.map(|new| format!("ALTER TABLE t MODIFY `c` {new} COMMENT 'NOT NULL'")),
            );
        }
    }
}
