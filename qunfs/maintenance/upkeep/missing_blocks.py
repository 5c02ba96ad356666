"""A record, kept in a register, that says whether blocks that once existed are missing, and so may still arrive.

When gc cannot read an inner node of a file's hash tree, the blocks below that node look like garbage.  But any client
can make a file refer to a node that never existed, so that alone must not stop gc.  This record tells gc that the node
may be a real one.  Servers let only admin clients write it.

gc marks and deletes nothing while such a node may still arrive.  It assumes so if this record is set or cannot be
verified, or if a server is left out or reports a loss.  Otherwise it reads the trees once more, since a copy may just
have ended, and goes on.

A load sets the record before its files appear.  A scrub sets it before the servers forget a loss that it could not
repair.  A scrub clears it if no block is lost or short of copies, and nobody has set it meanwhile.  At the new servers
of a resize it counts as set until it is written.  The resize clears it only if it was clear, and no old block server
reports a loss.
"""

from contextlib import suppress
from typing import Final, NamedTuple

from qunfs.base import records
from qunfs.client.driver.registers import Registers
from qunfs.client.driver.timeouts import move_on_if_stalled
from qunfs.cluster.model import is_upkeep_client
from qunfs.maintenance.upkeep import notices
from qunfs.maintenance.upkeep.server_group import BlockServerGroup
from qunfs.protocol.model.errors import QunfsError
from qunfs.registers.records import SIGNATURE_BYTES

LOAD: Final = "load"
"""The cause if a dump was loaded, whose blocks have to be fetched from the old cluster."""
LOSS: Final = "loss"
"""The cause if block servers have lost data."""
UNVERIFIED: Final = "unverified"
"""The cause if the writer's keys or rights are gone.  It may have recorded a load."""
_REGISTER: Final = "contents/missing"
_WAIT_S: Final = 15.0


class Record(NamedTuple):
    """The reason that blocks are missing, or an empty string, and the time at which that was recorded."""

    cause: str
    at: int = 0


class _Notice(notices.Notice, frozen=True):
    cause: str


UNREAD: Final = Record(LOSS)
"""The result if the register cannot be read."""
NOT_CARRIED: Final = Record("resize")
"""The record at the new servers of a resize until they have one, so that no failure of the resize hides a loss."""


async def read(registers: Registers) -> Record:
    """Return the record.  If it cannot be read or verified, return one with a cause, so that gc stays cautious."""
    with move_on_if_stalled(_WAIT_S), suppress(QunfsError):
        if (notice := await notices.read(registers, _REGISTER, _Notice)) is None:
            return Record("") if registers.cluster.server_set == 1 else NOT_CARRIED
        if notice and is_upkeep_client(registers.cluster.client(notice.client)):
            return Record(notice.cause, notice.at)
        return Record(UNVERIFIED)
    return UNREAD


def is_cleared(name: bytes, value: bytes) -> bool:
    """Return whether a register is this record, and says that nothing is missing.  The signature is not checked."""
    if name != _REGISTER.encode():
        return False
    try:
        return not records.load(_Notice, value[SIGNATURE_BYTES:]).cause
    except records.BadRecord:
        return False


async def cause_at(registers: Registers, holders: BlockServerGroup) -> str:
    """Return the recorded cause, or LOSS if a block server reports a loss or is left out, or an empty string."""
    # Ask the servers first, because a scrub writes the record before it clears their losses.
    has_losses = any(one.losses for one in (await holders.each(holders.blocks.condition)).values())
    return (await read(registers)).cause or (LOSS if has_losses or holders.left_out else "")


async def write(registers: Registers, cause: str) -> bool:
    """Replace the record, and return whether that succeeded."""
    with move_on_if_stalled(_WAIT_S), suppress(QunfsError):
        await notices.post(registers, _REGISTER, registers.principal.name, _Notice(cause))
        return True
    return False
