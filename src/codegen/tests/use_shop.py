"""Valid uses of the generated `shop.py`. `clients/python/check` type-checks both, and runs this file."""

from unittest.mock import Mock

from shop import Order, ShopClient


def optional_fields_may_be_left_out(shop: ShopClient) -> str | None:
    order: Order = {"lines": [{"product-id": 1, "count": 2}], "payment": "cash"}
    shop.call.buy(order)
    return shop.query.list_(None, 0)[0]["lines"][0]["note"]


def options_are_kept_apart_from_parameters_of_the_same_name() -> None:
    cluster = Mock()
    ShopClient(cluster).call.lease(5, "a", timeout_=1, request_id_="b")
    cluster.call.assert_called_once_with("lease", {"timeout": 5, "request-id": "a"}, timeout=1, request_id="b")


if __name__ == "__main__":
    options_are_kept_apart_from_parameters_of_the_same_name()
