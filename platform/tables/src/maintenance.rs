//! Plans the maintenance of a table: which files to merge, and which snapshots to expire.

use crate::memory::file_bytes;

/// A file ends at this many rows, or at [`file_bytes`].
pub(crate) const FILE_ROWS: u32 = 1 << 20;

/// This many files of about one size are merged. A row is thus rewritten once for each factor of 8 that its file grows.
const MERGED_AT_ONCE: usize = 8;

/// The smallest class of files has those up to this size.
const TINY_BYTES: u64 = 64 << 10;

/// One merge writes about this much at most, so that new records do not wait long.
const MERGE_BYTES: u64 = 256 << 20;

/// This many of the newest snapshots are listed, and at most this many older ones. Each commit writes the whole list. It
/// has room for a week of one commit a minute, with their merges.
pub(crate) const RECENT_SNAPSHOTS: usize = 15_000;
const OLDER_SNAPSHOTS: i64 = 16;

/// The memory of a listed snapshot, and how many of the newest stay however short memory is.
pub(crate) const SNAPSHOT_BYTES: usize = 1600;
const RECENT_SNAPSHOTS_MIN: usize = 16;

/// The sizes of a data file that decide whether it is merged.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FileSize {
    pub bytes: u64,
    pub rows: u32,
    pub deleted: u32,
    /// Whether its deleted rows have to leave the table now.
    pub is_due: bool,
}

/// The indexes of the files to rewrite: those that are due or of which a third is deleted, and small ones of which there
/// are enough.
pub(crate) fn to_merge(files: &[FileSize]) -> Vec<usize> {
    let class = |file: &FileSize| {
        let is_small = file.bytes < file_bytes() as u64 / 2 && file.rows < FILE_ROWS / 2;
        is_small.then(|| (file.bytes / (TINY_BYTES / 8)).max(1).ilog(8) as usize)
    };
    let mut counts = [0; 8];
    files
        .iter()
        .filter_map(class)
        .for_each(|class| counts[class] += 1);
    let (mut chosen, mut bytes) = (Vec::new(), 0);
    for (at, file) in files.iter().enumerate() {
        let has_company = class(file).is_some_and(|class| counts[class] >= MERGED_AT_ONCE);
        // A tiny file waits for others, or each commit to a small table would be followed by a merge.
        let is_sparse = file.deleted >= file.rows.div_ceil(3) && file.bytes >= TINY_BYTES;
        if (has_company || is_sparse || file.is_due) && bytes < MERGE_BYTES {
            bytes +=
                file.bytes * u64::from(file.rows.saturating_sub(file.deleted)) / u64::from(file.rows.max(1));
            chosen.push(at);
        }
    }
    chosen
}

/// Which of the snapshots with these times stay listed. The first that stays was current `retention_ms` ago, or is the
/// table's first. Files go only when that one does, so thinning out those after it harms no query. The newest
/// snapshots may take `memory_bytes`.
pub(crate) fn kept_snapshots(
    times_ms: &[i64],
    now_ms: i64,
    retention_ms: i64,
    memory_bytes: usize,
) -> Vec<bool> {
    let recent = (memory_bytes / SNAPSHOT_BYTES).clamp(RECENT_SNAPSHOTS_MIN, RECENT_SNAPSHOTS);
    let first = times_ms
        .iter()
        .rposition(|time| *time <= now_ms.saturating_sub(retention_ms));
    let (first, mut last_ms) = (first.unwrap_or(0), i64::MIN);
    let keep = |(at, time): (usize, &i64)| {
        let is_recent = at + recent >= times_ms.len();
        let is_far = time.saturating_sub(last_ms) > retention_ms / OLDER_SNAPSHOTS;
        let stays = at >= first && (is_recent || is_far);
        if stays {
            last_ms = *time;
        }
        stays
    };
    times_ms.iter().enumerate().map(keep).collect()
}
