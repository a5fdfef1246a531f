//! Record batches, which have the same format on the network and on disk.
//!
//! A [`Batch`] has a header of 61 bytes, and a body that is never changed. All reading is bounded: data from clients
//! inflates up to a limit of the caller, and lengths are compared with the available bytes. `validate` has the rules
//! for producers; the formats before 2017 are in [`legacy`]. Nothing here knows topics, configurations or error
//! codes.
//!
//! Read on in `header` for the layout of a batch, and in `reader` for that of a record.

mod batch;
mod builder;
mod compression;
pub mod control;
mod crc;
mod error;
mod header;
mod inflate;
mod inspection;
pub mod legacy;
mod lz4;
mod reader;
mod source;
mod validate;
mod varint;

#[cfg(test)]
mod tests;
#[cfg(test)]
mod vectors;

pub use batch::{Batch, Batches};
pub use builder::{BatchBuilder, HeaderRef};
pub use compression::{Compression, INFLATE_LIMIT_BYTES, InflateError};
pub use error::{BatchError, ProducedError, RecordsError};
pub use header::{
    Attributes, BatchHeader, MAGIC_V2, NO_LEADER_EPOCH, NO_PRODUCER_EPOCH, NO_PRODUCER_ID, NO_SEQUENCE,
    NO_TIMESTAMP, add_sequence,
};
pub use inflate::free_spare_decoders;
pub use inspection::{BatchValidator, RecordSummary, ValidatedBatch};
pub use reader::{OversizedRecord, Record, RecordIter};
pub use validate::TimestampBounds;
