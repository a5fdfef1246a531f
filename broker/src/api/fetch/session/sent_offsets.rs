//! The session of a follower's pipeline, in which each partition's offset is the end of what was sent.

use super::{FetchSessions, RequestedPartition};
use crate::ConnectionId;

impl FetchSessions {
    /// Makes the session read a partition from `offset` on, after a response with the records before it.
    pub(crate) fn continue_at(
        &mut self,
        id: i32,
        connection: ConnectionId,
        sent: &RequestedPartition,
        offset: i64,
    ) {
        if let Some(session) = self.sessions.get_mut(&id)
            && let Some(position) = session.positions.get(&(sent.topic.clone(), sent.partition))
            && let Some(entry) = session.order.get_mut(position)
        {
            session.sent_on = Some(connection);
            // The follower's log agreed with this one before these records, and so it does after them.
            (entry.requested.offset, entry.requested.last_fetched_epoch) = (offset, -1);
        }
    }

    /// Removes a partition from a session, after a response with its error.
    pub(crate) fn drop_partition(&mut self, id: i32, connection: ConnectionId, failed: &RequestedPartition) {
        if let Some(session) = self.sessions.get_mut(&id) {
            session.sent_on = Some(connection);
            let before = session.order.len();
            let key = session.forget(&(failed.topic.clone(), failed.partition));
            self.partitions -= before - session.order.len();
            self.watches.extend(key.map(|key| (id, key, false)));
        }
    }

    /// Whether a request may continue a session. One with sent offsets belongs to its pipeline: on another connection
    /// responses may have got lost, and an ordinary Fetch would acknowledge the sent offsets.
    pub(crate) fn may_continue(&self, id: i32, connection: ConnectionId, is_pipelined: bool) -> bool {
        let sent_on = self.sessions.get(&id).and_then(|session| session.sent_on);
        sent_on.is_none_or(|sent_on| is_pipelined && sent_on == connection)
    }

    /// Makes the session's next response name a partition.
    pub(crate) fn name_again(&mut self, id: i32, connection: ConnectionId, named: &RequestedPartition) {
        if let Some(session) = self.sessions.get_mut(&id)
            && session.connection == connection
            && let Some(position) = session.positions.get(&(named.topic.clone(), named.partition))
            && let Some(entry) = session.order.get_mut(position)
        {
            entry.error = true;
            session.unsettled.insert(*position);
        }
    }
}
