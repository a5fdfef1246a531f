//! Aggregate functions: each group has a state, to which rows are added one by one. Functions that can also remove a
//! row work on tables too.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use bigdecimal::BigDecimal;

use super::{Signature, distinct_count};
use crate::expression::{Code, Fault};
use crate::types::Digits;
use crate::value::{Value, to_digits};

/// How many different texts HISTOGRAM counts.
const HISTOGRAM_MAX: usize = 1000;

/// How many elements TOPK and the EARLIEST and LATEST functions keep.
const KEPT_MAX: i64 = 1000;

/// A row's input for an aggregate function.
#[derive(Clone, Copy, Debug)]
pub struct Input<'a> {
    pub arguments: &'a [Value],
    /// Literal arguments, such as the number of elements, or whether NULL counts.
    pub constants: &'a [Value],
    /// Increases with every row.
    pub sequence: i64,
}

type Change = fn(&mut Value, &Input<'_>) -> Result<(), Fault>;

/// The operations of an aggregate function.
#[derive(Clone, Copy)]
pub struct Steps {
    pub start: fn() -> Value,
    pub add: Change,
    /// Removes a row that was added; only for functions that work on tables.
    pub undo: Option<Change>,
    /// Merges the states of two sessions.
    pub merge: fn(&Value, &Value, &[Value]) -> Value,
    pub result: fn(&Value, &[Value]) -> Value,
}

impl std::fmt::Debug for Steps {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("Steps")
    }
}

/// A call in a query.
#[derive(Clone, Debug)]
pub struct Call {
    pub name: &'static str,
    pub steps: Steps,
    pub arguments: Vec<Code>,
    pub constants: Vec<Value>,
    /// The digits of a sum of decimals, which must fit.
    pub digits: Option<Digits>,
}

/// Only valid for calls on the same columns, where name and arguments determine the other fields.
impl PartialEq for Call {
    fn eq(&self, other: &Call) -> bool {
        self.name == other.name && self.arguments == other.arguments && self.constants == other.constants
    }
}

#[derive(Debug)]
pub struct Form {
    pub signature: Signature,
    /// How many arguments at the end must be literals.
    pub constants: usize,
    pub steps: Steps,
}

#[derive(Debug)]
pub struct Function {
    pub name: &'static str,
    pub about: &'static str,
    pub forms: Vec<Form>,
}

struct Definition {
    name: &'static str,
    about: &'static str,
    forms: &'static [(&'static str, usize, Steps)],
}

const KEEP: fn(&Value, &[Value]) -> Value = |state, _| state.clone();
const NULL: fn() -> Value = || Value::Null;
const EMPTY: fn() -> Value = || Value::Array([].into());

const COUNT: Steps = Steps {
    start: || Value::BigInt(0),
    add: |state, input| count(state, input, 1),
    undo: Some(|state, input| count(state, input, -1)),
    merge: |a, b, _| Value::BigInt(a.as_i64().unwrap_or(0) + b.as_i64().unwrap_or(0)),
    result: KEEP,
};

const fn sum(start: fn() -> Value) -> Steps {
    Steps {
        start,
        add: |state, input| add(state, &input.arguments[0], false),
        undo: Some(|state, input| add(state, &input.arguments[0], true)),
        merge: |a, b, _| {
            let mut both = a.clone();
            // The sum of two valid sums may not fit; then only the larger one can be kept.
            if add(&mut both, b, false).is_err() {
                a.clone()
            } else {
                both
            }
        },
        result: KEEP,
    }
}

const fn sum_list(start: fn() -> Value) -> Steps {
    Steps {
        add: |state, input| add_all(state, input, false),
        undo: Some(|state, input| add_all(state, input, true)),
        ..sum(start)
    }
}

const fn extreme(wanted: Ordering) -> Steps {
    Steps {
        start: NULL,
        add: if matches!(wanted, Ordering::Greater) {
            |state, input| keep(state, &input.arguments[0], Ordering::Greater)
        } else {
            |state, input| keep(state, &input.arguments[0], Ordering::Less)
        },
        undo: None,
        merge: if matches!(wanted, Ordering::Greater) {
            |a, b, _| kept(a, b, Ordering::Greater)
        } else {
            |a, b, _| kept(a, b, Ordering::Less)
        },
        result: KEEP,
    }
}

const AVERAGE: Steps = Steps {
    start: || numbers(&[0.0; 2]),
    add: |state, input| moments(state, input, 1.0),
    undo: Some(|state, input| moments(state, input, -1.0)),
    merge: |a, b, _| both(a, b),
    result: |state, _| {
        let [sum, count] = of(state);
        Value::Double(if count < 1.0 { 0.0 } else { sum / count })
    },
};

