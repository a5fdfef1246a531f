//! Feature levels: where they begin, how they change, and what they switch.

use klamm_protocol::ErrorCode;
use klamm_protocol::messages::api_versions::ApiVersionsRequest;
use klamm_protocol::messages::consumer_group_describe::ConsumerGroupDescribeRequest;
use klamm_protocol::messages::share_group_describe::ShareGroupDescribeRequest;
use klamm_protocol::messages::streams_group_describe::StreamsGroupDescribeRequest;
use klamm_protocol::messages::update_features::{FeatureUpdateKey, UpdateFeaturesRequest};

use super::{Harness, expect_response};

const UP: i8 = 1;
const DOWN: i8 = 2;

/// The error's message; empty if there is none.
fn update(node: &mut Harness, feature: &'static str, level: i16, upgrade_type: i8) -> String {
    let request = UpdateFeaturesRequest {
        feature_updates: vec![FeatureUpdateKey {
            feature: feature.into(),
            max_version_level: level,
            upgrade_type,
            ..Default::default()
        }],
        ..Default::default()
    };
    let response = expect_response!(UpdateFeatures, node.call(2, &request));
    response.error_message.unwrap_or_default().to_string()
}

/// The level that clients are told, and the epoch of the list.
fn told(node: &mut Harness, feature: &str) -> (Option<i16>, i64) {
    let request = ApiVersionsRequest {
        client_software_name: "a".into(),
        client_software_version: "1".into(),
        ..Default::default()
    };
    let response = expect_response!(ApiVersions, node.call(4, &request));
    let found = response
        .finalized_features
        .iter()
        .find(|one| *one.name == *feature);
    (
        found.map(|one| one.max_version_level),
        response.finalized_features_epoch - crate::config::features::FIRST_EPOCH,
    )
}

/// Whether consumer, share and streams groups are served.
fn served(node: &mut Harness) -> [bool; 3] {
    macro_rules! is_served {
        ($api:ident, $request:ident, $version:literal) => {{
            let request = $request {
                group_ids: vec!["g".into()],
                ..Default::default()
            };
            let response = expect_response!($api, node.call($version, &request));
            response.groups[0].error_code != ErrorCode::UNSUPPORTED_VERSION
        }};
    }
    [
        is_served!(ConsumerGroupDescribe, ConsumerGroupDescribeRequest, 1),
        is_served!(ShareGroupDescribe, ShareGroupDescribeRequest, 1),
        is_served!(StreamsGroupDescribe, StreamsGroupDescribeRequest, 0),
    ]
}

#[test]
fn a_kind_of_group_is_off_at_level_0_also_after_a_restart() {
    for (index, feature) in ["group.version", "share.version", "streams.version"]
        .into_iter()
        .enumerate()
    {
        let mut node = Harness::new(&[]);
        assert_eq!(served(&mut node), [true; 3]);
        assert_eq!(update(&mut node, feature, 0, DOWN), "");
        let mut node = node.restart();
        assert_eq!(served(&mut node), [0, 1, 2].map(|kind| kind != index));
        assert_eq!(told(&mut node, feature), (None, 1));
        assert_eq!(update(&mut node, feature, 1, UP), "");
        assert_eq!(served(&mut node), [true; 3]);
        assert_eq!(told(&mut node, feature), (Some(1), 2));
    }
}

#[test]
fn the_setting_for_protocols_leaves_share_groups_on() {
    let mut node = Harness::new(&[("group.coordinator.rebalance.protocols", "classic")]);
    assert_eq!(served(&mut node), [false, true, false]);
}

#[test]
fn first_levels_count_only_when_the_cluster_is_formed() {
    let mut node = Harness::new(&[("klamm.features", "metadata.version=21, share.version=0")]);
    assert_eq!(served(&mut node), [true, false, true]);
    assert_eq!(told(&mut node, "metadata.version").0, Some(21));
    assert_eq!(update(&mut node, "metadata.version", 30, UP), "");
    assert_eq!(told(&mut node.restart(), "metadata.version").0, Some(30));
}

#[test]
fn a_level_moves_only_in_the_direction_that_the_request_names() {
    let mut node = Harness::new(&[("klamm.features", "transaction.version=1")]);
    for (feature, level, upgrade_type, reason) in [
        ("metadata.version", 30, UP, "without setting the upgrade type"),
        ("metadata.version", 34, UP, "only supports versions 7-33"),
        ("transaction.version", 2, DOWN, "to a newer version"),
        ("transaction.version", 2, 0, "the given upgrade type"),
        ("eligible.leader.replicas.version", 0, DOWN, "always on"),
        ("group.verison", 0, DOWN, "Feature group.verison not found."),
    ] {
        let message = update(&mut node, feature, level, upgrade_type);
        assert!(message.starts_with("The update failed for all features"));
        assert!(message.contains(reason), "{message}");
    }
    assert_eq!(update(&mut node, "metadata.version", 33, UP), "");
    assert_eq!(told(&mut node, "metadata.version"), (Some(33), 0));
}
