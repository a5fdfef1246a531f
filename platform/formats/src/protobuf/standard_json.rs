//! Protobuf's standard JSON (ProtoJSON), which `JsonFormat`, `protojson` and `MessageToJson` read and write.

use std::io::{self, Write};

use prost::Message;
use prost_reflect::{DynamicMessage, SerializeOptions};
use serde_json::ser::{CompactFormatter, Formatter};

use super::dynamic::decode_dynamic;
use super::messages::{MessageCodec, NO_MESSAGE};
use super::standard_numbers::{DOUBLE_STAND_IN, FLOAT_STAND_IN, NumberRewriter, swap_negative_zeros};
use crate::meter::{charge_bytes, charge_json_tree};

/// How deep the JSON may be nested. The library is recursive, and has no limit for an `Any` within an `Any`.
const DEPTH_MAX: usize = 48;

/// The JSON of a value has at most so many bytes, and so many more for each of its own. Absent fields take none.
const BYTES_BASE: usize = 1 << 20;
const BYTES_PER_BYTE: usize = 32;

impl MessageCodec {
    /// Appends a value of the file's first message, with its indexes in front.
    ///
    /// # Errors
    /// If the text does not fit the message.
    pub fn encode_standard_json(&self, text: &str, out: &mut Vec<u8>) -> Result<(), String> {
        if super::depth(text) > DEPTH_MAX {
            return Err(too_deep());
        }
        let kind = self.first().ok_or(NO_MESSAGE)?;
        charge_json_tree(text.as_bytes())?;
        let rewritten = NumberRewriter::rewrite(&kind, text);
        let mut input = serde_json::Deserializer::from_str(rewritten.as_ref().map_or(text, |(text, _)| text));
        let message = DynamicMessage::deserialize(kind.clone(), &mut input);
        let message = message.map_err(|error| format!("{:.300}", error.to_string()))?;
        out.push(0);
        let start = out.len();
        message.encode(out).map_err(|error| error.to_string())?;
        if let Some((_, true)) = rewritten {
            swap_negative_zeros(&kind, &mut out[start..], false);
        }
        Ok(())
    }

    /// A value as JSON. Fields without presence have their defaults, as in Confluent's tools.
    ///
    /// # Errors
    /// If the bytes do not fit the schema.
    pub fn standard_json(&self, mut value: &[u8]) -> Result<Vec<u8>, String> {
        let kind = self.kind(&mut value)?;
        charge_bytes(value.len())?;
        let mut bytes = value.to_vec();
        // The last four bytes of -0.0, in either size.
        let has_stand_in = value.windows(4).any(|bytes| bytes == [0, 0, 0, 0x80])
            && swap_negative_zeros(&kind, &mut bytes, true);
        let message = decode_dynamic(kind, &bytes)?;
        let writer = BoundedWriter {
            json: Vec::new(),
            bytes_max: BYTES_BASE + BYTES_PER_BYTE * value.len(),
        };
        let formatter = MessageFormatter {
            depth: 0,
            has_stand_in,
        };
        let mut output = serde_json::Serializer::with_formatter(writer, formatter);
        let options = SerializeOptions::new().skip_default_fields(false);
        message
            .serialize_with_options(&mut output, &options)
            .map_err(|error| error.to_string())?;
        Ok(output.into_inner().json)
    }
}

fn too_deep() -> String {
    format!("the value is nested more than {DEPTH_MAX} levels deep")
}

struct BoundedWriter {
    json: Vec<u8>,
    bytes_max: usize,
}

impl Write for BoundedWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.json.len() + bytes.len() > self.bytes_max {
            return Err(io::Error::other("it has far more values than bytes"));
        }
        // The text grows by doubling.
        charge_bytes(2 * bytes.len()).map_err(io::Error::other)?;
        self.json.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes compact JSON.
struct MessageFormatter {
    /// The number of open objects.
    depth: usize,
    /// Whether the message has stand-ins for -0.0.
    has_stand_in: bool,
}

impl Formatter for MessageFormatter {
    fn write_f32<W: ?Sized + Write>(&mut self, writer: &mut W, value: f32) -> io::Result<()> {
        let is_stand_in = self.has_stand_in && value == FLOAT_STAND_IN;
        CompactFormatter.write_f32(writer, if is_stand_in { -0.0 } else { value })
    }

    fn write_f64<W: ?Sized + Write>(&mut self, writer: &mut W, value: f64) -> io::Result<()> {
        let is_stand_in = self.has_stand_in && value == DOUBLE_STAND_IN;
        CompactFormatter.write_f64(writer, if is_stand_in { -0.0 } else { value })
    }

    fn begin_object<W: ?Sized + Write>(&mut self, writer: &mut W) -> io::Result<()> {
        self.depth += 1;
        match self.depth > DEPTH_MAX {
            true => Err(io::Error::other(too_deep())),
            false => writer.write_all(b"{"),
        }
    }

