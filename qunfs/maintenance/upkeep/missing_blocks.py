"""The record that blocks are missing which once existed, and so may still arrive.

Any client can name blocks that never existed.  This record tells gc that a missing index block may be a real one.
Servers let only admin clients write it.
"""

import json
from contextlib import suppress
from typing import Final, NamedTuple

from qunfs.client.driver.registers import Registers
from qunfs.client.driver.timeouts import move_on_if_stalled
from qunfs.cluster.model import is_upkeep_client
from qunfs.maintenance.upkeep import notices
from qunfs.maintenance.upkeep.server_group import BlockServerGroup
from qunfs.protocol.model.errors import QunfsError
from qunfs.registers.records import SIGNATURE_BYTES

LOAD: Final = "load"
LOSS: Final = "loss"
UNVERIFIED: Final = "unverified"
"""The cause if the writer's keys or rights are gone.  It may have recorded a load."""
_REGISTER: Final = "contents/missing"
_WAIT_S: Final = 15.0


class Record(NamedTuple):
    """The reason that blocks are missing, or an empty string, and the time at which that was recorded."""

    cause: str
    at: int = 0


UNREAD: Final = Record(LOSS)
NOT_CARRIED: Final = Record("resize")
"""The record at the new servers of a resize until they have one, so that no failure of the resize hides a loss."""


async def read(registers: Registers) -> Record:
    """Return the record.  In any doubt it has a cause."""
    with move_on_if_stalled(_WAIT_S), suppress(QunfsError):
        if (notice := await notices.read(registers, _REGISTER, {"cause": str})) is None:
            return Record("") if registers.cluster.server_set == 1 else NOT_CARRIED
        if notice and is_upkeep_client(registers.cluster.client(notice["client"])):
            return Record(notice["cause"], notice["at"])
        return Record(UNVERIFIED)
    return UNREAD


def is_cleared(name: bytes, value: bytes) -> bool:
    """Return whether a register is this record, and says that nothing is missing.  The signature is not checked."""
    if name != _REGISTER.encode():
        return False
    try:
        return bool(json.loads(value[SIGNATURE_BYTES:])["cause"] == "")
    except (ValueError, TypeError, KeyError, RecursionError):
        return False


async def cause_at(registers: Registers, holders: BlockServerGroup) -> str:
    """Return the recorded cause, or LOSS if a block server reports a loss or is left out, or an empty string."""
    losses = []

    async def ask(server: int) -> None:
        losses.append((await holders.blocks.condition(server)).losses)

    await holders.each(ask)  # Ask them first, because a scrub writes the record before it clears their losses.
    return (await read(registers)).cause or (LOSS if any(losses) or holders.left_out else "")


async def write(registers: Registers, cause: str) -> bool:
    """Replace the record, and return whether that succeeded."""
    with move_on_if_stalled(_WAIT_S), suppress(QunfsError):
        await notices.post(registers, _REGISTER, registers.principal.name, {"cause": cause})
        return True
    return False
