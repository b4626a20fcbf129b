"""Makes Python's clocks, random numbers, environment and module variables behave in a test's call as on a node."""

import datetime
import decimal
import locale
import os
import random
import sys
import time
import zoneinfo
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import ModuleType
from typing import Any

from .._guest import lacks, zones
from .._project import substitute
from .._schema import Schema
from ._builtins import BUILTINS
from ._modules import own_modules, trial_of
from ._sandbox import sandbox

_DATETIME = datetime.datetime


@contextmanager
def ambient(schema: Schema, time_ms: int, seed: str) -> Iterator[None]:
    """Afterwards, the variables in the author's modules have the objects that they had before."""
    substitutes: list[tuple[object, Any]] = [
        *_clocks(time_ms),
        (os.urandom, random.Random(f"bytes {seed}").randbytes),
        (os.environ, {}),
        (sys.maxsize, lacks.MAXSIZE),
    ]
    by_identity = {id(real): it for real, it in substitutes}
    by_identity |= lacks.strict_functions(by_identity[id(time.strftime)]) | zones.load()
    own, image = own_modules(schema), trial_of(schema).modules
    changed = [time, datetime, locale, os, random, zoneinfo, *own]
    with _in_utc(), _restoring(changed), decimal.localcontext():
        substitute(changed, by_identity)
        for module in (random, *own):
            vars(module).update(BUILTINS | vars(module))
        random.seed(seed)
        with sandbox(image, own):
            yield


def _clocks(time_ms: int) -> list[tuple[object, object]]:
    def at_now(function: Callable[[float], object]) -> Callable[..., object]:
        return lambda seconds=None, /: function(time_ms / 1000 if seconds is None else seconds)

    now, strftime, asctime = time.gmtime(time_ms / 1000), time.strftime, time.asctime
    return [
        (time.time, lambda: time_ms / 1000),
        (time.time_ns, lambda: time_ms * 1_000_000),
        *((function, at_now(function)) for function in (time.gmtime, time.localtime, time.ctime)),
        (strftime, lambda form, moment=now, /: strftime(form, moment)),
        (asctime, lambda moment=now, /: asctime(moment)),
        (_DATETIME, _Datetime),
    ]


@contextmanager
def _restoring(modules: list[ModuleType]) -> Iterator[None]:
    variables = [(vars(module), dict(vars(module))) for module in modules]
    generator = random.getstate()
    try:
        yield
    finally:
        random.setstate(generator)
        for namespace, before in variables:
            for name in namespace.keys() - before.keys():
                del namespace[name]
            namespace.update(before)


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


class _LikeDatetime(type):
    def __instancecheck__(cls, instance: object) -> bool:
        return isinstance(instance, _DATETIME)

    def __eq__(cls, other: object) -> bool:
        return other is cls or other is _DATETIME

    def __hash__(cls) -> int:
        return hash(_DATETIME)


class _Datetime(_DATETIME, metaclass=_LikeDatetime):
    """Stands in for `datetime`, which is written in C and cannot be patched. A node's local time is UTC."""

    def __new__(cls, *args: Any, **kwargs: Any) -> Any:
        return _DATETIME(*args, **kwargs)

    @classmethod
    def now(cls, tz: datetime.tzinfo | None = None) -> Any:
        now = _DATETIME.fromtimestamp(time.time(), tz or datetime.timezone.utc)
        return now if tz else now.replace(tzinfo=None)

    @classmethod
    def utcnow(cls) -> Any:
        return cls.now()
