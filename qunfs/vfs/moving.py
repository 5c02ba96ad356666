"""What renaming a directory owes to mounts, which would otherwise have to ask for each part of a path at every open."""

from typing import Final

import trio

from qunfs.nfs.types import RENAME3res
from qunfs.objects.ids import is_directory

BELIEF_S: Final = 0.05
"""For how long after it has asked a mount believes the name of a directory on the way to a file.

It spans several creations, or a busy mount would ask about as often as it works.
"""

_CLOCK_RATES: Final = 1.1
"""They agree within a tenth, as for leases."""


async def outlast_belief(result: RENAME3res) -> None:
    """Return when no mount goes by the names that directories had before a RENAME."""
    if is_directory(result.moved) or is_directory(result.replaced):
        await trio.sleep(BELIEF_S * _CLOCK_RATES)
