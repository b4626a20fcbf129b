"""Contends for a lock until it is killed, and uses a resource while it holds it.

TOKEN=… python lock.py CLUSTER RESOURCE_URL NODE_URL...
"""

import os
import sys
import time
import uuid

import httpx

from zraft_client import Client, Locks, ZraftError

STEPS = 20
RETRY_PAUSE_S = 0.1
NAME = f"python-{uuid.uuid4()}"


def hold(locks: Locks, http: httpx.Client, resource: str) -> None:
    """Acquires the lock once."""
    with locks.acquire("door") as lock:
        for step in range(STEPS):
            if lock.is_lost:
                return
            http.post(resource, content=f"{lock.token} {NAME} {step}")


def main(cluster: str, resource: str, *nodes: str) -> None:
    """Opens a new session whenever one has ended."""
    with Client(nodes, token=os.environ["TOKEN"]) as client, httpx.Client(trust_env=False, timeout=None) as http:
        while True:
            try:
                with client.locks(cluster) as locks:
                    while True:
                        hold(locks, http, resource)
            except ZraftError as error:  # noqa: PERF203
                print(f"{NAME}: {error}", file=sys.stderr)
                time.sleep(RETRY_PAUSE_S)


if __name__ == "__main__":
    main(*sys.argv[1:])
