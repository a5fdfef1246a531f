//! [`Column`]: a column of a key or value.

use std::fmt::{self, Display, Formatter};

use klamm_formats::ValueError;

use crate::types::Type;

/// A column of a key or value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Column {
    pub name: String,
    pub ty: Type,
}

impl Column {
    pub(crate) fn new(name: &str, ty: Type) -> Column {
        let name = name.to_owned();
        Column { name, ty }
    }
}

impl Display for Column {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        write!(out, "`{}` {}", self.name.replace('`', "``"), self.ty)
    }
}

/// Selects the key or the value of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecordSide {
    Key,
    Value,
}

/// Derives columns from a schema's type: one for each field, or a single column if the value is unwrapped or has no
/// fields.
pub(crate) fn columns_of(ty: &Type, side: RecordSide, is_unwrapped: bool) -> Vec<Column> {
    match (ty, side) {
        (Type::Struct(fields), _) if !is_unwrapped => {
            let columns = fields
                .iter()
                .map(|field| Column::new(&field.name, field.ty.clone()));
            columns.collect()
        }
        (_, RecordSide::Key) => vec![Column::new("ROWKEY", ty.clone())],
        (_, RecordSide::Value) => vec![Column::new("ROWVAL", ty.clone())],
    }
}

/// The type of a whole key or value with these columns.
pub(crate) fn type_of(columns: &[Column], is_unwrapped: bool) -> Type {
    if is_unwrapped {
        return columns[0].ty.clone();
    }
    Type::structure(
        columns
            .iter()
            .map(|column| (column.name.clone(), column.ty.clone())),
    )
}

/// The index of a name among others, in any letter case. A name in the exact case takes precedence.
pub(crate) fn index_of_name<'a>(name: &str, names: impl Iterator<Item = &'a str> + Clone) -> Option<usize> {
    let mut first = None;
    for (index, known) in names
        .clone()
        .enumerate()
        .filter(|(_, known)| known.eq_ignore_ascii_case(name))
    {
        if known == name {
            return Some(index);
        }
        first = first.or(Some(index));
    }
    if first.is_some() || name.is_ascii() {
        return first;
    }
    let upper = name.to_uppercase();
    names.map(str::to_uppercase).position(|known| known == upper)
}

/// Like [`index_of_name`], but tries the index `near` first. The name is there if the schema was made from the columns.
pub(crate) fn index_of_name_near<'a>(
    near: usize,
    name: &str,
    names: impl Iterator<Item = &'a str> + Clone,
) -> Option<usize> {
    match names.clone().nth(near) == Some(name) {
        true => Some(near),
        false => index_of_name(name, names),
    }
}

/// Formats an error as ksqlDB does, with the value's path at the end.
pub(crate) fn error_message(error: ValueError) -> String {
    match error.path.as_str() {
        "" => error.problem,
        path => format!("{}, path: ${path}", error.problem),
    }
}
