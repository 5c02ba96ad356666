"""How often a process of ours looks for cyclic garbage: rarely, for serving a request leaves none."""

import atexit
import gc
from typing import Final

_OBJECTS: Final = 50_000
"""More live ones than before call for a look: what is found then is of ended connections and errors, some megabytes."""


def collect_rarely() -> None:
    """From now on.  What is there already is code and tables, and is left out."""
    gc.freeze()
    gc.set_threshold(_OBJECTS)
    skip_at_exit()


def skip_at_exit() -> None:
    """Leave what there is at the end to the system.

    To take a large cache apart takes seconds in which the process seems to be stuck, and the modules alone take a
    fifth of the time of a short command.
    """
    atexit.register(gc.freeze)
