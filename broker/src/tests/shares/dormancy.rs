//! A share group that nobody uses leaves the metrics, and keeps its offsets.

use klamm_protocol::messages::list_groups::ListGroupsRequest;

use super::*;
use crate::control_plane::metrics::MetricsSnapshot;

const RETENTION_MS: u64 = 120_000;

/// The time after which a silent member has surely been removed.
const SESSION_MS: u64 = 50_000;

fn harness_with_short_retention() -> Harness {
    harness_with(&[
        ("offsets.retention.minutes", "2"),
        ("offsets.retention.check.interval.ms", "1000"),
    ])
}

fn has_metrics(harness: &Harness) -> bool {
    let mut snapshot = MetricsSnapshot::default();
    while harness.state_machines.node.collect_metrics(&mut snapshot) {}
    !snapshot.groups.is_empty()
}

fn is_listed(harness: &mut Harness) -> bool {
    let response = expect_response!(ListGroups, harness.call(4, &ListGroupsRequest::default()));
    !response.groups.is_empty()
}

fn restart_at_the_same_time(harness: Harness) -> Harness {
    let unix_ms = harness.now.unix_ms;
    let mut harness = harness.restart_slowly();
    harness.now.unix_ms = unix_ms;
    harness.begin();
    harness
}

#[test]
fn an_unused_group_has_no_metrics_until_a_member_returns_and_a_restart_changes_nothing() {
    let mut harness = harness_with_short_retention();
    join(&mut harness, "a");
    harness.pass_ms(SESSION_MS + RETENTION_MS / 2);
    let mut harness = restart_at_the_same_time(harness);
    assert!(has_metrics(&harness));
    harness.pass_ms(RETENTION_MS / 2);
    assert!(!has_metrics(&harness));
    let mut harness = restart_at_the_same_time(harness);
    assert!(!has_metrics(&harness));
    assert!(is_listed(&mut harness), "it has offsets");
    join(&mut harness, "b");
    assert!(has_metrics(&harness));
}

#[test]
fn an_unused_group_without_offsets_expires() {
    let mut harness = harness_with_short_retention();
    join(&mut harness, "a");
    harness.pass_ms(SESSION_MS);
    crate::tests::log::delete_topic(&mut harness);
    assert!(is_listed(&mut harness));
    harness.pass_ms(RETENTION_MS);
    assert!(!is_listed(&mut harness));
    assert!(!is_listed(&mut harness.restart()));
}
