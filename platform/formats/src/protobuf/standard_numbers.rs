//! The numbers of Protobuf's standard JSON that the library rejects or changes.
//!
//! - A whole number may have a fraction of zero or an exponent, also in quotes. The library takes those only without
//!   quotes, and rounds them to a double.
//! - Without quotes, the library may miss the nearest `double` by a bit.
//! - The largest `float` is printed as a number that is slightly larger.
//! - The library takes -0.0 for a field's default, and leaves it out. So it gets a stand-in: one number that is too
//!   small for a normal float. The stand-in is replaced in the library's result.

use bigdecimal::{BigDecimal, ToPrimitive};
use prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};

use crate::json::raw;

pub(crate) const FLOAT_STAND_IN: f32 = f32::from_bits(0x8000_5a3d);
pub(crate) const DOUBLE_STAND_IN: f64 = f64::from_bits(0x8000_0000_5a3d_c1e7);

/// A longer text is no whole number of 64 bits, whatever its form.
const NUMBER_BYTES_MAX: usize = 100;

/// How deep messages are searched. The library decodes no deeper ones.
const DEPTH_MAX: usize = 100;

const ANY: &str = "google.protobuf.Any";

/// Rewrites such numbers in the JSON of a message. All else stays as it is, also if it does not fit.
pub(crate) struct NumberRewriter<'a> {
    text: &'a str,
    /// The new text, and how much of the old one it covers.
    rewritten: (String, usize),
    has_stand_in: bool,
}

impl<'a> NumberRewriter<'a> {
    /// Returns the new text, and whether it has a stand-in; `None` if nothing has changed.
    pub(crate) fn rewrite(kind: &MessageDescriptor, text: &'a str) -> Option<(String, bool)> {
        let mut rewriter = NumberRewriter {
            text,
            rewritten: (String::new(), 0),
            has_stand_in: false,
        };
        rewriter.message(kind, text.trim());
        let (rewritten, end) = rewriter.rewritten;
        (end > 0).then(|| (rewritten + &text[end..], rewriter.has_stand_in))
    }

    fn message(&mut self, kind: &MessageDescriptor, json: &str) {
        let Some(members) = json.starts_with('{').then(|| raw::members(json)).flatten() else {
            if let Some(value) = wrapped(kind) {
                self.field(&value, json);
            }
            return;
        };
        let mut kind = kind.clone();
        if kind.full_name() == ANY {
            let url = raw::member_of(&members, "@type").and_then(raw::string);
            kind = url.and_then(|url| packed(&kind, &url)).unwrap_or(kind);
        }
        // The members of these are data, and no fields.
        if ["google.protobuf.Struct", "google.protobuf.Value"].contains(&kind.full_name()) {
            return;
        }
        for (name, json) in members {
            if let Some(field) =
                (kind.get_field_by_json_name(&name)).or_else(|| kind.get_field_by_name(&name))
            {
                self.field(&field, json);
            }
        }
    }

    fn field(&mut self, field: &FieldDescriptor, json: &str) {
        match field.kind() {
            Kind::Message(entry) if field.is_map() => {
                let value = entry.map_entry_value_field();
                for (_, json) in raw::members(json).unwrap_or_default() {
                    self.field(&value, json);
                }
            }
            kind if field.is_list() => {
                for json in raw::elements(json).unwrap_or_default() {
                    self.value(&kind, json, false);
                }
            }
            kind => self.value(&kind, json, !field.supports_presence()),
        }
    }

    /// With `omits_default`, the library leaves a zero out.
    fn value(&mut self, kind: &Kind, json: &str, omits_default: bool) {
        let number = json.trim_matches('"');
        let is_negative_zero =
            || number.starts_with('-') && number.parse::<f64>().is_ok_and(|zero| zero == 0.0);
        let new = match kind {
            Kind::Message(kind) => return self.message(kind, json),
            Kind::Bool | Kind::String | Kind::Bytes | Kind::Enum(_) => None,
            Kind::Float | Kind::Double if omits_default && is_negative_zero() => {
                self.has_stand_in = true;
                Some(match kind {
                    Kind::Float => format!("\"{FLOAT_STAND_IN:e}\""),
                    _ => format!("\"{DOUBLE_STAND_IN:e}\""),
                })
            }
            Kind::Float if number.parse::<f32>().is_ok_and(|float| float.abs() == f32::MAX) => {
                Some(format!("\"{number}\""))
            }
            Kind::Double if may_be_misread(json) => Some(format!("\"{json}\"")),
            Kind::Float | Kind::Double => None,
            // In quotes, the library rejects a fraction instead of rounding it.
            _ if number.contains(['.', 'e', 'E']) && number.parse::<f64>().is_ok() => {
                Some(format!("\"{}\"", whole(number).as_deref().unwrap_or(number)))
            }
            _ => None,
        };
        if let Some(new) = new {
            let start = json.as_ptr().addr() - self.text.as_ptr().addr();
            let (rewritten, end) = &mut self.rewritten;
            rewritten.extend([&self.text[*end..start], &new]);
            *end = start + json.len();
        }
    }
}

