//! Aggregate functions. Each group has a state, to which rows are added one by one. A function that can undo a row also
//! works on tables.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use bigdecimal::BigDecimal;

use super::by_offset::{self, RowOrder};
use super::{Signature, distinct_count};
use crate::expression::{CompiledExpr, EvalError};
use crate::types::DecimalDigits;
use crate::value::{Value, to_digits};

/// How many different texts HISTOGRAM counts.
const HISTOGRAM_MAX: usize = 1000;

/// A row's input for an aggregate function.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AggregateInput<'a> {
    pub arguments: &'a [Value],
    /// Literal arguments, such as the number of elements, or whether NULL counts.
    pub constants: &'a [Value],
    pub order: RowOrder,
}

type UpdateFn = fn(&mut Value, &AggregateInput<'_>) -> Result<(), EvalError>;

/// The operations of an aggregate function.
#[derive(Clone, Copy)]
pub(crate) struct Aggregator {
    pub start: fn() -> Value,
    pub add: UpdateFn,
    /// Removes a row that was added; only for functions that work on tables.
    pub undo: Option<UpdateFn>,
    /// Whether a limit makes `add` leave this row out.
    pub is_full: fn(&Value, &AggregateInput<'_>) -> bool,
    /// Merges the states of two sessions.
    pub merge: fn(&Value, &Value, &[Value]) -> Value,
    pub result: fn(&Value, &[Value]) -> Value,
}

impl std::fmt::Debug for Aggregator {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("Steps")
    }
}

/// A call in a query.
#[derive(Clone, Debug)]
pub(crate) struct AggregateCall {
    pub name: &'static str,
    pub steps: Aggregator,
    pub arguments: Vec<CompiledExpr>,
    pub constants: Vec<Value>,
    /// The digits of a sum of decimals, which must fit.
    pub digits: Option<DecimalDigits>,
}

impl AggregateCall {
    /// Whether a limit has left values out when the states of two sessions were merged.
    pub(crate) fn loses_in_merge(&self, earlier: &Value, later: &Value, merged: &Value) -> bool {
        match self.name {
            "COLLECT_LIST" => elements(merged).len() < elements(earlier).len() + elements(later).len(),
            "COLLECT_SET" => elements(later)
                .iter()
                .any(|value| !elements(merged).contains(value)),
            "HISTOGRAM" => counts(later)
                .keys()
                .any(|value| !counts(merged).contains_key(value)),
            _ => false,
        }
    }
}

/// Compares calls by name and arguments. That is valid only for calls on the same columns, where these determine the
/// other fields.
impl PartialEq for AggregateCall {
    fn eq(&self, other: &AggregateCall) -> bool {
        self.name == other.name && self.arguments == other.arguments && self.constants == other.constants
    }
}

#[derive(Debug)]
pub(crate) struct AggregateOverload {
    pub signature: Signature,
    /// How many arguments at the end must be literals.
    pub constants: usize,
    pub steps: Aggregator,
}

#[derive(Debug)]
pub(crate) struct AggregateFunction {
    pub name: &'static str,
    pub description: &'static str,
    pub overloads: Vec<AggregateOverload>,
}

struct AggregateDefinition {
    name: &'static str,
    description: &'static str,
    overloads: &'static [(&'static str, usize, Aggregator)],
}

