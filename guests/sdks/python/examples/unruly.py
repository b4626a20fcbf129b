"""Does what could make replicas differ or stop. Each function either works alike on all of them, or fails alone."""

import json
import logging
import os
import random
import secrets
import time
import uuid
from datetime import datetime
from random import random as imported_random

from zraft_service import U32, U64, USERS, Service, Table, context

service = Service("test:unruly")
DRAWS = Table[U64, list[str]](service, "draws")

calls = 0
generator = random.Random()
# This seeds the generator while the component is built.
generator.random()


@service.command(USERS)
def draw() -> list[str]:
    """Stores and returns a random number, a UUID, random bytes, the time in milliseconds, and the date."""
    values = [random.random(), uuid.uuid4(), os.urandom(8).hex(), round(time.time() * 1000), datetime.now()]
    return stored(values)


@service.command(USERS)
def draw_indirectly() -> list[str]:
    """Stores and returns random values from an imported function, a module's generator, a new one, and `secrets`."""
    return stored([imported_random(), generator.random(), random.Random().random(), secrets.token_hex(8)])


def stored(values: list[object]) -> list[str]:
    row = [str(value) for value in values]
    DRAWS.insert(context.next_id(), row)
    return row


@service.command(USERS)
def count() -> U32:
    """Increments a variable of the module and returns it."""
    global calls
    calls += 1
    return calls


@service.command(USERS)
def spin() -> None:
    """Loops forever."""
    while True:
        pass


@service.command(USERS)
def recurse() -> None:
    """Calls itself forever."""
    recurse()


@service.command(USERS)
def recurse_in_c() -> None:
    """Parses lists that are nested too deeply."""
    json.loads("[" * 1_000_000)


@service.command(USERS)
def hoard() -> None:
    """Allocates memory forever."""
    blocks = []
    while True:
        blocks.append(bytes(32 << 20))


@service.command(USERS)
def crash() -> None:
    """Divides by zero."""
    print(1 / calls)  # This fails on purpose.


@service.command(USERS)
def talk() -> None:
    """Prints a line and logs a warning."""
    print("hello")
    logging.getLogger(__name__).warning("this is a warning")


@service.query(USERS)
def import_late() -> str:
    """Uses a module that only this function imports, and one that the standard library imports on demand."""
    from fractions import Fraction

    return f"{Fraction(2, 4)} {datetime.strptime('2026-03-04', '%Y-%m-%d').day}"
