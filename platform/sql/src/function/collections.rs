//! Arrays and maps, lambdas over them, and functions that choose one of several values.

use std::collections::BTreeSet;

use super::{Definition, Outcome, Room, Run, array, elements, entries, map, string, whole};
use crate::expression::Context;
use crate::value::Value;

type Lambda<'a> = &'a mut dyn FnMut(usize, &[Value]) -> Outcome;

pub(super) const ALL: &[Definition] = &[
    Definition {
        name: "AS_VALUE",
        about: "A key column as a column of the value",
        forms: &[("T -> T", Run::Plain(|a, _| Ok(a[0].clone())))],
    },
    Definition {
        name: "COALESCE",
        about: "The first value that is not NULL",
        forms: &[("T, T... -> T", Run::Plain(coalesce))],
    },
    Definition {
        name: "IFNULL",
        about: "The first value, or the second one where that is NULL",
        forms: &[("T, T -> T", Run::Plain(coalesce))],
    },
    Definition {
        name: "NULLIF",
        about: "The first value, or NULL where it equals the second one",
        forms: &[(
            "T, T -> T",
            Run::Plain(|a, _| Ok(if a[0] == a[1] { Value::Null } else { a[0].clone() })),
        )],
    },
    Definition {
        name: "ARRAY_CONCAT",
        about: "The elements of both arrays",
        forms: &[("ARRAY<T>, ARRAY<T> -> ARRAY<T>", Run::Plain(array_concat))],
    },
    Definition {
        name: "ARRAY_CONTAINS",
        about: "Whether a value is in an array",
        forms: &[("ARRAY<T>, T -> BOOLEAN", Run::Plain(array_contains))],
    },
    Definition {
        name: "ARRAY_DISTINCT",
        about: "Each element once, in the order of the first time",
        forms: &[(
            "ARRAY<T> -> ARRAY<T>",
            Run::Strict(|a, _| Ok(distinct(elements(a, 0).iter()))),
        )],
    },
    Definition {
        name: "ARRAY_EXCEPT",
        about: "Each element once that is not in the second array",
        forms: &[(
            "ARRAY<T>, ARRAY<T> -> ARRAY<T>",
            Run::Strict(|a, _| Ok(compared(a, false))),
        )],
    },
    Definition {
        name: "ARRAY_INTERSECT",
        about: "Each element once that is in both arrays",
        forms: &[(
            "ARRAY<T>, ARRAY<T> -> ARRAY<T>",
            Run::Strict(|a, _| Ok(compared(a, true))),
        )],
    },
    Definition {
        name: "ARRAY_UNION",
        about: "Each element of both arrays once",
        forms: &[(
            "ARRAY<T>, ARRAY<T> -> ARRAY<T>",
            Run::Strict(|a, _| Ok(distinct(elements(a, 0).iter().chain(elements(a, 1))))),
        )],
    },
    Definition {
        name: "ARRAY_LENGTH",
        about: "How many elements",
        forms: &[("ARRAY<T> -> INTEGER", Run::Strict(array_length))],
    },
    Definition {
        name: "ARRAY_MAX",
        about: "The greatest element that is not NULL",
        forms: &[(
            "ARRAY<T> -> T",
            Run::Strict(|a, _| Ok(known(a).max().cloned().unwrap_or_default())),
        )],
    },
    Definition {
        name: "ARRAY_MIN",
        about: "The least element that is not NULL",
        forms: &[(
            "ARRAY<T> -> T",
            Run::Strict(|a, _| Ok(known(a).min().cloned().unwrap_or_default())),
        )],
    },
    Definition {
        name: "ARRAY_REMOVE",
        about: "The array without the elements that equal a value",
        forms: &[("ARRAY<T>, T -> ARRAY<T>", Run::Plain(array_remove))],
    },
    Definition {
        name: "ARRAY_SORT",
        about: "The array sorted, 'ASC' by default or 'DESC', with NULL at the end",
        forms: &[
            ("ARRAY<T> -> ARRAY<T>", Run::Strict(array_sort)),
            ("ARRAY<T>, STRING -> ARRAY<T>", Run::Strict(array_sort)),
        ],
    },
    Definition {
        name: "SLICE",
        about: "The elements from one place to another, both included and counted from 1",
        forms: &[("ARRAY<T>, INTEGER, INTEGER -> ARRAY<T>", Run::Plain(slice))],
    },
    Definition {
        name: "AS_MAP",
        about: "A map from an array of keys and one of values",
        forms: &[("ARRAY<K>, ARRAY<V> -> MAP<K, V>", Run::Strict(as_map))],
    },
    Definition {
        name: "ENTRIES",
        about: "The entries of a map as structs of K and V",
        forms: &[(
            "MAP<STRING, V>, BOOLEAN -> ARRAY<STRUCT<K STRING, V V>>",
            Run::Strict(map_entries),
        )],
    },
    Definition {
        name: "MAP_KEYS",
        about: "The keys of a map",
        forms: &[(
            "MAP<K, V> -> ARRAY<K>",
            Run::Strict(|a, _| Ok(Value::array(entries(a, 0).keys().cloned()))),
        )],
    },
    Definition {
        name: "MAP_VALUES",
        about: "The values of a map",
        forms: &[(
            "MAP<K, V> -> ARRAY<V>",
            Run::Strict(|a, _| Ok(Value::array(entries(a, 0).values().cloned()))),
        )],
    },
    Definition {
        name: "MAP_UNION",
        about: "The entries of both maps; the second one decides about keys in both",
        forms: &[("MAP<K, V>, MAP<K, V> -> MAP<K, V>", Run::Plain(map_union))],
    },
    Definition {
        name: "FILTER",
        about: "The elements or entries for which a lambda holds",
        forms: &[
            ("ARRAY<T>, (T) => BOOLEAN -> ARRAY<T>", Run::Higher(filter)),
            ("MAP<K, V>, (K, V) => BOOLEAN -> MAP<K, V>", Run::Higher(filter)),
        ],
    },
    Definition {
        name: "TRANSFORM",
        about: "The results of a lambda for each element, or of two lambdas for each key and value",
        forms: &[
            ("ARRAY<T>, (T) => R -> ARRAY<R>", Run::Higher(transform)),
            (
                "MAP<K, V>, (K, V) => R, (K, V) => S -> MAP<R, S>",
                Run::Higher(transform),
            ),
        ],
    },
    Definition {
        name: "REDUCE",
        about: "A state that a lambda takes from one element or entry to the next",
        forms: &[
            ("ARRAY<T>, S, (S, T) => S -> S", Run::Higher(reduce)),
            ("MAP<K, V>, S, (S, K, V) => S -> S", Run::Higher(reduce)),
        ],
    },
];