const STATE_AS_RESULT: fn(&Value, &[Value]) -> Value = |state, _| state.clone();
const NEVER_FULL: fn(&Value, &AggregateInput<'_>) -> bool = |_, _| false;
const NULL: fn() -> Value = || Value::Null;
const EMPTY: fn() -> Value = || Value::Array([].into());

const COUNT: Aggregator = Aggregator {
    start: || Value::BigInt(0),
    add: |state, input| count(state, input, 1),
    undo: Some(|state, input| count(state, input, -1)),
    is_full: NEVER_FULL,
    merge: |a, b, _| Value::BigInt(a.as_i64().unwrap_or(0) + b.as_i64().unwrap_or(0)),
    result: STATE_AS_RESULT,
};

const fn sum(start: fn() -> Value) -> Aggregator {
    Aggregator {
        start,
        add: |state, input| add(state, &input.arguments[0], false),
        undo: Some(|state, input| add(state, &input.arguments[0], true)),
        is_full: NEVER_FULL,
        merge: |a, b, _| {
            let mut both = a.clone();
            // The sum of two valid sums may overflow. In that case, keep the larger one.
            if add(&mut both, b, false).is_err() {
                a.clone()
            } else {
                both
            }
        },
        result: STATE_AS_RESULT,
    }
}

const fn sum_list(start: fn() -> Value) -> Aggregator {
    Aggregator {
        add: |state, input| add_all(state, input, false),
        undo: Some(|state, input| add_all(state, input, true)),
        ..sum(start)
    }
}

const fn extreme(wanted: Ordering) -> Aggregator {
    Aggregator {
        start: NULL,
        add: if matches!(wanted, Ordering::Greater) {
            |state, input| update_extreme(state, &input.arguments[0], Ordering::Greater)
        } else {
            |state, input| update_extreme(state, &input.arguments[0], Ordering::Less)
        },
        undo: None,
        is_full: NEVER_FULL,
        merge: if matches!(wanted, Ordering::Greater) {
            |a, b, _| pick_extreme(a, b, Ordering::Greater)
        } else {
            |a, b, _| pick_extreme(a, b, Ordering::Less)
        },
        result: STATE_AS_RESULT,
    }
}

const AVERAGE: Aggregator = Aggregator {
    start: || numbers(&[0.0; 2]),
    add: |state, input| update_moments(state, input, 1.0),
    undo: Some(|state, input| update_moments(state, input, -1.0)),
    is_full: NEVER_FULL,
    merge: |a, b, _| add_elementwise(a, b),
    result: |state, _| {
        let [sum, count] = to_doubles(state);
        Value::Double(if count < 1.0 { 0.0 } else { sum / count })
    },
};

const VARIANCE: Aggregator = Aggregator {
    start: || numbers(&[0.0; 3]),
    add: |state, input| update_moments(state, input, 1.0),
    undo: Some(|state, input| update_moments(state, input, -1.0)),
    is_full: NEVER_FULL,
    merge: |a, b, _| add_elementwise(a, b),
    result: |state, _| Value::Double(variance(state)),
};

const DEVIATION: Aggregator = Aggregator {
    result: |state, _| Value::Double(variance(state).sqrt()),
    ..VARIANCE
};

const CORRELATION: Aggregator = Aggregator {
    start: || numbers(&[0.0; 6]),
    add: |state, input| update_correlation(state, input, 1.0),
    undo: Some(|state, input| update_correlation(state, input, -1.0)),
    is_full: NEVER_FULL,
    merge: |a, b, _| add_elementwise(a, b),
    result: |state, _| {
        let [count, x, y, xx, yy, xy] = to_doubles(state);
        let spread = (count * xx - x * x).sqrt() * (count * yy - y * y).sqrt();
        Value::Double((count * xy - x * y) / spread)
    },
};

const LIST: Aggregator = Aggregator {
    start: EMPTY,
    add: |state, input| {
        if is_below_limit(state, input.constants) {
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
    is_full: |state, input| !is_below_limit(state, input.constants),
    merge: |a, b, constants| {
        let both = elements(a).iter().chain(elements(b)).cloned();
        Value::array(both.take(limit(constants)))
    },
    result: STATE_AS_RESULT,
};

const SET: Aggregator = Aggregator {
    add: |state, input| {
        if !elements(state).contains(&input.arguments[0]) && is_below_limit(state, input.constants) {
            push(state, input.arguments[0].clone());
        }
        Ok(())
    },
    undo: None,
    is_full: |state, input| {
        !is_below_limit(state, input.constants) && !elements(state).contains(&input.arguments[0])
    },
    merge: |a, b, constants| {
        let more = elements(b)
            .iter()
            .filter(|element| !elements(a).contains(element));
        Value::array(elements(a).iter().chain(more).take(limit(constants)).cloned())
    },
    ..LIST
};

const HISTOGRAM: Aggregator = Aggregator {
    start: || Value::Map(Arc::default()),
    add: |state, input| update_count(state, &input.arguments[0], 1, HISTOGRAM_MAX, false),
    undo: Some(|state, input| update_count(state, &input.arguments[0], -1, HISTOGRAM_MAX, false)),
    is_full: |state, input| {
        let value = &input.arguments[0];
        counts(state).len() >= HISTOGRAM_MAX && !value.is_null() && !counts(state).contains_key(value)
    },
    merge: |a, b, _| {
        let mut both = a.clone();
        for (value, count) in &*counts(b) {
            let _ = update_count(
                &mut both,
                value,
                count.as_i64().unwrap_or(0),
                HISTOGRAM_MAX,
                false,
            );
        }
        both
    },
    result: STATE_AS_RESULT,
};

/// ATTR counts each value, and its result only tells one distinct value from several.
const ATTRIBUTE: Aggregator = Aggregator {
    add: |state, input| update_count(state, &input.arguments[0], 1, usize::MAX, true),
    undo: Some(|state, input| update_count(state, &input.arguments[0], -1, usize::MAX, true)),
    is_full: NEVER_FULL,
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

const fn top(distinct: bool) -> Aggregator {
    Aggregator {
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
        is_full: NEVER_FULL,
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
        result: STATE_AS_RESULT,
    }
}

/// EARLIEST_BY_OFFSET and LATEST_BY_OFFSET.
const fn by_offset(latest: bool, single: bool) -> Aggregator {
    Aggregator {
        start: EMPTY,
        add: if latest {
            |state, input| add_by_offset(state, input, true)
        } else {
            |state, input| add_by_offset(state, input, false)
        },
        undo: None,
        is_full: NEVER_FULL,
        merge: if latest {
            |a, b, constants| by_offset::merge(elements(a), elements(b), constants, true)
        } else {
            |a, b, constants| by_offset::merge(elements(a), elements(b), constants, false)
        },
        result: if single {
            |state, _| {
                elements(state)
                    .first()
                    .map(by_offset::value_of)
                    .unwrap_or_default()
            }
        } else {
            |state, _| Value::array(elements(state).iter().map(by_offset::value_of))
        },
    }
}

const DISTINCT: Aggregator = Aggregator {
    start: || Value::Bytes([].into()),
    add: |state, input| {
        if !input.arguments[0].is_null() {
            distinct_count::add(state, &input.arguments[0]);
        }
        Ok(())
    },
    undo: None,
    is_full: NEVER_FULL,
    merge: |a, b, _| distinct_count::merge(a, b),
    result: |state, _| Value::BigInt(distinct_count::estimate(state)),
};

const ALL: &[AggregateDefinition] = &[
    AggregateDefinition {
        name: "ATTR",
        description: "The value that all rows have; NULL if they differ",
        overloads: &[("T -> T", 0, ATTRIBUTE)],
    },
    AggregateDefinition {
        name: "AVG",
        description: "The average",
        overloads: &[("DOUBLE -> DOUBLE", 0, AVERAGE)],
    },
    AggregateDefinition {
        name: "COLLECT_LIST",
        description: "All values, in their order, up to ksql.functions.collect_list.limit",
        overloads: &[("T -> ARRAY<T>", 0, LIST)],
    },
    AggregateDefinition {
        name: "COLLECT_SET",
        description: "Each value once, in their order, up to ksql.functions.collect_set.limit",
        overloads: &[("T -> ARRAY<T>", 0, SET)],
    },
    AggregateDefinition {
        name: "CORRELATION",
        description: "Pearson's correlation of two columns",
        overloads: &[("DOUBLE, DOUBLE -> DOUBLE", 0, CORRELATION)],
    },
    AggregateDefinition {
        name: "COUNT",
        description: "The number of rows, or of those in which a column is not NULL",
        overloads: &[("-> BIGINT", 0, COUNT), ("T -> BIGINT", 0, COUNT)],
    },
    AggregateDefinition {
        name: "COUNT_DISTINCT",
        description: "The number of different values, within about 2 %",
        overloads: &[("T -> BIGINT", 0, DISTINCT)],
    },
    AggregateDefinition {
        name: "EARLIEST_BY_OFFSET",
        description: "The first value, or an array of the first n; NULL counts if the last argument is false",
        overloads: &[
            ("T -> T", 0, by_offset(false, true)),
            ("T, BOOLEAN -> T", 1, by_offset(false, true)),
            ("T, INTEGER -> ARRAY<T>", 1, by_offset(false, false)),
            ("T, INTEGER, BOOLEAN -> ARRAY<T>", 2, by_offset(false, false)),
        ],
    },
    AggregateDefinition {
        name: "HISTOGRAM",
        description: "How often each text occurs, for the first thousand of them",
        overloads: &[("STRING -> MAP<STRING, BIGINT>", 0, HISTOGRAM)],
    },
    AggregateDefinition {
        name: "LATEST_BY_OFFSET",
        description: "The last value, or an array of the last n; NULL counts if the last argument is false",
        overloads: &[
            ("T -> T", 0, by_offset(true, true)),
            ("T, BOOLEAN -> T", 1, by_offset(true, true)),
            ("T, INTEGER -> ARRAY<T>", 1, by_offset(true, false)),
            ("T, INTEGER, BOOLEAN -> ARRAY<T>", 2, by_offset(true, false)),
        ],
    },
    AggregateDefinition {
        name: "MAX",
        description: "The greatest value",
        overloads: &[("T -> T", 0, extreme(Ordering::Greater))],
    },
    AggregateDefinition {
        name: "MIN",
        description: "The least value",
        overloads: &[("T -> T", 0, extreme(Ordering::Less))],
    },
    AggregateDefinition {
        name: "STDDEV_SAMP",
        description: "The square of the standard deviation of the sample, as in ksqlDB",
        overloads: &[("DOUBLE -> DOUBLE", 0, VARIANCE)],
    },
    AggregateDefinition {
        name: "STDDEV_SAMPLE",
        description: "The standard deviation of the sample",
        overloads: &[("DOUBLE -> DOUBLE", 0, DEVIATION)],
    },
    AggregateDefinition {
        name: "SUM",
        description: "The sum",
        overloads: &[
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
    AggregateDefinition {
        name: "SUM_LIST",
        description: "The sum of all elements of all arrays",
        overloads: &[
            ("ARRAY<INTEGER> -> INTEGER", 0, sum_list(|| Value::Integer(0))),
            ("ARRAY<BIGINT> -> BIGINT", 0, sum_list(|| Value::BigInt(0))),
            ("ARRAY<DOUBLE> -> DOUBLE", 0, sum_list(|| Value::Double(0.0))),
        ],
    },
    AggregateDefinition {
        name: "TOPK",
        description: "The k greatest values; with further columns, structs of them",
        overloads: &[("T, INTEGER -> ARRAY<T>", 1, top(false))],
    },
    AggregateDefinition {
        name: "TOPKDISTINCT",
        description: "The k greatest different values",
        overloads: &[("T, INTEGER -> ARRAY<T>", 1, top(true))],
    },
];

/// Every aggregate function by its name.
pub(crate) fn aggregates() -> &'static BTreeMap<&'static str, AggregateFunction> {
    static FUNCTIONS: OnceLock<BTreeMap<&'static str, AggregateFunction>> = OnceLock::new();
    FUNCTIONS.get_or_init(|| {
        let functions = ALL.iter().map(|definition| {
            let overloads = definition
                .overloads
                .iter()
                .map(|&(text, constants, steps)| AggregateOverload {
                    signature: Signature::new(text),
                    constants,
                    steps,
                });
            let function = AggregateFunction {
                name: definition.name,
                description: definition.description,
                overloads: overloads.collect(),
            };
            (definition.name, function)
        });
        functions.collect()
    })
}

fn count(state: &mut Value, input: &AggregateInput<'_>, by: i64) -> Result<(), EvalError> {
    if !input.arguments.first().is_some_and(Value::is_null) {
        *state = Value::BigInt(state.as_i64().unwrap_or(0) + by);
    }
    Ok(())
}

fn add(state: &mut Value, value: &Value, back: bool) -> Result<(), EvalError> {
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

/// Rejects a sum of decimals that does not fit its column.
pub(crate) fn checked_decimal(state: &Value, digits: DecimalDigits) -> Result<(), EvalError> {
    match state {
        Value::Decimal(sum) => to_digits(sum, digits).map(|_| ()),
        _ => Ok(()),
    }
}

fn add_all(state: &mut Value, input: &AggregateInput<'_>, back: bool) -> Result<(), EvalError> {
    elements(&input.arguments[0])
        .iter()
        .try_for_each(|element| add(state, element, back))
}

fn pick_extreme(a: &Value, b: &Value, wanted: Ordering) -> Value {
    match (a, b) {
        (Value::Null, other) | (other, Value::Null) => other.clone(),
        _ if b.cmp(a) == wanted => b.clone(),
        _ => a.clone(),
    }
}

fn update_extreme(state: &mut Value, value: &Value, wanted: Ordering) -> Result<(), EvalError> {
    if !value.is_null() && (state.is_null() || value.cmp(state) == wanted) {
        *state = value.clone();
    }
    Ok(())
}

fn numbers(numbers: &[f64]) -> Value {
    Value::array(numbers.iter().map(|&number| Value::Double(number)))
}

fn to_doubles<const N: usize>(state: &Value) -> [f64; N] {
    let mut found = [0.0; N];
    for (found, value) in found.iter_mut().zip(elements(state)) {
        *found = value.as_double().unwrap_or(0.0);
    }
    found
}

fn add_elementwise(a: &Value, b: &Value) -> Value {
    let sums = elements(a).iter().zip(elements(b));
    let sums = sums.map(|(a, b)| a.as_double().unwrap_or(0.0) + b.as_double().unwrap_or(0.0));
    numbers(&sums.collect::<Vec<_>>())
}

/// Updates sum and count, and the sum of squares if the state has one.
fn update_moments(state: &mut Value, input: &AggregateInput<'_>, sign: f64) -> Result<(), EvalError> {
    if let Some(x) = input.arguments[0].as_double() {
        let change = [x * sign, sign, x * x * sign];
        *state = add_elementwise(state, &numbers(&change[..elements(state).len()]));
    }
    Ok(())
}

fn variance(state: &Value) -> f64 {
    let [sum, count, squares] = to_doubles(state);
    if count < 2.0 {
        0.0
    } else {
        (squares - sum * sum / count) / (count - 1.0)
    }
}

fn update_correlation(state: &mut Value, input: &AggregateInput<'_>, sign: f64) -> Result<(), EvalError> {
    if let (Some(x), Some(y)) = (input.arguments[0].as_double(), input.arguments[1].as_double()) {
        let change = [1.0, x, y, x * x, y * y, x * y].map(|number| number * sign);
        *state = add_elementwise(state, &numbers(&change));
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

fn is_below_limit(state: &Value, constants: &[Value]) -> bool {
    elements(state).len() < limit(constants)
}

fn counts(state: &Value) -> Arc<BTreeMap<Value, Value>> {
    match state {
        Value::Map(counts) => Arc::clone(counts),
        _ => Arc::default(),
    }
}

fn update_count(
    state: &mut Value,
    value: &Value,
    by: i64,
    most: usize,
    nulls: bool,
) -> Result<(), EvalError> {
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
fn sort_key(value: &Value) -> &Value {
    match value {
        Value::Struct(fields) => fields.first().unwrap_or(value),
        _ => value,
    }
}

fn insert(state: &mut Value, value: &Value, constants: &[Value]) {
    if sort_key(value).is_null() {
        return;
    }
    let most = limit(constants);
    let mut kept = elements(state).to_vec();
    let index = kept.partition_point(|known| sort_key(known) >= sort_key(value));
    if index < most {
        kept.insert(index, value.clone());
        kept.truncate(most);
        *state = Value::Array(kept.into());
    }
}

fn add_by_offset(state: &mut Value, input: &AggregateInput<'_>, latest: bool) -> Result<(), EvalError> {
    let value = &input.arguments[0];
    if !value.is_null() || input.constants.contains(&Value::Boolean(false)) {
        *state = by_offset::merge(
            elements(state),
            &[input.order.entry(value)],
            input.constants,
            latest,
        );
    }
    Ok(())
}
