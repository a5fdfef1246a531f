//! [`TaskWarning`]: a line in the status of a running task. Pure.

use serde::{Deserialize, Serialize};

/// The harm to data that a warning tells of. `/health` has a problem for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DataWarning {
    /// Records have Debezium's placeholder in place of a large value.
    Placeholder,
    /// The database has not published all updates and deletions.
    MissedChanges,
    /// A sink could not apply a change to its destination.
    StaleDestination,
    /// The database rejects the application's updates of a table because of the connector.
    RejectedUpdates,
}

impl DataWarning {
    /// A warning of this kind.
    pub fn with_text(self, text: String) -> TaskWarning {
        TaskWarning {
            kind: Some(self),
            text,
        }
    }
}

/// A warning for the user while a task runs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TaskWarning {
    /// `None` if only the status shows it.
    pub kind: Option<DataWarning>,
    /// What is wrong, and the remedy.
    pub text: String,
}

impl From<String> for TaskWarning {
    fn from(text: String) -> TaskWarning {
        TaskWarning { kind: None, text }
    }
}
