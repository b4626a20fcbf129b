"""Takes from a test's call what a node lacks: files, sockets, threads, processes, OpenSSL and late imports."""

import builtins
import errno
import hashlib
import hmac
import importlib
import importlib.util
import os
import pathlib
import sys
import threading
import uuid
from collections.abc import Callable, Collection, Iterator
from contextlib import ExitStack, contextmanager
from functools import cache, partial
from types import FrameType, ModuleType
from typing import Any, NoReturn

from .._guest import imports, lacks

_DENIED_EVENTS = {
    "open", "os.chdir", "os.chmod", "os.exec", "os.fork", "os.kill", "os.link", "os.listdir", "os.mkdir",
    "os.posix_spawn", "os.remove", "os.rename", "os.rmdir", "os.scandir", "os.symlink", "os.system", "os.truncate",
    "os.utime", "socket.__new__", "socket.getaddrinfo", "socket.gethostbyaddr", "socket.gethostbyname",
    "socket.gethostname", "subprocess.Popen",
}  # fmt: skip
"""See Python's table of audit events."""

_TOOLS = (
    "importlib._bootstrap",
    "_frozen_importlib",
    "linecache",
    "bdb",
    "pdb",
    "coverage",
    "_pytest",
    "_pydev",
    "pydev",
)
"""These read files during a call, but not for the service."""

_ABSENT = object()

_threads_in_calls: set[int] = set()


@contextmanager
def sandbox(modules: Collection[str] | None, own: Collection[ModuleType]) -> Iterator[None]:
    """`modules` are those of the component, if they are known. `own` are the author's."""
    _install_hook()
    import_module = _import_module(modules)
    changes: list[tuple[object, str, object]] = [
        (builtins, "__import__", _import(modules)),
        (importlib, "import_module", import_module),
        *(
            (it, "import_module", import_module)
            for it in own
            if vars(it).get("import_module") is importlib.import_module
        ),
        (sys, "maxsize", lacks.MAXSIZE),
        (os, "stat", _guarded(os.stat)),
        (os, "lstat", _guarded(os.lstat)),
        # In Python 3.10, `pathlib` has its own reference to `os.stat`.
        (pathlib.Path, "stat", _guarded(pathlib.Path.stat)),
        (os, "access", lambda *_arguments, **_options: False),
        # `uuid1` asks the network for the machine's address.
        (uuid, "getnode", partial(_deny, "socket.gethostbyname")),
        (uuid, "_generate_time_safe", None),
        (threading.Thread, "start", _guarded(threading.Thread.start)),
        *((hashlib, name, _ABSENT) for name in lacks.HASH_FUNCTIONS),
        (hashlib, "algorithms_available", hashlib.algorithms_guaranteed),
        (hashlib, "new", _new_hash(hashlib.new)),
        (hmac, "_hashopenssl", None),
    ]
    with ExitStack() as undo:
        for owner, name, value in changes:
            undo.callback(_set, owner, name, getattr(owner, name, _ABSENT))
            _set(owner, name, value)
        undo.callback(_threads_in_calls.clear)
        _threads_in_calls.add(threading.get_ident())
        yield


def _set(owner: object, name: str, value: object) -> None:
    if value is not _ABSENT:
        setattr(owner, name, value)
    elif hasattr(owner, name):
        delattr(owner, name)


@cache
def _install_hook() -> None:
    """A hook cannot be removed, so it does nothing between calls."""

    def audit(event: str, arguments: tuple[object, ...]) -> None:
        is_denied = event in _DENIED_EVENTS or (
            event == "sqlite3.connect" and arguments[0] not in (":memory:", b":memory:")
        )
        if is_denied and _is_for_service():
            _deny(event)

    sys.addaudithook(audit)


def _guarded(function: Callable[..., object]) -> Callable[..., object]:
    def call(*arguments: object, **options: object) -> object:
        if _is_for_service():
            _deny(function.__qualname__)
        return function(*arguments, **options)

    return call


def _deny(action: str) -> NoReturn:
    """As on a node, the service can catch the failure, unless it has used the network."""
    message = f"a service has no files, sockets, threads or processes, so it cannot use `{action}`"
    if action.startswith("socket."):
        raise SystemExit(message)
    raise RuntimeError(message) if action == "Thread.start" else FileNotFoundError(errno.ENOENT, message)


def _is_for_service() -> bool:
    if threading.get_ident() not in _threads_in_calls:
        return False
    frame: FrameType | None = sys._getframe()
    while frame and (frame := frame.f_back):
        module = str(frame.f_globals.get("__name__"))
        if module.startswith(_TOOLS):
            return False
        if module != __name__ and module.startswith(f"{__package__}."):
            break
    return True


def _new_hash(new: Callable[..., object]) -> Callable[..., object]:
    def new_hash(name: str, *arguments: object, **options: object) -> object:
        if name.lower() not in hashlib.algorithms_guaranteed:
            raise ValueError(f"unsupported hash type {name}")
        return new(name, *arguments, **options)

    return new_hash


def _import(modules: Collection[str] | None) -> Callable[..., object]:
    original = builtins.__import__

    def checked(name: str, globals: Any = None, locals: Any = None, fromlist: Any = (), level: int = 0) -> object:
        # With an empty list, the interpreter itself imports. Relative imports are statements, which a build runs.
        if fromlist != [] and level == 0:
            _check_import(name, modules)
        return original(name, globals, locals, fromlist, level)

    return checked


def _import_module(modules: Collection[str] | None) -> Callable[..., object]:
    original = importlib.import_module

    def checked(name: str, package: str | None = None) -> object:
        _check_import(importlib.util.resolve_name(name, package), modules)
        return original(name, package)

    return checked


def _check_import(name: str, modules: Collection[str] | None) -> None:
    is_present = name.partition(".")[0] not in lacks.MODULES if modules is None else name in modules
    if not is_present and _is_for_service():
        imports.refuse(name)
