"""Unique indexes: missing values, and duplicates that a function handles."""

from dataclasses import dataclass

import pytest

from zraft_service import ComputedIndex, Duplicate, Index, InvalidValue, Service, Table, Until, testing


@dataclass
class User:
    name: str
    invite: str | None = None
    seat: int | None = None


service = Service()
USERS = Table[int, User](service, "users")
BY_INVITE = Index[str | None, int, User](USERS, "by-invite", on="invite", unique=True)
BY_SEAT = Index[tuple[str, int | None], int, User](USERS, "by-seat", on=["name", "seat"], unique=True)
BY_INITIAL = ComputedIndex[str, int, User](USERS, "by-initial", lambda _, user: [user.name[0]])
PAIRS = Table[int, tuple[int, int | None]](service, "pairs")
BY_PAIR = Index[tuple[int, int | None], int, tuple[int, int | None]](PAIRS, "by-pair", on="$row", unique=True)


@service.timer("remind")
def remind(_id: str, _data: None) -> None: ...


def test_a_missing_value_finds_no_row() -> None:
    with testing.Cluster(service).transaction():
        USERS.put(1, User("Ann"))
        assert BY_INVITE.find(None) is BY_SEAT.find(("Ann", None)) is None
        assert list(BY_INVITE.matching(None)) == list(BY_SEAT.matching(("Ann", None))) == [(1, User("Ann"))]


def test_none_is_no_id_of_a_timer() -> None:
    with pytest.raises(InvalidValue, match="got None"), testing.Cluster(service).transaction():
        remind.cancel(None)  # type: ignore[arg-type]


def test_try_put_names_the_other_row_and_writes_nothing() -> None:
    with testing.Cluster(service).transaction():
        assert USERS.try_put(1, User("Ann", "a", 7)) is None
        assert USERS.try_put(2, User("Bob", "a")) == Duplicate("by-invite", 1)
        assert USERS.try_put(2, User("Ann", "b", 7)) == Duplicate("by-seat", 1)
        assert (list(USERS.keys()), list(BY_INITIAL.items().entries())) == ([1], [("A", 1)])


def test_try_put_exempts_missing_values_the_row_itself_and_expired_rows() -> None:
    cluster = testing.Cluster(service)
    with cluster.transaction():
        USERS.put_for(1, User("Ann", "a"), Until(cluster.now_ms + 1))
    cluster.wait_ms(1)
    with cluster.transaction():
        rows = [(2, User("Bob", "a")), (2, User("Bobby", "a")), (3, User("Cy")), (4, User("Cy"))]
        assert [USERS.try_put(key, row) for key, row in rows] == [None] * 4
        assert dict(USERS.items()) == dict(rows)


def test_none_within_a_field_is_a_value_like_any_other() -> None:
    with testing.Cluster(service).transaction():
        PAIRS.put(1, (5, None))
        assert PAIRS.try_put(2, (5, None)) == Duplicate("by-pair", 1)
        assert BY_PAIR.find((5, None)) == (1, (5, None))
