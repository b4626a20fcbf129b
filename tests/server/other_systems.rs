//! Runs zraft with the calls that only Linux offers made to fail, as they do on macOS and in some sandboxes.
//!
//! A seccomp filter refuses the calls. It needs no privileges, and applies to one thread and the processes that it
//! starts. It cannot see paths, so hiding `/proc` takes a mount namespace, which not every system allows.
#![allow(unsafe_code)]

use std::mem::offset_of;
use std::process::Command;
use std::{io, thread};

use libc::{c_int, c_long, c_ulong, seccomp_data, sock_filter, sock_fprog};

use crate::archive::json;
use crate::harness::{Nodes, until};
use crate::replay::edited_seats;

/// A wrapper that runs a program with an empty `/proc`.
const WITHOUT_PROC: [&str; 7] =
    ["unshare", "--user", "--map-root-user", "--mount", "sh", "-c", r#"mount -t tmpfs none /proc && exec "$0" "$@""#];

/// Each call, the arguments with which it fails, and its error.
const REFUSED: [(c_long, &[Argument], c_int); 8] = [
    // Reading the limit is allowed.
    (libc::SYS_prlimit64, &[Argument::Is(1, libc::RLIMIT_AS), Argument::HasAny(2, u32::MAX)], libc::EINVAL),
    (libc::SYS_setpriority, &[], libc::EPERM),
    (libc::SYS_memfd_create, &[], libc::ENOSYS),
    (libc::SYS_fadvise64, &[], libc::ENOSYS),
    (libc::SYS_madvise, &[Argument::Is(2, libc::MADV_NOHUGEPAGE as u32)], libc::ENOSYS),
    (libc::SYS_getrusage, &[Argument::Is(0, libc::RUSAGE_THREAD as u32)], libc::EINVAL),
    (libc::SYS_openat, &[Argument::HasAny(2, libc::O_DIRECT as u32)], libc::EINVAL),
    (libc::SYS_setrlimit, &[Argument::Is(0, libc::RLIMIT_AS)], libc::EINVAL),
];

/// A condition on the lower 32 bits of the argument at a position.
enum Argument {
    Is(usize, u32),
    HasAny(usize, u32),
}

#[test]
fn the_demo_runs_without_the_calls_of_linux() {
    run_demo(&[]);
}

#[test]
fn a_script_runs_without_the_calls_of_linux() {
    run_script(&[], "the self-test of rollback has failed");
}

#[test]
#[ignore = "needs user namespaces"]
fn the_demo_and_a_script_also_run_without_proc() {
    run_demo(&WITHOUT_PROC);
    run_script(&WITHOUT_PROC, "/proc/self/pagemap cannot be opened");
}

/// The tests of exact fuel are left out as a whole, since they are those of Linux.
#[test]
#[ignore = "needs user namespaces, and runs the quick tests again"]
fn the_quick_tests_pass_without_linux() {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["test", "--locked", "--no-fail-fast", "--lib", "--test=core", "--test=tidy", "--test=smoke"]);
    cargo.arg(format!("--config=target.'cfg(all())'.runner={}", serde_json::json!(WITHOUT_PROC)));
    // macOS reports the memory of a process through a call of its own.
    cargo.args(["--", "--skip", "::on_linux", "--skip", "the_machine_has_more_memory_than_this_process_uses"]);

    // Build scripts watch the variables that cargo has set for this test, and would run again.
    let is_set_by_cargo = |name: &String| ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|start| name.starts_with(start));
    for name in std::env::vars().map(|(name, _)| name).filter(is_set_by_cargo) {
        cargo.env_remove(name);
    }
    assert!(with_refused_calls(|| cargo.status().unwrap()).success());
}

fn run_demo(wrapper: &[&str]) {
    let words = [wrapper, &[env!("CARGO_BIN_EXE_zraft"), "demo", "--json"]].concat();
    let output = with_refused_calls(|| Command::new(words[0]).args(&words[1..]).output().unwrap());
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(json(&String::from_utf8_lossy(&output.stdout))["counted"], 1000);
}

