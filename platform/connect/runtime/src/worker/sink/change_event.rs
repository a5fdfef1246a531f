//! [`ChangeEvent`]: what a sink's task notes of a captured change before a transformation unwraps it. Pure.

use klamm_protocol::Str;

use crate::data::{Data, Value};

pub(crate) struct ChangeEvent {
    /// `source.connector`, such as `postgresql`.
    pub connector: Str,
    pub is_truncation: bool,
}

impl ChangeEvent {
    /// `None` for any other value.
    pub(crate) fn of(value: &Data) -> Option<ChangeEvent> {
        let Value::String(operation) = value.field("op")?.value else {
            return None;
        };
        let Value::String(connector) = value.field("source")?.field("connector")?.value else {
            return None;
        };
        Some(ChangeEvent {
            connector,
            is_truncation: &*operation == "t",
        })
    }
}
