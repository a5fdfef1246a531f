//! Whether `kubectl apply` takes a value, by the schema in a CRD. Patterns and bounds are not checked.

use serde_json::Value;

pub(crate) fn takes(schema: &Value, value: &Value) -> bool {
    let has_type = match schema["type"].as_str() {
        _ if schema["x-kubernetes-int-or-string"] == true => value.is_i64() || value.is_string(),
        Some("object") => value.is_object(),
        Some("array") => value.is_array(),
        Some("string") => value.is_string(),
        Some("integer") => value.is_i64(),
        Some("number") => value.is_number(),
        Some("boolean") => value.is_boolean(),
        _ => return true,
    };
    let has_required = |schema: &Value| {
        let mut names = schema["required"].as_array().into_iter().flatten();
        names.all(|name| !value[name.as_str().unwrap()].is_null())
    };
    let takes_field = |(name, field): (&String, &Value)| match schema["properties"]
        .get(name)
        .or(schema.get("additionalProperties"))
    {
        Some(schema) => field.is_null() || takes(schema, field),
        None => schema["x-kubernetes-preserve-unknown-fields"] == true,
    };
    has_type
        && has_required(schema)
        && schema["oneOf"]
            .as_array()
            .is_none_or(|all| all.iter().filter(|one| has_required(one)).count() == 1)
        && schema["enum"]
            .as_array()
            .is_none_or(|allowed| allowed.contains(value))
        && value
            .as_array()
            .into_iter()
            .flatten()
            .all(|element| takes(&schema["items"], element))
        && value.as_object().into_iter().flatten().all(takes_field)
}
