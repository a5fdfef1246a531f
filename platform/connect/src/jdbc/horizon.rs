//! Finds the position up to which no more rows can appear.
//!
//! A transaction takes its number or time when it writes, and may commit after one that took a higher one. So the
//! reader notes the highest visible number, and then the transactions that write to the table or its sequence. Once
//! these have ended, every row up to that number is visible or will never be. Other transactions hold nothing up.
//!
//! Three kinds of writers hold no such lock: those on the primary of a standby, those that reserved their number in an
//! earlier transaction, and those that took their time at BEGIN and have not written yet.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use super::criteria::Position;

/// The first pause while writers are waited for. It grows with the time that they have taken.
const PAUSE_MIN: Duration = Duration::from_millis(20);

/// After this time, the log says why no rows come.
const WARN_AFTER: Duration = Duration::from_secs(60);

/// The transactions that write to a table which the present statement reads, or to a sequence of such a table. The
/// statement's own locks name these tables, also behind views and partitioned tables.
///
/// Invariant: the locks are read after the statement's snapshot was taken, and a transaction is visible before its locks
/// are released.
pub const WRITERS: &str = "WITH locks AS MATERIALIZED (SELECT pid, relation, mode, virtualtransaction FROM pg_locks \
     WHERE relation >= 16384 AND database = (SELECT oid FROM pg_database WHERE datname = current_database())), \
     own AS (SELECT relation FROM locks WHERE pid = pg_backend_pid()) \
     SELECT string_agg(DISTINCT l.virtualtransaction, ' ') FROM locks l JOIN pg_class c ON c.oid = l.relation \
     WHERE l.mode = 'RowExclusiveLock' AND l.pid IS DISTINCT FROM pg_backend_pid() AND c.relkind NOT IN ('i', 'I') \
     AND (c.oid IN (TABLE own) OR c.relkind = 'S' AND EXISTS (SELECT FROM pg_depend d WHERE d.objid = c.oid \
     AND d.classid = 'pg_class'::regclass AND d.refobjid IN (TABLE own)))";

/// A position that waits for writers.
#[derive(Debug)]
struct Pending {
    until: Position,
    writers: BTreeSet<String>,
    since: Instant,
    is_logged: bool,
}

/// The state of one table or query.
#[derive(Debug, Default)]
pub struct Horizon(Option<Pending>);

impl Horizon {
    /// Takes the present end of the table and its writers; returns the position up to which to read.
    ///
    /// # Errors
    /// The pause before the next look, while writers have to end first.
    pub fn settle(
        &mut self,
        end: Position,
        writers: &str,
        topic: &str,
        now: Instant,
    ) -> Result<Position, Duration> {
        let writers: BTreeSet<String> = writers.split_whitespace().map(str::to_owned).collect();
        if writers.is_empty() {
            self.0 = None;
            return Ok(end);
        }
        if let Some(settled) = self.0.take_if(|pending| pending.writers.is_disjoint(&writers)) {
            return Ok(settled.until);
        }
        let pending = self.0.get_or_insert(Pending {
            until: end,
            writers,
            since: now,
            is_logged: false,
        });
        let waited = now - pending.since;
        if waited >= WARN_AFTER && !std::mem::replace(&mut pending.is_logged, true) {
            tracing::warn!(
                topic,
                "new rows wait for open transactions that write to the table: {:?} in pg_locks",
                pending.writers
            );
        }
        Err(waited.max(PAUSE_MIN))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_read_once_the_writers_of_their_time_have_ended() {
        let mut horizon = Horizon::default();
        let mut settle = |end, writers| {
            let end = Position {
                incrementing: Some(end),
                timestamp_us: None,
            };
            horizon
                .settle(end, writers, "t", Instant::now())
                .ok()?
                .incrementing
        };
        assert_eq!(settle(1, ""), Some(1));
        assert_eq!(settle(3, "a b"), None);
        assert_eq!(settle(5, "b c"), None);
        assert_eq!(settle(7, "c d"), Some(3), "later writers hold up only later rows");
        assert_eq!(settle(9, "d"), None);
        assert_eq!(settle(11, ""), Some(11));
    }
}
