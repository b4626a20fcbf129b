"""Runs a service inside its component.

componentize-py imports the service once, while it builds the component, and saves the interpreter's memory as an
image. Every call starts from that image. So whatever `start` does is free, and whatever it leaves undone is repeated
by every call.
"""

import sys
from types import ModuleType

from .. import _host
from .._project import explain, load, substitute
from .._wit import Wit
from ..errors import DeclarationError
from . import entropy, image, imports, lacks, output, zones
from .exports import Exports
from .node import Node

PROJECT_ROOT, _BUILD_DIRECTORY = "/0", "/1"
"""Where componentize-py mounts the first two directories of the path."""

ADDRESSES_FILE = "addresses.json"
"""The file in the build's directory that lists the objects of the image."""

ERROR_MARK = "zraft-service: "
"""Begins the line of standard error that says why `start` has failed."""


def start(file_name: str, expected_wit: str) -> dict[str, object]:
    """Imports the service and prepares the image. Returns the classes that componentize-py looks up, by name."""
    try:
        return _start(file_name.removesuffix(".py"), expected_wit)
    except BaseException as error:
        print(f"\n{ERROR_MARK}{explain(error, PROJECT_ROOT, (file_name, None))}", file=sys.__stderr__)
        raise


def _start(module_name: str, expected_wit: str) -> dict[str, object]:
    # The service can bind `random.random` or `sys.stderr` when it is imported.
    output.redirect()
    entropy.make_lazy()
    schema = load(module_name)
    imports.preload(PROJECT_ROOT)
    substitutes = lacks.strict_functions() | (zones.load() if "zoneinfo" in sys.modules else {})
    substitute([it for it in sys.modules.values() if isinstance(it, ModuleType)], substitutes)
    wit = Wit(schema)
    if wit.text != expected_wit:
        raise DeclarationError("its functions differ in the component: do not let them depend on the platform")
    classes = Exports(schema, wit, PROJECT_ROOT).classes()
    node = Node()
    image.warm_up(node)
    imports.seal()
    entropy.forget()
    output.flush()
    _host.current = node
    image.pin_objects(f"{_BUILD_DIRECTORY}/{ADDRESSES_FILE}")
    image.compact()
    return classes
