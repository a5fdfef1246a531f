//! How many bytes a broker can still take, from the free space of its log directories.

use std::collections::BTreeMap;

use klamm_client::admin::DirDetails;
use klamm_protocol::Str;
use klamm_protocol::messages::describe_log_dirs::DescribeLogDirsResult;

/// Moves leave a tenth of each disk free, or half of its free space if that is less.
const HEADROOM: u64 = 10;

/// The bytes that a directory can still take. Brokers before Kafka 3.3 do not report this.
fn dir_capacity(dir: &DescribeLogDirsResult) -> Option<u64> {
    let free = u64::try_from(dir.usable_bytes).ok()?;
    let total = u64::try_from(dir.total_bytes).ok()?;
    Some(free - (total / HEADROOM).min(free / 2))
}

/// The bytes that a broker can still take in the directories that work and are not cordoned. `replica_sizes` has the sizes
/// of the partitions that it could get.
///
/// Directories on one file system count once. A replica lies on one disk, which the broker chooses without knowing its size,
/// among those with at least half of the most free space. So if the largest replica fits on each of those, all disks count,
/// each but the roomiest less that replica. Otherwise only the fullest of those counts. A broker without `details` may choose
/// any disk.
pub(crate) fn broker_capacity(
    dirs: &[DescribeLogDirsResult],
    details: &BTreeMap<Str, DirDetails>,
    replica_sizes: impl Iterator<Item = u64>,
) -> u64 {
    let is_open = |dir: &&DescribeLogDirsResult| dir.error_code.is_none() && !dir.is_cordoned;
    let mut by_file_system = BTreeMap::new();
    for dir in dirs.iter().filter(is_open) {
        let Some(capacity) = dir_capacity(dir) else {
            continue;
        };
        let file_system = details.get(&dir.log_dir).map(|details| details.file_system);
        let known = by_file_system.entry(file_system).or_insert(capacity);
        *known = capacity.min(*known);
    }
    let mut capacities = Vec::from_iter(by_file_system.into_values());
    capacities.sort_unstable();
    let Some(roomiest) = capacities.pop() else {
        return if dirs.iter().any(|dir| is_open(&dir)) {
            u64::MAX
        } else {
            0
        };
    };
    let total = capacities.iter().copied().fold(roomiest, u64::saturating_add);
    // A replica that exceeds all disks together never comes here.
    let gap = replica_sizes.filter(|size| *size < total).max().unwrap_or(0);
    // The broker compares free space, of which these are only a part.
    let smallest_chosen = capacities
        .iter()
        .copied()
        .find(|capacity| *capacity >= roomiest / 4);
    if let Some(smallest) = smallest_chosen.filter(|smallest| *smallest < gap) {
        return smallest;
    }
    let others = capacities.iter().map(|capacity| capacity.saturating_sub(gap));
    others.fold(roomiest, u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use klamm_protocol::ErrorCode;

    use super::*;

    /// A directory on a disk of 1,000 GiB. Its name is the number of that disk.
    fn dir(free_gib: i64, disk: i32) -> DescribeLogDirsResult {
        DescribeLogDirsResult {
            log_dir: disk.to_string().into(),
            total_bytes: 1000 << 30,
            usable_bytes: free_gib << 30,
            ..DescribeLogDirsResult::default()
        }
    }

    fn capacity_gib(dirs: &[DescribeLogDirsResult], replicas_gib: &[u64]) -> u64 {
        let details = dirs.iter().map(|dir| {
            let details = DirDetails {
                file_system: dir.log_dir.parse().unwrap(),
                ..DirDetails::default()
            };
            (dir.log_dir.clone(), details)
        });
        broker_capacity(dirs, &details.collect(), replicas_gib.iter().map(|gib| gib << 30)) >> 30
    }

    #[test]
    fn all_disks_count_and_a_full_one_limits_nothing() {
        assert_eq!(capacity_gib(&[dir(900, 0), dir(900, 1), dir(0, 2)], &[]), 1600);
    }

    #[test]
    fn directories_count_once_on_one_file_system_and_without_details() {
        assert_eq!(capacity_gib(&[dir(600, 0), dir(601, 0)], &[]), 500);
        let of_kafka = broker_capacity(&[dir(600, 0), dir(700, 1)], &BTreeMap::new(), [].into_iter());
        assert_eq!(of_kafka >> 30, 500);
    }

    #[test]
    fn a_replica_has_to_fit_on_one_disk() {
        let dirs = [dir(600, 0), dir(500, 1)];
        assert_eq!(capacity_gib(&dirs, &[10, 450]), 400);
        // Three of 280 GiB are less than the 900 GiB of both disks, but each disk takes only one.
        assert_eq!(capacity_gib(&dirs, &[280]), 620);
        assert_eq!(capacity_gib(&dirs, &[10, 5000]), 890);
    }

    #[test]
    fn closed_and_unmeasured_directories_neither_add_capacity_nor_limit_it() {
        let [mut cordoned, mut failed, mut unmeasured] = [dir(700, 1), dir(500, 2), dir(0, 3)];
        cordoned.is_cordoned = true;
        failed.error_code = ErrorCode::KAFKA_STORAGE_ERROR;
        unmeasured.usable_bytes = -1;
        let dirs = [cordoned, failed, unmeasured, dir(900, 0)];
        assert_eq!(capacity_gib(&dirs[..2], &[]), 0);
        assert_eq!(capacity_gib(&dirs[..3], &[]), u64::MAX >> 30);
        assert_eq!(capacity_gib(&dirs, &[]), 800);
    }
}
