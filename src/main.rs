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
    if arguments.runs_nodes() {
        zraft::cli::allocate_for_nodes();
    }
    zraft::cli::run(arguments)
}