fn coalesce(a: &[Value], _: &Context) -> Outcome {
    Ok(a.iter()
        .find(|value| !value.is_null())
        .cloned()
        .unwrap_or_default())
}

fn distinct<'a>(values: impl Iterator<Item = &'a Value>) -> Value {
    let mut seen = BTreeSet::new();
    Value::array(values.filter(|value| seen.insert(*value)).cloned())
}

/// The distinct elements of the first array that are in the second one, or those that are not.
fn compared(a: &[Value], is_in_second: bool) -> Value {
    let second: BTreeSet<_> = elements(a, 1).iter().collect();
    distinct(
        elements(a, 0)
            .iter()
            .filter(|value| second.contains(value) == is_in_second),
    )
}

fn known(a: &[Value]) -> impl Iterator<Item = &Value> {
    elements(a, 0).iter().filter(|value| !value.is_null())
}

fn array_concat(a: &[Value], _: &Context) -> Outcome {
    if a.iter().all(Value::is_null) {
        return Ok(Value::Null);
    }
    Ok(Value::array(elements(a, 0).iter().chain(elements(a, 1)).cloned()))
}

fn array_contains(a: &[Value], _: &Context) -> Outcome {
    Ok(Value::Boolean(elements(a, 0).contains(&a[1])))
}

fn array_length(a: &[Value], _: &Context) -> Outcome {
    Ok(Value::Integer(
        i32::try_from(elements(a, 0).len()).unwrap_or(i32::MAX),
    ))
}

