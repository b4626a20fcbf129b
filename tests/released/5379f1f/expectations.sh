# shellcheck shell=bash
# Version 0.5.0, as a fleet at level 9. There are also archives, backups, an export, and two directories of a CA.
#
# - The service `seats` began at level 8, so its archive has a base of each level. Before and after its last snapshot,
#   it ran timers, and calls and timers ran out of fuel.
# - The backend `accounts` skipped commands that panicked, before and after its snapshot.
# - The backend `changes` was upgraded at entry 7, to a build that renames the fields of its state.
# - `reset` was restored with `--reset-time` from ahead.backup, whose time is in December 2056.
# - The backups named `-stopped` are from the files of n2.
# - In `certs`, mallory is revoked, and bob has had two certificates. The CA in `rotated` was replaced.

# finds TEXT COMMAND…: fails unless the output has TEXT, so that `succeeds` waits for it.
finds() {
    "${@:2}" | grep --fixed-strings -- "$1"
}

# fields 'KEY…' COMMAND…: prints these values of the command's JSON.
fields() {
    "${@:2}" |
        python3 -c 'import json, sys; it = json.load(sys.stdin); print(*(it[key] for key in sys.argv[1].split()))' "$1"
}

# backup_has NAME CHAIN ENGINE UNVERIFIED
backup_has() {
    prints "${*:2}" fields 'chain engine unverified' zraft backup check "backups/$1.backup" --json
}

# The commands 12, 13, 22 and 23 were skipped.
has_accounts() {
    prints_json '{"applied":{"11":1,"14":1,"21":1,"24":1}}' \
        zraft query "$1" '{"view":{"applied":{"from":0,"limit":10}}}'
    succeeds zraft data export "$1" "$1-now.json"
    prints_json "$(<accounts.json)" cat "$1-now.json"
}

export XDG_CACHE_HOME=$PWD/cache
replays_to accounts 22 4c1ed78c801be44e0e467b719fbf7785
replays_to changes 7 8ee5d0481b58d1b198aaba287e1df006
replays_to reset 3911603999880002 a8c7743d5aa778ef9406e9c86ecc6194
replays_to seats 76 028ced389de731d735728904edc2845c
prints 997 zraft replay n0 --peer seats --at latest --query free gig
prints_json "$(<accounts.json)" zraft replay n0 --peer accounts --at latest --export -

# This is the engine that wrote the files. A node records none with the chain of a backend.
engine='zraft 0.5.0 with wasmtime 48.0.12 on x86_64 linux'
backup_has accounts 68f488a8fbb8af455dc0fbc43954f901 "$engine" 0
backup_has accounts-stopped None None 1
backup_has seats 3363e0d887f5ef395bcd7dbfa90cb645 "$engine" 0
backup_has seats-stopped 028ced389de731d735728904edc2845c "$engine" 0

# The files `chains` and `service-chains` still verify the logs.
prints 1 fields unverified zraft store backup n2 accounts accounts-again.backup --json
prints "$engine 0" fields 'engine unverified' zraft store backup n2 seats seats-again.backup --json

succeeds zraft archive verify archive
# A list of all calls also checks the chains before the latest base.
mentions 'out of fuel' zraft replay archive --peer seats --function set-capacity
succeeds zraft replay archive --peer accounts
succeeds zraft replay archive --peer changes
prints_json '{"id":300,"note":"paid"}' zraft replay archive --peer changes --at 6 --export -
succeeds zraft replay archive --peer changes --at 6 --save first.backup
share_compiled_code

# Only `issued` has the first certificate of bob, and only `previous-cas` has the key that can revoke carol.
cp --recursive certs revoking
serials='"0x2601a7507b88f4959561e7fab50b7ca05fde026b","0x5253d3e0a1e33b5a6e0940cd1f070ca09cae3c72"'
mentions "\"serials\":[$serials]" zraft cert revoke bob --certs revoking --json
mentions 0x56e8ed9967fed86dd67909a89fd3a70570099a8e \
    zraft cert revoke 56E8ED9967FED86DD67909A89FD3A70570099A8E --certs revoking --json
succeeds zraft cert crl --certs revoking
succeeds zraft cert revoke carol --certs rotated
succeeds zraft cert ca --retire --certs rotated
succeeds zraft cert ca --replace --certs rotated

use_ports 7871
export ZRAFT_NODES=${nodes[0]}
start_nodes --config zraft.toml

prints '4952642986000 8589934592 setting' \
    fields 'ca_expires_ms memory_limit_bytes memory_limit_source' zraft status "${nodes[0]}" --json
succeeds fields 'client_certificate_expires_ms crl_expires_ms' zraft status "${nodes[0]}" --json
for metric in log_time_ahead_seconds crl_differing_nodes {ca,client_certificate,crl}_expiry_timestamp_seconds; do
    succeeds finds "zraft_$metric" http "http://${nodes[0]}/metrics"
done
prints 2 zraft query seats free round-2 --as bob
refuses revoked zraft query seats free round-2 --as mallory

# A hold ended while the nodes were down. So did two of `reset`, of which one would otherwise last until 2056.
mentions hold/102 zraft timers seats --failing
mentions hold/202 zraft timers seats --failing
succeeds zraft settings seats --apply-fuel 1000000000
eventually 0 1000 zraft query seats free gig
prints 91 zraft query reset free gig
succeeds zraft settings reset --timers on
eventually 0 100 zraft query reset free gig
has_accounts accounts

migrated='"Spoiled { sum: 300, remark: Some(\"paid\") }"'
prints "$migrated" zraft query changes null
succeeds zraft component get changes migrating.wasm
mentions f62218c3ce7851d1f18c1792e0b87c35a61c1467ee0404fdfef1ee2ec2b98fb2 sha256sum migrating.wasm
succeeds zraft create --if-absent corrected --replicas 1 --from first.backup --backend migrating.wasm
prints "$migrated" zraft query corrected null
succeeds zraft create --if-absent first --replicas 1 --from first.backup
succeeds zraft upgrade first --backend migrating.wasm --dry-run
succeeds zraft upgrade first --backend migrating.wasm --skip-trial
prints "$migrated" zraft query first null

succeeds zraft create --if-absent accounts-copy --replicas 1 --from backups/accounts-stopped.backup
has_accounts accounts-copy
succeeds zraft create --if-absent seats-copy --replicas 1 --from backups/seats-stopped.backup --timers off
prints 997 zraft query seats-copy free gig
mkdir ahead
cp backups/ahead.backup ahead
succeeds zraft restore ahead --reset-time --replicas 1
succeeds zraft query ahead free gig

# The archives continue.
succeeds zraft archive status seats --wait
prints 1000 zraft replay archive --peer seats --at latest --query free gig
