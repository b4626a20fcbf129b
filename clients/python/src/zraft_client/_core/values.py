"""Encodes arguments as JSON. Values that a node could not parse are rejected before they are sent."""

import base64
import json
import math
import sys
from collections.abc import Mapping, Sequence
from typing import Any, TypeAlias

from zraft_client.errors import InvalidRequestError, ZraftError

Arguments: TypeAlias = Sequence[Any] | Mapping[str, Any]
"""All arguments, either in order or keyed by their WIT names. `bytes` are encoded as base64."""

MAX_ARGUMENTS_BYTES = 2 << 20
"""Maximum size of a function's arguments as JSON."""

MAX_DEPTH = 126
"""Nodes parse 127 levels of arrays and objects, and the envelope of a session message uses one of them."""


def encode(args: Arguments) -> bytes:
    """Encodes arguments as a request body."""
    check_arguments(args)
    body = encode_value(args).encode()
    if len(body) > MAX_ARGUMENTS_BYTES:
        raise too_large(len(body), MAX_ARGUMENTS_BYTES)
    return body


def check_arguments(args: Arguments) -> None:
    """Requires a sequence or a mapping, but rejects strings, which Python also treats as sequences."""
    if isinstance(args, str | bytes | bytearray) or not isinstance(args, Sequence | Mapping):
        raise invalid(f"they are a list, or a dictionary with their names, and not {type(args).__name__}")


def encode_value(value: Any) -> str:
    """Encodes a value as JSON."""
    converted = convert(value, MAX_DEPTH)
    try:
        text = json.dumps(converted, ensure_ascii=False, separators=(",", ":"), allow_nan=False)
        text.encode()
    except UnicodeEncodeError:
        raise invalid("a string has a lone surrogate, such as half an emoji or a byte that was not decoded") from None
    except (TypeError, ValueError) as error:
        raise invalid(str(error)) from None
    return text


def too_large(size: int, max_size: int) -> ZraftError:
    """Returns the error for oversized arguments."""
    return ZraftError(
        f"the arguments have {size} bytes as JSON, and the node accepts {max_size}: send less", status=413
    )


def convert(value: Any, levels_left: int) -> Any:
    match value:
        case float() if math.isnan(value):
            return "NaN"
        case float() if math.isinf(value):
            return "Infinity" if value > 0 else "-Infinity"
        case int() if abs(value) > sys.float_info.max:
            raise invalid("an integer is too large for any type")
        case bytes() | bytearray() | memoryview():
            return base64.b64encode(value).decode()
        case dict() | list() | tuple() if levels_left == 0:
            raise invalid(f"they are nested more than {MAX_DEPTH} levels deep")
        case dict():
            return {key: convert(item, levels_left - 1) for key, item in value.items()}
        case list() | tuple():
            return [convert(item, levels_left - 1) for item in value]
        case _:
            return value


def invalid(reason: str) -> InvalidRequestError:
    return InvalidRequestError(f"the arguments cannot be sent: {reason}", status=400)
