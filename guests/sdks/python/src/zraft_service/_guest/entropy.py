"""Seeds the generators of `random` when a call first draws from them.

A generator that is seeded in the image would give every call the same numbers. componentize-py therefore calls
`random.seed()` before each call, but that costs more than a short call itself, and misses the service's own generators.
"""

import os
import random
import weakref
from collections.abc import Callable
from functools import wraps
from typing import Any

_SEED_BYTES = 32

_self_seeded: "weakref.WeakSet[random.Random]" = weakref.WeakSet()
"""The generators that have drawn a seed while the service was imported."""


def make_lazy() -> None:
    """Changes `random.Random`, so that `seed()` without an argument only notes that a seed is due."""
    generator: Any = random.Random
    seed, setstate = generator.seed, generator.setstate

    def lazy_seed(self: Any, a: object = None, version: int = 2) -> None:
        self._is_seed_due = self._seeds_itself = a is None
        if a is not None:
            seed(self, a, version)

    def set_state(self: Any, state: object) -> None:
        self._is_seed_due = self._seeds_itself = False
        setstate(self, state)

    def seeding(draw: Callable[..., object]) -> Callable[..., object]:
        @wraps(draw)
        def seed_and_draw(self: Any, *arguments: object) -> object:
            if self._is_seed_due:
                self._is_seed_due = False
                _self_seeded.add(self)
                seed(self, int.from_bytes(os.urandom(_SEED_BYTES), "big"))
            return draw(self, *arguments)

        return seed_and_draw

    generator._is_seed_due = generator._seeds_itself = False
    generator.seed, generator.setstate = lazy_seed, set_state
    for name in ("random", "getrandbits", "getstate"):
        setattr(generator, name, seeding(getattr(generator, name)))
    # The module's functions are methods of a hidden generator.
    hidden = vars(random)["_inst"]
    for name in ("seed", "setstate", "random", "getrandbits", "getstate"):
        setattr(random, name, getattr(hidden, name))
    random.seed()


def forget() -> None:
    """Discards the seeds that were drawn during the import. A generator with an explicit seed keeps its state."""
    for generator in list(_self_seeded):
        if vars(generator)["_seeds_itself"]:
            generator.seed()
            generator.gauss_next = None  # type: ignore[attr-defined]
