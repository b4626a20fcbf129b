"""Writes the WIT of a service from the signatures of its functions."""

import sys
from collections.abc import Hashable, Iterator
from typing import Literal, get_args, get_origin

from ._limits import MAX_FLAGS
from ._schema import FunctionSchema, Schema
from ._types import model
from ._types.model import Scalar, Type
from ._types.names import check_distinct, wit_name
from ._types.resolve import UNIONS, declaring, unalias
from .errors import DeclarationError

WORLD = "python-service"

Named = model.Record | model.Enumeration | model.Flags | model.Variant


class MistakeIn(DeclarationError):
    """A mistake in a signature, which is found after the import and so carries its own place."""

    def __init__(self, function: FunctionSchema, error: DeclarationError) -> None:
        super().__init__(f"the function '{function.signature.name}': {error}")
        self.place = function.place


class Wit:
    """The WIT package of a service. Every name is escaped with `%`, so names such as `list` or `type` work."""

    def __init__(self, schema: Schema) -> None:
        self._function_names = {wit_name(function.signature.name) for function in schema.functions}
        self._modules = [function.run.__module__ for function in schema.functions]
        self._names: dict[Hashable, str] = {}
        self._items: list[str] = []
        for function in schema.functions:
            try:
                self._items.append(self._function(function))
            except DeclarationError as error:
                raise MistakeIn(function, error) from None
        exports = ["description", *["events"] * schema.has_events, *["migration"] * schema.has_migration]
        lines = [
            f"package %{schema.package.replace(':', ':%')};",
            "interface api {",
            *(f"    {item}" for item in self._items),
            "}",
            f"world {WORLD} {{",
            "    include zraft:service/service@0.1.0;",
            "    export api;",
            *(f"    export zraft:service/{name}@0.1.0;" for name in exports),
            "}",
        ]
        self.text = "".join(f"{line}\n" for line in lines)

    def name_of(self, ty: Named) -> str:
        """Returns the name of a type that a function uses."""
        return self._names[_source(ty)]

    def _function(self, function: FunctionSchema) -> str:
        signature = function.signature
        parameters = []
        for name, ty in signature.parameters.items():
            with declaring(f"the parameter '{name}'"):
                parameters.append(f"%{wit_name(name)}: {self._type(ty)}")
        with declaring("its result"):
            result = None if signature.result is Scalar.UNIT else self._type(signature.result)
            if signature.error is Scalar.UNIT:
                result = f"result<{result}>" if result else "result"
            elif signature.error is not None:
                result = f"result<{result or '_'}, {self._type(signature.error)}>"
        return f"%{wit_name(signature.name)}: func({', '.join(parameters)}){f' -> {result}' if result else ''};"

    def _type(self, ty: Type) -> str:
        match ty:
            case Scalar.UNIT:
                raise DeclarationError("None alone cannot be passed: remove it, or write `T | None`")
            case Scalar():
                return "list<u8>" if ty is Scalar.BYTES else ty.value
            case model.Integer(bits=128):
                raise DeclarationError("only keys and rows can have 128 bits: pass the number as a str")
            case model.Integer():
                return ty.name
            case model.Option():
                return f"option<{self._type(ty.inner)}>"
            case model.List():
                return f"list<{self._type(ty.item)}>"
            case model.Tuple():
                return f"tuple<{', '.join(map(self._type, ty.items))}>"
            case model.Map():
                return f"list<tuple<{self._type(ty.key)}, {self._type(ty.value)}>>"
            case model.Converted():
                return self._type((ty.for_clients or ty).base)
            case model.Recursion():
                raise DeclarationError(f"{ty.name} contains itself, which only rows can: pass a flat list")
        if _source(ty) not in self._names:
            self._define(ty)
        return f"%{self.name_of(ty)}"

    def _define(self, ty: Named) -> None:
        parts: list[tuple[str, Type | None]]
        match ty:
            case model.Record():
                self._modules.append(ty.cls.__module__)
                keyword, parts = "record", [(field.attribute, field.type) for field in ty.fields]
            case model.Variant():
                self._modules.extend(case.cls.__module__ for case in ty.cases)
                keyword, parts = "variant", [(case.cls.__name__, case.payload) for case in ty.cases]
            case _:
                keyword = "flags" if isinstance(ty, model.Flags) else "enum"
                parts = [(member.name, None) for member in ty.members]
        name = self._python_name(_source(ty))
        with declaring(name or f"the {keyword}"):
            if not parts:
                raise DeclarationError("it has no fields: give it one")
            if keyword == "flags" and len(parts) > MAX_FLAGS:
                raise DeclarationError(f"it has more than {MAX_FLAGS} flags: use a set of an Enum")
            names = [wit_name(part) for part, _ in parts]
            check_distinct("fields or cases", names)
            form = ": {}" if keyword == "record" else "({})"
            types = ["" if part is None else form.format(self._type(part)) for _, part in parts]
        name = wit_name(name) if name else "-or-".join(names)
        # Types and functions share their names in WIT, but not in Python.
        name += "-type" if name in self._function_names else ""
        check_distinct("types", [*self._function_names, *self._names.values(), name])
        self._names[_source(ty)] = name
        body = ", ".join(f"%{part}{suffix}" for part, suffix in zip(names, types, strict=True))
        self._items.append(f"{keyword} %{name} {{ {body} }}")

    def _python_name(self, source: Hashable) -> str | None:
        """Returns the name of a class, or the alias of a union or a `Literal` in the modules around it."""
        if isinstance(source, type):
            return source.__name__
        return next((name for name, parts in self._aliases() if parts == source), None)

    def _aliases(self) -> Iterator[tuple[str, Hashable]]:
        for module in dict.fromkeys(self._modules):
            for name, value in vars(sys.modules[module]).items():
                if not name.startswith("_") and get_origin(unalias(value)) in (*UNIONS, Literal):
                    yield name, frozenset(get_args(unalias(value)))


def _source(ty: Named) -> Hashable:
    return ty.cls if isinstance(ty, model.Record | model.Flags) else ty.source
