# shellcheck shell=bash
# Upgrades three nodes of the binary OLD one at a time, while a session of that version adds to a counter. Each write
# must run exactly once, and in order.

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

# restart_node NUMBER PROGRAM
restart_node() {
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

echo close >&"$commands"
until_exit session
prints "$(seq "$queued")" replies
for node in "${nodes[@]}"; do
    prints "$queued" old query "count@$node" null
    prints "$queued" zraft query "count@$node" null
done
