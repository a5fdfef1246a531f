//! Counts the responses of all services in this process.

use std::collections::BTreeMap;
use std::sync::Mutex;

use klamm_support::sync::lock;

static RESPONSES: Mutex<BTreeMap<(&str, u16), u64>> = Mutex::new(BTreeMap::new());

pub(crate) fn count_response(service: &'static str, status: u16) {
    let mut responses = lock(&RESPONSES);
    *responses.entry((service, status)).or_default() += 1;
}

/// How many responses were sent, by the name of the service and the status.
pub fn response_counts() -> BTreeMap<(&'static str, u16), u64> {
    lock(&RESPONSES).clone()
}
