"""What both clients share. Nothing here does I/O, sleeps or reads a clock.

- `steps`: what a client does for the rest of this package
- `nodes`: which node is asked next
- `attempts`: one request, sent until a node answers it
- `requests`: calls, queries and sessions as HTTP requests
- `values`, `tokens`: arguments and tokens, checked before they are sent; `limits`: time limits
- `events`: a stream of server-sent events; `following`: a live query across several of them
- `mailbox`: the newest answer to a live query
- `conversation`: the messages of a session; `calls`: their numbering; `link`: one socket; `dialer`: the next one
"""
