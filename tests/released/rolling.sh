# shellcheck shell=bash
# Upgrades three nodes of the binary OLD one at a time, while a session of that version adds to a counter. Each write
# must run exactly once, and in order. Meanwhile the service `seats` runs timers, some of its calls and timers run out of
# fuel, and no peer may go into quarantine. The backend `hidden` must keep what it does not save, and end with equal
# memories, although each restart seeds its generator anew.

# From this level on, the leader alone decides what has run out of fuel, and how many timers an entry runs.
VERDICTS_LEVEL=9

old() {
    ZRAFT=$OLD zraft "$@"
}

# Queues writes for the session, which sends one after another.
queue_writes() {
    printf 'write 1\n%.0s' $(seq "$1") >&"$commands"
    queued=$((queued + $1))
}

replies() {
    grep --line-regexp --extended-regexp '[0-9]+' session.log
}

has_replies() {
    (($(replies | wc --lines) >= $1))
}

# Imports holds of no seats, so that a retry is harmless. More timers than one entry runs fall due at once, of which one
# needs too much fuel. The others are spread over 15 seconds.
set_timers() {
    rounds=$((rounds + 1))
    python3 - "$rounds" >holds.jsonl <<'END'
import json, sys, time
now_ms = int(time.time() * 1000)
for number in range(1000):
    key = int(sys.argv[1]) * 1000 + number
    event = "x" * 50_000 if number == 250 else "gig"
    at_ms = now_ms + 2000 + max(0, number - 500) * 30
    print(json.dumps({"table": "holds", "key": key, "row": {"event": event, "seats": 0, "until_ms": at_ms}}))
    print(json.dumps({"timer": f"hold/{key}", "at_ms": at_ms, "data": key}))
END
    succeeds old data import "$seats" holds.jsonl
}

keep_running_out_of_fuel() {
    local event
    event=$(printf '%100000s' '')
    until [[ -e enough ]]; do
        "$OLD" call "$seats" hold "$event" 1 || true
        sleep 0.1
    done
}

calls_out_of_fuel() {
    grep --count 'out of fuel' caller.log || true
}

has_more_calls_out_of_fuel() {
    (($(calls_out_of_fuel) > $1))
}

# status_of CLUSTER KEY: prints each distinct value among the peers.
status_of() {
    local node
    for node in "${nodes[@]}"; do
        zraft status --json "$1@$node" |
            python3 -c 'import json, sys; print(json.load(sys.stdin)["peers"][0][sys.argv[1]])' "$2"
    done | sort --unique --version-sort
}

has_verdicts() {
    local levels
    levels=$(status_of seats feature_level) && ((${levels%%$'\n'*} >= VERDICTS_LEVEL))
}

has_one_chain() {
    local chains
    chains=$(status_of seats chain) && [[ $chains != *$'\n'* ]]
}

# count_lines TEXT COMMAND…
count_lines() {
    "${@:2}" | grep --count --fixed-strings -- "$1"
}

# A snapshot soon heals such a peer, so only the logs show it. Taking another peer's memory at level 10 is no fault.
check_no_quarantine() {
    if grep -E '(WARN|ERROR) .*quarantine|contradicts the hash chain' n?.log; then fail "a peer has been in quarantine"; fi
}

# Only from version 0.5.0 does a peer keep its log for a backend that its snapshots do not reproduce.
keeps_logs() {
    [[ $("$OLD" --version) != *' 0.'[1-4].* ]]
}

# use_hidden COUNT: writes to `kept`, whose replies show its hidden state, and to `quiet`, whose replies do not.
use_hidden() {
    keeps_logs || return 0
    local number
    for ((number = 0; number < $1; number++)); do
        uses=$((uses + 1))
        succeeds old write "$kept" use --request-id "use-$uses"
        succeeds old write "$quiet" draw
    done
}

has_equal_memories() {
    old write "$1@${nodes[0]}" 'leak 0' >/dev/null && [[ $(status_of "$1" memory_equal_at) != *None* ]]
}

has_trimmed_log() {
    [[ $(status_of kept first | head -n 1) -gt 30 ]]
}

