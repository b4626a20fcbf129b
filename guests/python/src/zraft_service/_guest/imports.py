"""Loads the modules that functions import when they run. A component has no files, so all must be in its image."""

import ast
import sys
from collections.abc import Iterator
from importlib.machinery import PathFinder
from types import ModuleType
from typing import NoReturn

from .._project import own_path

_CODECS = ("ascii", "cp1252", "idna", "latin_1", "unicode_escape", "utf_8_sig", "utf_16", "utf_32")

_ON_DEMAND = (
    "_strptime",
    "copy",
    "hashlib",
    "heapq",
    "linecache",
    "traceback",
    "warnings",
    *(f"encodings.{codec}" for codec in (*_CODECS, "utf_16_be", "utf_16_le", "utf_32_be", "utf_32_le")),
)
"""What common functions of the standard library import by themselves, such as `strptime` or `Counter.most_common`."""


def preload(root: str) -> None:
    """Runs the import statements within the functions of the project in `root`, and of the modules that those load."""
    for name in _ON_DEMAND:
        __import__(name)
    done: set[str] = set()
    while modules := [it for name, it in list(sys.modules.items()) if name not in done and _is_own(it, root)]:
        done.update(sys.modules)
        for module in modules:
            _preload(module)


def seal() -> None:
    """Makes any later import of a new module fail with advice."""
    sys.meta_path[sys.meta_path.index(PathFinder)] = _Absent()


class _Absent:
    def find_spec(self, name: str, *_: object) -> NoReturn:
        raise ModuleNotFoundError(f"'{name}' is not in the component: import it at the top of your file", name=name)


def _is_own(module: ModuleType, root: str) -> bool:
    path = getattr(module, "__file__", None)
    return isinstance(path, str) and path.endswith(".py") and own_path(path, root) is not None


def _preload(module: ModuleType) -> None:
    path = str(module.__file__)
    with open(path, "rb") as file:
        tree = ast.parse(file.read(), path)
    for statement, is_required in _imports(tree, is_in_function=False, is_required=True):
        try:
            # Compiling the statement itself keeps its file and line for an error.
            exec(compile(ast.Module([statement], []), path, "exec"), {"__package__": module.__package__})
        except ImportError:
            if is_required:
                raise


def _imports(node: ast.AST, *, is_in_function: bool, is_required: bool) -> Iterator[tuple[ast.stmt, bool]]:
    """Yields the imports in functions. One within `try` or `if` may be meant to fail, or never to run."""
    if isinstance(node, ast.Import | ast.ImportFrom) and is_in_function:
        yield node, is_required
    is_in_function |= isinstance(node, ast.FunctionDef)
    is_required &= not isinstance(node, ast.Try | ast.If)
    for child in ast.iter_child_nodes(node):
        yield from _imports(child, is_in_function=is_in_function, is_required=is_required)
