//! [`MessageLayout`]: how the fields of a message are encoded. It is computed from the descriptors once, because each access to a descriptor updates a reference count that all threads share.
//!
//! ```text
//! message     fields in any order, each a varint `number << 3 | wire type` and its content
//! 0           varint: 7 bits a byte, the lowest first. `sint32` and `sint64` have the sign in the lowest bit
//! 1, 5        8 or 4 bytes, little-endian
//! 2           varint length and bytes: a string, bytes, a message, an entry of a map, or a packed list of numbers
//! 3, 4        the start and the end of a group, whose fields are between them
//! ```

use std::collections::BTreeMap;

use bytes::{Buf, Bytes};
use prost::encoding::{WireType, decode_varint};
use prost_reflect::{FieldDescriptor, Kind as Wire, MessageDescriptor, Value as Proto};

/// How deep `prost` lets messages and groups be nested.
pub(crate) const DEPTH_MAX: usize = 100;

/// The encoding of one message type.
#[derive(Debug)]
pub(crate) struct MessageLayout {
    pub kind: MessageDescriptor,
    /// In the order of their numbers.
    pub fields: Vec<FieldLayout>,
    /// The indexes of the members of each `oneof`; empty if the message only has those that stand for `optional`.
    pub one_ofs: Vec<Vec<usize>>,
    pub is_wrapper: bool,
    pub has_extensions: bool,
}

#[derive(Debug)]
pub(crate) struct FieldLayout {
    pub number: u32,
    pub wire: Wire,
    /// The wire type of a single value.
    pub wire_type: WireType,
    pub form: Cardinality,
    /// The index of the layout, if its values are messages.
    pub message: Option<usize>,
    /// The index in [`MessageLayout::one_ofs`].
    pub one_of: Option<usize>,
    /// Whether the default is written too, so that an absent field is null.
    pub has_presence: bool,
    default_number: u64,
    default_bytes: Bytes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cardinality {
    Single,
    List { is_packed: bool },
    Map,
}

/// The encoded value that follows a field's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WireValue<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

/// Returns the layouts of these messages at the same indexes, followed by the layouts of the other messages that they
/// contain.
pub(crate) fn layouts(mut kinds: Vec<MessageDescriptor>) -> Vec<MessageLayout> {
    let mut indexes = BTreeMap::new();
    for (at, kind) in kinds.iter().enumerate() {
        indexes.insert(kind.full_name().to_owned(), at);
    }
    let mut layouts = Vec::new();
    while let Some(kind) = kinds.get(layouts.len()).cloned() {
        layouts.push(MessageLayout::new(kind, &mut |inner| {
            *indexes.entry(inner.full_name().to_owned()).or_insert_with(|| {
                kinds.push(inner.clone());
                kinds.len() - 1
            })
        }));
    }
    layouts
}

impl MessageLayout {
    fn new(kind: MessageDescriptor, index_of: &mut dyn FnMut(&MessageDescriptor) -> usize) -> MessageLayout {
        let mut layout = MessageLayout {
            fields: kind
                .fields()
                .map(|field| FieldLayout::new(&field, index_of))
                .collect(),
            one_ofs: Vec::new(),
            is_wrapper: wrapper_field(&kind).is_some(),
            has_extensions: kind.extensions().len() > 0,
            kind: kind.clone(),
        };
        for (at, one_of) in kind.oneofs().enumerate() {
            if one_of.is_synthetic() {
                continue;
            }
            let members = one_of
                .fields()
                .filter_map(|member| layout.position(member.number()));
            let members: Vec<usize> = members.collect();
            for member in &members {
                layout.fields[*member].one_of = Some(at);
            }
            layout.one_ofs.resize_with(at, Vec::new);
            layout.one_ofs.push(members);
        }
        layout
    }

