"""The protocol state of a session, which outlives its sockets."""

import json
from collections.abc import Callable, Mapping
from threading import Lock
from typing import Any, Generic, Literal, Protocol, TypeVar

from zraft_client._core.attempts import error_of_problem
from zraft_client._core.calls import Calls, Pending
from zraft_client._core.dialer import Dialer
from zraft_client._core.link import RENEWAL, Link, Loss
from zraft_client._core.mailbox import F, Mailbox, Update
from zraft_client._core.owner import Owner
from zraft_client._core.requests import Core, checked
from zraft_client._core.values import MAX_ARGUMENTS_BYTES, Arguments, check_arguments, encode_value, too_large
from zraft_client.errors import Applied, SessionEndedError, UnavailableError, ZraftError

DEFAULT_RESUME_TIMEOUT_S = 60.0
"""A cluster without a leader keeps its sessions, so only a node can tell whether one has expired."""

MAX_UNANSWERED = 200
"""A node stops reading from the socket when it has 256 calls and queries in flight."""

MAX_CALLS = 250
"""Maximum calls since the oldest unanswered one, including abandoned ones. The cluster keeps 256 responses."""

MAX_BYTES = {1: 1 << 20, 2: MAX_ARGUMENTS_BYTES}
"""Maximum size of the arguments, by protocol version. A node closes the socket if they are larger."""

ENVELOPE_BYTES = 4_000
"""Room for the function name and options. A message may exceed the limit by 4 KiB, and the rest is for numbers."""

MAX_LOSSES = 5
"""A request fails after this many sockets broke while it waited. The link might be too slow for it or its response."""

FINAL = 400, 403, 410
"""The statuses of a refused resume that every other node would also return."""

T = TypeVar("T")


class Observer(Protocol):
    """Follows the life of a session."""

    def tick(self) -> None:
        """Called regularly while the session has a socket. It may submit requests."""

    def interrupted(self, *, has_ended: bool) -> None:
        """Called when the session is suspended or has ended. It must not use the conversation, which is locked."""


