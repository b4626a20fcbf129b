"""Selects the node for the next attempt."""

from collections.abc import Iterable, Mapping
from random import Random
from urllib.parse import urlsplit


class Nodes:
    """The nodes that a client knows, and their health, shared by all its requests.

    No lock is needed: each change is a single assignment, and a stale value costs at most one attempt.
    """

    def __init__(self, addresses: str | Iterable[str], random: Random) -> None:
        given = [addresses] if isinstance(addresses, str) else addresses
        self._addresses = list(dict.fromkeys(address.rstrip("/") for address in given))
        if not self._addresses:
            raise ValueError("a client needs the address of at least one node, such as http://10.0.0.1:7480")
        for address in self._addresses:
            parts = urlsplit(address)
            if parts.scheme not in ("http", "https") or not parts.hostname:
                raise ValueError(f"the address of a node begins with http:// or https://, but this is {address!r}")
        self.uses_tls = any(urlsplit(address).scheme == "https" for address in self._addresses)
        # Start at a random node, so that clients with the same list spread their load.
        self._first = random.randrange(len(self._addresses))
        self._busy_until: dict[str, float] = {}

    def __len__(self) -> int:
        return len(self._addresses)

    def choose(self, now: float, tries: Mapping[str, int]) -> tuple[str, float]:
        """Returns a node and how long to wait before trying it. `tries` counts this request's attempts per node."""
        in_order = self._addresses[self._first :] + self._addresses[: self._first]

        def rank(address: str) -> tuple[float, int]:
            return max(self._busy_until.get(address, 0.0) - now, 0.0), tries.get(address, 0)

        best = min(in_order, key=rank)
        return best, rank(best)[0]

    def mark_failed(self, address: str, busy_until: float | None = None) -> None:
        """Makes later requests start with the next node. `busy_until` is set if the node asked for a delay."""
        if busy_until is not None:
            self._busy_until[address] = busy_until
        if self._addresses[self._first] == address:
            self._first = (self._first + 1) % len(self._addresses)
