//! Avro's object container files. Pure.
//!
//! ```text
//! file   "Obj" 1, a map with avro.schema and avro.codec, the marker, blocks
//! block  the number of values, the length, the values after compression, the marker
//! ```

use std::io::Write;

use klamm_connect_runtime::data::Data;
use klamm_formats::SchemaType;
use md5::{Digest, Md5};

/// A block ends with the value that reaches this size, as in Avro's own writer. Readers hold one block at a time.
const BLOCK_BYTES: usize = 64_000;

/// `avro.codec`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Codec {
    Null,
    Deflate,
    Snappy,
}

impl Codec {
    /// The codec that a checked setting names.
    pub(crate) fn named(name: &str) -> Codec {
        let found = [Codec::Deflate, Codec::Snappy]
            .into_iter()
            .find(|codec| codec.name().eq_ignore_ascii_case(name));
        found.unwrap_or(Codec::Null)
    }

    fn name(self) -> &'static str {
        match self {
            Codec::Null => "null",
            Codec::Deflate => "deflate",
            Codec::Snappy => "snappy",
        }
    }

    fn compress(self, block: Vec<u8>) -> std::io::Result<Vec<u8>> {
        match self {
            Codec::Null => Ok(block),
            Codec::Deflate => {
                let mut encoder =
                    flate2::write::DeflateEncoder::new(Vec::new(), flate2::Compression::default());
                encoder.write_all(&block).and_then(|()| encoder.finish())
            }
            Codec::Snappy => {
                let mut checksum = flate2::Crc::new();
                checksum.update(&block);
                let mut compressed = snap::raw::Encoder::new().compress_vec(&block)?;
                compressed.extend(checksum.sum().to_be_bytes());
                Ok(compressed)
            }
        }
    }
}

/// A file with values that all have one schema.
///
/// # Errors
/// If they have no form in Avro.
pub(crate) fn file(values: &[Data], codec: Codec) -> Result<Vec<u8>, String> {
    let schema = values.first().and_then(|data| data.schema.as_ref());
    let schema = schema.ok_or("an Avro file needs values with a schema")?;
    let (avro, schema) = klamm_formats::Codec::describe(SchemaType::Avro, schema, Default::default())?;
    let mut encoded = vec![Vec::new(); values.len()];
    for (data, out) in values.iter().zip(&mut encoded) {
        avro.encode(&data.value, out)?;
    }
    // The marker is usually random. This one is as unlikely to occur in the data, and the same for a repeated batch.
    let marker = encoded.iter().fold(Md5::new(), Digest::chain_update).finalize();
    let mut out = b"Obj\x01".to_vec();
    put_count(2, &mut out);
    for text in ["avro.schema", &schema, "avro.codec", codec.name()] {
        put_bytes(text.as_bytes(), &mut out);
    }
    put_count(0, &mut out);
    out.extend_from_slice(&marker);
    let (mut block, mut count) = (Vec::new(), 0);
    for (at, value) in encoded.iter().enumerate() {
        block.extend_from_slice(value);
        count += 1;
        if block.len() >= BLOCK_BYTES || at + 1 == encoded.len() {
            put_count(std::mem::take(&mut count), &mut out);
            put_bytes(
                &codec
                    .compress(std::mem::take(&mut block))
                    .map_err(|error| error.to_string())?,
                &mut out,
            );
            out.extend_from_slice(&marker);
        }
    }
    Ok(out)
}

/// Avro's long is Protobuf's varint of twice the number, if that is not negative.
fn put_count(count: usize, out: &mut Vec<u8>) {
    prost::encoding::encode_varint(count as u64 * 2, out);
}

fn put_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    put_count(bytes.len(), out);
    out.extend_from_slice(bytes);
}

#[cfg(test)]
mod tests {
    use klamm_connect_runtime::data::{Kind, Schema, Value};

    use super::*;

    #[test]
    fn a_file_has_its_schema_and_a_marker_behind_each_block() {
        let values = [1, -1].map(|number| Data::new(Schema::new(Kind::Int32).into(), Value::Int(number)));
        let written = file(&values, Codec::Null).unwrap();
        let marker = &written[written.len() - 16..];
        let head = b"Obj\x01\x04\x16avro.schema\x0a\"int\"\x14avro.codec\x08null\0";
        assert_eq!(written, [head, marker, b"\x04\x04\x02\x01", marker].concat());
        assert!(file(&[Data::bare(Value::Int(1))], Codec::Null).is_err());
    }
}
