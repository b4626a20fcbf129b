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

from zraft_client import Cluster, EventStream, LiveQuery, Lock, Session, ZraftError


class Scenario:
    """The client of one scenario."""

    def __init__(self, kind: str, nodes: list[str], cluster: str) -> None:
        self._cluster = cluster
        self._token: str | None = None
        self._resources = ExitStack()
        self._client = self._resources.enter_context(opened(kind, nodes, token=self._get_token, timeout=60))
        self._session: Session | None = None
        self._wanted: dict[str, tuple[str, Any]] = {}
        self._live: dict[str, LiveQuery[Any]] = {}
        self._streams: dict[str, EventStream] = {}
        self._backend: str | None = None
        """The method of the client that `use` has chosen."""
        self._locks: dict[str, Lock] = {}

    def run(self, command: dict[str, Any]) -> Any:
        kind, name = command.pop("do"), command.pop("name", "")
        asked = command.pop("function", ""), command.pop("arguments", ())
        options = dict(map(pythonic, command.items()))
        target = self._session or Cluster(self._client, self._cluster)
        match kind:
            case "use":
                self._backend = snake_case(name)
            case "open" | "call" | "query" if self._backend is not None:
                return self._run_on_backend(self._backend, name, snake_case(asked[0]), asked[1], options)
            case "set":
                self._token = options.pop("token", self._token)
                for limit, seconds in options.items():
                    setattr(core_of(self._client).limits, f"{limit}_s", seconds)
            case "open":
                self._session = self._resources.enter_context(self._client.session(self._cluster, **options))
            case "call":
                return target.call(*asked, **options)
            case "query":
                return target.query(*asked, **options)
            case "live":
                self._wanted[name] = asked
            case "follow":
                stream = self._client.events(self._cluster, **options)
                self._streams[name] = self._resources.enter_context(stream)
            case "cursor":
                return self._streams[name].cursor
            case "next" if name in self._streams:
                return next(self._streams[name], None)
            case "cancel" if name in self._streams:
                self._streams[name].close()
            case "next":
                if name not in self._live:
                    function, args = self._wanted[name]
                    live = (
                        getattr(target, snake_case(function))(*args) if self._backend else target.live(function, args)
                    )
                    self._live[name] = self._resources.enter_context(live)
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

    def _run_on_backend(self, backend: str, name: str, method: str, args: Any, options: dict[str, Any]) -> Any:
        """Without a method, opens a session."""
        target: Any = self._session or getattr(self._client, backend)(self._cluster)
        if backend == "kv" and options.pop("ephemeral", False):
            method += "_ephemeral"
        match method:
            case "":
                self._session = self._resources.enter_context(target if backend == "locks" else target.session())
                return None
            case "id":
                return target.id
            case "acquire" | "try_acquire":
                self._locks[name] = lock = getattr(target, method)(*args, **options)
                return lock and lock.token
            case "is_lost":
                return self._locks[args[0]].is_lost
            case "release" | "wait_lost":
                return getattr(self._locks[args[0]], method)()
            case _:
                return getattr(target, method)(*args, **options)

    def _get_token(self) -> str | None:
        if self._token is None:
            raise ConnectionError("the identity provider does not answer")
        return None if self._token == "anonymous" else self._token


def snake_case(name: str) -> str:
    return re.sub("[A-Z]", r"_\g<0>", name).lower()


def camel_case(name: str) -> str:
    return re.sub("_([a-z])", lambda found: found[1].upper(), name)


def pythonic(option: tuple[str, Any]) -> tuple[str, Any]:
    """Turns `resumeTimeoutMs` into `resume_timeout`, in seconds."""
    name, value = snake_case(option[0]), option[1]
    return (name.removesuffix("_ms"), value / 1000) if name.endswith("_ms") else (name, value)


def revive(value: dict[str, Any]) -> Any:
    """Decodes the values that JSON cannot represent."""
    for key, make in [("$float", float), ("$bytes", bytes), ("$zeros", bytes), ("$set", set)]:
        if key in value:
            return make(value[key])
    if "$cycle" in value:
        value["$cycle"] = value
    return value


def plain(value: Any) -> Any:
    """Encodes bytes as a string with one character for each, and dataclasses without their missing fields."""
    if isinstance(value, bytes):
        return value.decode("latin-1")
    return {camel_case(name): field for name, field in vars(value).items() if field is not None}


PRINTING = threading.Lock()


def answer(command_id: int, **outcome: Any) -> None:
    with PRINTING:
        print(json.dumps({"id": command_id, **outcome}, default=plain), flush=True)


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
            scenario = Scenario(sys.argv[1], command["nodes"], command["cluster"])
            answer(command["id"], result=None)
        else:
            threading.Thread(target=run, args=[scenario, command.pop("id"), command], daemon=True).start()


if __name__ == "__main__":
    main()
