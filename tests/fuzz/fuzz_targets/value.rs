//! Keys and values in Avro, Protobuf, JSON Schema, JSON and CSV.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| klamm_fuzz::formats::value(input));
