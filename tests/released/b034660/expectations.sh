# shellcheck shell=bash
# Version 0.3.0, as a fleet. The service `courier` has streams, a handled webhook, a pending request and a push, and its
# sending is paused. The backend `ticker` has a stream. There are also backups of both, an archive, an export and cursors.

# has_notes PEER: checks an event before the last snapshot, one after it, and the rows.
has_notes() {
    mentions '"text":"note 1"' zraft events "$1" notes --limit 1
    mentions '"text":"Zoë 🌍"' zraft events "$1" notes
    prints 99 zraft query "$1" item item-99
}

replays_to courier 43 7c1f92e2e2e28274564ea83d68fe8ce7
replays_to ticker 35 2f8af3fe109663afe94c06906144298e
succeeds zraft archive verify archive
prints 99 zraft replay archive --peer courier --at latest --query item item-99
share_compiled_code

use_ports 7851
start_nodes --config zraft.toml --archive-targets "here=$PWD/archive"
node=${nodes[0]}
url=http://${nodes[2]}/v1/courier
export ZRAFT_NODES=$node

has_notes courier
mentions 'Zoë' zraft events courier notes --after "$(<notes.cursor)" --limit 1
mentions 00000031last zraft events ticker ticks --after "$(<ticks.cursor)" --limit 1
mentions '"key":"brief"' zraft events courier items --after "$(<items.cursor)" --limit 1
mentions "$(<notes.cursor)" zraft push list courier --json
mentions 'sending is paused' zraft outbound courier

# The deadline of the request passed while the nodes were down.
eventually 0 '{"body":"","runs":1,"status":null}' zraft query courier outcome 7
prints 99 http "$url/query/item?key=item-99" --oauth2-bearer "$(<alice.token)"
mentions '"event":"paid"' zraft query courier delivery d-1
signed=(--header "x-hub-signature-256: $(<github.signature)" --header 'x-github-delivery: d-2')
prints 204 http_status "$url/webhooks/github" "${signed[@]}" --data '{}'
prints 401 http_status "$url/webhooks/github" "${signed[@]}" --data '[]'

succeeds zraft create --if-absent "copy@$node" --from courier.backup
has_notes copy
refuses 'has expired' zraft events copy notes --after "$(<notes.cursor)"
succeeds zraft create --if-absent "ticker-copy@$node" --from ticker.backup
mentions 00000031last zraft events ticker-copy ticks
succeeds zraft create --if-absent "lines@$node" --service courier.wasm
succeeds zraft data import lines items.jsonl
prints 99 zraft query lines item item-99

# The archive continues.
succeeds zraft archive status courier --wait
succeeds zraft create --if-absent "now@$node" --from archive --peer courier --at latest
has_notes now
