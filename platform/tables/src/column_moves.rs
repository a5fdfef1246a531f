//! [`ColumnMoves`]: keeps the values of a field in the column with its name, although its type changes.
//!
//! Iceberg cannot change a column from `long` to `double`, so a field with another type gets a second column. If that can
//! hold the old values, they move there, and it takes the name. The first column stays, and is empty: a row's values are in
//! the order of the columns' ids.

use std::collections::{BTreeMap, BTreeSet};

use klamm_formats::data::Value;
use klamm_formats::decimal;
use klamm_formats::json::number::EXACT_DOUBLE_MAX;
use serde::{Deserialize, Serialize};

use crate::schema::{Column, KAFKA, Type, set};
use crate::shape::{DAY_MICROS, KEY, fits_precision};

/// A float holds every whole number up to this one.
const EXACT_FLOAT_MAX: u64 = 1 << 24;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ColumnMoves {
    /// By the id of a column, the id of the later one that takes its values.
    targets: BTreeMap<i32, i32>,
    /// Those of the former that have kept a value, as their target cannot hold it.
    not_emptied: BTreeSet<i32>,
}

impl ColumnMoves {
    pub(crate) fn is_empty(&self) -> bool {
        self.targets.is_empty()
    }

    /// Whether a column has no values, as all are in another.
    pub(crate) fn has_emptied(&self, column: &Column) -> bool {
        self.targets.contains_key(&column.id) && !self.not_emptied.contains(&column.id)
    }

    /// Lets the columns with ids after `last_id` take over from the narrower ones of their fields. Returns whether any
    /// has, so that the stored rows have to be [moved](ColumnMoves::apply).
    pub(crate) fn plan(&mut self, schema: &mut Column, last_id: i32) -> bool {
        let count = self.targets.len();
        self.plan_struct(&mut schema.children, last_id, &[KAFKA, KEY]);
        self.targets.len() > count
    }

    fn plan_struct(&mut self, columns: &mut [Column], last_id: i32, reserved: &[&str]) {
        for at in 0..columns.len() {
            if reserved.contains(&columns[at].field_name()) {
                continue;
            }
            self.plan_struct(&mut columns[at].children, last_id, &[]);
            if columns[at].id <= last_id {
                continue;
            }
            for earlier in 0..at {
                let [old, new] = [&columns[earlier], &columns[at]];
                if old.holds(new.field_name()) && !self.targets.contains_key(&old.id) && is_wider(new, old) {
                    self.targets.insert(old.id, new.id);
                    if Column::named_one(columns, at) == earlier {
                        Column::give_field_name(columns, at);
                    }
                }
            }
        }
    }

    /// Gives a field's name to the column that gets the values which are written to the one with this id.
    pub(crate) fn name_after_field(&self, schema: &mut Column, mut id: i32) {
        while let Some(target) = self.targets.get(&id) {
            id = *target;
        }
        let at = schema.children.iter().position(|column| column.id == id);
        if let Some(at) = at.filter(|at| !schema.children[*at].holds(KAFKA)) {
            Column::give_field_name(&mut schema.children, at);
        }
    }

    /// Moves the values of a row or a struct.
    pub(crate) fn apply(&mut self, columns: &[Column], row: &mut Vec<Value>) {
        // A target comes later than its source, so a value passes a chain of them in one round.
        for (at, column) in columns.iter().enumerate() {
            let Some(value) = row.get_mut(at).filter(|value| !value.is_null()) else {
                continue;
            };
            self.apply_inside(column, value);
            let target = self.targets.get(&column.id);
            let Some(target) = target.and_then(|id| columns.iter().position(|other| other.id == *id)) else {
                continue;
            };
            if let Some(wider) = widen(value, column, &columns[target]) {
                *value = Value::Null;
                set(row, target, wider);
            } else {
                self.not_emptied.insert(column.id);
            }
        }
    }

    fn apply_inside(&mut self, column: &Column, value: &mut Value) {
        match (value, &column.children[..]) {
            (Value::Struct(values), fields) => self.apply(fields, values),
            (Value::Array(items), [element]) => {
                items.iter_mut().for_each(|item| self.apply_inside(element, item))
            }
            (Value::Map(entries), [_, values]) => {
                entries
                    .iter_mut()
                    .for_each(|(_, value)| self.apply_inside(values, value));
            }
            _ => {}
        }
    }
}

/// Whether a column can hold the values of another, apart from very large ones.
fn is_wider(new: &Column, old: &Column) -> bool {
    match (old.kind, new.kind) {
        (Type::Int | Type::Long, Type::Float | Type::Double | Type::Decimal(..))
        | (Type::Date, Type::Timestamp) => true,
        (Type::Decimal(_, old_scale), Type::Decimal(_, scale)) => scale > old_scale,
        (Type::List, Type::List) => is_wider(&new.children[0], &old.children[0]),
        (Type::Map, Type::Map) => {
            old.children[0].kind == new.children[0].kind && is_wider(&new.children[1], &old.children[1])
        }
        _ => false,
    }
}

/// A value for a column that [is wider](is_wider); `None` if it would change.
fn widen(value: &Value, old: &Column, new: &Column) -> Option<Value> {
    let digits = match (value, old.kind, new.kind) {
        (Value::Null, ..) => return Some(Value::Null),
        (Value::Int(number), _, Type::Float) => {
            return (number.unsigned_abs() <= EXACT_FLOAT_MAX).then_some(Value::Float(*number as f64));
        }
        (Value::Int(number), _, Type::Double) => {
            return (number.unsigned_abs() <= EXACT_DOUBLE_MAX).then_some(Value::Float(*number as f64));
        }
        (Value::Int(days), Type::Date, _) => return days.checked_mul(DAY_MICROS).map(Value::Int),
        (Value::Array(items), ..) => {
            let items = items
                .iter()
                .map(|item| widen(item, &old.children[0], &new.children[0]));
            return items.collect::<Option<_>>().map(Value::Array);
        }
        (Value::Map(entries), ..) => {
            let entries = (entries.iter())
                .map(|(key, value)| Some((key.clone(), widen(value, &old.children[1], &new.children[1])?)));
            return entries.collect::<Option<_>>().map(Value::Map);
        }
        (Value::Int(number), ..) => number.to_string(),
        (Value::Bytes(unscaled), Type::Decimal(_, scale), _) => decimal::to_text(unscaled, scale.into()),
        _ => return None,
    };
    let Type::Decimal(precision, scale) = new.kind else {
        return None;
    };
    let unscaled = decimal::from_text(&digits, scale.into())?;
    fits_precision(&unscaled, precision).then_some(Value::Bytes(unscaled))
}
