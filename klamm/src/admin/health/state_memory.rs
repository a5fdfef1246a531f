//! Reports the state that comes close to the memory that it can have.

use klamm_broker::control_plane::metrics::{MetricsSnapshot, StateUsage};

/// A problem is reported when more than this part of a capacity is in use.
const USED_PERCENT_MAX: usize = 75;

/// The broker's state and the registry's.
pub(crate) fn all_usage(snapshot: &MetricsSnapshot) -> impl Iterator<Item = StateUsage> {
    let of_parts: [StateUsage; _] = [
        #[cfg(feature = "registry")]
        StateUsage::new(
            "schemas",
            klamm_registry::memory::used_bytes(),
            klamm_registry::memory::usable_bytes(),
        ),
    ];
    snapshot.state_usage.iter().copied().chain(of_parts)
}

/// Passes each problem's name, description and advice to `report`.
pub(crate) fn report_problems(
    snapshot: &MetricsSnapshot,
    report: &mut dyn FnMut(&'static str, String, &'static str),
) {
    for usage in all_usage(snapshot) {
        if let Some(capacity_bytes) = usage.capacity_bytes
            && let percent = usage.used_bytes * 100 / capacity_bytes.max(1)
            && percent > USED_PERCENT_MAX
        {
            report(
                "KlammStateNearlyFull",
                format!(
                    "The {} take {percent} % of their {} MiB of the memory limit. At 100 %, new ones are refused.",
                    usage.state.replace('_', " "),
                    capacity_bytes >> 20
                ),
                "Delete unused ones, let them expire sooner, or raise the container's memory limit and klamm.memory.bytes.",
            );
        }
    }
    if snapshot.forgets_recent_transactional_ids {
        report(
            "KlammTransactionalIdsForgotten",
            "Transactional ids were forgotten for lack of memory within a day of their last use: their producers have to start again.".to_owned(),
            "Let applications reuse their transactional ids, or raise the container's memory limit and klamm.memory.bytes.",
        );
    }
    if snapshot.forgets_recent_producers {
        report(
            "KlammProducersForgotten",
            "Recent producers were forgotten for lack of memory: a batch that one of them retries is written twice.".to_owned(),
            "Let applications reuse their producers, or raise the container's memory limit and klamm.memory.bytes.",
        );
    }
}
