"""A real node on loopback, with an archive, the secrets of webhooks, and an endpoint."""

import base64
import json
import os
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, TypeVar

from zraft_client import Client

T = TypeVar("T")

COMPONENTS = Path(__file__).parent.parent / "components"
SCHEMES = ["standard", "stripe", "github"]
MAX_WAIT_S = 90


class Node:
    """A node whose endpoint `receiver` is a socket that a test can serve."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.address = f"127.0.0.1:{free_port()}"
        self.receiver = socket.create_server(("127.0.0.1", 0))

    @contextmanager
    def running(self) -> Iterator["Node"]:
        for arguments in ["ca"], ["client", "admin", "--admin"], ["token-key"], ["node", self.address]:
            self.run("cert", *arguments)
        for name in [*SCHEMES, "receiver"]:
            self.write_secrets(name, new_secret())
        (self.directory / "archive").mkdir()
        (self.directory / "node.toml").write_text(self._configuration())

        with self.receiver, (self.directory / "node.log").open("wb") as log:
            command = [os.environ["ZRAFT"], "serve", "--config", str(self.directory / "node.toml")]
            process = subprocess.Popen(command, stdout=log, stderr=log)
            try:
                until(lambda: process.poll() is not None or self._attempt("status", self.address).returncode == 0)
                assert process.poll() is None, (self.directory / "node.log").read_text()
                yield self
            finally:
                process.kill()
                process.wait()

    def peer(self, cluster: str) -> str:
        return f"{cluster}@{self.address}"

    def create(self, cluster: str) -> Client:
        """Creates a cluster of the service `courier`, and returns a client."""
        self.run("create", self.peer(cluster), "--service", str(COMPONENTS / "courier.wasm"))
        return Client([f"http://{self.address}"], token=self.run("token", "alice").strip(), timeout=MAX_WAIT_S)

    def run(self, *arguments: str) -> str:
        """Runs `zraft` as an administrator, in the node's directory."""
        ended = self._attempt(*arguments)
        assert ended.returncode == 0, f"{arguments}: {ended.stderr}"
        return ended.stdout

    def json(self, *arguments: str) -> Any:
        return json.loads(self.run(*arguments, "--json"))

    def write_secrets(self, name: str, *secrets: str) -> None:
        """Replaces a file of secrets in one step."""
        new = self.directory / "new.secret"
        new.write_text("".join(f"{secret}\n" for secret in secrets))
        new.replace(self.directory / f"{name}.secret")

    def secret(self, name: str) -> str:
        return (self.directory / f"{name}.secret").read_text().split()[0]

    def _attempt(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        variables = {**os.environ, "ZRAFT_CERTS": "certs", "XDG_CACHE_HOME": str(self.directory / "cache")}
        command = [os.environ["ZRAFT"], *arguments]
        return subprocess.run(command, cwd=self.directory, env=variables, capture_output=True, text=True)

    def _configuration(self) -> str:
        stem = self.address.replace(":", "-")
        webhooks = "\n".join(
            f"webhooks.{it} = {{ scheme = '{it}', secret_file = '{it}.secret', clusters = ['hooks'] }}"
            for it in SCHEMES
        )
        return f"""
            node = '{self.address}'
            http_addr = '{self.address}'
            http_token_keys = 'certs/token.pem'
            log_dir = 'data'
            ca = 'certs/ca.pem'
            cert = 'certs/{stem}.pem'
            key = 'certs/{stem}-key.pem'
            archive_targets.vault = '{self.directory / "archive"}'
            {webhooks}

            [endpoints.receiver]
            url = 'http://127.0.0.1:{self.receiver.getsockname()[1]}'
            signing_secret_file = 'receiver.secret'
            clusters = ['*']
        """


def new_secret() -> str:
    """Returns a secret that suits all three schemes."""
    return f"whsec_{base64.b64encode(os.urandom(32)).decode()}"


def until(look: Callable[[], T | None]) -> T:
    """Polls until `look` returns a truthy value, and returns it."""
    deadline = time.monotonic() + MAX_WAIT_S
    while not (found := look()):
        assert time.monotonic() < deadline
        time.sleep(0.05)
    return found


def free_port() -> int:
    """Returns a port that is free for both TCP and UDP, below the ephemeral port range."""
    for port in range(31_000 + os.getpid() % 900, 32_000):
        with socket.socket(type=socket.SOCK_DGRAM) as udp, socket.socket() as tcp:
            try:
                udp.bind(("127.0.0.1", port))
                tcp.bind(("127.0.0.1", port))
            except OSError:
                continue
            return port
    raise OSError("no port is free")
