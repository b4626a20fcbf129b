"""A client for zraft services. Each call runs exactly once, even if nodes fail while it is in flight."""

from zraft_client._core.tokens import Token
from zraft_client._core.values import Arguments
from zraft_client.async_client import AsyncClient, AsyncCluster
from zraft_client.async_live import AsyncLiveQuery
from zraft_client.async_session import AsyncSession
from zraft_client.client import Client, Cluster
from zraft_client.errors import FunctionError, InvalidRequestError, SessionEndedError, UnavailableError, ZraftError
from zraft_client.live import LiveQuery
from zraft_client.session import Session

__all__ = [
    "Arguments",
    "AsyncClient",
    "AsyncCluster",
    "AsyncLiveQuery",
    "AsyncSession",
    "Client",
    "Cluster",
    "FunctionError",
    "InvalidRequestError",
    "LiveQuery",
    "Session",
    "SessionEndedError",
    "Token",
    "UnavailableError",
    "ZraftError",
]
