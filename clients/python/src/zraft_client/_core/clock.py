"""The default clock of a client."""

import sys
import time


def boot_time() -> float:
    """Returns a monotonic time in seconds. Unlike `time.monotonic`, it advances while the machine sleeps."""
    if sys.platform == "linux":
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    if sys.platform == "darwin":
        return time.clock_gettime(time.CLOCK_MONOTONIC)
    # On Windows, this clock does include sleep.
    return time.monotonic()
