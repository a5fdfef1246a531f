//! Functions for text columns with JSON.

use std::collections::BTreeMap;

use klamm_formats::json::raw as json;

use super::{Definition, Outcome, Run, array, map, some_text, string};
use crate::expression::Context;
use crate::format;
use crate::types::Type;
use crate::value::Value;

pub(super) const ALL: &[Definition] = &[
    Definition {
        name: "EXTRACTJSONFIELD",
        about: "The value at a path such as '$.a.b[0]', as text",
        forms: &[("STRING, STRING -> STRING", Run::Strict(extract))],
    },
    Definition {
        name: "IS_JSON_STRING",
        about: "Whether a text is JSON",
        forms: &[(
            "STRING -> BOOLEAN",
            Run::Plain(|a, _| Ok(Value::Boolean(a[0].as_text().is_some_and(json::is_valid)))),
        )],
    },
    Definition {
        name: "JSON_ARRAY_CONTAINS",
        about: "Whether a value is in a JSON array",
        forms: &[("STRING, T -> BOOLEAN", Run::Plain(array_contains))],
    },
    Definition {
        name: "JSON_ARRAY_LENGTH",
        about: "How many elements a JSON array has",
        forms: &[("STRING -> INTEGER", Run::Strict(array_length))],
    },
    Definition {
        name: "JSON_CONCAT",
        about: "One object of several, or one array of several values",
        forms: &[("STRING... -> STRING", Run::Strict(concat))],
    },
    Definition {
        name: "JSON_ITEMS",
        about: "The elements of a JSON array",
        forms: &[("STRING -> ARRAY<STRING>", Run::Strict(items))],
    },
    Definition {
        name: "JSON_KEYS",
        about: "The names in a JSON object",
        forms: &[("STRING -> ARRAY<STRING>", Run::Strict(keys))],
    },
    Definition {
        name: "JSON_RECORDS",
        about: "The names in a JSON object with their values",
        forms: &[("STRING -> MAP<STRING, STRING>", Run::Strict(records))],
    },
    Definition {
        name: "TO_JSON_STRING",
        about: "Any value as JSON",
        forms: &[("T -> STRING", Run::Typed(to_json))],
    },
];

fn extract(a: &[Value], context: &Context) -> Outcome {
    // Each part of the path parses the rest of the text.
    let parts = string(a, 1).matches(['.', '[']).count();
    context.work(parts.saturating_mul(string(a, 0).len()))?;
    // Text after the first value is ignored, as in ksqlDB.
    let first =
        serde_json::Deserializer::from_str(string(a, 0)).into_iter::<Box<serde_json::value::RawValue>>();
    let Some(Ok(text)) = first.take(1).next() else {
        return Err(format!("Invalid JSON format: {}", string(a, 0)));
    };
    Ok(match json::at_path(text.get(), string(a, 1))? {
        None | Some("null") => Value::Null,
        Some(found) => match json::string(found) {
            Some(text) => Value::text(text),
            None => Value::text(json::compact(found)),
        },
    })
}

fn array_contains(a: &[Value], _: &Context) -> Outcome {
    let Some(elements) = a[0].as_text().and_then(json::elements) else {
        return Ok(Value::Boolean(false));
    };
    let same = |element: &&str| match &a[1] {
        Value::Null => *element == "null",
        Value::Boolean(wanted) => *element == wanted.to_string(),
        Value::Text(wanted) => json::string(element).is_some_and(|text| *text == **wanted),
        number => element
            .parse()
            .is_ok_and(|found: f64| number.as_double() == Some(found)),
    };
    Ok(Value::Boolean(elements.iter().any(same)))
}

fn array_length(a: &[Value], _: &Context) -> Outcome {
    let count = json::elements(string(a, 0)).map(|elements| elements.len());
    Ok(count.map_or(Value::Null, |count| {
        Value::Integer(i32::try_from(count).unwrap_or(i32::MAX))
    }))
}

fn concat(a: &[Value], _: &Context) -> Outcome {
    let texts: Vec<_> = (0..a.len()).map(|at| string(a, at)).collect();
    if !texts.iter().all(|text| json::is_valid(text)) {
        return Ok(Value::Null);
    }
    let objects: Option<Vec<_>> = texts.iter().map(|text| json::members(text)).collect();
    if let Some(objects) = objects {
        let mut members: Vec<(_, &str)> = Vec::new();
        let mut places = BTreeMap::new();
        for (name, value) in objects.into_iter().flatten() {
            let at = *places.entry(name.clone()).or_insert(members.len());
            match members.get_mut(at) {
                Some(known) => known.1 = value,
                None => members.push((name, value)),
            }
        }
        let mut out = Vec::new();
        for (name, value) in members {
            out.push(if out.is_empty() { b'{' } else { b',' });
            json::write_string(&mut out, &name);
            out.push(b':');
            out.extend_from_slice(json::compact(value).as_bytes());
        }
        let text = String::from_utf8(out).unwrap_or_default();
        return Ok(Value::text(if text.is_empty() {
            "{}".to_owned()
        } else {
            format!("{text}}}")
        }));
    }
    let elements = texts
        .iter()
        .flat_map(|text| json::elements(text).unwrap_or_else(|| vec![text]));
    let elements: Vec<_> = elements.map(json::compact).collect();
    Ok(Value::text(format!("[{}]", elements.join(","))))
}

fn items(a: &[Value], _: &Context) -> Outcome {
    let elements = json::elements(string(a, 0));
    elements.map_or(Ok(Value::Null), |elements| {
        array(
            elements
                .into_iter()
                .map(|element| Ok(Value::text(json::compact(element)))),
        )
    })
}

fn keys(a: &[Value], _: &Context) -> Outcome {
    let members = json::members(string(a, 0));
    members.map_or(Ok(Value::Null), |members| {
        array(members.into_iter().map(|(name, _)| Ok(Value::text(name))))
    })
}

fn records(a: &[Value], _: &Context) -> Outcome {
    let Some(members) = json::members(string(a, 0)) else {
        return Ok(Value::Null);
    };
    let text = |value| json::string(value).map_or_else(|| json::compact(value), std::borrow::Cow::into_owned);
    let entry = |(name, value)| (Value::text(name), Value::text(text(value)));
    map(members.into_iter().map(entry))
}

fn to_json(a: &[Value], types: &[Type], _: &Context) -> Outcome {
    let mut out = Vec::new();
    match types.first() {
        Some(ty) => format::json::write(&mut out, &a[0], ty, format::json::Times::Text),
        None => out.extend_from_slice(b"null"),
    }
    some_text(String::from_utf8(out).ok())
}
