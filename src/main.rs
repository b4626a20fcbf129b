//! The `zraft` program.

use std::process::ExitCode;

use zraft::cli::Arguments;

/// mimalloc rarely requests memory from the kernel. Other allocators do so often, and such a request can block for 60
/// ms or more while the kernel frees the gigabyte of a dropped component instance. On the network thread, that would
/// stall all clients.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let arguments = Arguments::from_command_line();
    #[cfg(target_os = "linux")]
    if arguments.runs_nodes() {
        allocate_for_nodes();
    }
    zraft::cli::run(arguments)
}

/// Configures the allocator to return free memory to the kernel after ten seconds instead of one, and only in whole
/// huge pages.
///
/// A busy node soon needs freed memory again. Memory that was returned must be cleared by the kernel first, and comes
/// back as small pages, which are slower to access.
///
/// The allocator reads its options from the environment at startup, and the calls that set them later are unsafe. This
/// function therefore re-executes the program with the options in its environment. If that fails, or the options are
/// already set, the program continues unchanged.
#[cfg(target_os = "linux")]
fn allocate_for_nodes() {
    use std::os::unix::process::CommandExt;

    const OPTIONS: [(&str, &str); 2] = [("MIMALLOC_PURGE_DELAY", "10000"), ("MIMALLOC_ALLOW_THP", "2")];

    let unset: Vec<_> = OPTIONS.into_iter().filter(|(name, _)| std::env::var_os(name).is_none()).collect();
    if unset.is_empty() {
        return;
    }
    let mut arguments = std::env::args_os();
    let (Ok(program), Some(name)) = (std::env::current_exe(), arguments.next()) else { return };
    // `exec` returns only if it fails.
    let _ = std::process::Command::new(program).arg0(name).args(arguments).envs(unset).exec();
}
