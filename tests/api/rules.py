"""Decides which differences between two listings are breaks.

A listing is a set of facts, one on each line, as `ITEM: FACT`. Released facts must stay, and new ones are free, with
three exceptions:

- `requires NAME` is a demand on users. A released item can drop one, but cannot gain one.
- `exhaustive ...` says that a Rust type cannot grow, so a new type must not have it.
- A macro's pattern can gain optional clauses that begin with a new keyword.
"""

import re
from itertools import accumulate
from typing import NamedTuple


class Fact(NamedTuple):
    """One line of a listing."""

    item: str
    text: str

    def __str__(self) -> str:
        return f"{self.item}: {self.text}"


class Break(NamedTuple):
    """An item that has changed incompatibly."""

    item: str
    advice: str
    lost: list[Fact]
    gained: list[Fact]

    def __str__(self) -> str:
        lines = [f"  - {fact}" for fact in self.lost] + [f"  + {fact}" for fact in self.gained]
        return "\n".join([f"{self.item} {self.advice}", *lines])


REMOVED = "is gone. Restore it, or keep its name as a deprecated alias."
CHANGED = "has changed. Restore it, and offer the new form under a new name."
LOST_TRAIT = "has lost a trait. Restore the impl, or for an auto trait such as Send, replace the field that lacks it."
REQUIRES_MORE = "requires more of its users. Make the addition optional, or give it a default."
CANNOT_GROW = "is new and could never grow. Make it private, give it a private field, or mark it #[non_exhaustive]."
FROZEN = (
    "was released as exhaustive, so its members and their order are frozen. Put additions into a private or new type: "
    "requests into src/protocol/extension.rs, and options of a node into node::NodeOptions."
)


def parse(listing: str) -> set[Fact]:
    """Reads the lines of a listing."""
    return {Fact(*line.split(": ", 1)) for line in listing.splitlines()}


def find_breaks(released: set[Fact], current: set[Fact]) -> list[Break]:
    """Returns at most one break for each item."""
    released_items = {fact.item for fact in released}
    current_items = {fact.item for fact in current}
    differences = sorted(released ^ current)
    breaks = []

    for item in sorted({fact.item for fact in differences}):
        lost = [fact for fact in differences if fact.item == item and fact in released]
        lost = [fact for fact in lost if not fact.text.startswith("requires ")]
        gained = [fact for fact in differences if fact.item == item and fact in current]
        if item.endswith("!"):
            lost = [old for old in lost if not any(_extends(new.text, old.text) for new in gained)]

        if item not in current_items:
            breaks.append(Break(item, REMOVED, lost, []))
        elif item not in released_items:
            if exhaustive := _starting("exhaustive ", gained):
                breaks.append(Break(item, CANNOT_GROW, [], exhaustive))
        elif _starting("exhaustive ", lost):
            breaks.append(Break(item, FROZEN, lost, gained))
        elif lost:
            breaks.append(Break(item, LOST_TRAIT if _starting("impl ", lost) else CHANGED, lost, gained))
        elif _starting("requires ", gained):
            breaks.append(Break(item, REQUIRES_MORE, [], gained))
    return breaks


def _extends(pattern: str, released: str) -> bool:
    """Returns whether a macro's pattern differs from the released one only by new `$(keyword ...)?` clauses."""
    for clause in reversed(list(re.finditer(r" \$\((\w+)", pattern))):
        rest = pattern[clause.end() :]
        depths = list(accumulate((character == "(") - (character == ")") for character in rest))
        after = rest[depths.index(-1) + 1 :]
        if after.startswith("?") and clause[1] not in re.findall(r"\w+", released):
            pattern = pattern[: clause.start()] + after[1:]
    return pattern == released


def _starting(prefix: str, facts: list[Fact]) -> list[Fact]:
    return [fact for fact in facts if fact.text.startswith(prefix)]
