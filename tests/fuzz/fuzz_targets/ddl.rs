//! The DDL statements in a binlog.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    klamm_connectors::any_bytes::ddl(input);
});
