# shellcheck shell=bash
# What steps need: the settings of their builds, the binary, and tools. Each `needs` installs what is missing, or else ends the
# step as skipped.

export CARGO_TERM_COLOR=never
# Nothing is built twice or debugged, and a first build is much faster with these.
export CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false CARGO_PROFILE_DEV_CODEGEN_UNITS=4
export RUSTC_WORKSPACE_WRAPPER=$PWD/.ci/rustc
target=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")
# Lints share almost nothing with builds, and would wait for their lock.
export lint_target=$target/lints

# For builds that have their own profile, or that run too briefly to be worth optimizing.
without_wrapper() {
    RUSTC_WORKSPACE_WRAPPER='' "$@"
}

# For CPU-bound steps, so that tests beside them do not time out.
lower_priority() {
    renice --priority 19 --pid $$ >/dev/null || true
}

# Builds the binary once in a run. Steps get a copy, because other builds lock the target directory, and replace the file.
needs_zraft() (
    exec {lock}>"$CI_SCRATCH/zraft.lock"
    flock "$lock"
    [[ ! -x $CI_SCRATCH/bin/zraft ]] || return 0
    cargo build --locked
    install -D "$target/debug/zraft" "$CI_SCRATCH/bin/zraft"
)

with_zraft() {
    needs_zraft
    ZRAFT=$CI_SCRATCH/bin/zraft "$@"
}

# needs PROGRAM[:DEBIAN_PACKAGE]…
needs() {
    local program missing=()
    for program in "$@"; do
        command -v "${program%:*}" >/dev/null || missing+=("${program#*:}")
    done
    ((${#missing[@]} == 0)) || install_or_skip "${missing[@]}"
}

needs_component() {
    installing rustup --quiet component add "$1"
}

needs_wasm_targets() {
    installing timeout 120 rustup --quiet target add wasm32-unknown-unknown wasm32-wasip2 ||
        install_or_skip rustc-web cargo-web rust-web-src lld
}

# Steps of several lanes use these, and must not find them half installed.
needs_client_modules() {
    needs node:nodejs npm
    installing sh -c 'cd clients/typescript && test -d node_modules || npm ci --no-audit --no-fund --loglevel=error'
}

# The checks of Python create a new environment each. They use uv if it is there, which takes a fraction of pip's time.
needs_python() {
    python3 -c 'import ensurepip, pip' || install_or_skip python3-venv python3-pip
    PATH=$PATH:$target/uv/bin
    command -v uv >/dev/null ||
        installing python3 -m pip install --quiet --disable-pip-version-check --target "$target/uv" uv || true
}

# For the etcd client in benches/compare.
needs_protoc() {
    local protoc
    protoc=$(command -v protoc) && [[ -f ${protoc%/bin/*}/include/google/protobuf/descriptor.proto ]] ||
        install_or_skip protobuf-compiler libprotobuf-dev
}

needs_chaos() {
    ((EUID == 0)) || skip "namespaces and TUN devices need root"
    [[ -c /dev/net/tun ]] || skip "this machine has no /dev/net/tun"
    needs ip:iproute2 mkfs.ext4:e2fsprogs strace faketime
    { ip netns add "zraft-ci-$$" && ip netns delete "zraft-ci-$$"; } || skip "this machine allows no network namespaces"
}

needs_loop_devices() {
    ((EUID == 0)) || skip "loop devices need root"
    losetup --find >/dev/null || skip "this machine has no loop devices"
}
