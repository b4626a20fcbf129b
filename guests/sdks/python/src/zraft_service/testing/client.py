"""Calls the functions of a service in a test, and reads its streams."""

import inspect
from collections.abc import Callable
from dataclasses import replace
from typing import ParamSpec, TypeVar, cast

from .._codecs import ValueCodec
from .._nested import unwatched
from .._schema import FunctionSchema
from .._types.model import Scalar, Type
from ..callers import Callers
from ..stream import Stream
from ..table import Table
from ._call import Caller, Kind
from ._replica import Replica
from .changes import Deleted, Written
from .errors import Forbidden, NotEphemeral

P = ParamSpec("P")
T = TypeVar("T")
K = TypeVar("K")
V = TypeVar("V")


class Client:
    """A caller, which `Cluster.user`, `Cluster.admin` and `Cluster.anonymous` create."""

    def __init__(self, replica: Replica, caller: Caller, *, is_ephemeral: bool = False) -> None:
        self._replica = replica
        self._caller = caller
        self._is_ephemeral = is_ephemeral

    def in_session(self, session: int, *, ephemeral: bool = False) -> "Client":
        """Returns this caller with a session. With `ephemeral`, the rows that its commands create end with it."""
        return Client(self._replica, replace(self._caller, session=session), is_ephemeral=ephemeral)

    def call(self, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
        """Calls a command or a query, and returns its result.

        Raises the function's own failure, `Forbidden`, `NotEphemeral` or `Aborted`, or `InvalidValue` for an argument
        that a client could not send.
        """
        declared = self._declaration(function)
        signature, kind = declared.signature, self._admit(declared)
        bound = inspect.signature(function).bind(*args, **kwargs)
        bound.apply_defaults()
        of_function = f"of the function '{signature.name}'"
        arguments = [
            _pass(bound.arguments[name], ty, f"the argument '{name}' {of_function}")
            for name, ty in signature.parameters.items()
        ]
        raises = (signature.raises,) if signature.raises else ()
        with self._replica.call(kind, self._caller, *raises):
            try:
                result = declared.run(*arguments)
            except raises as failure:
                failure.error = _pass(failure.error, signature.error or Scalar.UNIT, f"the error {of_function}")
                raise
            return cast(T, _pass(result, signature.result, f"the result {of_function}"))

    def events(self, stream: Stream[T]) -> list[T]:
        """Returns all events of a stream, oldest first. Raises `Forbidden` unless this caller may read them."""
        schema, state = stream._schema, self._replica.state
        if state.schema.streams.get(schema.name) is not schema:
            raise ValueError(f"{stream!r} is no stream of the cluster's service")
        self._admit_reader(schema.name, schema.readers)
        return [schema.data.decode(event) for event in state.events[schema.name]]

    def changes(self, table: Table[K, V]) -> list[Written[K, V] | Deleted[K]]:
        """Returns the changes of a table, oldest first. Raises `Forbidden` unless this caller may read them.

        The list starts again where a node ends all cursors: after more than 8 MiB of changes at once, and after an
        upgrade that changes the table's types or version.
        """
        schema, changes = table._schema, self._replica.state.changes
        if schema.changes is None or schema not in changes:
            raise ValueError(f"{table!r} is no table with `changes` of the cluster's service")
        self._admit_reader(schema.name, schema.changes)
        return [
            Written(schema.key_at(key), schema.decode(it.value), it.lifetime) if it else Deleted(schema.key_at(key))
            for key, it in changes[schema]
        ]

    def _admit_reader(self, stream: str, readers: Callers) -> None:
        if not self._caller.is_among(readers):
            raise Forbidden(f"this {self._caller.kind} caller may not read '{stream}'")

    def _declaration(self, function: Callable[..., object]) -> FunctionSchema:
        for declared in self._replica.state.schema.functions:
            if unwatched(declared.run) is unwatched(function):
                return declared
        raise ValueError(f"{function!r} is no command or query of the cluster's service")

    def _admit(self, function: FunctionSchema) -> Kind:
        name = function.signature.name
        if not self._caller.is_among(function.callers):
            raise Forbidden(f"this {self._caller.kind} caller may not call '{name}'")
        if self._caller.session is not None and self._caller.session not in self._replica.state.sessions:
            raise ValueError(f"the session {self._caller.session} is not open")
        if function.is_query:
            return "query"
        if self._is_ephemeral and not function.is_ephemeral:
            raise NotEphemeral(f"'{name}' takes no ephemeral calls: declare it with `ephemeral=True`")
        return "ephemeral" if self._is_ephemeral else "command"


def _pass(value: object, ty: Type, what: str) -> object:
    """Checks and copies a value, as sending it would."""
    codec = ValueCodec(ty, what)
    return codec.decode(codec.encode(value))
