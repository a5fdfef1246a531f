//! Kafka's wire protocol: bytes to typed messages and record batches, and back.
//!
//! Everything here is a pure function of bytes; this crate knows no socket, file, clock, thread or broker. A message
//! is declared once, as a struct (see [`messages`] and [`stored`]); the derive macro makes its codec and its
//! [`Schema`]. [`message`] describes the declarations, [`Decoder`] the limits for input, [`Encoder`] how large bytes
//! are sent without a copy, and [`frame`] the frames on a connection.

// The derive macros use this crate's public paths, both here and in other crates.
extern crate self as klamm_protocol;

pub mod decided_commits;
mod error_code;
pub mod frame;
pub mod ids;
pub mod message;
pub mod messages;
pub mod record;
pub mod standby;
pub mod stored;

mod collect;
mod decode;
mod encode;
mod random;
mod records;
mod text;
mod uuid;

pub use collect::CollectMap;
pub use decode::{DecodeError, Decoder};
pub use encode::{EncodeError, Encoder};
pub use error_code::ErrorCode;
pub use message::{Field, Kind, Message, Schema, Struct, StructSchema, Type, Versions};
pub use random::split_mix;
pub use records::Records;
pub use text::Str;
pub use uuid::Uuid;

/// Derives of [`Message`] and [`Struct`].
pub mod derive {
    pub use klamm_protocol_derive::{Message, Struct};
}
