//! Takes the place of `table` in a build without tables. It cannot list those of the cluster, so it must not replace one.

use klamm_client::Admin;
use klamm_client::admin::ConfigChange;
use klamm_mirror_shell::findings::{Findings, MissingKind};
use klamm_protocol::Uuid;

use super::{RestoredTopic, TopicPlan};
use crate::commands::restore::tables;

#[derive(Default)]
pub(crate) struct TablePlan {
    pub line: Option<String>,
}

pub(crate) async fn plan(_: &Admin, plans: &mut [TopicPlan<'_>], findings: &mut Findings) {
    for plan in plans
        .iter()
        .filter(|plan| tables::mode(plan.topic.original).is_some())
    {
        let line = format!(
            "the Iceberg table of {} is switched off, as this build of klamm has no tables",
            plan.topic.name
        );
        findings.notes(MissingKind::Tables, [line]);
    }
}

impl TablePlan {
    pub(crate) fn changes(&self, _: &RestoredTopic<'_>, _: Uuid) -> Vec<ConfigChange> {
        Vec::new()
    }
}
