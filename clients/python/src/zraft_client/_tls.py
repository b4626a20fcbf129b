"""The TLS context of a client that was given none."""

import logging
import os
import ssl
from typing import Any

import httpx

_log = logging.getLogger("zraft_client")


def default_tls(*, is_used: bool) -> ssl.SSLContext:
    """Returns the TLS context for requests and sockets. It trusts httpx's CAs, the system's, and `SSL_CERT_FILE`."""
    if not is_used:
        # Loading the CAs takes longer than a call, so return a context that trusts none.
        return ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    return _Reloading(ssl.PROTOCOL_TLS_CLIENT) if os.environ.get("SSL_CERT_FILE") else _load()


class _Reloading(ssl.SSLContext):
    """Opens each connection with the CAs that `SSL_CERT_FILE` holds then.

    A context cannot forget a CA, so this one delegates to another, which it replaces.
    """

    def __init__(self, _protocol: int) -> None:
        self._path = os.environ["SSL_CERT_FILE"]
        self._current = _version(self._path), _load()

    def wrap_socket(self, *args: Any, **options: Any) -> ssl.SSLSocket:
        return self._latest().wrap_socket(*args, **options)

    def wrap_bio(self, *args: Any, **options: Any) -> ssl.SSLObject:
        return self._latest().wrap_bio(*args, **options)

    def _latest(self) -> ssl.SSLContext:
        # A lock would not survive a fork. At worst, two threads read the same file.
        known, tls = self._current
        version = _version(self._path)
        if version == known:
            return tls
        try:
            new = _load()
            # Loading the default CAs ignores a file that is missing or broken.
            new.load_verify_locations(self._path)
        except OSError as error:
            _log.warning("%s cannot be used, so the client keeps its old CAs: %s", self._path, error)
            new = tls
        self._current = version, new
        return new


def _load() -> ssl.SSLContext:
    tls = httpx.create_ssl_context(trust_env=False)
    tls.load_default_certs()
    return tls


def _version(path: str) -> tuple[int, int, int] | None:
    """Returns a value that changes when the file does, or `None` if there is no file."""
    try:
        status = os.stat(path)
    except OSError:
        return None
    return status.st_ino, status.st_size, status.st_ctime_ns
