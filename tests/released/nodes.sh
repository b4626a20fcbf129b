# shellcheck shell=bash
# Runs three nodes in the current directory, with their files in n0, n1 and n2.

# The addresses of the nodes.
nodes=()
# The IDs of the processes that must keep running, by name.
declare -A processes=()

# use_ports FIRST: sets `nodes`. Addresses are part of a node's files, so it waits if another run is using them.
use_ports() {
    nodes=("127.0.0.1:$1" "127.0.0.1:$(($1 + 1))" "127.0.0.1:$(($1 + 2))")
    succeeds are_free "${nodes[@]#*:}"
}

are_free() {
    python3 - "$@" <<'END'
import socket, sys
for port in sys.argv[1:]:
    address = ("127.0.0.1", int(port))
    socket.create_server(address).close()
    with socket.socket(type=socket.SOCK_DGRAM) as datagrams:
        datagrams.bind(address)
END
}

# Gives the nodes the machine code that the replays have compiled, which is most of the work.
share_compiled_code() {
    local directory
    for directory in n?; do cp --recursive compiled "$directory"; done
}

# start_nodes [OPTION…]: starts all nodes with this version, and waits until their peers have caught up.
start_nodes() {
    local number
    for number in "${!nodes[@]}"; do
        start_node "$number" "$ZRAFT" --http-addr "${nodes[number]}" "$@"
    done
    until_ready
}

until_ready() {
    local node
    for node in "${nodes[@]}"; do succeeds zraft health --ready --timeout-ms 10000 "$node"; done
}

# start_node NUMBER PROGRAM [OPTION…]
start_node() {
    local name=certs/${nodes[$1]/:/-}
    # With the default election timeout, a busy machine would keep deposing leaders.
    ZRAFT_ELECTION_TIMEOUT_MS=2000 "$2" serve --node "${nodes[$1]}" --log-dir "n$1" \
        --ca certs/ca.pem --cert "$name.pem" --key "$name-key.pem" "${@:3}" >>"n$1.log" 2>&1 &
    processes[n$1]=$!
}

# until_exit NAME: waits for a process, which must end without an error.
until_exit() {
    local id=${processes[$1]}
    ending=$1 eventually 1 '' kill -0 "$id"
    unset "processes[$1]"
    wait "$id" || fail "$1 has ended with exit code $?"
}

# Fails if a process has ended, other than the one that `ending` names.
processes_run() {
    local name
    for name in "${!processes[@]}"; do
        [[ $name != "${ending:-}" ]] || continue
        kill -0 "${processes[$name]}" 2>/dev/null || { echo "$name has ended" >&2 && return 1; }
    done
}

kill_processes() {
    local id
    for id in "${processes[@]}"; do
        { kill -KILL "$id" && wait "$id"; } 2>/dev/null || true
    done
}
