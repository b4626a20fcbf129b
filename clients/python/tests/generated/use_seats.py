"""Runs both generated clients of `seats` against a node. Arguments: the node's URL and a token."""

import asyncio
import sys

import json_seats
import pytest
from seats import AsyncSeatsClient, HoldFailed, SeatsClient

from zraft_client import AsyncClient, Client, ZraftError

url, token = sys.argv[1:]

with Client(url, token=token) as client, client.session("seats") as session:
    json = json_seats.SeatsClient(client.cluster("seats"))
    json.call.confirm(json.call.hold("json", 2, request_id="a")["id"])
    with json.live.free("json") as answers:
        assert next(answers) + json.query.sold("json") == 100
    with pytest.raises(ZraftError, match="whole number"):
        json.call.hold("json", "2")  # type: ignore[arg-type]

    seats = SeatsClient(client.cluster("seats"))
    ticket = seats.hold("native", 2)
    assert ticket.until_ms > 2**40
    seats.confirm(ticket.id)
    for each in seats, SeatsClient(session):
        with pytest.raises(HoldFailed) as failed:
            each.hold("native", 99)
        assert failed.value.error == "98 seats are free"
        with each.live.free("native") as answers:
            assert next(answers) == 98
    SeatsClient(session).here("native", ephemeral=True)
    assert seats.present("native") == 1


async def main() -> None:
    async with AsyncClient(url, token=token) as client:
        assert await json_seats.AsyncSeatsClient(client.cluster("seats")).query.sold("json") == 2
        seats = AsyncSeatsClient(client.cluster("seats"))
        assert await seats.sold("native") == 2
        with pytest.raises(HoldFailed):
            await seats.hold("native", 99)
        async with seats.live.free("native") as answers:
            assert await anext(answers) == 98


asyncio.run(main())
