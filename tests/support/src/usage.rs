//! Reads the memory use and CPU time of processes, and the count of datagrams, from `/proc`.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

/// A process, identified by its ID.
#[derive(Clone, Copy, Debug)]
pub struct Process(pub u32);

impl Process {
    /// Returns the resident memory, in bytes.
    pub fn memory(self) -> u64 {
        self.status("VmRSS").unwrap()
    }

    /// Returns the peak resident memory, in bytes.
    pub fn peak_memory(self) -> u64 {
        self.peak_memory_unless_ended().unwrap()
    }

    /// Lowers the peak to the memory that is resident now.
    pub fn reset_peak_memory(self) {
        fs::write(self.path().join("clear_refs"), "5").unwrap();
    }

    pub fn peak_memory_unless_ended(self) -> Option<u64> {
        self.status("VmHWM")
    }

    /// Returns the CPU time of the whole process, including threads that have exited.
    pub fn time(self) -> Duration {
        /// The unit of `/proc/PID/stat`, which is the same on all architectures.
        const TICK: Duration = Duration::from_millis(10);
        let stat = fs::read_to_string(self.path().join("stat")).unwrap();
        // The name can contain spaces and ends at the last parenthesis. User and system time are fields 14 and 15.
        let fields = stat.rsplit_once(')').unwrap().1.split_whitespace();
        fields.skip(11).take(2).map(|ticks| TICK * ticks.parse::<u32>().unwrap()).sum()
    }

    /// Returns the CPU time of the threads whose names begin with `name`.
    pub fn time_of(self, name: &str) -> Duration {
        let threads = fs::read_dir(self.path().join("task")).unwrap().map(|thread| thread.unwrap().path());
        // A thread can exit while its files are being read.
        let named =
            threads.filter(|thread| fs::read_to_string(thread.join("comm")).is_ok_and(|own| own.starts_with(name)));
        let nanoseconds = named.filter_map(|thread| {
            fs::read_to_string(thread.join("schedstat")).ok()?.split_whitespace().next()?.parse::<u64>().ok()
        });
        Duration::from_nanos(nanoseconds.sum())
    }

    fn status(self, name: &str) -> Option<u64> {
        let status = fs::read_to_string(self.path().join("status")).unwrap();
        let line = status.lines().find(|line| line.starts_with(name))?;
        Some(line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() << 10)
    }

    fn path(self) -> PathBuf {
        PathBuf::from(format!("/proc/{}", self.0))
    }
}

/// Returns how many UDP datagrams this machine has sent over IPv4. Those that the kernel splits count once.
pub fn sent_datagrams() -> u64 {
    let counters = fs::read_to_string("/proc/net/snmp").unwrap();
    let mut lines = counters.lines().filter(|line| line.starts_with("Udp:")).map(str::split_whitespace);
    let column = lines.next().unwrap().position(|name| name == "OutDatagrams").unwrap();
    lines.next().unwrap().nth(column).unwrap().parse().unwrap()
}
