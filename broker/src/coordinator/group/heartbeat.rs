//! Code that consumer, share and streams heartbeats have in common: identifying the sender, and errors.

use std::collections::BTreeMap;

use klamm_protocol::{ErrorCode, Str};

use crate::base::limits::MEMBER_IDS_BYTES_MAX;

/// The member epochs that a heartbeat sends to join, to leave, and to leave temporarily as a static member.
pub(super) const JOINING: i32 = 0;
pub(super) const LEAVING: i32 = -1;
pub(super) const AWAY: i32 = -2;

/// The heartbeat interval in milliseconds for a member that waits for its assignment, because topics are
/// being created or the next assignment is due. Kafka uses the normal interval of five seconds here.
pub(super) const SOON_MS: i32 = 500;

/// Why a heartbeat is refused: the error code, and a message.
#[derive(Debug, PartialEq)]
pub(super) struct HeartbeatError(pub ErrorCode, pub Option<String>);

impl From<ErrorCode> for HeartbeatError {
    fn from(code: ErrorCode) -> HeartbeatError {
        HeartbeatError(code, None)
    }
}

/// The error for a request that contradicts itself, or lacks a required field.
pub(super) fn invalid(message: impl Into<String>) -> HeartbeatError {
    HeartbeatError(ErrorCode::INVALID_REQUEST, Some(message.into()))
}

/// Checks the ids in the heartbeat of a consumer or streams group.
pub(super) fn check_ids(
    group: &str,
    member: &str,
    instance: Option<&str>,
    rack: Option<&str>,
) -> Result<(), HeartbeatError> {
    let is_blank = |text: &str| text.trim().is_empty();
    let checks = [
        (member.is_empty(), "MemberId can't be empty."),
        (is_blank(group), "GroupId can't be empty."),
        (
            group.len() + member.len() > MEMBER_IDS_BYTES_MAX,
            "GroupId and MemberId are too long.",
        ),
        (instance.is_some_and(is_blank), "InstanceId can't be empty."),
        (rack.is_some_and(is_blank), "RackId can't be empty."),
    ];
    let failed = checks.into_iter().find(|(fails, _)| *fails);
    failed.map_or(Ok(()), |(_, problem)| Err(invalid(problem)))
}

/// The error for a member of this kind of group that sends an epoch other than its current one.
pub(super) fn wrong_epoch(kind: &str, present: i32, sent: i32) -> HeartbeatError {
    let other = if sent > present { "greater" } else { "smaller" };
    let message = format!(
        "The {kind} group member has a {other} member epoch ({sent}) than the one known by the group coordinator \
         ({present}). The member must abandon all its partitions and rejoin."
    );
    HeartbeatError(ErrorCode::FENCED_MEMBER_EPOCH, Some(message))
}

/// The error for a sender that is no member of the group, and is not joining.
pub(super) fn unknown_member(group_id: &str, member_id: &str) -> HeartbeatError {
    let message = format!("Member {member_id} is not a member of group {group_id}.");
    HeartbeatError(ErrorCode::UNKNOWN_MEMBER_ID, Some(message))
}

/// The sender of a heartbeat.
pub(super) enum HeartbeatSender {
    New,
    /// An existing member.
    Existing,
    /// A static member that returns with a new member id. The field is its previous id.
    ReturningStatic(Str),
}

impl HeartbeatSender {
    /// Finds the sender in its group.
    ///
    /// `is_known`: whether the group has a member with this id. `instance`: the instance id of a static
    /// member, and the member that has it now. `may_be_taken`: whether the sender may replace that member.
    pub(crate) fn find(
        group_id: &Str,
        member_id: &Str,
        joins: bool,
        is_known: bool,
        instance: Option<(&Str, Option<&Str>)>,
        may_be_taken: impl Fn(&Str) -> bool,
    ) -> Result<HeartbeatSender, HeartbeatError> {
        let Some((name, Some(owner))) = instance else {
            return match (is_known, joins) {
                // A member without an instance id may join again with one.
                (true, _) if joins || instance.is_none() => Ok(HeartbeatSender::Existing),
                (_, true) => Ok(HeartbeatSender::New),
                _ => Err(unknown_member(group_id, member_id)),
            };
        };
        if !joins {
            return match owner == member_id {
                true => Ok(HeartbeatSender::Existing),
                false => Err(ErrorCode::FENCED_INSTANCE_ID.into()),
            };
        }
        if !may_be_taken(owner) {
            let message = format!("Another member is {name} and has not left.");
            return Err(HeartbeatError(ErrorCode::UNRELEASED_INSTANCE_ID, Some(message)));
        }
        match owner == member_id {
            true => Ok(HeartbeatSender::Existing),
            false => Ok(HeartbeatSender::ReturningStatic(owner.clone())),
        }
    }

    /// Returns the sender's entry among the `members` of its group; `None` for a new member, if the group is not full.
    pub(crate) fn find_in<'a, M>(
        &self,
        members: &'a BTreeMap<Str, M>,
        member_id: &Str,
        size_max: usize,
    ) -> Result<Option<&'a M>, HeartbeatError> {
        match self {
            HeartbeatSender::New if members.len() >= size_max => {
                Err(ErrorCode::GROUP_MAX_SIZE_REACHED.into())
            }
            HeartbeatSender::New => Ok(None),
            HeartbeatSender::Existing => Ok(members.get(member_id)),
            HeartbeatSender::ReturningStatic(old_id) => Ok(members.get(old_id)),
        }
    }
}
