"""Built-in functions as a node has them: in Python 3.14, with 32 bits."""

import math
import sys
from collections.abc import Iterable, Sized
from typing import Any

from .._guest.lacks import MAXSIZE


def _len(sized: Sized, /) -> int:
    if (length := len(sized)) > MAXSIZE:
        raise OverflowError(f"a length is at most {MAXSIZE} on a node")
    return length


def _sum(items: Iterable[Any], /, start: Any = 0) -> Any:
    """Since 3.12, Python adds floats with Neumaier's compensation."""
    numbers = list(items)
    plain = sum(numbers, start)
    if type(plain) is not float or not math.isfinite(plain):
        return plain
    if not all(type(number) in (bool, int, float) for number in (start, *numbers)):
        return plain

    total, lost = start, 0.0
    for number in numbers:
        larger, smaller = (total, number) if abs(total) >= abs(number) else (number, total)
        # The first float is added to the integers before it without compensation.
        is_compensated = type(total) is float
        total += number
        lost += larger - total + smaller if is_compensated else 0
    return total + lost


BUILTINS: dict[str, object] = {"len": _len, **({"sum": _sum} if sys.version_info < (3, 12) else {})}
