//! The last work for a table whose topic was deleted: it commits the records that it has read, and counts the rest as missed.

use klamm_client::Consumer;
use tokio::sync::watch;

use super::TableWriter;
use crate::external_catalog::ExternalCatalog;
use crate::head::TableEnv;
use crate::status_log::TableStatus;
use crate::table::Table;

/// How long this node may take to learn of a deletion that another broker has told of.
const METADATA_WAIT_MS: u64 = 500;

impl TableWriter<'_> {
    /// Does nothing while the topic exists. No error may have interrupted a change of the table.
    pub(super) fn commit_after_deletion(&mut self, table: &mut Table, consumer: &Consumer) {
        if !self.is_topic_deleted() {
            // The end of the writer cuts the pause short.
            drop(self.blocking.pause(METADATA_WAIT_MS));
        }
        if !self.is_topic_deleted() {
            return;
        }
        let lag = self.lag(table, consumer);
        self.status.iter_mut().for_each(|status| status.lag = lag);
        // After a rewind, the consumer may have followed another topic with the same name.
        if !table.is_pending() || table.progress.rewound != table.committed.rewound {
            return;
        }
        self.outlast_topic(|writer| {
            table.commit(writer)?;
            writer.report(table, consumer, None)?;
            let Some(options) = (writer.node.config.outside.as_ref()).filter(|_| !table.state.is_rebuilding)
            else {
                return Ok(());
            };
            let name = TableStatus::of(writer.spec).name();
            writer
                .blocking
                .wait(ExternalCatalog::new(options).copy(&name, table))?
        });
    }

    /// Does nothing while the topic exists.
    pub(super) fn count_lag_as_missed(&mut self) {
        let status = self.status.clone();
        let Some(status) = status.filter(|status| status.lag > 0 && self.is_topic_deleted()) else {
            return;
        };
        tracing::warn!(
            "the table of {} lacks {} offsets of its deleted topic",
            status.topic,
            status.lag
        );
        self.outlast_topic(|writer| {
            writer.publish(TableStatus {
                missed: status.missed + status.lag,
                diverged_ms: writer.now_ms(),
                lag: 0,
                ..status
            })
        });
    }

    /// Runs work although the writer has been ended with its topic.
    fn outlast_topic(&mut self, work: impl FnOnce(&mut Self) -> Result<(), String>) {
        let (_alive, never_ended) = watch::channel(());
        let ended = std::mem::replace(&mut self.blocking.ended, never_ended);
        self.outlasts_topic = true;
        if let Err(error) = work(self) {
            tracing::warn!(
                "the table of the deleted topic {} is not up to date: {error}",
                self.spec.topic
            );
        }
        self.outlasts_topic = false;
        self.blocking.ended = ended;
    }
}
