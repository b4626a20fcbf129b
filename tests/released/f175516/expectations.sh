# shellcheck shell=bash
# Version 0.1.0, second release. The service `notes` has rows, an index, timers and lifetimes. There are also the
# service `seats`, the backend `kv`, two backups and a token.

replays_to kv 4 1549856096e9f6e077b87f2f52102921
replays_to notes 40 6d02de1cae13dbb83c522216f172bb89
replays_to seats 7 eb8b741c1f7f0e7ad444adb0812504e2
mentions 71c5700939622b2f050ab6a00fa59f01 zraft replay notes.backup --at latest --json
share_compiled_code

use_ports 7821
start_nodes --http-token-keys certs/token.pem
notes=notes@${nodes[0]}
url=http://${nodes[2]}/v1/notes
alice=(--oauth2-bearer "$(<alice.token)")
note_7='{"id": 7, "owner": "ann", "colour": "green", "body": {"text": "note 7 ä🌍"}, "tags": ["t2"], "due": null}'

# While the nodes were down, the timer that deletes note 8 fell due, and a mark and some holds on seats expired.
eventually 0 1499 zraft query "$notes" of-owner ann
eventually 0 7 zraft query "seats@${nodes[1]}" free gig
prints null zraft query "$notes" get 8
prints_json '["forever"]' zraft query "$notes" marks

prints 500 zraft query "notes@${nodes[1]}" of-owner bob
prints 3 zraft query "notes@${nodes[2]}" of-owner cy
prints_json "$note_7" zraft query "$notes" get 7
prints 3 zraft query "seats@${nodes[1]}" sold gig
prints hello zraft kv get "kv@${nodes[0]}" greeting

prints_json "$note_7" http "$url/query/get?id=7" "${alice[@]}"
prints '"alice"' http "$url/call/who" "${alice[@]}" --data '[]'
for _ in first retry; do
    prints 2004 http "$url/call/fill" "${alice[@]}" --header 'idempotency-key: k' --data '{"owner": "dee", "count": 1}'
done
prints 422 http_status "$url/call/fill" "${alice[@]}" --data '["dee", 0]'
prints 401 http_status "$url/query/marks"

for name in notes kv; do
    succeeds zraft create --if-absent "$name-copy@${nodes[0]}" "$name-copy@${nodes[1]}" --from "$name.backup"
done
prints 1500 zraft query "notes-copy@${nodes[1]}" of-owner ann
prints hello zraft kv get "kv-copy@${nodes[1]}" greeting
