//! Iceberg tables in a restored cluster. A backup does not have them, and the new cluster writes tables of its own.

use klamm_consensus::record::TopicCreated;
use klamm_restore::Backup;

use super::required_settings::own_setting;

pub(crate) const TABLE: &str = "klamm.table";

/// The value of [`TABLE`], if the topic has a table.
pub(crate) fn mode(topic: &TopicCreated) -> Option<&str> {
    own_setting(topic, TABLE).filter(|mode| !mode.eq_ignore_ascii_case("off"))
}

/// Whether the topic's table may have rows whose records the topic no longer has.
pub(crate) fn lacks_history(backup: &Backup, topic: &TopicCreated) -> bool {
    let default = backup
        .broker_defaults()
        .find(|config| config.name == "log.cleanup.policy");
    let policy = own_setting(topic, "cleanup.policy").or(default.and_then(|config| config.value.as_deref()));
    // A table that appends has the rows that compaction has removed from its topic.
    let is_compacted = mode(topic).is_some_and(|mode| mode.eq_ignore_ascii_case("append"))
        && policy.is_some_and(|policy| policy.contains("compact"));
    is_compacted || (backup.logs_of(topic).unwrap_or_default().iter()).any(|log| log.start > 0)
}

/// Switches off each table whose topic may have lost some of its rows, since readers would get a table of the same name
/// without its history. Returns the lines that name all tables.
pub(crate) fn hold_back(backup: &mut Backup) -> Vec<String> {
    let (mut lines, mut partial) = (Vec::new(), Vec::new());
    for topic in &backup.topics {
        let Some(mode) = mode(topic) else {
            continue;
        };
        let name = &topic.name;
        let old = format!("{}/{name}/", backup.name.cluster_id);
        if !lacks_history(backup, topic) {
            lines.push(format!(
                "The Iceberg table of {name} is written again from its topic, in another folder. The old one stays in {old} \
                 of klamm.table.url, with the rows from after the backup."
            ));
        } else {
            partial.push(topic.topic_id);
            lines.push(format!(
                "Warning: the Iceberg table of {name} is switched off, as the topic may no longer have all its rows. The old \
                 table stays in {old} of klamm.table.url, outside the catalog. To begin one without that history:\n  \
                 klamm config set --topic {name} {TABLE}={mode}"
            ));
        }
    }
    for topic_id in partial {
        backup.override_setting(topic_id, TABLE, "off");
    }
    lines
}
