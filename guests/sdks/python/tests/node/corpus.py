"""Evaluates expressions, and uses the parts of the SDK that depend most on the host."""

import importlib
from dataclasses import dataclass
from datetime import date, datetime
from decimal import Decimal
from typing import Annotated
from uuid import UUID
from zoneinfo import ZoneInfo, available_timezones

from zraft_service import ANYBODY, ComputedIndex, Error, Index, Places, Service, Table, Until, context

MODULES = """
    array base64 binascii bisect calendar cmath codecs collections copy csv dataclasses decimal difflib email.utils
    enum fractions functools gzip hashlib heapq hmac html io ipaddress itertools json locale math operator os pathlib
    pickle pprint random re secrets socket sqlite3 statistics string struct subprocess sys tempfile textwrap threading
    time traceback unicodedata urllib.parse uuid xml.dom.minidom xml.etree.ElementTree zipfile zlib
"""
for name in MODULES.split():
    globals()[name.partition(".")[0]] = __import__(name)
dt = importlib.import_module("datetime")
UTC, BERLIN, ZONES = dt.timezone.utc, ZoneInfo("Europe/Berlin"), available_timezones

service = Service("test:corpus")


@service.query(ANYBODY, raises=Error)
def evaluate(expression: str) -> str:
    try:
        return ascii(eval(expression, globals()))
    except Exception as error:
        raise Error(ascii(error)) from None


Money = Annotated[Decimal, Places(2)]


@dataclass
class Invoice:
    issued: datetime
    due: date
    total: Money
    rate: Decimal
    code: str | None = None


INVOICES = Table[UUID, Invoice](service, "invoices")
BY_TIME = Index[datetime, UUID, Invoice](INVOICES, "by-time", on="issued", unique=True)
BY_TOTAL = Index[Money, UUID, Invoice](INVOICES, "by-total", on="total", unique=True)
BY_CODE = Index[str | None, UUID, Invoice](INVOICES, "by-code", on="code", unique=True)


@service.command(ANYBODY, raises=Error)
def issue(id: UUID, invoice: Invoice) -> Invoice | None:
    if duplicate := INVOICES.try_put(id, invoice):
        raise Error(f"{duplicate.index} {duplicate.key.int}")
    return INVOICES.get(id)


@service.command(ANYBODY)
def expire(id: UUID) -> bool:
    invoice = INVOICES.get(id)
    return invoice is not None and INVOICES.put_for(id, invoice, Until(context.now_ms() + 1))


PRICES = Table[int, int](service, "prices")
BY_PRICE = Index[int, int, int](PRICES, "by-price", on="$row")
NEAR = ComputedIndex[int, int, int](PRICES, "near", lambda _, price: [price, price + 7])


@service.command(ANYBODY)
def shift(count: int, step: int) -> list[tuple[int, int]]:
    """Moves each row ahead of three scans: its price twice, and its key once."""
    PRICES.clear()
    for key in range(count):
        PRICES.put(key, key)
    order = iter if step > 0 else reversed
    for index in (BY_PRICE, NEAR):
        for key, price in order(index.items()):
            PRICES.put(key, price + step)
    for key in order(PRICES.keys()):
        PRICES.put(key + step, PRICES.take(key) or 0)
    return list(PRICES.items())
