"""The node that all tests share."""

import sys
from collections.abc import Iterator
from typing import Any

import pytest

from node import Node


def stay_on_loopback(event: str, arguments: tuple[Any, ...]) -> None:
    """Keeps the providers' libraries from contacting anybody."""
    if event in {"socket.connect", "socket.getaddrinfo"}:
        host = arguments[1][0] if event == "socket.connect" else arguments[0]
        assert host == "127.0.0.1", f"a test has tried to reach {host}"


sys.addaudithook(stay_on_loopback)


@pytest.fixture(scope="session")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with Node(tmp_path_factory.mktemp("node")).running() as running:
        yield running
