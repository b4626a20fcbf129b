"""Runs a service in tests, against a store in memory that behaves as a node does. Time moves only when told to.

    cluster = Cluster(service)
    ann = cluster.user("ann")
    ticket = ann.call(hold, "pycon", 2)
    cluster.wait_ms(30_000)
    assert ann.call(free, "pycon") == 100

It has no limits on fuel or memory.
"""

from .changes import Deleted, Written
from .client import Client
from .cluster import Cluster
from .errors import Aborted, Duplicate, Forbidden, NotEphemeral, ReadOnly, UpgradeRefused
from .request import PendingRequest

__all__ = [
    "Aborted", "Client", "Cluster", "Deleted", "Duplicate", "Forbidden", "NotEphemeral", "PendingRequest", "ReadOnly",
    "UpgradeRefused", "Written",
]  # fmt: skip
