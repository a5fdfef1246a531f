//! Decides what becomes of a restored topic's Iceberg table. The table of the deleted topic goes on if the cluster still has it.
//! Otherwise the rule of a cluster's restore applies: no table without its history is written unless the user switches it on.

use klamm_client::Admin;
use klamm_client::admin::ConfigChange;
use klamm_mirror_shell::findings::{Findings, MissingKind};
use klamm_protocol::{Str, Uuid};
use klamm_tables::{ORIGIN_SETTING, TableStatus};

use super::{RestoredTopic, TopicPlan};
use crate::commands::restore::tables;
use crate::commands::restore::tables::TABLE;

/// The table of one restored topic.
#[derive(Default)]
pub(crate) struct TablePlan {
    /// The value of `klamm.table`, if it is to be switched on.
    mode: Option<String>,
    /// The table that the topic continues.
    continued: Option<TableStatus>,
    /// What the user is told, unless something is missing.
    pub line: Option<String>,
}

/// Fills in the plans' tables.
pub(crate) async fn plan(admin: &Admin, plans: &mut [TopicPlan<'_>], findings: &mut Findings) {
    let listed = klamm_tables::Admin::new(admin.cluster().clone()).list().await;
    for TopicPlan {
        topic,
        new_topic,
        table,
        ..
    } in plans
    {
        let RestoredTopic {
            backup,
            original,
            name,
            ends,
            ..
        } = &*topic;
        let namesake = listed
            .iter()
            .flatten()
            .find(|table| table.name() == name.replace('.', "_"));
        let mut obstacle = match (&listed, namesake) {
            (Err(reason), _) => Some(format!("the cluster's tables cannot be listed: {reason}")),
            (_, Some(_)) => Some("it would hide another table of that name in the catalog".to_owned()),
            _ if tables::lacks_history(backup, original) => {
                Some("the topic may no longer have all its rows".to_owned())
            }
            _ => None,
        };
        if let Some(namesake) =
            namesake.filter(|table| table.topic == **name && table.is_of_topic(original.topic_id))
        {
            let mut trial = new_topic.clone();
            let settings = continuation(namesake, original.topic_id, ends);
            trial
                .configs
                .extend(settings.into_iter().filter(|(name, _)| *name == ORIGIN_SETTING));
            let results = admin.create_topics(&[trial], true).await;
            let result = results.and_then(|results| results.into_iter().try_for_each(|(_, result)| result));
            obstacle = result.err().map(|error| {
                format!("the cluster cannot continue the old table, which stays in the catalog: {error}")
            });
            table.continued = obstacle.is_none().then(|| namesake.clone());
        }
        let Some(mode) = tables::mode(original) else {
            continue;
        };
        if let Some(obstacle) = obstacle {
            let line = format!(
                "the Iceberg table of {name} is switched off, as {obstacle}. To begin one without that history: klamm config set \
                 --topic {name} {TABLE}={mode}"
            );
            findings.notes(MissingKind::Tables, [line]);
            continue;
        }
        table.mode = Some(mode.to_owned());
        table.line = Some(
            match table
                .continued
                .as_ref()
                .map(|continued| offsets_beyond(continued, ends))
            {
                None => "Its Iceberg table is written again from the topic.".to_owned(),
                Some(0) => "Its Iceberg table goes on, with all its rows.".to_owned(),
                Some(beyond) => format!(
                    "Its Iceberg table goes on, with all its rows. It has {beyond} offsets from after the backup, which the topic lacks \
                 and will use again."
                ),
            },
        );
    }
}

impl TablePlan {
    /// The changes that give the complete topic its table.
    pub(crate) fn changes(&self, topic: &RestoredTopic<'_>, topic_id: Uuid) -> Vec<ConfigChange> {
        let mut settings = match &self.continued {
            Some(continued) => continuation(continued, topic_id, &topic.ends),
            None => Vec::from_iter(self.mode.iter().map(|mode| (TABLE.into(), (&**mode).into()))),
        };
        // A table that was switched off stays so, and goes on whenever the user switches it on.
        settings.retain(|(name, _)| self.mode.is_some() || *name != TABLE);
        (settings
            .into_iter()
            .map(|(name, value)| ConfigChange::Set(name, value)))
        .collect()
    }
}

fn continuation(table: &TableStatus, topic_id: Uuid, ends: &[i64]) -> Vec<(Str, Str)> {
    let settings = table.continuation(topic_id, ends).into_iter().flatten();
    settings
        .map(|(name, value)| (name.into(), value.into()))
        .collect()
}

fn offsets_beyond(table: &TableStatus, ends: &[i64]) -> i64 {
    let ends = ends.iter().chain(std::iter::repeat(&0));
    table
        .offsets
        .iter()
        .zip(ends)
        .map(|(offset, end)| (offset - end).max(0))
        .sum()
}
