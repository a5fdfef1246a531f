//! [`Fault`]: why a value cannot be read or written, and where in its record it is. [`Room`] bounds what a reader makes.

use std::fmt::{self, Display, Formatter};

/// How deep values may be nested: a schema may contain itself, and each level takes stack.
const DEPTH_MAX: usize = 100;

/// A problem with one value. It is shown as `order.items[2].price: the problem`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The steps from the record to the value, such as `.items[2].price`; empty for the record itself.
    pub path: String,
    /// What is wrong with the value.
    pub problem: String,
}

impl Fault {
    /// The same fault, seen from the struct or map that has the value under this name.
    #[must_use]
    pub fn at(mut self, name: &str) -> Fault {
        self.path = format!(".{name}{}", self.path);
        self
    }

    /// The same fault, seen from the array that has the value at this index.
    #[must_use]
    pub fn at_index(mut self, index: usize) -> Fault {
        self.path = format!("[{index}]{}", self.path);
        self
    }
}

impl From<String> for Fault {
    fn from(problem: String) -> Fault {
        let path = String::new();
        Fault { path, problem }
    }
}

impl From<&str> for Fault {
    fn from(problem: &str) -> Fault {
        problem.to_owned().into()
    }
}

impl From<Fault> for String {
    fn from(fault: Fault) -> String {
        fault.to_string()
    }
}

impl Display for Fault {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        match self.path.strip_prefix('.').unwrap_or(&self.path) {
            "" => out.write_str(&self.problem),
            path => write!(out, "{path}: {}", self.problem),
        }
    }
}

impl std::error::Error for Fault {}

/// How many more values a reader may make. A null or an absent field takes no bytes, so a few bytes could otherwise
/// stand for billions of values.
pub(crate) struct Room(usize);

impl Room {
    pub fn for_bytes(length: usize) -> Room {
        Room(length.saturating_mul(8).saturating_add(250_000))
    }

    /// Counts values at a level of nesting.
    pub fn take(&mut self, values: usize, depth: usize) -> Result<(), Fault> {
        if depth > DEPTH_MAX {
            return Err(format!("the value is nested more than {DEPTH_MAX} levels deep").into());
        }
        let left = self.0.checked_sub(values);
        self.0 = left.unwrap_or(0);
        left.map(drop)
            .ok_or_else(|| "it has far more values than bytes".into())
    }
}

/// Converts the items of a list; a fault gets the index of its item.
///
/// # Errors
/// The first fault.
pub(crate) fn each<T, U>(
    items: impl IntoIterator<Item = T>,
    mut convert: impl FnMut(T) -> Result<U, Fault>,
) -> Result<Vec<U>, Fault> {
    let items = items.into_iter();
    let mut converted = Vec::with_capacity(items.size_hint().0);
    for (index, item) in items.enumerate() {
        converted.push(convert(item).map_err(|fault| fault.at_index(index))?);
    }
    Ok(converted)
}
