//! This process and its children: their programs, priorities and resource usage.

use std::ffi::OsString;
use std::fs::{self, File};
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};
use std::{env, io};

use rustix::process::{Pid, Signal, kill_process, kill_process_group, nice};

/// Returns a path by which the running program can be started again.
pub(crate) fn this_program() -> io::Result<PathBuf> {
    // This link refers to the running executable even if another one has since been installed in its place.
    let running = Path::new("/proc/self/exe");
    if running.exists() {
        return Ok(running.to_owned());
    }
    env::current_exe().or_else(|error| std::path::absolute(executed_path().ok_or(error)?))
}

/// Returns the path that was passed to `exec`. On Linux, `current_exe` fails where `/proc` is not mounted.
#[cfg(target_os = "linux")]
#[allow(unsafe_code)]
fn executed_path() -> Option<PathBuf> {
    // SAFETY: `getauxval` accepts any key, and returns zero for one that has no value.
    let address = unsafe { libc::getauxval(libc::AT_EXECFN) } as usize;
    if address == 0 {
        return None;
    }
    // SAFETY: this value is the address of a C string that the kernel has put on the initial stack, where it stays.
    let path = unsafe { std::ffi::CStr::from_ptr(std::ptr::with_exposed_provenance(address)) };
    Some(OsString::from_vec(path.to_bytes().to_vec()).into())
}

#[cfg(not(target_os = "linux"))]
fn executed_path() -> Option<PathBuf> {
    None
}

/// Replaces this process with a new run of its command line, with additional environment variables. Returns only if
/// that fails.
pub(crate) fn restart_with_variables(variables: &[(&str, &str)]) {
    let mut arguments = env::args_os();
    // Through `/proc/self/exe`, the process would be named "exe".
    let (Ok(program), Some(name)) = (env::current_exe(), arguments.next()) else { return };
    let _ = Command::new(program).arg0(name).args(arguments).envs(variables.iter().copied()).exec();
}

/// Returns a command-line argument exactly as it was passed.
pub(crate) fn argument_bytes(argument: OsString) -> Vec<u8> {
    argument.into_vec()
}

/// Whether this process has a controlling terminal.
pub(crate) fn has_terminal() -> bool {
    File::open("/dev/tty").is_ok()
}

/// Raises the nice value of a process that has not yet started any threads.
pub(crate) fn lower_priority(nice_increment: i32) -> io::Result<()> {
    nice(nice_increment)?;
    Ok(())
}

/// Raises the nice value of the calling thread. Does nothing except on Linux, because other systems have one value for
/// the whole process.
pub(crate) fn lower_thread_priority(nice_increment: i32) -> io::Result<()> {
    if cfg!(target_os = "linux") { lower_priority(nice_increment) } else { Ok(()) }
}

/// Returns the resident memory of this process, if the system reports it in `/proc`.
pub(crate) fn resident_bytes() -> Option<u64> {
    resident_bytes_in(&fs::read_to_string("/proc/self/status").ok()?)
}

/// Returns the memory that no file backs, so that the kernel cannot drop it. That includes what it has swapped out.
#[cfg(not(target_os = "macos"))]
pub(crate) fn unreclaimable_bytes() -> Option<u64> {
    unreclaimable_bytes_in(&fs::read_to_string("/proc/self/status").ok()?)
}

/// Some sandboxes do not divide the resident memory, so all of it counts there.
#[cfg(not(target_os = "macos"))]
fn unreclaimable_bytes_in(status: &str) -> Option<u64> {
    let optional = |label| bytes_in(status, label).unwrap_or(0);
    let resident_bytes = bytes_in(status, "RssAnon:").or_else(|| resident_bytes_in(status))?;
    Some(resident_bytes + optional("RssShmem:") + optional("VmSwap:"))
}

#[cfg(target_os = "macos")]
#[allow(unsafe_code)]
pub(crate) fn unreclaimable_bytes() -> Option<u64> {
    let mut usage = std::mem::MaybeUninit::<libc::rusage_info_v0>::zeroed();
    // SAFETY: the buffer has the type of this flavor, and all zeros are a valid value of it.
    let (result, usage) = unsafe {
        let result = libc::proc_pid_rusage(libc::getpid(), libc::RUSAGE_INFO_V0, usage.as_mut_ptr().cast());
        (result, usage.assume_init())
    };
    (result == 0).then_some(usage.ri_phys_footprint)
}

/// Returns the physical memory of the machine that this process runs on.
#[allow(unsafe_code)]
pub(crate) fn machine_memory_bytes() -> Option<u64> {
    // SAFETY: `sysconf` accepts any name, and returns -1 for one that has no value.
    let pages = unsafe { libc::sysconf(libc::_SC_PHYS_PAGES) };
    u64::try_from(pages).ok()?.checked_mul(rustix::param::page_size() as u64)
}

fn resident_bytes_in(status: &str) -> Option<u64> {
    bytes_in(status, "VmRSS:")
}

fn bytes_in(status: &str, label: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(label))?;
    Some(line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()? << 10)
}

/// Returns the number of files that this process has open, if the system lists them in `/proc`.
pub(crate) fn open_file_count() -> Option<u64> {
    fs::read_dir("/proc/self/fd").ok().map(|files| files.count() as u64)
}

/// Prepares to run a program, which lists of processes show by `name`.
pub(crate) fn command_named(program: &Path, name: &str) -> Command {
    let mut command = Command::new(program);
    command.arg0(name);
    command
}

/// Whether a child has ended by SIGABRT.
pub(crate) fn has_aborted(status: ExitStatus) -> bool {
    status.signal() == Some(Signal::ABORT.as_raw())
}

/// Terminates a child, for which another thread might be waiting.
pub(crate) struct Terminator {
    child: Pid,
    has_group: bool,
}

impl Terminator {
    /// Starts a child. If it gets its own process group, its descendants are terminated with it.
    pub(crate) fn spawn(command: &mut Command, has_group: bool) -> io::Result<(Child, Self)> {
        if has_group {
            command.process_group(0);
        }
        let child = command.spawn()?;
        let terminator = Self { child: Pid::from_child(&child), has_group };
        Ok((child, terminator))
    }

    /// Sends SIGTERM.
    pub(crate) fn terminate(self) -> io::Result<()> {
        let kill = if self.has_group { kill_process_group } else { kill_process };
        Ok(kill(self.child, Signal::TERM)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_resident_memory_is_read_in_kibibytes() {
        assert_eq!(resident_bytes_in("VmPeak:\t  9 kB\nVmRSS:\t   2048 kB\n"), Some(2 << 20));
    }

    #[test]
    fn the_machine_has_more_memory_than_this_process_uses() {
        assert!(machine_memory_bytes().unwrap() > unreclaimable_bytes().unwrap());
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn on_linux_the_program_is_found_without_proc() {
        assert_eq!(executed_path().unwrap().canonicalize().unwrap(), env::current_exe().unwrap());
    }

    #[test]
    #[cfg(not(target_os = "macos"))]
    fn swapped_memory_counts_and_so_does_all_where_the_kernel_does_not_divide_it() {
        let status = "VmRSS:\t 90 kB\nRssAnon:\t 40 kB\nRssShmem:\t 2 kB\nVmSwap:\t 8 kB\n";
        assert_eq!(unreclaimable_bytes_in(status), Some(50 << 10));
        assert_eq!(unreclaimable_bytes_in("VmRSS:\t 90 kB\n"), Some(90 << 10));
    }
}
