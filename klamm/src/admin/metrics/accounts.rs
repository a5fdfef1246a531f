//! The metrics of the parts' accounts, also under the names that Kafka Connect's have in the JMX exporter.

use std::fmt;

use klamm_monitoring::account::LeftOut;
use klamm_support::clock::unix_ms;

use super::{MetricWriter, SERIES_MAX};
use crate::admin::accounts::{PartAccounts, PartKind, TaskAccount};

impl MetricWriter<'_> {
    pub(super) fn accounts(&mut self, all: &[TaskAccount]) -> fmt::Result {
        let now_ms = unix_ms();
        let mut tasks = Vec::from_iter(all.iter().filter(|one| one.records.total() > 0));
        tasks.sort_by_cached_key(|one| one.records.recent_losses(now_ms).next().is_none());
        tasks.truncate(SERIES_MAX);
        let readers = || tasks.iter().filter(|one| one.part != PartKind::Group);
        let help = "Records that a task of a source, query, sink, table or mirror has read. Every node reports all connectors and mirrors.";
        let read = readers().map(|one| (task_labels(one), one.records.read));
        self.counters("klamm_records_read", help, read)?;
        let written = readers().map(|one| (task_labels(one), one.records.written));
        self.counters(
            "klamm_records_written",
            "Records that such a task has written.",
            written,
        )?;
        let left_out = tasks.iter().flat_map(|one| {
            one.records.left_out.iter().map(|records| {
                let mut labels = task_labels(one);
                labels.extend(reason_labels(records));
                (labels, records.count)
            })
        });
        let help = "Records that such a task or a group has left out, by `reason`. The `kind` is meant, tolerated or lost.";
        self.counters("klamm_records_left_out", help, left_out)?;
        let losses = Vec::from_iter(
            PartAccounts::sum(all, now_ms)
                .recent_losses(now_ms)
                .take(SERIES_MAX),
        );
        let losses = losses.iter().map(|loss| {
            let mut labels = vec![("part", loss.part.name()), ("name", loss.name.as_str())];
            labels.extend(reason_labels(&loss.records));
            (labels, loss.records.count)
        });
        let help = "Records that a part has lost or skipped for a `reason`, for a day after the latest one.";
        self.gauges("klamm_records_recent_loss", help, losses)
    }

    /// As in Kafka Connect, a worker reports only its own tasks.
    #[cfg(feature = "connect")]
    pub(crate) fn connect_tasks(&mut self) -> fmt::Result {
        use klamm_connect::worker::{TaskAccount, task_accounts};
        use klamm_monitoring::account::ReasonKind;

        /// The name of a metric after `kafka_connect_`, and its value for the tasks that have it.
        type TaskMetric = (&'static str, fn(&TaskAccount) -> Option<u64>);

        fn skipped(task: &TaskAccount) -> u64 {
            task.records.count_of(ReasonKind::Tolerated)
        }

        fn last_error_ms(task: &TaskAccount) -> u64 {
            let all = task.records.left_out.iter();
            let skips = all.filter(|records| records.kind == ReasonKind::Tolerated);
            let at_ms = skips
                .map(|records| records.at_ms)
                .fold(task.errors.fatal_ms, i64::max);
            at_ms.unsigned_abs()
        }

        let metrics: [TaskMetric; 12] = [
            ("task_error_total_records_skipped", |task| Some(skipped(task))),
            ("task_error_total_record_errors", |task| {
                Some(skipped(task) + task.errors.fatal)
            }),
            ("task_error_total_record_failures", |task| {
                Some(skipped(task) + task.errors.fatal)
            }),
            ("task_error_total_errors_logged", |task| Some(task.errors.logged)),
            ("task_error_total_retries", |task| Some(task.errors.retries)),
            ("task_error_deadletterqueue_produce_requests", |task| {
                Some(task.errors.dead_letters)
            }),
            ("task_error_deadletterqueue_produce_failures", |task| {
                Some(task.errors.dead_letter_failures)
            }),
            ("task_error_last_error_timestamp", |task| {
                Some(last_error_ms(task))
            }),
            ("sink_task_sink_record_read_total", |task| {
                task.is_sink.then_some(task.records.read)
            }),
            ("sink_task_sink_record_send_total", |task| {
                task.is_sink.then_some(task.records.written)
            }),
            ("source_task_source_record_poll_total", |task| {
                (!task.is_sink).then_some(task.records.read)
            }),
            ("source_task_source_record_write_total", |task| {
                (!task.is_sink).then_some(task.records.written)
            }),
        ];
        let mut tasks = task_accounts();
        tasks.retain(|task| task.is_local);
        tasks.sort_by_key(|task| std::cmp::Reverse(last_error_ms(task)));
        tasks.truncate(SERIES_MAX);
        for (name, value) in metrics.into_iter().filter(|_| !tasks.is_empty()) {
            let rows = tasks.iter().filter_map(|task| {
                let labels = [
                    ("connector", task.connector.clone()),
                    ("task", task.task.to_string()),
                ];
                Some((labels, value(task)?))
            });
            self.gauges(&format!("kafka_connect_{name}"), "As in Kafka.", rows)?;
        }
        Ok(())
    }
}

fn task_labels(one: &TaskAccount) -> Vec<(&'static str, &str)> {
    vec![
        ("part", one.part.name()),
        ("name", &one.name),
        ("task", &one.task),
    ]
}

fn reason_labels(records: &LeftOut) -> [(&'static str, &str); 2] {
    [("reason", &records.reason), ("kind", records.kind.name())]
}
