"""The command that `zraft component build` runs. It prints nothing unless it fails."""

import argparse
import sys
from pathlib import Path

from . import BuildError, build


def main() -> None:
    """Builds the service that the arguments name."""
    parser = argparse.ArgumentParser("python -m zraft_service.build", description="Builds a service's component.")
    parser.add_argument("source", type=Path, help="the Python file with the service")
    parser.add_argument("--output", type=Path, default=Path("service.wasm"), help="the component to write")
    arguments = parser.parse_args()
    try:
        arguments.output.write_bytes(build(arguments.source))
    except (BuildError, OSError) as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
