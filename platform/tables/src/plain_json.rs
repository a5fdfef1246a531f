//! [`ColumnInference`]: gives the members of JSON without a schema their columns. What has no column stays JSON, in the
//! column [`REST`].

use std::collections::BTreeSet;

use bytes::Bytes;
use klamm_formats::data::Value;
use klamm_formats::json::number::{is_fraction, is_number, printed_double};
use klamm_formats::json::raw::{self, Members};
use klamm_formats::json::undeclared::{JsonObject, REST};
use klamm_formats::meter::{ValueMeter, charge_items, charge_push, charged_text};
use klamm_support::memory::value_check;

use crate::schema::{Column, KAFKA, Type, set};
use crate::shape::{DEPTH_MAX, KEY, parse_date, parse_instant};

/// Stands for the field of [`REST`], so that a member with that name gets another column. Readers show it as a comment.
const REST_FIELD: &str = "JSON that fits no other column";

/// No column is inferred beyond this many. Objects whose names are data would fill any table.
pub(crate) const COLUMNS_MAX: i32 = 1_000;

/// How many of the next values are searched for fractions.
pub(crate) const LOOKAHEAD: usize = 1_000;

/// Infers the columns of one table.
#[derive(Default)]
pub(crate) struct ColumnInference {
    /// The next values of the topic. They are searched only if a whole number needs a new column.
    upcoming: Vec<Bytes>,
    /// The names of their members that have a fraction. JavaScript writes the price 10.00 as 10, and a column that
    /// changes from long to double costs a rewrite.
    fractional: BTreeSet<String>,
    /// About how many columns the table has; 0 before the first record.
    columns: i32,
    has_grown: bool,
    /// Whether a number, or the value of a member that has a column, has fitted no column.
    pub has_mismatches: bool,
    /// How many more values the current record may have. A struct has one for each column before its last member.
    budget: usize,
}

impl ColumnInference {
    pub(crate) fn look_ahead(&mut self, upcoming: Vec<Bytes>) {
        self.upcoming = upcoming;
        self.fractional.clear();
    }

    /// Puts an object's members into a row, and adds columns for them. Returns whether the schema has changed.
    pub(crate) fn fill(&mut self, members: Members<'_>, schema: &mut Column, row: &mut Vec<Value>) -> bool {
        if self.columns == 0 {
            self.columns = schema.last_id();
        }
        self.budget = 250_000 + 8 * members.iter().map(|(_, text)| text.len()).sum::<usize>();
        let rest = self.place_all(members, &mut schema.children, row, 0);
        let has_grown = std::mem::take(&mut self.has_grown);
        if has_grown {
            let mut last = schema.last_id();
            schema.number(&mut last);
            self.columns = last;
        }
        rest.is_some_and(|rest| put_rest(&rest, schema, row)) || has_grown
    }

    /// Returns an object with the members that have no column.
    fn place_all(
        &mut self,
        members: Members<'_>,
        columns: &mut Vec<Column>,
        row: &mut Vec<Value>,
        depth: usize,
    ) -> Option<String> {
        let mut rest = JsonObject::default();
        for (name, text) in members {
            // The key's column is found by this name.
            let escaped = (depth == 0 && name.trim_end_matches('_') == KEY).then(|| format!("{name}_"));
            let field = escaped.as_deref().unwrap_or(&name);
            match self.place(field, text, columns, depth) {
                Some((at, value, inner)) => {
                    set(row, at, value);
                    rest.add(&name, inner.as_deref());
                }
                None if is_empty(text) => {}
                None => {
                    // A later number of this member is likely to get a column.
                    self.has_mismatches |= is_number(text) && self.columns < COLUMNS_MAX;
                    self.has_mismatches |= columns.iter().any(|column| column.holds(field));
                    rest.add(&name, Some(&raw::compact(text)));
                }
            }
        }
        rest.finish()
    }

    /// The index of a member's column, its value, and its parts that have no column.
    fn place(
        &mut self,
        field: &str,
        text: &str,
        columns: &mut Vec<Column>,
        depth: usize,
    ) -> Option<(usize, Value, Option<String>)> {
        if text == "null" {
            return None;
        }
        let reserved: &[&str] = if depth == 0 { &[KAFKA, KEY] } else { &[] };
        for (at, column) in columns.iter_mut().enumerate() {
            if column.holds(field)
                && !reserved.contains(&&*column.name)
                && let Some((value, rest)) = self.value(column, text, depth)
            {
                return Some((at, value, rest));
            }
        }
        if self.columns >= COLUMNS_MAX {
            return None;
        }
        let before = (self.columns, self.has_grown);
        let mut column = self.blank_column(field, text, depth)?;
        self.columns += 1;
        match self
            .value(&mut column, text, depth)
            .filter(|_| is_complete(&column))
        {
            Some((value, rest)) => {
                self.has_grown = true;
                Some((column.append_to(columns, reserved), value, rest))
            }
            None => {
                (self.columns, self.has_grown) = before;
                None
            }
        }
    }

