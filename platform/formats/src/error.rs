//! [`ValueError`]: why a value cannot be read or written, and its path in the record. [`DecodeBudget`] bounds how many values a decoder creates.

use std::fmt::{self, Display, Formatter};

/// How deep values may be nested: a schema may contain itself, and each level takes stack.
const DEPTH_MAX: usize = 100;

/// A problem with one value. It is shown as `order.items[2].price: the problem`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValueError {
    /// The steps from the record to the value, such as `.items[2].price`; empty for the record itself.
    pub path: String,
    /// What is wrong with the value.
    pub problem: String,
}

impl ValueError {
    /// Prepends a field name or map key to the error's path.
    #[must_use]
    pub fn at(mut self, name: &str) -> ValueError {
        self.path = format!(".{name}{}", self.path);
        self
    }

    /// Prepends an array index to the error's path.
    #[must_use]
    pub fn at_index(mut self, index: usize) -> ValueError {
        self.path = format!("[{index}]{}", self.path);
        self
    }
}

impl From<String> for ValueError {
    fn from(problem: String) -> ValueError {
        let path = String::new();
        ValueError { path, problem }
    }
}

impl From<&str> for ValueError {
    fn from(problem: &str) -> ValueError {
        problem.to_owned().into()
    }
}

impl From<ValueError> for String {
    fn from(error: ValueError) -> String {
        error.to_string()
    }
}

impl Display for ValueError {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        match self.path.strip_prefix('.').unwrap_or(&self.path) {
            "" => out.write_str(&self.problem),
            path => write!(out, "{path}: {}", self.problem),
        }
    }
}

impl std::error::Error for ValueError {}

/// How many more values a decoder may create. A null or an absent field takes no bytes, so a few bytes could otherwise
/// expand to billions of values.
pub(crate) struct DecodeBudget(usize);

impl DecodeBudget {
    pub(crate) fn for_bytes(length: usize) -> DecodeBudget {
        DecodeBudget(length.saturating_mul(8).saturating_add(250_000))
    }

    /// Charges a number of values to the budget, and checks the nesting depth.
    pub(crate) fn take(&mut self, values: usize, depth: usize) -> Result<(), ValueError> {
        if depth > DEPTH_MAX {
            return Err(format!("the value is nested more than {DEPTH_MAX} levels deep").into());
        }
        let left = self.0.checked_sub(values);
        self.0 = left.unwrap_or(0);
        left.map(drop)
            .ok_or_else(|| "it has far more values than bytes".into())
    }
}

/// Converts the items of a list.
///
/// # Errors
/// Returns the first error, with its item's index in the path.
pub(crate) fn convert_each<T, U>(
    items: impl IntoIterator<Item = T>,
    mut convert: impl FnMut(T) -> Result<U, ValueError>,
) -> Result<Vec<U>, ValueError> {
    let items = items.into_iter();
    let mut converted = Vec::with_capacity(items.size_hint().0);
    for (index, item) in items.enumerate() {
        converted.push(convert(item).map_err(|error| error.at_index(index))?);
    }
    Ok(converted)
}
