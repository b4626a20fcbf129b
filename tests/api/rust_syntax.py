"""Prints the types and signatures in rustdoc's JSON, in a notation close to Rust."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, TypeAlias

Json: TypeAlias = Any


@dataclass(frozen=True)
class Printer:
    """Prints equivalent spellings alike: `Self` and its type, and bounds before and after `where`."""

    name_of: Callable[[int], str]
    self_type: str = "Self"

    def show(self, node: Json) -> str:
        """Prints a type, a bound or a generic argument."""
        match node:
            case None:
                return "()"
            case {"generic": "Self"}:
                return self.self_type
            case str(name) | {"generic": name} | {"primitive": name} | {"lifetime": name} | {"outlives": name}:
                return str(name)
            case {"const": {"expr": name}} | {"param": name}:
                return str(name)
            case {"type": inner} | {"resolved_path": inner} | {"trait_bound": inner}:
                return self.show(inner)
            case {"trait": trait}:
                return ("?" if node.get("modifier") == "maybe" else "") + self.show(trait)
            case {"id": target, "args": args}:
                return self.name_of(target) + (self.show(args) if args else "")
            case {"angle_bracketed": {"args": args, "constraints": constraints}}:
                return f"<{self._join(args + constraints)}>" if args or constraints else ""
            case {"parenthesized": {"inputs": inputs, "output": output}}:
                return f"({self._join(inputs)}) -> {self.show(output)}"
            case {"name": name, "binding": {"equality": term}}:
                return f"{name} = {self.show(term)}"
            case {"name": name, "binding": {"constraint": bounds}}:
                return f"{name}: {self.bounds(bounds)}"
            case {"tuple": members}:
                return f"({self._join(members)})"
            case {"slice": element}:
                return f"[{self.show(element)}]"
            case {"array": {"type": element, "len": length}}:
                return f"[{self.show(element)}; {length}]"
            case {"borrowed_ref": {"lifetime": lifetime, "is_mutable": is_mutable, "type": target}}:
                return "&" + " ".join(filter(None, [lifetime, is_mutable and "mut", self.show(target)]))
            case {"raw_pointer": {"is_mutable": is_mutable, "type": target}}:
                return f"*{'mut' if is_mutable else 'const'} {self.show(target)}"
            case {"impl_trait": bounds}:
                return f"impl {self.bounds(bounds)}"
            case {"use": captures}:
                return f"use<{self._join(captures)}>"
            case {"dyn_trait": {"traits": traits, "lifetime": lifetime}}:
                return f"dyn {self.bounds(filter(None, [*traits, lifetime]))}"
            case {"qualified_path": {"self_type": owner, "name": name, "args": args}}:
                return f"{self.show(owner)}::{name}{self.show(args) if args else ''}"
            case {"function_pointer": function}:
                return self.function(function)
        raise SystemExit(f"Add a case to tests/api/rust_syntax.py for this output of rustdoc: {node}")

    def bounds(self, bounds: Iterable[Json]) -> str:
        """Prints bounds, whose order does not matter."""
        return " + ".join(sorted(map(self.show, bounds)))

    def function(self, function: Json) -> str:
        """Prints a signature without the names of parameters, which callers do not use."""
        qualifiers = "".join(f"{word} " for word in ("async", "unsafe") if function["header"][f"is_{word}"])
        inputs = [("self: " if name == "self" else "") + self.show(of) for name, of in function["sig"]["inputs"]]
        return f"{qualifiers}fn({', '.join(inputs)}) -> {self.show(function['sig']['output'])}"

    def generics(self, owner: Json) -> str:
        """Prints the generic parameters and bounds of an item, with a leading space if it has any."""
        generics = owner.get("generics", {"params": [], "where_predicates": []})
        names = []
        bounded = []

        for parameter in generics["params"]:
            (details,) = parameter["kind"].values()
            if not details.get("is_synthetic"):
                default = f" = {self.show(details['default'])}" if details.get("default") else ""
                names.append(parameter["name"] + default)
                bounded.append((parameter["name"], details))
        for predicate in generics["where_predicates"]:
            (details,) = predicate.values()
            bounded.append((self.show(details), details))

        bounds = {f"{name}: {self.show(b)}" for name, of in bounded for b in of.get("bounds", of.get("outlives", []))}
        return (f" <{', '.join(names)}>" if names else "") + (f" where {', '.join(sorted(bounds))}" if bounds else "")

    def _join(self, nodes: Iterable[Json]) -> str:
        return ", ".join(map(self.show, nodes))
