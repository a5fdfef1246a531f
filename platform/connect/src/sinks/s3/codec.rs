//! Compression of objects, and of the pages in Parquet files.

use std::io::Write;

/// A codec, with its number in Parquet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Codec {
    None = 0,
    Snappy = 1,
    Gzip = 2,
    Zstd = 6,
}

impl Codec {
    /// The codec that a checked setting names.
    pub fn named(name: &str) -> Codec {
        match name.to_ascii_lowercase().as_str() {
            "snappy" => Codec::Snappy,
            "gzip" => Codec::Gzip,
            "zstd" => Codec::Zstd,
            _ => Codec::None,
        }
    }

    pub fn compress(self, bytes: Vec<u8>) -> Result<Vec<u8>, String> {
        let compressed = match self {
            Codec::None => Ok(bytes),
            Codec::Snappy => snap::raw::Encoder::new().compress_vec(&bytes).map_err(Into::into),
            Codec::Zstd => zstd::bulk::compress(&bytes, zstd::DEFAULT_COMPRESSION_LEVEL),
            Codec::Gzip => {
                let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
                encoder.write_all(&bytes).and_then(|()| encoder.finish())
            }
        };
        compressed.map_err(|error| format!("{self:?} fails: {error}"))
    }
}
