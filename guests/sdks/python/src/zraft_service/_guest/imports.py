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

_NOT_SEARCHED = {*sys.stdlib_module_names, "zraft_service"}
"""Through its functions, the standard library would import nearly all of itself."""


def preload(root: str) -> None:
    """Runs the import statements within the functions of the project in `root` and of its packages, transitively."""
    for name in _ON_DEMAND:
        __import__(name)
    done: set[str] = set()
    while names := [name for name in sys.modules if name not in done]:
        done.update(names)
        for name in names:
            module = sys.modules.get(name)
            path = getattr(module, "__file__", None)
            if module and name.partition(".")[0] not in _NOT_SEARCHED and str(path).endswith(".py"):
                _preload(module, is_own=own_path(str(path), root) is not None)


def seal() -> None:
    """Makes any later import of a new module fail with advice."""
    sys.meta_path[sys.meta_path.index(PathFinder)] = _Absent()


class _Absent:
    def find_spec(self, name: str, *_: object) -> NoReturn:
        raise ModuleNotFoundError(f"'{name}' is not in the component: import it at the top of your file", name=name)


def _preload(module: ModuleType, *, is_own: bool) -> None:
    """Only the author's imports must succeed. Those of packages are often for optional features."""
    path = str(module.__file__)
    with open(path, "rb") as file:
        tree = ast.parse(file.read(), path)
    for statement, is_required in _imports(tree, is_in_function=False, is_required=is_own):
        try:
            # Compiling the statement itself keeps its file and line for an error.
            exec(compile(ast.Module([statement], []), path, "exec"), {"__package__": module.__package__})
        except Exception:
            if is_required:
                raise


def _imports(node: ast.AST, *, is_in_function: bool, is_required: bool) -> Iterator[tuple[ast.stmt, bool]]:
    """Yields the imports in functions, including `import_module("name")`, and whether they must succeed.

    One within `try` or `if` may be meant to fail, or never to run.
    """
    match node:
        case ast.Import() | ast.ImportFrom() if is_in_function:
            yield node, is_required
        case ast.Call(ast.Name("import_module") | ast.Attribute(attr="import_module"), [ast.Constant(str(name))]):
            yield ast.fix_missing_locations(ast.Import([ast.alias(name)])), False
    is_in_function |= isinstance(node, ast.FunctionDef)
    is_required &= not isinstance(node, ast.Try | ast.If)
    for child in ast.iter_child_nodes(node):
        yield from _imports(child, is_in_function=is_in_function, is_required=is_required)
