//! Writes Thrift's compact protocol, as far as Parquet's metadata needs it.
//!
//! ```text
//! struct   each field: (id - previous id) << 4 | type · value; then 0
//! list     count << 4 | type, or from 15 on: 0xF0 | type · varint count; then the values
//! number   zigzag varint
//! binary   varint length · bytes
//! ```

use prost::encoding::encode_varint;

/// A value.
pub enum Thrift {
    I32(i64),
    I64(i64),
    Binary(Vec<u8>),
    List(Vec<Thrift>),
    /// Fields by id. Ids ascend in steps of at most 15.
    Struct(Vec<(u8, Thrift)>),
}

impl Thrift {
    pub fn write(&self, out: &mut Vec<u8>) {
        match self {
            Thrift::I32(number) | Thrift::I64(number) => {
                encode_varint(((number << 1) ^ (number >> 63)).cast_unsigned(), out)
            }
            Thrift::Binary(bytes) => {
                encode_varint(bytes.len() as u64, out);
                out.extend(bytes);
            }
            Thrift::List(values) => {
                out.push(((values.len().min(15) as u8) << 4) | values.first().map_or(12, Thrift::kind));
                if values.len() >= 15 {
                    encode_varint(values.len() as u64, out);
                }
                values.iter().for_each(|value| value.write(out));
            }
            Thrift::Struct(fields) => {
                let mut previous = 0;
                for (id, value) in fields {
                    out.push(((id - previous) << 4) | value.kind());
                    value.write(out);
                    previous = *id;
                }
                out.push(0);
            }
        }
    }

    fn kind(&self) -> u8 {
        match self {
            Thrift::I32(_) => 5,
            Thrift::I64(_) => 6,
            Thrift::Binary(_) => 8,
            Thrift::List(_) => 9,
            Thrift::Struct(_) => 12,
        }
    }
}
