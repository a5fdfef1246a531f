//! Table functions, which return several rows for one.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use super::{Signature, elements};
use crate::expression::{CompiledExpr, EvalError};
use crate::value::Value;

/// How many columns CUBE_EXPLODE accepts: each one doubles the rows.
const CUBE_MAX: usize = 12;

/// A call in a query.
#[derive(Clone, Debug)]
pub(crate) struct TableFunctionCall {
    pub form: &'static TableOverload,
    pub arguments: Vec<CompiledExpr>,
}

#[derive(Debug)]
pub(crate) struct TableOverload {
    pub signature: Signature,
    pub run: fn(&[Value]) -> Result<Vec<Value>, EvalError>,
}

#[derive(Debug)]
pub(crate) struct TableFunction {
    pub name: &'static str,
    pub description: &'static str,
    pub overloads: Vec<TableOverload>,
}

/// All table functions by name. The result type is that of a single row.
pub(crate) fn table_functions() -> &'static BTreeMap<&'static str, TableFunction> {
    static ALL: OnceLock<BTreeMap<&'static str, TableFunction>> = OnceLock::new();
    ALL.get_or_init(|| {
        let form = |text, run| TableOverload {
            signature: Signature::new(text),
            run,
        };
        let explode = TableFunction {
            name: "EXPLODE",
            description: "A row for each element of an array",
            overloads: vec![form("ARRAY<T> -> T", |a| Ok(elements(a, 0).to_vec()))],
        };
        let cube = TableFunction {
            name: "CUBE_EXPLODE",
            description: "A row for each combination of the elements of an array and NULL",
            overloads: vec![form("ARRAY<T> -> ARRAY<T>", cube)],
        };
        [(explode.name, explode), (cube.name, cube)].into()
    })
}

fn cube(a: &[Value]) -> Result<Vec<Value>, EvalError> {
    let columns = elements(a, 0);
    if columns.len() > CUBE_MAX {
        return Err(format!(
            "CUBE_EXPLODE takes at most {CUBE_MAX} columns, and not {}",
            columns.len()
        ));
    }
    let count = columns.len();
    let combinations = (0..1usize << count).map(|chosen| {
        let value = |(at, value): (usize, &Value)| match chosen >> (count - 1 - at) & 1 {
            0 => Value::Null,
            _ => value.clone(),
        };
        (chosen, columns.iter().enumerate().map(value).collect::<Vec<_>>())
    });
    // Only columns that are not NULL add rows.
    let nulls = columns.iter().enumerate().filter(|(_, value)| value.is_null());
    let nulls = nulls.fold(0, |nulls, (at, _)| nulls | 1 << (count - 1 - at));
    let rows = combinations.filter(|(chosen, _)| chosen & nulls == 0);
    Ok(rows.map(|(_, row)| Value::Array(row.into())).collect())
}
