//! What the link of a standby may do in each role of its cluster.

use klamm_protocol::ErrorCode;
use klamm_protocol::messages::delete_groups::DeleteGroupsRequest;
use klamm_protocol::messages::leave_group::LeaveGroupRequest;
use klamm_protocol::standby::{CLIENT_ID, STANDBY, SWITCH_STEP};

use super::groups::{commit, find_coordinator};
use super::mirror::alter;
use super::{CLIENT, Harness, expect_response};

/// The results of a link that commits for a group, removes its members, and deletes it.
fn change_group(role: &[(&str, &str)]) -> [ErrorCode; 3] {
    let mut harness = Harness::new(&[("offsets.topic.num.partitions", "1")]);
    harness.create_topic("t", 1, &[]);
    find_coordinator(&mut harness);
    assert_eq!(alter(&mut harness, "", role), ErrorCode::NONE);
    let leave = LeaveGroupRequest {
        group_id: "g".into(),
        ..Default::default()
    };
    let delete = DeleteGroupsRequest {
        groups_names: vec!["g".into()],
    };
    let requests = [
        harness.send_as(CLIENT, CLIENT_ID, 7, &commit(0)),
        harness.send_as(CLIENT, CLIENT_ID, 3, &leave),
        harness.send_as(CLIENT, CLIENT_ID, 2, &delete),
    ];
    let [committed, left, deleted] = requests.map(|request| harness.take_response(request).unwrap());
    [
        expect_response!(OffsetCommit, committed).topics[0].partitions[0].error_code,
        expect_response!(LeaveGroup, left).error_code,
        expect_response!(DeleteGroups, deleted).results[0].error_code,
    ]
}

#[test]
fn a_link_changes_groups_in_a_standby_but_in_no_primary() {
    assert_eq!(change_group(&[(STANDBY, "true")]), [ErrorCode::NONE; 3]);
    for is_read_only in ["false", "true"] {
        let role = [(STANDBY, is_read_only), (SWITCH_STEP, "5")];
        assert_eq!(change_group(&role), [ErrorCode::COORDINATOR_NOT_AVAILABLE; 3]);
    }
}
