//! Code that consumer, share and streams heartbeats have in common: finding the sender, and reasons for
//! refusal.

use klamm_protocol::{ErrorCode, Str};

/// The epoch of a member that joins, of one that leaves for good, and of a static member that leaves for a while.
pub(super) const JOINING: i32 = 0;
pub(super) const LEAVING: i32 = -1;
pub(super) const AWAY: i32 = -2;

/// The heartbeat interval in milliseconds for a member that waits for its assignment, because topics are
/// being created or the next assignment is due. Kafka uses the normal interval of five seconds here.
pub(super) const SOON_MS: i32 = 500;

/// Why a heartbeat is refused: the error code, and a message.
#[derive(Debug, PartialEq)]
pub(super) struct Refusal(pub ErrorCode, pub Option<String>);

impl From<ErrorCode> for Refusal {
    fn from(code: ErrorCode) -> Refusal {
        Refusal(code, None)
    }
}

/// The request contradicts itself, or lacks something.
pub(super) fn invalid(message: impl Into<String>) -> Refusal {
    Refusal(ErrorCode::INVALID_REQUEST, Some(message.into()))
}

/// A member of this kind of group sends an epoch other than its current one.
pub(super) fn wrong_epoch(kind: &str, present: i32, sent: i32) -> Refusal {
    let other = if sent > present { "greater" } else { "smaller" };
    let message = format!(
        "The {kind} group member has a {other} member epoch ({sent}) than the one known by the group coordinator \
         ({present}). The member must abandon all its partitions and rejoin."
    );
    Refusal(ErrorCode::FENCED_MEMBER_EPOCH, Some(message))
}

/// The group has no such member, and the sender does not join.
pub(super) fn unknown_member(group_id: &str, member_id: &str) -> Refusal {
    let message = format!("Member {member_id} is not a member of group {group_id}.");
    Refusal(ErrorCode::UNKNOWN_MEMBER_ID, Some(message))
}

/// The sender of a heartbeat.
pub(super) enum Sender {
    /// A new member.
    New,
    /// The member with this id.
    Known,
    /// A static member with a new id. This is its previous id.
    Back(Str),
}

impl Sender {
    /// Finds the sender in its group.
    ///
    /// `is_known`: whether the group has a member with this id. `instance`: the instance id of a static
    /// member, and the member that has it now. `may_be_taken`: whether the sender may replace that member.
    pub fn find(
        group_id: &Str,
        member_id: &Str,
        joins: bool,
        is_known: bool,
        instance: Option<(&Str, Option<&Str>)>,
        may_be_taken: impl Fn(&Str) -> bool,
    ) -> Result<Sender, Refusal> {
        let Some((name, Some(owner))) = instance else {
            return match (is_known, joins) {
                // A member without an instance id may join again with one.
                (true, _) if joins || instance.is_none() => Ok(Sender::Known),
                (_, true) => Ok(Sender::New),
                _ => Err(unknown_member(group_id, member_id)),
            };
        };
        if !joins {
            return match owner == member_id {
                true => Ok(Sender::Known),
                false => Err(ErrorCode::FENCED_INSTANCE_ID.into()),
            };
        }
        if !may_be_taken(owner) {
            let message = format!("Another member is {name} and has not left.");
            return Err(Refusal(ErrorCode::UNRELEASED_INSTANCE_ID, Some(message)));
        }
        match owner == member_id {
            true => Ok(Sender::Known),
            false => Ok(Sender::Back(owner.clone())),
        }
    }
}

/// Whether a member may stay with the epoch that it sends.
///
/// `epochs`: the member's current and previous epoch. `is_lost`: the broker no longer knows the member's
/// assignment, and the member does not report an empty one. `has_no_more`: the member reports only what it
/// got in the previous epoch.
pub(super) fn check_sent(
    kind: &str,
    epochs: [i32; 2],
    sent: i32,
    is_lost: bool,
    has_no_more: impl FnOnce() -> bool,
) -> Result<(), Refusal> {
    let [present, previous] = epochs;
    if is_lost {
        // It has to join again.
        return Err(ErrorCode::FENCED_MEMBER_EPOCH.into());
    }
    // The member may have missed the answer with the current epoch.
    let has_missed_one = || sent < present && sent == previous && has_no_more();
    if sent == JOINING || sent == present || has_missed_one() {
        return Ok(());
    }
    Err(wrong_epoch(kind, present, sent))
}

/// The least time between two assignments of a group that takes this much memory, whatever its settings say. Other clients
/// wait while an assignment is made: this keeps a group to about a tenth of the time.
pub(super) fn assignment_pause_ms(group_bytes: usize) -> i32 {
    const BYTES_PER_MS: usize = 30_000;
    i32::try_from(group_bytes / BYTES_PER_MS).unwrap_or(i32::MAX)
}

/// Whether an assignment is old enough to make another. Times are in milliseconds since 1970; 0 if there is none yet.
pub(super) fn is_old_enough(assigned_at_ms: i64, now_ms: i64, interval_ms: i32) -> bool {
    let age_ms = now_ms.saturating_sub(assigned_at_ms);
    // The clock may have been set back.
    assigned_at_ms == 0 || !(0..i64::from(interval_ms)).contains(&age_ms)
}
