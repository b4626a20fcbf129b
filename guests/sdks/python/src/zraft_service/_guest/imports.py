"""Loads the modules that functions import when they run. A component has no files, so all must be in its image."""

import ast
import encodings
import os
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from importlib import import_module
from importlib.machinery import PathFinder
from types import ModuleType
from typing import NoReturn

from .._project import own_path

_ON_DEMAND = {
    "builtins": "_pylong _strptime _suggestions copy hashlib heapq linecache traceback unicodedata warnings",
    "ast": "_ast_unparse",
    "email": "email.contentmanager email.generator email.iterators email.parser email.policy socket",
    "fractions": "decimal",
    "pathlib": "urllib.parse",
    "tomllib": "tomllib._re",
    "xml.dom.minidom": "xml.dom.expatbuilder xml.dom.pulldom xml.sax",
    "xml.etree.ElementTree": "xml.parsers.expat",
    "xml.sax": "xml.sax.expatreader",
}
"""What the functions of a standard module import by themselves, such as `strptime` or the division of huge integers."""

_NOT_SEARCHED = {*sys.stdlib_module_names, "zraft_service"}
"""Through its functions, the standard library would import nearly all of itself."""


def preload(root: str) -> None:
    """Runs the import statements within the functions of the project in `root` and of its packages, transitively."""
    codecs = {file.partition(".")[0] for file in os.listdir(encodings.__path__[0]) if not file.startswith("__")}
    _import_available(f"encodings.{codec}" for codec in sorted(codecs))

    done: set[str] = set()
    while names := [name for name in sys.modules if name not in done]:
        done.update(names)
        for name in names:
            _import_available(_ON_DEMAND.get(name, "").split())
            module = sys.modules.get(name)
            path = getattr(module, "__file__", None)
            if module and name.partition(".")[0] not in _NOT_SEARCHED and str(path).endswith(".py"):
                _preload(module, is_own=own_path(str(path), root) is not None)


def refuse(name: str) -> NoReturn:
    """Fails the import of a module that the build has not loaded."""
    raise ModuleNotFoundError(f"'{name}' is not in the component: import it at the top of your file", name=name)


def seal() -> None:
    """Makes any later import of a new module fail with advice."""
    sys.meta_path[sys.meta_path.index(PathFinder)] = _Absent()


class _Absent:
    def find_spec(self, name: str, *_: object) -> NoReturn:
        refuse(name)


def _import_available(names: Iterable[str]) -> None:
    """Some modules exist only on some platforms, or in some versions of Python."""
    for name in names:
        with suppress(ImportError):
            import_module(name)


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
