"""Tests the encoding of arguments, the event parser and errors."""

import json
import pickle
from typing import Any

import pytest

from zraft_client import FunctionError, ZraftError
from zraft_client._core.events import Event, EventReader
from zraft_client._core.requests import path
from zraft_client._core.values import encode


def test_arguments_are_json_as_services_read_it() -> None:
    args = {"a": 2**64 - 1, "b": b"\x00\xff", "c": [float("nan"), float("-inf"), (1.5, None)], "d": "é"}
    read = json.loads(encode(args))
    assert read == {"a": 2**64 - 1, "b": "AP8=", "c": ["NaN", "-Infinity", [1.5, None]], "d": "é"}
    wrong: list[Any] = ["rustconf", b"x", {1, 2}, [object()], [10**400]]
    for value in wrong:
        with pytest.raises(TypeError):
            encode(value)


def test_names_are_escaped_in_paths() -> None:
    assert path("seats", "call", "a/../b?c") == "/v1/seats/call/a%2F..%2Fb%3Fc"


def test_events_are_parsed_at_any_chunk_size() -> None:
    text = b": hello\n\nid: 7\nevent: problem\ndata: a\ndata:b\r\n\r\nretry: 500\rdata\rdata: \xc3\xa9\r\rdata: cut"
    expected = [Event("problem", b"a\nb"), Event("message", "\né".encode())]
    for size in range(1, len(text) + 1):
        reader = EventReader(100)
        parts = [text[at : at + size] for at in range(0, len(text), size)]
        assert [event for part in parts for event in reader.read(part)] == expected, size


def test_the_size_of_an_event_is_limited() -> None:
    reader = EventReader(50)
    for _ in range(10):
        assert reader.read(b"data: " + b"x" * 40 + b"\n\n")
    lines = b"data: xx\n" * 5
    assert reader.read(lines) == []
    with pytest.raises(ValueError, match="50 bytes"):
        reader.read(lines)


def test_errors_can_be_sent_to_other_processes() -> None:
    error = FunctionError("sold out", status=422, error={"left": 2}, request_id="a")
    copy = pickle.loads(pickle.dumps(error))
    assert isinstance(copy, ZraftError)
    assert (copy.error, copy.status, copy.request_id, str(copy)) == ({"left": 2}, 422, "a", "sold out")
