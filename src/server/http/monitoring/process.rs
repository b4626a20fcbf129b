//! Resource usage of this process and the node's disks.

use std::path::Path;

use crate::sys::files::{self, DiskSize};
use crate::sys::{clock, limits, process};

/// The resource usage of this process. Values that the system does not report are `None`.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(in crate::server::http) struct ProcessUsage {
    pub(in crate::server::http) resident_bytes: Option<u64>,
    pub(in crate::server::http) cpu_seconds: f64,
    pub(in crate::server::http) open_files: Option<u64>,
    pub(in crate::server::http) max_files: Option<u64>,
}

impl ProcessUsage {
    pub(in crate::server::http) fn read() -> Self {
        Self {
            resident_bytes: process::resident_bytes(),
            cpu_seconds: clock::process_cpu_time().as_secs_f64(),
            open_files: process::open_file_count(),
            max_files: limits::max_open_files(),
        }
    }
}

/// Measures the disk that holds `dir`. Returns `None` if its file system reports no size. Blocks while a network file
/// system is unresponsive.
pub(in crate::server::http) fn disk_size(dir: &Path) -> Option<DiskSize> {
    files::disk_size(dir).ok().filter(|disk| disk.size_bytes > 0)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn on_linux_process_and_disk_usage_are_read_from_the_system() {
        let read = ProcessUsage::read();
        assert!(read.resident_bytes.is_some_and(|bytes| bytes > 1 << 20), "{read:?}");
        assert!(read.cpu_seconds > 0.0 && read.open_files.is_some_and(|files| files > 2), "{read:?}");
        let disk = disk_size(&std::env::temp_dir());
        assert!(disk.is_none_or(|disk| disk.size_bytes >= disk.free_bytes), "{disk:?}");
    }
}
