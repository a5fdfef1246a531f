//! [`SnapshotLocks`]: stops writes in MySQL for the moment in which a snapshot finds its position.
//!
//! Writers queue behind a request for the lock on the whole server, and that request waits for every running statement.
//! Even after it has timed out, new statements on such a statement's tables wait for its end. So:
//!
//! 1. The lock on the server is not requested while a table is known to stay in use.
//! 2. A request waits briefly, and one that times out is followed by a far longer pause.
//! 3. Meanwhile the task tries to lock only the captured tables, and its status says what it waits for.

use std::collections::BTreeSet;
use std::time::Duration;

use klamm_connect_runtime::ConnectError;
use tokio::time::{Instant, sleep};

use super::server::table_name;
use crate::jdbc::TableId;
use crate::mysql::{Address, Connection, MySqlError};

/// Errors that say that the user lacks a privilege.
const DENIED: [u16; 4] = [1044, 1045, 1142, 1227];

/// The errors of a request that has timed out, or has met a deadlock.
const NOT_GRANTED: [u16; 2] = [1205, 1213];

/// How long a request waits at first. It is the least that the server accepts.
const FIRST_WAIT: Duration = Duration::from_secs(1);

/// Some servers always run a statement of a few seconds. So the wait doubles after each such period, up to its limit.
const WAIT_DOUBLES_AFTER: Duration = Duration::from_secs(60);

/// How many times longer than a failed request the pause after it is.
const PAUSE_FACTOR: u32 = 15;

/// A table stays in use if it is so in this many samples, which take about a second.
const SAMPLES: u32 = 10;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(120);

/// The server ends a session that is idle for this long, so a worker that stalls does not keep its lock.
const HOLD_MAX_S: u64 = 10;

/// Which writes MySQL stops while a view is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LockScope {
    Server,
    Tables,
}

/// The result of an attempt to stop writes.
pub(crate) enum LockOutcome {
    /// The connection that holds the lock; `None` if there is no table to lock.
    Granted(Option<Box<Connection>>),
    /// [`SnapshotLocks::warning`] has the reason.
    Postponed,
}

/// What the user can see of the statements of other sessions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RunningStatements {
    Hidden,
    None,
    Oldest { session: u64, age: Duration },
}

/// The attempts of one snapshot to get its lock.
#[derive(Default)]
pub(crate) struct SnapshotLocks {
    waiting_since: Option<Instant>,
    paused_until: Option<Instant>,
    /// The scopes that the user has no right to.
    denied: Vec<LockScope>,
    /// What the last attempt has met.
    obstacle: Option<String>,
}

impl SnapshotLocks {
    /// Stops writes in the first of the `scopes` that can be had. The server is locked in place of tables only if the user
    /// has no right to lock those.
    pub(crate) async fn acquire(
        &mut self,
        address: &Address,
        tables: &[TableId],
        scopes: [LockScope; 2],
        wait_max: Duration,
    ) -> Result<LockOutcome, ConnectError> {
        let now = Instant::now();
        if self.paused_until.is_some_and(|until| now < until) {
            return Ok(LockOutcome::Postponed);
        }
        let waited = now - *self.waiting_since.get_or_insert(now);
        let wait = lock_wait(waited, wait_max);
        let mut locker = Box::new(Connection::open(address).await?);
        let limits = format!(
            "SET lock_wait_timeout = {}, wait_timeout = {HOLD_MAX_S}",
            wait.as_secs()
        );
        locker.run(&limits).await?;
        let tables = tables.iter().filter(|table| !table.name.is_empty());
        let each = Vec::from_iter(tables.map(|table| table_name(table) + " READ"));
        self.obstacle = None;
        for scope in scopes {
            let statement = match scope {
                _ if self.denied.contains(&scope) => continue,
                LockScope::Tables if each.is_empty() => return Ok(self.granted(None)),
                LockScope::Tables => format!("LOCK TABLES {}", each.join(", ")),
                LockScope::Server => {
                    self.obstacle = find_obstacle(&mut locker, waited, wait).await?;
                    if self.obstacle.is_some() {
                        continue;
                    }
                    "FLUSH TABLES WITH READ LOCK".to_owned()
                }
            };
            match locker.run(&statement).await {
                Ok(_) => return Ok(self.granted(Some(locker))),
                Err(error) if has_code(&error, &DENIED) => self.denied.push(scope),
                Err(error) if has_code(&error, &NOT_GRANTED) => {
                    self.paused_until = Some(Instant::now() + wait * PAUSE_FACTOR);
                    self.obstacle = Some(match scope {
                        LockScope::Server => {
                            "a long statement, or a session that has locked a table".to_owned()
                        }
                        LockScope::Tables => "a transaction that has written to a captured table".to_owned(),
                    });
                    if scope == LockScope::Tables {
                        break;
                    }
                }
                Err(error) => return Err(error.into()),
            }
        }
        locker.close().await;
        if self.obstacle.is_some() {
            return Ok(LockOutcome::Postponed);
        }
        *self = SnapshotLocks::default();
        Err(ConnectError::Refused(
            "the snapshot cannot find its position: grant the user RELOAD or LOCK TABLES, or set snapshot.locking.mode=none".to_owned(),
        ))
    }

    fn granted(&mut self, locker: Option<Box<Connection>>) -> LockOutcome {
        *self = SnapshotLocks::default();
        LockOutcome::Granted(locker)
    }

