"""Calls a node through the clients that openapi-python-client has generated. Arguments: the node's URL and a token."""

import json
import sys

import echo_api
import seats_api
from echo_api.api.call import call_items
from echo_api.api.query import (
    query_float,
    query_items,
    query_numbers,
    query_one_item,
    query_text,
    query_texts,
    query_wide,
)
from echo_api.models import CallItemsBodyType0, Item
from seats_api.api.call import call_hold
from seats_api.api.query import query_by_post_free, query_free
from seats_api.models import CallHoldBodyType0, CallHoldResponse422, Problem, Ticket

url, token = sys.argv[1:]

seats = seats_api.AuthenticatedClient(url, token)
two = CallHoldBodyType0(event="python", seats=2)
ticket = call_hold.sync("seats", client=seats, body=two, idempotency_key="python")
assert isinstance(ticket, Ticket), ticket
assert call_hold.sync("seats", client=seats, body=two, idempotency_key="python") == ticket
assert query_free.sync("seats", client=seats, event="python") == 98
assert query_by_post_free.sync("seats", client=seats, body=["python"]) == 98
sold_out = call_hold.sync("seats", client=seats, body=["python", 99])
assert isinstance(sold_out, CallHoldResponse422) and sold_out.error, sold_out
refused = query_free.sync("seats", client=seats_api.AuthenticatedClient(url, "wrong"), event="python")
assert isinstance(refused, Problem) and refused.status == 401, refused

echo = echo_api.AuthenticatedClient(url, token)
for numbers in [], [1], [2, 1]:
    assert query_numbers.sync("echo", client=echo, values=numbers) == numbers
texts = ["1", '"to be"', "", "a&b=c"]
assert query_texts.sync("echo", client=echo, values=texts) == texts
assert query_text.sync("echo", client=echo, value="1 + 1") == "1 + 1"
assert query_text.sync("echo", client=echo, value=json.dumps('"to be"')) == '"to be"'
assert query_float.sync("echo", client=echo, value=3.4028235e38) == 3.4028235e38
assert query_wide.sync("echo", client=echo, cluster_query=2**64 - 1) == str(2**64 - 1)
items = [Item(count=1, note=None), Item(count=2, note="null")]
for item in items:
    assert query_one_item.sync("echo", client=echo, value=item) == item
assert query_items.sync("echo", client=echo, values=json.dumps([item.to_dict() for item in items])) == items
assert call_items.sync("echo", client=echo, body=CallItemsBodyType0(values=items)) == items
