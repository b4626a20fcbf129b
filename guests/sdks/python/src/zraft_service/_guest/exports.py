"""The functions that the component exports."""

import keyword
import os
from collections.abc import Callable
from functools import partial
from importlib import import_module
from types import SimpleNamespace
from typing import Any, NoReturn

from .. import _description, _nested, context
from .._codecs.check import Mismatch
from .._project import explain
from .._schema import FunctionSchema, Migrate, Schema, place_of
from .._types.model import Option, Scalar
from .._types.names import wit_name
from .._wit import Wit
from ..errors import Error, Failure
from . import output
from .wire import Convert, Wire, unchanged

_STDERR = 2

_MIGRATION_PREFIX = b"\0zraft:migration\0"
"""Begins the argument of a named migration. The name, a zero and the operator's data follow."""

Export = Callable[..., object]


class Exports:
    """`root` is the directory of the author's files."""

    def __init__(self, schema: Schema, wit: Wit, root: str) -> None:
        self._schema = schema
        self._root = root
        self._wire = Wire(wit, import_module("wit_world.exports.api"))
        self._err: Callable[[object], Exception] = import_module("componentize_py_types").Err

    def classes(self) -> dict[str, object]:
        """componentize-py calls each of these once, and then takes an interface's functions from the result."""
        schema, description = self._schema, _description.describe(self._schema)
        interfaces: dict[str, dict[str, Export]] = {
            "Api": {_binding_name(function): self._function(function) for function in schema.functions},
            "Description": {
                "describe": lambda: description,
                "convert": self._guarded(partial(_description.convert, schema)),
                "index_keys": self._guarded(partial(_description.index_keys, schema)),
            },
            "Events": {
                "timer": self._guarded(schema.run_timer),
                "session_ended": self._guarded(schema.on_session_ended or (lambda _session, _deleted: None)),
            },
        }
        if schema.has_migration:
            unnamed = schema.unnamed_migration
            interfaces["Migration"] = {"migrate": self._migration(unnamed) if unnamed else self._named_migrations()}
        return {name: partial(unchanged, SimpleNamespace(**functions)) for name, functions in interfaces.items()}

    def _function(self, function: FunctionSchema) -> Export:
        signature, run = function.signature, function.run
        lifts = [self._wire.lifter(ty) for ty in signature.parameters.values()]

        def lift_and_run(*arguments: object) -> object:
            lifted: list[object] = []
            try:
                for lift, argument in zip(lifts, arguments, strict=True):
                    lifted.append(lift(argument))
            except Mismatch as mismatch:
                name = list(signature.parameters)[len(lifted)]
                raise mismatch.of(f"the argument '{name}' of the function '{signature.name}'") from None
            return run(*lifted)

        return self._guarded(
            run if all(lift is unchanged for lift in lifts) else lift_and_run,
            self._wire.lowerer(signature.result),
            signature.raises,
            self._wire.lowerer(signature.error or Scalar.UNIT),
            function.place,
            signature.name,
        )

    def _migration(self, migrate: Migrate) -> Export:
        lower, lower_error = self._wire.lowerer(Option(Scalar.BYTES)), self._wire.lowerer(Scalar.STRING)
        return self._guarded(migrate, lower, Error, lower_error, place_of(migrate), migrate.__name__)

    def _named_migrations(self) -> Export:
        migrations = {name.encode(): self._migration(it) for name, it in self._schema.migrations.items()}

        def dispatch(argument: bytes, progress: bytes | None) -> object:
            name, _, data = argument.removeprefix(_MIGRATION_PREFIX).partition(b"\0")
            if not argument.startswith(_MIGRATION_PREFIX) or name not in migrations:
                raise self._err("the node has asked for a migration that the service does not have")
            return migrations[name](data, progress)

        return dispatch

    def _guarded(
        self,
        run: Export,
        lower: Convert = unchanged,
        raises: type[Failure[Any]] | None = None,
        lower_error: Convert = unchanged,
        place: tuple[str, int | None] = ("", None),
        name: str = "",
    ) -> Export:
        """Returns a function that raises nothing but the `Err` of a declared failure.

        `place` and `name` are those of the author's function, for errors that arise outside of it.
        """
        declared = raises or ()

        def call(*arguments: object) -> object:
            try:
                try:
                    result = lower(run(*arguments))
                except declared as failure:
                    error = lower_error(failure.error)
                else:
                    if output.unfinished:
                        output.flush()
                    if _nested.failed:
                        context.log("warn", _nested.warning())
                    return result
            except Mismatch as mismatch:
                self._abort(mismatch.of(f"the result of the function '{name}'"), place)
            except BaseException as exception:
                self._abort(exception, place)
            output.flush()
            raise self._err(error)

        return call

    def _abort(self, error: BaseException, place: tuple[str, int | None]) -> NoReturn:
        """A node takes what precedes a trap on standard error for its cause."""
        try:
            output.flush()
            os.write(_STDERR, f"{explain(error, self._root, place)}\n".encode(errors="backslashreplace"))
        finally:
            os.abort()


def _binding_name(function: FunctionSchema) -> str:
    name = wit_name(function.signature.name).replace("-", "_")
    return f"{name}_" if keyword.iskeyword(name) else name
