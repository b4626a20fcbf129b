# shellcheck shell=bash
# Every check of the project. `plan` lists the steps, and .ci/run calls the function step_NAME of each in a new shell, at the
# root of the repository. A step installs and builds what it needs, so that it can run alone.
set -euo pipefail
shopt -s inherit_errexit
source .ci/skip.sh
source .ci/prerequisites.sh

# A stage begins when the one before it has ended. Its steps run one after another, and `beside` begins a further lane of
# steps that runs at the same time. So does `background`, but later stages do not wait for that lane. `gate` steps always
# run, and `all` steps with --all.
plan() {
    stage
    gate format "the format of all Rust code, and the lints of this runner and of the release"
    gate checksums "the committed components are those of their sources"
    gate demo "the README's first command"
    gate weight "a user's crate does not compile the client again"
    gate test "the README's second command: unit tests, golden scripts, a few seeds, tidy, exact fuel, smoke tests"
    # Much of zraft's build runs on one CPU. These use the other.
    beside
    gate guests "the tests and lints of the Rust SDKs and components"
    gate python-sdk "the SDK for Python"
    gate packed-sdks "the committed packages of SDKs and clients are those of their sources"
    gate chart "the Helm chart renders, and refuses bad values"
    gate book "the manual builds, and has no broken link when it stands alone"
    gate release "the notices are current, and a release refuses what it should"
    background
    gate lints "clippy, in the container's context"
    gate client-alone "the client builds without the engine and the database"

    stage
    gate examples "the programs in examples/"
    gate nodes "the other tests of real nodes"
    gate sdks "the SDKs of all languages give the same answers and bytes on the real host"
    # From here on, tests often wait. This uses the idle time.
    background
    gate simulations "optimized simulations on fixed seeds, with their checks of coverage"

    # Six nodes miss their deadlines beside anything but work of low priority.
    stage
    gate chaos "two minutes of random faults"
    beside
    gate engine "the lints of the JavaScript engine"
    gate api "the public APIs, against the last release; rustdoc has no warning"

    stage
    gate systems "tests that need IPv6, huge pages, namespaces, a wrong clock or a terminal"
    gate s3 "archives in an S3 server"
    gate console "the console in Chromium"
    gate proxies "nodes behind nginx and HAProxy"
    gate released "the files, commands and routes of earlier releases"
    gate monitoring "metrics and alerts, as Prometheus reads them"
    gate board "the example board in Chromium"
    beside
    gate contenders "clients in three languages contend for a lock, while leaders are killed"
    gate pages "the manual's links and code, and the commands of four pages"
    gate python-client "the Python client, with the conformance suite"
    gate typescript-client "the TypeScript client, with the conformance suite"
    gate providers "signatures against the providers' libraries, and a table's copy in SQLite"
    beside
    gate typescript-sdk "the SDK for TypeScript, and its test cluster against a node"
    gate c-backend "a backend in C is built and run"

    stage
    all long-nodes "the long tests of real nodes"
    all soak "an hour of sessions, clusters and upgrades leaves nothing behind in the nodes"
    all all-faults "chaos, until each kind of fault has had an effect"
    all years "eleven years of shifted clocks, in which the operator does only what the warnings say"
    all disks "power cuts, failed syncs and a full disk, on ext4"
    all kubernetes "the Helm chart on a real Kubernetes"
    all all-pages "the commands of every page of the manual"
    all languages "backends in Rust, Python, JavaScript and Go, and services in Python"
    all python-parity "the test cluster of the Python SDK, against a node"
    all openapi "the HTTP API against its OpenAPI document, and generated clients"
    all campaigns "many flipped bits, rolled back calls, placed clusters and rounds for a lock"
    all new-seeds "long simulations on new seeds"
    all client-seeds "the client's simulation on 2,000 new seeds"
    all components "every component is rebuilt and tested"
    all feature-sets "clippy, for the library without features and with only the store"
    all platforms "the binary and the quick tests compile for macOS, and the client for Windows"
    all without-linux "the quick tests, without /proc and with Linux's own calls refused"
    all audit "wasmtime has its latest patch, and no crate has a known vulnerability"
    all rolling "a rolling upgrade from the last release, which it builds"
    all packages "each package is installed and run on a clean machine"
    all planted "the chaos harness finds each planted bug"
}

