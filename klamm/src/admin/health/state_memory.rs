//! Reports the state that comes close to the memory that it can have.

use klamm_broker::control_plane::metrics::{MetricsSnapshot, StateUsage};
use klamm_monitoring::health::{Findings, Problem};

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

pub(crate) fn report_problems(snapshot: &MetricsSnapshot, found: &mut Findings) {
    for usage in all_usage(snapshot) {
        if let Some(capacity_bytes) = usage.capacity_bytes
            && let percent = usage.used_bytes * 100 / capacity_bytes.max(1)
            && percent as u64 > Problem::StateNearlyFull.limit_percent()
        {
            found.add_about(Problem::StateNearlyFull, usage.state, format!(
                    "The {} take {percent} % of their {} MiB of the memory limit. At 100 %, new ones are refused.",
                    usage.state.replace('_', " "),
                    capacity_bytes >> 20
                ));
        }
    }
    if snapshot.forgets_recent_transactional_ids {
        found.add(Problem::TransactionalIdsForgotten, "Transactional ids were forgotten for lack of memory within a day of their last use: their producers have to start again.".to_owned());
    }
    if snapshot.forgets_recent_producers {
        found.add(Problem::ProducersForgotten, "Recent producers were forgotten for lack of memory: a batch that one of them retries is written twice.".to_owned());
    }
}
