//! [`StandbyHold`]: keeps committed positions from their source until the cluster's standby has them too.
//!
//! After a failover, a source starts at the position in the last complete cut, so its system must not have deleted what
//! follows that. The link appends a *receipt* to a topic of the primary after each cut (`mirror/decisions/src/receipts.rs`).

use std::collections::VecDeque;
use std::time::Duration;

use klamm_client::admin::TimeSpec;
use klamm_client::{Admin, Cluster, Error};
use klamm_protocol::{ErrorCode, Str};
use klamm_support::clock::unix_ms;
use tokio::time::{Instant, timeout};

use crate::connector::SourceOffsets;

const RECEIPTS_TOPIC: Str = Str::from_static("__klamm_standby_receipts");

/// The next receipt may be for a cut from before a commit. The one after it cannot.
const RECEIPTS_NEEDED: i64 = 2;

/// How often the receipts are counted, and how long the source may wait for that.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The pause after a check has failed, and after one was denied, which brokers log.
const FAILED_PAUSE: Duration = Duration::from_secs(10);
const DENIED_PAUSE: Duration = Duration::from_secs(600);

/// The positions that wait. Pure.
#[derive(Default)]
struct HeldPositions {
    /// Those that were committed since the receipts were last counted.
    uncounted: SourceOffsets,
    /// Oldest first, with at most [`RECEIPTS_NEEDED`] entries.
    counted: VecDeque<CountedPositions>,
}

struct CountedPositions {
    /// The number of receipts at some time after their commit.
    receipts: i64,
    positions: SourceOffsets,
}

fn update_positions(positions: &mut SourceOffsets, later: &SourceOffsets) {
    for (partition, offset) in later.iter() {
        positions.set(partition.clone(), offset.clone());
    }
}

impl HeldPositions {
    fn is_empty(&self) -> bool {
        self.uncounted.is_empty() && self.counted.is_empty()
    }

    /// Takes the present number of receipts, and returns the positions that the standby has.
    fn on_receipts(&mut self, receipts: i64) -> SourceOffsets {
        let mut positions = std::mem::take(&mut self.uncounted);
        // The number is lower than before if the topic was created again.
        while let Some(last) = self.counted.pop_back_if(|last| last.receipts >= receipts) {
            positions.include(last.positions);
        }
        if !positions.is_empty() {
            self.counted.push_back(CountedPositions { receipts, positions });
        }
        let mut released = SourceOffsets::default();
        while let Some(first) = self
            .counted
            .pop_front_if(|first| receipts - first.receipts >= RECEIPTS_NEEDED)
        {
            update_positions(&mut released, &first.positions);
        }
        released
    }

    fn take_all(&mut self) -> SourceOffsets {
        let mut positions = std::mem::take(&mut self.uncounted);
        while let Some(last) = self.counted.pop_back() {
            positions.include(last.positions);
        }
        positions
    }
}

pub(super) struct StandbyHold {
    admin: Admin,
    /// A standby without a cut for this long is not waited for.
    age_max: Duration,
    held: HeldPositions,
    /// When a check last found a standby, or the task began; `None` if it found none. This bounds the wait while checks fail.
    standby_seen: Option<Instant>,
    check_due: Instant,
    /// Whether the last check has found only receipts that are too old.
    is_standby_late: bool,
}

impl StandbyHold {
    pub(crate) fn new(cluster: Cluster, age_max: Duration) -> StandbyHold {
        StandbyHold {
            admin: Admin::new(cluster),
            age_max,
            held: HeldPositions::default(),
            standby_seen: Some(Instant::now()),
            check_due: Instant::now(),
            is_standby_late: false,
        }
    }

    pub(crate) fn status_warning(&self) -> Option<String> {
        let warning = "the standby's last complete cut is older than klamm.standby.wait.ms, so a failover may leave a gap";
        self.is_standby_late.then(|| warning.to_owned())
    }

    pub(crate) fn has_positions(&self) -> bool {
        !self.held.is_empty()
    }

    /// Takes the positions of a commit, and returns those up to which the source's system may delete now.
    pub(crate) async fn on_commit(&mut self, positions: &SourceOffsets) -> SourceOffsets {
        update_positions(&mut self.held.uncounted, positions);
        let now = Instant::now();
        if self.has_positions() && now >= self.check_due && !self.age_max.is_zero() {
            self.check_due = now + CHECK_INTERVAL;
            let checked = timeout(CHECK_INTERVAL, self.count_receipts()).await;
            self.is_standby_late = matches!(checked, Ok(Ok(None)));
            match checked {
                Ok(Ok(Some(receipts))) => {
                    self.standby_seen = Some(now);
                    return self.held.on_receipts(receipts);
                }
                Ok(Ok(None) | Err(Error::NoTopic { .. })) => self.standby_seen = None,
                Ok(Err(error)) if error.code() == Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED) => {
                    self.standby_seen = None;
                    self.check_due = now + DENIED_PAUSE;
                }
                Ok(Err(_)) | Err(_) => self.check_due = now + FAILED_PAUSE,
            }
        }
        if self.standby_seen.is_some_and(|seen| now - seen < self.age_max) {
            return SourceOffsets::default();
        }
        self.held.take_all()
    }

    /// `None` if the last receipt is too old. Its age is in the topic, so a task that keeps restarting waits no longer.
    async fn count_receipts(&self) -> Result<Option<i64>, Error> {
        self.admin.topic(&RECEIPTS_TOPIC).await?;
        let age_ms = i64::try_from(self.age_max.as_millis()).unwrap_or(i64::MAX);
        let since = TimeSpec::Since(unix_ms().saturating_sub(age_ms).max(0));
        match self.receipt_offset(since).await? {
            Some(_) => self.receipt_offset(TimeSpec::Latest).await,
            None => Ok(None),
        }
    }

    async fn receipt_offset(&self, which: TimeSpec) -> Result<Option<i64>, Error> {
        let found = self.admin.offsets(&[((RECEIPTS_TOPIC, 0), which)].into()).await?;
        Ok(found.into_values().find_map(|found| found.offset))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_position_waits_for_two_receipts_also_if_their_topic_starts_again() {
        let mut held = HeldPositions::default();
        let steps = [
            (7, None),
            (7, None),
            (8, None),
            (9, Some(1)),
            (1, None),
            (2, None),
            (3, Some(4)),
            (9, Some(6)),
        ];
        for (position, (receipts, expected)) in steps.into_iter().enumerate() {
            held.uncounted.set(json!("log"), json!(position));
            let released = held.on_receipts(receipts);
            assert_eq!(
                released.get(&json!("log")).and_then(|found| found.as_i64()),
                expected
            );
            assert!(held.counted.len() <= 2);
        }
        held.uncounted.set(json!("other"), json!(1));
        let all = held.take_all();
        assert_eq!(
            Vec::from_iter(all.iter().map(|(_, offset)| offset.clone())),
            [7, 1]
        );
        assert!(held.is_empty());
    }
}
