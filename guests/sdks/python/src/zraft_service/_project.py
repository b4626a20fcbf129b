"""Loads a service from its project, and traces errors back to the author's code. Builds and nodes both use it."""

import importlib
import os
from collections.abc import Iterable
from types import ModuleType, TracebackType

from ._schema import Schema
from .errors import DeclarationError, Failure
from .service import Service

_SDK_DIRECTORY = os.path.dirname(__file__)


def load(module_name: str) -> Schema:
    """Imports a module, and returns what its service declares."""
    module = importlib.import_module(module_name)
    services = {value for value in vars(module).values() if isinstance(value, Service)}
    if len(services) != 1:
        raise DeclarationError(f"it has {len(services)} services: give it exactly one, as in `service = Service()`")
    schema = services.pop()._schema
    if not schema.functions:
        raise DeclarationError("the service has no functions: declare one with `@service.command` or `@service.query`")
    return schema


def own_path(path: str, root: str) -> str | None:
    """Returns the path of a file within the project in `root`, unless it belongs to an installed package."""
    is_own = path.startswith(root + os.sep) and "site-packages" not in path and not path.startswith(_SDK_DIRECTORY)
    return path[len(root) + 1 :] if is_own else None


def author_path(path: str, root: str) -> str | None:
    """Like `own_path`, but returns the whole path of a file that the project shares with others."""
    return own_path(path, root) or (path if own_path(path, "") else None)


def substitute(modules: Iterable[ModuleType], substitutes: dict[int, object]) -> None:
    """Replaces objects in modules by their identity, which also finds what `from time import time` has bound."""
    for module in modules:
        namespace = vars(module)
        namespace.update({name: substitutes[id(it)] for name, it in namespace.items() if id(it) in substitutes})


def explain(error: BaseException, root: str, fallback: tuple[str, int | None]) -> str:
    """Returns one line such as `service.py:12: ZeroDivisionError: division by zero`.

    The place is the innermost one in the author's code, or else the file and line of `fallback`.
    """
    path, line = _innermost(error.__traceback__, root) or fallback
    message = str(error)
    if isinstance(error, SyntaxError) and own_path(error.filename or "", root):
        path, line, message = error.filename or "", error.lineno, error.msg
    if isinstance(error, Failure):
        message += " (to return this error to the caller, name its class in the function's `raises`)"
    kind = "" if isinstance(error, DeclarationError) else type(error).__name__
    place = (own_path(path, root) or path) + ("" if line is None else f":{line}")
    return " ".join(": ".join(filter(None, [place, kind, message])).splitlines())


def _innermost(trace: TracebackType | None, root: str) -> tuple[str, int | None] | None:
    found = None
    while trace is not None:
        if own_path(trace.tb_frame.f_code.co_filename, root):
            found = trace.tb_frame.f_code.co_filename, trace.tb_lineno
        trace = trace.tb_next
    return found
