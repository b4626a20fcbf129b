"""Clients for backends. `zraft_client` exports their classes.

- `backend`, `kv`, `locks`: any backend, and the two bundled ones; `async_*` are the same for `asyncio`
- `_messages`, `_kv`, `_locks`, `_lease`: the logic that both share, which does no I/O
"""
