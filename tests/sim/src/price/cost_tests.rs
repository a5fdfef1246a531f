//! Limits the cost of requests; `klamm-price` searches further.

use super::look;
use super::memory::CountingAllocator;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

#[test]
fn no_request_costs_out_of_proportion_to_what_it_sends_and_names() {
    let findings = look(0, 2_000, |cost| !cost.is_fair());
    assert!(findings.is_empty(), "{findings:#?}");
}
