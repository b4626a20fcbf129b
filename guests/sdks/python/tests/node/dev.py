"""Runs a service on `zraft dev`. ZRAFT names the program, and PORT optionally the node's port."""

import json
import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from zraft_service import Error

COMMAND_TIMEOUT_S = 600
"""A busy machine takes minutes to compile the component."""


@dataclass
class Node:
    cluster: str
    address: str
    certs: Path

    def zraft(self, *arguments: str) -> "subprocess.CompletedProcess[str]":
        return subprocess.run(
            [os.environ["ZRAFT"], *arguments],
            env={**os.environ, "ZRAFT_CERTS": str(self.certs)},
            capture_output=True,
            text=True,
            timeout=COMMAND_TIMEOUT_S,
        )

    def run(self, command: str, *arguments: str) -> tuple[bool, str]:
        """Returns whether a command for the cluster has succeeded, and its output."""
        process = self.zraft(*command.split(), f"{self.cluster}@{self.address}", *arguments)
        return process.returncode == 0, process.stdout + process.stderr

    def call(self, function: str, *arguments: object, command: str = "call") -> Any:
        """Returns the result, or an `Error` with the output."""
        has_succeeded, output = self.run(command, function, "--", *map(json.dumps, arguments))
        return json.loads(output) if has_succeeded else Error(output)

    def evaluate(self, expression: str) -> Any:
        return self.call("evaluate", expression, command="query")


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return int(server.getsockname()[1])


@contextmanager
def running(source: Path, directory: Path, *options: str) -> Iterator[Node]:
    """Builds a service, and runs it in a cluster that is named after its file. `options` are for `zraft dev`."""
    component, port = directory / f"{source.stem}.wasm", os.environ.get("PORT") or str(free_port())
    subprocess.run([sys.executable, "-m", "zraft_service.build", source, "--output", component], check=True)

    command = [os.environ["ZRAFT"], "--json", "dev", "--nodes", "1", "--port", port, "--data", str(directory), *options]
    env = {**os.environ, "ZRAFT_COMPILE_DEADLINE_MS": str(COMMAND_TIMEOUT_S * 1000)}
    with subprocess.Popen(command, env=env, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as dev:
        try:
            assert dev.stdout
            assert any('"identity":"admin"' in line for line in dev.stdout), "the node has not started"
            node = Node(source.stem, f"127.0.0.1:{port}", directory / "certs")
            is_created, output = node.run("create", "--service", str(component))
            assert is_created, output
            yield node
        finally:
            dev.terminate()
