"""What a component lacks is found by tests and builds. `node/` compares them with a real one."""

import os
import subprocess
import sys
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest

from zraft_service import DeclarationError
from zraft_service.build.__main__ import examine
from zraft_service.testing import Aborted, Cluster

SERVICE = """
from zraft_service import ANYBODY, Service
service = Service()
@service.query(ANYBODY)
def run(code: str) -> str:
    return repr(eval(code))
"""


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    for directory in ("project", "shared"):
        (tmp_path / directory).mkdir()
        monkeypatch.syspath_prepend(tmp_path / directory)
    yield tmp_path / "project"
    for name in ("service", "rules"):
        sys.modules.pop(name, None)


def load(project: Path, code: str) -> Any:
    (project / "service.py").write_text(code + SERVICE)
    return import_module("service")


@pytest.mark.parametrize(
    ("code", "message"),
    [("import ssl", "no module 'ssl'"), ("from hashlib import pbkdf2_hmac", "pbkdf2_hmac")],
)
def test_a_service_that_cannot_be_built_has_no_cluster(project: Path, code: str, message: str) -> None:
    (project / "rules.py").write_text(code)
    with pytest.raises(DeclarationError, match=f"^rules.py:1: .*{message}"):
        Cluster(load(project, "import rules").service)


def test_a_call_lacks_what_a_node_lacks_and_the_test_does_not(project: Path) -> None:
    module = load(project, "import hashlib, os, subprocess, sys, threading\ndef late(): import colorsys")
    client = Cluster(module.service).anonymous()
    assert client.call(module.run, "late(), sys.maxsize, os.getenv('PATH')") == "(None, 2147483647, None)"
    for code, message in [
        ("open(__file__)", "has no files"),
        ("subprocess.run('true')", "subprocess.Popen"),
        ("threading.Thread().start()", "Thread.start"),
        ("hashlib.scrypt", "no attribute"),
        ("len(range(10**10))", "OverflowError"),
        ("__import__('pytest')", "'pytest' is not in the component"),
    ]:
        with pytest.raises(Aborted, match=message):
            client.call(module.run, code)
    assert (project / "service.py").read_text()
    assert sys.maxsize > 2**31
    assert os.getenv("PATH")


def test_a_build_warns_at_each_use(project: Path, capsys: pytest.CaptureFixture[str]) -> None:
    lines = [
        ("import hashlib, random, secrets, struct, uuid", None),
        ("from sys import maxsize as most", None),
        ("KEY = secrets.token_hex()", "drawn once"),
        ("ID = uuid.uuid4()", "drawn once"),
        ("A = random.random()", "drawn once"),
        ("B = random.randrange(9)", "drawn once"),
        ("C = random.Random(1).random(), random.Random(), struct.pack('<l', 1)", None),
        ("def f(): return most", "sys.maxsize"),
        ("def g(): return hashlib.scrypt", "no hashlib.scrypt"),
        ("def h(hash): return hash, struct.pack('l', 1)", "4 bytes"),
        ("def shard(name): return hash(name) % 4", "hash() differs"),
        ("def __hash__(self): return hash(self.name)", None),
    ]
    (project / "service.py").write_text("\n".join(line for line, _ in lines))
    examine(project / "service.py")
    expected = [(number, message) for number, (_, message) in enumerate(lines, 1) if message]
    for warning, (number, message) in zip(capsys.readouterr().err.splitlines(), expected, strict=True):
        assert warning.startswith(f"service.py:{number}: warning: ")
        assert message in warning


def test_a_failed_build_lists_its_inputs(project: Path) -> None:
    shared, inputs = project.parent / "shared", project / "inputs"
    (project / "linked").symlink_to(shared)
    (project / "service.py").write_text("import json, linked.prices, rules")
    (shared / "prices.py").write_text("")
    (shared / "rules.py").write_text("def f(:")
    (shared / "unused.py").write_text("")
    build = subprocess.run(
        [sys.executable, "-m", "zraft_service.build", "service.py"],
        cwd=project,
        env={**os.environ, "PYTHONPATH": str(shared), "ZRAFT_BUILD_INPUTS": str(inputs)},
        capture_output=True,
    )
    assert b"SyntaxError" in build.stderr
    files = [Path(line) for line in inputs.read_text().splitlines() if "/zraft_service/" not in line]
    assert files == [it.resolve() for it in (project / "service.py", shared / "prices.py", shared / "rules.py")]
