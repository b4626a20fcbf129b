"""Bearer tokens."""

import base64
import inspect
import json
import math
import re
from collections.abc import Callable
from typing import TypeAlias

from zraft_client.errors import InvalidRequestError

Token: TypeAlias = str | Callable[[], str | None] | None
"""A bearer token, or a function that returns the current token and is called for each request. None is anonymous."""


def token_of(token: Token) -> str | None:
    """Returns the current token. Raises `InvalidRequestError`, without revealing it, if it is not valid in a header."""
    value: object = token() if callable(token) else token
    if inspect.iscoroutine(value):
        value.close()
        detail = "the token function is async: pass a plain one that returns a token which a task of yours keeps fresh"
        raise InvalidRequestError(detail, status=401)
    if value is None or (isinstance(value, str) and re.fullmatch("[!-~]+", value)):
        return value
    detail = "the token is empty, or has whitespace or characters that are not ASCII: strip the newline of its file"
    raise InvalidRequestError(detail, status=401)


def expiry_of(token: str) -> float:
    """Returns the expiry of a JWT as a Unix time in seconds, or infinity if the token has none."""
    try:
        return float(json.loads(base64.urlsafe_b64decode(token.split(".")[1] + "=="))["exp"])
    except (LookupError, OverflowError, TypeError, ValueError):
        return math.inf
