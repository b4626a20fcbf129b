"""Hands the state of a test's cluster to another service."""

from collections.abc import Iterable
from dataclasses import replace

from .._limits import MAX_KEY_BYTES, MAX_MIGRATION_PIECES
from .._schema import Schema, key_too_long
from ..errors import Error
from ._replica import HOST, Replica
from ._state import State, Stored
from .errors import UpgradeRefused


def upgraded(replica: Replica, schema: Schema, argument: bytes) -> State:
    """Returns the state for the new service. The replica keeps its own."""
    old, new = replica.state, State(schema)
    new.sessions = old.sessions
    new.last_id = old.last_id
    # A migration may remove the duplicates that a new unique index finds.
    new.checks_duplicates = False
    for name, timer in old.timers.items():
        new.timers.set(name, replace(timer, at_ms=replica.now_ms) if timer.failures else timer)
    old_entries = tuple(index.keys.prefix for table in old.schema.tables for index in table.computed_indexes)
    try:
        _convert(((key, stored) for key, stored in old.keys.items() if not key.startswith(old_entries)), new)
        _migrate(replace(replica, state=new), argument)
        _check(new)
    except Exception as error:
        raise UpgradeRefused(str(error)) from error
    return new


def _convert(items: Iterable[tuple[bytes, Stored]], state: State) -> None:
    """Stores the rows in the current versions of their tables, with their entries in all indexes."""
    for store_key, stored in items:
        if (table := state.table_of(store_key)) is None:
            state.put(store_key, stored)
            continue
        key, row = table.key_at(store_key), table.decode(stored.value)
        is_current = stored.value[0] == table.version
        state.put(store_key, stored if is_current else Stored(table.encode(row), stored.lifetime))
        for index in table.computed_indexes:
            for index_key in index.keys_of(key, row):
                entry = index_key + store_key.removeprefix(table.keys.prefix)
                if len(entry) > MAX_KEY_BYTES:
                    raise key_too_long(index.keys, entry)
                state.put(entry, Stored(b"", stored.lifetime))


def _migrate(replica: Replica, argument: bytes) -> None:
    if (migrate := replica.state.schema.migrate) is None:
        return
    progress = None
    for _ in range(MAX_MIGRATION_PIECES):
        with replica.call("migration", HOST, Error):
            progress = migrate(argument, progress)
            if progress is None:
                return
            if not isinstance(progress, bytes):
                raise TypeError(f"a migration returns bytes or None, not {progress!r}")
    raise UpgradeRefused(f"the migration has not finished in {MAX_MIGRATION_PIECES} pieces")


def _check(state: State) -> None:
    """Checks the unique indexes, and that the service declares all keys and timers."""
    state.checks_duplicates = True
    for key, stored in state.keys.items():
        if not (state.is_described(key) or state.schema.is_raw):
            name = key.partition(b"\0")[0].decode(errors="replace")
            raise UpgradeRefused(f"the table '{name}' still has rows: empty it in a migration")
        state.put(key, stored)
    for timer_name, timer in state.timers.items():
        kind = timer_name.decode().partition("/")[0]
        if kind in state.schema.timers:
            state.schema.timers[kind].data.decode(timer.data)
        elif not state.schema.is_raw:
            raise UpgradeRefused(f"timers of the kind '{kind}' are still set: cancel them in a migration")
