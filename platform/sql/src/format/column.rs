//! [`Column`]: a column of a key or value.

use std::fmt::{self, Display, Formatter};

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
        write!(out, "`{}` {}", self.name, self.ty)
    }
}

/// The part of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Key,
    Value,
}
