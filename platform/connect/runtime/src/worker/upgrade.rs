//! Reads the statuses that a worker of Klamm 0.6 writes.

use crate::task_warning::{DataWarning, TaskWarning};

/// The words in that release's warnings of each kind.
const WORDS: [(DataWarning, &str); 4] = [
    (
        DataWarning::Placeholder,
        "has a placeholder for the unchanged large value",
    ),
    (DataWarning::MissedChanges, "updates and deletions may be missing"),
    (
        DataWarning::StaleDestination,
        "the destination may differ from its source",
    ),
    (
        DataWarning::RejectedUpdates,
        "PostgreSQL rejects UPDATE and DELETE on",
    ),
];

/// The warnings about data in a status that has only its trace.
pub(super) fn data_warnings_in(trace: &str) -> Vec<TaskWarning> {
    let lines = trace.lines().filter_map(|line| line.strip_prefix("Warning: "));
    let warnings = lines.filter_map(|text| {
        let (kind, _) = WORDS.iter().find(|(_, words)| text.contains(words))?;
        Some(kind.with_text(text.to_owned()))
    });
    warnings.collect()
}
