"""A client for zraft services and backends. Each call runs exactly once, even if nodes fail while it is in flight."""

from zraft_client._core.streams import StreamEntry
from zraft_client._core.tokens import Token
from zraft_client._core.values import Arguments
from zraft_client.async_client import AsyncClient, AsyncCluster
from zraft_client.async_live import AsyncLiveQuery
from zraft_client.async_session import AsyncSession
from zraft_client.async_streams import AsyncEventStream
from zraft_client.backends._kv import CompareAndSet, KvEntry, KvPage
from zraft_client.backends._messages import Written
from zraft_client.backends.async_backend import AsyncBackend, AsyncBackendSession
from zraft_client.backends.async_kv import AsyncKv, AsyncKvSession
from zraft_client.backends.async_locks import AsyncLock, AsyncLocks
from zraft_client.backends.backend import Backend, BackendSession
from zraft_client.backends.kv import Kv, KvSession
from zraft_client.backends.locks import Lock, Locks
from zraft_client.client import Client, Cluster
from zraft_client.errors import (
    CursorExpiredError,
    FunctionError,
    InvalidRequestError,
    NoSuchStreamError,
    SessionEndedError,
    StreamForbiddenError,
    UnavailableError,
    ZraftError,
)
from zraft_client.live import LiveQuery
from zraft_client.session import Session
from zraft_client.streams import EventStream

__all__ = [
    "Arguments",
    "AsyncBackend",
    "AsyncBackendSession",
    "AsyncClient",
    "AsyncCluster",
    "AsyncEventStream",
    "AsyncKv",
    "AsyncKvSession",
    "AsyncLiveQuery",
    "AsyncLock",
    "AsyncLocks",
    "AsyncSession",
    "Backend",
    "BackendSession",
    "Client",
    "Cluster",
    "CompareAndSet",
    "CursorExpiredError",
    "EventStream",
    "FunctionError",
    "InvalidRequestError",
    "Kv",
    "KvEntry",
    "KvPage",
    "KvSession",
    "LiveQuery",
    "Lock",
    "Locks",
    "NoSuchStreamError",
    "Session",
    "SessionEndedError",
    "StreamEntry",
    "StreamForbiddenError",
    "Token",
    "UnavailableError",
    "Written",
    "ZraftError",
]