step_format() {
    needs_component rustfmt
    local workspace
    cargo fmt --all --check
    rustfmt --check --edition 2024 tests/weight/front.rs
    (cd guests && cargo fmt --all --check)
    for workspace in guests/engine benches/compare; do (cd "$workspace" && cargo fmt --check); done

    needs shellcheck
    shellcheck --external-sources --severity=warning .ci/* packaging/{audit,build,release,test,test-release,*.sh}
}

step_checksums() {
    needs_python
    guests/checksums
}

step_demo() {
    cargo run --locked -- demo
    needs_zraft
}

# `demo` has already built the library.
step_weight() {
    tests/weight/check
}

step_test() {
    cargo test --locked
}

# `cargo test` has already built them.
step_examples() {
    local example
    for example in examples/*.rs; do cargo run --locked --example "$(basename "$example" .rs)"; done
}

step_nodes() {
    cargo test --locked --test server
}

step_sdks() {
    cargo test --locked --test sdks
}

step_chaos() {
    needs_chaos
    cargo test --locked --test chaos -- --seconds 120 --sample
}

step_engine() {
    lower_priority
    needs_wasm_targets
    rustup target list --installed | grep -x wasm32-unknown-unknown >/dev/null ||
        skip "linting the engine needs rustup's wasm32-unknown-unknown"
    needs clang
    needs_component clippy
    cd guests/engine
    CARGO_TARGET_DIR=../target/quickjs cargo clippy --locked --target wasm32-unknown-unknown -- -D warnings
}

step_guests() {
    lower_priority
    needs_component clippy
    cd guests
    cargo test --locked --workspace
    cargo test --locked --package seats --package catalog --features second
    cargo clippy --locked --workspace --all-targets -- -D warnings
}

step_systems() {
    if grep --quiet --no-messages ' lo$' /proc/net/if_inet6; then
        test_some --lib an_ipv6_node -- --ignored
    else
        skip_part "this machine has no IPv6"
    fi
    if [[ -d /sys/kernel/mm/transparent_hugepage ]]; then
        test_some --lib no_huge_pages -- --ignored
    else
        skip_part "this kernel has no transparent huge pages"
    fi
    if unshare --user --map-root-user --net true; then
        test_some --test server without_a_network -- --ignored
    else
        skip_part "this machine allows no user namespaces"
    fi
    if ((EUID == 0)); then
        test_some --test server by_root -- --ignored
    fi

    needs faketime script:bsdutils
    test_some --test server -- --ignored archive_requests:: upgrade_trials:: wrong_clocks::
}

step_s3() {
    needs curl
    tests/archive/run
}

step_console() {
    with_zraft tests/web/console/run
}

step_proxies() {
    needs node:nodejs npm
    with_zraft tests/web/proxies/run
}

step_released() {
    needs curl
    needs_python
    with_zraft tests/released/run
}

step_monitoring() {
    needs_python
    with_zraft tests/monitoring/run
}

step_chart() {
    lower_priority
    tests/kubernetes/lint
}

step_book() {
    lower_priority
    tests/docs/book
}

step_release() {
    lower_priority
    needs_python
    packaging/notices --check
    packaging/test-release
}

step_board() {
    with_zraft tests/web/board/run
}

step_pages() {
    test_pages README.md,docs/backends/tutorial,docs/backends/rust-client,examples/scheduler
}

step_contenders() {
    needs_client_modules
    needs_python
    cargo test --locked --test contenders -- --seconds 0
}

step_python_client() {
    needs node:nodejs npm
    needs_python
    with_zraft clients/python/check
}

step_typescript_client() {
    needs_client_modules
    with_zraft clients/typescript/check
}

step_providers() {
    needs node:nodejs npm
    needs_python
    with_zraft tests/providers/run
}

# .ci/rustc has optimized this program, so it needs no build of its own. Each thread would take a share of the CPUs from
# the steps beside it, even at the lowest priority.
step_simulations() {
    lower_priority
    CORE_WHOLE=1 RUST_TEST_THREADS=$(nproc) cargo test --locked --test core
}

step_typescript_sdk() {
    needs node:nodejs npm
    guests/sdks/typescript/check
    with_zraft npm --prefix guests/sdks/typescript run --silent test:parity
}

step_python_sdk() {
    lower_priority
    needs_python
    guests/sdks/python/check
}

step_packed_sdks() {
    lower_priority
    needs_client_modules
    needs_python
    guests/pack --check
}

step_c_backend() {
    with_zraft tests/languages/run c
}

# The lints compile everything anyway. In the container's context, they also show that it has all it needs.
step_lints() {
    lower_priority
    needs_component clippy
    needs_python
    export CARGO_TARGET_DIR=$lint_target
    packaging/context "$CI_SCRATCH/context"
    (
        cd "$CI_SCRATCH/context"
        cargo clippy --locked --all-targets --features planted -- -D warnings
        # That has omitted the tests that only run by name, and would override this pattern.
        cargo clippy --locked --test '*' --features planted -- -D warnings
    )

    needs_protoc
    cd benches/compare
    cargo clippy --locked -- -D warnings
}

step_client_alone() {
    lower_priority
    lint_features client

    local dependencies
    dependencies=$(cargo tree --locked --no-default-features --features client --edges normal --prefix none --format '{p}')
    if grep -E '^(wasmtime|redb|cranelift)' <<<"$dependencies"; then fail "the client must not depend on these"; fi
}

step_api() {
    lower_priority
    needs node:nodejs npm
    needs_python
    CARGO_TARGET_DIR=$lint_target tests/api/check
}

# All ignored tests that no other step runs, so that none is forgotten.
step_long_nodes() {
    local others=(--skip soak:: --skip archive:: --skip archive_requests:: --skip upgrade_trials:: --skip wrong_clocks:: --skip without_a_network)
    others+=(--skip years:: --skip pass_without_linux --skip by_root)
    if ! unshare --user --map-root-user --mount true; then
        skip_part "this machine allows no user namespaces"
        others+=(--skip other_systems:: --skip sizes::)
    fi
    if (($(awk '/^MemAvailable:/ { print $2 }' /proc/meminfo) < 18 << 20)); then
        skip_part "backends of 1 GiB need 18 GiB of free memory"
        others+=(--skip full_state::gibibyte::)
    fi
    test_some --test server -- --ignored "${others[@]}"
}

step_soak() {
    test_some --test server soak:: -- --ignored --nocapture
}

step_all_faults() {
    needs_chaos
    cargo test --locked --test chaos
}

step_years() {
    needs curl faketime
    test_some --test server years:: -- --ignored
}

step_disks() {
    needs_loop_devices
    needs mkfs.ext4:e2fsprogs perl strace
    cargo test --locked --test disk
}

step_kubernetes() {
    with_zraft tests/kubernetes/run
}

step_all_pages() {
    needs chromium
    test_pages ''
}

step_languages() {
    with_zraft tests/languages/run rust python js go services
}

step_python_parity() {
    needs_python
    with_zraft guests/sdks/python/check --node
}

step_openapi() {
    needs curl node:nodejs npm
    needs_python
    with_zraft tests/web/http/run
}

step_campaigns() {
    test_some --lib plans_for_100_nodes -- --ignored
    test_some --lib thousands_of_calls -- --ignored
    test_some --lib a_hundred_thousand_functions -- --ignored
    ZRAFT_FLIPS=1000 test_some --lib bit_flips
    ROLLBACK_CALLS=10000 ROLLBACK_MODULES=200 test_some --lib on_linux_rollback
    ZRAFT_FLIPS=12 test_some --test server repair_a_flipped_bit
    ZRAFT_FLIPS=230 test_some --test server snapshots::damage
    needs_client_modules
    needs_python
    cargo test --locked --test contenders -- --seconds 30
}

step_new_seeds() {
    export CORE_FROM=${CORE_FROM:-$((RANDOM << 15 | RANDOM))}
    echo "to repeat this: CORE_FROM=$CORE_FROM .ci/run new-seeds"
    SIM_SEEDS=600 REPLICA_SIM_SEEDS=1000 CUTS_SEEDS=350 DATA_MODEL_SEEDS=5000 RECOVERY_SEEDS=1000 STATES_SEEDS=200 \
        without_wrapper tests/core/whole
}

step_client_seeds() {
    CLIENT_SIM_FROM=$((RANDOM << 15 | RANDOM)) CLIENT_SIM_SEEDS=2000 test_some --lib client::tests::simulation
}

# Not in the gate, where `checksums` shows that guests/build has run on these sources, and the tests use its results.
step_components() {
    needs_wasm_targets
    needs clang
    export ZRAFT_COMPONENTS=$PWD/guests/target/check
    guests/build --check || (($? == SKIPPED))
    [[ -f $ZRAFT_COMPONENTS/kv.wasm ]] || skip "no component was tested"
    test_some --lib wasm::tests::conformance
    [[ -f $ZRAFT_COMPONENTS/quickjs.wasm ]] || skip "the vectors did not run on a rebuilt engine"
    test_some --test sdks vectors::typescript
}

step_feature_sets() {
    lint_features ''
    lint_features store
}

step_platforms() {
    needs_component clippy
    needs_python
    tests/platforms/check
}

step_without_linux() {
    unshare --user --map-root-user --mount true || skip "this machine allows no user namespaces"
    test_some --test server pass_without_linux -- --ignored
}

step_audit() {
    packaging/audit
}

step_rolling() {
    needs curl
    needs_python
    with_zraft tests/released/run rolling
}

step_packages() {
    needs_wasm_targets
    without_wrapper packaging/test
}

step_planted() {
    without_wrapper test_some --features planted --test server planted:: -- --test-threads 1 --nocapture

    # A missing sync loses data only in a power cut. The run must fail for a violated guarantee, and not for another reason.
    needs_chaos
    needs_loop_devices
    local output=$CI_SCRATCH/power-cuts
    without_wrapper cargo test --locked --features planted --test chaos -- \
        --planted ack-before-fsync --only power-cut --seconds 15 | tee "$output" || true
    grep --quiet '^violation: ' "$output" || fail "the harness has missed the bug ack-before-fsync"
}

# lint_features FEATURES: a smaller set of features only leaves code out, so the library is enough.
lint_features() {
    needs_component clippy
    CARGO_TARGET_DIR=$lint_target cargo clippy --locked --lib --no-default-features --features "$1" -- -D warnings
}

# test_pages PARTS_OF_PATHS
test_pages() {
    needs_wasm_targets
    needs curl openssl node:nodejs npm
    needs_python
    ZRAFT_PAGES=$1 with_zraft cargo test --locked --test docs
}

fail() {
    echo "$*" >&2
    exit 1
}
