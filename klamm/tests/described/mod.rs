//! Compares responses of the console's API with `openapi.json`. A field that is not described is a difference too.

use std::sync::LazyLock;

use serde_json::Value;

static OPENAPI: LazyLock<Value> =
    LazyLock::new(|| serde_json::from_str(include_str!("../../../platform/console/openapi.json")).unwrap());

fn paths() -> impl Iterator<Item = (&'static String, &'static Value)> {
    OPENAPI["paths"].as_object().unwrap().iter()
}

pub(crate) fn paths_to_get() -> impl Iterator<Item = &'static String> {
    paths().filter_map(|(path, methods)| methods.get("get").map(|_| path))
}

/// Fails if the response to a request, given as method and URL, is not as described.
pub(crate) fn check(line: &str, status: u16, body: &Value) {
    let (method, url) = line.split_once(' ').unwrap();
    let steps: Vec<&str> = url.split('?').next().unwrap().split('/').collect();
    let fits = |path: &str| {
        let mut pairs = path.split('/').zip(&steps);
        path.split('/').count() == steps.len() && pairs.all(|(a, b)| a == *b || a.starts_with('{'))
    };
    let Some((_, methods)) = paths().find(|(path, _)| fits(path)) else {
        return;
    };
    let responses = &methods[method.to_lowercase()]["responses"];
    let response = match status {
        ..300 => &responses[status.to_string()],
        _ => &OPENAPI["components"]["responses"]["Failure"],
    };
    assert!(
        response.is_object(),
        "{line}: the status {status} is not described"
    );
    // A response that is sent in chunks is not read as JSON.
    if let Some(content) = response["content"]
        .get("application/json")
        .filter(|_| !body.is_string())
    {
        let found = differences(&content["schema"], body, "");
        assert!(found.is_empty(), "{line}: {found:?}");
    }
}

fn differences(schema: &Value, value: &Value, at: &str) -> Vec<String> {
    if let Some(name) = schema["$ref"].as_str() {
        let named = OPENAPI.pointer(&name[1..]);
        return differences(named.unwrap_or_else(|| panic!("there is no {name}")), value, at);
    }
    if let Some(choices) = schema["oneOf"].as_array() {
        let each: Vec<_> = choices.iter().map(|one| differences(one, value, at)).collect();
        return if each.iter().any(Vec::is_empty) {
            Vec::new()
        } else {
            each.concat()
        };
    }
    let is_allowed = |by: &Value, one: &Value| by.as_array().map_or(by == one, |all| all.contains(one));
    if !is_allowed(&schema["type"], &type_of(value).into())
        || schema.get("enum").is_some_and(|all| !is_allowed(all, value))
    {
        return vec![format!("{at} is {value}, and not {}", schema["type"])];
    }
    match (value, schema.get("properties")) {
        (Value::Array(items), _) => {
            let each = items.iter().map(|item| differences(&schema["items"], item, at));
            each.flatten().collect()
        }
        (Value::Object(fields), Some(described)) => {
            let each = fields
                .iter()
                .map(|(name, field)| differences(&described[name], field, &format!("{at}/{name}")));
            each.flatten().collect()
        }
        _ => Vec::new(),
    }
}

fn type_of(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "number",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}
