"""Checks the types and conversions of a native client that has every type. `../../check` type-checks and runs this.

mypy reports a `type: ignore` that has no error, so each marks a use that must not pass.
"""

import math
from unittest.mock import Mock

import pytest
from native_shop import BuyFailed, Line, Line2, Order, PaymentCash, PaymentGiftCard, PromiseMissing, ShopClient

from zraft_client import FunctionError, InvalidRequestError, ZraftError
from zraft_client.typed import Err, Ok

MAX = 2**64 - 1
order = Order(lines=[Line(product_id=MAX, count=2)], payment=PaymentGiftCard((7, "x")), state="in-stock")
line = {"product-id": MAX, "count": 2, "note": None}
json = {"lines": [line], "payment": {"gift-card": [7, "x"]}, "state": "in-stock"}
cluster = Mock()
shop = ShopClient(cluster)

# A command is a call, and a query is a read that can be live.
cluster.call.return_value = str(MAX)
assert shop.buy(order) == MAX
cluster.call.assert_called_with("buy", {"order": json, "coupon": None, "gift": None})
cluster.query.return_value = [json | {"added": 1}, {"lines": [], "payment": "cash"}]
assert shop.list(None, 0) == [order, Order(lines=[], payment=PaymentCash())]
cluster.live.return_value = iter([[json]])
assert list(shop.live.list(None, 0)) == [[order]]

cluster.call.return_value = "AP8="
assert shop.lines1(b"\xff", ["read"]) == b"\x00\xff"
cluster.call.return_value = [{"ok": True}, {"err": None}]
assert shop.numbers((1, 2, 3, 4, 5, 6, -1, 1, math.inf), [[]]) == [Ok(True), Err(None)]
cluster.query.return_value = []
assert shop.lines_1(Line2(from_=0.5)) == []
shop.lease(5, "a", ephemeral=True, timeout_=1)
cluster.call.assert_called_with("lease", {"timeout": 5, "request-id": "a"}, ephemeral=True, timeout=1)

# A function's error has its own exception.
cluster.call.side_effect = FunctionError("no", status=422, error={"missing": [str(MAX)]})
with pytest.raises(BuyFailed) as failed:
    shop.buy(order)
assert isinstance(failed.value.error, PromiseMissing)
assert failed.value.error.value[0] + 1 == 2**64

# Values of other types are never passed on.
cluster.query.return_value = [{"lines": []}]
with pytest.raises(ZraftError, match="generate the client again: payment: "):
    shop.list(None, 0)
with pytest.raises(InvalidRequestError, match="data: expected bytes"):
    shop.lines1("AP8=", [])  # type: ignore[arg-type]
with pytest.raises(TypeError):
    shop.buy(order, ephemeral=True)  # type: ignore[call-arg]
with pytest.raises(AttributeError):
    shop.live.buy(order)  # type: ignore[attr-defined]
with pytest.raises(AttributeError):
    shop.query.buy(order)  # type: ignore[attr-defined]
with pytest.raises(AttributeError):
    shop.sweep("sweep")  # type: ignore[attr-defined]
