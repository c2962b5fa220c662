//! The memory that is available to this process: the least of the machine's memory, the limits of
//! its cgroups, and its resource limits.

use procfs_core::process::MountInfo;
use procfs_core::{FromRead as _, ProcessCGroups};
use std::path::{Path, PathBuf};

/// The bytes that the process may use. `None` without Linux's `/proc`, and in a simulation, which
/// must not depend on its host.
pub fn detected() -> Option<u64> {
    if cfg!(madsim) {
        return None;
    }
    available(&|path| std::fs::read(path).map(|text| String::from_utf8_lossy(&text).into()).ok())
}

fn available(read: &dyn Fn(&Path) -> Option<String>) -> Option<u64> {
    let proc = |name: &str| read(&Path::new("/proc").join(name)).unwrap_or_default();
    let machine = number_after(&proc("meminfo"), "MemTotal:").map(|kib| kib.saturating_mul(1024));
    let resources =
        ["Max address space", "Max data size"].map(|name| number_after(&proc("self/limits"), name));
    // Version 1 reports the limits of ancestors that a container cannot see. Version 2 throttles a
    // cgroup above `memory.high`.
    let files = [
        ("memory.max", ""),
        ("memory.high", ""),
        ("memory.limit_in_bytes", ""),
        ("memory.stat", "hierarchical_memory_limit"),
    ];
    let dirs = cgroup_dirs(&proc("self/cgroup"), &proc("self/mountinfo"));
    let cgroups = dirs
        .iter()
        .flat_map(|dir| files.map(|(name, label)| number_after(&read(&dir.join(name))?, label)));
    // Version 1 writes "unlimited" as a huge number, so the machine's memory is always needed.
    Some(cgroups.chain(resources).flatten().fold(machine?, u64::min))
}

/// `None` for words such as `max` and `unlimited`.
fn number_after(text: &str, label: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(label))?.split_whitespace().next()?.parse().ok()
}

/// The directories of the process's memory cgroups, and of all their ancestors that are mounted.
fn cgroup_dirs(memberships: &str, mounts: &str) -> Vec<PathBuf> {
    let Ok(ProcessCGroups(memberships)) = ProcessCGroups::from_read(memberships.as_bytes()) else {
        return Vec::new();
    };
    let unescape = |path: &str| PathBuf::from(path.replace("\\040", " ").replace("\\134", "\\"));
    let of_mount = |mount: MountInfo| {
        let own = memberships.iter().find(|own| match mount.fs_type.as_str() {
            "cgroup2" => own.controllers.is_empty(),
            "cgroup" => {
                mount.super_options.contains_key("memory")
                    && own.controllers.iter().any(|it| it == "memory")
            }
            _ => false,
        })?;
        let mount_point = unescape(mount.mount_point.to_str()?);
        let own = Path::new(&own.pathname).strip_prefix(unescape(&mount.root)).ok()?;
        Some(own.ancestors().map(|path| mount_point.join(path)).collect::<Vec<_>>())
    };
    let mounts = mounts.lines().flat_map(MountInfo::from_line);
    mounts.filter_map(of_mount).flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const V1: &str = "9 1 0:8 / /cpu rw - cgroup cgroup rw,cpu\n9 1 0:9 / /cg rw shared:1 - \
                      cgroup cgroup rw,memory";
    const V2: &str = "1 0 8:1 / / rw - ext4 /dev/sda rw\n9 1 0:9 / /cg rw - cgroup2 cgroup2 rw";

    fn detected(membership: &str, mounts: &str, files: &[(&str, &str)]) -> Option<u64> {
        let proc = [
            ("/proc/meminfo", "MemTotal:   1000 kB\n"),
            ("/proc/self/cgroup", membership),
            ("/proc/self/mountinfo", mounts),
        ];
        available(&|path| {
            files
                .iter()
                .chain(&proc)
                .find(|(name, _)| Path::new(name) == path)
                .map(|(_, text)| (*text).to_owned())
        })
    }

    #[test]
    fn the_lowest_limit_of_nested_cgroups_counts() {
        let nested = [
            ("/cg/a/b/c/memory.max", "max\n"),
            ("/cg/a/b/memory.max", "900\n"),
            ("/cg/a/memory.max", "700\n"),
            ("/cg/x/memory.max", "1\n"),
        ];
        assert_eq!(detected("0::/a/b/c", V2, &nested), Some(700));
        assert_eq!(
            detected("0::/", V2, &[("/cg/memory.max", "900\n"), ("/cg/memory.high", "800\n")]),
            Some(800)
        );
        let nested = [
            ("/cg/a/b/memory.limit_in_bytes", "9223372036854771712\n"),
            ("/cg/a/memory.limit_in_bytes", "600\n"),
        ];
        assert_eq!(detected("5:cpu:/x\n4:memory:/a/b\n0::/", V1, &nested), Some(600));
    }

    #[test]
    fn a_container_may_see_only_its_own_cgroup() {
        let mount = "9 1 0:9 /pod/a\\134x2d:b /my\\040cg ro - cgroup cgroup rw,cpu,memory";
        let files = [
            ("/my cg/memory.limit_in_bytes", "900\n"),
            ("/my cg/memory.stat", "rss 1\nhierarchical_memory_limit 500\n"),
        ];
        assert_eq!(detected("4:cpu,memory:/pod/a\\x2d:b", mount, &files), Some(500));
        assert_eq!(detected("4:cpu,memory:/other", mount, &files), Some(1_024_000));
    }

    #[test]
    fn the_machine_and_resource_limits_count_too() {
        assert_eq!(detected("0::/", V2, &[("/cg/memory.max", "2000000\n")]), Some(1_024_000));
        let limits = "Max data size   unlimited   unlimited   bytes\nMax address space   400   \
                      unlimited   bytes\n";
        assert_eq!(detected("", "", &[("/proc/self/limits", limits)]), Some(400));
        assert_eq!(available(&|_| None), None);
    }
}
