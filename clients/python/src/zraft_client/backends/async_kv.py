"""The bundled key-value store for the `asyncio` client."""

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from zraft_client._core.conversation import DEFAULT_RESUME_TIMEOUT_S
from zraft_client.async_live import AsyncLiveQuery
from zraft_client.backends import _kv
from zraft_client.backends._kv import Bytes, CompareAndSet, KvEntry, KvPage
from zraft_client.backends._messages import Written
from zraft_client.backends.async_backend import AsyncBackend, AsyncBackendSession, AsyncDecodedLiveQuery


class AsyncKvStore(ABC):
    """The methods that work both in and outside a session. Only a write outside a session takes a `request_id`."""

    _target: AsyncBackend[bytes] | AsyncBackendSession[bytes]

    async def put(
        self, key: Bytes, value: Bytes, *, request_id: str | None = None, timeout: float | None = None
    ) -> int:
        """Stores a value. Returns the log index of the write."""
        return _kv.read_index(await self._write(_kv.put(key, value), request_id, timeout))

    async def delete(self, key: Bytes, *, request_id: str | None = None, timeout: float | None = None) -> bool:
        """Removes an entry. Returns whether it existed."""
        return _kv.read_existed(await self._write(_kv.delete(key), request_id, timeout))

    async def compare_and_set(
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
        return _kv.read_outcome(await self._write(_kv.compare_and_set(key, expected, value), request_id, timeout))

    async def get(self, key: Bytes, *, timeout: float | None = None) -> KvEntry | None:
        """Reads an entry."""
        return _kv.read_entry(await self._target.query(_kv.get(key), timeout=timeout))

    async def list(self, prefix: Bytes, limit: int | None = None, *, timeout: float | None = None) -> list[KvEntry]:
        """Reads up to `limit` entries whose keys begin with `prefix`, ordered by key.

        More than 1,000 entries or 1 MiB take several queries, and are then not one consistent snapshot.
        """
        entries: list[KvEntry] = []
        while True:
            page = _kv.read_page(await self._target.query(_kv.page(prefix, entries, limit), timeout=timeout))
            entries += page.entries
            if _kv.is_last(page, entries, limit):
                return entries

    @abstractmethod
    async def _write(self, command: bytes, request_id: str | None, timeout: float | None) -> Written[bytes]: ...


class AsyncKv(AsyncKvStore):
    """A client for the bundled key-value store. Its writes run exactly once."""

    _target: AsyncBackend[bytes]

    def __init__(self, backend: AsyncBackend[bytes]) -> None:
        self._target = backend

    @asynccontextmanager
    async def session(
        self, *, timeout: float | None = None, resume_timeout: float = DEFAULT_RESUME_TIMEOUT_S
    ) -> "AsyncIterator[AsyncKvSession]":
        """Opens a session, which can own ephemeral entries and follow keys. See `AsyncClient.session`."""
        async with self._target.session(timeout=timeout, resume_timeout=resume_timeout) as session:
            yield AsyncKvSession(session)

    async def _write(self, command: bytes, request_id: str | None, timeout: float | None) -> Written[bytes]:
        return await self._target.write(command, request_id=request_id, timeout=timeout)


class AsyncKvSession(AsyncKvStore):
    """A session with the store."""

    _target: AsyncBackendSession[bytes]

    def __init__(self, session: AsyncBackendSession[bytes]) -> None:
        self._target = session

    @property
    def is_suspended(self) -> bool:
        """Whether the cluster is unreachable. The session's ephemeral entries might then be gone."""
        return self._target.is_suspended

    @property
    def id(self) -> int | None:
        """The `session` of its ephemeral entries. The first write assigns it."""
        return self._target.id

    async def put_ephemeral(self, key: Bytes, value: Bytes, *, timeout: float | None = None) -> int:
        """Like `put`, but the entry ends with the session, unless another put takes over the key."""
        return _kv.read_index(await self._target.write(_kv.put(key, value), ephemeral=True, timeout=timeout))

    async def compare_and_set_ephemeral(
        self, key: Bytes, expected: Bytes | int | None, value: Bytes, *, timeout: float | None = None
    ) -> CompareAndSet:
        """Like `compare_and_set`, but the new entry ends with the session."""
        command = _kv.compare_and_set(key, expected, value)
        return _kv.read_outcome(await self._target.write(command, ephemeral=True, timeout=timeout))

    def live(self, key: Bytes) -> AsyncLiveQuery[KvEntry | None]:
        """Yields an entry, or None while there is none, now and after each change."""
        return AsyncDecodedLiveQuery(self._target.live(_kv.get(key)), _kv.read_entry)

    def live_prefix(self, prefix: Bytes) -> AsyncLiveQuery[KvPage]:
        """Yields the first entries whose keys begin with `prefix`, now and after each change."""
        return AsyncDecodedLiveQuery(self._target.live(_kv.page(prefix, [], None)), _kv.read_page)

    async def close(self) -> None:
        """Ends the session and removes its ephemeral entries."""
        await self._target.close()

    async def _write(self, command: bytes, request_id: str | None, timeout: float | None) -> Written[bytes]:
        _kv.refuse_in_session(request_id)
        return await self._target.write(command, timeout=timeout)
