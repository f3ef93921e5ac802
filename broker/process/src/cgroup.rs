//! Reads the memory limit and the CPU quota of the process from its control groups (v1 or v2, including ancestors).

use std::path::{Path, PathBuf};

/// The cgroup mount point.
const ROOT: &str = "/sys/fs/cgroup";
/// Lists the cgroups of this process.
const MEMBERSHIP: &str = "/proc/self/cgroup";

/// Returns the smallest memory limit in bytes, if there is one.
pub(crate) fn memory_limit() -> Option<u64> {
    memory_limit_in(&read_file(Path::new(MEMBERSHIP))?, read_file)
}

/// Returns the smallest CPU quota in cores, rounded up, if there is one.
pub(crate) fn cpu_quota() -> Option<usize> {
    cpu_quota_in(&read_file(Path::new(MEMBERSHIP))?, read_file)
}

fn read_file(path: &Path) -> Option<String> {
    std::fs::read_to_string(path).ok()
}

fn memory_limit_in(membership: &str, read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    // The first two are of v2. Above `memory.high` a process is throttled almost to a halt.
    const LIMITS: [&str; 3] = ["memory.max", "memory.high", "memory.limit_in_bytes"];
    let files = directories(membership, "memory").flat_map(|group| LIMITS.map(|file| group.join(file)));
    // A cgroup without a limit reports `max`, or a number larger than any memory.
    files.filter_map(|file| read(&file)?.trim().parse().ok()).min()
}

fn cpu_quota_in(membership: &str, read: impl Fn(&Path) -> Option<String>) -> Option<usize> {
    let quota_of = |group: PathBuf| {
        let read = |file| read(&group.join(file));
        let of_v1 = || Some(format!("{} {}", read("cpu.cfs_quota_us")?, read("cpu.cfs_period_us")?));
        let text = read("cpu.max").or_else(of_v1)?;
        // A cgroup without a quota reports `max` or -1.
        let mut numbers = text.split_whitespace().map(|word| word.parse::<usize>().ok());
        let (quota_us, period_us) = (numbers.next()??, numbers.next()??);
        (period_us > 0).then(|| quota_us.div_ceil(period_us))
    };
    directories(membership, "cpu").filter_map(quota_of).min()
}

/// Returns the directories of the cgroups in `membership` that may have `controller`, and of their ancestors.
fn directories(membership: &str, controller: &str) -> impl Iterator<Item = PathBuf> {
    let groups = membership.lines().filter_map(move |line| {
        let mut parts = line.splitn(3, ':').skip(1);
        let (controllers, group) = (parts.next()?, parts.next()?);
        let mount = match controllers {
            "" => PathBuf::from(ROOT),
            _ if controllers.split(',').any(|name| name == controller) => Path::new(ROOT).join(controller),
            _ => return None,
        };
        // In a container the path may be a host path, of which only a part is mounted.
        let ancestors = Path::new(group.trim_start_matches('/')).ancestors();
        Some(ancestors.map(move |group| mount.join(group)))
    });
    groups.flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reader(files: &[(&str, &str)]) -> impl Fn(&Path) -> Option<String> {
        move |path| {
            let found = files.iter().find(|(name, _)| Path::new(name) == path);
            found.map(|(_, text)| format!("{text}\n"))
        }
    }

    fn limit_of(membership: &str, files: &[(&str, &str)]) -> Option<u64> {
        memory_limit_in(membership, reader(files))
    }

    #[test]
    fn smallest_limit_in_cgroup_hierarchy_applies() {
        let version_2 = [
            ("/sys/fs/cgroup/pods/memory.max", "900"),
            ("/sys/fs/cgroup/pods/one/memory.max", "max"),
        ];
        assert_eq!(limit_of("0::/pods/one", &version_2), Some(900));
        let slowed = ("/sys/fs/cgroup/pods/one/memory.high", "800");
        assert_eq!(
            limit_of("0::/pods/one", &[version_2[0], version_2[1], slowed]),
            Some(800)
        );
        let version_1 = [
            ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712"),
            ("/sys/fs/cgroup/memory/pod/memory.limit_in_bytes", "700"),
        ];
        assert_eq!(limit_of("9:cpu,memory:/pod\n0::/", &version_1), Some(700));
    }

    #[test]
    fn container_limit_is_read_from_cgroup_root() {
        let files = [("/sys/fs/cgroup/memory/memory.limit_in_bytes", "500")];
        assert_eq!(
            limit_of("4:memory:/kubepods/pod7/c1\n1:name=systemd:/", &files),
            Some(500)
        );
        assert_eq!(limit_of("0::/", &[("/sys/fs/cgroup/memory.max", "600")]), Some(600));
        assert_eq!(limit_of("0::/", &[]), None);
    }

    #[test]
    fn smallest_cpu_quota_is_rounded_up() {
        let of_v2 = |pod| {
            let files = [
                ("/sys/fs/cgroup/pods/cpu.max", "800000 100000"),
                ("/sys/fs/cgroup/pods/one/cpu.max", pod),
            ];
            cpu_quota_in("0::/pods/one", reader(&files))
        };
        let quotas = ["190000 100000", "200000 100000", "10000 100000", "max 100000"];
        assert_eq!(quotas.map(of_v2), [2, 2, 1, 8].map(Some));
        let of_v1 = |quota| {
            let files = [
                ("/sys/fs/cgroup/cpu/cpu.cfs_quota_us", quota),
                ("/sys/fs/cgroup/cpu/cpu.cfs_period_us", "100000"),
            ];
            cpu_quota_in("3:cpu,cpuacct:/pod\n2:cpuset:/", reader(&files))
        };
        assert_eq!(["190000", "-1"].map(of_v1), [Some(2), None]);
    }
}
