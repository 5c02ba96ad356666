"""How often a process of ours looks for cyclic garbage, of which serving a request leaves next to none."""

import atexit
import gc
from typing import Final

_OBJECTS: Final = 50_000
"""More live ones than before call for a look: what is found then is of ended connections and errors, some megabytes."""
YOUNG_EVERY_S: Final = 0.05
ALL_EVERY_S: Final = 3600.0
_NEVER: Final = (1 << 31) - 1


def collect_rarely() -> None:
    """From now on.  What is there already is code and tables, and is left out."""
    if gc.get_freeze_count():  # a replica begins again in the same process, and the one before is garbage
        gc.unfreeze()
        gc.collect()
    gc.freeze()
    gc.set_threshold(_OBJECTS)
    skip_at_exit()


class Collector:
    """For a process with a large cache, where a look at everything takes a quarter of a second.

    Python counts new objects less the freed ones.  A cache that turns over calls for no look, and the next one has all
    of it before it.  This looks often at what is new, so that each object is looked at once, and rarely at the rest.
    """

    def __init__(self, now: float) -> None:
        gc.set_threshold(gc.get_threshold()[0], _NEVER, _NEVER)  # or a burst of new objects calls for a look at all
        self.due = now + YOUNG_EVERY_S
        self._all_due = now + ALL_EVERY_S

    def step(self, now: float) -> None:
        """To be called between requests, when it is ``due``."""
        self.due = now + YOUNG_EVERY_S
        if now < self._all_due:
            gc.collect(0)
        else:
            self._all_due = now + ALL_EVERY_S
            gc.collect()


def skip_at_exit() -> None:
    """Leave what there is at the end to the system.

    To take a large cache apart takes seconds in which the process seems to be stuck, and the modules alone take a
    fifth of the time of a short command.
    """
    atexit.register(gc.freeze)