const VARIANCE: Steps = Steps {
    start: || numbers(&[0.0; 3]),
    add: |state, input| moments(state, input, 1.0),
    undo: Some(|state, input| moments(state, input, -1.0)),
    merge: |a, b, _| both(a, b),
    result: |state, _| Value::Double(variance(state)),
};

const DEVIATION: Steps = Steps {
    result: |state, _| Value::Double(variance(state).sqrt()),
    ..VARIANCE
};

const CORRELATION: Steps = Steps {
    start: || numbers(&[0.0; 6]),
    add: |state, input| pair(state, input, 1.0),
    undo: Some(|state, input| pair(state, input, -1.0)),
    merge: |a, b, _| both(a, b),
    result: |state, _| {
        let [count, x, y, xx, yy, xy] = of(state);
        let spread = (count * xx - x * x).sqrt() * (count * yy - y * y).sqrt();
        Value::Double((count * xy - x * y) / spread)
    },
};

const LIST: Steps = Steps {
    start: EMPTY,
    add: |state, input| {
        if within(state, input.constants) {
            push(state, input.arguments[0].clone());
        }
        Ok(())
    },
    undo: Some(|state, input| {
        let mut elements = elements(state).to_vec();
        if let Some(at) = elements
            .iter()
            .rposition(|element| *element == input.arguments[0])
        {
            elements.remove(at);
        }
        *state = Value::Array(elements.into());
        Ok(())
    }),
    merge: |a, b, constants| {
        let both = elements(a).iter().chain(elements(b)).cloned();
        Value::array(both.take(limit(constants)))
    },
    result: KEEP,
};

const SET: Steps = Steps {
    add: |state, input| {
        if !elements(state).contains(&input.arguments[0]) && within(state, input.constants) {
            push(state, input.arguments[0].clone());
        }
        Ok(())
    },
    undo: None,
    merge: |a, b, constants| {
        let more = elements(b)
            .iter()
            .filter(|element| !elements(a).contains(element));
        Value::array(elements(a).iter().chain(more).take(limit(constants)).cloned())
    },
    ..LIST
};

const HISTOGRAM: Steps = Steps {
    start: || Value::Map(Arc::default()),
    add: |state, input| tally(state, &input.arguments[0], 1, HISTOGRAM_MAX, false),
    undo: Some(|state, input| tally(state, &input.arguments[0], -1, HISTOGRAM_MAX, false)),
    merge: |a, b, _| {
        let mut both = a.clone();
        for (value, count) in &*counts(b) {
            let _ = tally(
                &mut both,
                value,
                count.as_i64().unwrap_or(0),
                HISTOGRAM_MAX,
                false,
            );
        }
        both
    },
    result: KEEP,
};

/// Counts each value, but only distinguishes one from several.
const ATTRIBUTE: Steps = Steps {
    add: |state, input| tally(state, &input.arguments[0], 1, usize::MAX, true),
    undo: Some(|state, input| tally(state, &input.arguments[0], -1, usize::MAX, true)),
    result: |state, _| {
        let counts = counts(state);
        let mut values = counts.keys();
        values
            .next()
            .filter(|_| values.next().is_none())
            .cloned()
            .unwrap_or_default()
    },
    ..HISTOGRAM
};

const fn top(distinct: bool) -> Steps {
    Steps {
        start: EMPTY,
        add: if distinct {
            |state, input| {
                if !elements(state).contains(&input.arguments[0]) {
                    insert(state, &input.arguments[0], input.constants);
                }
                Ok(())
            }
        } else {
            |state, input| {
                insert(state, &input.arguments[0], input.constants);
                Ok(())
            }
        },
        undo: None,
        merge: if distinct {
            |a, b, constants| {
                let mut both = a.clone();
                for element in elements(b)
                    .iter()
                    .filter(|element| !elements(a).contains(element))
                {
                    insert(&mut both, element, constants);
                }
                both
            }
        } else {
            |a, b, constants| {
                let mut both = a.clone();
                elements(b)
                    .iter()
                    .for_each(|element| insert(&mut both, element, constants));
                both
            }
        },
        result: KEEP,
    }
}

/// Structs of sequence and value, ordered by sequence.
const fn by_offset(latest: bool, single: bool) -> Steps {
    Steps {
        start: EMPTY,
        add: if latest {
            |state, input| remember(state, input, true)
        } else {
            |state, input| remember(state, input, false)
        },
        undo: None,
        merge: if latest {
            |a, b, constants| remembered(a, b, constants, true)
        } else {
            |a, b, constants| remembered(a, b, constants, false)
        },
        result: if single {
            |state, _| elements(state).first().map(remembered_value).unwrap_or_default()
        } else {
            |state, _| Value::array(elements(state).iter().map(remembered_value))
        },
    }
}

