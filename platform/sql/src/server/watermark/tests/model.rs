//! The rules of event time in docs/use/sql.md, as a model that shares no code with the engine.
//!
//! It sees only what producers write, and when. So it cannot know whether the engine has noticed an idle partition before
//! that partition's next row, nor always whether a row was still ahead of the clock when the engine read it. It gives
//! bounds for that: the rows that have to be late, and those that may be.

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
    pub(crate) fn is_ahead(&self) -> bool {
        self.time_ms > self.clock_ms
    }
}

/// A row of a stream, with the state of its source partition when it was written.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Row {
    pub upload: Upload,
    /// The least and the greatest time that the partition itself can have had.
    pub partition_min_ms: i64,
    pub partition_max_ms: i64,
    /// The greatest time that it can have counted as, while it was idle or not.
    pub followed_ms: i64,
}

/// When queries read what producers write.
#[derive(Clone, Copy)]
pub(crate) struct QueryRun {
    pub start_ms: i64,
    /// By then, they have found all partitions idle.
    pub settled_ms: i64,
    pub end_ms: i64,
    /// Whether they have read all that is written whenever the clock reaches a row that was ahead of it.
    pub is_prompt: bool,
    /// Whether the last query reads another one's result. Any row may be the last one of a partition there.
    pub is_chained: bool,
}

#[derive(Clone)]
struct Partition {
    min_ms: i64,
    max_ms: i64,
    moved_at_ms: i64,
    followed_ms: i64,
    /// The times of the rows ahead of the clock that no ordinary row has followed.
    ahead_ms: Vec<i64>,
}

impl Partition {
    fn may_reach(&mut self, time_ms: i64) {
        self.max_ms = self.max_ms.max(time_ms);
        self.followed_ms = self.followed_ms.max(time_ms);
    }

    /// Rule 1
    fn add(&mut self, upload: Upload, run: QueryRun) {
        if upload.is_ahead() {
            self.ahead_ms.push(upload.time_ms);
            if !run.is_prompt && upload.time_ms <= run.end_ms {
                self.may_reach(upload.time_ms);
            }
            return;
        }
        self.ahead_ms.clear();
        if upload.time_ms > self.min_ms {
            self.min_ms = upload.time_ms;
            self.moved_at_ms = upload.clock_ms;
            self.may_reach(upload.time_ms);
        }
    }
}

/// The source partitions of one query.
pub(crate) struct Sources {
    partitions: BTreeMap<(&'static str, i32), Partition>,
    pub rows: Vec<Row>,
    run: QueryRun,
}

impl Sources {
    /// `uploads` has the rows that pass the query's filters.
    pub(crate) fn new(
        topics: &[&'static str],
        partitions: i32,
        uploads: &[Upload],
        run: QueryRun,
    ) -> Sources {
        let empty = || Partition {
            min_ms: i64::MIN,
            max_ms: i64::MIN,
            moved_at_ms: run.start_ms,
            followed_ms: i64::MIN,
            ahead_ms: Vec::new(),
        };
        let all = topics
            .iter()
            .flat_map(|topic| (0..partitions).map(move |partition| ((*topic, partition), empty())));
        let mut sources = Sources {
            partitions: all.collect(),
            rows: Vec::new(),
            run,
        };
        for &upload in uploads.iter().filter(|upload| topics.contains(&upload.topic)) {
            sources.advance_clock(upload.clock_ms);
            let partition = sources
                .partitions
                .get_mut(&(upload.topic, upload.partition))
                .unwrap();
            sources.rows.push(Row {
                upload,
                partition_min_ms: partition.min_ms,
                partition_max_ms: partition.max_ms,
                followed_ms: partition.followed_ms,
            });
            partition.add(upload, run);
        }
        sources.advance_clock(run.end_ms);
        // Rule 1: a partition's last row counts once the clock has reached it, which the query needs time to notice.
        for partition in sources.partitions.values_mut() {
            let last_ms = partition.ahead_ms.last().copied();
            let reached_ms = last_ms.filter(|last_ms| *last_ms <= run.settled_ms - 3 * IDLE_MS);
            partition.min_ms = partition.min_ms.max(reached_ms.unwrap_or(i64::MIN));
        }
        sources
    }

    /// Rules 1 and 4, as early as they can apply.
    fn advance_clock(&mut self, clock_ms: i64) {
        for partition in self.partitions.values_mut() {
            let reached = partition.ahead_ms.iter().filter(|time_ms| **time_ms <= clock_ms);
            partition.may_reach(reached.copied().max().unwrap_or(i64::MIN));
        }
        let results = self.rows.iter().filter(|_| self.run.is_chained);
        let reached = results.map(|row| row.upload.time_ms).filter(|ms| *ms <= clock_ms);
        let leading_ms = reached.fold(self.leading_ms(|partition| partition.max_ms), i64::max);
        for partition in self.partitions.values_mut() {
            if clock_ms - partition.moved_at_ms >= IDLE_MS {
                partition.followed_ms = partition.followed_ms.max(leading_ms.min(clock_ms - IDLE_MS));
            }
        }
    }

    fn leading_ms(&self, time_of: fn(&Partition) -> i64) -> i64 {
        self.partitions.values().map(time_of).max().unwrap()
    }

    /// The least time that a row's partition has in the end.
    pub(crate) fn partition_min_ms(&self, row: &Row) -> i64 {
        self.partitions[&(row.upload.topic, row.upload.partition)].min_ms
    }

    /// The greatest time that a row's partition has in the end.
    pub(crate) fn partition_max_ms(&self, row: &Row) -> i64 {
        self.partitions[&(row.upload.topic, row.upload.partition)].max_ms
    }

    /// The least time of a partition that has all rows of a key.
    pub(crate) fn key_ms(&self, k: i64) -> i64 {
        let rows = self
            .rows
            .iter()
            .map(|row| row.upload)
            .filter(|row| row.k == k && !row.is_ahead());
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

    /// Rule 3: each window has to close up to this time.
    pub(crate) fn watermark_min_ms(&self) -> i64 {
        let leading_ms = self.leading_ms(|partition| partition.min_ms);
        let followed_ms = leading_ms.min(self.run.settled_ms - IDLE_MS);
        self.partitions
            .values()
            .map(|partition| partition.min_ms.max(followed_ms))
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
        if self.partition_min_ms >= closes_ms && path.is_direct {
            // Rule 2
            Fate::IsLate
        } else if self.partition_max_ms >= closes_ms || self.followed_ms >= closes_ms && !has_own_windows {
            // Rule 3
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
