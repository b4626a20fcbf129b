"""Annotations for the types that Python does not tell apart. A plain `int` or `float` has 64 bits."""

import dataclasses
import enum
from collections.abc import Callable
from typing import Annotated, TypeAlias, TypeVar

from ._types.model import Integer, Scalar, StoredNames
from .errors import DeclarationError

U8: TypeAlias = Annotated[int, Integer(8, is_signed=False)]
U16: TypeAlias = Annotated[int, Integer(16, is_signed=False)]
U32: TypeAlias = Annotated[int, Integer(32, is_signed=False)]
U64: TypeAlias = Annotated[int, Integer(64, is_signed=False)]
U128: TypeAlias = Annotated[int, Integer(128, is_signed=False)]
S8: TypeAlias = Annotated[int, Integer(8, is_signed=True)]
S16: TypeAlias = Annotated[int, Integer(16, is_signed=True)]
S32: TypeAlias = Annotated[int, Integer(32, is_signed=True)]
S64: TypeAlias = Annotated[int, Integer(64, is_signed=True)]
S128: TypeAlias = Annotated[int, Integer(128, is_signed=True)]
F32: TypeAlias = Annotated[float, Scalar.F32]
Char: TypeAlias = Annotated[str, Scalar.CHAR]

C = TypeVar("C", bound=type)


def stored_as(case: str | None = None, /, **members: str) -> Callable[[C], C]:
    """Overrides the names under which a dataclass or an enum is stored. Clients still see the names in the code.

    Keywords rename fields or members: `@stored_as(customer="client")`. A positional name renames the class as a case of
    a union. Put this decorator above `@dataclass`.
    """

    def rename(cls: C) -> C:
        if issubclass(cls, enum.Enum):
            known = list(cls.__members__)
        elif dataclasses.is_dataclass(cls):
            known = [field.name for field in dataclasses.fields(cls)]
        else:
            raise DeclarationError(f"{cls.__name__} is no dataclass or enum: put `@stored_as` above `@dataclass`")
        for name in members:
            if name not in known:
                raise DeclarationError(f"`@stored_as` names '{name}', but {cls.__name__} has only {', '.join(known)}")
        StoredNames(case, members).attach_to(cls)
        return cls

    return rename
