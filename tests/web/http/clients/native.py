"""Calls a service without a description through the client from `zraft generate python --native`.

Arguments: the node's URL and a token.
"""

import math
import sys

from native_echo import ComponentClient, Item
from zraft_client import Client

url, token = sys.argv[1:]

with Client(url, token=token) as client:
    echo = ComponentClient(client.cluster("echo"))
    for value in 0, 2**53 + 1, 2**64 - 1:
        assert echo.wide(value) == echo.query.wide(value) == value
    assert math.isnan(echo.float_(math.nan))
    with echo.live.one_item(Item(count=1)) as items:
        assert next(items) == Item(count=1, note=None)
