"""Runs one service in the test cluster and on a node."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from uuid import UUID

import corpus
import pytest
from dev import Node, running

from zraft_service import Error
from zraft_service.testing import Aborted, Cluster

HERE = Path(__file__).parent
LINES = (HERE / "expressions.txt").read_text(encoding="utf-8").splitlines()
EXPRESSIONS = [line for line in LINES if line and not line.startswith("#")]


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with running(HERE / "corpus.py", tmp_path_factory.mktemp("node")) as node:
        yield node


@pytest.mark.parametrize("line", EXPRESSIONS)
def test_an_expression_has_one_value_or_fails_in_both(node: Node, line: str) -> None:
    expression, client = line.removeprefix("!"), Cluster(corpus.service).anonymous()
    if line.startswith("!"):
        assert isinstance(node.evaluate(expression), Error)
        with pytest.raises((Error, Aborted)):
            client.call(corpus.evaluate, expression)
    else:
        assert node.evaluate(expression) == client.call(corpus.evaluate, expression)


@pytest.mark.parametrize(("count", "step"), [(5, 1000), (100, 1000), (100, -1000)])
def test_a_loop_moves_each_row_once_even_if_it_has_two_index_keys(node: Node, count: int, step: int) -> None:
    assert node.call("shift", count, step) == [[key + step, key + 2 * step] for key in range(count)]


def invoice(issued: str, total: str, **others: str) -> dict[str, object]:
    return {"issued": issued, "due": "2026-04-01", "total": total, "rate": "0.190", "code": None, **others}


def issue(node: Node, number: int, row: object) -> Any:
    return node.call("issue", str(UUID(int=number)), row)


def test_the_host_orders_and_compares_the_standard_types(node: Node) -> None:
    first = issue(node, 1, invoice("2026-03-01T13:00:00+01:00", "10"))
    assert first == invoice("2026-03-01T12:00:00.000000Z", "10.00")
    issue(node, 2, invoice("2026-03-01T12:00:00.5Z", "-9.5"))
    issue(node, 3, invoice("2026-03-01T14:00:00+05:30", "9", code="a"))
    orders = "[[key.int for key, _ in index.items()] for index in (BY_TIME, BY_TOTAL)]"
    assert node.evaluate(orders) == "[[3, 1, 2], [2, 3, 1]]"
    assert node.evaluate("BY_CODE.find(None), BY_CODE.matching(None).count()") == "(None, 2)"

    assert "by-time 1" in str(issue(node, 4, invoice("2026-03-01T12:00:00Z", "1")))
    assert "by-total 2" in str(issue(node, 4, invoice("2027-01-01T00:00:00Z", "-9.500")))
    assert "by-code 3" in str(issue(node, 4, invoice("2027-01-01T00:00:00Z", "1", code="a")))
    assert issue(node, 1, first) == first
    assert node.call("expire", str(UUID(int=1))) is True
    while node.evaluate("UUID(int=1) in INVOICES") == "True":
        pass
    assert issue(node, 4, first) == first


@pytest.mark.parametrize(
    ("row", "reason"),
    [
        (invoice("2026-03-01T12:00:00", "1"), "issued: expected a time with an offset"),
        (invoice("2026-03-01T12:00:00Z", "1.005"), "total: expected a Decimal with at most 36 digits"),
        (invoice("2026-03-01T12:00:00Z", "1", rate="NaN"), "rate: expected a decimal number"),
    ],
)
def test_an_invalid_argument_is_named(node: Node, row: object, reason: str) -> None:
    assert f"the argument 'invoice' of the function 'issue', at {reason}" in str(issue(node, 9, row))


def test_an_import_must_have_the_spelling_of_the_index(node: Node, tmp_path: Path) -> None:
    def load(key: str, issued: str) -> tuple[bool, str]:
        row = invoice(issued, "") | {"total": {"times_1e2": 77}}
        (tmp_path / "rows.jsonl").write_text(json.dumps({"table": "invoices", "key": key, "row": row}))
        return node.run("data import", str(tmp_path / "rows.jsonl"))

    key = str(UUID(int=0xAB))
    issued = "2030-01-01T00:00:00.000000Z"
    assert "expected a time with an offset" in load(key, "yesterday")[1]
    assert f"as '{issued}'" in load(key, "2030-01-01 01:00:00+01")[1]
    assert f"as '{key}'" in load(key.upper(), issued)[1]
    assert load(key, issued)[0]
    assert node.evaluate("BY_TIME.find(datetime(2030, 1, 1, tzinfo=UTC))[1].total") == "Decimal('0.77')"
