//! Share sessions: the partitions that each member reads here, so that its requests need not list them (KIP-932).

use std::collections::{BTreeMap, BTreeSet};

use klamm_protocol::{ErrorCode, Str};
use klamm_storage::LogKey;

use crate::ConnectionId;
use crate::base::limits::{
    SHARE_PARTITIONS_FREE, SHARE_PARTITIONS_MAX, SHARE_SESSIONS_OF_CONNECTION_MAX, SHARE_UNKNOWN_MAX,
};
use crate::state_memory::{EntryQuota, MemoryLedger, MemoryShare};

/// A group id and a member id.
pub(crate) type MemberKey = (Str, Str);

/// The position of a request in its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SessionStep {
    /// It begins the session.
    First,
    /// It continues the session.
    Next,
    /// It ends the session.
    Last,
}

/// The epochs that begin and end a session.
const FIRST: i32 = 0;
const LAST: i32 = -1;

/// The memory of a partition in a session.
const PARTITION_BYTES: usize = 50;

#[derive(Debug)]
struct ShareSession {
    /// The epoch that the next request has to have.
    epoch: i32,
    connection: ConnectionId,
    partitions: BTreeSet<LogKey>,
    /// The index of the partition that was read first last time. The epoch would not do: acknowledgements raise it too.
    first_index: usize,
}

/// All sessions of this broker.
#[derive(Debug)]
pub(crate) struct ShareSessions {
    sessions: BTreeMap<MemberKey, ShareSession>,
    by_connection: BTreeSet<(ConnectionId, MemberKey)>,
    partitions: usize,
    quota: EntryQuota,
}

impl ShareSessions {
    pub(crate) fn new(memory: &MemoryLedger) -> ShareSessions {
        ShareSessions {
            sessions: BTreeMap::new(),
            by_connection: BTreeSet::new(),
            partitions: 0,
            quota: memory.new_quota(MemoryShare::ShareSessions, SHARE_PARTITIONS_MAX, PARTITION_BYTES),
        }
    }

    /// Begins or continues a session.
    ///
    /// # Errors
    /// SHARE_SESSION_NOT_FOUND, INVALID_SHARE_SESSION_EPOCH, SHARE_SESSION_LIMIT_REACHED.
    pub(crate) fn step(
        &mut self,
        member: &MemberKey,
        epoch: i32,
        connection: ConnectionId,
        sessions_max: usize,
    ) -> Result<SessionStep, ErrorCode> {
        if epoch == FIRST {
            self.end(member);
            let of_connection = (connection, (Str::EMPTY, Str::EMPTY))..;
            let of_connection = self.by_connection.range(of_connection);
            let of_connection = of_connection.take_while(|(owner, _)| *owner == connection);
            if self.sessions.len() >= sessions_max
                || of_connection.take(SHARE_SESSIONS_OF_CONNECTION_MAX).count()
                    == SHARE_SESSIONS_OF_CONNECTION_MAX
            {
                return Err(ErrorCode::SHARE_SESSION_LIMIT_REACHED);
            }
            let member = (member.0.detached(), member.1.detached());
            self.by_connection.insert((connection, member.clone()));
            let session = ShareSession {
                epoch: 1,
                connection,
                partitions: BTreeSet::new(),
                first_index: 0,
            };
            self.sessions.insert(member, session);
            return Ok(SessionStep::First);
        }
        let session = self.sessions.get_mut(member);
        let session = session.ok_or(ErrorCode::SHARE_SESSION_NOT_FOUND)?;
        if epoch == LAST {
            return Ok(SessionStep::Last);
        }
        if epoch != session.epoch {
            return Err(ErrorCode::INVALID_SHARE_SESSION_EPOCH);
        }
        session.epoch = session.epoch.checked_add(1).unwrap_or(1);
        Ok(SessionStep::Next)
    }

    /// Adds partitions to a member's session, and removes others. `count_existing` counts the partitions of the
    /// cluster, and is called only for a large session.
    ///
    /// # Errors
    /// SHARE_SESSION_LIMIT_REACHED: the sessions together have too many partitions, or this one far more than exist.
    pub(crate) fn update(
        &mut self,
        member: &MemberKey,
        added: impl Iterator<Item = LogKey>,
        forgotten: impl Iterator<Item = LogKey>,
        count_existing: impl FnOnce() -> usize,
    ) -> Result<(), ErrorCode> {
        let Some(session) = self.sessions.get_mut(member) else {
            return Err(ErrorCode::SHARE_SESSION_NOT_FOUND);
        };
        self.partitions -= session.partitions.len();
        let spare_capacity = self
            .quota
            .entries_max()
            .saturating_sub(self.partitions)
            .max(SHARE_PARTITIONS_FREE);
        for key in added.take(spare_capacity + 1) {
            session.partitions.insert(key);
        }
        for key in forgotten {
            session.partitions.remove(&key);
        }
        let count = session.partitions.len();
        self.partitions += count;
        self.quota.set_count(self.partitions);
        if count > spare_capacity
            || (count > SHARE_UNKNOWN_MAX && count > count_existing() + SHARE_UNKNOWN_MAX)
        {
            self.end(member);
            return Err(ErrorCode::SHARE_SESSION_LIMIT_REACHED);
        }
        Ok(())
    }

    /// The partitions of a member's session. The order rotates with each call, because the first one may fill a response.
    pub(crate) fn rotate_partitions(&mut self, member: &MemberKey) -> Vec<LogKey> {
        let Some(session) = self.sessions.get_mut(member) else {
            return Vec::new();
        };
        let mut partitions: Vec<LogKey> = session.partitions.iter().copied().collect();
        if !partitions.is_empty() {
            session.first_index = (session.first_index + 1) % partitions.len();
            partitions.rotate_left(session.first_index);
        }
        partitions
    }

