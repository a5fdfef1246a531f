//! Converts decimals of any size between text and the bytes of Connect's `Decimal`.

pub use klamm_formats::decimal::{from_text, to_text};
