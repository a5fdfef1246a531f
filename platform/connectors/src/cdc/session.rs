//! [`Session`]: the connection that snapshots read rows with, whatever the database.

use bytes::Bytes;
use klamm_connect_runtime::ConnectError;

use crate::jdbc::TableId;

/// A row of a query, in the database's text; `None` is NULL.
pub(crate) type TextRow = Vec<Option<Bytes>>;

/// Why a query has failed.
pub(crate) enum QueryError {
    /// The query met a locked row, and was set not to wait for locks.
    Locked,
    /// The server has refused it with an error that is not known to pass. The condition in a signal may be the cause, so
    /// an incremental snapshot does not retry it for ever.
    Refused(ConnectError),
    Other(ConnectError),
}

impl QueryError {
    /// Whether the error is known to be temporary, so that a retry can succeed. After any other error, a task
    /// gives up work that it can do without.
    pub(crate) fn is_known_to_pass(&self) -> bool {
        match self {
            QueryError::Locked => true,
            QueryError::Refused(_) => false,
            QueryError::Other(error) => error.is_passing(),
        }
    }
}

impl From<QueryError> for ConnectError {
    fn from(error: QueryError) -> ConnectError {
        match error {
            QueryError::Locked => ConnectError::Unavailable("a query has met a locked row".to_owned()),
            QueryError::Refused(error) | QueryError::Other(error) => error,
        }
    }
}

pub(crate) trait Session: Send {
    /// Sends a statement, and returns the names of its columns. All its rows have to be read before the next one.
    fn query(&mut self, sql: &str) -> impl Future<Output = Result<Vec<String>, QueryError>> + Send;

    /// The next row of the query.
    fn row(&mut self) -> impl Future<Output = Result<Option<TextRow>, QueryError>> + Send;

    fn has_table(&mut self, name: &TableId) -> impl Future<Output = Result<bool, ConnectError>> + Send;
}

/// The rows of a statement, up to the one that brings them to `bytes_max`. The others are read and dropped.
pub(crate) async fn rows(
    session: &mut impl Session,
    sql: &str,
    bytes_max: usize,
) -> Result<Vec<TextRow>, QueryError> {
    session.query(sql).await?;
    let (mut rows, mut bytes) = (Vec::new(), 0);
    while let Some(row) = session.row().await? {
        if bytes < bytes_max {
            bytes += size(&row);
            rows.push(row);
        }
    }
    Ok(rows)
}

pub(crate) fn size(row: &TextRow) -> usize {
    row.iter().flatten().map(Bytes::len).sum()
}
