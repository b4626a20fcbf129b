"""Imports a service in a new process, without what a component lacks. That is far quicker than building it."""

import json
import os
import subprocess
import sys
from dataclasses import dataclass, field

_MARK = "ZRAFT_IN_TRIAL"
"""Stops a module that creates a test cluster at its top level from starting trials without end."""


@dataclass(frozen=True)
class Trial:
    files: list[str] = field(default_factory=list)
    """The real paths of the modules outside the standard library, including one that has failed."""
    modules: list[str] | None = None
    """The modules that a call can import, unless the trial has failed."""
    refusal: str | None = None
    """Says where the service needs something that a component lacks."""
    draws: list[str] = field(default_factory=list)
    """The places that draw random numbers at the top level, as `FILE:LINE`."""


def try_import(root: str, *modules: str) -> Trial:
    """`root` is the directory of the author's files."""
    if _MARK in os.environ:
        return Trial()
    root = os.path.abspath(root)
    path = os.pathsep.join(map(os.path.abspath, [root, *sys.path]))
    # Unlike `-m`, this does not search the current directory first.
    start = "import runpy, sys; del sys.path[0]; runpy.run_module('zraft_service._guest.trial', run_name='__main__')"
    process = subprocess.run(
        [sys.executable, "-B", "-c", start, root, *modules],
        env={**os.environ, "PYTHONPATH": path, "PYTHONSAFEPATH": "", _MARK: "1"},
        stdin=subprocess.DEVNULL,
        capture_output=True,
    )
    try:
        return Trial(**json.loads(process.stdout.splitlines()[-1]))
    except (IndexError, TypeError, ValueError):
        # The service has ended the process.
        return Trial()
