"""Finds the modules of a service: the author's, and all that its component would have."""

import os
import sys
from functools import cache
from types import ModuleType

from .._project import own_path
from .._schema import Schema
from .._trial import Trial, try_import
from ..service import Service


def own_modules(schema: Schema) -> list[ModuleType]:
    """Returns the modules of the service's functions, and the author's other modules in or below their directories."""
    declaring = {sys.modules[function.run.__module__] for function in schema.functions}
    roots = {os.path.dirname(path) for module in declaring if (path := vars(module).get("__file__"))}
    paths = {module: vars(module).get("__file__") for module in sys.modules.values() if isinstance(module, ModuleType)}
    return [it for it, path in paths.items() if it in declaring or (path and any(own_path(path, to) for to in roots))]


@cache
def trial_of(schema: Schema) -> Trial:
    """Knows nothing about a service that is declared within a test, which no build could import."""
    holders = [it for it in own_modules(schema) if _holds(it, schema) and not _is_test(it)]
    if not holders:
        return Trial()
    # A module takes its place in `sys.modules` when its import ends, so the outermost comes last.
    main = holders[-1]
    root = os.path.abspath(str(main.__file__))
    for _ in range(main.__name__.count(".") + 1 + hasattr(main, "__path__")):
        root = os.path.dirname(root)
    return try_import(root, *(module.__name__ for module in reversed(holders)))


def _holds(module: ModuleType, schema: Schema) -> bool:
    return any(type(it) is Service and it._schema is schema for it in vars(module).values())


def _is_test(module: ModuleType) -> bool:
    words = module.__name__.replace(".", "_").split("_")
    return not vars(module).get("__file__") or module.__name__ == "__main__" or bool({"test", "conftest"} & {*words})
