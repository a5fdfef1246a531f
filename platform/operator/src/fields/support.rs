//! [`Support`]: the type of a field, or else why the operator does not apply it.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::object::parse;

/// How the operator treats a field, an annotation or a finalizer.
#[derive(Clone, Copy)]
pub(crate) enum Support {
    /// It is taken, and its value is not checked here.
    Supported,
    /// A scalar, or a map whose keys the user chooses.
    Plain(JsonType),
    /// One of these texts, which are separated by spaces.
    OneOf(&'static str),
    /// A list of such values.
    List(&'static Support),
    /// An object with these fields.
    Has(FieldRows),
    /// An object whose field `type` chooses a row, which has its other fields or is refused.
    ByType(FieldRows),
    /// An object of Kubernetes' own API. The function is [`understood`].
    Kubernetes(fn(&Value) -> Result<Value, String>),
    /// Such a value, which must not be left out.
    Required(&'static Support),
    /// Such a value, of which the function says whether it is supported, without effect, or refused.
    Depends(&'static Support, fn(&Value) -> Support),
    /// It is ignored. The text says why clients see no difference.
    WithoutEffect(&'static str),
    /// It is refused. The text says what to do instead.
    Refused(&'static str),
}

/// Names, separated by spaces, with their state.
pub(crate) type FieldRows = &'static [(&'static str, Support)];

/// A type of JSON.
#[derive(Clone, Copy)]
pub(crate) struct JsonType {
    /// Its name in a schema.
    pub name: &'static str,
    /// Its name in a sentence.
    pub words: &'static str,
    /// Whether a value has the type.
    pub matches: fn(&Value) -> bool,
}

const fn plain(name: &'static str, words: &'static str, matches: fn(&Value) -> bool) -> Support {
    Support::Plain(JsonType { name, words, matches })
}

pub(crate) const TEXT: Support = plain("string", "a string", Value::is_string);
pub(crate) const TEXTS: Support = Support::List(&TEXT);
pub(crate) const INTEGER: Support = plain("integer", "an integer", Value::is_i64);
pub(crate) const NUMBER: Support = plain("number", "a number", Value::is_number);
pub(crate) const FLAG: Support = plain("boolean", "true or false", Value::is_boolean);
pub(crate) const MAP: Support = plain("object", "an object", Value::is_object);

/// Each name of some rows with its state.
pub(crate) fn each_name(rows: FieldRows) -> impl Iterator<Item = (&'static str, Support)> {
    rows.iter()
        .flat_map(|(names, state)| names.split(' ').map(move |name| (name, *state)))
}

/// The state of a name.
pub(crate) fn find(rows: FieldRows, name: &str) -> Option<Support> {
    each_name(rows).find_map(|(known, state)| (known == name).then_some(state))
}

/// A value without the fields that the type `T` of Kubernetes does not have.
///
/// # Errors
/// The end of a sentence about a field of the wrong type.
pub(crate) fn understood<T: DeserializeOwned + Serialize>(value: &Value) -> Result<Value, String> {
    parse::<T>("is invalid", value).map(|typed| json!(typed))
}
