"""Reads the signatures of a service's functions and handlers."""

import inspect
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, TypeVar, get_args, get_origin

from ._types.model import Type
from ._types.names import check_distinct, wit_name
from ._types.resolve import declaring, hints_of, resolve
from .errors import DeclarationError, Failure


@dataclass(frozen=True)
class Signature:
    name: str
    """The function's name in Python."""
    parameters: dict[str, Type]
    result: Type
    raises: type[Failure[Any]] | None
    error: Type | None
    """The type of the value of `raises`."""


def signature_of(function: Callable[..., object], raises: type[Failure[Any]] | None) -> Signature:
    """Returns the signature of a function that clients call."""
    names = parameter_names(function)
    check_distinct("parameters", map(wit_name, names))
    for parameter in inspect.signature(function).parameters.values():
        if parameter.name == "self":
            raise DeclarationError("it has a parameter `self`: declare a plain function, not a method")
        if parameter.default is not parameter.empty and parameter.default is not None:
            raise DeclarationError(
                f"clients cannot use the default of '{parameter.name}': remove it, or make it `T | None = None`"
            )
    parameters = {name: parameter_type(function, name) for name in names}
    hints = hints_of(function)
    if "return" not in hints:
        raise DeclarationError("its result has no annotation: add one, such as `-> None`")
    with declaring("its result"):
        result = resolve(hints["return"])
    with declaring("`raises`"):
        error = None if raises is None else resolve(_error_annotation(raises))
    return Signature(function.__name__, parameters, result, raises, error)


def parameter_names(function: Callable[..., object]) -> list[str]:
    """Returns the names of the parameters, after checking that the cluster can call the function."""
    if inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function):
        raise DeclarationError("it is `async`, but a call never waits: remove `async`")
    if inspect.isgeneratorfunction(function):
        raise DeclarationError("it is a generator: return a list")
    parameters = inspect.signature(function).parameters
    for parameter in parameters.values():
        if parameter.kind not in (parameter.POSITIONAL_ONLY, parameter.POSITIONAL_OR_KEYWORD):
            raise DeclarationError(f"'{parameter.name}' is {parameter.kind.description}: use plain parameters")
    return list(parameters)


def parameter_type(function: Callable[..., object], name: str) -> Type:
    """Returns the type of a parameter."""
    hints = hints_of(function)
    if name not in hints:
        raise DeclarationError(f"the parameter '{name}' has no annotation: add one, such as `{name}: str`")
    with declaring(f"the parameter '{name}'"):
        return resolve(hints[name])


def check_handler(function: Callable[..., object], *parameters: str) -> None:
    """Checks that a handler takes as many parameters as it will get."""
    if len(parameter_names(function)) != len(parameters):
        raise DeclarationError(f"it must take the parameters ({', '.join(parameters)})")


def _error_annotation(raises: object) -> object:
    for cls in raises.__mro__ if isinstance(raises, type) else ():
        for base in vars(cls).get("__orig_bases__", ()):
            if get_origin(base) is Failure and not isinstance(get_args(base)[0], TypeVar):
                return get_args(base)[0]
    raise DeclarationError("name `Error`, or one class that you derive like `class Refused(Failure[Reason])`")