    /// The index of the field with a number.
    pub(crate) fn position(&self, number: u32) -> Option<usize> {
        // Most messages count their fields from 1.
        let likely = (number as usize).wrapping_sub(1);
        match self.fields.get(likely) {
            Some(field) if field.number == number => Some(likely),
            _ => self
                .fields
                .binary_search_by_key(&number, |field| field.number)
                .ok(),
        }
    }
}

impl FieldLayout {
    fn new(field: &FieldDescriptor, index_of: &mut dyn FnMut(&MessageDescriptor) -> usize) -> FieldLayout {
        let wire = field.kind();
        let (default_number, default_bytes) = match field.default_value() {
            Proto::Bool(value) => (value.into(), Bytes::new()),
            Proto::I32(number) | Proto::EnumNumber(number) => (bits(&wire, number.into()), Bytes::new()),
            Proto::I64(number) => (bits(&wire, number), Bytes::new()),
            Proto::U32(number) => (number.into(), Bytes::new()),
            Proto::U64(number) => (number, Bytes::new()),
            Proto::F32(number) => (number.to_bits().into(), Bytes::new()),
            Proto::F64(number) => (number.to_bits(), Bytes::new()),
            Proto::String(text) => (0, text.into()),
            Proto::Bytes(bytes) => (0, bytes),
            Proto::Message(_) | Proto::List(_) | Proto::Map(_) => (0, Bytes::new()),
        };
        let form = match (field.is_map(), field.is_list()) {
            (true, _) => Cardinality::Map,
            (_, true) => Cardinality::List {
                is_packed: field.is_packed(),
            },
            _ => Cardinality::Single,
        };
        FieldLayout {
            number: field.number(),
            wire_type: match field.is_group() {
                true => WireType::StartGroup,
                false => wire.wire_type(),
            },
            form,
            message: wire.as_message().map(index_of),
            one_of: None,
            has_presence: field.supports_presence(),
            default_number,
            default_bytes,
            wire,
        }
    }

    /// Whether its values are numbers, of which a list may be packed.
    pub(crate) fn has_numbers(&self) -> bool {
        !matches!(self.wire_type, WireType::LengthDelimited | WireType::StartGroup)
    }

    /// The content that a single value has if it is absent.
    pub(crate) fn absent(&self) -> WireValue<'_> {
        match self.has_numbers() {
            true => WireValue::Number(self.default_number),
            false => WireValue::Bytes(&self.default_bytes),
        }
    }

    /// Whether a reader gets an equal value if this one is left out. -0.0 equals 0.0.
    pub(crate) fn is_implied(&self, content: WireValue) -> bool {
        let default = self.default_number;
        match (&self.wire, content) {
            _ if self.has_presence || self.form != Cardinality::Single => false,
            (Wire::Float, WireValue::Number(own)) => {
                f32::from_bits(own as u32) == f32::from_bits(default as u32)
            }
            (Wire::Double, WireValue::Number(own)) => f64::from_bits(own) == f64::from_bits(default),
            _ => content == self.absent(),
        }
    }
}

/// Takes the content of a field that is no group.
pub(crate) fn take_content<'a>(wire_type: WireType, bytes: &mut &'a [u8]) -> Option<WireValue<'a>> {
    Some(match wire_type {
        WireType::Varint => WireValue::Number(decode_varint(bytes).ok()?),
        WireType::ThirtyTwoBit => WireValue::Number(bytes.try_get_u32_le().ok()?.into()),
        WireType::SixtyFourBit => WireValue::Number(bytes.try_get_u64_le().ok()?),
        WireType::LengthDelimited => {
            let length = usize::try_from(decode_varint(bytes).ok()?).ok()?;
            WireValue::Bytes(bytes.split_off(..length)?)
        }
        WireType::StartGroup | WireType::EndGroup => return None,
    })
}

/// The bits that stand for a whole number of a type.
pub(crate) fn bits(wire: &Wire, number: i64) -> u64 {
    match wire {
        Wire::Sint32 | Wire::Sint64 => (number << 1 ^ number >> 63).cast_unsigned(),
        _ => number.cast_unsigned(),
    }
}

/// The only field of `google.protobuf.Int32Value` and similar wrappers.
pub(crate) fn wrapper_field(kind: &MessageDescriptor) -> Option<FieldDescriptor> {
    let is_wrapper = kind.package_name() == "google.protobuf" && kind.fields().len() == 1;
    let field = kind.get_field_by_name("value");
    field.filter(|field| is_wrapper && !field.is_list() && field.kind().as_message().is_none())
}
