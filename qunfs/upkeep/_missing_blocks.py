"""The record that blocks are missing which once existed, and so may still arrive.

Any client can name blocks that never existed.  This record tells gc that a missing index block may be a real one.
"""

from contextlib import suppress
from typing import Final, NamedTuple

from qunfs.cluster.model import is_keeper
from qunfs.driver.registers import Registers
from qunfs.driver.timeouts import move_on_if_stalled
from qunfs.protocol.model.errors import QunfsError
from qunfs.upkeep import notices

LOAD: Final = "load"
LOSS: Final = "loss"
_REGISTER: Final = "contents/missing"
_WAIT_S: Final = 15.0


class Record(NamedTuple):
    """The reason that blocks are missing, or an empty string, and the time at which that was recorded."""

    cause: str
    at: int = 0


async def read(registers: Registers) -> Record:
    """Return the record.  One that cannot be read or verified counts as a loss."""
    with move_on_if_stalled(_WAIT_S), suppress(QunfsError):
        if (notice := await notices.read(registers, _REGISTER, {"cause": str})) is None:
            return Record("")
        if notice and is_keeper(registers.cluster.client(notice["client"])):
            return Record(notice["cause"], notice["at"])
    return Record(LOSS)


async def write(registers: Registers, cause: str) -> bool:
    """Replace the record, and return whether that succeeded."""
    with move_on_if_stalled(_WAIT_S), suppress(QunfsError):
        await notices.post(registers, _REGISTER, registers.principal.name, {"cause": cause})
        return True
    return False