    /// What the snapshot waits for, if it does.
    pub(crate) fn warning(&self) -> Option<String> {
        let remedy = match self.denied.contains(&LockScope::Tables) {
            true => {
                ". If you grant the user LOCK TABLES and restart the task, it waits only for the captured tables"
            }
            false => "",
        };
        Some(format!(
            "a snapshot has to stop writes for a moment, and waits for the end of {}{remedy}",
            self.obstacle.as_ref()?
        ))
    }
}

fn has_code(error: &MySqlError, codes: &[u16]) -> bool {
    error.code().is_some_and(|code| codes.contains(&code))
}

/// How long a request may wait, after the snapshot has `waited` for its lock.
fn lock_wait(waited: Duration, wait_max: Duration) -> Duration {
    let doublings = (waited.as_secs() / WAIT_DOUBLES_AFTER.as_secs()).min(16);
    (FIRST_WAIT * (1_u32 << doublings)).min(wait_max).max(FIRST_WAIT)
}

/// Describes what a request for the lock on the server would wait for, as far as the user can see it.
async fn find_obstacle(
    connection: &mut Connection,
    waited: Duration,
    wait: Duration,
) -> Result<Option<String>, MySqlError> {
    let mut busy = tables_in_use(connection).await?;
    for _ in 1..SAMPLES {
        if busy.is_empty() {
            break;
        }
        sleep(SAMPLE_INTERVAL).await;
        let still_busy = tables_in_use(connection).await?;
        busy.retain(|table| still_busy.contains(table));
    }
    let Some(table) = busy.first() else {
        return Ok(None);
    };
    Ok(obstacle(
        table,
        running_statements(connection).await?,
        waited,
        wait,
    ))
}

/// Decides whether a table that stays in use holds up a request. It may just as well have many short statements.
fn obstacle(table: &str, statements: RunningStatements, waited: Duration, wait: Duration) -> Option<String> {
    match statements {
        RunningStatements::Hidden => {
            (waited < WAIT_DOUBLES_AFTER).then(|| format!("a statement that uses {table}"))
        }
        RunningStatements::None => Some(format!("a session's lock on {table}")),
        RunningStatements::Oldest { session, age } => (age >= wait)
            .then(|| format!("a statement that uses {table}; session {session} runs the oldest one")),
    }
}

/// The tables that statements or LOCK TABLES have open, among those that the user has any right to.
async fn tables_in_use(connection: &mut Connection) -> Result<BTreeSet<String>, MySqlError> {
    let rows = match connection.rows("SHOW OPEN TABLES WHERE In_use > 0").await {
        Err(error) if error.code().is_some() => Vec::new(),
        rows => rows?,
    };
    let names = rows.iter().map(|row| format!("{}.{}", row.text(0), row.text(1)));
    Ok(names.collect())
}

async fn running_statements(connection: &mut Connection) -> Result<RunningStatements, MySqlError> {
    // Each list has this session, unless it is switched off. Without the right PROCESS, the process list lacks other
    // users, and INNODB_TRX makes its query fail.
    let lists = [
        "SELECT PROCESSLIST_ID, PROCESSLIST_TIME, PROCESSLIST_ID = CONNECTION_ID() FROM performance_schema.threads \
         WHERE PROCESSLIST_COMMAND IN ('Query', 'Execute') AND PROCESSLIST_INFO IS NOT NULL ORDER BY 2 DESC",
        "SELECT ID, TIME, ID = CONNECTION_ID(), (SELECT COUNT(*) FROM information_schema.INNODB_TRX) \
         FROM information_schema.PROCESSLIST WHERE INFO IS NOT NULL ORDER BY 2 DESC",
    ];
    for list in lists {
        let rows = match connection.rows(list).await {
            Err(error) if error.code().is_some() => continue,
            rows => rows?,
        };
        if rows.is_empty() {
            continue;
        }
        return Ok(match rows.iter().find(|row| row.text(2) != "1") {
            Some(row) => RunningStatements::Oldest {
                session: row.text(0).parse().unwrap_or(0),
                age: Duration::from_secs(row.text(1).parse().unwrap_or(0)),
            },
            None => RunningStatements::None,
        });
    }
    Ok(RunningStatements::Hidden)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_waits_a_second_at_first_and_never_longer_than_its_limit() {
        let seconds = Duration::from_secs;
        let waits = [0, 59, 60, 180, 240, 1 << 40].map(|waited| lock_wait(seconds(waited), seconds(10)));
        assert_eq!(waits, [1, 1, 2, 8, 10, 10].map(seconds));
        assert_eq!(lock_wait(seconds(600), Duration::ZERO), seconds(1));
    }

    #[test]
    fn a_table_in_use_holds_up_the_lock_unless_its_statements_may_be_short() {
        let seconds = Duration::from_secs;
        let oldest = |age| RunningStatements::Oldest {
            session: 7,
            age: seconds(age),
        };
        for (statements, waited, expected) in [
            (oldest(0), 0, false),
            (oldest(3), 0, true),
            (oldest(3), 120, false),
            (oldest(3600), 3600, true),
            (RunningStatements::None, 3600, true),
            (RunningStatements::Hidden, 0, true),
            (RunningStatements::Hidden, 60, false),
        ] {
            let wait = lock_wait(seconds(waited), seconds(10));
            let found = obstacle("d.t", statements, seconds(waited), wait);
            assert_eq!(found.is_some(), expected, "{statements:?} after {waited} s");
        }
    }
}
