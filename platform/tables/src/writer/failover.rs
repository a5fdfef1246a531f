//! Finds where a failover has parted the topic from what its table has read, and returns the table there.

use klamm_client::admin::TimeSpec;
use klamm_client::key_generations::{KeyGenerations, parse_rewind};
use klamm_client::{Consumer, Error};
use klamm_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
use klamm_protocol::standby::REWIND;

use super::TableWriter;
use crate::head::TableEnv;
use crate::state::Inconsistency;
use crate::table::Table;

const READ_COMMITTED: i8 = 1;

impl TableWriter<'_> {
    /// Undoes the records that a failover has set aside or aborted. The consumer would not notice if as many others have taken
    /// their offsets, and a sync must not succeed before it has.
    pub(super) fn follow_failover(
        &mut self,
        table: &mut Table,
        consumer: &mut Consumer,
    ) -> Result<(), String> {
        if table.committed.offsets.is_empty() {
            return Ok(());
        }
        let configs = self.topic_configs()?;
        let Some(rewind) = configs.get(REWIND).filter(|rewind| !rewind.is_empty()) else {
            return Ok(());
        };
        let is_compacted = configs
            .get("cleanup.policy")
            .is_some_and(|policy| policy.contains("compact"));
        let starts = self.offsets(TimeSpec::Earliest)?;
        let history = self.complete_history(rewind)?;
        let mut ends = table.progress.offsets.clone();
        let mut truncations = Vec::new();
        let mut can_roll_back = true;
        for (partition, (index, start)) in (0..).zip(starts.iter().copied().enumerate()) {
            let offset = ends[index];
            let epoch = table.progress.epochs[index];
            // A later truncation is an ordinary loss, and the table may have the only copy of those records.
            if offset == 0 || rewind_epoch(rewind, index).is_some_and(|rewound| epoch >= rewound) {
                continue;
            }
            let (cut, cut_epoch) = self.resume_at(partition, offset, epoch, false)?;
            if cut < offset {
                truncations.push((index, (cut, cut_epoch)));
            } else if (history.as_ref())
                .is_some_and(|history| history.last_cut(&self.spec.topic, partition) < Some(offset))
            {
                // There were only drills and switches since, which end no transaction in another way.
                continue;
            }
            if cut > start {
                ends[index] = self.first_aborted_across(partition, cut)?.max(start);
            } else if cut < offset {
                // The log no longer shows the cut. A compacted one may have been copied again, and retention may have passed it.
                ends[index] = cut;
                // A topic that the standby lacked starts again at 0, and its table may be all that is left of it.
                can_roll_back &= !is_compacted && cut > 0;
                if start > 0 {
                    table.report(Inconsistency::SetAside);
                }
            }
        }
        if ends == table.progress.offsets {
            return Ok(());
        }
        if can_roll_back && table.roll_back(&ends, &starts, self)? {
            let topic = &self.spec.topic;
            tracing::warn!(
                "the table of {topic} returns to the failover's cut; `klamm lost` has the later records"
            );
        } else {
            table.report(Inconsistency::SetAside);
            for (index, resumed) in truncations {
                table.rewind(index, resumed, self.now_ms());
            }
        }
        for (partition, offset) in (0..).zip(&table.progress.offsets) {
            consumer.seek(&self.spec.topic, partition, *offset);
        }
        self.check_topic()?;
        table.commit(self)
    }

    /// The cluster's history of failovers, unless a link of 0.4.0 has made this rewind.
    fn complete_history(&self, rewind: &str) -> Result<Option<KeyGenerations>, String> {
        let generation = parse_rewind(rewind).map_or(0, |(generation, _)| generation);
        let history = self.blocking.call(KeyGenerations::read(&self.cluster))?;
        Ok(history.filter(|history| history.complete_to() >= generation && history.covers(&self.spec.topic)))
    }

    /// Where the first aborted transaction begins that was open at `cut`; without one, `cut`. The old primary may have
    /// committed it.
    fn first_aborted_across(&self, partition: i32, cut: i64) -> Result<i64, String> {
        let topic = &self.spec.topic;
        let request = FetchRequest {
            max_bytes: 1,
            isolation_level: READ_COMMITTED,
            topics: vec![FetchTopic {
                topic: topic.clone(),
                partitions: vec![FetchPartition {
                    partition,
                    fetch_offset: cut,
                    partition_max_bytes: 1,
                    ..Default::default()
                }],
                ..Default::default()
            }],
            ..Default::default()
        };
        let call = || async {
            let what = || format!("checking {topic}-{partition}");
            let leader = self.cluster.leader(topic, partition).await?;
            let response = self.cluster.call(leader, &request).await?;
            Error::check(what, response.error_code, None)?;
            let mut first = cut;
            for found in response.responses.into_iter().flat_map(|topic| topic.partitions) {
                Error::check(what, found.error_code, None)?;
                let aborted = found.aborted_transactions.iter().flatten();
                first = aborted.fold(first, |first, one| first.min(one.first_offset));
            }
            Ok(first)
        };
        self.blocking.call(self.cluster.retrying(call))
    }
}

/// The leader epoch that began with a partition's rewind. The setting is `GENERATION:TOPIC-ID:END@EPOCH,END@EPOCH,...`.
fn rewind_epoch(rewind: &str, partition: usize) -> Option<i32> {
    let (_, epoch) = rewind.split(',').nth(partition)?.split_once('@')?;
    epoch.parse().ok()
}
