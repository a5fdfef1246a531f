//! Keeps a restored registry from giving out the ids that the old one has given out after the backup. Clients cache
//! them, and other systems keep records with them.

use klamm_consensus::MIRROR_SOURCE;
use klamm_mirror_decisions::{HIGHEST_IDS_KEY, HighestIds};
use klamm_restore::{Backup, RestoreError};

use super::required_settings::own_setting;

pub(crate) const TOPIC: &str = "_schemas";

/// Ends the registry's topic with a record that raises its ids. `nonce` is the same on all nodes. Returns a line for the
/// user.
pub(crate) fn skip(backup: &mut Backup, nonce: u64) -> Result<Option<String>, RestoreError> {
    let topic = backup.topics.iter().find(|topic| topic.name == TOPIC);
    // The registry of a mirror's source gives out the ids.
    if topic.is_some_and(|topic| own_setting(topic, MIRROR_SOURCE).is_some_and(|source| !source.is_empty())) {
        return Ok(None);
    }
    let logs = topic.map(|topic| backup.logs_of(topic)).transpose()?;
    let log = logs
        .and_then(|logs| logs.first().copied())
        .filter(|log| log.end > 0);
    let (Some(topic), Some(log)) = (topic, log) else {
        let line = "The backup has no schemas. If some were registered after it, the new registry gives their ids to others.";
        return Ok(Some(line.to_owned()));
    };
    let (mut highest, mut records) = (HighestIds::default(), backup.records_of(topic, log, log.start));
    while let Some(batches) = records.read()? {
        highest.read(&batches);
    }
    drop(records);
    let (topic_id, (value, next)) = (topic.topic_id, highest.skip(nonce));
    backup.append_record(topic_id, HIGHEST_IDS_KEY.to_owned(), value);
    Ok(Some(format!(
        "Schemas that were registered after the backup are gone. New ones get ids from {next} on, so that none is given twice."
    )))
}
