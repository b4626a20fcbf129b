"""The logic shared by the sync and async clients. Nothing here does I/O, sleeps or reads a clock directly.

- `steps`: the I/O actions that a client performs for this package
- `nodes`: node selection
- `attempts`: the retry loop of one request
- `requests`: calls, queries, streams and sessions as HTTP requests
- `values`, `tokens`: validation and encoding of arguments and tokens
- `limits`, `clock`: timeouts, and the clock that a client uses unless a test replaces it
- `events`: the parser for server-sent events
- `following`: reconnection when an event stream ends, and live queries
- `streams`: the entries and the cursor of a stream of events
- `mailbox`: the latest result of a live query, and the unread messages of a stream
- `conversation`: the protocol state of a session
- `calls`: the sequence numbers of a session's calls
- `owner`: the process and the event loop that a connection belongs to
- `link`, `dialer`: the current socket of a session, and reconnection
"""
