# shellcheck shell=bash
# Version 0.2.0. The TypeScript service `club` has unique and computed indexes, claims, a failing timer and changed
# settings, and was upgraded once. There are also `kv`, the archives of both, a backup, two exports and a cursor.

# has_members PEER COUNT: checks the rows, both indexes and the cursor. COUNT members have the tag t0.
has_members() {
    prints "$2" zraft query "$1" tagged t0
    mentions '"full-name":"=Zoë 7 🌍"' zraft query "$1" find m7@example.com
    mentions '"level":"paid-up"' zraft query "$1" find m7@example.com
    mentions '"items":[2,3]' zraft query "$1" page "$(<cursor)"
    refuses members.email zraft call "$1" join 100007 1
}

replays_to club 45 8a21dc09f19dcd7724f0c8794388ba7c
replays_to kv 5 8425b2cf12a6202e50159b8e8b4a9048
succeeds zraft archive verify archive
prints 100 zraft replay archive --peer club --at "$(<moment)" --query tagged t0
share_compiled_code
# The nodes will apply the retention to the archive.
cp --recursive archive stored-archive

use_ports 7841
start_nodes --http-token-keys certs/token.pem --archive-targets "here=$PWD/archive"
node=${nodes[0]}
url=http://${nodes[2]}/v1/club
alice=(--oauth2-bearer "$(<alice.token)")
bob=(--oauth2-bearer "$(<bob.token)")

# A timer that deletes a member fell due while the nodes were down.
eventually 0 299 zraft query "club@$node" tagged t0
has_members "club@$node" 299
prints_json '["forever"]' zraft query "club@$node" valid
mentions leave/13 zraft data timers "club@$node"
mentions leave/7 zraft data timers "club@$node"
mentions 2147483648 zraft --json settings "club@$node"

prints 300 http "$url/query/tagged?tag=t1"
prints 401 http_status "$url/query/valid"
# Only Alice's token has the claim that `who` requires.
prints '"alice"' http "$url/call/who" "${alice[@]}" --data '[]'
prints 403 http_status "$url/call/who" "${bob[@]}" --data '[]'
prints 409 http_status "$url/call/join" "${bob[@]}" --data '[100007, 1]'

succeeds zraft create --if-absent "then@$node" --from stored-archive --peer club --at "$(<moment)"
has_members "then@$node" 100
succeeds zraft create --if-absent "kv-copy@$node" --from stored-archive --peer kv
prints hello zraft kv get "kv-copy@$node" greeting
succeeds zraft create --if-absent "copy@$node" --from club.backup
has_members "copy@$node" 300

for name in lines cells; do succeeds zraft create --if-absent "$name@$node" --service club.wasm; done
succeeds zraft data import "lines@$node" club.jsonl
has_members "lines@$node" 300
succeeds zraft data import "cells@$node" members.csv --table members
has_members "cells@$node" 300

# The archive continues.
succeeds zraft call "club@$node" join 5000 5
succeeds zraft archive status "club@$node" --wait
succeeds zraft archive verify archive
succeeds zraft create --if-absent "now@$node" --from archive --peer club --at latest
has_members "now@$node" 300
