//! [`BackendWatch`]: notices that a session's process in PostgreSQL is frozen while the rest of the server runs.
//!
//! Silence alone may be a slow query, which must not be interrupted. So a second connection asks whether any session of the
//! user works on a statement. It does not ask for a process id, which means nothing behind a pooler.

use std::time::Duration;

use klamm_connect_runtime::ConnectError;
use tokio::time::{sleep, timeout};

use crate::jdbc::dialect::Address;
use crate::postgres::{self, Connection, PgError};

/// The silence before each check, and the time limit of one.
const CHECK_INTERVAL: Duration = Duration::from_secs(12);

/// One check may fall between two statements.
const IDLE_CHECKS_MAX: u32 = 2;

/// Tells a server from the others behind the same address.
const STARTED: &str = "SELECT extract(epoch FROM pg_postmaster_start_time())";

/// A session that waits to write does not work either, as the task is waiting to read.
const IS_WORKING: &str = "EXISTS (SELECT FROM pg_stat_activity WHERE usename = session_user \
     AND backend_type = 'client backend' AND pid <> pg_backend_pid() AND (state = 'disabled' OR state = 'active' \
     AND query_start < now() - INTERVAL '1 second' AND wait_event IS DISTINCT FROM 'ClientWrite'))";

/// Watches the waits of one connection; by default, of none.
#[derive(Debug, Default)]
pub(crate) struct BackendWatch(Option<Box<WatchedServer>>);

#[derive(Debug)]
struct WatchedServer {
    address: postgres::Address,
    started: String,
}

impl BackendWatch {
    pub(crate) async fn start(
        address: Address,
        connection: &mut Connection,
    ) -> Result<BackendWatch, PgError> {
        let started = match connection.rows(STARTED).await {
            Ok(rows) => rows.first().map(|row| row.text(0)),
            // Other databases with this protocol may lack the function.
            Err(PgError::Server(_)) => None,
            Err(error) => return Err(error),
        };
        Ok(match (address, started) {
            (Address::Postgres(address), Some(started)) => {
                BackendWatch(Some(Box::new(WatchedServer { address, started })))
            }
            _ => BackendWatch::default(),
        })
    }

    /// Runs work that waits for the server, and ends it if the server does not work on it.
    pub(crate) async fn guard<T>(
        &self,
        work: impl Future<Output = Result<T, ConnectError>>,
    ) -> Result<T, ConnectError> {
        let Some(server) = &self.0 else { return work.await };
        tokio::select! {
            biased;
            result = work => result,
            () = server.await_freeze() => Err(ConnectError::Unavailable(
                "the session is frozen: it does not respond, and the server does not work on its statement".to_owned(),
            )),
        }
    }
}

impl WatchedServer {
    async fn await_freeze(&self) {
        let mut idle_checks = 0;
        while idle_checks < IDLE_CHECKS_MAX {
            sleep(CHECK_INTERVAL).await;
            // A check that fails proves nothing. The connection itself notices a server that is frozen as a whole.
            idle_checks = match timeout(CHECK_INTERVAL, Box::pin(self.is_idle())).await {
                Ok(Ok(true)) => idle_checks + 1,
                _ => 0,
            };
        }
    }

    async fn is_idle(&self) -> Result<bool, PgError> {
        let mut connection = Connection::open(&self.address, false).await?;
        let rows = connection.rows(&format!("{STARTED}, {IS_WORKING}")).await?;
        Ok(rows
            .first()
            .is_some_and(|row| row.text(0) == self.started && row.text(1) == "f"))
    }
}
