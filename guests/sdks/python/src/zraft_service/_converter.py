"""Keeps a converter that lacks its `return` from replacing all optional rows with None."""

import dis
from collections.abc import Callable
from itertools import pairwise


def discards_its_row(convert: Callable[..., object]) -> bool:
    """Returns whether the function reads the old row, and yet can return nothing but None.

    Only its code tells that apart from a function that clears some rows, or all, on purpose.
    """
    code = getattr(convert, "__code__", None)
    if code is None or "read" not in code.co_names:
        return False
    return not any(_returns_value(*pair) for pair in pairwise(dis.get_instructions(code)))


def _returns_value(previous: dis.Instruction, instruction: dis.Instruction) -> bool:
    """With bytecode of an unknown form, a return counts as having a value."""
    if instruction.opname == "RETURN_CONST":
        return instruction.argval is not None
    follows_none = previous.opname == "LOAD_CONST" and previous.argval is None and not instruction.is_jump_target
    return instruction.opname.startswith("RETURN") and not follows_none
