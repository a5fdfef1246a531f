//! [`Column`]: a column of a key or value.

use std::fmt::{self, Display, Formatter};

use klamm_formats::Fault;

use crate::types::Type;

/// A column of a key or value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column {
    pub name: String,
    pub ty: Type,
}

impl Column {
    pub fn new(name: &str, ty: Type) -> Column {
        let name = name.to_owned();
        Column { name, ty }
    }
}

impl Display for Column {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        write!(out, "`{}` {}", self.name.replace('`', "``"), self.ty)
    }
}

/// The part of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Key,
    Value,
}

/// The columns for the type of a schema: one for each field, or a single one if the value stands alone or has no fields.
pub fn columns_of(ty: &Type, side: Side, alone: bool) -> Vec<Column> {
    match (ty, side) {
        (Type::Struct(fields), _) if !alone => {
            let columns = fields
                .iter()
                .map(|field| Column::new(&field.name, field.ty.clone()));
            columns.collect()
        }
        (_, Side::Key) => vec![Column::new("ROWKEY", ty.clone())],
        (_, Side::Value) => vec![Column::new("ROWVAL", ty.clone())],
    }
}

/// The type of a whole key or value with these columns.
pub fn type_of(columns: &[Column], alone: bool) -> Type {
    if alone {
        return columns[0].ty.clone();
    }
    Type::structure(
        columns
            .iter()
            .map(|column| (column.name.clone(), column.ty.clone())),
    )
}

/// The index of a name among others, in any letter case. A name in the exact case takes precedence.
pub fn place_of<'a>(name: &str, names: impl Iterator<Item = &'a str> + Clone) -> Option<usize> {
    let mut first = None;
    for (at, known) in names
        .clone()
        .enumerate()
        .filter(|(_, known)| known.eq_ignore_ascii_case(name))
    {
        if known == name {
            return Some(at);
        }
        first = first.or(Some(at));
    }
    if first.is_some() || name.is_ascii() {
        return first;
    }
    let upper = name.to_uppercase();
    names.map(str::to_uppercase).position(|known| known == upper)
}

/// The same for a name that is probably at the index `near`, as in a schema that was made from the columns.
pub fn place_near<'a>(
    near: usize,
    name: &str,
    names: impl Iterator<Item = &'a str> + Clone,
) -> Option<usize> {
    match names.clone().nth(near) == Some(name) {
        true => Some(near),
        false => place_of(name, names),
    }
}

/// A fault in ksqlDB's form, which ends with the path.
pub fn said(fault: Fault) -> String {
    match fault.path.as_str() {
        "" => fault.problem,
        path => format!("{}, path: ${path}", fault.problem),
    }
}