    fn end_object<W: ?Sized + Write>(&mut self, writer: &mut W) -> io::Result<()> {
        self.depth -= 1;
        writer.write_all(b"}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = r#"syntax = "proto3"; import "google/protobuf/timestamp.proto"; import "google/protobuf/duration.proto";
        import "google/protobuf/struct.proto"; import "google/protobuf/any.proto";
        message M { string order_id = 1; int64 cents = 2; google.protobuf.Timestamp at = 3; google.protobuf.Duration took = 4;
                    google.protobuf.Struct extra = 5; google.protobuf.Any any = 6; }"#;

    #[test]
    fn well_known_types_have_their_standard_form_in_both_directions() {
        let messages = MessageCodec::parse(FILE).unwrap();
        for json in [
            r#"{"orderId":"","cents":"0"}"#,
            r#"{"orderId":"a","cents":"9007199254740993","at":"2026-01-31T12:00:00Z","took":"1.500s","extra":{"gift":true}}"#,
        ] {
            let mut bytes = Vec::new();
            messages.encode_standard_json(json, &mut bytes).unwrap();
            assert_eq!(
                String::from_utf8(messages.standard_json(&bytes).unwrap()).unwrap(),
                json
            );
        }
        assert!(
            messages
                .encode_standard_json(r#"{"other":1}"#, &mut Vec::new())
                .unwrap_err()
                .contains("other")
        );
    }

    #[test]
    fn every_form_of_a_number_keeps_its_exact_value() {
        let messages = MessageCodec::parse(
            r#"syntax = "proto3"; package p; import "google/protobuf/wrappers.proto"; import "google/protobuf/any.proto";
            message N { optional int32 i = 1; optional uint64 u = 2; F f = 3; google.protobuf.DoubleValue w = 4;
                        google.protobuf.Int64Value l = 5; google.protobuf.Any any = 6; L lists = 7; }
            message F { double d = 1; float f = 2; }
            message L { repeated sint64 r = 1; map<string, double> m = 2; repeated float z = 3; }"#,
        )
        .unwrap();
        let encode = |json: &str| {
            let mut bytes = Vec::new();
            messages.encode_standard_json(json, &mut bytes).map(|()| bytes)
        };
        for (json, expected) in [
            (r#" {"i":"1e2", "l":"-2.50E1"}"#, r#"{"i":100,"l":"-25"}"#),
            (
                r#"{"u":18446744073709551615.0}"#,
                r#"{"u":"18446744073709551615"}"#,
            ),
            (r#"{"l":9007199254740993.0}"#, r#"{"l":"9007199254740993"}"#),
            (
                r#"{"f":{"d":-0.0,"f":"-0"},"w":-0.0}"#,
                r#"{"f":{"d":-0.0,"f":-0.0},"w":-0.0}"#,
            ),
            (
                r#"{"any":{"@type":"x/p.F","d":-0e0}}"#,
                r#"{"any":{"@type":"x/p.F","d":-0.0,"f":0.0}}"#,
            ),
            (
                r#"{"lists":{"r":["1.0",2e0],"m":{"a":-0.0},"z":[-0.0]}}"#,
                r#"{"lists":{"r":["1","2"],"m":{"a":-0.0},"z":[-0.0]}}"#,
            ),
        ] {
            let json = json.replace("x/", "type.googleapis.com/");
            let shown = messages.standard_json(&encode(&json).unwrap()).unwrap();
            assert_eq!(
                String::from_utf8(shown).unwrap(),
                expected.replace("x/", "type.googleapis.com/")
            );
        }
        let float = |bits: u32| [&[0, 0x1a, 5, 0x15][..], &bits.to_le_bytes()].concat();
        assert_eq!(encode(r#"{"f":{"f":-0.0}}"#), Ok(float(1 << 31)));
        assert_eq!(
            encode(r#"{"f":{"f":3.4028235e38}}"#),
            Ok(float(f32::MAX.to_bits()))
        );
        for wrong in [
            r#""1.5""#,
            r#""1e10""#,
            r#""1e-999999999""#,
            "1.00000000000000000001",
            "true",
        ] {
            assert!(encode(&format!(r#"{{"i":{wrong}}}"#)).is_err(), "{wrong}");
        }
    }

    #[test]
    fn nesting_is_bounded_also_through_any() {
        let messages = MessageCodec::parse(FILE).unwrap();
        let nested = |depth| {
            format!(
                r#"{{"extra":{}1{}}}"#,
                r#"{"a":"#.repeat(depth),
                "}".repeat(depth)
            )
        };
        messages
            .encode_standard_json(&nested(DEPTH_MAX - 1), &mut Vec::new())
            .unwrap();
        assert_eq!(
            messages.encode_standard_json(&nested(DEPTH_MAX), &mut Vec::new()),
            Err(too_deep())
        );
        let wrap = |value: Vec<u8>, _| {
            let type_url = "type.googleapis.com/google.protobuf.Any".to_owned();
            prost_types::Any { type_url, value }.encode_to_vec()
        };
        let mut bytes = vec![0];
        prost::encoding::bytes::encode(6, &(0..2000).fold(Vec::new(), wrap), &mut bytes);
        assert_eq!(messages.standard_json(&bytes), Err(too_deep()));
    }
}
