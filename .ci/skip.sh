# shellcheck shell=bash
# How a check reports what it cannot run on this machine. It appends the reason to the file that CI_SKIPS names, which
# .ci/run shows in its table, and it exits with 77 instead of 0, as in Automake's test harness.

SKIPPED=77
# The exit code for a script that reaches its end.
exit_code=0

# skip_part REASON: reports a part, and continues. The script must end with `exit "$exit_code"`.
skip_part() {
    echo "SKIPPED: $*" >&2
    [[ -z ${CI_SKIPS:-} ]] || echo "$*" >>"$CI_SKIPS"
    # shellcheck disable=SC2034
    exit_code=$SKIPPED
}

# skip REASON: ends the script.
skip() {
    skip_part "$@"
    exit "$SKIPPED"
}

# test_some ARGUMENT…: runs the tests that a filter selects. Cargo would succeed if there were none.
test_some() (
    output=$(mktemp)
    trap 'rm -f "$output"' EXIT
    cargo test --locked "$@" | tee "$output" || exit
    grep --quiet '^test result: ok. [1-9]' "$output" || { echo "no test matches: $*" >&2 && exit 1; }
)

can_install() {
    [[ $(id -u) == 0 ]] && command -v apt-get >/dev/null
}

# install_or_skip PACKAGE…: installs Debian packages.
install_or_skip() {
    can_install || skip "installing $* needs root and apt-get"
    installing apt-get update -qq
    DEBIAN_FRONTEND=noninteractive installing apt-get install -y -qq "$@" >/dev/null
}

# installing COMMAND…: runs an installer, for one check at a time.
installing() {
    flock --close "${TMPDIR:-/tmp}/zraft-installing-$UID.lock" "$@"
}
