"""Makes Python's clocks, random numbers and module variables behave during a test's call as they do on a node."""

import datetime
import os
import random
import sys
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from types import ModuleType
from typing import Any

from .._project import own_path
from .._schema import Schema

_DATETIME = datetime.datetime


@contextmanager
def ambient(schema: Schema, time_ms: int, seed: str) -> Iterator[None]:
    """Afterwards, the variables in the author's modules have the objects that they had before."""
    substitutes: list[tuple[object, object]] = [
        (time.time, lambda: time_ms / 1000),
        (time.time_ns, lambda: time_ms * 1_000_000),
        (_DATETIME, _Datetime),
        (os.urandom, random.Random(f"bytes {seed}").randbytes),
    ]
    own = _modules_of_project(schema)
    variables = [(vars(module), dict(vars(module))) for module in (time, datetime, os, random, *own)]
    generator = random.getstate()
    _substitute([time, datetime, os, random, *own], {id(real): substitute for real, substitute in substitutes})
    random.seed(seed)
    try:
        with _in_utc():
            yield
    finally:
        random.setstate(generator)
        for namespace, before in variables:
            for name in namespace.keys() - before.keys():
                del namespace[name]
            namespace.update(before)


def _modules_of_project(schema: Schema) -> list[ModuleType]:
    """Returns the modules of the service's functions, and the author's other modules in or below their directories."""
    declaring = {sys.modules[function.run.__module__] for function in schema.functions}
    roots = {os.path.dirname(path) for module in declaring if (path := vars(module).get("__file__"))}
    paths = {module: vars(module).get("__file__") for module in sys.modules.values() if isinstance(module, ModuleType)}
    return [*declaring.union(it for it, path in paths.items() if path and any(own_path(path, root) for root in roots))]


@contextmanager
def _in_utc() -> Iterator[None]:
    zone = os.environ.get("TZ")
    os.environ["TZ"] = "UTC"
    time.tzset()
    try:
        yield
    finally:
        if zone is None:
            del os.environ["TZ"]
        else:
            os.environ["TZ"] = zone
        time.tzset()


def _substitute(modules: Iterable[ModuleType], substitutes: dict[int, object]) -> None:
    """Goes by identity, so that it also finds what `from time import time` has bound."""
    for module in modules:
        namespace = vars(module)
        namespace.update({name: substitutes[id(it)] for name, it in namespace.items() if id(it) in substitutes})


class _LikeDatetime(type):
    def __instancecheck__(cls, instance: object) -> bool:
        return isinstance(instance, _DATETIME)


class _Datetime(_DATETIME, metaclass=_LikeDatetime):
    """Stands in for `datetime`, which is written in C and cannot be patched. A node's local time is UTC."""

    def __new__(cls, *args: Any, **kwargs: Any) -> Any:
        return _DATETIME(*args, **kwargs)

    @classmethod
    def now(cls, tz: datetime.tzinfo | None = None) -> Any:
        now = _DATETIME.fromtimestamp(time.time(), tz or datetime.timezone.utc)
        return now if tz else now.replace(tzinfo=None)