fn run_script(wrapper: &[&str], no_rollback_reason: &str) {
    let mut nodes = Nodes::prepare(1);
    with_refused_calls(|| nodes.start_node_under(wrapper, 0, ""));
    nodes.until_logged(0, no_rollback_reason);

    let peer = nodes.peers("seats")[0].to_string();
    nodes.create("seats", &edited_seats(&nodes, "seats.wasm", &[("HOLD_MS=3e4", "HOLD_MS=3e7")]), &[]);
    nodes.run_ok(&["call", &peer, "hold", "gig", "2"]);
    assert_eq!(nodes.run_ok(&["query", &peer, "free", "gig"]), "98");

    // `create` of the harness would spare the node the compilation.
    let minimal = nodes.folder().join("minimal.wasm");
    std::fs::write(&minimal, wat::parse_str(include_str!("../components/minimal.wat")).unwrap()).unwrap();
    let created = nodes.zraft(&["create", "--backend", minimal.to_str().unwrap(), &nodes.list("minimal", &[0])]);
    assert!(created.status.success(), "{}", String::from_utf8_lossy(&created.stderr));
    nodes.until_logged(0, "`compile_memory_bytes`: Invalid argument");

    // A node drops its files from the page cache before it reads them.
    nodes.kill(0);
    with_refused_calls(|| nodes.start_node_under(wrapper, 0, ""));
    nodes.until_logged(0, "cannot drop files from the page cache");
    until("the seats are still held", || nodes.zraft(&["query", &peer, "free", "gig"]).stdout.trim_ascii() == b"98");
}

/// Runs a function on a new thread, since a filter cannot be removed.
pub fn with_refused_calls<T: Send>(run: impl FnOnce() -> T + Send) -> T {
    let filtered = || {
        install(&mut filter());
        run()
    };
    thread::scope(|scope| scope.spawn(filtered).join().unwrap())
}

/// Translates [`REFUSED`] to BPF, for programs of this machine's own, little-endian architecture.
fn filter() -> Vec<sock_filter> {
    let step = |code: u32, k: u32, jf: usize| sock_filter { code: code as u16, jt: 0, jf: jf as u8, k };
    let offset = |position: usize| offset_of!(seccomp_data, args) + position * size_of::<u64>();

    let mut steps = Vec::new();
    for (call, arguments, error) in REFUSED {
        let mut checks = vec![(offset_of!(seccomp_data, nr), libc::BPF_JEQ, call as u32)];
        checks.extend(arguments.iter().map(|argument| match *argument {
            Argument::Is(position, value) => (offset(position), libc::BPF_JEQ, value),
            Argument::HasAny(position, bits) => (offset(position), libc::BPF_JSET, bits),
        }));
        while let Some((at, comparison, value)) = checks.pop() {
            steps.push(step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, at as u32, 0));
            // A check that fails skips the remaining ones and the refusal.
            steps.push(step(libc::BPF_JMP | comparison, value, 2 * checks.len() + 1));
        }
        steps.push(step(libc::BPF_RET, libc::SECCOMP_RET_ERRNO | error as u32, 0));
    }
    steps.push(step(libc::BPF_RET, libc::SECCOMP_RET_ALLOW, 0));
    steps
}

fn install(steps: &mut [sock_filter]) {
    const UNUSED: c_ulong = 0;
    const ON: c_ulong = 1;

    let program = sock_fprog { len: steps.len() as u16, filter: steps.as_mut_ptr() };
    // SAFETY: both options affect only this thread and its future children. The kernel copies the program, which is
    // valid for its length.
    let is_installed = unsafe {
        libc::prctl(libc::PR_SET_NO_NEW_PRIVS, ON, UNUSED, UNUSED, UNUSED) == 0
            && libc::prctl(libc::PR_SET_SECCOMP, c_ulong::from(libc::SECCOMP_MODE_FILTER), &raw const program) == 0
    };
    assert!(is_installed, "cannot install the seccomp filter: {}", io::Error::last_os_error());
}
