"""Mistakes that mypy must find. It checks this file with `--strict`, where an unused `type: ignore` is an error."""

import rooms
import sampler
import seats
from sampler import BY_CUSTOMER, BY_PLACE, ORDERS, Order, OrderKey

from zraft_service import ComputedIndex, Failure, Index, Service, Table
from zraft_service.testing import Client, Cluster


class Refused(Failure[int]):
    pass


def tables(order: Order) -> None:
    ORDERS.put(("shop", 1), order)
    ORDERS.put(("shop", "1"), order)  # type: ignore[arg-type]
    ORDERS.put(("shop", 1), "order")  # type: ignore[arg-type]
    ORDERS.get("shop")  # type: ignore[call-overload]
    ORDERS.get(("shop", 1)).note  # type: ignore[union-attr]  # noqa: B018
    ORDERS.prefix("shop")
    ORDERS.prefix(1)  # type: ignore[call-overload]
    ORDERS.range(start="shop")  # type: ignore[arg-type]
    Table[str, int](Service(), "t", version=2, convert=lambda old: old.read(bytes))  # type: ignore[arg-type, return-value]


def indexes() -> None:
    BY_CUSTOMER.find(1)  # type: ignore[arg-type]
    BY_CUSTOMER.prefix(b"a")  # type: ignore[arg-type]
    BY_PLACE.prefix("shop", "city")
    BY_PLACE.prefix("shop", 1)  # type: ignore[call-overload]
    Index[str, int, Order](ORDERS, "i", on="note")  # type: ignore[arg-type]
    ComputedIndex[int, OrderKey, Order](ORDERS, "i", sampler.words_of)  # type: ignore[arg-type]


def timers_and_errors() -> None:
    seats.end_hold.set(1, 0, "one")  # type: ignore[arg-type]
    raise Refused("one")  # type: ignore[arg-type]


def streams_and_requests(cluster: Cluster) -> str:
    rooms.UPDATES.emit("paid")  # type: ignore[arg-type]
    rooms.charge.send("one", "POST")  # type: ignore[arg-type]
    rooms.charge.send(1, "OPTIONS")  # type: ignore[arg-type]
    cluster.deliver(rooms.charge, "id")  # type: ignore[arg-type]
    cluster.admin().events(rooms.UPDATES)[0].room  # type: ignore[attr-defined]  # noqa: B018
    return cluster.requests(rooms.charge)[0].state  # type: ignore[return-value]


def calls(client: Client) -> str:
    client.call(seats.hold, "pycon", "2")  # type: ignore[arg-type]
    client.call(seats.hold, "pycon")  # type: ignore[call-arg]
    return client.call(seats.free, "pycon")  # type: ignore[return-value]
