"""The rules of who may call a function. Administrators may call every function except those of the `HOST`."""

from dataclasses import dataclass
from typing import Literal

from ._types.names import check_name


@dataclass(frozen=True)
class Callers:
    """Who may call a function: one of the constants below, or a `claim`."""

    kind: Literal["anybody", "users", "admins", "host", "claim"]
    claim: str = ""
    values: tuple[str, ...] = ()


ANYBODY = Callers("anybody")
"""Every client, including anonymous ones."""

USERS = Callers("users")
"""Clients with a certificate or a token."""

ADMINS = Callers("admins")
"""Administrators only."""

HOST = Callers("host")
"""No client: only the service's own timers, events and migration use the function."""


def claim(name: str, *values: str) -> Callers:
    """Users whose token has this claim with one of the values.

    Without values, the claim counts unless it is empty, zero, `false`, `null`, `{}` or `[]`.
    """
    check_name("claim", name)
    return Callers("claim", name, values)
