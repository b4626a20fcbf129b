"""Serves `zoneinfo` from the package `tzdata`, in memory. A call has no files, and the machine's data can differ."""

import io
import os
from functools import cache
from importlib import import_module
from typing import Any


@cache
def load() -> dict[int, object]:
    """Reads all zones. Returns substitutes for functions that modules may have bound, by the originals' identity."""
    zoneinfo: Any = import_module("zoneinfo")
    (package,) = import_module("tzdata").__path__

    def read(*path: str) -> bytes:
        with open(os.path.join(package, *path), "rb") as file:
            return file.read()

    # Many names share their data.
    distinct: dict[bytes, bytes] = {}
    zones = {}
    for name in read("zones").decode().split():
        data = read("zoneinfo", name)
        zones[name] = distinct.setdefault(data, data)

    def open_zone(name: str) -> io.BytesIO:
        if name not in zones:
            raise zoneinfo.ZoneInfoNotFoundError(f"No time zone found with key {name}")
        return io.BytesIO(zones[name])

    zoneinfo.reset_tzpath(())
    zoneinfo._common.load_tzdata = open_zone
    return {id(zoneinfo.available_timezones): lambda: set(zones)}
