//! [`HiddenFields`]: stops a transformation that would miss a field which it is to hide.
//!
//! MaskField and ReplaceField see only the outermost fields. A name that none of those has is no error by itself, as a
//! connector's records may have many schemas. It is one if the record shows what the name was meant for.

use klamm_formats::json::raw;
use klamm_formats::json::undeclared::REST;

use super::transformation::TransformOptions;
use crate::ConnectError;
use crate::data::{Data, Kind, Schema, Value};

/// Shorter names are often one letter apart without any mistake.
const TYPO_LETTERS_MIN: usize = 5;

/// How deep the JSON in [`REST`] is searched.
const REST_DEPTH_MAX: usize = 16;

const FOR_EVENTS: &str = "Put ExtractNewRecordState before this transformation, or hide the column in the source with \
                          column.exclude.list or column.mask.with.N.chars";

const FOR_NESTED: &str = "Put Flatten before this transformation, and name the field as Flatten does";

/// The names in one setting of a transformation.
#[derive(Debug)]
pub(crate) struct HiddenFields {
    setting: String,
    pub names: Vec<String>,
}

/// The fields of a struct, or the entries of a map without a schema.
#[derive(Clone, Copy)]
enum FieldTree<'a> {
    Schema(&'a Schema),
    Value(&'a Value),
}

impl<'a> FieldTree<'a> {
    fn fields(self) -> Vec<(&'a str, FieldTree<'a>)> {
        match self {
            FieldTree::Schema(schema) => match &schema.kind {
                Kind::Array(inner) | Kind::Map(_, inner) => FieldTree::Schema(inner).fields(),
                _ => (schema.fields().iter())
                    .map(|field| (field.name.as_str(), FieldTree::Schema(&field.schema)))
                    .collect(),
            },
            FieldTree::Value(Value::Map(entries)) => entries
                .iter()
                .filter_map(|(key, value)| match key {
                    Value::String(name) => Some((name.as_str(), FieldTree::Value(value))),
                    _ => None,
                })
                .collect(),
            FieldTree::Value(_) => Vec::new(),
        }
    }

    fn field(self, name: &str) -> Option<FieldTree<'a>> {
        let mut fields = self.fields().into_iter();
        Some(fields.find(|(own, _)| own.eq_ignore_ascii_case(name))?.1)
    }

    fn has_at_any_depth(self, name: &str) -> bool {
        let mut fields = self.fields().into_iter();
        fields.any(|(own, inner)| own == name || inner.has_at_any_depth(name))
    }
}

impl HiddenFields {
    /// The names in the first of these settings that has any.
    pub(crate) fn from_options(options: &TransformOptions, settings: &[&str]) -> HiddenFields {
        let given = settings.iter().find(|name| !options.list(name).is_empty());
        let name = given.unwrap_or(&settings[0]);
        HiddenFields {
            setting: format!("{}{name}", options.prefix),
            names: options.list(name),
        }
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.names.iter().any(|own| own == name)
    }

    /// Checks the schema of a struct.
    ///
    /// # Errors
    /// [`ConnectError::Config`], so that `errors.tolerance` neither drops the record nor copies it to a dead letter queue.
    pub(crate) fn check_schema(&self, schema: &Schema) -> Result<(), ConnectError> {
        self.check_tree(FieldTree::Schema(schema))
    }

    /// Checks what a value has beyond its schema.
    ///
    /// # Errors
    /// As [`HiddenFields::check_schema`].
    pub(crate) fn check_value(&self, data: &Data) -> Result<(), ConnectError> {
        match (&data.schema, &data.value) {
            _ if self.names.is_empty() => Ok(()),
            (None, value) => self.check_tree(FieldTree::Value(value)),
            (Some(schema), Value::Struct(values)) => {
                let mut fields = schema.fields().iter().zip(values);
                fields.try_for_each(|(field, value)| match value {
                    Value::String(json)
                        if field.name.trim_end_matches('_') == REST && !self.has(&field.name) =>
                    {
                        self.check_rest(&field.name, json)
                    }
                    _ => Ok(()),
                })
            }
            _ => Ok(()),
        }
    }

    fn check_rest(&self, rest: &str, json: &str) -> Result<(), ConnectError> {
        fn has_member(json: &str, name: &str, depth: usize) -> bool {
            let members = json.starts_with('{').then(|| raw::members(json)).flatten();
            let members = members.unwrap_or_default();
            let elements = raw::elements(json).unwrap_or_default();
            let mut inner = members.iter().map(|(_, text)| *text).chain(elements);
            members.iter().any(|(own, _)| own.eq_ignore_ascii_case(name))
                || (depth < REST_DEPTH_MAX && inner.any(|text| has_member(text, name, depth + 1)))
        }
        match self.names.iter().find(|name| has_member(json, name, 0)) {
            Some(name) => Err(self.missed(
                name,
                &format!(
                    "its JSON Schema does not declare it, so it is in {rest}. Add {rest} to the setting"
                ),
            )),
            None => Ok(()),
        }
    }

    fn check_tree(&self, tree: FieldTree) -> Result<(), ConnectError> {
        let fields = tree.fields();
        let mut absent = (self.names.iter()).filter(|name| fields.iter().all(|(own, _)| own != *name));
        absent.try_for_each(|name| match self.mistake(tree, name) {
            Some(mistake) => Err(self.missed(name, &mistake)),
            None => Ok(()),
        })
    }

