"""Imports a service on this machine as a component would, and prints the fields of `_trial.Trial` as JSON.

python -m zraft_service._guest.trial ROOT MODULE...
"""

import hashlib
import json
import os
import random
import sys
import traceback
from collections.abc import Sequence
from importlib import import_module
from importlib.machinery import ExtensionFileLoader, ModuleSpec
from importlib.util import spec_from_file_location
from types import ModuleType

from .._project import author_path, explain
from . import entropy, imports, lacks

_SDK = "zraft_service"
_STANDARD_LIBRARY = os.path.dirname(os.path.realpath(os.__file__))


def main(root: str, *names: str) -> None:
    """Prints the result as the last line, after whatever the service prints."""
    finder, draws, refusal = _Finder(), _watch_draws(root), None
    sys.meta_path.insert(0, finder)
    for name in list(sys.modules):
        # The others come from the environment's `.pth` files, which a component does not run.
        if name in lacks.MODULES or name.partition(".")[0] not in (*sys.stdlib_module_names, "__main__", _SDK):
            del sys.modules[name]
    for name in lacks.HASH_FUNCTIONS:
        vars(hashlib).pop(name, None)

    try:
        for name in names:
            import_module(name)
        imports.preload(root)
    except BaseException as error:
        # Other errors would also occur outside a component, and are reported there.
        refusal = explain(error, root, (names[0], None)) if _is_lack(error) else None
        modules = None
    else:
        modules = list(sys.modules)

    sdk = [str(it.__file__) for name, it in sys.modules.items() if name.partition(".")[0] == _SDK]
    files = sorted({os.path.realpath(path) for path in (*sdk, *finder.files)})
    result = {"files": files, "modules": modules, "refusal": refusal, "draws": list(draws)}
    print(f"\n{json.dumps(result)}", file=sys.__stdout__, flush=True)
    # The service may have started threads.
    os._exit(0)


class _Lacking(ModuleNotFoundError):
    pass


class _Finder:
    """Refuses what a component lacks, and notes files before they run, so that it also knows those that fail."""

    def __init__(self) -> None:
        self.files: list[str] = []

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        if name in lacks.MODULES:
            raise _Lacking(f"a component has no module '{name}'", name=name)
        others = (finder for finder in sys.meta_path if finder is not self and hasattr(finder, "find_spec"))
        spec = next(filter(None, (finder.find_spec(name, path, target) for finder in others)), None)
        if spec is None or not spec.has_location or spec.origin is None or _is_standard(spec.origin):
            return spec

        if not isinstance(spec.loader, ExtensionFileLoader):
            self.files.append(spec.origin)
            return spec
        # Some packages have the source of a compiled module beside it.
        directory, file = os.path.split(spec.origin)
        source = os.path.join(directory, f"{file.partition('.')[0]}.py")
        if not os.path.exists(source):
            raise _Lacking(f"a component cannot load the C extension '{name}'", name=name)
        self.files.append(source)
        return spec_from_file_location(name, source)


def _is_standard(path: str) -> bool:
    return os.path.realpath(path).startswith(_STANDARD_LIBRARY + os.sep) and "site-packages" not in path


def _is_lack(error: BaseException | None) -> bool:
    if error is None:
        return False
    is_hash = isinstance(error, ImportError | AttributeError) and error.name in ("hashlib", *lacks.HASH_FUNCTIONS)
    return isinstance(error, _Lacking) or is_hash or _is_lack(error.__context__)


def _watch_draws(root: str) -> dict[str, None]:
    """Returns an ordered set that receives each place in the author's code that draws unseeded random numbers."""
    places: dict[str, None] = {}
    urandom = os.urandom

    def draw(size: int) -> bytes:
        for frame, line in traceback.walk_stack(sys._getframe()):
            if frame.f_code.co_name == "<module>":
                # A package that draws while it is imported is none of the author's business.
                if not _is_standard(file := frame.f_code.co_filename) and (path := author_path(file, root)):
                    places[f"{path}:{line}"] = None
                break
        # Generators then need a seed for their next draw too.
        entropy.forget()
        return urandom(size)

    entropy.make_lazy()
    vars(os)["urandom"] = vars(random)["_urandom"] = draw
    return places


if __name__ == "__main__":
    main(*sys.argv[1:])