/// Whether a value is a number without quotes for which `serde_json` may miss the nearest double.
fn may_be_misread(json: &str) -> bool {
    // `serde_json` reads up to 15 digits without an exponent exactly.
    let is_short = json.len() <= f64::DIGITS as usize && !json.contains(['e', 'E']);
    !is_short && json.parse::<f64>().is_ok_and(f64::is_finite)
}

/// The digits of a whole number of up to 64 bits.
fn whole(number: &str) -> Option<String> {
    // The bounds keep an exponent from making a long number.
    let size = number.parse::<f64>().ok()?.abs();
    if number.len() > NUMBER_BYTES_MAX || size >= 1e20 {
        return None;
    }
    let exact = number.parse::<BigDecimal>().ok()?;
    if exact.fractional_digit_count().unsigned_abs() > NUMBER_BYTES_MAX as u64 || !exact.is_integer() {
        return None;
    }
    Some(exact.to_i128()?.to_string())
}

/// The field of a wrapper such as `google.protobuf.Int64Value`, whose JSON is that of this field.
fn wrapped(kind: &MessageDescriptor) -> Option<FieldDescriptor> {
    let is_wrapper = kind.parent_file().name() == "google/protobuf/wrappers.proto";
    kind.get_field(1).filter(|_| is_wrapper)
}

/// The type of the message in an `Any`.
fn packed(any: &MessageDescriptor, type_url: &str) -> Option<MessageDescriptor> {
    any.parent_pool()
        .get_message_by_name(type_url.rsplit('/').next()?)
}

/// Replaces each -0.0 outside packed lists by its stand-in in an encoded message, or the other way round. Returns whether
/// there was any. Bytes that do not fit the message end the search.
pub(crate) fn swap_negative_zeros(kind: &MessageDescriptor, bytes: &mut [u8], to_stand_in: bool) -> bool {
    let mut swapper = ZeroSwapper {
        to_stand_in,
        has_swapped: false,
    };
    swapper.message(kind, bytes, 0);
    swapper.has_swapped
}

struct ZeroSwapper {
    to_stand_in: bool,
    has_swapped: bool,
}

impl ZeroSwapper {
    fn message(&mut self, kind: &MessageDescriptor, mut bytes: &mut [u8], depth: usize) -> Option<()> {
        let mut packed_kind = None;
        while !bytes.is_empty() && depth < DEPTH_MAX {
            let mut rest = &*bytes;
            let (number, wire_type) = decode_key(&mut rest).ok()?;
            let length = match wire_type {
                WireType::Varint => decode_varint(&mut rest).ok().map(|_| 0)?,
                WireType::ThirtyTwoBit => 4,
                WireType::SixtyFourBit => 8,
                WireType::LengthDelimited => usize::try_from(decode_varint(&mut rest).ok()?).ok()?,
                WireType::StartGroup | WireType::EndGroup => return None,
            };
            let start = bytes.len() - rest.len();
            let content;
            (content, bytes) = std::mem::take(&mut bytes)[start..].split_at_mut_checked(length)?;
            let is_fixed = wire_type != WireType::LengthDelimited;
            match kind.get_field(number).map(|field| field.kind()) {
                Some(Kind::Float) if is_fixed => {
                    self.swap(content, &(-0.0_f32).to_le_bytes(), &FLOAT_STAND_IN.to_le_bytes());
                }
                Some(Kind::Double) if is_fixed => {
                    self.swap(content, &(-0.0_f64).to_le_bytes(), &DOUBLE_STAND_IN.to_le_bytes());
                }
                Some(Kind::Message(inner)) => self.message(&inner, content, depth + 1)?,
                Some(Kind::String) if kind.full_name() == ANY => {
                    packed_kind = packed(kind, std::str::from_utf8(content).ok()?);
                }
                Some(Kind::Bytes) if packed_kind.is_some() => {
                    self.message(packed_kind.as_ref()?, content, depth + 1)?;
                }
                _ => {}
            }
        }
        Some(())
    }

    fn swap(&mut self, content: &mut [u8], zero: &[u8], stand_in: &[u8]) {
        let (from, to) = if self.to_stand_in {
            (zero, stand_in)
        } else {
            (stand_in, zero)
        };
        if content == from {
            content.copy_from_slice(to);
            self.has_swapped = true;
        }
    }
}
