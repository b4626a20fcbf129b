"""Finds code that builds, but does not do on a node what its author expects."""

import ast
import os
import re
from collections.abc import Iterator
from pathlib import Path

from .._guest import lacks
from .._project import author_path
from .._trial import Trial

_DRAW = "this random value is drawn once, and anybody with the component can read it: draw it in a function"
_NATIVE_SIZE = "the codes l, L, n, N and P take 4 bytes on a node: use q or Q"
_NATIVE_FORMAT = re.compile(r"[^<>=!]*[lLnNP].*")

_NAMES = {
    "sys.maxsize": f"sys.maxsize is only {lacks.MAXSIZE} on a node: use math.inf or 2**63 - 1",
    "locale.setlocale": "a node has only the locale 'C': format numbers and dates yourself",
    "hash": "hash() differs between your tests and a node, and from build to build: use hashlib",
    **{f"hashlib.{it}": f"a node has no hashlib.{it}: derive keys outside the service" for it in lacks.HASH_FUNCTIONS},
}


def warnings_of(trial: Trial, root: Path) -> Iterator[str]:
    """Yields lines such as `service.py:3: warning: ...`, for the author's files. `root` is the project."""
    yield from (f"{place}: warning: {_DRAW}" for place in trial.draws)
    for file in trial.files:
        if path := author_path(file, os.path.realpath(root)):
            try:
                tree = ast.parse(Path(file).read_bytes())
            except (SyntaxError, ValueError):
                # The build reports that.
                continue
            for line, message in sorted(set(_uses(tree, _imported_names(tree)))):
                yield f"{path}:{line}: warning: {message}"


def _imported_names(tree: ast.AST) -> dict[str, str]:
    """Maps the names that a file imports to their full names."""
    names = {}
    for node in ast.walk(tree):
        if isinstance(node, ast.Import | ast.ImportFrom):
            prefix = f"{node.module}." if isinstance(node, ast.ImportFrom) else ""
            names.update({alias.asname or alias.name: prefix + alias.name for alias in node.names})
    return names


def _uses(node: ast.AST, names: dict[str, str]) -> Iterator[tuple[int, str]]:
    match node:
        case ast.FunctionDef(name="__hash__"):
            return
        case ast.Call(function, [ast.Constant(str(form)), *_]) if _takes_format(_full_name(function, names)):
            if _NATIVE_FORMAT.fullmatch(form):
                yield node.lineno, _NATIVE_SIZE
        case ast.Call(ast.Name("hash")) if "hash" not in names:
            yield node.lineno, _NAMES["hash"]
        case ast.Name() | ast.Attribute() if message := _NAMES.get(_full_name(node, names)):
            yield node.lineno, message
    for child in ast.iter_child_nodes(node):
        yield from _uses(child, names)


def _takes_format(function: str) -> bool:
    return function.startswith("struct.") or function == "array.array"


def _full_name(node: ast.AST, names: dict[str, str]) -> str:
    """Returns the name of what an expression takes from an imported module, or else a string that names nothing."""
    if isinstance(node, ast.Attribute):
        return f"{_full_name(node.value, names)}.{node.attr}"
    return names.get(node.id, "") if isinstance(node, ast.Name) else ""
