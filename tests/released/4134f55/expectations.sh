# shellcheck shell=bash
# Version 0.4.0, as a fleet. There are also archives, a backup, an export, a cursor and an issuer for one network.
#
# - The service `courier` was upgraded, which restarted the stream of its table. Before and after an erasure, it made
#   requests with keys, skipped an event of a push, and dropped a webhook. Its sending is paused.
# - `deleted`, `restored` and `ticker` were archived and deleted. The last two were restored, and only `ticker` was
#   archived again and upgraded.
# - `missed` was deleted by force after n2 had stopped.
# - The snapshots of `forgetful` do not reproduce it.

# has_outcomes PEER NEVER_SENT: requests 11 to 13 are in the snapshot, and 21 to 24 in the log. The deadlines passed
# while the nodes were down.
has_outcomes() {
    local tens no_response='"last-body":"","last-status":null' response='"last-body":"broken","last-status":500'
    eventually 0 "{\"cancelled\":false,$no_response,\"never-sent\":$2}" zraft query "$1" reason 24
    for tens in 1 2; do
        prints '{"body":"exists","runs":1,"status":409}' zraft query "$1" outcome "${tens}1"
        prints "{\"cancelled\":false,$response,\"never-sent\":false}" zraft query "$1" reason "${tens}2"
        prints "{\"cancelled\":true,$no_response,\"never-sent\":false}" zraft query "$1" reason "${tens}3"
    done
}

# finds TEXT COMMAND…: fails unless the output has TEXT, so that `succeeds` waits for it.
finds() {
    "${@:2}" | grep --fixed-strings -- "$1"
}

# Only a creation lists the later requests, so a retry needs another name.
restore_to_erasure() {
    zraft create "then-$SECONDS@${nodes[0]}" --from archive --peer courier --at "$(<moment)" --json
}

# Accepts all requests and pushes, and writes their paths, keys and bodies to endpoint.log.
start_endpoint() {
    python3 -u - >endpoint.log 2>&1 <<'END' &
import http.server
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"])).decode()
        print(self.headers["webhook-cluster"], self.path, self.headers["idempotency-key"], body)
        self.send_response(204)
        self.end_headers()
http.server.HTTPServer(("127.0.0.1", 7864), Handler).serve_forever()
END
    processes[endpoint]=$!
}

export XDG_CACHE_HOME=$PWD/cache
mkdir n3 other-archive
replays_to courier 43 4bebcd0915d5e8fd7372e98647b1b083
replays_to forgetful 50 f7b2286ef6df9189f02abb973a591b0a
replays_to restored 126613890348004 1a65cba124ecf1e5454d50d3186d0127
replays_to ticker 126613896588005 ea479778701b2114582841fb0111bb6e
succeeds zraft archive verify archive
# A list of all calls also checks the chains before the latest base.
succeeds zraft replay archive --peer courier
prints 3 zraft replay archive --peer courier --at latest --query item third
prints upgraded zraft replay archive --peer ticker --at latest --query 00000001
prints 40 zraft replay n0 --peer forgetful --at latest --query skipped
share_compiled_code

use_ports 7861
succeeds are_free 7864 7865 7866
tunnel=127.0.0.1:7865
single=127.0.0.1:7866
url=http://${nodes[1]}/v1/courier
export ZRAFT_NODES=${nodes[0]}
start_endpoint
start_node 0 "$ZRAFT" --config zraft.toml --tunnel-listen "$tunnel"
start_node 1 "$ZRAFT" --config zraft.toml --http-addr "${nodes[1]}"
start_node 2 "$ZRAFT" --config zraft.toml
"$ZRAFT" serve --node "$single" --log-dir n3 --issuer certs/issuer.pem --ready-grace-ms 0 \
    --archive-targets here=other-archive >n3.log 2>&1 &
processes[n3]=$!

# The other nodes remember the deletion, and n2 is not ready until its leftover is gone.
succeeds finds --leftover zraft status "${nodes[2]}"
succeeds zraft delete "missed@${nodes[2]}" --leftover --yes
ZRAFT_NODES=${nodes[0]},${nodes[1]},${nodes[2]} succeeds zraft health --wait
succeeds zraft health courier --wait=1min

# This backend has kept its log, because its snapshots lose state. An exact one keeps all.
succeeds finds '"exact_snapshots":true' zraft status forgetful --json
prints 41 zraft write forgetful skipped --force --request-id next
succeeds finds 'zraft archive on' zraft status restored
prints restored zraft query restored 00000001 --tunnel "$tunnel"
ZRAFT_NODES='' ZRAFT_TUNNEL=$tunnel prints upgraded zraft query ticker 00000001
succeeds zraft upgrade restored --backend ticker.wasm --dry-run --drop ticks
succeeds zraft upgrade --match restored --backend ticker.wasm --allow-crash put --pause-ms 0

has_outcomes courier true
# A consumer gets the events from before the upgrade, and then its cursor expires.
mentions '"key":"second","row":{"value":2}' zraft events courier items --after "$(<items.cursor)" --limit 1
refuses 'has expired' zraft events courier items --after "$(<items.cursor)"
mentions '"key":"third","row":{"value":"3"}' zraft events courier items
succeeds zraft token alice
event_source=(--oauth2-bearer "$(<stdout)" --header 'accept: text/event-stream')
mentions 'event: problem' http "$url/streams/items?after=$(<items.cursor)" "${event_source[@]}"

# The provider can resend the dropped webhooks.
for id in dropped-1 dropped-2; do
    signed=(--header "x-signature: $(<"$id.signature")")
    prints null zraft query courier delivery "$id"
    prints 204 http_status "$url/webhooks/github" "${signed[@]}" --data "{\"id\":\"$id\"}"
    succeeds finds '"runs":1' zraft query courier delivery "$id"
done
prints 401 http_status "$url/webhooks/github" "${signed[@]}" --data '{"id":"forged"}'
mentions zraft_refused_webhooks_total http "http://${nodes[1]}/metrics"

# A timer that makes a request fell due while the nodes were down. The push has skipped the notes 101 and 102.
succeeds zraft outbound courier --resume
succeeds grep 'courier /hooks/renewals courier:renewal-1-0' endpoint.log
mentions '"id":103' grep --max-count=1 'courier /hooks/feed' endpoint.log
refuses 'nothing was skipped' zraft push retry courier feed --skip msg_0

# The archive continues, and has the deletions.
mentions 'new base' zraft erase courier --yes
mentions '"idempotency_key":"key-24"' restore_to_erasure
mentions 'deleted: skipped' zraft restore archive
succeeds zraft restore archive --match deleted --deleted --replicas 1
prints deleted zraft query deleted 00000001

# Bare names need no fleet.
export ZRAFT_NODES=$single
succeeds zraft health --wait
succeeds zraft create --if-absent copy --replicas 1 --from backups/courier.backup
has_outcomes copy false
succeeds zraft call copy remove third
succeeds zraft data import copy items.jsonl
prints 3 zraft query copy item third
