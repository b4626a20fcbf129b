# shellcheck shell=bash
# Upgrades three nodes of the binary OLD one at a time, while a session of that version adds to a counter. Each write
# must run exactly once, and in order. Meanwhile the service `seats` runs timers, some of its calls and timers run out of
# fuel, and no peer may go into quarantine.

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

# seats_status KEY: prints each distinct value among the peers.
seats_status() {
    local node
    for node in "${nodes[@]}"; do
        zraft status --json "seats@$node" |
            python3 -c 'import json, sys; print(json.load(sys.stdin)["peers"][0][sys.argv[1]])' "$1"
    done | sort --unique --version-sort
}

has_verdicts() {
    local levels
    levels=$(seats_status feature_level) && ((${levels%%$'\n'*} >= VERDICTS_LEVEL))
}

has_one_chain() {
    local chains
    chains=$(seats_status chain) && [[ $chains != *$'\n'* ]]
}

# count_lines TEXT COMMAND…
count_lines() {
    "${@:2}" | grep --count --fixed-strings -- "$1"
}

# A snapshot soon heals such a peer, so only the logs show it.
check_no_quarantine() {
    if grep -E 'quarantine|contradicts the hash chain' n?.log; then fail "a peer has been in quarantine"; fi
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

echo close >&"$commands"
until_exit session
prints "$(seq "$queued")" replies
for node in "${nodes[@]}"; do
    prints "$queued" old query "count@$node" null
    prints "$queued" zraft query "count@$node" null
done
check_no_quarantine
