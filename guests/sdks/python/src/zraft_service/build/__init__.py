"""Builds the component of a service: `python -m zraft_service.build service.py --output service.wasm`."""

import inspect
import json
import sys
import sysconfig
import tempfile
from contextlib import redirect_stdout
from importlib import resources
from io import StringIO
from pathlib import Path

import componentize_py

from .._description import describe
from .._guest import ADDRESSES_FILE, ERROR_MARK
from .._limits import MAX_DOCS_BYTES
from .._project import explain, load
from .._schema import Schema
from .._types.names import wit_name
from .._wit import WORLD, MistakeIn, Wit
from ._binary import custom_section, without_setup
from ._memory import limit_stack, make_immortal

_ENTRY_MODULE = "_zraft_entry"
_DOCS_SECTION = b"zraft-docs"


class BuildError(Exception):
    """Says to the author why a service cannot be built."""


def build(source: Path) -> bytes:
    """Returns the component for the service in a Python file."""
    source = source.absolute()
    schema, wit = _inspect(source)
    with tempfile.TemporaryDirectory(prefix="zraft-service-") as directory:
        component = bytearray(without_setup(_componentize(source, wit, Path(directory))))
        make_immortal(component, json.loads(Path(directory, ADDRESSES_FILE).read_bytes()))
    limit_stack(component)
    return bytes(component) + docs_section(schema)


def _inspect(source: Path) -> tuple[Schema, Wit]:
    """Imports the service in this interpreter, which finds most mistakes before the slow part of the build."""
    if not source.is_file():
        raise BuildError(f"{source.name}: there is no such file")
    if source.suffix != ".py" or not source.stem.isidentifier() or source.stem in sys.stdlib_module_names:
        raise BuildError(f"{source.name}: Python cannot import a file of this name: call it service.py")
    sys.path.insert(0, str(source.parent))
    # Bytecode is checked by the second of its source, so it can be stale after two quick saves.
    sys.dont_write_bytecode = True
    try:
        with redirect_stdout(StringIO()):
            schema = load(source.stem)
        describe(schema)
        return schema, Wit(schema)
    except (Exception, SystemExit) as error:
        place = error.place if isinstance(error, MistakeIn) else (source.name, None)
        raise BuildError(explain(error, str(source.parent), place)) from None


def write_wit(wit: Wit, directory: Path) -> None:
    """Creates a directory with the WIT of a service and the contract that it depends on."""
    (directory / "deps").mkdir(parents=True)
    (directory / "api.wit").write_text(wit.text, encoding="utf-8")
    (directory / "deps" / "service.wit").write_bytes(resources.files(__name__).joinpath("service.wit").read_bytes())


def _componentize(source: Path, wit: Wit, directory: Path) -> bytes:
    write_wit(wit, directory / "wit")
    entry = [
        "import sys",
        "sys.dont_write_bytecode = True",
        "from zraft_service._guest import start",
        f"globals().update(start({source.name!r}, {wit.text!r}))",
    ]
    (directory / f"{_ENTRY_MODULE}.py").write_text("\n".join(entry), encoding="utf-8")
    output = directory / "component.wasm"
    try:
        componentize_py.componentize(
            wit_path=[directory / "wit"],
            worlds=[WORLD],
            features=[],
            all_features=False,
            world_module=None,
            # `_guest` relies on the order of the first two.
            python_path=list(dict.fromkeys([str(source.parent), str(directory), *_package_directories()])),
            module_worlds=[],
            app_name=_ENTRY_MODULE,
            output_path=output,
            stub_wasi=False,
            import_interface_names=[],
            export_interface_names=[],
            full_names=False,
            intersect_world=None,
        )
    except AssertionError as error:
        raise BuildError(_reason(source, str(error))) from None
    return output.read_bytes()


def _package_directories() -> list[str]:
    """Returns where this interpreter finds packages. The component has a standard library of its own."""
    standard = Path(sysconfig.get_path("stdlib"))
    paths = [*(Path(path).absolute() for path in sys.path), Path(__file__).parents[2]]
    return [str(path) for path in paths if path.is_dir() and path != standard and path.name != "lib-dynload"]


def _reason(source: Path, report: str) -> str:
    """Picks the cause from what componentize-py reports, which includes tracebacks."""
    for line in report.splitlines():
        if line.startswith(ERROR_MARK):
            is_import = "ModuleNotFoundError" in line or "ImportError" in line
            advice = "\nA component has only packages of pure Python, and no modules for processes, TLS or C libraries."
            return line.removeprefix(ERROR_MARK) + (advice if is_import else "")
    return f"{source.name}: componentize-py has failed: {report.partition('Stack backtrace:')[0].strip()}"


def docs_section(schema: Schema) -> bytes:
    """Returns the custom section in which nodes find the docstrings of the functions."""
    docs = {wit_name(function.signature.name): inspect.getdoc(function.run) for function in schema.functions}
    content = json.dumps({name: text for name, text in docs.items() if text}).encode()
    return custom_section(_DOCS_SECTION, content) if len(content) <= MAX_DOCS_BYTES else b""
