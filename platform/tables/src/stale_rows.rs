//! [`StaleNotice`]: Klamm's connectors report a table that has lost rows without delete records, as by a TRUNCATE that
//! `skipped.operations` leaves out. The records cannot show that.

use serde::Deserialize;

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(crate) struct StaleNotice {
    pub topic_id: String,
    /// The topic's end offsets at that moment.
    pub offsets: Vec<i64>,
    /// What has happened, as a clause.
    pub cause: String,
    /// When its source wrote it, in milliseconds since 1970; 0 if that is unknown.
    pub time_ms: i64,
}

impl StaleNotice {
    /// What is wrong with a table whose rows are from these offsets on, and the remedy. `None` if they are all newer.
    pub(crate) fn message(&self, first_offsets: &[i64]) -> Option<String> {
        let firsts = first_offsets.iter().chain(std::iter::repeat(&0));
        let has_older_rows = self.offsets.iter().zip(firsts).any(|(end, first)| first < end);
        has_older_rows.then(|| {
            format!(
                "it may keep rows that the source has lost, as {:.400}. Empty the topic, fill it with a new snapshot of \
                 the source, and raise klamm.table.version",
                self.cause
            )
        })
    }
}
