"""The build, without its slow part: mistakes in declarations, and the edits of the binary."""

import json
import struct
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import seats

from zraft_service.build import BuildError, build, docs_section
from zraft_service.build._binary import without_setup
from zraft_service.build._memory import limit_stack, make_immortal

HEADER = (
    "from dataclasses import dataclass; from datetime import date; from decimal import Decimal\n"
    "from typing import Annotated; from zraft_service import *\n"
    "service = Service()\n"
)
QUERY = "@service.query(USERS)\n"
ROW = "@dataclass\nclass Row:\n    a: int\nT = Table[int, Row](service, 't')\n"


@pytest.fixture
def source(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    monkeypatch.setattr(sys, "path", list(sys.path))
    yield tmp_path / "service.py"
    sys.modules.pop("service", None)


@pytest.mark.parametrize(
    ("code", "line", "message"),
    [
        (QUERY + "def f(a) -> int: ...", 4, "the function 'f': the parameter 'a' has no annotation: add one"),
        (QUERY + "def f(): ...", 4, "its result has no annotation"),
        (QUERY + "async def f() -> None: ...", 4, "remove `async`"),
        (QUERY + "def f(*a: int) -> None: ...", 4, "use plain parameters"),
        (QUERY + "def f(a: int = 1) -> None: ...", 4, "clients cannot use the default of 'a'"),
        (QUERY + "def f(a: complex) -> None: ...", 4, "the type complex is not supported: use bool, int"),
        (QUERY + "def f(a: list) -> None: ...", 4, "the type list is not supported"),
        (QUERY + "def f(a: int | str) -> None: ...", 4, "make each alternative a dataclass"),
        (QUERY + "def f(a: 'Later') -> None: ...", 4, "above its first use"),
        (QUERY + "def f(a: U128) -> None: ...", 4, "the parameter 'a': only keys and rows can have 128 bits"),
        (QUERY + "def größe() -> None: ...", 4, "clients cannot use the name 'größe'"),
        (QUERY + "def a_b() -> None: ...\n" + QUERY + "def aB() -> None: ...", 6, "two functions are named 'a-b'"),
        ("@service.query\ndef f() -> None: ...", 4, "say who may call"),
        ("@service.query(USERS, raises=KeyError)\ndef f() -> None: ...", 4, "name `Error`, or"),
        ("@service.timer('t')\ndef f(data: int) -> None: ...", 4, "must take the parameters (id: str, data: T)"),
        ("Table(service, 't')", 4, "write `Table[Key, Row](...)`"),
        ("Table[float, int](service, 't')", 4, "the table 't': a key cannot have this type"),
        ("Table[Decimal, int](service, 't')", 4, "fixed places, as in `Annotated[Decimal, Places(2)]`"),
        ("Table[int, Annotated[float, Places(2)]](service, 't')", 4, "only a Decimal has places"),
        ("Index[str, int, date](Table[int, date](service, 't'), 'i', on='$row')", 4, "use the field's type"),
        ("Table[int, int](service, 't', version=2)", 4, "pass `convert`"),
        (ROW + "Index[int, int, Row](T, 't', on='a')", 8, "two tables or indexes are named 't'"),
        (ROW + "Index[int, int, Row](T, 'i', on='b')", 8, "there is no field 'b' in 'b': use one of a"),
        (ROW + "Index[U8, int, Row](T, 'i', on='a')", 8, "use the field's type"),
        (ROW + "T.get(1)", 8, "work only during a call"),
        ("import absent_module", 4, "ModuleNotFoundError"),
        ("def f(:", 4, "SyntaxError"),
        ("", None, "the service has no functions"),
    ],
)
def test_a_mistake_is_one_line_with_its_place(source: Path, code: str, line: int | None, message: str) -> None:
    source.write_text(HEADER + code, encoding="utf-8")
    with pytest.raises(BuildError) as error:
        build(source)
    place, _, reason = str(error.value).partition(": ")
    # Before 3.11, Python attributes a decorator's call to the line of `def`.
    lines = [line] if line is None or sys.version_info >= (3, 11) else [line, line + 1]
    assert place in ["service.py" if it is None else f"service.py:{it}" for it in lines]
    assert message in reason
    assert "\n" not in reason


def test_docstrings_become_a_section() -> None:
    header, _, content = docs_section(seats.service._schema).partition(b"\x0azraft-docs")
    assert (header[0], header[1] - 0x80 + (header[2] << 7)) == (0, len(content) + 11)
    assert json.loads(content)["set-capacity"] == "Sets the number of seats of an event. The default is 100."


def section(kind: int, content: bytes) -> bytes:
    return bytes([kind, len(content)]) + content


def with_memory(data: bytes) -> bytearray:
    """Returns a component whose memory has this data at the address 200."""
    segment = b"\1\0\x41\xc8\1\x0b" + bytes([len(data)]) + data
    return bytearray(bytes(8) + section(1, bytes(8) + section(11, segment)))


def test_only_the_export_of_the_setup_is_removed() -> None:
    api = section(11, b"\1\0\3api\5\1\0")
    assert without_setup(bytes(8) + section(11, b"\1\0\7exports\5\0\0") + api) == bytes(8) + section(5, b"\1\1\0") + api


def test_only_reference_counts_become_immortal() -> None:
    component = with_memory(struct.pack("<4I", 3, 3, 0, 1 << 30))
    make_immortal(component, [100, 200, 208, 212, 214, 300])
    assert component == with_memory(struct.pack("<4I", 5 << 28, 3, 0, 1 << 30))


def test_the_stack_is_limited() -> None:
    component = with_memory(struct.pack("<3I", 0x100000, 0x4000, 0x2000))
    limit_stack(component)
    assert component == with_memory(struct.pack("<3I", 0x100000, 0xC0000, 0xBE000))
