# shellcheck shell=bash
# Version 0.6.0, as a fleet at level 10. There are also archives and backups.
#
# - `hidden` began at level 9, and has an exact snapshot at entry 21. A command after it panicked. Its replies have a skipped
#   field, a global variable, the first member of a hash set, a random number and an address.
# - `handed` runs the same backend, and was handed over at entry 10.
# - `roster` still has the data of session 5, whose end panics.
# - `transfers` has typed calls, and no snapshot.

next_use='18 18 11549373911941898398 4990380788269604166 1116336'

export XDG_CACHE_HOME=$PWD/cache
replays_to hidden 27 6ad5ca38b99d9cd8a3de517f9b6983e4
replays_to handed 11 22a73aa8a12a8a0b54b88cbbff3d46f4
replays_to roster 20 433afbd14a9b2e6be0624dbd7f0408f2
replays_to transfers 7 3cb1d55bc1d9041590174dc31e3dcf1b
mentions 'hand-over by an admin' zraft store dump n0 --peer handed

succeeds zraft archive verify archive
prints 17 zraft replay archive --peer hidden --at latest --query uses
mentions '"leaks":1' zraft replay archive --peer handed --at latest --export -
mentions c301aec9e98f902035ef194f9487851b zraft backup check backups/hidden.backup --json
share_compiled_code

use_ports 7891
export ZRAFT_NODES=${nodes[0]}
start_nodes --config zraft.toml

prints "$next_use" zraft write hidden use --request-id next
prints '2 2 14 6876740682364982848 1115144' zraft write handed use --request-id next

# The running cluster's backup ends one command before the stopped node's.
succeeds zraft create --if-absent earlier --replicas 1 --from backups/hidden.backup --keep-instance
succeeds zraft write earlier use --request-id last
prints "$next_use" zraft write earlier use --request-id next
succeeds zraft create --if-absent stopped --replicas 1 --from backups/hidden-stopped.backup --keep-instance
prints "$next_use" zraft write stopped use --request-id next

prints 1000005 zraft query transfers '{"balance":{"account":2}}'

prints 3 zraft query roster '"count"'
mentions 'ephemeral data of session 5,' zraft status roster
# shellcheck disable=SC2154
succeeds zraft upgrade roster --backend "$here/../components/roster-2.wasm"
eventually 0 0 zraft query roster '"count"'

# The archives continue.
succeeds zraft archive status hidden --wait
prints 18 zraft replay archive --peer hidden --at latest --query uses