    /// What shows that a name, which no outermost field has, was meant for this record.
    fn mistake(&self, tree: FieldTree, name: &str) -> Option<String> {
        let has_schema = matches!(tree, FieldTree::Schema(_));
        let is_event = tree.field("op").is_some();
        for (own, inner) in tree.fields().into_iter().filter(|(own, _)| !self.has(own)) {
            let row = ["after", "before"]
                .into_iter()
                .find_map(|row| own.strip_prefix(row));
            match row.filter(|_| is_event) {
                Some("") if inner.field(name).is_some() => {
                    return Some(format!("it is in `{own}` of a change event. {FOR_EVENTS}"));
                }
                Some(flattened) if flattened.strip_prefix(['.', '_']) == Some(name) => {
                    return Some(format!(
                        "the flattened change event has it as {own}. {FOR_EVENTS}"
                    ));
                }
                _ => {}
            }
            if own.eq_ignore_ascii_case(name) || (has_schema && is_typo(name, own)) {
                return Some(format!(
                    "the record has {own}. Correct the name, or give the transformation a predicate for its topics"
                ));
            }
            let path = name.strip_prefix(own).and_then(|path| path.strip_prefix('.'));
            let is_path =
                path.is_some_and(|path| path.split('.').try_fold(inner, FieldTree::field).is_some());
            // Without a schema, a member may just be absent from this record, and another object may have one of its name.
            if is_path || (has_schema && inner.has_at_any_depth(name)) {
                let remedy = if is_event { FOR_EVENTS } else { FOR_NESTED };
                return Some(format!("it is inside {own}. {remedy}"));
            }
        }
        None
    }

    fn missed(&self, name: &str, reason: &str) -> ConnectError {
        ConnectError::Config(format!(
            "{}: the transformation would miss the field {name}, as {reason}",
            self.setting
        ))
    }
}

/// Whether two names differ by one slip of a finger. Tables often have both `phone` and `phones`, or `line1` and `line2`.
fn is_typo(name: &str, field: &str) -> bool {
    let letters = |text: &str| text.replace(|letter: char| letter.is_ascii_digit(), "");
    name.len() >= TYPO_LETTERS_MIN
        && name.len().abs_diff(field.len()) <= 1
        && strsim::damerau_levenshtein(name, field) == 1
        && !field.starts_with(name)
        && !name.starts_with(field)
        && letters(name) != letters(field)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use crate::ConnectError;
    use crate::convert::json::free_value;
    use crate::data::{Data, Kind, Record, Schema, Value};
    use crate::transform::Transforms;

    fn with_schema(json: &serde_json::Value) -> Data {
        let Some(members) = json.as_object() else {
            return Data::new(
                Schema::new(Kind::String).into(),
                Value::text(json.as_str().unwrap()),
            );
        };
        let parts = Vec::from_iter(members.values().map(with_schema));
        let schemas = parts.iter().map(|part| Arc::clone(part.schema.as_ref().unwrap()));
        let schema = Schema::of_fields(members.keys().cloned().zip(schemas));
        Data::new(
            schema.into(),
            Value::Struct(parts.into_iter().map(|part| part.value).collect()),
        )
    }

    /// The error of each transformation that hides fields; empty for none.
    fn errors(names: &str, value: &Data) -> [String; 3] {
        [
            ("MaskField$Value", "fields"),
            ("ReplaceField$Value", "exclude"),
            ("ReplaceField$Value", "blacklist"),
        ]
        .map(|(class, setting)| {
            let raw_config = [
                ("transforms".to_owned(), "hide".to_owned()),
                ("transforms.hide.type".to_owned(), class.to_owned()),
                (format!("transforms.hide.{setting}"), names.to_owned()),
            ];
            let record = Record {
                value: value.clone(),
                ..Record::default()
            };
            match Transforms::from_config(&raw_config.into()).unwrap().apply(record) {
                Ok(_) => String::new(),
                Err(ConnectError::Config(message)) => message,
                Err(other) => panic!("errors.tolerance would decide about {other}"),
            }
        })
    }

    #[test]
    fn a_name_that_misses_its_field_stops_the_task() {
        let event = json!({"op": "c", "after": {"id": "1", "password": "hunter2"}});
        let row = json!({"password": "hunter2", "line1": "a", "home": {"street": "hunter2"}});
        for (names, value, words, needs_schema) in [
            ("password", &event, "ExtractNewRecordState", false),
            ("after.password", &event, "ExtractNewRecordState", false),
            (
                "password",
                &json!({"op": "d", "before.password": "hunter2"}),
                "flattened",
                false,
            ),
            ("PASSWORD", &row, "has password", false),
            ("home.street", &row, "Flatten", false),
            ("pasword", &row, "has password", true),
            ("street", &row, "inside home", true),
            (
                "pin",
                &json!({"_rest": r#"{"card":{"pin":"hunter2"}}"#}),
                "Add _rest",
                true,
            ),
        ] {
            let bare = (!needs_schema).then(|| Data::bare(free_value(value.clone())));
            for data in bare.into_iter().chain([with_schema(value)]) {
                for error in errors(names, &data) {
                    assert!(
                        error.contains(words) && !error.contains("hunter2"),
                        "{names}: {error}"
                    );
                }
            }
        }
        for (names, value) in [("password,line2,passwords,ssn", &row), ("ssn", &event)] {
            for data in [with_schema(value), Data::bare(free_value(value.clone()))] {
                assert_eq!(errors(names, &data), ["", "", ""], "{names}");
            }
        }
    }
}
