//! [`ChangeEvent`]: what a sink's task notes of a captured change before a transformation unwraps it. Pure.

use klamm_protocol::Str;

use crate::data::{Data, Value};
use crate::transform::is_change;

#[derive(Default)]
pub(crate) struct ChangeEvent {
    /// `source.connector`, such as `postgresql`.
    pub connector: Option<Str>,
    pub is_truncation: bool,
}

impl ChangeEvent {
    /// `None` for any other value.
    pub(crate) fn of(value: &Data) -> Option<ChangeEvent> {
        let operation = is_change(value)?;
        let source = value.field("source")?;
        Some(ChangeEvent {
            connector: match source.field("connector").map(|connector| connector.value) {
                Some(Value::String(connector)) => Some(connector),
                _ => None,
            },
            is_truncation: &*operation == "t" && matches!(source.value, Value::Struct(_) | Value::Map(_)),
        })
    }
}
