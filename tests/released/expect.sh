# shellcheck shell=bash
# The vocabulary of the expectations.
#
# On a busy machine any request can time out, so a command that fails is retried. A command that succeeds has given its
# answer, and a wrong one is never retried, except under `eventually`.

# How long to wait for anything. Only a check that fails waits this long.
TIMEOUT_SECONDS=240
# The exit code of zraft for invalid usage, which no retry can change.
USAGE_ERROR=2

wrong_answers=0

# succeeds COMMAND…
succeeds() {
    retry attempt "$@"
}

# prints TEXT COMMAND…
prints() {
    succeeds "${@:2}"
    [[ $(<stdout) == "$1" ]] || wrong "expected '$1'"
}

# prints_json JSON COMMAND…: ignores white space and the order of keys.
prints_json() {
    succeeds "${@:2}"
    python3 -c 'import json, sys; sys.exit(json.loads(sys.argv[1]) != json.load(sys.stdin))' "$1" <stdout ||
        wrong "expected $1"
}

# mentions TEXT COMMAND…
mentions() {
    succeeds "${@:2}"
    [[ $(<stdout) == *"$1"* ]] || wrong "expected a mention of '$1'"
}

# refuses TEXT COMMAND…: the command fails, with TEXT in its error message.
refuses() {
    retry succeeds_or_says "$@"
    ((last_status != 0)) || wrong "expected an error that mentions '$1'"
}

# eventually CODE TEXT COMMAND…: waits for this exit code and output. For the effects of timers and timeouts.
eventually() {
    retry ends_with "$@"
}

# replays_to CLUSTER INDEX CHAIN: the files of n0 give this hash chain at that entry. Call it before the nodes start.
replays_to() {
    mentions "\"chain\":\"$3\"" zraft replay n0 --peer "$1" --at "$2" --json
}

# The commands that expectations run. `--foreground` keeps them in the caller's process group, which .ci/run kills.

zraft() {
    timeout --foreground "$TIMEOUT_SECONDS" "$ZRAFT" "$@"
}

# http URL [CURL_OPTION…]: prints the body.
http() {
    curl --silent --show-error --fail-with-body --noproxy '*' --max-time "$TIMEOUT_SECONDS" "$@"
}

# http_status URL [CURL_OPTION…]: prints the status, and fails if that says to try again.
http_status() {
    local code
    code=$(http --output /dev/null --write-out '%{http_code}' "$@") || true
    echo "$code"
    [[ $code == [234]* ]]
}

# Runs a command once, and keeps its outcome.
attempt() {
    last_command=$*
    last_status=0
    "$@" >stdout 2>stderr || last_status=$?
    return "$last_status"
}

succeeds_or_says() {
    attempt "${@:2}" || [[ $(cat stdout stderr) == *"$1"* ]]
}

ends_with() {
    attempt "${@:3}" || true
    [[ $last_status == "$1" && $(<stdout) == "$2" ]]
}

retry() {
    local deadline=$((SECONDS + TIMEOUT_SECONDS))
    until "$@"; do
        if ! processes_run || ((last_status == USAGE_ERROR || SECONDS >= deadline)); then
            show_attempt
            fail "gave up on that command"
        fi
        sleep 0.3
    done
}

wrong() {
    show_attempt
    echo "    $*" >&2
    wrong_answers=$((wrong_answers + 1))
}

show_attempt() {
    echo "$last_command: exit code $last_status" >&2
    cat stdout stderr | head --bytes=2000 | awk '{ print "    | " $0 }' >&2 || true
}

# Ends the check.
fail() {
    tail --lines=15 ./*.log >&2 || true
    echo "tests/released/run: $*" >&2
    exit 1
}