    /// Ends a session. Returns its partitions; `None` if there was no session.
    pub(crate) fn end(&mut self, member: &MemberKey) -> Option<BTreeSet<LogKey>> {
        let session = self.sessions.remove(member)?;
        self.by_connection.remove(&(session.connection, member.clone()));
        self.partitions -= session.partitions.len();
        self.quota.set_count(self.partitions);
        Some(session.partitions)
    }

    /// Members whose sessions began on a connection.
    pub(crate) fn of_connection(&self, connection: ConnectionId) -> Vec<MemberKey> {
        let from = (connection, (Str::EMPTY, Str::EMPTY));
        let members = self.by_connection.range(from..);
        members
            .take_while(|(owner, _)| *owner == connection)
            .map(|(_, member)| member.clone())
            .collect()
    }

    /// Whether a member of the group has a session here.
    pub(crate) fn has_group(&self, group: &Str) -> bool {
        let mut members = self.sessions.range((group.clone(), Str::EMPTY)..);
        members.next().is_some_and(|((owner, _), _)| owner == group)
    }
}

#[cfg(test)]
mod tests {
    use klamm_protocol::Uuid;
    use klamm_protocol::ids::TopicId;

    use super::*;

    fn member(name: &str) -> MemberKey {
        ("g".into(), name.into())
    }

    fn key(partition: i32) -> LogKey {
        LogKey {
            topic_id: TopicId(Uuid([1; 16])),
            partition,
        }
    }

    #[test]
    fn a_session_counts_its_requests_and_ends_with_its_connection() {
        let mut sessions = ShareSessions::new(&MemoryLedger::default());
        let mut step = |name, epoch| sessions.step(&member(name), epoch, ConnectionId(7), 2);
        assert_eq!(step("a", 1), Err(ErrorCode::SHARE_SESSION_NOT_FOUND));
        assert_eq!(step("a", 0), Ok(SessionStep::First));
        assert_eq!(step("a", 1), Ok(SessionStep::Next));
        assert_eq!(step("a", 1), Err(ErrorCode::INVALID_SHARE_SESSION_EPOCH));
        assert_eq!(step("a", 2), Ok(SessionStep::Next));
        assert_eq!(step("b", 0), Ok(SessionStep::First));
        assert_eq!(step("c", 0), Err(ErrorCode::SHARE_SESSION_LIMIT_REACHED));
        assert_eq!(
            step("a", 0),
            Ok(SessionStep::First),
            "it takes the place of its own"
        );
        assert_eq!(step("b", -1), Ok(SessionStep::Last));
        assert_eq!(
            sessions.of_connection(ConnectionId(7)),
            [member("a"), member("b")]
        );
        assert!(sessions.end(&member("a")).is_some() && sessions.has_group(&"g".into()));
        assert!(sessions.end(&member("b")).is_some() && !sessions.has_group(&"g".into()));
        assert!(sessions.by_connection.is_empty());
    }

    #[test]
    fn members_read_no_more_partitions_together_than_there_is_space_for() {
        let mut sessions = ShareSessions::new(&MemoryLedger::default());
        for (name, partitions) in [("a", SHARE_PARTITIONS_MAX as i32), ("b", 51), ("small", 50)] {
            let step = sessions.step(&member(name), 0, ConnectionId(1), 2);
            assert_eq!(step, Ok(SessionStep::First));
            let added = (0..partitions).map(key);
            let updated = sessions.update(&member(name), added, std::iter::empty(), || SHARE_PARTITIONS_MAX);
            assert_eq!(updated.is_ok(), name != "b");
        }
        sessions.end(&member("small"));
        assert_eq!(sessions.partitions, SHARE_PARTITIONS_MAX);
        sessions.end(&member("a"));
        assert_eq!(sessions.partitions, 0);
    }

    #[test]
    fn one_connection_takes_neither_all_sessions_nor_partitions_that_do_not_exist() {
        let mut sessions = ShareSessions::new(&MemoryLedger::default());
        for number in 0..=SHARE_SESSIONS_OF_CONNECTION_MAX {
            let step = sessions.step(&member(&number.to_string()), 0, ConnectionId(1), 1_000);
            assert_eq!(step.is_ok(), number < SHARE_SESSIONS_OF_CONNECTION_MAX);
        }
        let other = member("other");
        assert_eq!(
            sessions.step(&other, 0, ConnectionId(2), 1_000),
            Ok(SessionStep::First)
        );
        let mut update = |count| sessions.update(&other, (0..count).map(key), std::iter::empty(), || 5);
        assert_eq!(update(1_000), Ok(()));
        assert_eq!(update(1_006), Err(ErrorCode::SHARE_SESSION_LIMIT_REACHED));
    }

    #[test]
    fn each_request_begins_with_another_partition() {
        let mut sessions = ShareSessions::new(&MemoryLedger::default());
        let a = member("a");
        sessions.step(&a, 0, ConnectionId(1), 2).unwrap();
        sessions
            .update(&a, (0..3).map(key), [key(1)].into_iter(), || 3)
            .unwrap();
        assert_eq!(sessions.rotate_partitions(&a), [key(2), key(0)]);
        sessions.step(&a, 1, ConnectionId(1), 2).unwrap();
        assert_eq!(sessions.rotate_partitions(&a), [key(0), key(2)]);
    }
}