    /// A column for a value; a struct has no fields yet. `None` if the value has no type, or is nested too deeply.
    fn blank_column(&mut self, name: &str, text: &str, depth: usize) -> Option<Column> {
        let kind = match text.bytes().next()? {
            b'n' => return None,
            b'{' | b'[' if depth >= DEPTH_MAX => return None,
            b'{' => Type::Struct,
            b'[' => {
                let elements = raw::elements(text)?;
                let typical = elements.iter().find(|element| is_fraction(element));
                let typical = typical.or_else(|| elements.iter().find(|element| !is_empty(element)))?;
                let mut element = self.blank_column(name, typical, depth + 1)?;
                "element".clone_into(&mut element.name);
                return Some(Column::new(name, Type::List, vec![element]));
            }
            b'"' => Type::String,
            b't' | b'f' => Type::Boolean,
            _ if is_fraction(text) || (printed_double(text).is_some() && self.has_fractions(name)) => {
                Type::Double
            }
            _ => Type::Long,
        };
        Some(Column::leaf(name, kind))
    }

    fn has_fractions(&mut self, name: &str) -> bool {
        for value in std::mem::take(&mut self.upcoming) {
            if let Ok(text) = raw::text_of(&value) {
                // Each value has its own meter. One that is too large fails the table when its turn comes.
                let _ = ValueMeter::new(value_check())
                    .measure_call(|| find_fractions("", text, 0, &mut self.fractional));
            }
        }
        self.fractional.contains(name)
    }

    /// The value for a column, with its parts that have no column. `None` if it does not fit.
    fn value(&mut self, column: &mut Column, text: &str, depth: usize) -> Option<(Value, Option<String>)> {
        let value = match column.kind {
            _ if text == "null" => Value::Null,
            Type::String => charged_text(&raw::string(text)?).ok()?,
            Type::Long => Value::Int(text.parse().ok()?),
            Type::Double => Value::Float(printed_double(text)?),
            Type::Boolean => Value::Boolean(text.parse().ok()?),
            Type::Int => Value::Int(text.parse::<i32>().ok()?.into()),
            Type::TimestampTz => parse_instant(&raw::string(text)?)?,
            Type::Date => parse_date(&raw::string(text)?)?,
            Type::Struct if text.starts_with('{') && self.budget > 0 => {
                let mut values = Vec::new();
                let rest = self.place_all(raw::members(text)?, &mut column.children, &mut values, depth + 1);
                self.budget = self.budget.saturating_sub(column.children.len());
                charge_items::<Value>(values.capacity()).ok()?;
                return Some((Value::Struct(values), rest));
            }
            Type::List => {
                let (mut items, mut is_whole) = (Vec::new(), true);
                for element in raw::elements(text)? {
                    let (item, rest) = self.value(column.children.first_mut()?, element, depth + 1)?;
                    charge_push(&items).ok()?;
                    items.push(item);
                    is_whole &= rest.is_none();
                }
                return Some((Value::Array(items), (!is_whole).then(|| raw::compact(text))));
            }
            _ => return None,
        };
        Some((value, None))
    }
}

/// Whether this is the column [`REST`], which has the JSON that fits no other.
pub(crate) fn is_rest(column: &Column) -> bool {
    column.holds(REST_FIELD) && column.name.starts_with(REST)
}

/// Puts JSON into the column [`REST`]. Returns whether that had to be added.
pub(crate) fn put_rest(json: &str, schema: &mut Column, row: &mut Vec<Value>) -> bool {
    let found = schema.children.iter().position(is_rest);
    let at = found.unwrap_or_else(|| {
        let mut last = schema.last_id();
        let column = Column {
            field: Some(REST_FIELD.to_owned()),
            ..Column::leaf(REST, Type::String)
        };
        let at = column.append_to(&mut schema.children, &[]);
        schema.number(&mut last);
        at
    });
    set(row, at, Value::text(json));
    found.is_none()
}

/// Whether a value is null, `[]` or `{}`, which say nothing about a column's type.
fn is_empty(text: &str) -> bool {
    text == "null" || (text.starts_with(['[', '{']) && text[1..].trim_ascii_start().starts_with([']', '}']))
}

/// Parquet has no struct without fields.
fn is_complete(column: &Column) -> bool {
    (column.kind != Type::Struct || !column.children.is_empty()) && column.children.iter().all(is_complete)
}

fn find_fractions(name: &str, text: &str, depth: usize, names: &mut BTreeSet<String>) {
    if is_fraction(text) && names.len() < COLUMNS_MAX as usize {
        names.insert(name.to_owned());
    } else if depth <= DEPTH_MAX && text.starts_with('{') {
        raw::each_member(text, |name, text| find_fractions(&name, text, depth + 1, names));
    } else if depth <= DEPTH_MAX {
        for element in raw::elements(text).unwrap_or_default() {
            find_fractions(name, element, depth + 1, names);
        }
    }
}
