"""The bundled key-value store for the synchronous client."""

from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import contextmanager

from zraft_client._core.conversation import DEFAULT_RESUME_TIMEOUT_S
from zraft_client.backends import _kv
from zraft_client.backends._kv import Bytes, CompareAndSet, KvEntry, KvPage
from zraft_client.backends._messages import Written
from zraft_client.backends.backend import Backend, BackendSession, DecodedLiveQuery
from zraft_client.live import LiveQuery


class KvStore(ABC):
    """The methods that work both in and outside a session. Only a write outside a session takes a `request_id`."""

    _target: Backend[bytes] | BackendSession[bytes]

    def put(self, key: Bytes, value: Bytes, *, request_id: str | None = None, timeout: float | None = None) -> int:
        """Stores a value. Returns the log index of the write."""
        return _kv.read_index(self._write(_kv.put(key, value), request_id, timeout))

    def delete(self, key: Bytes, *, request_id: str | None = None, timeout: float | None = None) -> bool:
        """Removes an entry. Returns whether it existed."""
        return _kv.read_existed(self._write(_kv.delete(key), request_id, timeout))

    def compare_and_set(
        self,
        key: Bytes,
        expected: Bytes | int | None,
        value: Bytes | None,
        *,
        request_id: str | None = None,
        timeout: float | None = None,
    ) -> CompareAndSet:
        """Stores `value`, or removes the entry if that is None, provided that the entry is as expected.

        `expected` is the entry's value, the index of its last change, or None if the key must not exist.
        """
        return _kv.read_outcome(self._write(_kv.compare_and_set(key, expected, value), request_id, timeout))

    def get(self, key: Bytes, *, timeout: float | None = None) -> KvEntry | None:
        """Reads an entry."""
        return _kv.read_entry(self._target.query(_kv.get(key), timeout=timeout))

    def list(self, prefix: Bytes, limit: int | None = None, *, timeout: float | None = None) -> list[KvEntry]:
        """Reads up to `limit` entries whose keys begin with `prefix`, ordered by key.

        More than 1,000 entries or 1 MiB take several queries, and are then not one consistent snapshot.
        """
        entries: list[KvEntry] = []
        while True:
            page = _kv.read_page(self._target.query(_kv.page(prefix, entries, limit), timeout=timeout))
            entries += page.entries
            if _kv.is_last(page, entries, limit):
                return entries

    @abstractmethod
    def _write(self, command: bytes, request_id: str | None, timeout: float | None) -> Written[bytes]: ...


class Kv(KvStore):
    """A client for the bundled key-value store. Its writes run exactly once."""

    _target: Backend[bytes]

    def __init__(self, backend: Backend[bytes]) -> None:
        self._target = backend

    @contextmanager
    def session(
        self, *, timeout: float | None = None, resume_timeout: float = DEFAULT_RESUME_TIMEOUT_S
    ) -> "Iterator[KvSession]":
        """Opens a session, which can own ephemeral entries and follow keys. See `Client.session`."""
        with self._target.session(timeout=timeout, resume_timeout=resume_timeout) as session:
            yield KvSession(session)

    def _write(self, command: bytes, request_id: str | None, timeout: float | None) -> Written[bytes]:
        return self._target.write(command, request_id=request_id, timeout=timeout)


class KvSession(KvStore):
    """A session with the store."""

    _target: BackendSession[bytes]

    def __init__(self, session: BackendSession[bytes]) -> None:
        self._target = session

    @property
    def is_suspended(self) -> bool:
        """Whether the cluster is unreachable. The session's ephemeral entries might then be gone."""
        return self._target.is_suspended

    @property
    def id(self) -> int | None:
        """The `session` of its ephemeral entries. The first write assigns it."""
        return self._target.id

    def put_ephemeral(self, key: Bytes, value: Bytes, *, timeout: float | None = None) -> int:
        """Like `put`, but the entry ends with the session, unless another put takes over the key."""
        return _kv.read_index(self._target.write(_kv.put(key, value), ephemeral=True, timeout=timeout))

    def compare_and_set_ephemeral(
        self, key: Bytes, expected: Bytes | int | None, value: Bytes, *, timeout: float | None = None
    ) -> CompareAndSet:
        """Like `compare_and_set`, but the new entry ends with the session."""
        command = _kv.compare_and_set(key, expected, value)
        return _kv.read_outcome(self._target.write(command, ephemeral=True, timeout=timeout))

    def live(self, key: Bytes) -> LiveQuery[KvEntry | None]:
        """Yields an entry, or None while there is none, now and after each change."""
        return DecodedLiveQuery(self._target.live(_kv.get(key)), _kv.read_entry)

    def live_prefix(self, prefix: Bytes) -> LiveQuery[KvPage]:
        """Yields the first entries whose keys begin with `prefix`, now and after each change."""
        return DecodedLiveQuery(self._target.live(_kv.page(prefix, [], None)), _kv.read_page)

    def close(self) -> None:
        """Ends the session and removes its ephemeral entries."""
        self._target.close()

    def _write(self, command: bytes, request_id: str | None, timeout: float | None) -> Written[bytes]:
        _kv.refuse_in_session(request_id)
        return self._target.write(command, timeout=timeout)
