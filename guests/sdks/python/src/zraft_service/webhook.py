"""Webhooks that a node has verified."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass

from ._codecs import ValueCodec
from ._limits import MAX_HEADERS
from ._schema import DELIVERY, WebhookSchema
from ._signature import check_handler
from ._types.names import HEADER_NAME, check_distinct, check_plain_name
from .errors import DeclarationError
from .message import Headers, Message


@dataclass(frozen=True, kw_only=True)
class Delivery(Message):
    """A webhook with a valid signature. It has the raw body, and those of the declared headers that were present."""

    id: str
    """The provider's ID of the delivery."""


class Webhook:
    """A kind of webhook, which `Service.webhook` declares. Tests pass it to `Cluster.deliver`.

    The handler's writes commit once for each delivery ID within 7 days. If it fails, it is retried like a timer.
    """

    def __init__(self, schema: WebhookSchema) -> None:
        self._schema = schema


def webhook_schema(
    name: str, secret: str, headers: Iterable[str], handler: Callable[[Delivery], None]
) -> WebhookSchema:
    """Checks a kind of webhook, and returns the kind of timer that delivers it."""
    check_plain_name("a secret", secret)
    check_handler(handler, "delivery: Delivery")

    def run(_id: str, data: tuple[str, list[tuple[str, str]], bytes]) -> None:
        handler(Delivery(id=data[0], headers=Headers(data[1]), body=data[2]))

    data = ValueCodec(DELIVERY, f"a delivery of the webhook '{name}'")
    return WebhookSchema(name, data, run, secret, _header_names(headers))


def _header_names(headers: Iterable[str]) -> tuple[str, ...]:
    if isinstance(headers, str):
        raise DeclarationError(f"`headers` takes a list: write `headers=[{headers!r}]`")
    names = []
    for name in headers:
        if not (isinstance(name, str) and HEADER_NAME.fullmatch(name)):
            raise DeclarationError(f"{name!r} cannot name a header: use a name such as 'x-github-event'")
        names.append(name.lower())
    check_distinct("headers", names)
    if len(names) > MAX_HEADERS:
        raise DeclarationError(f"it has {len(names)} headers: declare at most {MAX_HEADERS}")
    return tuple(names)
