//! Tells a leader how recently its followers have accepted it. Each Raft heartbeat carries the leader's time in its
//! `context`, which the follower's response repeats.
//!
//! This clock is real time. Ticks stop in a paused process, so by them a replaced leader would wake up as a recent one.

use std::collections::BTreeMap;

use raft::eraftpb::{Message, MessageType};

use super::Quorum;

/// The latest heartbeat that each member has responded to.
#[derive(Default)]
pub(super) struct HeartbeatEchoes {
    now_ms: u64,
    by_member: BTreeMap<u64, Echo>,
}

struct Echo {
    term: u64,
    sent_ms: u64,
}

impl Quorum {
    pub(crate) fn advance_clock(&mut self, passed_ms: u64) {
        self.echoes.now_ms = self.echoes.now_ms.saturating_add(passed_ms);
    }

    /// Puts this node's time into an outgoing heartbeat. Other messages stay as they are.
    pub(super) fn stamp_heartbeat(&self, message: &mut Message) {
        if message.msg_type() == MessageType::MsgHeartbeat {
            message.context = self.echoes.now_ms.to_be_bytes().to_vec();
        }
    }

    /// Takes the time out of a response to a heartbeat, and keeps it as the sender's latest echo. Raft would mistake
    /// the time for the id of a read.
    pub(super) fn take_echo(&mut self, message: &mut Message) {
        if message.msg_type() != MessageType::MsgHeartbeatResponse {
            return;
        }
        if let Ok(sent_ms) = std::mem::take(&mut message.context)
            .try_into()
            .map(u64::from_be_bytes)
            && sent_ms <= self.echoes.now_ms
        {
            let echo = Echo {
                term: message.term,
                sent_ms,
            };
            self.echoes.by_member.insert(message.from, echo);
            let members = self.raw.raft.prs();
            self.echoes.by_member.retain(|id, _| members.get(*id).is_some());
        }
    }

    /// A member's latest echo, unless it is of another term.
    fn echo_of(&self, raft_id: u64) -> Option<&Echo> {
        let echo = self.echoes.by_member.get(&raft_id);
        echo.filter(|echo| echo.term == self.raw.raft.term)
    }

    /// The age of the latest heartbeat that a majority has accepted; `None` before the first one of this term.
    pub(crate) fn confirmed_ms_ago(&self) -> Option<u64> {
        let voters: Vec<u64> = self.raw.raft.prs().conf().voters().ids().iter().collect();
        let age_ms = |id: &u64| match *id == self.raft_id() {
            true => Some(0),
            false => self.echo_of(*id).map(|echo| self.echoes.now_ms - echo.sent_ms),
        };
        let mut ages_ms: Vec<u64> = voters.iter().filter_map(age_ms).collect();
        ages_ms.sort_unstable();
        // The ages up to this index are those of a majority.
        ages_ms.get(voters.len() / 2).copied()
    }
}
