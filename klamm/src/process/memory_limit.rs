//! Finds the memory limit of this process, and sizes the budget of the platform's services by it.

use std::path::{Path, PathBuf};

use klamm_http::Limits;
use klamm_support::memory;

/// In cgroups v1, a group without a limit has a number close to 2⁶³.
const UNLIMITED_BYTES: u64 = 1 << 60;

/// Sets the budget from `configured_bytes`, or from the cgroup if that is 0. `only_service` is the one that runs
/// without a broker.
pub(crate) fn apply(configured_bytes: u64, only_service: Option<&str>) {
    let configured = (configured_bytes > 0).then_some((configured_bytes, memory::SETTING));
    let Some((bytes, source)) = configured.or_else(|| Some((cgroup_limit(Path::new("/"))?, "the cgroup")))
    else {
        return;
    };
    let limit_bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
    memory::set_limit(limit_bytes, only_service);
    memory::measure_pressure(limit_bytes, super::memory::unreclaimable_bytes);
    super::memory::conserve();
    tracing::info!("memory limit {} MiB, from {source}", bytes >> 20);
}

/// Reduces an HTTP port's memory for request bodies, and that for responses, to a sixteenth of the process's limit.
pub(crate) fn fitted(limits: Limits) -> Limits {
    let bytes_max = memory::port_bytes_max();
    Limits {
        bodies_bytes: limits.bodies_bytes.min(bytes_max),
        responses_bytes: limits.responses_bytes.min(bytes_max),
        ..limits
    }
}

/// The lowest limit of the process's cgroup and its ancestors. `root` is the directory that has `proc` and `sys`.
fn cgroup_limit(root: &Path) -> Option<u64> {
    let read = |path: PathBuf| {
        std::fs::read(path)
            .ok()
            .map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
    };
    let (groups, mounts) = (
        read(root.join("proc/self/cgroup"))?,
        read(root.join("proc/self/mountinfo"))?,
    );
    let mut limits = Vec::new();
    for mount in mounts.lines().filter_map(CgroupMount::parse) {
        let Some(group) = mount.own_group(&groups) else {
            continue;
        };
        // The kernel throttles a group above `memory.high` so hard that a broker would lose its session.
        let files: &[&str] = if mount.is_v2 {
            &["memory.max", "memory.high"]
        } else {
            &["memory.limit_in_bytes"]
        };
        let top = root.join(mount.point.trim_start_matches('/'));
        for folder in group.ancestors() {
            let texts = files.iter().filter_map(|file| read(top.join(folder).join(file)));
            limits.extend(texts.filter_map(|text| text.trim().parse::<u64>().ok()));
        }
    }
    limits
        .into_iter()
        .filter(|bytes| (1..UNLIMITED_BYTES).contains(bytes))
        .min()
}

/// A mounted hierarchy of cgroups that may have the memory controller.
struct CgroupMount<'a> {
    /// The group that is visible at the mount point. In a container, it is often the container's own.
    root_group: &'a str,
    point: &'a str,
    is_v2: bool,
}

impl<'a> CgroupMount<'a> {
    /// Parses a line of `/proc/self/mountinfo`: `ID PARENT DEVICE ROOT POINT ... - TYPE SOURCE OPTIONS`.
    fn parse(line: &'a str) -> Option<CgroupMount<'a>> {
        let (mount, filesystem) = line.split_once(" - ")?;
        let (mut mount, mut filesystem) = (mount.split(' ').skip(3), filesystem.split(' '));
        let is_v2 = match (filesystem.next()?, filesystem.nth(1)?) {
            ("cgroup2", _) => true,
            ("cgroup", options) if has_memory(options) => false,
            _ => return None,
        };
        Some(CgroupMount {
            root_group: mount.next()?,
            point: mount.next()?,
            is_v2,
        })
    }

    /// The process's group, relative to the mount point. `groups` has lines of the form `ID:CONTROLLERS:PATH`.
    fn own_group<'g>(&self, groups: &'g str) -> Option<&'g Path> {
        let mut entries = groups
            .lines()
            .filter_map(|line| line.split_once(':')?.1.split_once(':'));
        let (_, path) = entries.find(|(controllers, _)| match self.is_v2 {
            true => controllers.is_empty(),
            false => has_memory(controllers),
        })?;
        // The two paths do not agree if the mount comes from another cgroup namespace.
        Some(
            Path::new(path)
                .strip_prefix(self.root_group)
                .unwrap_or(Path::new("")),
        )
    }
}

fn has_memory(controllers: &str) -> bool {
    controllers.split(',').any(|name| name == "memory")
}

#[cfg(test)]
mod tests {
    use super::*;

    const V2: &str = "30 24 0:26 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate";

    fn limit(groups: &str, mounts: &str, files: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().unwrap();
        let own = [("proc/self/cgroup", groups), ("proc/self/mountinfo", mounts)];
        let own = own.map(|(name, text)| (name.to_owned(), text));
        let limits = files
            .iter()
            .map(|(name, text)| (format!("sys/fs/cgroup/{name}"), *text));
        for (name, text) in limits.chain(own) {
            let path = root.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, format!("{text}\n")).unwrap();
        }
        cgroup_limit(root.path())
    }

    #[test]
    fn in_cgroups_v2_the_lowest_limit_of_the_group_and_its_ancestors_counts() {
        assert_eq!(limit("0::/", V2, &[("memory.max", "268435456")]), Some(256 << 20));
        assert_eq!(limit("0::/", V2, &[("memory.max", "max")]), None);
        let files = [
            ("a/b/memory.max", "max"),
            ("a/b/memory.high", "900"),
            ("a/memory.max", "700"),
            ("other/memory.max", "1"),
        ];
        assert_eq!(limit("0::/a/b", V2, &files), Some(700));
        assert_eq!(limit("0::/a/b", V2, &files[..2]), Some(900));
    }

    #[test]
    fn in_cgroups_v1_the_group_is_found_below_the_root_of_its_mount() {
        let groups = "5:cpu,cpuacct:/x\n4:memory:/docker/1\n0::/";
        let mount = |root| format!("35 30 0:31 {root} /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory");
        let file = "memory/memory.limit_in_bytes";
        assert_eq!(limit(groups, &mount("/docker/1"), &[(file, "500")]), Some(500));
        let files = [
            (file, "9223372036854771712"),
            ("memory/docker/1/memory.limit_in_bytes", "600"),
        ];
        assert_eq!(limit(groups, &mount("/"), &files), Some(600));
        assert_eq!(limit(groups, &mount("/"), &files[..1]), None);
        assert_eq!(limit(groups, "", &files), None);
    }
}
