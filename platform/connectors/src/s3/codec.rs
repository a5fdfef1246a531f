//! Compression of objects, and of the pages in Parquet files.

use std::io::Write;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Codec {
    None,
    Snappy,
    Gzip,
    Zstd,
}

impl Codec {
    /// The codec that a checked setting names.
    pub(crate) fn named(name: &str) -> Codec {
        match name.to_ascii_lowercase().as_str() {
            "snappy" => Codec::Snappy,
            "gzip" => Codec::Gzip,
            "zstd" => Codec::Zstd,
            _ => Codec::None,
        }
    }

    /// Compresses a whole object, for which the settings have only gzip.
    pub(crate) fn finish(self, bytes: Vec<u8>) -> Result<Vec<u8>, String> {
        if self != Codec::Gzip {
            return Ok(bytes);
        }
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
        let compressed = encoder.write_all(&bytes).and_then(|()| encoder.finish());
        compressed.map_err(|error| format!("gzip fails: {error}"))
    }
}