class Conversation(Generic[F]):
    """Tracks the requests of a session that are in flight.

    One thread reads from the socket while others submit requests. Messages are queued under the lock, so calls are sent
    in sequence order.
    """

    def __init__(
        self,
        core: Core,
        cluster: str,
        resume_timeout_s: float,
        new_future: Callable[[], F],
        *,
        is_backend: bool = False,
    ) -> None:
        self.dialer = Dialer(core, cluster, checked(resume_timeout_s), is_backend=is_backend)
        self.limits = core.limits
        self.owner = Owner()
        self.observer: Observer | None = None
        self.session_id: int | None = None
        self.timeout_s = 0.0
        """How long the session outlives its socket at least. The node reports it with the ID."""
        self.is_suspended = False
        """Whether the cluster is unreachable. Other clients might then acquire what this session held."""
        self.ended: str | None = None
        """The reason why the session ended, or None while it is open."""
        self._core = core
        self._new_future = new_future
        self._lock = Lock()
        self._last_id = 0
        self._calls: Calls[F] = Calls()
        self._queries: dict[int, Pending[F]] = {}
        self._live: dict[int, Pending[Mailbox[F]]] = {}
        self._link: Link | None = None
        self._is_ready = False
        """Whether the connected node is serving the session. Until then, only the resume message is sent."""

    def check_owner(self) -> None:
        """Raises an error if nothing serves the socket here, so that no answer could ever arrive."""
        if (absence := self.owner.absence()) is not None:
            raise SessionEndedError(f"the session cannot be used: {absence}")

    def submit(self, kind: Literal["call", "query"], function: str, args: Arguments, **options: bool) -> Pending[F]:
        """Sends a call or a query, now or on the next socket."""
        members = members_of(kind, function, args, options)
        with self._lock:
            request = self._prepare(kind, members, self._new_future())
            if len(self._calls if kind == "call" else self._queries) >= MAX_CALLS:
                raise ZraftError(f"{MAX_CALLS} calls of this session have no answer yet", status=429)
            if kind == "call":
                self._calls.add(request)
            else:
                self._queries[request.id] = request
            self._send(request)
            return request

    def abandon(self, request: Pending[F]) -> Applied:
        """Abandons a request. A call that was already sent keeps its number. Any other call never runs."""
        with self._lock:
            if request.may_be_applied:
                return "maybe"
            self._queries.pop(request.id, None)
            if request in self._calls.unanswered():
                self._calls.remove(request)
            return "no"

    def new_live(self, function: str, args: Arguments) -> Pending[Mailbox[F]]:
        """Creates a live query without starting it."""
        members = members_of("live", function, args, {})
        with self._lock:
            return self._prepare("live", members, Mailbox(self._new_future))

    def begin_live(self, live: Pending[Mailbox[F]]) -> None:
        with self._lock:
            self._check(live.size)
            self._live[live.id] = live
            self._send(live)

    def end_live(self, live: Pending[Mailbox[F]]) -> None:
        with self._lock:
            live.target.end()
            if self._live.pop(live.id, None) is not None and self._link is not None and self._is_ready:
                self._link.send(f'{{"id":{live.id},"cancel":true}}')

    def attach(self, link: Link) -> None:
        """Attaches the session to a new socket."""
        with self._lock:
            self._link = link
            if self._calls.ticket is not None:
                link.send(self._calls.resumption(has_epoch=link.version == 2))
            if self.ended is not None:
                link.send(None)
            elif self._calls.ticket is None:
                self._resume(link)

    def receive(self, link: Link, text: str | bytes) -> Loss | None:
        """Handles a message from the node. Returns a `Loss` if the socket must be abandoned."""
        link.quiet_ticks = 0
        try:
            message = json.loads(text)
        except ValueError:
            message = None
        if not isinstance(message, dict):
            return Loss("broken", "the node has sent a message that is not a JSON object")
        error = error_of_problem(message["error"]) if "error" in message else None
        with self._lock:
            if self.ended is not None:
                return None
            if message.get("id", 0) is None and link.version == 2:
                # It is unknown whether that message consumed a number. (In version 1, a null ID answers a ping.)
                self._end(f"the node could not read a message: {error}")
            elif message.get("id") == RENEWAL:
                link.renewed(is_accepted=error is None)
            elif self._is_ready:
                self._receive(link, message, error)
            elif message.get("id") == 0:
                return self._receive_resumed(link, error)
            return None

    def tick(self, link: Link) -> Loss | None:
        """Must be called every `limits.tick_s`. Returns a `Loss` if the socket must be abandoned."""
        link.count_tick()
        with self._lock:
            is_ready = self._is_ready
            if link.quiet_ticks * self.limits.tick_s > self._max_silence_s():
                # A node that loses power does not close the connection.
                return Loss("broken", "the node does not answer")
        if is_ready:
            link.keep_alive(self._core.token, self._core.unix_time())
            if self.observer is not None:
                self.observer.tick()
        return None

    def detach(self, loss: Loss) -> None:
        """Handles the loss of the socket. Unless the session has also ended, the dialer opens the next one."""
        with self._lock:
            self._link = None
            if loss.kind == "final":
                self._end(loss.reason)
            if self.ended is None:
                self.dialer.lost(loss.reason, has_served=self._is_ready)
                if self._is_ready:
                    self._suspend(loss)

    def end(self, reason: str) -> bool:
        """Ends the session. Returns whether it had a socket, which is now closing."""
        with self._lock:
            self._end(reason)
            return self._link is not None

    def _prepare(self, kind: Literal["call", "query", "live"], members: str, target: T) -> Pending[T]:
        size = len(members.encode())
        self._check(size)
        self._last_id += 1
        return Pending(self._last_id, kind, members, size, target)

    def _check(self, size: int) -> None:
        """Raises an error if a request of this size cannot be sent."""
        if self.ended is not None:
            raise SessionEndedError(f"the session has ended: {self.ended}")
        max_size = MAX_BYTES[self._link.version if self._link is not None and self._is_ready else 2]
        if size > max_size + ENVELOPE_BYTES:
            raise too_large(size, max_size)

    def _send(self, request: Pending[Any]) -> None:
        """Sends a request if connected. Otherwise it is sent with all unanswered requests after reconnecting."""
        if self._link is not None and self._is_ready:
            request.sends += 1
            is_call = request.kind == "call"
            self._link.send(self._calls.message(request) if is_call else f'{{"id":{request.id},{request.members}}}')

    def _waiting(self) -> list[Pending[Any]]:
        """Returns the unanswered requests, in the order in which a new socket resends them."""
        live = [live for live in self._live.values() if not live.is_answered]
        return [*self._calls.unanswered(), *self._queries.values(), *live]

    def _max_silence_s(self) -> float:
        """Returns the silence timeout. Each loss doubles it, since a link can be too slow to show progress in time."""
        if not self._is_ready and self.ended is None:
            return self.dialer.max_silence_s()
        return self.limits.silence_s * (1 << max((request.losses for request in self._waiting()), default=0))

    def _suspend(self, loss: Loss) -> None:
        self._is_ready = False
        self._report_suspended()
        if self._calls.ticket is None:
            # These calls might have opened a session, which cannot be resumed without its ticket.
            for call in self._calls.unanswered():
                self._fail(call, UnavailableError(f"the connection is lost: {loss.reason}"))
        if loss.kind == "broken":
            waiting = self._waiting()
            for request in waiting:
                request.losses = min(request.losses + 1, MAX_LOSSES)
            # Fail only the first request: the others might just have been stuck behind it.
            first = next((request for request in waiting if request.losses == MAX_LOSSES), None)
            if first is not None:
                detail = f"the connection was lost {MAX_LOSSES} times before the answer; it may be too slow"
                if first.kind == "call" and self.dialer.is_backend:
                    # A backend has no placeholder that could consume the number of the call.
                    self._end(f"{detail} for a command: {loss.reason}")
                else:
                    self._fail(first, UnavailableError(f"{detail} for this request: {loss.reason}"))
        for live in self._live.values():
            live.is_answered = False

    def _report_suspended(self) -> None:
        self.is_suspended = True
        if self.observer is not None:
            self.observer.interrupted(has_ended=False)

    def _receive_resumed(self, link: Link, error: ZraftError | None) -> Loss | None:
        if error is None:
            self._resume(link)
        elif error.status in FINAL:
            self._end(error.detail)
        else:
            return Loss("refused", error.detail)
        return None

    def _resume(self, link: Link) -> None:
        """Resends all unanswered requests."""
        self._is_ready, self.is_suspended = True, False
        max_size = MAX_BYTES[link.version]
        for request in self._waiting():
            if request.size > max_size + ENVELOPE_BYTES:
                self._fail(request, too_large(request.size, max_size))
        for call in self._calls.replay():
            if isinstance(call, str):
                link.send(call)
            else:
                self._send(call)
        for request in self._waiting():
            if request.kind != "call":
                self._send(request)

    def _receive(self, link: Link, message: Mapping[str, Any], error: ZraftError | None) -> None:
        request_id = message.get("id", 0)
        if message.get("session") == "opened":
            self._calls.ticket = message["ticket"]
            self.session_id, self.timeout_s = message.get("session_id"), message.get("timeout_ms", 0) / 1000
        elif message.get("session") == "suspended":
            self._report_suspended()
        elif message.get("session") == "resumed":
            self.is_suspended = False
        elif (live := self._live.get(request_id)) is not None:
            live.is_answered, live.losses = True, 0
            if error is not None and message.get("ended"):
                self._fail(live, error)
            else:
                live.target.put(Update(message.get("result"), error))
        elif (query := self._queries.pop(request_id, None)) is not None:
            complete(query, message.get("result"), error)
        elif (call := next((call for call in self._calls.unanswered() if call.id == request_id), None)) is not None:
            # In version 1, only the function's own result is known to come from the log.
            is_settled = link.version == 2 or error is None or error.status == 422
            self._calls.answer(call, is_settled=is_settled)
            if error is not None and not is_settled and call.sends > 1:
                error.applied = "maybe"
            call.index = message.get("index", 0)
            complete(call, message.get("result"), error)

    def _fail(self, request: Pending[Any], error: ZraftError) -> None:
        """Fails a request. A call that was already sent is reported as possibly applied."""
        if request.may_be_applied:
            error.applied = "maybe"
        if request.kind == "live":
            self._live.pop(request.id).target.end(error)
            return
        if request.kind == "call":
            self._calls.remove(request)
        else:
            del self._queries[request.id]
        complete(request, None, error)

    def _end(self, reason: str) -> None:
        if self.ended is not None:
            return
        self.ended, self._is_ready = reason, False
        if self.observer is not None:
            self.observer.interrupted(has_ended=True)
        if self._link is not None:
            self._link.send(None)
        requests: list[Pending[Any]] = [*self._calls.unanswered(), *self._queries.values(), *self._live.values()]
        for request in requests:
            self._fail(request, SessionEndedError(f"the session has ended: {reason}"))


def members_of(kind: str, function: str, args: Arguments, options: Mapping[str, bool]) -> str:
    """Encodes the members of a message as JSON, without the enclosing braces."""
    check_arguments(args)
    flags = "".join(f',"{name}":{json.dumps(bool(value))}' for name, value in options.items())
    return f'"{kind}":{encode_value(str(function))},"arguments":{encode_value(args)}{flags}'


def complete(request: Pending[F], result: Any, error: ZraftError | None) -> None:
    """Delivers a result or an error, unless the caller has stopped waiting."""
    if request.target.done():
        return
    if error is None:
        request.target.set_result(result)
    else:
        request.target.set_exception(error)
