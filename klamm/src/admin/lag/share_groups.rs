//! Requests the queues and the lag of the share groups that this broker coordinates.
//!
//! Each group costs a few requests. A scrape asks for as many groups as it has time for, and the next one goes on with
//! those that were left out. Meanwhile they have the figures in their [`QueueCache`].

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_broker::control_plane::metrics::MetricsSnapshot;
use klamm_client::{Admin, Cluster};
use klamm_protocol::Str;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::queue_cache::{QueueCache, QueueReport};

/// How long a broker may take to respond, and for how long a scrape begins to ask for further groups.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);

/// How many groups are requested at once.
const GROUPS_AT_ONCE: usize = 200;

/// What a coordinator remembers about its share groups between scrapes.
#[derive(Default)]
pub(crate) struct ShareLags {
    caches: BTreeMap<Str, QueueCache>,
    /// The group that was requested last.
    last_requested: Option<Str>,
}

impl ShareLags {
    /// Adds the queues and the lag of the share groups to the snapshot.
    pub(crate) async fn complete(
        &mut self,
        cluster: Option<&Cluster>,
        snapshot: &mut MetricsSnapshot,
        now_ms: i64,
    ) {
        let reports = match cluster {
            Some(cluster) => self.request_reports(cluster, self.request_order(snapshot)).await,
            None => BTreeMap::new(),
        };
        self.add_reports(snapshot, reports, now_ms);
    }

    /// All share groups, beginning after the one that was requested last.
    fn request_order(&self, snapshot: &MetricsSnapshot) -> Vec<Str> {
        let mut groups = Vec::from_iter(share_groups(snapshot).map(|(_, id)| id));
        groups.sort_unstable();
        let requested = groups.partition_point(|id| Some(id) <= self.last_requested.as_ref());
        groups.rotate_left(requested);
        groups
    }

    /// A group is left out if its turn, or its positions, do not come in time.
    async fn request_reports(&mut self, cluster: &Cluster, groups: Vec<Str>) -> BTreeMap<Str, QueueReport> {
        let last_start = Instant::now() + REQUEST_TIMEOUT;
        let mut waiting = groups.into_iter();
        let mut requests = JoinSet::new();
        let mut reports = BTreeMap::new();
        loop {
            while requests.len() < GROUPS_AT_ONCE
                && Instant::now() < last_start
                && let Some(id) = waiting.next()
            {
                self.last_requested = Some(id.clone());
                requests.spawn(request_report(Admin::new(cluster.clone()), id));
            }
            match requests.join_next().await {
                Some(response) => reports.extend(response.ok().flatten()),
                None => return reports,
            }
        }
    }

    /// A group's cache fills the gaps of its report, and is dropped once the snapshot no longer has the group.
    fn add_reports(
        &mut self,
        snapshot: &mut MetricsSnapshot,
        mut reports: BTreeMap<Str, QueueReport>,
        now_ms: i64,
    ) {
        let mut caches = std::mem::take(&mut self.caches);
        let groups: Vec<(usize, Str)> = share_groups(snapshot).collect();
        for (at, id) in groups {
            let mut cache = caches.remove(&id).unwrap_or_default();
            let report = reports.remove(&id);
            snapshot.unreported_share_groups += usize::from(report.is_none());
            let report = cache.complete(report, now_ms);
            for (topic_partition, position) in report.positions {
                let queue = report.queues.get(&topic_partition).copied();
                if let Some(queue) = queue {
                    snapshot.add_share_queue(at, &topic_partition.0, queue, now_ms);
                }
                // If the leader gives no age, the record at the start offset has to tell it. Without a status, that
                // record may be a delayed one, but a false alarm is better than none.
                if queue.is_none_or(|queue| queue.due_age_ms.is_none()) {
                    let records = position.lag.and_then(|lag| u64::try_from(lag).ok());
                    snapshot.add_share_offset(at, topic_partition, position.start_offset, records);
                }
            }
            if cache.is_unknown(now_ms) {
                snapshot.unknown_queues.push(id.clone());
            }
            self.caches.insert(id, cache);
        }
    }
}

/// The ids of the share groups, with their indexes in the metrics snapshot.
pub(crate) fn share_groups(snapshot: &MetricsSnapshot) -> impl Iterator<Item = (usize, Str)> {
    let groups = snapshot.groups.iter().enumerate();
    groups
        .filter(|(_, group)| group.kind == "share")
        .map(|(at, group)| (at, group.id.clone()))
}

async fn request_report(admin: Admin, id: Str) -> Option<(Str, QueueReport)> {
    let positions = timeout(REQUEST_TIMEOUT, admin.share_positions(&id))
        .await
        .ok()?
        .ok()?;
    let queues = admin.share_queues(&id, &positions, REQUEST_TIMEOUT).await;
    Some((id, QueueReport { positions, queues }))
}

#[cfg(test)]
mod tests {
    use klamm_broker::control_plane::metrics::GroupMetrics;

    use super::*;

    fn with_share_groups(count: usize) -> MetricsSnapshot {
        let mut snapshot = MetricsSnapshot::default();
        snapshot
            .groups
            .extend((0..count).rev().map(|number| GroupMetrics {
                id: format!("{number:04}").into(),
                state: "Stable",
                kind: "share",
                members: 1,
                lags: Vec::new(),
            }));
        snapshot
    }

    #[test]
    fn a_scrape_goes_on_with_the_groups_that_the_last_one_left_out() {
        let lags = ShareLags {
            last_requested: Some("0199".into()),
            ..ShareLags::default()
        };
        let order = lags.request_order(&with_share_groups(2_000));
        assert_eq!((order.len(), &*order[0], &*order[1_999]), (2_000, "0200", "0199"));
    }

    #[test]
    fn groups_without_a_report_are_counted_and_then_named() {
        let mut lags = ShareLags::default();
        for (now_ms, unknown) in [(0, 0), (60_000, 1_999)] {
            let mut snapshot = with_share_groups(2_000);
            let reports = [("0007".into(), QueueReport::default())];
            lags.add_reports(&mut snapshot, reports.into(), now_ms);
            assert_eq!(snapshot.unreported_share_groups, 1_999);
            assert_eq!(snapshot.unknown_queues.len(), unknown);
        }
    }
}
