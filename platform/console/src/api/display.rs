//! [`DisplayForm`]: what a row shows for bytes that no schema or decoder explains. The filter compares the same form.

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;

/// Text, a number, or else bytes, which are shown in base64.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DisplayForm<'a> {
    Text(&'a str),
    /// Four or eight bytes that are not text, as Kafka's serializers write integers.
    Integer(i64),
    Binary,
}

impl DisplayForm<'_> {
    /// The form of a content, or of its beginning if it `is_cut`.
    pub(crate) fn of(content: &[u8], is_cut: bool) -> DisplayForm<'_> {
        let text = match std::str::from_utf8(content) {
            Ok(text) => Some(text),
            // The text was cut inside a character.
            Err(error) if is_cut && error.error_len().is_none() => {
                std::str::from_utf8(&content[..error.valid_up_to()]).ok()
            }
            Err(_) => None,
        };
        let is_control = |c: char| c.is_control() && !matches!(c, '\n' | '\r' | '\t');
        if let Some(text) = text.filter(|text| !text.chars().any(is_control)) {
            return DisplayForm::Text(text);
        }
        let integer = match content {
            _ if is_cut => None,
            &[a, b, c, d] => Some(i64::from(i32::from_be_bytes([a, b, c, d]))),
            content => content.try_into().ok().map(i64::from_be_bytes),
        };
        integer.map_or(DisplayForm::Binary, DisplayForm::Integer)
    }
}

/// The envelope that Connect's JsonConverter writes with `schemas.enable`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Envelope<'a> {
    #[serde(rename = "schema")]
    _schema: IgnoredAny,
    #[serde(borrow)]
    payload: &'a RawValue,
}

/// The payload of a content in Connect's envelope. A row shows only the payload.
pub(crate) fn payload_of(content: &[u8]) -> Option<&str> {
    // serde would also take an array of two elements for the struct.
    let object = Some(content).filter(|content| content.trim_ascii_start().starts_with(b"{"))?;
    let envelope: Envelope<'_> = serde_json::from_slice(object).ok()?;
    Some(envelope.payload.get())
}
