//! Decodes a message with `prost-reflect`. The library charges no meter, so a walk over the bytes does that first.

use prost::encoding::{WireType, decode_key};
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind as Wire, MessageDescriptor};

use super::layout::{DEPTH_MAX, WireValue, take_content};
use crate::meter::{self, TREE_MAP_BYTES, TREE_VALUE_BYTES, charge_bytes};

/// The library decodes the content of this message when it writes JSON.
const ANY: &str = "google.protobuf.Any";

pub(crate) fn decode_dynamic(kind: MessageDescriptor, bytes: &[u8]) -> Result<DynamicMessage, String> {
    if meter::is_running() {
        // The library stops at malformed bytes too, and describes them.
        charge_message(Some(&kind), &mut { bytes }, 0);
        charge_bytes(TREE_VALUE_BYTES + bytes.len())?;
    }
    DynamicMessage::decode(kind, bytes).map_err(|error| error.to_string())
}

/// Charges the fields up to the end of the bytes or of a group. `None` if they are malformed, or the meter refuses them.
fn charge_message(kind: Option<&MessageDescriptor>, bytes: &mut &[u8], depth: usize) -> Option<()> {
    if depth > DEPTH_MAX {
        return None;
    }
    if !bytes.is_empty() && !kind.is_some_and(MessageDescriptor::is_map_entry) {
        charge_bytes(TREE_MAP_BYTES).ok()?;
    }
    let mut type_url: &[u8] = &[];
    let mut payload: &[u8] = &[];
    let mut previous_number = None;
    while !bytes.is_empty() {
        let (number, wire_type) = decode_key(bytes).ok()?;
        let field = kind.and_then(|kind| kind.get_field(number));
        // A list starts with spare capacity, and the library keeps each unknown field in one.
        let starts_list = previous_number.replace(number) != Some(number)
            && field
                .as_ref()
                .is_none_or(|field| field.is_list() || field.is_map());
        charge_bytes(TREE_VALUE_BYTES * if starts_list { 4 } else { 1 }).ok()?;
        let wire = field.as_ref().map(FieldDescriptor::kind);
        let wire = wire.or_else(|| Some(kind?.get_extension(number)?.kind()));
        match wire_type {
            WireType::EndGroup => break,
            WireType::StartGroup => {
                charge_message(wire.as_ref().and_then(Wire::as_message), bytes, depth + 1)?
            }
            _ => {
                // The library takes the entry of a map with any wire type.
                let is_map = field.is_some_and(|field| field.is_map());
                let wire_type = if is_map {
                    WireType::LengthDelimited
                } else {
                    wire_type
                };
                if let (WireValue::Bytes(content), Some(wire)) = (take_content(wire_type, bytes)?, wire) {
                    charge_content(&wire, content, depth)?;
                    match number {
                        1 => type_url = content,
                        _ => payload = content,
                    }
                }
            }
        }
    }
    if let Some(inner) = kind.and_then(|kind| type_within_any(kind, type_url)) {
        charge_bytes(payload.len()).ok()?;
        // A malformed payload does not stop the library before the fields that follow.
        charge_message(Some(&inner), &mut payload, depth + 1);
    }
    Some(())
}

/// Charges the values within a field that has a length.
fn charge_content(wire: &Wire, mut content: &[u8], depth: usize) -> Option<()> {
    let packed_count = match (wire, wire.wire_type()) {
        (Wire::Message(inner), _) => return charge_message(Some(inner), &mut content, depth + 1),
        (_, WireType::Varint) => content.iter().filter(|byte| **byte < 0x80).count(),
        (_, WireType::ThirtyTwoBit) => content.len() / 4,
        (_, WireType::SixtyFourBit) => content.len() / 8,
        _ => 0,
    };
    charge_bytes(packed_count * TREE_VALUE_BYTES).ok()
}

fn type_within_any(kind: &MessageDescriptor, type_url: &[u8]) -> Option<MessageDescriptor> {
    if kind.full_name() != ANY {
        return None;
    }
    let name = std::str::from_utf8(type_url).ok()?.rsplit('/').next()?;
    kind.parent_pool().get_message_by_name(name)
}
