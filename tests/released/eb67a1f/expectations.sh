# shellcheck shell=bash
# Version 0.1.0, first release. Five backends: `kv` has 1,000 keys, an access list, a snapshot and an open session.
# `count` has a snapshot, `bank` was upgraded once, and `lock` and `queue` are empty.

replays_to bank 4 8b59fade69096cb4b15c613bd6711e67
replays_to count 66 75529d8b24736d660a2d0865f91497d9
replays_to kv 1009 e0a2b41ae6dafdabc2b52714a6ea82c0
replays_to lock 3 d4cff45e2fb2b5d058e1bd1b7cb631c3
replays_to queue 3 18e1477543eb409f7ba5edf87c29f39c
share_compiled_code

use_ports 7811
start_nodes

prints v0 zraft kv get "kv@${nodes[0]}" k0000
prints v999 zraft kv get "kv@${nodes[1]}" k0999
prints yes zraft kv get "kv@${nodes[2]}" stays
# Alice may only read.
prints v500 zraft kv get "kv@${nodes[2]}" k0500 --as alice
refuses "write access" zraft kv put "kv@${nodes[0]}" x y --as alice

prints 520 zraft query "count@${nodes[0]}" null
# A retry could add twice.
prints 521 zraft write --timeout-ms $((TIMEOUT_SECONDS * 1000)) "count@${nodes[2]}" 1

for cluster in bank lock queue; do succeeds zraft health --timeout-ms 10000 "$cluster@${nodes[0]}"; done

# The session expires, and its ephemeral key goes with it.
eventually 5 '' zraft kv get "kv@${nodes[0]}" lock