check_hidden() {
    succeeds has_equal_memories kept
    succeeds has_equal_memories quiet
    succeeds has_trimmed_log
    prints "$uses" old query "$kept" uses

    # The commands of the release still work.
    copy_cluster "$kept" kept-copy
    prints "$uses" old query "kept-copy@${nodes[0]}" uses

    # Its erasure reaches the backend's memory. Only a copy is searched before, because a hand-over is refused if it
    # would change the answer to a query that the cluster has seen.
    succeeds old write "$quiet" "put $(printf '%3000s' '')a deleted secret$(printf '%3000s' '')."
    succeeds old write "$quiet" delete
    copy_cluster "$quiet" quiet-copy
    [[ $(old query "quiet-copy@${nodes[0]}" 'search a deleted secret') -gt 0 ]] ||
        wrong "freed memory does not have the value"
    succeeds old erase "$quiet" --yes
    prints 0 old query "$quiet" 'search a deleted secret'
}

# copy_cluster PEERS NAME
copy_cluster() {
    succeeds old backup "$1" "$2.backup"
    succeeds zraft create "$2@${nodes[0]}" --from "$2.backup" --keep-instance
}

# restart_node NUMBER PROGRAM
restart_node() {
    set_timers

    # The node stops amid writes, and the others take a snapshot while it is down.
    queue_writes 150
    succeeds has_replies $((queued - 145))
    kill "${processes[n$1]}"
    until_exit "n$1"
    queue_writes 150
    succeeds has_replies "$queued"
    use_hidden 15

    start_node "$1" "$2"
    queue_writes 50
    succeeds old status "${nodes[$1]}"
    succeeds has_replies "$queued"
    prints "$queued" old query "count@${nodes[$1]}" null
    succeeds has_more_calls_out_of_fuel "$(calls_out_of_fuel)"
    check_no_quarantine
}

use_ports 7831
succeeds old cert ca
succeeds old cert client admin --admin
for node in "${nodes[@]}"; do succeeds old cert node "$node"; done
for number in "${!nodes[@]}"; do start_node "$number" "$OLD"; done
for node in "${nodes[@]}"; do succeeds old status "$node"; done

succeeds old create "${nodes[@]/#/count@}" --backend counter \
    --max-log-count 100 --min-log-percent 0 --kept-log-count 10
for node in "${nodes[@]}"; do prints 0 old query "count@$node" null; done

seats=seats@${nodes[0]},seats@${nodes[1]},seats@${nodes[2]}
succeeds old create "${nodes[@]/#/seats@}" --service seats --apply-fuel 100000
rounds=0
: >caller.log
keep_running_out_of_fuel >>caller.log 2>&1 &
processes[caller]=$!

kept=${seats//seats@/kept@} quiet=${seats//seats@/quiet@} uses=0
if keeps_logs; then
    for peers in "$kept" "$quiet"; do
        succeeds old create "$peers" --backend "$here/../components/hidden.wasm" \
            --max-log-count 10 --min-log-percent 0 --kept-log-count 2
    done
fi
use_hidden 30

mkfifo commands
exec {commands}<>commands
: >session.log
"$OLD" session --timeout-ms $((TIMEOUT_SECONDS * 1000)) "count@${nodes[0]}" <commands >>session.log 2>&1 &
processes[session]=$!
queued=0

restart_node 0 "$ZRAFT"
restart_node 1 "$ZRAFT"
# A node can go back until all have been upgraded.
restart_node 0 "$OLD"
restart_node 0 "$ZRAFT"
restart_node 2 "$ZRAFT"

succeeds has_verdicts
set_timers
# Only the hold and the timer that need too much fuel are left of each round.
eventually 0 "$rounds" count_lines '"holds"' zraft data export "$seats" --table holds
eventually 0 "$rounds" count_lines 'out of fuel' zraft timers --json --failing "$seats"
succeeds has_more_calls_out_of_fuel "$(calls_out_of_fuel)"
touch enough
until_exit caller
succeeds has_one_chain
if keeps_logs; then check_hidden; fi

echo close >&"$commands"
until_exit session
prints "$(seq "$queued")" replies
for node in "${nodes[@]}"; do
    prints "$queued" old query "count@$node" null
    prints "$queued" zraft query "count@$node" null
done
check_no_quarantine
