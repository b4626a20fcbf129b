"""Streams of typed events."""

from typing import Generic, TypeVar

from . import _host
from ._codecs import ValueCodec
from ._schema import StreamSchema
from ._types.generic import Reified
from ._types.resolve import declaring, resolve
from .callers import Callers
from .service import Service

T = TypeVar("T")


class Stream(Reified, Generic[T]):
    """Events of type `T`, with a rule of who may read them: `Stream[Trade](service, "trades", readers=USERS)`.

    Consumers get the events in the order of the log, as JSON.
    """

    def __init__(self, service: Service, name: str, *, readers: Callers) -> None:
        (event,) = self._type_arguments("Event")
        with declaring(f"the stream '{name}'"):
            self._schema = StreamSchema(name, ValueCodec(resolve(event), f"an event of the stream '{name}'"), readers)
            service._schema.add_stream(self._schema)

    def __repr__(self) -> str:
        return f"Stream({self._schema.name!r})"

    def emit(self, event: T) -> None:
        """Adds an event, which is rolled back if the call fails. Queries and migrations cannot emit.

        An event takes up to 1 MiB, and all events of a call up to 4 MiB.
        """
        _host.current.emit(self._schema.name, self._schema.data.encode(event))