const DISTINCT: Steps = Steps {
    start: || Value::Bytes([].into()),
    add: |state, input| {
        if !input.arguments[0].is_null() {
            distinct_count::add(state, &input.arguments[0]);
        }
        Ok(())
    },
    undo: None,
    merge: |a, b, _| distinct_count::merged(a, b),
    result: |state, _| Value::BigInt(distinct_count::estimate(state)),
};

const ALL: &[Definition] = &[
    Definition {
        name: "ATTR",
        about: "The value that all rows have; NULL if they differ",
        forms: &[("T -> T", 0, ATTRIBUTE)],
    },
    Definition {
        name: "AVG",
        about: "The average",
        forms: &[("DOUBLE -> DOUBLE", 0, AVERAGE)],
    },
    Definition {
        name: "COLLECT_LIST",
        about: "All values, in their order, up to ksql.functions.collect_list.limit",
        forms: &[("T -> ARRAY<T>", 0, LIST)],
    },
    Definition {
        name: "COLLECT_SET",
        about: "Each value once, in their order, up to ksql.functions.collect_set.limit",
        forms: &[("T -> ARRAY<T>", 0, SET)],
    },
    Definition {
        name: "CORRELATION",
        about: "Pearson's correlation of two columns",
        forms: &[("DOUBLE, DOUBLE -> DOUBLE", 0, CORRELATION)],
    },
    Definition {
        name: "COUNT",
        about: "The number of rows, or of those in which a column is not NULL",
        forms: &[("-> BIGINT", 0, COUNT), ("T -> BIGINT", 0, COUNT)],
    },
    Definition {
        name: "COUNT_DISTINCT",
        about: "The number of different values, within about 2 %",
        forms: &[("T -> BIGINT", 0, DISTINCT)],
    },
    Definition {
        name: "EARLIEST_BY_OFFSET",
        about: "The first value, or an array of the first n; NULL counts if the last argument is false",
        forms: &[
            ("T -> T", 0, by_offset(false, true)),
            ("T, BOOLEAN -> T", 1, by_offset(false, true)),
            ("T, INTEGER -> ARRAY<T>", 1, by_offset(false, false)),
            ("T, INTEGER, BOOLEAN -> ARRAY<T>", 2, by_offset(false, false)),
        ],
    },
    Definition {
        name: "HISTOGRAM",
        about: "How often each text occurs, for the first thousand of them",
        forms: &[("STRING -> MAP<STRING, BIGINT>", 0, HISTOGRAM)],
    },
    Definition {
        name: "LATEST_BY_OFFSET",
        about: "The last value, or an array of the last n; NULL counts if the last argument is false",
        forms: &[
            ("T -> T", 0, by_offset(true, true)),
            ("T, BOOLEAN -> T", 1, by_offset(true, true)),
            ("T, INTEGER -> ARRAY<T>", 1, by_offset(true, false)),
            ("T, INTEGER, BOOLEAN -> ARRAY<T>", 2, by_offset(true, false)),
        ],
    },
    Definition {
        name: "MAX",
        about: "The greatest value",
        forms: &[("T -> T", 0, extreme(Ordering::Greater))],
    },
    Definition {
        name: "MIN",
        about: "The least value",
        forms: &[("T -> T", 0, extreme(Ordering::Less))],
    },
    Definition {
        name: "STDDEV_SAMP",
        about: "The square of the standard deviation of the sample, as in ksqlDB",
        forms: &[("DOUBLE -> DOUBLE", 0, VARIANCE)],
    },
    Definition {
        name: "STDDEV_SAMPLE",
        about: "The standard deviation of the sample",
        forms: &[("DOUBLE -> DOUBLE", 0, DEVIATION)],
    },
    Definition {
        name: "SUM",
        about: "The sum",
        forms: &[
            ("INTEGER -> INTEGER", 0, sum(|| Value::Integer(0))),
            ("BIGINT -> BIGINT", 0, sum(|| Value::BigInt(0))),
            ("DOUBLE -> DOUBLE", 0, sum(|| Value::Double(0.0))),
            (
                "DECIMAL -> DECIMAL",
                0,
                sum(|| Value::decimal(BigDecimal::from(0))),
            ),
        ],
    },
    Definition {
        name: "SUM_LIST",
        about: "The sum of all elements of all arrays",
        forms: &[
            ("ARRAY<INTEGER> -> INTEGER", 0, sum_list(|| Value::Integer(0))),
            ("ARRAY<BIGINT> -> BIGINT", 0, sum_list(|| Value::BigInt(0))),
            ("ARRAY<DOUBLE> -> DOUBLE", 0, sum_list(|| Value::Double(0.0))),
        ],
    },
    Definition {
        name: "TOPK",
        about: "The k greatest values; with further columns, structs of them",
        forms: &[("T, INTEGER -> ARRAY<T>", 1, top(false))],
    },
    Definition {
        name: "TOPKDISTINCT",
        about: "The k greatest different values",
        forms: &[("T, INTEGER -> ARRAY<T>", 1, top(true))],
    },
];

