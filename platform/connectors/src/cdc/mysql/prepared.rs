//! XA transactions between XA PREPARE, where the log has their rows, and XA COMMIT.
//!
//! Nothing about them is stored. One that was prepared before the task started, or on another server, is looked for in
//! the log, from its newest file backwards.

use std::collections::BTreeMap;

use klamm_connect_runtime::ConnectError;

use super::binlog_client::OpenDumpError;
use super::event::BinlogCoordinates;
use super::group::{EventGroup, GroupOutcome};
use super::server::ServerSession;

/// How many are remembered, and how much of their events stays in memory.
const PREPARED_MAX: usize = 10_000;
const HELD_BYTES_MAX: usize = 16 << 20;

#[derive(Default)]
pub(crate) struct PreparedTransactions {
    groups: BTreeMap<String, EventGroup>,
    held_bytes: usize,
}

impl PreparedTransactions {
    pub(crate) fn keep(&mut self, name: String, mut group: EventGroup) {
        self.take(&name);
        if self.held_bytes + group.held_bytes > HELD_BYTES_MAX {
            group.release();
        }
        // A small slice would keep its whole read buffer.
        for event in group.events.iter_mut().flatten() {
            event.body = event.body.to_vec().into();
        }
        if self.groups.len() >= PREPARED_MAX {
            self.held_bytes -= self.groups.pop_first().map_or(0, |(_, first)| first.held_bytes);
        }
        self.held_bytes += group.held_bytes;
        self.groups.insert(name, group);
    }

    pub(crate) fn take(&mut self, name: &str) -> Option<EventGroup> {
        self.groups
            .remove(name)
            .inspect(|group| self.held_bytes -= group.held_bytes)
    }

    /// Finds the XA PREPARE group of a transaction that is committed at `before`; `None` if the binlog no longer has
    /// it.
    pub(crate) async fn find(
        &mut self,
        server: &mut ServerSession,
        name: &str,
        before: &BinlogCoordinates,
    ) -> Result<Option<EventGroup>, ConnectError> {
        if let Some(group) = self.take(name) {
            return Ok(Some(group));
        }
        for start in server
            .files()
            .await?
            .into_iter()
            .rev()
            .filter(|start| start <= before)
        {
            let mut log = match server.open_bounded(&start).await {
                Err(OpenDumpError::NotAvailable(_)) => break,
                log => log.map_err(OpenDumpError::error)?,
            };
            let (mut open, mut found) = (PreparedTransactions::default(), None);
            while let Some(group) = log
                .group_unless_refused()
                .await?
                .filter(|group| group.start.file == start.file && group.start < *before)
            {
                match group.outcome.clone() {
                    GroupOutcome::Prepare(other) if other == name => found = Some(group),
                    GroupOutcome::Prepare(other) => open.keep(other, group),
                    GroupOutcome::CommitPrepared(other) | GroupOutcome::RollBackPrepared(other) => {
                        drop(open.take(&other))
                    }
                    GroupOutcome::Commit | GroupOutcome::Void => {}
                }
            }
            // After a restart, several are open. Those of the current file are known to be the newest of their names.
            if start.file == before.file {
                open.groups
                    .into_iter()
                    .for_each(|(other, group)| self.keep(other, group));
            }
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }
}
