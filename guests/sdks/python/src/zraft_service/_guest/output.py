"""Sends `print` and `logging` to the node's log. Real output would take a WASI handle, and so lose the instance."""

import io
import logging
import sys

from .. import context

_MAX_LINE_CHARACTERS = 1024
"""A node truncates longer lines."""

unfinished: list[str] = []
"""The start of a line that has been printed without its end. Both streams share it, as on a terminal."""


def redirect() -> None:
    """Replaces the standard streams, and gives the root logger a handler."""
    sys.stdout = sys.stderr = _Stream()
    # Each node decides which levels it logs.
    logging.basicConfig(level=logging.DEBUG, format="%(message)s", handlers=[_Handler()])


def flush() -> None:
    """Logs the unfinished line."""
    if unfinished:
        context.log("info", unfinished.pop())


class _Stream(io.TextIOBase):
    encoding = "utf-8"

    def writable(self) -> bool:
        return True

    def write(self, text: str) -> int:
        *lines, rest = ((unfinished.pop() if unfinished else "") + text).split("\n")
        for line in lines:
            context.log("info", line)
        if rest:
            unfinished.append(rest[:_MAX_LINE_CHARACTERS])
        return len(text)


class _Handler(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        for line in self.format(record).splitlines():
            context.log(_level(record.levelno), line)


def _level(number: int) -> context.LogLevel:
    if number >= logging.WARNING:
        return "error" if number >= logging.ERROR else "warn"
    return "info" if number >= logging.INFO else "debug"
