//! Resource usage of this process and the node's disks. Linux reports the former in `/proc`.

use std::fs;
use std::path::Path;
use std::time::Duration;

use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};

/// The resource usage of this process. Values that the system does not report are `None`.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(in crate::http) struct ProcessUsage {
    pub(in crate::http) resident_bytes: Option<u64>,
    pub(in crate::http) cpu_seconds: f64,
    pub(in crate::http) open_files: Option<u64>,
    pub(in crate::http) max_files: Option<u64>,
}

/// The total and free space of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::http) struct DiskSize {
    pub(in crate::http) size_bytes: u64,
    pub(in crate::http) free_bytes: u64,
}

impl ProcessUsage {
    pub(in crate::http) fn read() -> Self {
        let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
        let cpu = clock_gettime(ClockId::ProcessCPUTime);
        let cpu = Duration::new(u64::try_from(cpu.tv_sec).unwrap_or(0), u32::try_from(cpu.tv_nsec).unwrap_or(0));
        Self {
            resident_bytes: resident_bytes(&status),
            cpu_seconds: cpu.as_secs_f64(),
            open_files: fs::read_dir("/proc/self/fd").ok().map(|files| files.count() as u64),
            max_files: getrlimit(Resource::Nofile).current,
        }
    }
}

fn resident_bytes(status: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    Some(line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()? << 10)
}

/// Measures the disk that holds `dir`. Returns `None` if its file system reports no size. Blocks while a network file
/// system is unresponsive.
pub(in crate::http) fn disk_size(dir: &Path) -> Option<DiskSize> {
    let stats = rustix::fs::statvfs(dir).ok().filter(|stats| stats.f_blocks > 0)?;
    let bytes = |blocks: u64| blocks.saturating_mul(stats.f_frsize);
    Some(DiskSize { size_bytes: bytes(stats.f_blocks), free_bytes: bytes(stats.f_bavail) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_and_disk_usage_are_read_from_the_system() {
        assert_eq!(resident_bytes("VmPeak:\t  9 kB\nVmRSS:\t   2048 kB\n"), Some(2 << 20));
        let read = ProcessUsage::read();
        assert!(read.resident_bytes.is_some_and(|bytes| bytes > 1 << 20), "{read:?}");
        assert!(read.cpu_seconds > 0.0 && read.open_files.is_some_and(|files| files > 2), "{read:?}");
        let disk = disk_size(&std::env::temp_dir());
        assert!(disk.is_none_or(|disk| disk.size_bytes >= disk.free_bytes), "{disk:?}");
    }
}
