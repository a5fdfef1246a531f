//! `klamm standby ends`: the offsets at which the last failover has ended the logs. Later offsets are used again, so a job that keeps
//! its own has to go back to these.

use std::collections::BTreeMap;

use klamm_client::Admin;
use klamm_mirror_shell::access::ClientAccess;
use klamm_protocol::Uuid;
use klamm_protocol::standby::REWIND;
use serde_json::json;

use super::status::link_journal;
use crate::{Failure, Format, Table};

/// The end of each partition, by topic.
pub(crate) type LogEnds = BTreeMap<String, Vec<i64>>;

pub(crate) fn ends_table(ends: &LogEnds) -> Table {
    let mut table = Table::new(&["topic", "partition", "end_offset"]);
    for (topic, ends) in ends {
        for (partition, end) in ends.iter().enumerate() {
            table.row([json!(topic), json!(partition), json!(end)]);
        }
    }
    table
}

/// The ends of a failover, which the topics keep in their settings.
pub(crate) async fn failover_ends(own: &ClientAccess, generation: u64) -> Result<LogEnds, Failure> {
    let admin = Admin::new(own.cluster().await?);
    let topics = admin.topics().await?;
    let mut ends = LogEnds::new();
    for (name, described) in admin.topic_configs(topics.keys()).await? {
        let rewind = described?.into_iter().find(|entry| entry.name == REWIND);
        let of_topic =
            rewind.and_then(|entry| rewound_ends(&entry.value?, generation, topics.get(&name)?.id));
        ends.extend(of_topic.map(|of_topic| (name.to_string(), of_topic)));
    }
    Ok(ends)
}

/// Reads `GENERATION:TOPIC-ID:END@EPOCH,END@EPOCH,...`, if it is for this failover and this topic.
fn rewound_ends(rewind: &str, generation: u64, topic_id: Uuid) -> Option<Vec<i64>> {
    let partitions = rewind
        .strip_prefix(&format!("{generation}:{topic_id}:"))?
        .split(',');
    partitions
        .map(|one| one.split_once('@')?.0.parse().ok())
        .collect()
}

pub(crate) async fn show_ends(own: &ClientAccess, format: Format) -> Result<(), Failure> {
    let state = link_journal(own).await?.state.clone();
    if !state.phase.is_primary() || state.generation == 0 {
        let reason = "no failover has made this cluster the primary. `klamm standby failover` shows the ends of the next one";
        return Err(Failure::Message(reason.to_owned()));
    }
    Ok(ends_table(&failover_ends(own, state.generation).await?).show(format)?)
}
