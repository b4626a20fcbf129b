"""A loop that writes gives the same result for any number of rows."""

import random
from collections.abc import Callable, Iterable, Iterator
from datetime import date
from itertools import islice
from typing import Any

import pytest

from zraft_service import ComputedIndex, Index, Scan, Service, Table, _iteration, store
from zraft_service.testing import Cluster

service = Service(raw=True)
PRICES = Table[int, int](service, "prices")
BY_PRICE = Index[int, int, int](PRICES, "by-price", on="$row")
NEAR = ComputedIndex[int, int, int](PRICES, "near", lambda _, price: [price, price + 7])

Mixed = tuple[str | None, bool, bytes, tuple[date, int]]
MIXED = Table[str, Mixed](service, "mixed")
BY_ALL = Index[Mixed, str, Mixed](MIXED, "by-all", on="$row")

SIZES = [3, 17, 100]


@pytest.fixture(autouse=True)
def transaction() -> Iterator[None]:
    with Cluster(service).transaction():
        yield


def fill(count: int) -> dict[int, int]:
    for key in range(count):
        PRICES.put(key, key)
    return dict(PRICES.items())


def directed(scan: Scan[Any], step: int) -> Iterable[Any]:
    return scan if step > 0 else reversed(scan)


@pytest.mark.parametrize("count", SIZES)
@pytest.mark.parametrize("step", [100, -100])
def test_each_price_is_raised_once(count: int, step: int) -> None:
    fill(count)
    for key, price in directed(BY_PRICE.range(-1000, 1000), step):
        PRICES.put(key, price + step)
    assert dict(PRICES.items()) == {key: key + step for key in range(count)}


@pytest.mark.parametrize("count", SIZES)
@pytest.mark.parametrize("step", [1000, -1000])
def test_each_row_is_moved_once(count: int, step: int) -> None:
    fill(count)
    for key in islice(directed(PRICES.keys(), step), 2 * count):
        PRICES.put(key + step, PRICES.take(key) or 0)
    assert dict(PRICES.items()) == {key + step: key for key in range(count)}


@pytest.mark.parametrize("count", SIZES)
def test_each_raw_key_is_moved_once(count: int) -> None:
    for number in range(count):
        store.put(bytes([number]), b"")
    for key, value in islice(store.scan(), 2 * count):
        store.delete(key)
        store.put(b"\xff" + key, value)
    assert list(store.scan().only_keys()) == [bytes([255, number]) for number in range(count)]


@pytest.mark.parametrize("count", SIZES)
@pytest.mark.parametrize("is_put_back", [False, True])
def test_a_row_that_moves_before_its_turn_is_skipped(count: int, is_put_back: bool) -> None:
    fill(count)
    visited = []
    for key in BY_PRICE.items().only_keys():
        visited.append(key)
        PRICES.update(key + 1, key + 1000)
        if is_put_back:
            PRICES.update(key + 1, key + 1)
    assert visited == list(range(0, count, 2))


@pytest.mark.parametrize("scan", [PRICES.items(), BY_PRICE.items(), NEAR.items(), store.scan()])
def test_clearing_the_table_ends_a_loop(scan: Scan[Any]) -> None:
    fill(20)
    rows = iter(scan)
    next(rows)
    PRICES.clear()
    PRICES.put(50, 50)
    assert list(rows) == []


@pytest.mark.parametrize("seed", range(8))
@pytest.mark.parametrize(
    ("scan", "keys_of"),
    [
        (PRICES.range(10, 90), lambda key, _: [key]),
        (BY_PRICE.range(10, 90), lambda _, price: [price]),
        (NEAR.range(10, 90), lambda _, price: [price, price + 7]),
    ],
)
def test_random_writes_agree_with_a_model(scan: Scan[Any], keys_of: Callable[[int, int], list[int]], seed: int) -> None:
    def entries_of(key: int) -> set[tuple[int, int]]:
        return {(it, key) for it in keys_of(key, model[key]) if 10 <= it < 90} if key in model else set()

    model, choices, step = fill(70), random.Random(seed), (1, -1)[seed % 2]
    entries = {entry for key in model for entry in entries_of(key)}
    expected = ((key, model[key]) for it, key in sorted(entries)[::step] if (it, key) in entries)
    for visited, row in zip(directed(scan, step), expected, strict=True):
        assert visited == row
        for key in choices.sample([visited[0], *choices.sample(range(100), 3)], choices.randrange(3)):
            before = entries_of(key)
            if choices.random() < 0.3:
                PRICES.remove(key)
                model.pop(key, None)
            else:
                model[key] = choices.choice([key, key + 7, choices.randrange(100)])
                PRICES.put(key, model[key])
            entries -= before - entries_of(key)


@pytest.mark.parametrize("tag", [None, "", "a\0"])
def test_a_scan_finds_the_key_of_a_row_after_any_kind_of_index_key(tag: str | None) -> None:
    row = (tag, False, b"\0\0", (date(2027, 1, 1), 0))
    MIXED.put("\0key", row)
    assert list(BY_ALL.items()) == [("\0key", row)]


def test_an_inner_loop_sees_what_the_outer_one_has_written() -> None:
    fill(20)
    for key in PRICES.keys():  # noqa: SIM118
        PRICES.put(key + 100, 0)
        assert len(list(PRICES.keys())) == 21 + key


def test_an_abandoned_loop_costs_later_writes_nothing() -> None:
    fill(20)
    for _ in BY_PRICE.items():
        break
    next(iter(PRICES.items()))
    assert not _iteration.unfinished
