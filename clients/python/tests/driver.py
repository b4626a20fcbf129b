"""Connects a client to the conformance suite: `driver.py sync` or `driver.py async`.

clients/conformance/README.md describes the commands. Each runs in a separate thread.
"""

import json
import re
import sys
import threading
from contextlib import ExitStack
from typing import Any

from clients import core_of, opened

from zraft_client import Cluster, LiveQuery, Session, ZraftError

CLUSTER = "seats"


class Scenario:
    """The client of one scenario."""

    def __init__(self, kind: str, nodes: list[str]) -> None:
        self._token: str | None = None
        self._resources = ExitStack()
        self._client = self._resources.enter_context(opened(kind, nodes, token=self._get_token, timeout=60))
        self._session: Session | None = None
        self._wanted: dict[str, tuple[str, Any]] = {}
        self._live: dict[str, LiveQuery[Any]] = {}

    def run(self, command: dict[str, Any]) -> Any:
        kind, name = command.pop("do"), command.pop("name", "")
        asked = command.pop("function", ""), command.pop("arguments", ())
        options = dict(map(pythonic, command.items()))
        target = self._session or Cluster(self._client, CLUSTER)
        match kind:
            case "set":
                self._token = options.pop("token", self._token)
                for limit, seconds in options.items():
                    setattr(core_of(self._client).limits, f"{limit}_s", seconds)
            case "open":
                self._session = self._resources.enter_context(self._client.session(CLUSTER, **options))
            case "call":
                return target.call(*asked, **options)
            case "query":
                return target.query(*asked, **options)
            case "live":
                self._wanted[name] = asked
            case "next":
                if name not in self._live:
                    self._live[name] = self._resources.enter_context(target.live(*self._wanted[name]))
                return next(self._live[name])
            case "cancel":
                self._live[name].close()
            case "suspended" if self._session is not None:
                return self._session.is_suspended
            case "close" if self._session is not None:
                self._session.close()
            case "finish":
                self._resources.close()
            case _:
                raise ValueError(f"the command {kind!r} cannot be run")
        return None

    def _get_token(self) -> str | None:
        if self._token is None:
            raise ConnectionError("the identity provider does not answer")
        return None if self._token == "anonymous" else self._token


def pythonic(option: tuple[str, Any]) -> tuple[str, Any]:
    """Turns `resumeTimeoutMs` into `resume_timeout`, in seconds."""
    name, value = re.sub("[A-Z]", r"_\g<0>", option[0]).lower(), option[1]
    return (name.removesuffix("_ms"), value / 1000) if name.endswith("_ms") else (name, value)


def revive(value: dict[str, Any]) -> Any:
    """Decodes the values that JSON cannot represent."""
    for key, make in [("$float", float), ("$bytes", bytes), ("$set", set)]:
        if key in value:
            return make(value[key])
    if "$cycle" in value:
        value["$cycle"] = value
    return value


PRINTING = threading.Lock()


def answer(command_id: int, **outcome: Any) -> None:
    with PRINTING:
        print(json.dumps({"id": command_id, **outcome}), flush=True)


def run(scenario: Scenario, command_id: int, command: dict[str, Any]) -> None:
    try:
        answer(command_id, result=scenario.run(command))
    except ZraftError as error:
        members = {**vars(error), "status": error.status or 0, "requestId": error.request_id}
        answer(command_id, error={name: value for name, value in members.items() if value is not None})
    except Exception as error:
        answer(command_id, error={"detail": repr(error)})


def main() -> None:
    for line in sys.stdin:
        command = json.loads(line, object_hook=revive)
        if command["do"] == "begin":
            scenario = Scenario(sys.argv[1], command["nodes"])
            answer(command["id"], result=None)
        else:
            threading.Thread(target=run, args=[scenario, command.pop("id"), command], daemon=True).start()


if __name__ == "__main__":
    main()
