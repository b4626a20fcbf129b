"""Valid uses of the generated `shop.py`. `clients/python/check` type-checks both."""

from shop import Order, ShopClient


def optional_fields_may_be_left_out(shop: ShopClient) -> str | None:
    order: Order = {"lines": [{"product-id": 1, "count": 2}], "payment": "cash"}
    shop.call.buy(order)
    return shop.query.list_(None, 0)[0]["lines"][0]["note"]
