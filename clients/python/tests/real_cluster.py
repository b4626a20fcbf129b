"""Three real nodes on loopback, each a process that a test may kill."""

import json
import os
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TypeVar

T = TypeVar("T")
SERVICE = "seats"


class Cluster:
    """Nodes that run the bundled service `seats`, and the backends `kv` and `lock`."""

    def __init__(self, zraft: str, directory: Path) -> None:
        self._zraft = zraft
        self._directory = directory
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self.nodes = [f"127.0.0.1:{port}" for port in free_ports(3)]
        self.urls = [f"http://{node}" for node in self.nodes]
        self.token = ""

    def start(self) -> None:
        self._run("cert", "ca")
        self._run("cert", "client", "admin", "--admin")
        self._run("cert", "token-key")
        for node in self.nodes:
            self._run("cert", "node", node)
            self.start_node(node)
        until(lambda: self._succeeds("status", *self.nodes))
        self._run("create", *self._peers(SERVICE), "--service", SERVICE)
        for backend in "kv", "lock":
            self._run("create", *self._peers(backend), "--backend", backend)
        self.token = self._run("token", "alice").strip()

    def leader(self) -> str:
        """Waits for a leader, and returns its node."""
        return until(self._leader)

    def kill(self, node: str) -> None:
        process = self._processes.pop(node)
        process.send_signal(signal.SIGKILL)
        process.wait()

    def stop(self) -> None:
        for node in list(self._processes):
            self.kill(node)

    def start_node(self, node: str) -> None:
        name = node.replace(":", "-")
        certs = self._directory / "certs"
        settings = {
            "node": node,
            "http-addr": node,
            "http-token-keys": certs / "token.pem",
            "log-dir": self._directory / name,
            "ca": certs / "ca.pem",
            "cert": certs / f"{name}.pem",
            "key": certs / f"{name}-key.pem",
        }
        command = [self._zraft, "serve", *(f"--{setting}={value}" for setting, value in settings.items())]
        with (self._directory / f"{name}.log").open("wb") as log:
            self._processes[node] = subprocess.Popen(command, stdout=log, stderr=log)

    def _peers(self, name: str) -> list[str]:
        return [f"{name}@{node}" for node in self.nodes]

    def _leader(self) -> str | None:
        for node in self._processes:
            found = subprocess.run(self._command("--json", "status", f"{SERVICE}@{node}"), capture_output=True)
            if found.returncode == 0:
                [peer] = json.loads(found.stdout)["peers"]
                if peer["role"] == "leader":
                    return node
        return None

    def _succeeds(self, *arguments: str) -> bool:
        return subprocess.run(self._command(*arguments), capture_output=True).returncode == 0

    def _run(self, *arguments: str) -> str:
        return subprocess.run(self._command(*arguments), check=True, stdout=subprocess.PIPE, text=True).stdout

    def _command(self, *arguments: str) -> list[str]:
        return [self._zraft, *arguments, "--certs", str(self._directory / "certs")]


@contextmanager
def running(directory: Path) -> Iterator[Cluster]:
    cluster = Cluster(os.environ["ZRAFT"], directory)
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.stop()


def until(look: Callable[[], T | None], timeout_s: float = 60) -> T:
    """Polls until `look` returns a truthy value, and returns it."""
    deadline = time.monotonic() + timeout_s
    while not (found := look()):
        assert time.monotonic() < deadline
        time.sleep(0.05)
    return found


def free_ports(count: int) -> list[int]:
    """Returns ports that are free for both TCP and UDP, below the ephemeral port range."""
    ports: list[int] = []
    port = 24_000 + os.getpid() % 900
    while len(ports) < count:
        port += 1
        with socket.socket(type=socket.SOCK_DGRAM) as udp, socket.socket() as tcp:
            try:
                udp.bind(("127.0.0.1", port))
                tcp.bind(("127.0.0.1", port))
            except OSError:
                continue
            ports.append(port)
    return ports