fn array_remove(a: &[Value], _: &Context) -> Outcome {
    if a[0].is_null() {
        return Ok(Value::Null);
    }
    Ok(Value::array(
        elements(a, 0).iter().filter(|value| **value != a[1]).cloned(),
    ))
}

fn array_sort(a: &[Value], _: &Context) -> Outcome {
    let mut sorted: Vec<Value> = known(a).cloned().collect();
    sorted.sort();
    match a.get(1).map(|_| string(a, 1).to_uppercase()).as_deref() {
        None | Some("ASC" | "ASCENDING") => {}
        Some("DESC" | "DESCENDING") => sorted.reverse(),
        Some(_) => return Ok(Value::Null),
    }
    sorted.resize(elements(a, 0).len(), Value::Null);
    Ok(Value::Array(sorted.into()))
}

fn slice(a: &[Value], _: &Context) -> Outcome {
    if a[0].is_null() {
        return Ok(Value::Null);
    }
    let all = elements(a, 0);
    let place = |number: i64| usize::try_from(number).unwrap_or(0);
    let from = if a[1].is_null() { 0 } else { place(whole(a, 1) - 1) };
    let to = if a[2].is_null() {
        all.len()
    } else {
        place(whole(a, 2))
    };
    match all.get(from..to) {
        Some(part) => Ok(Value::array(part.iter().cloned())),
        None => Ok(Value::Null),
    }
}

fn as_map(a: &[Value], _: &Context) -> Outcome {
    map(elements(a, 0).iter().cloned().zip(elements(a, 1).iter().cloned()))
}

fn map_entries(a: &[Value], _: &Context) -> Outcome {
    let entries = entries(a, 0);
    let entry = |(key, value): (&Value, &Value)| Value::Struct([key.clone(), value.clone()].into());
    Ok(Value::array(entries.iter().map(entry)))
}

fn map_union(a: &[Value], _: &Context) -> Outcome {
    if a.iter().all(Value::is_null) {
        return Ok(Value::Null);
    }
    let (first, second) = (entries(a, 0), entries(a, 1));
    let both = first.iter().chain(&*second);
    map(both.map(|(key, value)| (key.clone(), value.clone())))
}

fn filter(a: &[Value], lambda: Lambda<'_>) -> Outcome {
    match &a[0] {
        Value::Array(elements) => {
            let mut kept = Vec::new();
            for element in &**elements {
                if lambda(1, std::slice::from_ref(element))? == Value::Boolean(true) {
                    kept.push(element.clone());
                }
            }
            Ok(Value::Array(kept.into()))
        }
        Value::Map(entries) => {
            let mut kept = Vec::new();
            for (key, value) in &**entries {
                if lambda(1, &[key.clone(), value.clone()])? == Value::Boolean(true) {
                    kept.push((key.clone(), value.clone()));
                }
            }
            map(kept)
        }
        _ => Ok(Value::Null),
    }
}

fn transform(a: &[Value], lambda: Lambda<'_>) -> Outcome {
    match &a[0] {
        Value::Array(elements) => array(
            elements
                .iter()
                .map(|element| lambda(1, std::slice::from_ref(element))),
        ),
        Value::Map(entries) => {
            let (mut made, mut room) = (Vec::new(), Room::new());
            for (key, value) in &**entries {
                let entry = [key.clone(), value.clone()];
                made.push((room.take(lambda(1, &entry)?)?, room.take(lambda(2, &entry)?)?));
            }
            map(made)
        }
        _ => Ok(Value::Null),
    }
}

fn reduce(a: &[Value], lambda: Lambda<'_>) -> Outcome {
    let mut state = a[1].clone();
    if state.is_null() {
        return Ok(Value::Null);
    }
    match &a[0] {
        Value::Array(elements) => {
            for element in &**elements {
                state = lambda(2, &[state, element.clone()])?;
            }
        }
        Value::Map(entries) => {
            for (key, value) in &**entries {
                state = lambda(2, &[state, key.clone(), value.clone()])?;
            }
        }
        _ => {}
    }
    Ok(state)
}
