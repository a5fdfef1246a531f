//! When a group counts as behind, for the health and for the metrics. `KlammConsumersBehind` has the same limit.

use klamm_broker::control_plane::metrics::{GroupLag, GroupMetrics};
use klamm_broker::server::BrokerMetrics;

/// The accepted lag of a group, in milliseconds.
pub(crate) const LAG_MS_MAX: i64 = 5 * 60_000;

/// Whether a lag is a problem. A group without members has an alert of its own.
pub(crate) fn is_behind(group: &GroupMetrics, lag: &GroupLag, now_ms: i64) -> bool {
    group.members > 0
        && lag
            .oldest_ms
            .is_some_and(|written_ms| now_ms - written_ms > LAG_MS_MAX)
}

/// How many groups have such a lag.
pub(crate) fn groups_behind(figures: &BrokerMetrics) -> usize {
    let groups = figures.snapshot.groups.iter();
    groups
        .filter(|group| group.lags.iter().any(|lag| is_behind(group, lag, figures.now_ms)))
        .count()
}