/// Every aggregate function by its name.
pub fn aggregates() -> &'static BTreeMap<&'static str, Function> {
    static FUNCTIONS: OnceLock<BTreeMap<&'static str, Function>> = OnceLock::new();
    FUNCTIONS.get_or_init(|| {
        let functions = ALL.iter().map(|definition| {
            let forms = definition.forms.iter().map(|&(text, constants, steps)| Form {
                signature: Signature::new(text),
                constants,
                steps,
            });
            let function = Function {
                name: definition.name,
                about: definition.about,
                forms: forms.collect(),
            };
            (definition.name, function)
        });
        functions.collect()
    })
}

fn count(state: &mut Value, input: &Input<'_>, by: i64) -> Result<(), Fault> {
    if !input.arguments.first().is_some_and(Value::is_null) {
        *state = Value::BigInt(state.as_i64().unwrap_or(0) + by);
    }
    Ok(())
}

fn add(state: &mut Value, value: &Value, back: bool) -> Result<(), Fault> {
    let overflow = || "integer overflow".to_owned();
    *state = match (&*state, value) {
        (_, Value::Null) => return Ok(()),
        (Value::Integer(sum), Value::Integer(number)) => {
            let sum = if back {
                sum.checked_sub(*number)
            } else {
                sum.checked_add(*number)
            };
            Value::Integer(sum.ok_or_else(overflow)?)
        }
        (Value::BigInt(sum), Value::BigInt(number)) => {
            let sum = if back {
                sum.checked_sub(*number)
            } else {
                sum.checked_add(*number)
            };
            Value::BigInt(sum.ok_or_else(overflow)?)
        }
        (Value::Double(sum), Value::Double(number)) => {
            Value::Double(if back { sum - number } else { sum + number })
        }
        (Value::Decimal(sum), Value::Decimal(number)) => Value::decimal(if back {
            &**sum - &**number
        } else {
            &**sum + &**number
        }),
        (state, _) => state.clone(),
    };
    Ok(())
}

/// Refuses a sum of decimals that does not fit its column.
pub fn checked_decimal(state: &Value, digits: Digits) -> Result<(), Fault> {
    match state {
        Value::Decimal(sum) => to_digits(sum, digits).map(|_| ()),
        _ => Ok(()),
    }
}

fn add_all(state: &mut Value, input: &Input<'_>, back: bool) -> Result<(), Fault> {
    elements(&input.arguments[0])
        .iter()
        .try_for_each(|element| add(state, element, back))
}

fn kept(a: &Value, b: &Value, wanted: Ordering) -> Value {
    match (a, b) {
        (Value::Null, other) | (other, Value::Null) => other.clone(),
        _ if b.cmp(a) == wanted => b.clone(),
        _ => a.clone(),
    }
}

fn keep(state: &mut Value, value: &Value, wanted: Ordering) -> Result<(), Fault> {
    if !value.is_null() && (state.is_null() || value.cmp(state) == wanted) {
        *state = value.clone();
    }
    Ok(())
}

fn numbers(numbers: &[f64]) -> Value {
    Value::array(numbers.iter().map(|&number| Value::Double(number)))
}

fn of<const N: usize>(state: &Value) -> [f64; N] {
    let mut found = [0.0; N];
    for (found, value) in found.iter_mut().zip(elements(state)) {
        *found = value.as_double().unwrap_or(0.0);
    }
    found
}

fn both(a: &Value, b: &Value) -> Value {
    let sums = elements(a).iter().zip(elements(b));
    let sums = sums.map(|(a, b)| a.as_double().unwrap_or(0.0) + b.as_double().unwrap_or(0.0));
    numbers(&sums.collect::<Vec<_>>())
}

