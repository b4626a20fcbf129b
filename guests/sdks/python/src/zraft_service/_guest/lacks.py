"""What the interpreter in a component lacks. Tests and builds use this to find mistakes before a node does."""

import locale
import re
import time
from collections.abc import Callable
from typing import Any

MODULES = (
    "_zstd", "bz2", "ctypes", "curses", "fcntl", "grp", "lzma", "mmap", "pwd", "readline", "resource", "ssl", "syslog",
    "termios", "tkinter",
)  # fmt: skip
"""The modules of the standard library that need a C library or a system call of Unix."""

HASH_FUNCTIONS = ("pbkdf2_hmac", "scrypt")
"""The functions of `hashlib` that need OpenSSL. In Python, a safe number of rounds would exceed a call's fuel."""

MAXSIZE = 2**31 - 1

_TIME_CODE = re.compile(r"%[-_0+]?\d*[EO]?(.?)", re.DOTALL)
_KNOWN_TIME_CODES = frozenset("aAbBcCdDeFgGhHIjmMnprRsStTuUVwWxXyYzZ%")
_LOCALES = (None, "", "C", "POSIX", "C.UTF-8")


def strict_functions(strftime: Callable[..., str] = time.strftime) -> dict[int, object]:
    """Returns substitutes for functions whose mistakes the component's C library hides, by the originals' identity.

    It formats a time as an empty string if it does not know one of the codes, and accepts any locale without effect.
    """
    setlocale, error = locale.setlocale, locale.Error

    def strict_strftime(form: str, /, *moment: object) -> str:
        for code in _TIME_CODE.finditer(form):
            if code[1] not in _KNOWN_TIME_CODES:
                raise ValueError(f"a node cannot format a time with '{code[0]}': use the codes in Python's manual")
        return strftime(form, *moment)

    def strict_setlocale(category: int, locale: Any = None) -> str:
        if locale not in _LOCALES:
            raise error(f"a node has no locale {locale!r}: it has only 'C'")
        return setlocale(category, locale)

    return {id(time.strftime): strict_strftime, id(setlocale): strict_setlocale}
