"""Time the opens of a cached file, and count the opens that miss another mount's write."""

import os
import time
from pathlib import Path
from statistics import median
from typing import Final

from qunfs.bench.rows import Scalar, significant

OPENS: Final = 20
"""Number of opens in the check for stale data."""
EXPIRY_S: Final = 1.1
"""A pause longer than the one second for which mounts cache names and attributes by default."""
_PAUSES_S: Final = (*[0.13] * 8, EXPIRY_S)
"""The pause before each timed open.  Each outlasts the short time for which a mount trusts a directory."""


def warm_opens(file: Path, delay_ms: float) -> dict[str, Scalar]:
    """Time opens of a file that was read before.  They include processor time, so round trips need a long delay."""
    file.read_bytes()
    each_ms = []
    for pause_s in _PAUSES_S:
        time.sleep(pause_s)
        began = time.monotonic()
        descriptor = os.open(file, os.O_RDONLY)
        each_ms.append((time.monotonic() - began) * 1000)
        os.close(descriptor)
    return {
        "open_ms": significant(median(each_ms)),
        "open_round_trips": significant(median(each_ms) / delay_ms) if delay_ms else None,
        "open_round_trips_max": significant(max(each_ms) / delay_ms) if delay_ms else None,
    }


def stale_opens(written: Path, read: Path) -> dict[str, Scalar]:
    """Rewrite a file through one path, and count how often an open of the other path then finds different bytes."""
    stale = 0
    for number in range(OPENS):
        data = b"%04d" % number * (1 + number % 3)  # Vary the size, so that a stale cached size is detected too.
        written.write_bytes(data)
        stale += read.read_bytes() != data
    # The median of the counts could hide a round with some, but a flag is reported if any round has set it.
    return {"stale_opens": stale, "ever_stale": stale > 0}