/// Updates sum and count, and the sum of squares if the state has one.
fn moments(state: &mut Value, input: &Input<'_>, sign: f64) -> Result<(), Fault> {
    if let Some(x) = input.arguments[0].as_double() {
        let change = [x * sign, sign, x * x * sign];
        *state = both(state, &numbers(&change[..elements(state).len()]));
    }
    Ok(())
}

fn variance(state: &Value) -> f64 {
    let [sum, count, squares] = of(state);
    if count < 2.0 {
        0.0
    } else {
        (squares - sum * sum / count) / (count - 1.0)
    }
}

fn pair(state: &mut Value, input: &Input<'_>, sign: f64) -> Result<(), Fault> {
    if let (Some(x), Some(y)) = (input.arguments[0].as_double(), input.arguments[1].as_double()) {
        let change = [1.0, x, y, x * x, y * y, x * y].map(|number| number * sign);
        *state = both(state, &numbers(&change));
    }
    Ok(())
}

fn elements(value: &Value) -> &[Value] {
    match value {
        Value::Array(elements) => elements,
        _ => &[],
    }
}

fn push(state: &mut Value, value: Value) {
    *state = Value::array(elements(state).iter().cloned().chain([value]));
}

fn limit(constants: &[Value]) -> usize {
    constants
        .first()
        .and_then(Value::as_i64)
        .and_then(|limit| usize::try_from(limit).ok())
        .unwrap_or(usize::MAX)
}

fn within(state: &Value, constants: &[Value]) -> bool {
    elements(state).len() < limit(constants)
}

fn counts(state: &Value) -> Arc<BTreeMap<Value, Value>> {
    match state {
        Value::Map(counts) => Arc::clone(counts),
        _ => Arc::default(),
    }
}

fn tally(state: &mut Value, value: &Value, by: i64, most: usize, nulls: bool) -> Result<(), Fault> {
    if value.is_null() && !nulls {
        return Ok(());
    }
    let mut counts = counts(state);
    if !counts.contains_key(value) && counts.len() >= most {
        return Ok(());
    }
    let counts_mut = Arc::make_mut(&mut counts);
    let count = counts_mut.get(value).and_then(Value::as_i64).unwrap_or(0) + by;
    if count > 0 {
        counts_mut.insert(value.clone(), Value::BigInt(count));
    } else {
        counts_mut.remove(value);
    }
    *state = Value::Map(counts);
    Ok(())
}

/// Structs are ordered by their first field.
fn rank(value: &Value) -> &Value {
    match value {
        Value::Struct(fields) => fields.first().unwrap_or(value),
        _ => value,
    }
}

fn insert(state: &mut Value, value: &Value, constants: &[Value]) {
    if rank(value).is_null() {
        return;
    }
    let most = limit(constants).min(usize::try_from(KEPT_MAX).unwrap_or(usize::MAX));
    let mut kept = elements(state).to_vec();
    let at = kept.partition_point(|known| rank(known) >= rank(value));
    if at < most {
        kept.insert(at, value.clone());
        kept.truncate(most);
        *state = Value::Array(kept.into());
    }
}

/// How many values to keep, and whether to ignore NULL.
fn by_offset_options(constants: &[Value]) -> (usize, bool) {
    let count = constants.first().and_then(Value::as_i64).unwrap_or(1);
    let ignores_null = !constants.contains(&Value::Boolean(false));
    (
        usize::try_from(count.clamp(0, KEPT_MAX)).unwrap_or(0),
        ignores_null,
    )
}

fn remember(state: &mut Value, input: &Input<'_>, latest: bool) -> Result<(), Fault> {
    let (count, ignores_null) = by_offset_options(input.constants);
    let value = &input.arguments[0];
    let full = elements(state).len() >= count;
    if (ignores_null && value.is_null()) || (!latest && full) {
        return Ok(());
    }
    let one = Value::Struct([Value::BigInt(input.sequence), value.clone()].into());
    let dropped = usize::from(full);
    *state = Value::array(elements(state).iter().skip(dropped).cloned().chain([one]));
    Ok(())
}

fn remembered(a: &Value, b: &Value, constants: &[Value], latest: bool) -> Value {
    let (count, _) = by_offset_options(constants);
    let mut both: Vec<Value> = elements(a).iter().chain(elements(b)).cloned().collect();
    both.sort_by(|a, b| rank(a).cmp(rank(b)));
    let dropped = if latest {
        both.len().saturating_sub(count)
    } else {
        0
    };
    Value::array(both.into_iter().skip(dropped).take(count))
}

fn remembered_value(one: &Value) -> Value {
    match one {
        Value::Struct(fields) => fields.get(1).cloned().unwrap_or_default(),
        _ => Value::Null,
    }
}
