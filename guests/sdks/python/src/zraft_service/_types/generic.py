"""Lets the constructor of a generic class see its type arguments, as in `Table[str, int](...)`."""

from types import GenericAlias
from typing import TYPE_CHECKING, Any

from ..errors import DeclarationError


class Reified:
    """A base class that must come before `Generic`."""

    _arguments: tuple[object, ...] = ()

    if not TYPE_CHECKING:

        def __class_getitem__(cls, arguments):
            return _Alias(cls, arguments)

    def _type_arguments(self, *names: str) -> tuple[object, ...]:
        if len(self._arguments) != len(names):
            raise DeclarationError(f"name the types: write `{type(self).__name__}[{', '.join(names)}](...)`")
        return self._arguments


class _Alias(GenericAlias):
    """Unlike its base class, it passes on the arguments before `__init__` runs."""

    def __call__(self, *args: object, **kwargs: object) -> object:
        cls: Any = self.__origin__
        instance = cls.__new__(cls)
        instance._arguments = self.__args__
        instance.__init__(*args, **kwargs)
        return instance
