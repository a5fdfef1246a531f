//! The rules of event time in docs/use/sql.md, as a model that shares no code with the engine.
//!
//! It sees only what producers write, and when. So it cannot know whether the engine has noticed an idle partition before
//! that partition's next row. It gives bounds for that: the rows that have to be late, and those that may be.

use std::collections::BTreeMap;

pub(crate) const IDLE_MS: i64 = 30_000;
pub(crate) const DAY_MS: i64 = 86_400_000;

/// A record, as its producer writes it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Upload {
    pub clock_ms: i64,
    pub topic: &'static str,
    pub partition: i32,
    pub k: i64,
    pub g: i64,
    /// Unique.
    pub id: i64,
    pub time_ms: i64,
    pub is_deletion: bool,
}

impl Upload {
    fn is_far_future(&self) -> bool {
        self.time_ms > self.clock_ms + DAY_MS
    }
}

/// A row of a stream, with the state of its source partition when it was written.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Row {
    pub upload: Upload,
    /// The partition's own time.
    pub partition_ms: i64,
    /// The greatest time that it can have counted as, while it was idle or not.
    pub followed_ms: i64,
}

#[derive(Clone, Copy)]
struct Partition {
    time_ms: i64,
    moved_at_ms: i64,
    followed_ms: i64,
}

/// The source partitions of one query.
pub(crate) struct Sources {
    partitions: BTreeMap<(&'static str, i32), Partition>,
    pub rows: Vec<Row>,
    clock_ms: i64,
}

impl Sources {
    /// `uploads` has the rows that pass the query's filters. The query runs from `start_ms` to `end_ms`.
    pub(crate) fn new(
        topics: &[&'static str],
        partitions: i32,
        uploads: &[Upload],
        start_ms: i64,
        end_ms: i64,
    ) -> Sources {
        let empty = Partition {
            time_ms: i64::MIN,
            moved_at_ms: start_ms,
            followed_ms: i64::MIN,
        };
        let all = topics
            .iter()
            .flat_map(|topic| (0..partitions).map(move |partition| ((*topic, partition), empty)));
        let mut sources = Sources {
            partitions: all.collect(),
            rows: Vec::new(),
            clock_ms: end_ms,
        };
        for &upload in uploads.iter().filter(|upload| topics.contains(&upload.topic)) {
            sources.follow_leader(upload.clock_ms);
            let partition = sources
                .partitions
                .get_mut(&(upload.topic, upload.partition))
                .unwrap();
            sources.rows.push(Row {
                upload,
                partition_ms: partition.time_ms,
                followed_ms: partition.followed_ms,
            });
            // Rule 1
            if upload.time_ms > partition.time_ms && !upload.is_far_future() {
                partition.time_ms = upload.time_ms;
                partition.moved_at_ms = upload.clock_ms;
                partition.followed_ms = partition.followed_ms.max(upload.time_ms);
            }
        }
        sources.follow_leader(end_ms);
        sources
    }

    /// Rule 4, as early as it can apply.
    fn follow_leader(&mut self, clock_ms: i64) {
        let lead_ms = |partition: &Partition| partition.time_ms.saturating_sub(partition.moved_at_ms).max(0);
        let others_lead_ms = self.partitions.values().map(lead_ms).max().unwrap();
        let leading_ms = self.leading_ms();
        for partition in self.partitions.values_mut() {
            let lead_ms = if partition.time_ms == i64::MIN {
                others_lead_ms
            } else {
                lead_ms(partition)
            };
            if clock_ms - partition.moved_at_ms >= IDLE_MS {
                partition.followed_ms = partition
                    .followed_ms
                    .max(leading_ms.min(clock_ms + lead_ms - IDLE_MS));
            }
        }
    }

    fn leading_ms(&self) -> i64 {
        self.partitions
            .values()
            .map(|partition| partition.time_ms)
            .max()
            .unwrap()
    }

    pub(crate) fn partition_ms(&self, row: &Row) -> i64 {
        self.partitions[&(row.upload.topic, row.upload.partition)].time_ms
    }

    /// The least time of a partition that has all rows of a key.
    pub(crate) fn key_ms(&self, k: i64) -> i64 {
        let rows = self
            .rows
            .iter()
            .map(|row| row.upload)
            .filter(|row| row.k == k && !row.is_far_future());
        rows.map(|row| row.time_ms).max().unwrap_or(i64::MIN)
    }

    /// Rule 3: no window may close beyond this time.
    pub(crate) fn watermark_max_ms(&self) -> i64 {
        self.partitions
            .values()
            .map(|partition| partition.followed_ms)
            .min()
            .unwrap()
    }

    /// Rule 3: each window has to close up to this time, if the query has had all partitions idle at `settled_ms`.
    pub(crate) fn watermark_min_ms(&self, settled_ms: i64) -> i64 {
        assert!(settled_ms <= self.clock_ms);
        let followed_ms = self.leading_ms().min(settled_ms - IDLE_MS);
        self.partitions
            .values()
            .map(|partition| partition.time_ms.max(followed_ms))
            .min()
            .unwrap()
    }
}

/// What may become of a row in one of its windows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Counts,
    MayBeLate,
    IsLate,
}

/// How a window gets its rows.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Path {
    /// Whether no join or other query comes before it.
    pub is_direct: bool,
    /// Whether it groups by the key of its source.
    pub is_keyed: bool,
}

impl Row {
    /// `closes_ms` is the end of the window plus its grace period.
    pub(crate) fn fate(&self, closes_ms: i64, path: Path, all: &[Row]) -> Fate {
        let is_elsewhere =
            |other: &Row| other.upload.k == self.upload.k && other.upload.partition != self.upload.partition;
        // Rule 4
        let has_own_windows = path.is_keyed && !all.iter().any(is_elsewhere);
        if self.partition_ms >= closes_ms {
            // Rule 2, or rule 3
            if path.is_direct {
                Fate::IsLate
            } else {
                Fate::MayBeLate
            }
        } else if self.followed_ms >= closes_ms && !has_own_windows {
            Fate::MayBeLate
        } else {
            Fate::Counts
        }
    }
}

/// Rules 5 and 6: the row of a table's key at a time, if each partition is in the order of time.
pub(crate) fn row_at(uploads: &[Upload], topic: &str, k: i64, time_ms: i64) -> Option<Upload> {
    let changes = uploads
        .iter()
        .filter(|change| change.topic == topic && change.k == k && change.time_ms <= time_ms);
    changes
        .max_by_key(|change| change.time_ms)
        .copied()
        .filter(|change| !change.is_deletion)
}
