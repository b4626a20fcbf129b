"""The command that `zraft component build` runs. It prints nothing but warnings and errors."""

import argparse
import os
import sys
from pathlib import Path

from .._trial import try_import
from . import BuildError, build
from ._warnings import warnings_of

_INPUTS_VARIABLE = "ZRAFT_BUILD_INPUTS"
"""Names a file in which the build lists the files of the service's modules, for `zraft dev` to watch."""


def main() -> None:
    """Builds the service that the arguments name."""
    parser = argparse.ArgumentParser("python -m zraft_service.build", description="Builds a service's component.")
    parser.add_argument("source", type=Path, help="the Python file with the service")
    parser.add_argument("--output", type=Path, default=Path("service.wasm"), help="the component to write")
    arguments = parser.parse_args()
    try:
        examine(arguments.source)
        arguments.output.write_bytes(build(arguments.source))
    except (BuildError, OSError) as error:
        sys.exit(str(error))


def examine(source: Path) -> None:
    """Lists the inputs and prints the warnings. It comes first, so that a failed build has them too."""
    root = source.absolute().parent
    trial = try_import(str(root), source.stem)
    if inputs := os.environ.get(_INPUTS_VARIABLE):
        files = sorted({os.path.realpath(source), *trial.files})
        Path(inputs).write_bytes(b"".join(os.fsencode(file) + b"\n" for file in files))
    for warning in warnings_of(trial, root):
        print(warning, file=sys.stderr)


if __name__ == "__main__":
    main()
