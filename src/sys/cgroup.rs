//! The memory limit of this process's control group, in cgroup v1 or v2. Only Linux has one.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

/// For "no limit", cgroup v1 shows a number just below 2^63.
const UNLIMITED_FROM_BYTES: u64 = 1 << 62;

/// Begins the line of cgroup v1's `memory.stat` that also covers the ancestors which a container cannot see.
const INHERITED_LIMIT: &str = "hierarchical_memory_limit ";

/// The files that limit the memory of this process: those of its cgroup, and of the ancestors that it can see.
pub(crate) struct MemoryLimitFiles(Vec<PathBuf>);

impl MemoryLimitFiles {
    pub(crate) fn of_this_process() -> Self {
        let read = |path| String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned();
        Self::find(&read("/proc/self/cgroup"), &read("/proc/self/mountinfo"))
    }

    /// Returns the lowest limit, in bytes.
    pub(crate) fn read(&self) -> io::Result<Option<u64>> {
        let mut limits = Vec::new();
        for file in &self.0 {
            match fs::read_to_string(file) {
                Ok(text) => limits.extend(limit_in(&text)),
                Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(limits.into_iter().filter(|bytes| *bytes < UNLIMITED_FROM_BYTES).min())
    }

    fn find(cgroups: &str, mounts: &str) -> Self {
        Self(mounts.lines().filter_map(|mount| files_under(mount, cgroups)).flatten().collect())
    }
}

fn limit_in(file: &str) -> Option<u64> {
    let inherited = file.lines().find_map(|line| line.strip_prefix(INHERITED_LIMIT));
    inherited.unwrap_or(file).trim().parse().ok()
}

/// `mount` is a line in the format of proc_pid_mountinfo(5), and `cgroups` has the format of cgroups(7).
fn files_under(mount: &str, cgroups: &str) -> Option<Vec<PathBuf>> {
    let lists = |list: &str, item| list.split(',').any(|listed| listed == item);
    let fields: Vec<_> = mount.split(' ').collect();
    let [_, _, _, root, mount_point, .., kind, _, options] = fields[..] else { return None };
    let (controller, names): (_, &[_]) = match kind {
        // Above `memory.high`, a process without swap is throttled almost to a halt.
        "cgroup2" => ("", &["memory.max", "memory.high"]),
        "cgroup" if lists(options, "memory") => ("memory", &["memory.limit_in_bytes"]),
        _ => return None,
    };

    let mut memberships = cgroups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
    let (_, cgroup) = memberships.find(|(controllers, _)| lists(controllers, controller))?;
    // A container has only its own part of the hierarchy mounted.
    let visible = Path::new(cgroup).strip_prefix(root).ok()?;
    let dirs = visible.ancestors().map(|dir| Path::new(mount_point).join(dir));
    let statistics = (kind == "cgroup").then(|| Path::new(mount_point).join(visible).join("memory.stat"));
    Some(dirs.flat_map(|dir| names.iter().map(move |name| dir.join(name))).chain(statistics).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(cgroups: &str, root: &str, file_system: &str, files: &[(&str, &str)]) -> Option<u64> {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("a/b")).unwrap();
        for (name, content) in files {
            fs::write(dir.path().join(name), format!("{content}\n")).unwrap();
        }
        let mount = format!("40 36 0:36 {root} {} rw shared:9 - {file_system}", dir.path().display());
        MemoryLimitFiles::find(cgroups, &mount).read().unwrap()
    }

    #[test]
    fn the_lowest_limit_of_a_cgroup_and_its_ancestors_counts() {
        let limit = |files| limit("0::/a/b", "/", "cgroup2 cgroup2 rw", files);
        assert_eq!(limit(&[("a/b/memory.max", "max")]), None);
        assert_eq!(limit(&[("a/b/memory.max", "900"), ("a/memory.max", "500")]), Some(500));
        assert_eq!(limit(&[("a/b/memory.high", "400"), ("memory.max", "500")]), Some(400));
    }

    #[test]
    fn version_1_is_read_on_a_host_and_in_a_container() {
        let limit = |root, file| limit("5:cpu:/c\n4:memory:/a/b\n0::/", root, "cgroup cgroup rw,memory", &[file]);
        assert_eq!(limit("/", ("a/b/memory.limit_in_bytes", "500")), Some(500));
        assert_eq!(limit("/", ("a/b/memory.limit_in_bytes", "9223372036854771712")), None);
        assert_eq!(limit("/a/b", ("memory.limit_in_bytes", "500")), Some(500));
        assert_eq!(limit("/other", ("memory.limit_in_bytes", "500")), None);
    }

    #[test]
    fn version_1_shows_the_limit_of_a_hidden_ancestor() {
        let limit = |statistics| {
            let files = [("memory.limit_in_bytes", "9223372036854771712"), ("memory.stat", statistics)];
            limit("4:memory:/task/container", "/task/container", "cgroup cgroup rw,memory", &files)
        };
        assert_eq!(limit("rss 7\nhierarchical_memory_limit 500\nhierarchical_memsw_limit 400"), Some(500));
        assert_eq!(limit("rss 7\nhierarchical_memory_limit 9223372036854771712"), None);
    }
}
