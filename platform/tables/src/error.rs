//! [`TableError`]: why a table's writer has stopped. It opens the table again in any case.

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum TableError {
    /// Only an operator can resolve it, so `klamm table sync` does not wait. The message has the remedy.
    Refused(String),
    /// A later attempt may succeed, as after an error of the store or the cluster.
    Failed(String),
}

impl TableError {
    pub(crate) fn into_message(self) -> String {
        match self {
            TableError::Refused(message) | TableError::Failed(message) => message,
        }
    }
}

impl From<String> for TableError {
    fn from(message: String) -> TableError {
        TableError::Failed(message)
    }
}
