"""The process and the event loop that a connection belongs to."""

import os
from asyncio import AbstractEventLoop
from dataclasses import dataclass, field


@dataclass(frozen=True)
class Owner:
    """The process, and for `asyncio` the loop, whose threads or tasks serve a connection. Nobody else can use it."""

    loop: AbstractEventLoop | None = None
    pid: int = field(default_factory=os.getpid)

    def absence(self) -> str | None:
        """Returns why nothing serves the connection here, or None if the owner does."""
        if self.pid != os.getpid():
            return "it belongs to the process that forked this one"
        if self.loop is not None and not self.loop.is_running():
            return "the event loop that opened it is no longer running"
        return None
