//! `org.apache.kafka.connect.json.JsonConverter`: values as JSON, with or without their schema.

use bytes::Bytes;
pub use klamm_formats::json::{JsonConverter, free_value, read_schemaless, to_json, write_string as text};

use crate::settings::{Setting, Settings, Type};

pub(super) const JSON: &[Setting] = &[
    Setting::new(
        "schemas.enable",
        Type::Boolean,
        "true",
        "Whether each value includes its schema.",
    ),
    Setting::new(
        "decimal.format",
        Type::Text,
        "BASE64",
        "Whether decimals are base64 or numbers.",
    )
    .one_of(&["BASE64", "NUMERIC"]),
    Setting::new(
        "replace.null.with.default",
        Type::Boolean,
        "false",
        "Whether null is replaced by the schema's default, where the schema allows both.",
    ),
];

pub(super) fn json_converter(options: &Settings, has_schemas: bool) -> JsonConverter {
    let numeric = options.text("decimal.format").eq_ignore_ascii_case("NUMERIC");
    JsonConverter::new(has_schemas).with(numeric, options.flag("replace.null.with.default"))
}

/// The converter refuses an envelope with further or repeated members, so a payload cannot bring another schema.
pub(super) fn envelope(schema: &str, payload: &[u8]) -> Bytes {
    [
        &b"{\"schema\":"[..],
        schema.as_bytes(),
        b",\"payload\":",
        payload,
        b"}",
    ]
    .concat()
    .into()
}
