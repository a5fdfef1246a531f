//! The events of a binlog of MySQL or MariaDB.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    klamm_connectors::any_bytes::binlog(input);
});
